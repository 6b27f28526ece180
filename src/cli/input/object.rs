//! Reads JSON objects written by users, with errors that name the place and the expected value.
//!
//! The first value of a wrong type, unknown key or missing key is a usage error, which names the place, such
//! as `success[0].put.value`, and the value found there.

use serde_json::{Map, Value};

use crate::cli::Usage;
use crate::json::{Document, below};

/// A value and its place in the document.
#[derive(Clone, Debug)]
pub struct Found<'v> {
    value: &'v Value,
    /// Empty for the document itself.
    place: String,
}

/// An object whose keys are all known.
#[derive(Debug)]
pub struct Object<'v> {
    place: String,
    entries: &'v Map<String, Value>,
}

/// Parses a document.
///
/// # Errors
/// The first syntax error, or the first duplicate key of an object.
pub fn parse(text: &str) -> Result<Value, Usage> {
    let document: Document = serde_json::from_str(text).map_err(|e| Usage(e.to_string()))?;
    match document.repeated {
        Some(place) => Err(Usage(format!("`{place}` is there twice; write it once"))),
        None => Ok(document.value),
    }
}

impl<'v> Found<'v> {
    pub fn document(value: &'v Value) -> Found<'v> {
        Found { value, place: String::new() }
    }

    /// Returns an error: `expected` was expected here.
    pub fn expected<T>(&self, expected: &str) -> Result<T, Usage> {
        let place = if self.place.is_empty() { "the document".into() } else { format!("`{}`", self.place) };
        let found = match self.value {
            Value::Null => "null".into(),
            Value::Bool(truth) => truth.to_string(),
            Value::Number(number) => format!("the number {number}"),
            Value::String(text) => format!("the text {}", shortened(text)),
            Value::Array(_) => "an array".into(),
            Value::Object(_) => "an object".into(),
        };
        Err(Usage(format!("{place} must be {expected}, and is {found}")))
    }

    /// Returns an object, and fails if it has other keys than `keys`.
    pub fn object(&self, keys: &[&str]) -> Result<Object<'v>, Usage> {
        let Value::Object(entries) = self.value else { return self.expected("an object") };
        let place = self.place.clone();
        match entries.keys().find(|key| !keys.contains(&key.as_str())) {
            None => Ok(Object { place, entries }),
            Some(key) => {
                let (unknown, known) = (below(&place, &shortened(key).replace('"', "")), keys.join("`, `"));
                Err(Usage(format!("`{unknown}` is unknown; valid keys: `{known}`")))
            }
        }
    }

    /// Returns the key and value of an object that must have exactly one of `keys`.
    pub fn one_of(&self, keys: &[&str]) -> Result<(&'v str, Found<'v>), Usage> {
        let object = self.object(keys)?;
        let mut entries = object.entries.iter();
        match (entries.next(), entries.next()) {
            (Some((key, value)), None) => Ok((key, Found { value, place: below(&object.place, key) })),
            _ => {
                let (place, keys) = (&self.place, keys.join("`, `"));
                Err(Usage(format!("`{place}` must have exactly one of `{keys}`")))
            }
        }
    }

    /// Returns the value of a key, if this is an object that has it.
    pub fn field(&self, key: &str) -> Option<Found<'v>> {
        self.value.get(key).map(|value| Found { value, place: below(&self.place, key) })
    }

    pub fn is_null(&self) -> bool {
        self.value.is_null()
    }

    /// Returns the elements of an array.
    fn elements(&self) -> Result<impl Iterator<Item = Found<'v>> + use<'v>, Usage> {
        let Value::Array(elements) = self.value else { return self.expected("an array") };
        let place = self.place.clone();
        let found = move |(number, value)| Found { value, place: format!("{place}[{number}]") };
        Ok(elements.iter().enumerate().map(found))
    }

    pub fn text(&self) -> Result<&'v str, Usage> {
        self.value.as_str().map_or_else(|| self.expected("text"), Ok)
    }

    /// Returns the bytes of text, or of `{"hex": "00ff"}` for bytes that are not text.
    pub fn bytes(&self) -> Result<Vec<u8>, Usage> {
        match self.value {
            Value::String(text) => Ok(text.clone().into_bytes()),
            Value::Object(_) => {
                let digits = self.object(&["hex"])?.need("hex")?;
                hex::decode(digits.text()?).or_else(|_| digits.expected("pairs of hexadecimal digits"))
            }
            _ => self.expected("text, or {\"hex\": \"00ff\"} for other bytes"),
        }
    }

    pub fn integer(&self) -> Result<i64, Usage> {
        self.value.as_i64().map_or_else(|| self.expected("a whole number"), Ok)
    }

    pub fn truth(&self) -> Result<bool, Usage> {
        self.value.as_bool().map_or_else(|| self.expected("true or false"), Ok)
    }
}

