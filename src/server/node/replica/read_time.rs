//! The time that queries see: what this replica knows of the log's clock, and never less than before.
//!
//! A leader reads the clock. Another replica adds the time since it applied the last batch to that batch's
//! timestamp. This estimate is late, but it never goes back: a lease that has ended for one reader has ended
//! for all later readers on this node. A linearizable read brings the leader's reading of the clock (see
//! [`ReadPoint`](crate::raft::ReadPoint)), so that the same holds from one replica to the next. A new leader
//! whose wall clock is behind may show an earlier time than the one before, until its clock has caught up.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::id::LogTime;
use crate::time::Now;

/// The time that queries of one machine see on this node.
#[derive(Debug, Default)]
pub struct ReadClock {
    /// The latest time that a query saw here, or that a leader sent.
    latest_ms: AtomicU64,
    /// While this replica leads: how far the log's clock is ahead of the monotonic clock; otherwise 0.
    ahead_ms: AtomicU64,
}

impl ReadClock {
    /// Sets what the log's clock shows `now`, if this replica leads, or `None` if it does not.
    pub fn set_leading(&self, time: Option<LogTime>, now: Now) {
        let ahead_ms = time.map_or(0, |time| time.0.saturating_sub(now.monotonic_ms));
        self.ahead_ms.store(ahead_ms, Ordering::Release);
    }

    /// Records a time that the leader read from the log's clock.
    pub fn note(&self, time: LogTime) {
        self.latest_ms.fetch_max(time.0, Ordering::AcqRel);
    }

    /// The time for a query, in milliseconds since the Unix epoch. The last batch of the state that it reads
    /// has the timestamp `stamp`, and was applied here at `applied_ms` on the monotonic clock.
    pub fn read(&self, stamp: LogTime, applied_ms: u64, now: Now) -> u64 {
        let since_ms = now.monotonic_ms.saturating_sub(applied_ms);
        let leading_ms = match self.ahead_ms.load(Ordering::Acquire) {
            0 => 0,
            ahead_ms => ahead_ms.saturating_add(now.monotonic_ms),
        };
        let time_ms = stamp.0.saturating_add(since_ms).max(leading_ms);
        // Most reads find the current millisecond already recorded, and skip a write to the shared cache
        // line.
        let latest_ms = self.latest_ms.load(Ordering::Acquire);
        if time_ms <= latest_ms {
            return latest_ms;
        }
        self.latest_ms.fetch_max(time_ms, Ordering::AcqRel).max(time_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(monotonic_ms: u64) -> Now {
        Now { monotonic_ms, wall_ms: 0 }
    }

    #[test]
    fn it_is_the_last_stamp_and_the_time_since() {
        let time = ReadClock::default();
        assert_eq!(time.read(LogTime(1_000), 50, at(50)), 1_000);
        assert_eq!(time.read(LogTime(1_000), 50, at(57)), 1_007);
    }

    #[test]
    fn a_batch_that_took_longer_to_apply_takes_nothing_back() {
        let time = ReadClock::default();
        assert_eq!(time.read(LogTime(1_000), 50, at(80)), 1_030);
        // Its timestamp is 25 ms after the previous one, but it was applied 31 ms after it.
        assert_eq!(time.read(LogTime(1_025), 81, at(81)), 1_030);
        assert_eq!(time.read(LogTime(1_025), 81, at(85)), 1_030, "unchanged until the log has caught up");
        assert_eq!(time.read(LogTime(1_025), 81, at(90)), 1_034);
    }

    #[test]
    fn the_leaders_time_is_a_lower_bound_for_reads() {
        let time = ReadClock::default();
        time.note(LogTime(1_500));
        assert_eq!(time.read(LogTime(1_000), 50, at(60)), 1_500);
        time.note(LogTime(0));
        assert_eq!(time.read(LogTime(1_000), 50, at(600)), 1_550);
    }

    #[test]
    fn a_leader_shows_the_logs_clock() {
        let time = ReadClock::default();
        time.set_leading(Some(LogTime(2_000)), at(100));
        assert_eq!(time.read(LogTime(1_000), 50, at(130)), 2_030);
        time.set_leading(None, at(140));
        assert_eq!(time.read(LogTime(1_000), 50, at(150)), 2_030, "it continues from its estimate");
        assert_eq!(time.read(LogTime(2_060), 150, at(160)), 2_070);
    }
}
