//! Binds an end user's key to the claims of its first use, such as the active organization.
//!
//! The node that receives a command decides which claims count, so replicas read no JSON. It puts `#` and
//! the mark in hexadecimal before the colon of a key with a fingerprint, where earlier releases ignore it.

use prost::Message;

use super::key::{IdempotencyKey, KEY_BYTES_MAX};
use crate::machine::batch::Operation;

/// Identifies the claims that a machine has seen with a command. Stored from cluster version 10 on.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ClaimsMark {
    /// The hash of the names that the issuer lists.
    #[prost(fixed32, tag = "1")]
    names: u32,
    #[prost(fixed64, tag = "2")]
    values: u64,
}

impl ClaimsMark {
    pub fn new(names: &[String], values: &str) -> ClaimsMark {
        let hash = |text: &str| {
            let whole = blake3::hash(text.as_bytes());
            u64::from_be_bytes(std::array::from_fn(|at| whole.as_bytes()[at]))
        };
        ClaimsMark { names: hash(&names.join("\0")) as u32, values: hash(values) }
    }

    pub(super) fn of(operation: &Operation) -> Option<ClaimsMark> {
        let field = Some(&operation.idempotency_key).filter(|field| field.len() > KEY_BYTES_MAX)?;
        let both = u128::from_str_radix(field.split_once(':')?.0.split_once('#')?.1, 16).ok()?;
        Some(ClaimsMark { names: (both >> 64) as u32, values: both as u64 })
    }

    /// The value of [`Operation::idempotency_key`] for a key with this mark.
    pub fn to_field(self, mut key: IdempotencyKey, command: &[u8]) -> String {
        key.fingerprint.get_or_insert_with(|| blake3::hash(command));
        key.to_field().replacen(':', &format!("#{:08x}{:016x}:", self.names, self.values), 1)
    }

    /// Whether the tokens are known to differ. Once the issuer lists other claims, even the same token has
    /// other values, and its repetition must still get the first outcome.
    pub(super) fn contradicts(self, other: ClaimsMark) -> bool {
        self.names == other.names && self.values != other.values
    }
}
