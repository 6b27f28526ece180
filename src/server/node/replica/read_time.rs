//! The time that queries see: what this replica knows of the log's clock, and never less than before.
//!
//! A leader reads the clock. Another replica counts on from the last batch's timestamp. This estimate is
//! late, but it never goes back: a lease that has ended for one reader has ended for all later readers on
//! this node. A linearizable read brings the leader's reading of the clock (see
//! [`ReadPoint`](crate::raft::ReadPoint)), so that the same holds from one replica to the next.
//!
//! A step of the machine's time resets this state.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::id::{Index, LogTime};
use crate::node::cluster_clock::SteadyClock;

/// The time that queries of one machine see on this node. `now_ms` is the monotonic time.
#[derive(Debug, Default)]
pub struct ReadClock(Mutex<Readings>);

#[derive(Debug, Default)]
struct Readings {
    /// Corrects the monotonic clock, as it does for the log's clock.
    steady: Option<Arc<SteadyClock>>,
    /// The latest time that a query saw.
    latest_ms: u64,
    /// How far the log's clock is ahead of the monotonic clock, by the last batch or a leader's reading.
    estimated_ms: u64,
    /// The same exactly, while this replica leads; otherwise 0.
    leading_ms: u64,
    /// The index of the last step, and the time before it.
    last_step: (Index, u64),
}

impl Readings {
    fn time_ms(&self, now_ms: u64) -> u64 {
        self.latest_ms.max(self.estimated_ms.max(self.leading_ms).saturating_add(now_ms))
    }
}

impl ReadClock {
    /// Begins to count on from `stamp` by the corrected clock. Must precede the first read.
    pub fn follow(&self, steady: Arc<SteadyClock>, stamp: LogTime, now_ms: u64) {
        self.0.lock().steady = Some(steady);
        self.note_stamp(stamp, now_ms);
    }

    /// The readings, and the corrected monotonic time.
    fn lock_at(&self, now_ms: u64) -> (MutexGuard<'_, Readings>, u64) {
        let readings = self.0.lock();
        let now_ms = readings.steady.as_ref().map_or(now_ms, |steady| steady.read(now_ms));
        (readings, now_ms)
    }

    /// Sets the time of the log's clock if this replica leads, or `None` if it does not.
    pub fn set_leading(&self, time: Option<LogTime>, now_ms: u64) {
        let (mut readings, now_ms) = self.lock_at(now_ms);
        readings.estimated_ms = readings.estimated_ms.max(readings.leading_ms);
        readings.leading_ms = time.map_or(0, |time| time.0.saturating_sub(now_ms));
    }

    /// Records a new timestamp of the state.
    pub fn note_stamp(&self, stamp: LogTime, now_ms: u64) {
        let (mut readings, now_ms) = self.lock_at(now_ms);
        readings.estimated_ms = stamp.0.saturating_sub(now_ms);
    }

    /// Records the leader's time for a read at `index`, which is applied here.
    pub fn note_reading(&self, index: Index, time: LogTime, now_ms: u64) {
        let (mut readings, now_ms) = self.lock_at(now_ms);
        if index >= readings.last_step.0 {
            readings.estimated_ms = readings.estimated_ms.max(time.0.saturating_sub(now_ms));
            readings.latest_ms = readings.latest_ms.max(time.0);
            if readings.leading_ms > 0 {
                readings.leading_ms = readings.leading_ms.max(time.0.saturating_sub(now_ms));
            }
        }
    }

    /// Records a step at `index`, before its state is published. It `is_own` if this replica made it in its
    /// present term.
    pub fn note_step(&self, index: Index, stamp: LogTime, is_own: bool, now_ms: u64) {
        let (mut readings, now_ms) = self.lock_at(now_ms);
        let estimated_ms = stamp.0.saturating_sub(now_ms);
        let leading_ms = if is_own { estimated_ms } else { readings.leading_ms };
        let last_step = (index, readings.time_ms(now_ms));
        *readings =
            Readings { steady: readings.steady.take(), latest_ms: 0, estimated_ms, leading_ms, last_step };
    }

    /// The time for a query of the state at `index`, whose last batch has the timestamp `stamp`.
    pub fn read(&self, index: Index, stamp: LogTime, now_ms: u64) -> u64 {
        let (mut readings, now_ms) = self.lock_at(now_ms);
        if index < readings.last_step.0 {
            return readings.last_step.1.max(stamp.0);
        }
        readings.latest_ms = readings.time_ms(now_ms).max(stamp.0);
        readings.latest_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamped(stamp_ms: u64) -> ReadClock {
        let time = ReadClock::default();
        time.note_stamp(LogTime(stamp_ms), 0);
        time
    }

    fn read(time: &ReadClock, index: u64, now_ms: u64) -> u64 {
        time.read(Index(index), LogTime(0), now_ms)
    }

    #[test]
    fn it_counts_on_from_the_last_stamp_and_a_late_batch_does_not_set_it_back() {
        let time = stamped(5_000);
        assert_eq!(read(&time, 1, 300), 5_300);
        time.note_stamp(LogTime(5_100), 300);
        assert_eq!([310, 600].map(|now_ms| read(&time, 2, now_ms)), [5_300, 5_400]);
    }

    #[test]
    fn it_counts_on_from_a_leaders_reading() {
        let time = stamped(5_000);
        time.note_reading(Index(1), LogTime(90_000), 100);
        assert_eq!(read(&time, 1, 600), 90_500);
    }

    #[test]
    fn a_leader_reads_the_logs_clock_and_counts_on_as_a_follower() {
        let time = stamped(5_000);
        time.set_leading(Some(LogTime(90_000)), 100);
        assert_eq!(read(&time, 1, 150), 90_050);
        time.set_leading(None, 200);
        assert_eq!(read(&time, 1, 600), 90_500);
    }

    #[test]
    fn no_reading_from_before_a_rewind_outlasts_it() {
        let time = stamped(90_000);
        time.set_leading(Some(LogTime(90_000)), 0);
        time.note_step(Index(5), LogTime(1_000), true, 10);
        time.note_reading(Index(4), LogTime(90_010), 20);
        assert_eq!([4, 5].map(|index| read(&time, index, 30)), [90_010, 1_020]);
    }
}
