//! The last snapshot of a resident machine and the batches since, from which its instance is rebuilt.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::error::Fault;
use crate::id::Index;
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::failed_inputs::{self, FailedInputs};
use crate::machine::resident::{History, Saved};
use crate::machine::view::{MemoryView, Table};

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

/// The batches of a resident machine since its last snapshot.
#[derive(Clone, Debug, Default)]
pub struct Journal {
    saved: Option<Snapshot>,
    batches: Vec<(Index, Batch)>,
}

impl Journal {
    /// A journal that begins with a snapshot.
    pub fn after(saved: Snapshot) -> Journal {
        Journal { saved: Some(saved), batches: Vec::new() }
    }

    /// Adds an applied batch.
    pub fn push(&mut self, index: Index, batch: Batch) {
        self.batches.push((index, batch));
    }
}

/// A journal with the machine's rows, which record the inputs that a replay must skip.
pub struct Past<'a> {
    pub journal: &'a Journal,
    pub rows: &'a MemoryView,
}

impl History for Past<'_> {
    fn saved(&self) -> Result<Option<Saved>, Fault> {
        Ok(self.journal.saved.as_ref().map(|snapshot| {
            let mut rows = MemoryView::default();
            for (table, key, value) in snapshot.rows.rows().filter(|row| row.0 == Table::Leases) {
                rows.put(table, key.to_vec(), Some(Bytes::copy_from_slice(value)));
            }
            let state = Box::new(std::io::Cursor::new(snapshot.state.clone()));
            Saved { head: snapshot.head, rows, state }
        }))
    }

    fn batches(&self, after: Index, up_to: Index) -> Result<Vec<(Index, Batch)>, Fault> {
        let first = self.journal.saved.as_ref().map_or(Index(0), |snapshot| snapshot.head.index);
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
