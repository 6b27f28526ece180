//! Encodes commands, answers and rows as JSON with serde, for machines that dispatch commands themselves.
//!
//! Derive `Serialize` on structs and enums, and use `BTreeMap` for maps, so that the bytes are the same on
//! every replica. For a machine that describes its own interface, use the feature `typed` instead.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Answer, Refusal, Value};

/// Reads a command or a request.
///
/// # Errors
/// A refusal with `code` that names the mistake and its position.
pub fn read<T: DeserializeOwned>(bytes: &[u8], code: u32) -> Result<T, Refusal> {
    serde_json::from_slice(bytes)
        .map_err(|error| Refusal::new(code, format!("this is not understood: {error}")))
}

/// Writes an answer.
///
/// # Errors
/// Never fails. It returns an `Answer`, so that a machine's method can end with it.
///
/// # Panics
/// If the type cannot be written as JSON, such as a map whose keys are structs.
pub fn answer<T: Serialize>(value: &T) -> Answer {
    Ok(bytes(value))
}

fn bytes<T: Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).expect("answers and rows are plain structs that JSON can hold")
}

/// A row's value as JSON: `Table<u64, Json<Job>>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T: Serialize + DeserializeOwned> Value for Json<T> {
    fn to_bytes(&self) -> Vec<u8> {
        bytes(&self.0)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Json<T>> {
        serde_json::from_slice(bytes).ok().map(Json)
    }
}
