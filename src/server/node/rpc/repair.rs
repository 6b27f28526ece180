//! The requests by which a damaged replica reads the rows of another. For nodes that support cluster
//! version 11.

use prost::Message;

use crate::storage::state::holes::{KeyRange, Page};

#[derive(Clone, PartialEq, Message)]
pub struct RepairQuery {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// With a range, the index of the pinned state. Otherwise a replica that serves waits for this index.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// Read the first page of this range; absent: pin the present state for the sender.
    #[prost(message, optional, tag = "3")]
    pub range: Option<KeyRange>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RepairAnswer {
    /// The applied state that was pinned; empty if the replica's rows belong to no known index.
    #[prost(bytes = "vec", tag = "1")]
    pub applied_state: Vec<u8>,
    /// Whether the replica serves, and its hash is not in dispute.
    #[prost(bool, tag = "2")]
    pub is_serving: bool,
    #[prost(bool, tag = "3")]
    pub is_leader: bool,
    /// The size of the machine on the disk.
    #[prost(uint64, tag = "4")]
    pub file_bytes: u64,
    #[prost(message, optional, tag = "5")]
    pub page: Option<Page>,
}
