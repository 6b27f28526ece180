//! Binds an end user's key to the claims of its first use, such as the active organization.
//!
//! The node that receives a command decides which claims count, so replicas read no JSON.

use prost::Message;

/// Identifies the claims that a machine has seen with a command. Stored from cluster version 10 on.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ClaimsMark {
    /// The hash of the names that the issuer lists.
    #[prost(fixed32, tag = "1")]
    pub(super) names: u32,
    #[prost(fixed64, tag = "2")]
    pub(super) values: u64,
}

impl ClaimsMark {
    pub fn new(names: &[String], values: &str) -> ClaimsMark {
        let hash = |text: &str| {
            let whole = blake3::hash(text.as_bytes());
            u64::from_be_bytes(std::array::from_fn(|at| whole.as_bytes()[at]))
        };
        ClaimsMark { names: hash(&names.join("\0")) as u32, values: hash(values) }
    }

    /// Whether the tokens are known to differ. Once the issuer lists other claims, even the same token has
    /// other values, and its repetition must still get the first outcome.
    pub(super) fn contradicts(self, other: ClaimsMark) -> bool {
        self.names == other.names && self.values != other.values
    }
}
