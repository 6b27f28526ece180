//! Inputs of the Raft core.

use crate::entry::{Entry, GroupLog};
use crate::id::{ClusterVersion, GroupId, Index, LogTime, NodeId, ReplicaId, Term};
use crate::machine::batch::Operation;
use crate::raft::message::PeerMessage;
use crate::raft::output::SnapshotHead;

/// Identifies a proposal. Chosen by the node: unique in the process, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// Identifies a read that waits for its read index. Chosen by the node: unique in the process, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// An event that the Raft core has to handle.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost an allocation for each proposal")]
pub enum Input {
    /// Open a group with what the log and the state databases hold of it. A group that fails is quarantined.
    Open(Box<GroupStart>),
    /// Close a group, but keep its log. Reopen it only when its writes and apply jobs have been reported.
    Close(GroupId),
    /// Close a group for good and delete its log.
    Forget(GroupId),
    /// Add an operation to the group's next batch.
    Propose {
        /// The group.
        group: GroupId,
        /// Identifies the proposal in `proposed` or `refused`.
        id: ProposalId,
        /// The operation.
        operation: Operation,
        /// Its size. Counts against the limits on batches and on unapplied commands.
        bytes: usize,
        /// Whether it is a command that must not share its batch with a command of another user.
        is_private: bool,
    },
    /// The log thread has synced this group's writes up to this number.
    Persisted {
        /// The group.
        group: GroupId,
        /// `LogWrite::number`.
        number: u64,
    },
    /// The apply worker has applied everything up to this index.
    Applied {
        /// The group.
        group: GroupId,
        /// The index.
        index: Index,
    },
    /// The state up to this index is durable: the log may be truncated there, but for entries that others
    /// need.
    Truncate {
        /// The group.
        group: GroupId,
        /// The last index that this node no longer needs.
        to: Index,
    },
    /// Like [`Truncate`](Input::Truncate), but also for entries that others need: they then get a snapshot.
    Discard {
        /// The group.
        group: GroupId,
        /// The last index that this node no longer needs.
        to: Index,
    },
    /// Request a read index: from there on, a read sees everything that was acknowledged before this request.
    Read {
        /// The group.
        group: GroupId,
        /// Identifies the read in `reads`.
        id: ReadId,
        /// Whether the read may rely on clocks. If this replica leads with a valid lease, the read is then
        /// answered in this call. All other reads wait until a quorum has confirmed the leader.
        lease: bool,
    },
    /// A message from a replica on another node.
    Message {
        /// The node that sent it.
        from: NodeId,
        /// The group.
        group: GroupId,
        /// The message.
        message: PeerMessage,
    },
    /// Change the group's membership. Several steps take effect together, through a joint configuration.
    /// Reported in `proposed` like a batch of one operation; done when its index is applied.
    ChangeMembership {
        /// The group.
        group: GroupId,
        /// Identifies the change in `proposed` or `refused`.
        id: ProposalId,
        /// What to change.
        steps: Vec<MembershipStep>,
    },
    /// Set the node of another replica. Needed to send to a replica that has not sent a message yet.
    Locate {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// Its node.
        node: NodeId,
    },
    /// Transfer the leadership to this voter. Commands wait meanwhile, for an election timeout at most.
    Transfer {
        /// The group.
        group: GroupId,
        /// Identifies the transfer in `transferred` or `refused`.
        id: ProposalId,
        /// The next leader.
        to: ReplicaId,
    },
    /// Entries that `Output::load` requested. Empty if the log no longer has them.
    Loaded {
        /// The group.
        group: GroupId,
        /// The first index that was requested.
        from: Index,
        /// The entries from there on, without gaps. At least one, unless the log was truncated meanwhile.
        entries: Vec<Entry>,
    },
    /// A transfer that `Output::snapshots` requested has ended. Always report that, even if it was given up:
    /// until then the replica is sent nothing else.
    SnapshotSent {
        /// The group.
        group: GroupId,
        /// The replica that should receive it.
        to: ReplicaId,
        /// Whether the whole snapshot is on the other node's disk.
        arrived: bool,
    },
    /// A whole snapshot is synced on this node, but not installed. Keep it until an apply job installs it or
    /// `Output::unwanted` names it, and accept no other for this group meanwhile.
    SnapshotReceived {
        /// The group.
        group: GroupId,
        /// The replica that sent it.
        from: ReplicaId,
        /// The term in which it was requested.
        term: Term,
        /// Its position in the log, and the membership.
        head: SnapshotHead,
        /// The timestamp of the last batch in it.
        time_floor: LogTime,
        /// Whether it may replace the state of a halted replica although the log needs no snapshot. The
        /// caller has stopped applying before `head`, so that nothing newer is lost.
        reseed: bool,
    },
    /// This replica's state is unreliable, or reliable again. Its log and its vote still count, but it
    /// campaigns only when no other replica does. Report [`Input::Applied`] for the entries that it skips.
    Halted {
        /// The group.
        group: GroupId,
        /// Whether the state is unreliable.
        halted: bool,
    },
    /// Campaign now, without waiting for an election timeout.
    Campaign {
        /// The group.
        group: GroupId,
    },
    /// The cluster's version has risen: the batches of this node's groups record it.
    Version(ClusterVersion),
    /// A node has fallen silent. Sleeping groups that have a replica on it wake, and each checks on its
    /// leader after its own timeout. If they are many, only those that it led wake, in turn. Report each
    /// silence once.
    NodeSilent(NodeId),
    /// A request needs this group. It wakes, ahead of the groups that wait for their turn.
    Wake(GroupId),
    /// `tick_ms` have passed.
    Tick,
    /// The time that [`MultiRaft::due_ms`](crate::raft::MultiRaft::due_ms) returned has come. A short delay
    /// does no harm.
    Due,
}

/// One step of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    /// Make the replica a voter, whatever it was. Add a new one as a learner first, until it has caught up.
    AddVoter(ReplicaId),
    /// Make the replica a learner, whatever it was.
    AddLearner(ReplicaId),
    /// Remove the replica. Keep its data until the others have applied the change: its vote may be needed.
    Remove(ReplicaId),
}

/// A group as the node finds it at startup, or creates it.
#[derive(Clone, Debug)]
pub struct GroupStart {
    /// The group.
    pub group: GroupId,
    /// This node's replica. Not 0.
    pub replica: ReplicaId,
    /// The contents of the log. A new group has only its first membership, at index 0. If the log begins
    /// after the state, a staged snapshot ends there: install it first.
    pub log: GroupLog,
    /// The last index that the state includes. Later entries are handed out to be applied again.
    pub applied: Index,
    /// The timestamp of the last applied batch.
    pub time_floor: LogTime,
    /// The nodes of the other replicas. More are learned from messages.
    pub nodes: Vec<(ReplicaId, NodeId)>,
}
