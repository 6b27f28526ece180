//! Reads the last snapshot and the log of a resident machine, from which its instance is rebuilt.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::entry::EntryKind;
use crate::error::{Fault, REPAIR};
use crate::id::{GroupId, Index};
use crate::machine::batch::Batch;
use crate::machine::failed_inputs::{self, FailedInputs};
use crate::machine::resident::{History, Saved};
use crate::machine::view::MemoryView;

use crate::node::replica::context::NodeContext;

/// Bytes of entries read from the log at a time.
const READ_BYTES_MAX: usize = 8 << 20;

/// The snapshot and the log of one machine on this node.
pub struct ReplaySource<'a> {
    context: &'a NodeContext,
    group: GroupId,
}

impl ReplaySource<'_> {
    /// The replay source for the machine of `group`.
    pub fn of(context: &NodeContext, group: GroupId) -> ReplaySource<'_> {
        ReplaySource { context, group }
    }
}

impl History for ReplaySource<'_> {
    fn saved(&self) -> Result<Option<Saved>, Fault> {
        let Some(index) = self.context.snapshots.latest(self.group)? else { return Ok(None) };
        let opened = self.context.snapshots.read(self.group, index);
        let mut reader = opened.map_err(|why| Fault::new(why.to_string()))?;
        let mut rows = MemoryView::default();
        let read = reader.rows(&mut |table, key, value| {
            rows.put(table, key.to_vec(), Some(Bytes::copy_from_slice(value)));
            Ok(())
        });
        read.map_err(|why| Fault::new(why.to_string()))?;
        let applied_state = reader.header().head;
        Ok(Some(Saved { head: applied_state, rows, state: Box::new(reader.guest()) }))
    }

    fn settled(&self, after: Index) -> Result<BTreeMap<Index, FailedInputs>, Fault> {
        failed_inputs::read(&*self.context.state.view(self.group), after)
    }

    fn batches(&self, after: Index, up_to: Index) -> Result<Vec<(Index, Batch)>, Fault> {
        let mut batches = Vec::new();
        let mut from = after.next();
        while from <= up_to {
            let entries = self.context.log_reader.entries(self.group, from, up_to.next(), READ_BYTES_MAX)?;
            let Some(last) = entries.last() else {
                return Err(Fault::new(format!(
                    "the log of group {} lacks entry {from}, which its snapshot does not cover. \
                     {REPAIR}",
                    self.group
                )));
            };
            let next = last.index.next();
            for entry in entries {
                if entry.index < from {
                    continue;
                }
                if entry.index != from {
                    return Err(Fault::new(format!("the log of group {} lacks entry {from}", self.group)));
                }
                from = from.next();
                if entry.kind == EntryKind::Batch && !entry.data.is_empty() {
                    batches.push((entry.index, Batch::read(entry.data)?));
                }
            }
            from = next;
        }
        Ok(batches)
    }
}
