//! The last snapshot of a resident machine and the batches since, from which its instance is rebuilt.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Fault;
use crate::id::Index;
use crate::machine::apply::Applied;
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::failed_inputs::{self, FailedInputs};
use crate::machine::resident::image::Image;
use crate::machine::resident::{Halt, History, Resident, Saved};
use crate::machine::view::{Direction, MemoryView, Span, Table, View};

/// A machine's whole state at one index of its log.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The applied index, with the hash, revision and settings there.
    pub head: AppliedState,
    /// The machine's clock at that index.
    pub now_ms: u64,
    /// All rows.
    pub rows: MemoryView,
    /// The state that a resident machine saved; empty for a stored one.
    pub state: Bytes,
}

/// A state that a resident machine has saved, with the rows of that moment.
pub struct JournalStart {
    pub applied_state: AppliedState,
    pub rows: Arc<dyn View>,
    pub state: Bytes,
}

/// The batches of a resident machine since its last saved state, or since its creation.
#[derive(Default)]
pub struct Journal {
    pub start: Option<JournalStart>,
    pub batches: Vec<(Index, Batch)>,
}

impl Journal {
    pub fn after(Snapshot { head, rows, state, .. }: Snapshot) -> Journal {
        Journal {
            start: Some(JournalStart { applied_state: head, rows: Arc::new(rows), state }),
            batches: Vec::new(),
        }
    }
}

/// A journal with the machine's present rows, which record the inputs that a replay must skip.
pub struct Past<'a> {
    pub journal: &'a Journal,
    pub rows: &'a dyn View,
}

impl Past<'_> {
    /// Applies a batch. An input that runs out of fuel or stack fails, without a second attempt.
    pub fn apply(
        &self,
        resident: &mut Resident,
        (applied_state, view): (&AppliedState, Arc<dyn View>),
        (index, batch): (Index, &Batch),
    ) -> Result<Applied, Halt> {
        loop {
            match resident.apply(applied_state, index, batch, view.clone(), self) {
                Ok(mut applied) => {
                    resident.plans().applied(index, &mut applied);
                    return Ok(applied);
                }
                Err(Halt::NeedsVerdict { offset }) => {
                    let code = resident.plans().code_of(index, offset);
                    resident.settle(index, offset, code);
                }
                Err(halt) => return Err(halt),
            }
        }
    }
}

impl History for Past<'_> {
    fn saved(&self) -> Result<Option<Saved>, Fault> {
        let Some(start) = &self.journal.start else { return Ok(None) };
        let (mut rows, all) = (MemoryView::default(), Span { start: &[], end: None });
        start.rows.scan(Table::Leases, all, Direction::Forward, &mut |key, value| {
            rows.put(Table::Leases, key.to_vec(), Some(Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        })?;
        let state = Box::new(Cursor::new(start.state.clone()));
        Ok(Some(Saved { head: start.applied_state, rows, state, image: Image::default() }))
    }

    fn batches(&self, after: Index, up_to: Index) -> Result<Vec<(Index, Batch)>, Fault> {
        let first = self.journal.start.as_ref().map_or(Index(0), |start| start.applied_state.index);
        if after < first {
            return Err(Fault::new(format!("no batches after {after}: the journal begins after {first}")));
        }
        let begin = self.journal.batches.partition_point(|(index, _)| *index <= after);
        let end = self.journal.batches.partition_point(|(index, _)| *index <= up_to);
        Ok(self.journal.batches[begin..end].to_vec())
    }

    fn settled(&self, after: Index) -> Result<BTreeMap<Index, FailedInputs>, Fault> {
        failed_inputs::read(self.rows, after)
    }
}
