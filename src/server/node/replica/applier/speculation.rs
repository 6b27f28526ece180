//! Speculative execution: a leader runs a stored machine's batch while the log syncs and replicates it.
//!
//! Promises: nothing of the result is written, published, logged or answered before the entry is committed.
//! It is used only for the same entry after the same state, so it equals the result of a run at that time.

use bytes::Bytes;

use super::{Applier, Executor};
use crate::entry::Entry;
use crate::id::{GroupId, Index, Term};
use crate::limit::Permit;
use crate::machine::apply::{Applied, BatchError};
use crate::machine::batch::Batch;
use crate::machine::input_records::InputRecords;
use crate::node::replica::context::NodeContext;
use crate::node::replica::shortcuts::{self, JobFacts, OfferFacts, RunFacts};
use crate::node::replica::{Job, Replica, calls};
use crate::wasm::instance::take_fuel_used;

/// A batch that has run before its entry was committed.
pub(super) struct Speculation {
    /// Index and term identify an entry, and all entries before it.
    pub(super) entry: (Index, Term),
    pub(super) batch: Batch,
    pub(super) result: Result<Applied, BatchError>,
    fuel: u64,
    inputs: InputRecords,
    pub(super) took_ns: u64,
    /// Whether any thread may finish it. The next instance is then prepared already.
    pub(super) is_quick: bool,
    _permit: Permit,
}

impl Speculation {
    fn is_of(&self, entry: &Entry) -> bool {
        self.entry == (entry.index, entry.term)
    }
}

impl Applier {
    /// Runs the batch of an uncommitted entry, if `shortcuts` allows it.
    pub fn speculate(&mut self, replica: &Replica, entry: &Entry, others_wait: bool, context: &NodeContext) {
        let offer = OfferFacts {
            is_resident: matches!(self.executor, Executor::Resident(_)),
            is_catalog: self.group == GroupId::CATALOG,
            is_halted: replica.halt_end().is_some(),
            is_next: entry.index == self.applied_state.index.next() && self.stalled.is_empty(),
            others_wait,
        };
        let (true, Executor::Stored(stored)) = (shortcuts::speculates(offer), &mut self.executor) else {
            return;
        };
        let Ok(_permit) = context.speculations.take(1) else { return };
        let begun_ns = context.clock.elapsed_ns();
        // An entry that does not decode halts the machine when it is applied.
        let Some(batch) = Batch::read(entry.data.clone()).ok().filter(shortcuts::may_run_early) else {
            return;
        };
        let (mut inputs, at) =
            (InputRecords::default(), (self.group, self.applied_state.module, entry.index));
        let run = || stored.speculate(&self.applied_state, entry.index, &batch, self.view.clone());
        let run = || replica.noting_waits(&context.clock, run);
        let Some(result) = calls::measure(&mut inputs, at, run) else { return };
        let (fuel, took_ns) = (take_fuel_used(), context.clock.elapsed_ns() - begun_ns);
        let is_quick = result.as_ref().is_ok_and(|applied| {
            shortcuts::is_quick(RunFacts {
                took_ns,
                written_bytes: written_bytes(applied),
                log_lines: applied.notes.len(),
                deletes_events: applied.head.history_first != self.applied_state.history_first,
                has_jobs: !replica.queue.lock().jobs.is_empty(),
            })
        });
        if is_quick {
            stored.prepare();
        }
        let entry = (entry.index, entry.term);
        self.speculation =
            Some(Box::new(Speculation { entry, batch, result, fuel, inputs, took_ns, is_quick, _permit }));
        context.metrics.batches_speculated.inc();
    }

    /// Whether all that remains of a job is to publish and answer a small batch.
    pub fn is_quick_to_finish(&self, replica: &Replica, job: &Job) -> bool {
        let first = self.speculation.as_ref().zip(job.entries.first());
        shortcuts::finishes(JobFacts {
            entries: job.entries.len(),
            has_snapshot: job.snapshot.is_some(),
            has_quick_result: first
                .is_some_and(|(ran, committed)| ran.is_quick && ran.is_of(&committed.entry)),
            watchers: replica.hub().present(),
        })
    }

    /// Takes the speculation on a committed entry. One on an entry that another leader replaced is dropped.
    pub(super) fn take_speculation(&mut self, replica: &Replica, entry: &Entry) -> Option<Speculation> {
        let mut speculation = self.speculation.take().filter(|ran| ran.is_of(entry))?;
        replica.usage.lock().fuel += speculation.fuel;
        self.inputs = std::mem::take(&mut speculation.inputs);
        Some(*speculation)
    }
}

fn written_bytes(applied: &Applied) -> usize {
    applied.writes.iter().map(|write| write.key.len() + write.value.as_ref().map_or(0, Bytes::len)).sum()
}
