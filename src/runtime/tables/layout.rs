//! The store's keys of a table's rows, index entries and count.

use std::borrow::Cow;

use super::{IndexDescription, TableDescription, key};
use crate::interface::json_members;

impl TableDescription {
    /// The bytes in front of each row's encoded key.
    pub fn row_prefix(&self) -> Vec<u8> {
        format!("{}\0", self.stored_name()).into_bytes()
    }

    /// The key of the number of rows, which exists once they are counted.
    pub fn count_key(&self) -> Vec<u8> {
        format!("\0count\0{}", self.stored_name()).into_bytes()
    }

    /// The key that exists once an index is complete.
    pub fn ready_key(&self, index: &IndexDescription) -> Vec<u8> {
        format!("\0ready\0{}\0{}", self.stored_name(), index.definition).into_bytes()
    }

    /// The bytes in front of each entry of an index.
    pub fn entry_prefix(&self, index: &IndexDescription) -> Vec<u8> {
        entry_prefix(self.stored_name(), &index.definition)
    }
}

pub(super) fn entry_prefix(stored_name: &str, definition: &str) -> Vec<u8> {
    format!("\0i\0{stored_name}\0{definition}\0").into_bytes()
}

impl IndexDescription {
    /// Returns the encoded key of the row that an entry, without its prefix, refers to.
    pub fn row_key<'a>(&self, mut entry: &'a [u8]) -> Option<&'a [u8]> {
        for ty in &self.types {
            key::read(ty, &mut entry)?;
        }
        Some(entry)
    }

    /// Returns the bytes between the prefix and the row's key in the entry of a canonical row.
    pub fn encode_fields(&self, row: &str) -> Result<Vec<u8>, String> {
        self.encode_members(&json_members(row)?)
    }

    /// The same for a row that is already split into its members.
    pub fn encode_members(&self, members: &[(Cow<'_, str>, &str)]) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        for (field, ty) in self.fields.iter().zip(&self.types) {
            let value = members.iter().find(|(name, _)| name == field).map_or("null", |member| member.1);
            bytes.extend(ty.encode_key(value).map_err(|why| format!("{field}: {why}"))?);
        }
        Ok(bytes)
    }
}
