//! SQLite's values in the interface. NULL is an absent value.

use std::collections::BTreeMap;

use rusqlite::types::ValueRef;
use statehouse_guest::typed::Type;

/// A value other than NULL.
#[derive(Type)]
pub enum Value {
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
    /// Text that is not valid UTF-8, which SQLite stores unchecked.
    InvalidText(Vec<u8>),
}

/// A row, or positional parameters.
pub type Values = Vec<Option<Value>>;

/// A row by the names of its columns, or named parameters.
pub type NamedValues = BTreeMap<String, Option<Value>>;

/// Copies a value from SQLite.
pub fn from_sqlite(value: ValueRef) -> Option<Value> {
    Some(match value {
        ValueRef::Null => return None,
        ValueRef::Integer(number) => Value::Integer(number),
        ValueRef::Real(number) => Value::Real(number),
        ValueRef::Text(bytes) => String::from_utf8(bytes.to_vec())
            .map_or_else(|error| Value::InvalidText(error.into_bytes()), Value::Text),
        ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
    })
}

/// Lends a value to SQLite.
pub fn to_sqlite(value: &Option<Value>) -> ValueRef<'_> {
    match value {
        None => ValueRef::Null,
        Some(Value::Integer(number)) => ValueRef::Integer(*number),
        Some(Value::Real(number)) => ValueRef::Real(*number),
        Some(Value::Text(text)) => ValueRef::Text(text.as_bytes()),
        Some(Value::InvalidText(bytes)) => ValueRef::Text(bytes),
        Some(Value::Blob(bytes)) => ValueRef::Blob(bytes),
    }
}

/// The length of a text or blob, and 0 for other values. Tells that a value is too large before it is copied.
pub fn payload_bytes(value: ValueRef) -> usize {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len(),
        _ => 0,
    }
}

/// The length of a value's JSON.
pub fn json_bytes(value: &impl Type) -> usize {
    let mut json = Vec::with_capacity(256);
    value.write(&mut json);
    json.len()
}
