//! The messages by which a node has another one record a replay.

use bytes::Bytes;
use prost::Message;

/// The parameters of [`RpcMethod::Replay`](super::RpcMethod::Replay).
#[derive(Clone, PartialEq, Message)]
pub struct ReplayQuery {
    #[prost(string, tag = "1")]
    pub machine: String,
    #[prost(uint64, optional, tag = "2")]
    pub from: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub to: Option<u64>,
    /// Instead of a range, take the batch of the last input that crashed.
    #[prost(bool, tag = "4")]
    pub crash: bool,
    /// The digest of another module, whose reads are recorded too.
    #[prost(bytes = "vec", optional, tag = "5")]
    pub module: Option<Vec<u8>>,
    #[prost(bool, tag = "6")]
    pub all_rows: bool,
}

/// A replay file, with a summary.
#[derive(Clone, PartialEq, Message)]
pub struct ReplayAnswer {
    #[prost(bytes = "bytes", tag = "1")]
    pub file: Bytes,
    #[prost(uint64, tag = "2")]
    pub from: u64,
    #[prost(uint64, tag = "3")]
    pub to: u64,
    #[prost(uint64, tag = "4")]
    pub inputs: u64,
    #[prost(uint64, tag = "5")]
    pub crashes: u64,
    /// The rows of the guest's store.
    #[prost(uint64, tag = "6")]
    pub rows: u64,
}
