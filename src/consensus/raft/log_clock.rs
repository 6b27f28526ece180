//! The log clock: timestamps of batches, which decide when leases expire.
//!
//! Within a term it runs on the leader's monotonic clock, so that a stepped wall clock expires no lease. At
//! the start of a term it catches up with wall time. Otherwise only a [`ClockStep`] makes it jump, or
//! go below the previous timestamp.
//!
//! Every replica notes when it has received the last batch. A new leader thus knows how much of the time
//! since then has surely passed, and reports the rest as a [`TimeGap`], during which no data ages.
//!
//! The wall time that a node passes in is the cluster's, and 0 while that is unknown. The monotonic time is
//! corrected for its drift.

use crate::id::{Index, LogTime, Term};
use crate::machine::aging::TimeGap;
use crate::machine::clock_step::ClockStep;
use crate::time::Now;

/// A smaller step changes nothing, so that a repetition costs nothing.
const STEP_MS_MIN: u64 = 1_000;

/// A shorter gap counts as elapsed time, so that an ordinary election adds no batch.
const GAP_MS_MIN: u64 = 5_000;

/// The log clock of one group, while this replica leads.
#[derive(Debug, Default)]
pub(super) struct LogClock {
    /// The term that the clock was started for; 0 before the first.
    term: Term,
    /// The log time at the start of the term.
    start_ms: u64,
    /// The monotonic time at the start of the term.
    start_monotonic_ms: u64,
    /// The last timestamp that was given, or found in the log.
    last_ms: u64,
    /// Whether a batch of this term has a timestamp.
    stamped: bool,
    /// The index of the last step of this term, and the time before it.
    last_step: (Index, LogTime),
    /// The monotonic time since which this replica's log has had its last batch.
    received_ms: u64,
}

impl LogClock {
    /// The term that the clock runs for.
    pub(super) fn term(&self) -> Term {
        self.term
    }

    /// Starts the clock for a term that this replica leads. `last` is the last timestamp in its log.
    pub(super) fn start(&mut self, term: Term, now: Now, last: LogTime) {
        *self = LogClock {
            term,
            start_ms: now.wall_ms.max(last.0),
            start_monotonic_ms: now.monotonic_ms,
            last_ms: last.0,
            stamped: false,
            last_step: Default::default(),
            received_ms: self.received_ms,
        };
    }

    /// Notes that the log has got a batch or a snapshot, or has been opened.
    pub(super) fn note_batch(&mut self, now: Now) {
        self.received_ms = now.monotonic_ms;
    }

    /// The gap that must precede the first batch of this term.
    pub(super) fn gap(&self, now: Now) -> Option<TimeGap> {
        let from_ms = self.last_ms.saturating_add(now.monotonic_ms.saturating_sub(self.received_ms));
        let is_first = self.is_fresh() && self.last_ms > 0;
        (is_first && self.read(now).0.saturating_sub(from_ms) >= GAP_MS_MIN).then_some(TimeGap { from_ms })
    }

    /// The current log time.
    pub(super) fn read(&self, now: Now) -> LogTime {
        let run_ms = now.monotonic_ms.saturating_sub(self.start_monotonic_ms);
        LogTime(self.last_ms.max(self.start_ms.saturating_add(run_ms)))
    }

    /// The time for a read at `index`. A state before a step must not be read with the time after it.
    pub(super) fn read_at(&self, index: Index, now: Now) -> LogTime {
        if index < self.last_step.0 { self.last_step.1 } else { self.read(now) }
    }

    /// Jumps to the wall time as far as `step` allows, for the batch at `index`. Fills in the step's times.
    pub(super) fn step(&mut self, step: &mut ClockStep, index: Index, now: Now) {
        let from = self.read(now);
        let is_allowed = now.wall_ms > if step.may_rewind { 0 } else { from.0 };
        let to_ms =
            if is_allowed && now.wall_ms.abs_diff(from.0) >= STEP_MS_MIN { now.wall_ms } else { from.0 };
        (step.from_ms, step.to_ms, self.last_step) = (from.0, to_ms, (index, from));
        (self.start_ms, self.last_ms, self.start_monotonic_ms) = (to_ms, to_ms, now.monotonic_ms);
    }

    /// The timestamp for a new batch.
    pub(super) fn stamp(&mut self, now: Now) -> LogTime {
        let stamp = self.read(now);
        self.last_ms = stamp.0;
        self.stamped = true;
        stamp
    }

    /// Whether the next timestamp is the first of its term.
    pub(super) fn is_fresh(&self) -> bool {
        !self.stamped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(monotonic_ms: u64, wall_ms: u64) -> Now {
        Now { monotonic_ms, wall_ms }
    }

    #[test]
    fn within_a_term_the_wall_clock_does_not_matter() {
        let mut clock = LogClock::default();
        clock.start(Term(1), at(10, 1_000), LogTime(0));
        assert_eq!(clock.stamp(at(10, 1_000)), LogTime(1_000));
        assert_eq!(clock.stamp(at(25, 900_000)), LogTime(1_015), "a jump ahead");
        assert_eq!(clock.stamp(at(30, 3)), LogTime(1_020), "a jump back");
    }

    #[test]
    fn a_step_goes_back_only_if_it_may_and_the_time_is_known() {
        for (may_rewind, wall_ms, to_ms) in
            [(false, 9_000, 9_000), (false, 7, 1_010), (true, 7, 7), (true, 0, 1_010)]
        {
            let (mut clock, mut step) =
                (LogClock::default(), ClockStep { may_rewind, ..ClockStep::default() });
            clock.start(Term(1), at(0, 1_000), LogTime(900));
            clock.step(&mut step, Index(5), at(10, wall_ms));
            assert_eq!((step.from_ms, step.to_ms), (1_010, to_ms));
            assert_eq!(clock.stamp(at(12, 0)), LogTime(to_ms + 2));
            assert_eq!([4, 5].map(|index| clock.read_at(Index(index), at(12, 0)).0), [1_010, to_ms + 2]);
        }
    }

    #[test]
    fn a_new_term_catches_up_with_wall_time() {
        let mut clock = LogClock::default();
        clock.start(Term(1), at(0, 1_000), LogTime(0));
        clock.start(Term(2), at(5, 7_000), clock.read(at(5, 7_000)));
        assert!(clock.is_fresh());
        assert_eq!(clock.stamp(at(6, 0)), LogTime(7_001));
        assert!(!clock.is_fresh());
    }

    #[test]
    fn it_never_goes_below_the_last_stamp_of_the_log() {
        let mut clock = LogClock::default();
        clock.start(Term(3), at(0, 1_000), LogTime(5_000));
        assert_eq!(clock.stamp(at(0, 1_000)), LogTime(5_000));
        assert_eq!(clock.stamp(at(9, 1_000)), LogTime(5_009));
    }
}
