//! Reads JSON of any shape, for replay files. The codec cannot: it is optional, and follows a type.

use std::collections::BTreeMap;

const DEPTH_MAX: u32 = 128;

/// A JSON value. Values are equal whatever their white space, escapes and order of fields.
#[derive(Debug, PartialEq)]
pub enum Json {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text(String),
    List(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

impl Json {
    /// `None` unless the bytes are one JSON value.
    pub fn parse(bytes: &[u8]) -> Option<Json> {
        let mut parser = JsonParser(str::from_utf8(bytes).ok()?);
        parser.value(0).filter(|_| parser.0.trim_ascii().is_empty())
    }

    /// A field of an object, unless it is absent or null.
    pub fn get(&self, name: &str) -> Option<&Json> {
        let Json::Object(fields) = self else { return None };
        fields.get(name).filter(|value| **value != Json::Null)
    }

    /// Reads a field with one of the following methods.
    pub fn field<'a, T>(&'a self, name: &str, read: fn(&'a Json) -> Option<T>) -> Result<T, String> {
        self.optional(name, read)?.ok_or_else(|| format!("the field `{name}` is missing"))
    }

    pub fn optional<'a, T>(
        &'a self,
        name: &str,
        read: fn(&'a Json) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let read = |value| read(value).ok_or_else(|| format!("the field `{name}` has an invalid value"));
        self.get(name).map(read).transpose()
    }

    pub fn text(&self) -> Option<&str> {
        if let Json::Text(text) = self { Some(text) } else { None }
    }

    /// An integer, or its digits as a string.
    pub fn number<T: TryFrom<i128>>(&self) -> Option<T> {
        let number = if let Json::Integer(number) = self { *number } else { self.text()?.parse().ok()? };
        number.try_into().ok()
    }

    /// A string, or `{"base64": "..."}`.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        self.text().map(Vec::from).or_else(|| base64(self.get("base64")?.text()?))
    }

    pub fn list_of_texts(&self) -> Option<Vec<String>> {
        let Json::List(list) = self else { return None };
        list.iter().map(|element| element.text().map(str::to_owned)).collect()
    }

    pub fn list_of_bytes(&self) -> Option<Vec<Vec<u8>>> {
        if let Json::List(list) = self { list.iter().map(Json::bytes).collect() } else { None }
    }
}

fn base64(text: &str) -> Option<Vec<u8>> {
    const ALPHABET: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (mut bytes, mut bits, mut count) = (Vec::new(), 0_usize, 0);
    for digit in text.trim_end_matches('=').chars() {
        (bits, count) = (bits << 6 | ALPHABET.find(digit)?, count + 6);
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count) as u8);
        }
    }
    text.len().is_multiple_of(4).then_some(bytes)
}

/// The text that is left to read.
struct JsonParser<'a>(&'a str);

impl JsonParser<'_> {
    fn take(&mut self, token: &str) -> Option<()> {
        self.0 = self.0.trim_ascii_start().strip_prefix(token)?;
        Some(())
    }

    fn value(&mut self, depth: u32) -> Option<Json> {
        self.0 = self.0.trim_ascii_start();
        match self.0.bytes().next().filter(|_| depth < DEPTH_MAX)? {
            b'"' => self.string().map(Json::Text),
            b'[' => self.sequence("]", |parser| parser.value(depth + 1)).map(Json::List),
            b'{' => {
                let field = |parser: &mut Self| {
                    let name = parser.string()?;
                    parser.take(":")?;
                    Some((name, parser.value(depth + 1)?))
                };
                Some(Json::Object(self.sequence("}", field)?.into_iter().collect()))
            }
            b'n' => self.take("null").map(|()| Json::Null),
            b't' => self.take("true").map(|()| Json::Bool(true)),
            b'f' => self.take("false").map(|()| Json::Bool(false)),
            _ => self.number(),
        }
    }

    /// Reads from an opening bracket to the closing one.
    fn sequence<T>(&mut self, close: &str, element: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        self.0 = &self.0[1..];
        let mut elements = Vec::new();
        while self.take(close).is_none() {
            if !elements.is_empty() {
                self.take(",")?;
            }
            elements.push(element(self)?);
        }
        Some(elements)
    }

    fn number(&mut self) -> Option<Json> {
        let len = self.0.bytes().take_while(|byte| b"0123456789+-.eE".contains(byte)).count();
        let word = self.0.get(..len).filter(|word| !word.starts_with(['+', '.']))?;
        self.0 = &self.0[len..];
        if let Ok(integer) = word.parse() {
            return Some(Json::Integer(integer));
        }
        let float: f64 = word.parse().ok()?;
        let is_integer = float.fract() == 0.0 && float.abs() < i128::MAX as f64;
        Some(if is_integer { Json::Integer(float as i128) } else { Json::Float(float) })
    }

    fn string(&mut self) -> Option<String> {
        self.take("\"")?;
        let (mut units, mut characters) = (Vec::new(), self.0.chars());
        loop {
            match characters.next()? {
                '"' => break,
                '\\' => units.push(match characters.next()? {
                    'u' => u16::from_str_radix(&characters.by_ref().take(4).collect::<String>(), 16).ok()?,
                    escape => b"\"\\/\x08\x0c\n\r\t"["\"\\/bfnrt".find(escape)?].into(),
                }),
                character => units.extend_from_slice(character.encode_utf16(&mut [0; 2])),
            }
        }
        self.0 = characters.as_str();
        String::from_utf16(&units).ok()
    }
}