impl<'v> Object<'v> {
    /// Returns the value of a key, if the object has it.
    pub fn get(&self, key: &str) -> Option<Found<'v>> {
        self.entries.get(key).map(|value| Found { value, place: below(&self.place, key) })
    }

    /// Returns the value of a required key.
    pub fn need(&self, key: &str) -> Result<Found<'v>, Usage> {
        self.get(key).ok_or_else(|| Usage(format!("`{}` is missing", below(&self.place, key))))
    }

    /// Reads each element of the array at a key. Returns no elements if the object does not have the key.
    pub fn each<T>(&self, key: &str, read: fn(&Found) -> Result<T, Usage>) -> Result<Vec<T>, Usage> {
        let Some(found) = self.get(key) else { return Ok(Vec::new()) };
        found.elements()?.map(|element| read(&element)).collect()
    }
}

/// Quotes text, and shortens it if it is long.
fn shortened(text: &str) -> String {
    const CHARS_MAX: usize = 40;
    match text.char_indices().nth(CHARS_MAX) {
        None => format!("{text:?}"),
        Some((end, _)) => format!("{:?}...", &text[..end]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_mistake_is_reported_with_its_position() {
        let read = |text: &str| -> Result<Vec<Vec<u8>>, Usage> {
            let value = parse(text)?;
            let object = Found::document(&value).object(&["list", "n"])?;
            if let Some(number) = object.get("n") {
                number.integer()?;
            }
            object.each("list", |element| element.object(&["key"])?.need("key")?.bytes())
        };
        let found = read(r#"{"list": [{"key": "a"}, {"key": {"hex": "00fF"}}], "n": -1}"#).unwrap();
        assert_eq!(found, [vec![b'a'], vec![0, 255]]);
        assert_eq!(read("{}").unwrap(), Vec::<Vec<u8>>::new());
        for (text, expected) in [
            ("", "EOF while parsing a value at line 1 column 0"),
            ("[]", "the document must be an object, and is an array"),
            (r#"{"lst": []}"#, "`lst` is unknown; valid keys: `list`, `n`"),
            (r#"{"list": {}}"#, "`list` must be an array, and is an object"),
            (r#"{"n": 1.5}"#, "`n` must be a whole number, and is the number 1.5"),
            (r#"{"list": [{"key": "a"}, {}]}"#, "`list[1].key` is missing"),
            (
                r#"{"list": [{"key": 4}]}"#,
                "`list[0].key` must be text, or {\"hex\": \"00ff\"} for other bytes, and is the number 4",
            ),
            (
                r#"{"list": [{"key": {"hex": "0g"}}]}"#,
                "`list[0].key.hex` must be pairs of hexadecimal digits, and is the text \"0g\"",
            ),
            (r#"{"list": [{"key": "a", "key": "b"}]}"#, "`list[0].key` is there twice; write it once"),
        ] {
            assert_eq!(read(text).unwrap_err().to_string(), expected, "{text}");
        }
    }

    #[test]
    fn exactly_one_key_is_a_choice() {
        let value = parse(r#"[{"put": 1}, {}, {"put": 1, "get": 2}]"#).unwrap();
        let choose = |found: Found| found.one_of(&["put", "get"]).map(|(key, _)| key.to_owned());
        let mut chosen = Found::document(&value).elements().unwrap().map(choose);
        assert_eq!(chosen.next().unwrap().unwrap(), "put");
        for found in chosen {
            assert!(found.unwrap_err().to_string().contains("exactly one of `put`, `get`"));
        }
    }
}
