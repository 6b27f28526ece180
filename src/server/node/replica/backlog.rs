//! Measures how long a replica's committed entries have waited, and bounds them on a follower.
//!
//! A follower with a full backlog ignores appends, which Raft treats as lost. It still answers heartbeats and
//! votes. The majority goes on without it, and later sends it the entries again, or a snapshot. If the
//! majority needs it, the leader slows down.
//!
//! Pure. Times are milliseconds since the node's start.

use std::collections::VecDeque;

use crate::id::Index;
use crate::memory::Share;

/// The memory of an entry besides its data, in the queue and in Raft's cache.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 320;

/// How long the oldest of them may have waited.
const WAIT_MS_MAX: u64 = 30_000;

/// After a snapshot, entries may wait this many times as long as its install took. Otherwise the entries that
/// arrive during a long install would lead to the next snapshot.
const INSTALL_FACTOR: u64 = 10;

/// If the group commits nothing for this long, it needs this follower or is idle. Only the limit on memory
/// then applies.
const STANDSTILL_MS: u64 = 1_000;

/// The entries that arrive within this time share a mark, up to [`MARK_BYTES`].
const MARK_MS: u64 = 50;
const MARK_BYTES: usize = 1 << 20;

/// Beyond this many marks, only bytes begin a new one.
const MARKS_MAX: usize = 2_048;

/// Consecutive entries, and when the commit of the first became known.
struct BacklogMark {
    last: Index,
    since_ms: u64,
    bytes: usize,
}

#[derive(Default)]
struct BacklogMarks {
    marks: VecDeque<BacklogMark>,
    bytes: usize,
}

impl BacklogMarks {
    fn add(&mut self, last: Index, bytes: usize, now_ms: u64) {
        let is_full = self.marks.len() >= MARKS_MAX;
        self.bytes += bytes;
        match self.marks.back_mut() {
            Some(mark) if mark.bytes < MARK_BYTES && (is_full || now_ms < mark.since_ms + MARK_MS) => {
                mark.last = mark.last.max(last);
                mark.bytes += bytes;
            }
            _ => self.marks.push_back(BacklogMark { last, since_ms: now_ms, bytes }),
        }
    }

    fn remove_up_to(&mut self, index: Index) {
        while let Some(mark) = self.marks.pop_front_if(|mark| mark.last <= index) {
            self.bytes -= mark.bytes;
        }
    }

    fn age_ms(&self, now_ms: u64) -> u64 {
        self.marks.front().map_or(0, |mark| now_ms.saturating_sub(mark.since_ms))
    }
}

/// The committed entries that a replica has not applied.
#[derive(Default)]
pub(super) struct Backlog {
    queued: BacklogMarks,
    /// Entries whose commit the replica knows from appends that it has ignored.
    ignored: BacklogMarks,
    /// The highest commit index in an append, and when it arrived.
    commit: (Index, u64),
    /// How long the last install of a snapshot took; `u64::MAX` during one.
    pub(super) install_ms: u64,
    /// Whether the replica needs an exhaustion decision, which only a later entry can bring.
    pub(super) awaits_decision: bool,
}

impl Backlog {
    /// Adds the committed entries up to `last`.
    pub(super) fn add(&mut self, last: Index, bytes: usize, now_ms: u64) {
        self.queued.add(last, bytes, now_ms);
    }

    pub(super) fn remove_up_to(&mut self, index: Index) {
        self.queued.remove_up_to(index);
        self.ignored.remove_up_to(index);
    }

    /// Records the end of a worker's pass, which has applied or skipped the entries up to `passed`.
    pub(super) fn note_pass(&mut self, passed: Index, awaits_decision: bool) {
        self.remove_up_to(passed);
        self.awaits_decision = awaits_decision;
    }

    /// For how long the replica has known of a committed entry without applying it.
    pub(super) fn lag_ms(&self, now_ms: u64) -> u64 {
        self.queued.age_ms(now_ms).max(self.ignored.age_ms(now_ms))
    }

