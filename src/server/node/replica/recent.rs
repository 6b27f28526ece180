//! The recent past of a replica, for rehearsals and replays: an earlier state, and the batches since.
//!
//! The state database has only the present, and the log is truncated at checkpoints. So a stored machine
//! keeps its last batches in memory, from the start of its node or its last snapshot install on. The past of
//! a resident machine begins at its last snapshot.
//!
//! # Layout
//! - `window`: the batches and states of one stored machine
//! - `known_rows`: the rows that a crashed batch reads, which outlive the window
//! - `empty_ends`: keeps the scans of an earlier state quick
//! - `upkeep`: releases old views, and keeps all machines within the node's limit

mod empty_ends;
mod known_rows;
#[cfg(test)]
mod tests;
mod upkeep;
mod window;

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;

pub(in crate::node) use self::empty_ends::EmptyEnds;
pub(in crate::node) use self::upkeep::RecentUpkeep;
pub(super) use self::window::Window;
use super::context::NodeContext;
use super::machine::{OpenMachine, QueryExecutor, ResidentQueries};
use super::replay_source::ReplaySource;
use crate::entry::EntryKind;
use crate::error::{Error, Fault};
use crate::id::Index;
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::resident::{History, Saved};
use crate::machine::view::{MemoryView, View};

/// An earlier state of a machine, and batches that follow it.
pub(crate) struct Past {
    /// Has no module if the machine was not created yet: one of the batches then creates it.
    pub applied: AppliedState,
    /// The rows at that time. The events in it are not those of that time: no batch reads any.
    pub view: Arc<dyn View>,
    /// The state of a resident guest.
    pub saved: Option<Bytes>,
    pub batches: Vec<(Index, Batch)>,
}

impl OpenMachine {
    /// A state before the entry `from`, and all batches after that state. Without `from`, the state is the
    /// oldest one that this replica has. Blocks.
    ///
    /// # Errors
    /// `NotFound` names the entries that are available.
    pub(in crate::node) fn past(&self, context: &NodeContext, from: Option<Index>) -> Result<Past, Error> {
        let QueryExecutor::Resident(resident) = &self.queries else {
            return self.replica.recent.past(from, || self.replica.published());
        };
        self.with_history(context, resident, |history| {
            let (applied, view, saved) = match history.saved()? {
                Some(Saved { head: applied, rows, mut state, .. }) => {
                    let mut saved = Vec::new();
                    let read = state.read_to_end(&mut saved);
                    read.map_err(|e| Fault::new(format!("cannot read the machine's snapshot: {e}")))?;
                    (applied, rows, Some(saved.into()))
                }
                None => (AppliedState::default(), MemoryView::default(), None),
            };
            let last = self.replica.read_state().applied.index;
            if let Some(from) = from.filter(|from| *from <= applied.index) {
                return Err(forgotten(from, applied.index, last));
            }
            Ok(Past { applied, view: Arc::new(view), saved, batches: history.batches(applied.index, last)? })
        })
    }

    /// The applied batches after the entry `after`, and the last entry that was read. It stops after about
    /// `bytes_max`, but not before the first entry. Blocks.
    ///
    /// # Errors
    /// `NotFound` if this replica no longer has the next entry.
    pub(in crate::node) fn batches_after(
        &self,
        context: &NodeContext,
        after: Index,
        bytes_max: usize,
    ) -> Result<(Vec<(Index, Batch)>, Index), Error> {
        let last = self.replica.read_state().applied.index;
        if after >= last {
            return Ok((Vec::new(), after));
        }
        if let Some(read) = self.replica.recent.batches_after(after, last, bytes_max)? {
            return Ok(read);
        }
        let entries = context.log_reader.entries(self.replica.group, after.next(), last.next(), bytes_max)?;
        let (Some(first), Some(end)) = (entries.first(), entries.last()) else {
            return Err(forgotten(after.next(), self.replica.recent.start().unwrap_or(last), last));
        };
        if first.index != after.next() {
            let in_log = Index(first.index.0 - 1);
            let start = self.replica.recent.start().map_or(in_log, |start| start.min(in_log));
            return Err(forgotten(after.next(), start, last));
        }
        let end = end.index;
        let mut batches = Vec::new();
        for entry in entries {
            if entry.kind == EntryKind::Batch && !entry.data.is_empty() {
                batches.push((entry.index, Batch::read(entry.data)?));
            }
        }
        Ok((batches, end))
    }

    /// The last batch in which an input trapped or was exhausted, with the state directly before it. Once
    /// that batch has left a stored machine's window, the view may fail for rows that the batch did not read.
    /// `None` if this replica knows of no crash. Blocks.
    ///
    /// # Errors
    /// `NotFound` if the state before the crash is gone.
    pub(in crate::node) fn last_crash(&self, context: &NodeContext) -> Result<Option<Past>, Error> {
        let QueryExecutor::Resident(resident) = &self.queries else {
            return self.replica.recent.last_crash(|| self.replica.published());
        };
        self.with_history(context, resident, |history| {
            let start = context.snapshots.latest(self.replica.group)?.unwrap_or_default();
            let Some((index, _)) = history.settled(start)?.pop_last() else {
                return match self.replica.recent.crash_index() {
                    Some(index) => Err(crash_forgotten(index, "the machine was saved since")),
                    None => Ok(None),
                };
            };
            let before = Index(index.0 - 1);
            let (applied, rows, saved) = resident.state_at(history, before)?;
            let batches = history.batches(before, index)?;
            Ok(Some(Past { applied, view: Arc::new(rows), saved: Some(saved), batches }))
        })
    }

    /// Reads a resident machine's snapshot and log, while no save can replace them.
    fn with_history<T>(
        &self,
        context: &NodeContext,
        resident: &ResidentQueries,
        read: impl FnOnce(&ReplaySource) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let _no_save_meanwhile = resident.saving();
        let installs = self.replica.installs();
        let result = read(&ReplaySource::of(context, self.replica.group));
        self.replica.check_not_replaced(&installs, context)?;
        result
    }
}

/// The error for an entry that is not after `start`, the oldest state. `last` is the applied index.
fn forgotten(index: Index, start: Index, last: Index) -> Error {
    let kept = match start < last {
        true => format!("it has the entries from {} to {last}", start.next()),
        false => format!("it will have the entries from {} on", last.next()),
    };
    Error::NotFound(format!("this replica no longer has the state before entry {index}: {kept}"))
}

fn crash_forgotten(index: Index, why: &str) -> Error {
    Error::NotFound(format!(
        "the last crash was in entry {index}, but this replica no longer has the state before it: {why}"
    ))
}
