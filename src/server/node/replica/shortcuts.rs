//! The conditions of the shortcuts on a command's way, as pure functions.
//!
//! Without shortcuts, the log thread syncs a batch, and after its commit a worker runs, publishes and answers
//! it. Each shortcut needs all of its conditions:
//!
//! | shortcut | conditions |
//! | --- | --- |
//! | the connection's thread syncs the log | [`is_lone`], [`syncs_inline`] |
//! | a worker runs the batch before its commit | [`offers_speculation`], [`speculates`], [`may_run_early`] |
//! | the committing thread publishes and answers it | [`is_quick`], [`may_finish`], [`finishes`] |
//!
//! A shortcut is also skipped if a resource is not free at once: the log's writer with a fast disk, a permit
//! for a speculation, the loaded component, the applier, or room in the state's write buffer.
//!
//! Promise: a shortcut changes which thread does a step, and when, but never a result.

use crate::machine::batch::Batch;

/// The size of a lone command's entry.
const LONE_BYTES_MAX: usize = 4 << 10;

/// This many lone commands of a series go to the log thread.
pub(super) const PROBES: u32 = 4;

/// The length of a series. A second client shows only during the probes, when its command can arrive.
pub(super) const SERIES: u32 = 256;

/// A batch that took longer, or wrote more, is finished by a worker.
const QUICK_NS_MAX: u64 = 150_000;
const QUICK_BYTES_MAX: usize = 4 << 10;

/// A step of the raft loop that has appended exactly one batch.
#[derive(Clone, Copy)]
pub(super) struct AppendFacts {
    pub entry_bytes: usize,
    /// The commands on this node that wait for their commit.
    pub waiters: usize,
    /// The step's messages for other nodes.
    pub messages: usize,
    pub watchers: usize,
    /// Whether the node's previous batch still waits for its commit.
    pub is_previous_pending: bool,
}

/// Whether the batch is a small command beside which the node has nothing to do.
pub(super) fn is_lone(append: AppendFacts) -> bool {
    append.waiters == 1
        && append.messages == 0
        && append.watchers == 0
        && append.entry_bytes <= LONE_BYTES_MAX
}

/// Whether a lone command is synced inline, after `lone_before` others in a row. Another of the runtime's
/// `threads` must be able to serve the other connections.
pub(super) fn syncs_inline(lone_before: u32, threads: usize) -> bool {
    threads > 1 && lone_before % SERIES >= PROBES
}

/// Whether a worker gets the batch before its commit. That costs a wake-up, which a node with several batches
/// in progress cannot spare.
pub(super) fn offers_speculation(append: AppendFacts) -> bool {
    !append.is_previous_pending
}

/// A replica whose worker has got an uncommitted entry.
#[derive(Clone, Copy)]
pub(super) struct OfferFacts {
    /// The memory of a resident machine cannot be rolled back cheaply.
    pub is_resident: bool,
    pub is_catalog: bool,
    pub is_halted: bool,
    /// Whether all earlier entries are applied, and no committed one waits.
    pub is_next: bool,
    /// Whether other replicas wait for a worker.
    pub others_wait: bool,
}

/// Whether the worker takes the offer.
pub(super) fn speculates(offer: OfferFacts) -> bool {
    offer.is_next && !(offer.is_resident || offer.is_catalog || offer.is_halted || offer.others_wait)
}

/// Whether a batch may run before its commit. The span of a traced command has to contain its run.
pub(super) fn may_run_early(batch: &Batch) -> bool {
    batch.operations.iter().all(|operation| operation.trace.is_empty())
}

/// A speculation that has completed its batch.
#[derive(Clone, Copy)]
pub(super) struct RunFacts {
    pub took_ns: u64,
    pub written_bytes: usize,
    pub log_lines: usize,
    pub deletes_events: bool,
    /// Whether the commit has arrived meanwhile, so that the worker goes on anyway.
    pub has_jobs: bool,
}

/// Whether the effects are a few rows for the write buffer. Log lines and deleted events may wait for a disk.
pub(super) fn is_quick(run: RunFacts) -> bool {
    let is_small = run.took_ns <= QUICK_NS_MAX && run.written_bytes <= QUICK_BYTES_MAX;
    is_small && run.log_lines == 0 && !run.deletes_events && !run.has_jobs
}

