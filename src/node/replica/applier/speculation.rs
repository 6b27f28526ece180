//! Speculative execution: a leader runs a stored machine's batch while the log syncs and replicates it.
//!
//! Promises: nothing of the result is written, published, logged or answered before the entry is committed.
//! It is used only for the same entry after the same state, so it equals the result of a run at that time.

use bytes::Bytes;

use super::{Applier, Executor};
use crate::id::{GroupId, Index, Term};
use crate::limit::Permit;
use crate::machine::apply::{Applied, BatchError};
use crate::machine::batch::{AppliedState, Batch};
use crate::node::replica::context::NodeContext;
use crate::node::replica::{Job, Replica};
use crate::storage::entry::Entry;
use crate::wasm::instance::take_fuel_used;

/// A batch that took longer, or wrote more, is finished by a worker.
const QUICK_NS_MAX: u64 = 150_000;
const QUICK_BYTES_MAX: usize = 4 << 10;

/// A batch that has run before its entry was committed.
pub(super) struct Speculation {
    /// Index and term identify an entry, and all entries before it.
    entry: (Index, Term),
    pub(super) batch: Batch,
    pub(super) result: Result<Applied, BatchError>,
    fuel: u64,
    pub(super) took_ns: u64,
    /// Whether any thread may finish it. The next instance is then prepared already.
    is_quick: bool,
    _permit: Permit,
}

impl Speculation {
    fn is_of(&self, entry: &Entry) -> bool {
        self.entry == (entry.index, entry.term)
    }
}

impl Applier {
    /// Runs the batch of an uncommitted entry, if that is the next one to apply.
    pub fn speculate(&mut self, replica: &Replica, entry: &Entry, context: &NodeContext) {
        let Executor::Stored(stored) = &mut self.executor else { return };
        let is_next = entry.index == self.applied_state.index.next() && self.stalled.is_empty();
        if !is_next || self.group == GroupId::CATALOG || replica.halt_end().is_some() {
            return;
        }
        let Ok(_permit) = context.speculations.take(1) else { return };
        let begun_ns = context.clock.elapsed_ns();
        // An entry that does not decode halts the machine when it is applied.
        let Ok(batch) = Batch::read(entry.data.clone()) else { return };
        // The span of a traced command has to contain its run.
        if batch.operations.iter().any(|operation| !operation.trace.is_empty()) {
            return;
        }
        let Some(result) = stored.speculate(&self.applied_state, entry.index, &batch, self.view.clone())
        else {
            return;
        };
        let (fuel, took_ns) = (take_fuel_used(), context.clock.elapsed_ns() - begun_ns);
        let is_quick = took_ns <= QUICK_NS_MAX
            && result.as_ref().is_ok_and(|applied| is_small(&self.applied_state, applied))
            && replica.queue.lock().jobs.is_empty();
        if is_quick {
            stored.prepare();
        }
        let entry = (entry.index, entry.term);
        self.speculation =
            Some(Box::new(Speculation { entry, batch, result, fuel, took_ns, is_quick, _permit }));
        context.metrics.batches_speculated.inc();
    }

    /// Whether all that remains of a job is to publish and answer a small batch.
    pub fn is_quick_to_finish(&self, job: &Job) -> bool {
        let (None, [committed], Some(ran)) = (&job.snapshot, &job.entries[..], &self.speculation) else {
            return false;
        };
        ran.is_quick && ran.is_of(&committed.entry)
    }

    /// Takes the speculation on a committed entry. One on an entry that another leader replaced is dropped.
    pub(super) fn take_speculation(&mut self, replica: &Replica, entry: &Entry) -> Option<Speculation> {
        let speculation = self.speculation.take().filter(|ran| ran.is_of(entry))?;
        replica.usage.lock().fuel += speculation.fuel;
        Some(*speculation)
    }
}

/// Whether the effects are a few rows for the write buffer. Log lines and deleted events may wait for a disk.
fn is_small(before: &AppliedState, applied: &Applied) -> bool {
    let sizes =
        applied.writes.iter().map(|write| write.key.len() + write.value.as_ref().map_or(0, Bytes::len));
    applied.notes.is_empty()
        && applied.head.history_first == before.history_first
        && sizes.sum::<usize>() <= QUICK_BYTES_MAX
}
