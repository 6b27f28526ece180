//! The messages by which a node reads an outbox from the machine's leader.

use prost::Message;

use crate::messages::{OutboxChange, OutboxEntry, OutboxStatus, OutboxSweep, UnattendedCrashes};

/// The parameters of [`RpcMethod::Outbox`](super::RpcMethod::Outbox).
#[derive(Clone, Copy, PartialEq, Message)]
pub struct OutboxQuery {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The entries to read, linearizably. Without it, the answer has the status and the crashes as of the
    /// leader's last applied batch.
    #[prost(oneof = "OutboxPart", tags = "2, 3")]
    pub part: Option<OutboxPart>,
}

/// A part of an outbox's entries.
#[derive(Clone, Copy, PartialEq, prost::Oneof)]
pub enum OutboxPart {
    #[prost(message, tag = "2")]
    Entries(EntryQuery),
    #[prost(message, tag = "3")]
    Sweep(SweepQuery),
}

/// Asks for a page of a listing.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct EntryQuery {
    /// Return the failed entries instead of the waiting ones.
    #[prost(bool, tag = "1")]
    pub failed: bool,
    /// Return entries after this id.
    #[prost(uint64, tag = "2")]
    pub after: u64,
    /// The most entries; 0 for a full page.
    #[prost(uint32, tag = "3")]
    pub limit: u32,
}

/// Asks for the ids of a sweep's next page.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct SweepQuery {
    #[prost(message, required, tag = "1")]
    pub sweep: OutboxSweep,
    /// Select only the entries whose last attempt failed.
    #[prost(bool, tag = "2")]
    pub attempted_only: bool,
}

/// The answer to an [`OutboxQuery`].
#[derive(Clone, PartialEq, Message)]
pub struct OutboxAnswer {
    #[prost(message, optional, tag = "1")]
    pub status: Option<OutboxStatus>,
    #[prost(message, optional, tag = "2")]
    pub crashes: Option<UnattendedCrashes>,
    /// The page of a listing.
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<OutboxEntry>,
    /// Whether the listing goes on.
    #[prost(bool, tag = "4")]
    pub more: bool,
    /// The page of a sweep.
    #[prost(message, optional, tag = "5")]
    pub selected: Option<OutboxChange>,
}
