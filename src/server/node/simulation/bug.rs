//! Bugs that are injected to test the checks.

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    /// Numbered commands are applied once for each time that they are sent.
    ApplyAgain,
    /// The idempotency key of a command is lost on the way to the log.
    ForgetKey,
    /// All users share their idempotency keys.
    ShareKeys,
    /// A new leader does not give clients time to renew their leases.
    ForgetTerm,
    /// The user of an operation is ignored.
    ForgetUser,
    /// The leader does not check for expired leases.
    ForgetExpiry,
    /// A watcher that moves skips a revision.
    SkipOnMove,
    /// A watcher that moves asks for a revision that it already has.
    RepeatOnMove,
    /// Each leader delivers messages as a new sender.
    NumberByLeader,
    /// A receiver has one last id for all its senders.
    ShareNumbers,
    /// Two messages of a delivery have each other's ids.
    SwapNumbers,
    /// A delivery begins after a message that its sender has not settled, and so acknowledges it.
    AcknowledgeEarly,
    /// Two messages of a delivery get each other's outcomes.
    SwapOutcomes,
    /// The messages of a delivery without a result count as answered.
    AssumeApplied,
    /// The messages of a delivery without a result count as failed.
    AssumeFailed,
    /// A sender without the right ends its messages itself, although the receiver may have applied them.
    DenyAtSender,
    /// Timers fire by a clock that is ahead of the log's.
    FireAhead,
    /// The rows of entries that have ended are not deleted.
    KeepEntries,
    /// The undo rows of one key are not written.
    LoseUndoRows,
    /// The state that a resident guest saved for an upgrade is not written.
    LoseKeptMemory,
}
