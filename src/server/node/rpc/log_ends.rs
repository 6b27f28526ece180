//! Messages that confirm the ends of idle logs without waking their groups.

use prost::Message;

use super::LogPosition;

/// The parameters of [`RpcMethod::ConfirmLogEnds`](super::RpcMethod::ConfirmLogEnds).
#[derive(Clone, PartialEq, Message)]
pub struct LogEnds {
    #[prost(message, repeated, tag = "1")]
    pub ends: Vec<LogPosition>,
}

/// The answer to [`LogEnds`].
#[derive(Clone, PartialEq, Message)]
pub struct Quorums {
    /// For each log, the number of voters that must confirm its end; 0 if this replica does not confirm it.
    #[prost(uint32, repeated, tag = "1")]
    pub sizes: Vec<u32>,
}
