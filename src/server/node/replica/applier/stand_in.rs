//! Notes the corrected modules in a resident machine's log, and ends a halt with one of them.
//!
//! A replica whose module cannot rebuild its instance skips all entries, but still reads them. At a
//! replacement it tries again from the first skipped entry, now with the corrected module.

use std::time::Duration;

use super::{Applier, CommittedEntry, Executor, halted_here, refuse};
use crate::entry::EntryKind;
use crate::error::Fault;
use crate::id::Index;
use crate::machine::batch::Batch;
use crate::machine::resident::stand_ins;
use crate::machine::view::Table;
use crate::node::replica::background_tasks::BackgroundTask;
use crate::node::replica::context::NodeContext;
use crate::node::replica::raft_loop::Waiter;
use crate::node::replica::snapshot_findings::{Finding, UNRESTORABLE, way_out};
use crate::node::replica::{HaltEnd, Replica};

impl Applier {
    /// Reports that the instance cannot be rebuilt. Returns the reason for the halt.
    pub(super) fn note_unrestorable(&self, replica: &Replica, why: &str, context: &NodeContext) -> String {
        let finding = Finding::Unrestorable(why.to_owned());
        replica.snapshot_findings.note(replica, &self.applied_state, finding, context);
        format!("{UNRESTORABLE} ({}): {why}", way_out(&self.machine))
    }

    /// Writes the row of a committed replacement. Returns false for any other batch, and if it has one.
    pub(super) fn note_stand_in(
        &self,
        index: Index,
        batch: &Batch,
        context: &NodeContext,
    ) -> Result<bool, Fault> {
        let (Some(replacement), Executor::Resident(_)) = (batch.replacement(), &self.executor) else {
            return Ok(false);
        };
        let (key, value) = stand_ins::row(index, replacement);
        if self.view.get(Table::Head, &key)?.is_some() {
            return Ok(false);
        }
        context.state.write(self.group, [(Table::Head, key, Some(value))], &self.applied_state)?;
        Ok(true)
    }

    /// Plans another attempt if a skipped entry is a new replacement. Otherwise, returns the entry.
    pub(super) fn resume_with_stand_in(
        &mut self,
        replica: &Replica,
        committed: CommittedEntry,
        context: &NodeContext,
    ) -> Option<CommittedEntry> {
        let entry = &committed.entry;
        let may_help = matches!(self.executor, Executor::Resident(_))
            && (replica.is_unrestorable() || replica.awaits_retry());
        // An entry that does not decode halts the machine when it is applied.
        let batch =
            (may_help && entry.kind == EntryKind::Batch).then(|| Batch::read(entry.data.clone()).ok());
        match batch.flatten().map(|batch| self.note_stand_in(entry.index, &batch, context)) {
            Some(Ok(true)) => {}
            Some(Err(fault)) => {
                context.fail(fault);
                return Some(committed);
            }
            Some(Ok(false)) | None => return Some(committed),
        }
        replica.halt("a corrected module is replaying its log: try again", HaltEnd::Retry);
        self.refuse_replacing(replica);
        self.replacing = Some(Box::new((entry.index, committed.waiters)));
        context.background_tasks.submit(BackgroundTask::Resume(self.group, Duration::ZERO));
        None
    }

    /// The callers that wait for the skipped entry at `index`.
    pub(super) fn take_replacing(&mut self, index: Index) -> Vec<Option<Waiter>> {
        self.replacing
            .take_if(|replacing| replacing.0 == index)
            .map_or_else(Vec::new, |replacing| replacing.1)
    }

    pub(super) fn refuse_replacing(&mut self, replica: &Replica) {
        if let Some(replacing) = self.replacing.take() {
            refuse(replacing.1, &halted_here(&replica.halted().unwrap_or_default()));
        }
    }
}
