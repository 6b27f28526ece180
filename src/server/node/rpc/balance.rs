//! The messages between the balancer and the nodes.

use prost::Message;

use super::Transfer;
use crate::catalog::ReplicaMove;

/// A node's report for the balancer. The first three lists have an element for each machine that it leads.
#[derive(Clone, PartialEq, Message)]
pub struct LoadReport {
    #[prost(uint64, repeated, tag = "1")]
    pub groups: Vec<u64>,
    /// The estimated time that the machine's commands have taken since the node started.
    #[prost(uint64, repeated, tag = "2")]
    pub work_us: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub bytes: Vec<u64>,
    /// The groups whose replicas on this node have many watchers.
    #[prost(uint64, repeated, tag = "4")]
    pub watched: Vec<u64>,
    /// The groups whose replicas on this node are halted, or not open yet.
    #[prost(uint64, repeated, tag = "5")]
    pub unfit: Vec<u64>,
    #[prost(bool, tag = "6")]
    pub is_disk_low: bool,
    /// The nodes that this one reaches.
    #[prost(uint64, repeated, tag = "7")]
    pub reached: Vec<u64>,
    /// Whether its disk is too slow to lead.
    #[prost(bool, tag = "8")]
    pub is_slow: bool,
}

/// Transfers of leaderships.
#[derive(Clone, PartialEq, Message)]
pub struct Transfers(#[prost(message, repeated, tag = "1")] pub Vec<Transfer>);

/// The leaders that one round of the balancer began to move.
#[derive(Clone, PartialEq, Message)]
pub struct LeaderMoves {
    #[prost(uint64, tag = "1")]
    pub count: u64,
    /// The first of them. The replicas themselves stay.
    #[prost(message, repeated, tag = "2")]
    pub first: Vec<ReplicaMove>,
    /// The time since that round.
    #[prost(uint64, tag = "3")]
    pub age_ms: u64,
}
