//! The messages by which a node collects the log and the figures of a machine from its replicas.

use prost::Message;

use crate::messages::calls::{ListHeaviestUsersResponse, LogRecord};

#[derive(Clone, PartialEq, Message)]
pub struct CallsQuery {
    #[prost(string, tag = "1")]
    pub machine: String,
    #[prost(uint64, tag = "2")]
    pub group: u64,
    /// Asks for the log after this position, instead of the figures.
    #[prost(message, optional, tag = "3")]
    pub after: Option<CallLogPosition>,
    /// Asks for the node's heaviest users instead, and names no machine.
    #[prost(bool, tag = "4")]
    pub is_for_users: bool,
}

/// The answer to a [`CallsQuery`]. The part that it did not ask for is empty.
#[derive(Clone, PartialEq, Message)]
pub struct CallsAnswer {
    #[prost(message, required, tag = "1")]
    pub log: CallLogPart,
    #[prost(message, repeated, tag = "2")]
    pub inputs: Vec<FunctionCounts>,
    #[prost(message, repeated, tag = "3")]
    pub queries: Vec<FunctionCounts>,
    #[prost(message, optional, tag = "4")]
    pub heaviest: Option<ListHeaviestUsersResponse>,
    /// With the figures.
    #[prost(double, optional, tag = "5")]
    pub core_share: Option<f64>,
}

/// How far a client has read a machine's log. Clients hold it as opaque bytes.
#[derive(Clone, PartialEq, Message)]
pub struct CallLogPosition {
    /// With `created_ms`, it identifies the machine among those that have had its name.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
    /// The last batch whose inputs the client has read.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(message, repeated, tag = "4")]
    pub queries: Vec<QueryPosition>,
}

impl CallLogPosition {
    pub fn at_node(&self, node: u64) -> QueryPosition {
        let known = self.queries.iter().find(|position| position.node == node);
        known.copied().unwrap_or(QueryPosition { node, ..QueryPosition::default() })
    }
}

/// How far a client has read the records of one node's queries.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct QueryPosition {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The id of the node's buffer, or of its start while no query has left a record there.
    #[prost(uint64, tag = "2")]
    pub buffer: u64,
    /// The records that the client has read or missed.
    #[prost(uint64, tag = "3")]
    pub records: u64,
    /// Whether the client knows that the node does not answer.
    #[prost(bool, tag = "4")]
    pub is_missing: bool,
}

/// The records that one replica has after a position.
#[derive(Clone, PartialEq, Message)]
pub struct CallLogPart {
    /// Up to the index `applied`.
    #[prost(message, repeated, tag = "1")]
    pub inputs: Vec<LogRecord>,
    #[prost(uint64, tag = "2")]
    pub applied: u64,
    /// The last index whose state came from the disk or a snapshot, so that its inputs did not run.
    #[prost(uint64, tag = "3")]
    pub skipped_to: u64,
    /// The last index of which a record had to make room.
    #[prost(uint64, tag = "4")]
    pub dropped_to: u64,
    #[prost(message, repeated, tag = "5")]
    pub queries: Vec<LogRecord>,
    /// The position after `queries`, without the node.
    #[prost(message, required, tag = "6")]
    pub queries_end: QueryPosition,
    /// The records between the client's position and `queries` that had to make room.
    #[prost(uint64, tag = "7")]
    pub queries_dropped: u64,
}

/// The calls of one function and kind at one replica.
#[derive(Clone, PartialEq, Message)]
pub struct FunctionCounts {
    #[prost(string, tag = "1")]
    pub function: String,
    #[prost(string, tag = "2")]
    pub kind: String,
    /// The time of the first call.
    #[prost(uint64, tag = "3")]
    pub since_ms: u64,
    #[prost(uint64, tag = "4")]
    pub refusals: u64,
    #[prost(uint64, tag = "5")]
    pub crashes: u64,
    #[prost(uint64, tag = "6")]
    pub fuel: u64,
    #[prost(uint64, tag = "7")]
    pub time_ns: u64,
    /// The calls by their time, with the bounds of `metrics::functions`.
    #[prost(uint64, repeated, tag = "8")]
    pub buckets: Vec<u64>,
}

impl FunctionCounts {
    pub fn calls(&self) -> u64 {
        self.buckets.iter().sum()
    }
}
