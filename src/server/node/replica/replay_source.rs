//! Reads the last snapshot and the log of a resident machine, from which its instance is rebuilt.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::entry::EntryKind;
use crate::error::{Error, Fault, REPAIR};
use crate::id::{GroupId, Index};
use crate::machine::batch::Batch;
use crate::machine::failed_inputs::{self, FailedInputs};
use crate::machine::resident::image::{self, Image};
use crate::machine::resident::{History, Replacement, Saved, stand_ins};
use crate::machine::view::MemoryView;
use crate::node::replica::context::NodeContext;
use crate::storage::snapshot::SnapshotReader;

/// Bytes of entries read from the log at a time.
const PAGE_BYTES: usize = 1 << 20;

/// The snapshot and the log of one machine on this node.
pub struct ReplaySource<'a> {
    context: &'a NodeContext,
    group: GroupId,
}

impl<'a> ReplaySource<'a> {
    /// The replay source for the machine of `group`.
    pub fn of(context: &'a NodeContext, group: GroupId) -> ReplaySource<'a> {
        ReplaySource { context, group }
    }
}

/// Reads the host's rows and the image of a snapshot, and leaves the guest's data to be streamed.
pub fn read_saved(opened: Result<SnapshotReader, Error>) -> Result<Saved, Fault> {
    let mut reader = opened.map_err(|why| Fault::new(why.to_string()))?;
    let (mut rows, mut image) = (MemoryView::default(), Image::default());
    let read = reader.rows(&mut |table, key, value| {
        if image::has_row(table, key) {
            image.push(key, value);
        } else {
            rows.put(table, key.to_vec(), Some(Bytes::copy_from_slice(value)));
        }
        Ok(())
    });
    read.map_err(|why| Fault::new(why.to_string()))?;
    let applied_state = reader.header().head;
    Ok(Saved { head: applied_state, rows, state: Box::new(reader.guest()), image })
}

impl History for ReplaySource<'_> {
    fn saved(&self) -> Result<Option<Saved>, Fault> {
        let snapshots = &self.context.snapshots;
        snapshots.latest(self.group)?.map(|index| read_saved(snapshots.read(self.group, index))).transpose()
    }

    fn settled(&self, after: Index) -> Result<BTreeMap<Index, FailedInputs>, Fault> {
        failed_inputs::read(&*self.context.state.view(self.group), after)
    }

    fn batches(&self, mut after: Index, up_to: Index) -> Result<Vec<(Index, Batch)>, Fault> {
        let mut batches = Vec::new();
        while after < up_to {
            let (page, end) = self.page(after, up_to)?;
            batches.extend(page);
            after = end;
        }
        Ok(batches)
    }

    fn page(&self, after: Index, up_to: Index) -> Result<(Vec<(Index, Batch)>, Index), Fault> {
        let from = after.next();
        let entries = self.context.log_reader.entries(self.group, from, up_to.next(), PAGE_BYTES)?;
        let end = match (entries.first(), entries.last()) {
            (Some(first), Some(last)) if first.index == from => last.index,
            _ => {
                return Err(Fault::new(format!(
                    "the log of group {} lacks entry {from}, which its snapshot does not cover. {REPAIR}",
                    self.group
                )));
            }
        };
        let mut batches = Vec::new();
        for entry in entries {
            if entry.kind == EntryKind::Batch && !entry.data.is_empty() {
                batches.push((entry.index, Batch::read(entry.data)?));
            }
        }
        Ok((batches, end))
    }

    fn is_unproved(&self, index: Index) -> bool {
        self.context.snapshots.read(self.group, index).is_ok_and(|reader| !reader.is_proved())
    }

    fn stand_ins(&self) -> Result<BTreeMap<Index, Replacement>, Fault> {
        stand_ins::read(&*self.context.state.view(self.group))
    }
}
