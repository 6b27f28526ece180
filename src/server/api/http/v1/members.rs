//! Takes a JSON object of a client apart, and keeps the text of its values.
//!
//! Arguments must reach their types as they were written: a tree of values would round decimals, and hide a
//! repeated name.

use std::borrow::Cow;

use super::input::{parse_number, shown};
use crate::error::Error;
use crate::interface::json_members;

/// The members of an object that have not been taken yet.
pub struct JsonMembers<'a>(Vec<(Cow<'a, str>, &'a str)>);

impl<'a> JsonMembers<'a> {
    /// Splits an object, which may follow a byte-order mark.
    pub fn parse(bytes: &'a [u8]) -> Result<JsonMembers<'a>, Error> {
        let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or_else(|| {
            Error::Invalid("the request must be JSON in UTF-8, but is binary or in another encoding".into())
        })?;
        json_members(text.trim_start_matches('\u{feff}')).map(JsonMembers).map_err(Error::Invalid)
    }

    /// Takes the unchecked text of a member. `null` counts as absent.
    pub fn take(&mut self, name: &str) -> Option<&'a str> {
        let position = self.0.iter().position(|(given, _)| given == name)?;
        Some(self.0.remove(position).1.trim_ascii()).filter(|value| *value != "null")
    }

    /// Takes a string.
    pub fn take_text(&mut self, name: &str) -> Result<Option<String>, Error> {
        // Without the value, which may hold a token.
        let invalid = |_| Error::Invalid(format!("{name}: expected a string"));
        self.take(name).map(serde_json::from_str).transpose().map_err(invalid)
    }

    /// Takes a whole number, with or without quotes.
    pub fn take_number(&mut self, name: &str) -> Result<Option<u64>, Error> {
        self.take(name).map(|text| parse_number(name, text.trim_matches('"'))).transpose()
    }

    /// Fails if a member remains. `expected` says which there are.
    pub fn finish(self, expected: &str) -> Result<(), Error> {
        let Some((name, _)) = self.0.first() else { return Ok(()) };
        Err(Error::Invalid(format!("unknown field {}: {expected}", shown(name))))
    }
}
