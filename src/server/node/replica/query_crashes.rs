//! Remembers the crashes of queries at one replica: for its log, for `doctor` and for the guard.
//!
//! Queries are not in the Raft log, so no other replica knows of them. The record ends with the process.

use parking_lot::Mutex;

use crate::id::Digest;
use crate::machine::versions::CrashedQueries;

/// The least time between two lines of the node's log about the queries of one machine and module.
const LOG_INTERVAL_MS: u64 = 10_000;

/// How a query has crashed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum QueryFailure {
    Trapped,
    Exhausted,
}

/// The crashes of a replica's queries. Times are on the node's monotonic clock.
#[derive(Default)]
pub struct QueryCrashes(Mutex<Option<Box<CrashRecord>>>);

#[derive(Default)]
struct CrashRecord {
    /// For each kind of failure: the module and the time of the last one.
    last: [Option<(Digest, u64)>; 2],
    /// The module and the time of the last line in the log, and the crashes since.
    logged: Option<(Digest, u64)>,
    unlogged: u64,
    /// The crashes that the guard has yet to learn of, and whether a task reports them.
    unreported: CrashedQueries,
    has_reporter: bool,
}

impl QueryCrashes {
    /// Records a crash. If it is to be logged, returns the number of crashes since the last line.
    pub fn record(&self, failure: QueryFailure, module: Digest, now_ms: u64) -> Option<u64> {
        let mut record = self.0.lock();
        let record = record.get_or_insert_default();
        record.last[failure as usize] = Some((module, now_ms));
        record.unlogged += 1;
        if record.logged.is_some_and(|(own, at_ms)| own == module && now_ms < at_ms + LOG_INTERVAL_MS) {
            return None;
        }
        record.logged = Some((module, now_ms));
        Some(std::mem::take(&mut record.unlogged))
    }

    /// The module and the time of the last failure of a kind.
    pub fn last(&self, failure: QueryFailure) -> Option<(Digest, u64)> {
        self.0.lock().as_ref()?.last[failure as usize]
    }

    /// Queues crashes for the guard. Returns whether the caller must start the task that reports them.
    pub fn queue(&self, crashed: CrashedQueries) -> bool {
        let mut record = self.0.lock();
        let record = record.get_or_insert_default();
        if crashed.last_index == record.unreported.last_index {
            record.unreported.include(crashed);
        } else if crashed.last_index > record.unreported.last_index {
            record.unreported = crashed;
        }
        !std::mem::replace(&mut record.has_reporter, true)
    }

    /// Takes the queued crashes. If there are none, the task that reports them must end.
    pub fn take_queued(&self) -> Option<CrashedQueries> {
        let mut record = self.0.lock();
        let record = record.as_mut()?;
        record.has_reporter = !record.unreported.is_empty();
        Some(std::mem::take(&mut record.unreported)).filter(|crashed| !crashed.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_gets_one_line_in_each_interval_and_one_for_a_new_module() {
        let crashes = QueryCrashes::default();
        let lines = [(1, 0), (1, 1), (1, 9_999), (1, 10_000), (2, 10_001)]
            .map(|(module, now_ms)| crashes.record(QueryFailure::Trapped, Digest([module; 32]), now_ms));
        assert_eq!(lines, [Some(1), None, None, Some(3), Some(1)]);
    }

    #[test]
    fn one_task_at_a_time_reports_the_crashes_of_the_latest_module() {
        let crashes = QueryCrashes::default();
        let queue = |last_index| crashes.queue(CrashedQueries::of(last_index, ""));
        assert_eq!([4, 9, 4, 9].map(queue), [true, false, false, false]);
        assert_eq!(
            crashes.take_queued(),
            Some(CrashedQueries { last_index: 9, count: 2, culprits: Vec::new() })
        );
        assert_eq!(crashes.take_queued(), None);
        assert!(queue(9));
    }
}
