//! Outputs of the Raft core.

use crate::entry::{Entry, LogWrite, Membership};
use crate::id::{GroupId, Index, LogTime, NodeId, ReplicaId, Term};
use crate::raft::input::{ProposalId, ReadId};
use crate::raft::message::PeerMessage;

/// What the caller has to do after a call. The Raft core appends; the caller removes.
#[derive(Debug, Default)]
pub struct Output {
    /// Writes for the log thread, in this order, to be synced together.
    pub log: Vec<LogWrite>,
    /// Jobs for the apply workers, in this order.
    pub apply: Vec<ApplyJob>,
    /// Operations that were added to the log.
    pub proposed: Vec<Proposed>,
    /// Operations that were not added to the log, or will not be applied at the index reported before.
    pub refused: Vec<(ProposalId, ProposeError)>,
    /// Leadership transfers that succeeded. Those that failed are in `refused`.
    pub transferred: Vec<ProposalId>,
    /// Answers to reads.
    pub reads: Vec<ReadReady>,
    /// Messages to other nodes, in this order for each. They may be lost or late, but never altered.
    pub messages: Vec<PeerOut>,
    /// Requests to read entries from the log, answered by `Input::Loaded`.
    pub load: Vec<LogLoad>,
    /// Replicas that need entries the log no longer has. Send each a snapshot, and report
    /// `Input::SnapshotSent` when the transfer has ended, whether it succeeded or not.
    pub snapshots: Vec<SnapshotWanted>,
    /// Staged snapshots (group, index) that are not needed: delete them.
    pub unwanted: Vec<(GroupId, Index)>,
    /// Changes of a replica's role, term or leader.
    pub roles: Vec<RoleChange>,
    /// Groups that failed, with the reason. They answer nothing until they are closed and opened again.
    pub quarantined: Vec<(GroupId, String)>,
}

impl Output {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.log.is_empty()
            && self.apply.is_empty()
            && self.proposed.is_empty()
            && self.refused.is_empty()
            && self.transferred.is_empty()
            && self.reads.is_empty()
            && self.messages.is_empty()
            && self.load.is_empty()
            && self.snapshots.is_empty()
            && self.unwanted.is_empty()
            && self.roles.is_empty()
            && self.quarantined.is_empty()
    }
}

/// Committed entries to apply. They directly follow those of the group's previous job.
#[derive(Debug)]
pub struct ApplyJob {
    /// The group.
    pub group: GroupId,
    /// Install this staged snapshot first, in place of the state. The log already begins after it, so after a
    /// crash it must be installed before the group is opened. A snapshot that reseeds a replica ends within
    /// the log instead: entries that were skipped after it are applied from there.
    pub snapshot: Option<SnapshotHead>,
    /// The entries. Empty ones and membership changes only advance the applied index.
    pub entries: Vec<Entry>,
}

/// The position of a snapshot in its group's log, and the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The last entry that the state includes.
    pub index: Index,
    /// That entry's term.
    pub term: Term,
    /// The membership, and the index since which it is in force: as of `index`, or a later committed one.
    pub membership: (Index, Membership),
}

/// A replica needs a snapshot. [`MultiRaft::snapshot_head`](crate::raft::MultiRaft::snapshot_head) returns
/// the metadata for the state that is sent. If a transfer to the replica is in progress, let it continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotWanted {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub to: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// The leader's term, to be returned in `Input::SnapshotReceived`.
    pub term: Term,
    /// The first index that the state must include.
    pub least: Index,
}

/// A batch that was added to the log. It is applied at this index, or its proposals come back in `refused`.
#[derive(Debug, PartialEq, Eq)]
pub struct Proposed {
    /// The group.
    pub group: GroupId,
    /// The batch's index.
    pub index: Index,
    /// The leader's term.
    pub term: Term,
    /// The proposals of the batch's operations, in the same order.
    pub ids: Vec<ProposalId>,
}

