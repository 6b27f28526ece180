//! Log entries and Raft state of a group, in types that do not depend on the Raft engine: `raft` passes them
//! to the log thread, and gets them back at startup.

use bytes::Bytes;

use crate::id::{GroupId, Index, Term};

/// The kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// A [`Batch`](crate::machine::batch::Batch), or empty: the first entry of a new leader.
    Batch = 0,
    /// A change of membership, in the Raft engine's own encoding.
    Membership = 1,
}

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its position in the log.
    pub index: Index,
    /// The term of the leader that created it.
    pub term: Term,
    /// How to read `data`.
    pub kind: EntryKind,
    /// The payload.
    pub data: Bytes,
}

/// The state that Raft must persist besides the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The id of the replica that this one voted for in `term`; 0: none.
    pub vote: u64,
    /// The highest index known to be committed. May lag.
    pub commit: Index,
}

/// The members of a group, as replica ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Replicas that vote.
    pub voters: Vec<u64>,
    /// Replicas that receive the log and do not vote.
    pub learners: Vec<u64>,
    /// During a joint change: the voters before it.
    pub voters_outgoing: Vec<u64>,
    /// During a joint change: voters that become learners when it ends.
    pub learners_next: Vec<u64>,
    /// Whether the group leaves the joint configuration automatically.
    pub auto_leave: bool,
}

/// One group's part of a synced write. Entries replace whatever the log holds from their first index on.
#[derive(Clone, Debug, Default)]
pub struct LogWrite {
    /// The group.
    pub group: GroupId,
    /// Reported back when the write is durable.
    pub number: u64,
    /// New entries, without gaps; may be empty.
    pub entries: Vec<Entry>,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// The new membership as of an applied index, if it changed.
    pub membership: Option<(Index, Membership)>,
    /// Drop everything up to and including this entry. Its term becomes part of the log's new start.
    pub truncate: Option<(Index, Term)>,
    /// The group was deleted: drop its whole log.
    pub forget: bool,
}

/// A group's log as read at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLog {
    /// The entry before the first one kept: index and term, 0 and 0 if nothing was ever dropped.
    pub start: (Index, Term),
    /// All entries kept, without gaps.
    pub entries: Vec<Entry>,
    /// The last hard state.
    pub hard_state: HardState,
    /// The last membership and the applied index it belongs to.
    pub membership: (Index, Membership),
}
