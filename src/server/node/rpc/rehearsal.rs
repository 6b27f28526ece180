//! The messages with which a node has another one rehearse an upgrade.

use bytes::Bytes;
use prost::Message;

use crate::trial::shadow::rehearsal::QuerySample;

/// The parameters of [`RpcMethod::Rehearsal`](super::RpcMethod::Rehearsal).
#[derive(Clone, PartialEq, Message)]
pub struct RehearsalCall {
    #[prost(string, tag = "1")]
    pub machine: String,
    #[prost(oneof = "RehearsalStep", tags = "2, 3, 4, 5")]
    pub step: Option<RehearsalStep>,
}

/// The kinds of [`RehearsalCall`].
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum RehearsalStep {
    /// Describe how well the receiver's replica suits a rehearsal.
    #[prost(message, tag = "2")]
    Probe(()),
    #[prost(message, tag = "3")]
    Start(RehearsalOrder),
    #[prost(message, tag = "4")]
    Poll(RehearsalPoll),
    /// End the rehearsal with this number.
    #[prost(uint64, tag = "5")]
    Stop(u64),
}

/// The upgrade to rehearse.
#[derive(Clone, PartialEq, Message)]
pub struct RehearsalOrder {
    /// The module's digest.
    #[prost(bytes = "vec", tag = "1")]
    pub module: Vec<u8>,
    #[prost(bytes = "bytes", tag = "2")]
    pub argument: Bytes,
    /// The user that would upgrade; empty if there is none.
    #[prost(string, tag = "3")]
    pub user: String,
    /// Whether to go on with new commands.
    #[prost(bool, tag = "4")]
    pub follow: bool,
    /// Recent queries of all replicas.
    #[prost(message, repeated, tag = "5")]
    pub queries: Vec<QuerySample>,
    #[prost(string, repeated, tag = "6")]
    pub invariants: Vec<String>,
}

/// The parameters of [`RehearsalStep::Poll`].
#[derive(Clone, Copy, PartialEq, Message)]
pub struct RehearsalPoll {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The sequence number of the last report that the client has.
    #[prost(uint64, tag = "2")]
    pub seen: u64,
}

/// The answer to a [`RehearsalCall`]. Each step sets only its own fields.
#[derive(Clone, PartialEq, Message)]
pub struct RehearsalAnswer {
    /// For a probe: the number of past entries that the replica can run again.
    #[prost(uint64, tag = "1")]
    pub past_entries: u64,
    /// For a probe: whether the replica leads.
    #[prost(bool, tag = "2")]
    pub is_leader: bool,
    /// For a start: the number of the rehearsal on its node.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// For a poll or a stop: the latest report as JSON, and its sequence number.
    #[prost(string, tag = "4")]
    pub report: String,
    #[prost(uint64, tag = "5")]
    pub sequence: u64,
    /// For a probe: recent queries of the replica.
    #[prost(message, repeated, tag = "6")]
    pub queries: Vec<QuerySample>,
}