/// Why a proposal was refused, or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Not done. This replica does not lead; the leader's node, if known, may be asked.
    #[error("this node does not lead the group; {}", match .leader {
        Some(node) => format!("node {node} does"),
        None => "no leader is known at the moment".to_owned(),
    })]
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeId>,
    },
    /// Not done. The group is not open on this node.
    #[error("the group is not on this node")]
    UnknownGroup,
    /// Not done. Too many commands are waiting.
    #[error("{held_bytes} bytes of commands wait already, the limit is {bytes_max}: try again later")]
    Overloaded {
        /// The bytes that are waiting.
        held_bytes: usize,
        /// The limit it would exceed.
        bytes_max: usize,
    },
    /// Not done, and a retry will fail: larger than a batch may be.
    #[error("the command has {bytes} bytes, the limit is {bytes_max}: split it")]
    TooLarge {
        /// The operation's size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// Not done. A membership change is in progress, or this new leader does not know yet; try again.
    #[error("another change of the group's membership is under way: try again when it is done")]
    ChangePending,
    /// Not done, and a retry will fail.
    #[error("invalid change of the group's membership: {0}")]
    InvalidChange(String),
    /// Not done, and a retry will fail: that replica cannot lead, or leads already.
    #[error("invalid leadership transfer: {0}")]
    InvalidTransfer(String),
    /// Not done: this replica still leads. A retry may succeed.
    #[error("the leadership transfer failed: {0}")]
    TransferFailed(String),
    /// Not done: another leader's entry took its place. A retry may succeed.
    #[error("the leader changed before the command was committed: send it again")]
    Lost,
    /// Perhaps done: the leader changed, or the group was closed, before the outcome was known.
    #[error("the command is in the log, but it is unknown whether it will be applied")]
    Unknown,
    /// Not done, or unknown if it was reported in `proposed` before: the group failed.
    #[error("the group is in quarantine on this node: {0}")]
    Quarantined(String),
}

/// The answer to one or several reads of a group.
#[derive(Debug, PartialEq, Eq)]
pub struct ReadReady {
    /// The group.
    pub group: GroupId,
    /// The reads.
    pub ids: Vec<ReadId>,
    /// The read index, or the reason why there is none.
    pub point: Result<ReadPoint, ReadError>,
}

/// When a linearizable read may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPoint {
    /// The read may be served once this index is applied.
    pub index: Index,
    /// The leader's log time after the read had arrived. What expires by then has expired for the read, as it
    /// may have for an earlier one on another replica. 0 if the leader runs an older version, which does not
    /// send it.
    pub time: LogTime,
}

/// Why a read has no read index.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed the read in time.
    #[error("no leader confirmed the read within {waited_ms} ms: try again, perhaps at another node")]
    NoLeader {
        /// How long it waited.
        waited_ms: u64,
    },
    /// The group is not open on this node.
    #[error("the group is not on this node")]
    UnknownGroup,
    /// Too many reads are waiting.
    #[error("{held} reads wait already, which is the limit: try again later")]
    Overloaded {
        /// The limit.
        held: usize,
    },
    /// The group failed.
    #[error("the group is in quarantine on this node: {0}")]
    Quarantined(String),
}

/// A message for a replica on another node.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerOut {
    /// The node.
    pub to: NodeId,
    /// The group.
    pub group: GroupId,
    /// The message.
    pub message: PeerMessage,
}

/// Entries to read from the log, for a replica that lags behind those in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLoad {
    /// The group.
    pub group: GroupId,
    /// The first entry wanted.
    pub from: Index,
    /// The last entry wanted.
    pub to: Index,
    /// The most bytes to read: stop before the entry that exceeds it, but read at least one.
    pub bytes_max: usize,
}

/// The role of a replica in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Orders the group's inputs.
    Leader,
    /// Follows a leader, and votes.
    Follower,
    /// Campaigns to become the leader.
    Candidate,
    /// Follows a leader without a vote.
    Learner,
}

/// The role, term and leader of a replica. Reported when one of them changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleChange {
    /// The group.
    pub group: GroupId,
    /// The term.
    pub term: Term,
    /// This replica's role.
    pub role: Role,
    /// The node of the leader, if known.
    pub leader: Option<NodeId>,
    /// Whether this replica is the group's only voter.
    pub sole_voter: bool,
}

/// The status of a group on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// This node's replica.
    pub replica: ReplicaId,
    /// Role, term and leader.
    pub standing: RoleChange,
    /// Whether this replica leads and has committed an entry of its own term, so that it can serve reads.
    pub serving: bool,
    /// The entry before the first one kept in the log.
    pub start: Index,
    /// The last entry.
    pub last: Index,
    /// The last entry known to be committed.
    pub committed: Index,
    /// The last entry reported as applied.
    pub applied: Index,
    /// The group's membership.
    pub membership: Membership,
    /// Bytes of commands that have arrived but are not applied yet.
    pub held_bytes: usize,
    /// Bytes of entries in memory.
    pub cache_bytes: usize,
    /// Whether the group receives ticks.
    pub awake: bool,
    /// On a leader: the last entry that each other replica is known to share and to have synced. Otherwise
    /// empty.
    pub matched: Vec<(ReplicaId, Index)>,
}
