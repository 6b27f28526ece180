//! The JSON encoding of Statehouse's typed machines, shared by machines and their clients.
//!
//! ```
//! use statehouse_codec::{Mode, Type, decode, encode};
//!
//! #[derive(Debug, PartialEq, Type)]
//! struct Account {
//!     balance: u64,
//!     nick_name: Option<String>,
//! }
//!
//! let account = Account { balance: 5, nick_name: None };
//! assert_eq!(encode(&account), r#"{"balance":"5"}"#);
//! assert_eq!(decode(br#"{"balance": 5}"#, Mode::Strict), Ok(account));
//!
//! let error = decode::<Account>(br#"{"balance": -1}"#, Mode::Strict).unwrap_err();
//! assert_eq!(error.to_string(), "balance: expected u64, found -1");
//! ```
//!
//! Equal values have equal bytes, in every language. Values are read and written in one pass, without an
//! intermediate tree.

#[doc(hidden)]
pub mod base64;
#[cfg(feature = "rust_decimal")]
mod decimals;
mod read;
#[doc(hidden)]
pub mod schema;
mod shape;
#[doc(hidden)]
pub mod sortable;
mod times;
#[cfg(feature = "uuid")]
mod uuids;
#[doc(hidden)]
pub mod value;
#[doc(hidden)]
pub mod words;
mod write;

#[cfg(feature = "chrono")]
pub use chrono;
#[cfg(feature = "rust_decimal")]
pub use rust_decimal;
pub use statehouse_macros::Type;
#[cfg(feature = "uuid")]
pub use uuid;

pub use self::read::{Error, Mode, Reader, UnknownCase};
pub use self::shape::{Definition, Kind, Member, Shape};
pub use self::value::{MapKey, Type, Variant};
pub use self::write::{Object, write_flags};

/// Writes a value as JSON.
pub fn encode<T: Type>(value: &T) -> String {
    String::from_utf8(to_json(value)).expect("JSON is written as UTF-8")
}

fn to_json<T: Type>(value: &T) -> Vec<u8> {
    let mut json = Vec::with_capacity(64);
    value.write(&mut json);
    json
}

/// Reads a value from JSON.
///
/// # Errors
/// The first mistake, with its path, the expected type and the value that was found.
#[inline]
pub fn decode<T: Type>(json: &[u8], mode: Mode) -> Result<T, Error> {
    T::decode_short(json).map_or_else(|| read_whole(json, mode), Ok)
}

#[inline(never)]
fn read_whole<T: Type>(json: &[u8], mode: Mode) -> Result<T, Error> {
    let mut reader = Reader::new(json, mode)?;
    let value = T::read(&mut reader)?;
    reader.finish()?;
    Ok(value)
}

/// Writes a command or a query: `{"NAME":{ARGUMENTS}}`.
pub fn encode_call(name: &str, arguments: impl FnOnce(&mut Object)) -> Vec<u8> {
    encode_object(|call| Object::write(call.key(name), arguments))
}

/// Writes an object, such as the arguments of a hook.
pub fn encode_object(fields: impl FnOnce(&mut Object)) -> Vec<u8> {
    let mut json = Vec::with_capacity(128);
    Object::write(&mut json, fields);
    json
}
