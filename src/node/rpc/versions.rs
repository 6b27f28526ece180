//! The messages by which a node reads a machine's upgrades from a replica on another node.

use prost::Message;

use crate::node::types::{HistoryEntry, LostKeys, VersionStatus};

/// The parameters of [`RpcMethod::Versions`](super::RpcMethod::Versions).
#[derive(Clone, Copy, PartialEq, Message)]
pub struct VersionsQuery {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// Answer once this index is applied. Without it, the answer is linearizable.
    #[prost(uint64, optional, tag = "2")]
    pub min_index: Option<u64>,
    /// Return the history.
    #[prost(bool, tag = "3")]
    pub with_history: bool,
    /// Count the keys that differ from the kept state, and list this many of them.
    #[prost(uint32, optional, tag = "4")]
    pub keys_max: Option<u32>,
}

/// The answer to a [`VersionsQuery`].
#[derive(Clone, PartialEq, Message)]
pub struct VersionsAnswer {
    #[prost(message, required, tag = "1")]
    pub status: VersionStatus,
    /// Oldest first.
    #[prost(message, repeated, tag = "2")]
    pub history: Vec<HistoryEntry>,
    #[prost(message, optional, tag = "3")]
    pub lost_keys: Option<LostKeys>,
}