/// Whether the thread that has committed `jobs` in one step has time to finish one. Unless that `is_latest`
/// of the node's batches, the thread is needed for the next.
pub(super) fn may_finish(jobs: usize, is_latest: bool) -> bool {
    jobs == 1 && is_latest
}

/// A job of committed entries.
#[derive(Clone, Copy)]
pub(super) struct JobFacts {
    pub entries: usize,
    pub has_snapshot: bool,
    /// Whether its first entry has run, and [`is_quick`].
    pub has_quick_result: bool,
    pub watchers: usize,
}

/// Whether all that remains of the job is to publish and answer a small batch.
pub(super) fn finishes(job: JobFacts) -> bool {
    job.entries == 1 && !job.has_snapshot && job.has_quick_result && job.watchers == 0
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const APPEND: AppendFacts =
        AppendFacts { entry_bytes: 4_096, waiters: 1, messages: 0, watchers: 0, is_previous_pending: false };
    const OFFER: OfferFacts = OfferFacts {
        is_resident: false,
        is_catalog: false,
        is_halted: false,
        is_next: true,
        others_wait: false,
    };
    const RUN: RunFacts = RunFacts {
        took_ns: 150_000,
        written_bytes: 4_096,
        log_lines: 0,
        deletes_events: false,
        has_jobs: false,
    };
    const JOB: JobFacts = JobFacts { entries: 1, has_snapshot: false, has_quick_result: true, watchers: 0 };

    #[test]
    fn each_shortcut_is_taken_at_its_limits_and_any_one_condition_prevents_it() {
        let plain = Batch::of_commands(1, [Bytes::new(), Bytes::new()]);
        let mut traced = plain.clone();
        traced.operations[1].trace = b"trace".to_vec();
        assert!(is_lone(APPEND) && syncs_inline(4, 2) && syncs_inline(255, 2));
        assert!(offers_speculation(AppendFacts { waiters: 9, messages: 2, watchers: 1, ..APPEND }));
        assert!(speculates(OFFER) && may_run_early(&plain));
        assert!(is_quick(RUN) && may_finish(1, true) && finishes(JOB));
        let table = [
            ("a large entry", is_lone(AppendFacts { entry_bytes: 4_097, ..APPEND })),
            ("no client", is_lone(AppendFacts { waiters: 0, ..APPEND })),
            ("another command", is_lone(AppendFacts { waiters: 2, ..APPEND })),
            ("a follower", is_lone(AppendFacts { messages: 1, ..APPEND })),
            ("a watcher at the append", is_lone(AppendFacts { watchers: 1, ..APPEND })),
            ("a probe", syncs_inline(3, 2)),
            ("the next series", syncs_inline(256, 2)),
            ("a single thread", syncs_inline(4, 1)),
            ("a pending batch", offers_speculation(AppendFacts { is_previous_pending: true, ..APPEND })),
            ("a resident machine", speculates(OfferFacts { is_resident: true, ..OFFER })),
            ("the catalog", speculates(OfferFacts { is_catalog: true, ..OFFER })),
            ("a halt", speculates(OfferFacts { is_halted: true, ..OFFER })),
            ("an earlier entry", speculates(OfferFacts { is_next: false, ..OFFER })),
            ("a waiting replica", speculates(OfferFacts { others_wait: true, ..OFFER })),
            ("a trace", may_run_early(&traced)),
            ("a long run", is_quick(RunFacts { took_ns: 150_001, ..RUN })),
            ("a large write", is_quick(RunFacts { written_bytes: 4_097, ..RUN })),
            ("a log line", is_quick(RunFacts { log_lines: 1, ..RUN })),
            ("deleted events", is_quick(RunFacts { deletes_events: true, ..RUN })),
            ("an early commit", is_quick(RunFacts { has_jobs: true, ..RUN })),
            ("another job", may_finish(2, true)),
            ("a later batch", may_finish(1, false)),
            ("another entry", finishes(JobFacts { entries: 2, ..JOB })),
            ("a snapshot", finishes(JobFacts { has_snapshot: true, ..JOB })),
            ("a missing result", finishes(JobFacts { has_quick_result: false, ..JOB })),
            ("a watcher at the commit", finishes(JobFacts { watchers: 1, ..JOB })),
        ];
        for (obstacle, is_taken) in table {
            assert!(!is_taken, "the shortcut is taken despite {obstacle}");
        }
    }
}
