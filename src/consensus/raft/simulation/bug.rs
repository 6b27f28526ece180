//! Bugs that are injected to show that the simulation finds them.
//!
//! Some are in the Raft core (behind `cfg(test)`), some in the simulated node around it. Each is a bug that a
//! real program had, or that this one would have without a line that looks unnecessary.

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::raft) enum Bug {
    /// A follower acknowledges entries before they are synced.
    AcknowledgeBeforeSync,
    /// A voter grants its vote before it is synced.
    VoteBeforeSync,
    /// A confirmed round of reads also answers reads that arrived after it was issued.
    ReadCoversLater,
    /// A replica sends messages in a term that is not on its disk yet.
    SpeakInUnsyncedTerm,
    /// The engine joins appends, and followers acknowledge entries that they never received.
    BatchAppends,
    /// A follower's read-index request is forwarded in the follower's name.
    PassQuestionsOn,
    /// A node forgets at a restart which candidate it voted for.
    ForgetVote,
    /// A disk reports writes as synced that are not.
    LoseSynced,
    /// A state's applied index reaches the disk without the rest of the state.
    TearState,
    /// A snapshot is installed even if the state is newer.
    InstallUnwanted,
    /// A leader still answers reads by its lease after it has asked another replica to take over.
    KeepLeaseInTransfer,
    /// A voter forgets at a restart what it had promised its leader.
    VoteAfterRestart,
    /// A node that lost its disk returns with its former replica id.
    ReuseReplica,
    /// A voter measures its promise to the leader in the engine's ticks.
    PromiseInTicks,
    /// A leader lease makes no allowance for clock drift.
    IgnoreDrift,
    /// A replica forgets at a restart that its state is unreliable.
    ForgetHalt,
    /// A state is replaced by one that is ahead of the log on disk.
    HastyReseed,
    /// A staged snapshot is not installed after a crash, although the log already begins after it.
    LeaveStaged,
    /// An exhaustion decision waits for the machine, which waits for the decision.
    HoldVerdictsBack,
    /// Each replica decides alone that a command has run out of its budget.
    DecideAlone,
    /// A group panics when it is parked, or afterwards. Only `cluster_tests` use these two.
    PanicInParking,
    PanicWhileParked,
    /// A guest learns that its node has no memory.
    DenyMemoryAlone,
    /// A membership change found in the log at startup is not written as the group's membership.
    ForgetLateChange,
    /// A move gives the new replica its vote in one change, and takes that of the old one in another.
    PromoteThenRemove,
    /// A replica counts as ready once it has stored the log.
    TrustMatched,
}

impl Bug {
    /// Whether only a run with moves can find it.
    pub(super) fn needs_moves(self) -> bool {
        matches!(self, Bug::PromoteThenRemove | Bug::TrustMatched)
    }
}