    /// Decides whether a follower accepts an append that carries this commit index.
    pub(super) fn admit(&mut self, commit: Index, now_ms: u64) -> bool {
        if commit > self.commit.0 {
            self.commit = (commit, now_ms);
        }
        let wait_ms_max = WAIT_MS_MAX.max(self.install_ms.saturating_mul(INSTALL_FACTOR));
        let is_late = self.queued.age_ms(now_ms) > wait_ms_max && now_ms < self.commit.1 + STANDSTILL_MS;
        let is_full = (is_late || self.queued.bytes >= Share::Backlog.bytes()) && !self.awaits_decision;
        if is_full {
            self.ignored.add(commit, 0, now_ms);
        }
        !is_full
    }

    /// Frees unused memory.
    pub(super) fn shrink(&mut self) {
        self.queued.marks.shrink_to_fit();
        self.ignored.marks.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATE_MS: u64 = WAIT_MS_MAX + 1;

    fn with_entry(bytes: usize) -> Backlog {
        let mut backlog = Backlog::default();
        backlog.add(Index(1), bytes, 0);
        backlog
    }

    #[test]
    fn the_lag_is_the_age_of_the_oldest_entry_also_of_one_that_was_ignored() {
        let mut backlog = with_entry(Share::Backlog.bytes());
        assert!(!backlog.admit(Index(2), 300));
        assert_eq!(backlog.lag_ms(1_000), 1_000);
        backlog.remove_up_to(Index(1));
        assert!(backlog.admit(Index(2), 1_000));
        backlog.add(Index(2), 1, 1_000);
        assert_eq!(backlog.lag_ms(1_000), 700);
        backlog.remove_up_to(Index(2));
        assert_eq!((backlog.lag_ms(1_000), backlog.queued.bytes), (0, 0));
    }

    #[test]
    fn a_late_follower_accepts_appends_only_while_its_group_commits_nothing() {
        let mut backlog = with_entry(1);
        assert!(backlog.admit(Index(1), WAIT_MS_MAX));
        assert!(!backlog.admit(Index(2), LATE_MS));
        assert!(backlog.admit(Index(2), LATE_MS + STANDSTILL_MS));
        assert!(!backlog.admit(Index(3), LATE_MS + STANDSTILL_MS));
    }

    #[test]
    fn only_an_awaited_decision_lifts_the_limit_on_memory() {
        let mut backlog = Backlog { install_ms: u64::MAX, ..with_entry(Share::Backlog.bytes()) };
        assert!(!backlog.admit(Index(1), 0) && !backlog.admit(Index(1), STANDSTILL_MS));
        backlog.awaits_decision = true;
        assert!(backlog.admit(Index(2), LATE_MS));
    }

    #[test]
    fn a_long_install_extends_the_limit_on_time() {
        let mut backlog = Backlog { install_ms: WAIT_MS_MAX, ..with_entry(1) };
        assert!(backlog.admit(Index(2), INSTALL_FACTOR * WAIT_MS_MAX));
        assert!(!backlog.admit(Index(3), INSTALL_FACTOR * LATE_MS));
    }

    #[test]
    fn a_leader_slows_down_to_a_follower_that_it_needs() {
        // The leader could commit every 10 ms, and the follower applies an entry in 40 ms.
        let (mut backlog, mut commit, mut applied) = (Backlog::default(), Index(0), Index(0));
        for now_ms in (0..3_600_000).step_by(10) {
            if backlog.admit(commit, now_ms) {
                commit = commit.next();
                backlog.add(commit, 1, now_ms);
            }
            if now_ms % 40 == 0 {
                applied = applied.next().min(commit);
                backlog.remove_up_to(applied);
            }
            assert!(backlog.lag_ms(now_ms) <= 5 * WAIT_MS_MAX, "after {now_ms} ms");
        }
        assert!(applied.0 > 80_000, "the follower was idle: it has applied {applied} entries");
    }

    #[test]
    fn a_follower_that_is_stuck_keeps_a_bounded_number_of_marks() {
        let mut backlog = with_entry(Share::Backlog.bytes());
        assert!((1..10_000).all(|index| !backlog.admit(Index(index), index * MARK_MS)));
        assert_eq!(backlog.ignored.marks.len(), MARKS_MAX);
    }
}
