//! Leader lease: lets a leader answer reads without a round trip, while voters promise to elect no other.
//!
//! A voter that hears from a leader grants nobody a vote for one election timeout, on its own monotonic
//! clock. After a quorum has answered a round of heartbeats, no other leader can arise before that time has
//! passed since the round was *sent*. Until shortly before that, the leader may answer reads by itself
//! (Ongaro: "Consensus", 2014, section 6.4.1; Gray and Cheriton: "Leases", SOSP 1989). The margin is for
//! clock drift.
//!
//! Promises, as long as every monotonic clock runs at most [`MultiRaftConfig::clock_drift_percent_max`] fast
//! or slow: while [`LeaderLease::holds`], no other replica leads, and so nothing is committed that this
//! leader does not know. A computer that was suspended together with its clock breaks that. Clients that
//! cannot rule this out should ask for linearizable reads, which rely on no clock.
//!
//! The engine's own check counts ticks. That is not enough: a burst of ticks after a pause shortens it, a
//! message of a higher term ends it, and it is forgotten at a restart.
//!
//! [`MultiRaftConfig::clock_drift_percent_max`]: crate::raft::MultiRaftConfig::clock_drift_percent_max

use crate::entry::GroupLog;
use crate::id::Term;

/// Clocks are read in whole milliseconds, on both sides.
const ROUNDING_MS: u64 = 2;

/// The duration of a lease if voters keep their promise for `promise_ms` and any clock may be `drift_percent`
/// fast or slow: the leader's may be slow while a voter's is fast.
pub(super) fn lease_ms(promise_ms: u64, drift_percent: u64) -> u64 {
    let drift_percent = drift_percent.min(100);
    (promise_ms * (100 - drift_percent) / (100 + drift_percent)).saturating_sub(ROUNDING_MS)
}

/// The lease of a leader.
#[derive(Debug, Default)]
pub(super) struct LeaderLease {
    /// The term in which the voters promised it.
    term: Term,
    /// When the lease ends, on this node's monotonic clock.
    until_ms: u64,
    /// The term in which the leadership was offered to another replica. Voters may elect that replica despite
    /// their promise, even if the offer is withdrawn: it may still be in flight.
    offered: Term,
}

impl LeaderLease {
    /// Extends the lease: a quorum answered a round that was sent in this term at `sent_ms`.
    pub(super) fn extend(&mut self, term: Term, sent_ms: u64, lease_ms: u64) {
        let until_ms = sent_ms + lease_ms;
        let known_ms = if self.term == term { self.until_ms } else { 0 };
        (self.term, self.until_ms) = (term, until_ms.max(known_ms));
    }

    /// Ends the lease for this term, because another replica is asked to take over.
    pub(super) fn forfeit(&mut self, term: Term) {
        self.offered = term;
    }

    /// Whether no other replica can lead now. For the leader of `term`, with a time read after the read
    /// arrived.
    pub(super) fn holds(&self, term: Term, now_ms: u64) -> bool {
        self.term == term && self.offered != term && now_ms < self.until_ms
    }

    /// Whether the lease ends so soon that it should be extended.
    pub(super) fn is_aging(&self, now_ms: u64, lease_ms: u64) -> bool {
        self.until_ms.saturating_sub(now_ms) < lease_ms / 2
    }
}

/// A voter's promise to its leader to help no other replica to lead.
#[derive(Debug)]
pub(super) struct VotePromise {
    /// When the promise ends, on this node's monotonic clock.
    until_ms: u64,
}

impl VotePromise {
    /// The promise after a start. What was promised before is unknown, so the longest promise is assumed. A
    /// replica that never wrote anything has promised nothing: it answers no leader before that leader's term
    /// is synced.
    pub(super) fn at_start(log: &GroupLog, now_ms: u64, promise_ms: u64) -> VotePromise {
        let is_new = log.hard_state.term == Term(0) && log.start.0.0 == 0 && log.entries.is_empty();
        VotePromise { until_ms: if is_new { 0 } else { now_ms + promise_ms } }
    }

    /// No promise.
    #[cfg(test)]
    pub(super) fn none() -> VotePromise {
        VotePromise { until_ms: 0 }
    }

    /// Renews the promise: the leader has sent a message that will be answered.
    pub(super) fn renew(&mut self, now_ms: u64, promise_ms: u64) {
        self.until_ms = self.until_ms.max(now_ms + promise_ms);
    }

    /// Whether the promise is in force.
    pub(super) fn binds(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::HardState;
    use crate::id::Index;

    #[test]
    fn a_slow_leaders_lease_ends_before_a_fast_voters_promise() {
        for (promise_ms, drift_percent) in [(1_000, 0), (1_000, 5), (150, 5), (10_000, 20), (1_000, 99)] {
            let lease_ms = lease_ms(promise_ms, drift_percent);
            // Real time, in hundredths of a millisecond. Each reading is off by up to a millisecond.
            let lease_at_most = (lease_ms + 1) * 10_000 / (100 - drift_percent);
            let promised_at_least = (promise_ms - 1) * 10_000 / (100 + drift_percent);
            assert!(lease_at_most <= promised_at_least, "{promise_ms} ms, {drift_percent} %");
        }
        assert_eq!(lease_ms(1_000, 5), 902);
        assert_eq!((lease_ms(1_000, 100), lease_ms(1, 0)), (0, 0), "no lease rather than a wrong one");
    }

    #[test]
    fn a_lease_counts_from_when_the_round_was_sent_and_only_in_its_term() {
        let mut lease = LeaderLease::default();
        assert!(!lease.holds(Term(0), 0));
        lease.extend(Term(3), 100, 900);
        assert!(lease.holds(Term(3), 999) && !lease.holds(Term(3), 1_000));
        assert!(!lease.holds(Term(2), 500) && !lease.holds(Term(4), 500));
        lease.extend(Term(3), 50, 900);
        assert!(lease.holds(Term(3), 999), "a late answer does not shorten the lease");
        assert!(!lease.is_aging(500, 900) && lease.is_aging(600, 900));
        lease.extend(Term(4), 60, 900);
        assert!(lease.holds(Term(4), 959) && !lease.holds(Term(4), 960));
    }

    #[test]
    fn a_leader_that_offers_a_transfer_has_no_lease_until_the_next_term() {
        let mut lease = LeaderLease::default();
        lease.extend(Term(3), 100, 900);
        lease.forfeit(Term(3));
        assert!(!lease.holds(Term(3), 200));
        lease.extend(Term(3), 300, 900);
        assert!(!lease.holds(Term(3), 400), "the offer may still be in flight");
        lease.extend(Term(5), 400, 900);
        assert!(lease.holds(Term(5), 500));
    }

    #[test]
    fn a_restart_counts_as_a_promise_unless_nothing_was_ever_written() {
        let new = GroupLog::default();
        assert!(!VotePromise::at_start(&new, 10, 1_000).binds(10));
        let voted = HardState { term: Term(1), vote: 7, commit: Index(0) };
        let mut vote_promise =
            VotePromise::at_start(&GroupLog { hard_state: voted, ..new.clone() }, 10, 1_000);
        assert!(vote_promise.binds(1_009) && !vote_promise.binds(1_010));
        assert!(VotePromise::at_start(&GroupLog { start: (Index(4), Term(2)), ..new }, 10, 1_000).binds(10));
        vote_promise.renew(500, 1_000);
        assert!(vote_promise.binds(1_499) && !vote_promise.binds(1_500));
    }
}
