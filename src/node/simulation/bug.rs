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
}
