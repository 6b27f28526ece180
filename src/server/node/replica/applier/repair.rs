//! Changes the state of a replica that is halted because it has [`Holes`].
//!
//! Promises: the replica stays halted, and so has no effect outside its rows, until the last hole is filled.
//! Its index never goes back, and never passes the entries that the log has delivered.

use std::sync::Arc;

use super::{Applier, Executor, no_rows};
use crate::entry::{Entry, EntryKind};
use crate::error::Error;
use crate::id::{Index, Term};
use crate::machine::batch::{AppliedState, Batch};
use crate::node::replica::Replica;
use crate::node::replica::context::NodeContext;
use crate::node::replica::halt_record::HaltRecord;
use crate::node::replica::read_tracker::Written;
use crate::storage::state::holes::{Change, HoleView, Holes};

/// Bytes of log entries that one call applies.
const ADVANCE_BYTES_MAX: usize = 1 << 20;

/// Rows for a damaged replica.
pub struct Repair {
    /// The replica's state for which the rows were chosen.
    pub before: AppliedState,
    pub after: AppliedState,
    pub changes: Vec<Change>,
    /// The holes that are left.
    pub holes: Holes,
}

fn changed_meanwhile() -> Error {
    Error::Unavailable("its state has changed meanwhile".into())
}

impl Applier {
    /// Applies some of the entries up to `to`, and returns the index that it has reached. Fails at the first
    /// entry that reads a hole.
    pub fn advance_beside_holes(
        &mut self,
        replica: &Replica,
        to: Index,
        context: &NodeContext,
    ) -> Result<Index, Error> {
        let holes =
            Holes::read(&*self.view)?.filter(|_| replica.is_damaged()).ok_or_else(changed_meanwhile)?;
        if holes.of_head().is_some() || matches!(self.executor, Executor::Resident(_)) {
            return Err(Error::Unavailable("it cannot apply entries before it is whole".into()));
        }
        let from = self.applied_state.index.next();
        let entries =
            context.log_reader.entries(self.group, from, to.min(self.passed()).next(), ADVANCE_BYTES_MAX)?;
        if entries.first().is_some_and(|entry| entry.index != from) {
            return Err(changed_meanwhile());
        }
        let rows = self.view.clone();
        self.view = Arc::new(HoleView { rows: rows.clone(), holes });
        let applied = entries.iter().try_for_each(|entry| self.apply_silently(replica, entry, context));
        self.view = rows;
        self.recycle_instance(false);
        self.publish_at(replica, self.term(context), false, Written::Everything, context);
        applied.map(|()| self.applied_state.index)
    }

    fn apply_silently(
        &mut self,
        replica: &Replica,
        entry: &Entry,
        context: &NodeContext,
    ) -> Result<(), Error> {
        if entry.kind != EntryKind::Batch || entry.data.is_empty() {
            self.applied_state.index = entry.index;
            return Ok(context.state.write(self.group, no_rows(), &self.applied_state)?);
        }
        let batch = Batch::read(entry.data.clone())?;
        let applied = self.run(entry.index, &batch, None, replica, context);
        self.inputs.take(entry.index);
        let Ok(applied) = applied else {
            return Err(Error::Unavailable(format!("it cannot apply the entry {} yet", entry.index)));
        };
        let rows = applied.writes.iter().map(|write| (write.table, &*write.key, write.value.as_deref()));
        context.state.write(self.group, rows, &applied.head)?;
        self.applied_state = applied.head;
        context.note_written(entry.data.len() as u64);
        Ok(())
    }

    /// Writes a repair, all or nothing. After the last hole, the replica serves again.
    pub fn repair(&mut self, replica: &Replica, repair: Repair, context: &NodeContext) -> Result<(), Error> {
        let Repair { before, after, changes, holes } = repair;
        if !replica.is_damaged() || before != self.applied_state || after.index < before.index {
            return Err(changed_meanwhile());
        }
        if after.index > self.passed() {
            return Err(Error::Unavailable(format!("its log has not reached the index {} yet", after.index)));
        }
        context.state.write(self.group, changes.into_iter().chain(holes.changes()), &after)?;
        self.applied_state = after;
        if !holes.list.is_empty() {
            self.publish_at(replica, self.term(context), false, Written::Everything, context);
            return Ok(());
        }
        // The files that were set aside may be removed next.
        context.state.flush()?;
        if let Some(record) = holes.former_halt {
            self.publish_at(replica, self.term(context), false, Written::Everything, context);
            return Ok(self.halt(replica, &HaltRecord::read(&record), context)?);
        }
        replica.recent.forget();
        self.serve_new_state(replica, self.term(context), context)?;
        self.catch_up(replica, context)
    }

    /// The term of the last applied entry; 0, as after a start, if the log no longer has it.
    fn term(&self, context: &NodeContext) -> Term {
        let index = self.applied_state.index;
        let entries = context.log_reader.entries(self.group, index, index.next(), 0).unwrap_or_default();
        entries.first().map_or(Term(0), |entry| entry.term)
    }
}
