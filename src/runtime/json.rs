//! JSON: bytes as values, and documents from outside the process with their repeated keys.
//!
//! `serde_json` silently keeps the last value of a repeated key, so that a condition or a limit can vanish.
//! Callers parse a [`Document`] instead of a `Value`, and reject it or define what the repeated key means.

use std::cell::Cell;
use std::fmt;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value, json};

/// Maximum number of values in a document. A parsed value takes up to a hundred times the memory of its text,
/// so a limit on bytes is not enough.
const VALUES_MAX: usize = 200_000;

/// Converts bytes to JSON: a string for UTF-8, else an object with hexadecimal digits.
pub fn bytes_json(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({ "hex": hex::encode(bytes) }),
    }
}

/// A JSON value that may have repeated keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Document {
    /// The value. For a repeated key it has the last value.
    pub value: Value,
    /// The path of the first repeated key, such as `success[0].put.key`.
    pub repeated: Option<String>,
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Document, D::Error> {
        DocumentVisitor { values: &Cell::new(0) }.deserialize(deserializer)
    }
}

impl Document {
    fn scalar(value: impl Into<Value>) -> Document {
        Document { value: value.into(), repeated: None }
    }
}

#[derive(Clone, Copy)]
struct DocumentVisitor<'c> {
    /// The number of values that were read so far.
    values: &'c Cell<usize>,
}

impl<'de> DeserializeSeed<'de> for DocumentVisitor<'_> {
    type Value = Document;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Document, D::Error> {
        self.values.set(self.values.get() + 1);
        if self.values.get() > VALUES_MAX {
            return Err(D::Error::custom(format_args!(
                "more than {VALUES_MAX} values, the limit for a JSON document (split it into smaller ones)"
            )));
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for DocumentVisitor<'_> {
    type Value = Document;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<Document, E> {
        Ok(Document::scalar(Value::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Document, E> {
        Ok(Document::scalar(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Document, E> {
        Ok(Document::scalar(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Document, E> {
        Ok(Document::scalar(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Document, E> {
        Ok(Document::scalar(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Document, E> {
        Ok(Document::scalar(value))
    }

    fn visit_string<E>(self, value: String) -> Result<Document, E> {
        Ok(Document::scalar(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Document, A::Error> {
        let (mut values, mut repeated) = (Vec::new(), None);
        while let Some(element) = elements.next_element_seed(self)? {
            if let (None, Some(place)) = (&repeated, element.repeated) {
                repeated = Some(below(&format!("[{}]", values.len()), &place));
            }
            values.push(element.value);
        }
        Ok(Document { value: Value::Array(values), repeated })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Document, A::Error> {
        let (mut values, mut repeated) = (Map::new(), None);
        while let Some(key) = entries.next_key::<String>()? {
            let entry = entries.next_value_seed(self)?;
            if repeated.is_none() {
                repeated = match entry.repeated {
                    Some(place) => Some(below(&key, &place)),
                    None => values.contains_key(&key).then(|| key.clone()),
                };
            }
            values.insert(key, entry.value);
        }
        Ok(Document { value: Value::Object(values), repeated })
    }
}

/// Joins the path `inner` to the path `outer` of the value that contains it.
pub fn below(outer: &str, inner: &str) -> String {
    let dot = if outer.is_empty() || inner.starts_with('[') { "" } else { "." };
    format!("{outer}{dot}{inner}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_is_the_value_that_serde_json_reads() {
        for text in [
            "null",
            "true",
            "-7",
            "18446744073709551615",
            "1.5e-7",
            r#""\u00e9\n""#,
            r#"[1, [], {"a": {"b": [null, "x"]}, "c": false}]"#,
        ] {
            let document: Document = serde_json::from_str(text).unwrap();
            assert_eq!(document.value, serde_json::from_str::<Value>(text).unwrap(), "{text}");
            assert_eq!(document.repeated, None, "{text}");
        }
        assert!(serde_json::from_str::<Document>(&"[".repeat(100_000)).is_err(), "no overflow of the stack");
    }

    #[test]
    fn the_values_of_all_levels_count_towards_the_limit() {
        let read = |objects: usize| {
            serde_json::from_str::<Document>(&format!("[{}0]", r#"{"a":0},"#.repeat(objects)))
        };
        assert!(read(VALUES_MAX / 2 - 1).is_ok());
        assert!(read(VALUES_MAX / 2).unwrap_err().to_string().contains("more than 200000 values"));
    }

    #[test]
    fn a_repeated_key_is_found_at_any_depth() {
        for (text, place) in [
            (r#"{"a": 1, "a": 1}"#, "a"),
            (r#"{"a": 1, "\u0061": 2}"#, "a"),
            (r#"{"b": [0, {"c": {"a": 1, "x": 2, "a": 3}}], "b": 1}"#, "b[1].c.a"),
            (r#"[[{"a": 1, "a": 1}]]"#, "[0][0].a"),
        ] {
            let document: Document = serde_json::from_str(text).unwrap();
            assert_eq!(document.repeated.as_deref(), Some(place), "{text}");
        }
        let document: Document = serde_json::from_str(r#"[{"a": 1}, {"a": 1, "b": {"a": 1}}]"#).unwrap();
        assert_eq!(document.repeated, None, "each object has its own keys");
    }
}
