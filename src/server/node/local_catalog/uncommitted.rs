//! Computes the catalog with its uncommitted entries, to find the addresses of nodes that only the log has.
//!
//! After a crash, a node has entries of the catalog's group that its state lacks, and only a leader can tell
//! it which of them are committed. To reach a leader, it needs the addresses of the other nodes, and these
//! may be in the same entries. So it computes the catalog as if the whole log were committed.
//!
//! Promises: the result is only used to look for other nodes, and by a recovery, which commits the whole log.
//! At an address that is never committed, no node answers.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::catalog::{Catalog, CatalogGuest};
use crate::entry::{Entry, EntryKind};
use crate::error::Fault;
use crate::id::{GroupId, Index};
use crate::machine::apply;
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::view::{Direction, MemoryView, Span, Table, View};
use crate::node::replica::open::StartupState;

/// Computes the catalog as if the whole log were committed.
pub fn foreseen(found: &StartupState, view: &dyn View) -> Result<Catalog, Fault> {
    if found.halted.contains_key(&GroupId::CATALOG) {
        return Catalog::load(view);
    }
    let applied_state = found.heads.get(&GroupId::CATALOG).copied().unwrap_or_default();
    let entries = found.logs.get(&GroupId::CATALOG).map_or(&[][..], |log| &log.entries);
    load_with_uncommitted(&applied_state, view, entries)
}

/// Computes the catalog after `entries`. `view` is its state at `applied_state`.
pub fn load_with_uncommitted(
    applied_state: &AppliedState,
    view: &dyn View,
    entries: &[Entry],
) -> Result<Catalog, Fault> {
    match batches_after(applied_state.index, entries).next() {
        Some(_) => Catalog::load(&*replay(applied_state, view, entries)?.1),
        None => Catalog::load(view),
    }
}

/// Computes the applied state and the rows of the catalog after `entries`.
pub fn replay(
    applied_state: &AppliedState,
    view: &dyn View,
    entries: &[Entry],
) -> Result<(AppliedState, Arc<MemoryView>), Fault> {
    let (mut applied_state, mut rows) = (*applied_state, Arc::new(copy(view, applied_state)?));
    for entry in batches_after(applied_state.index, entries) {
        let batch = Batch::read(entry.data.clone())?;
        let applied = apply::stored(&applied_state, entry.index, &batch, rows.clone(), &mut CatalogGuest)?;
        // Never a copy: with many machines, one for each batch would delay a start by minutes.
        let rows = Arc::get_mut(&mut rows);
        let rows =
            rows.ok_or_else(|| Fault::new("internal error: the catalog kept its view after a batch"))?;
        applied.writes.into_iter().for_each(|write| rows.put(write.table, write.key, write.value));
        applied_state = applied.head;
    }
    Ok((applied_state, rows))
}

fn batches_after(index: Index, entries: &[Entry]) -> impl Iterator<Item = &Entry> {
    let batches = entries.iter().filter(|entry| entry.kind == EntryKind::Batch && !entry.data.is_empty());
    batches.filter(move |entry| entry.index > index)
}

/// Copies all rows of a catalog.
fn copy(view: &dyn View, applied_state: &AppliedState) -> Result<MemoryView, Fault> {
    let mut rows = MemoryView::default();
    // The scan of an empty table reads a block of the next machine, which may be damaged.
    for table in
        Table::ALL.into_iter().filter(|table| *table != Table::Events || applied_state.event_bytes > 0)
    {
        let all = Span { start: &[], end: None };
        view.scan(table, all, Direction::Forward, &mut |key, value| {
            rows.put(table, key.to_vec(), Some(value.to_vec().into()));
            ControlFlow::Continue(())
        })?;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::catalog::{CATALOG_MODULE, Change, NodeRecord};
    use crate::id::{NodeId, Term};

    fn entry(index: u64, node: u64) -> Entry {
        let (name, peer_address) = (format!("n{node}"), format!("host:{node}"));
        let record = NodeRecord { node, name, peer_address, ..NodeRecord::default() };
        let batch = Batch::of_commands(1, [Change::AddNode(record).command()]);
        let data = batch.encode_to_vec().into();
        Entry { index: Index(index), term: Term(1), kind: EntryKind::Batch, data }
    }

    /// The head of a catalog that was created.
    fn applied_at(index: u64) -> AppliedState {
        AppliedState { index: Index(index), module: Some(CATALOG_MODULE), ..AppliedState::default() }
    }

    #[test]
    fn nodes_that_only_the_log_names_are_found_with_their_replicas() {
        let entries = [entry(1, 7), entry(2, 8), entry(3, 9)];
        let catalog = load_with_uncommitted(&applied_at(0), &MemoryView::default(), &entries).unwrap();
        let found: Vec<_> = catalog.nodes.values().map(|n| (n.node(), n.replica().0)).collect();
        assert_eq!(found, [(NodeId(7), 1), (NodeId(8), 2), (NodeId(9), 3)]);
    }

    #[test]
    fn applied_entries_are_not_replayed() {
        let entries = [entry(1, 7), entry(2, 8), entry(3, 9)];
        let catalog = load_with_uncommitted(&applied_at(2), &MemoryView::default(), &entries).unwrap();
        assert_eq!(catalog.nodes.len(), 1, "only the third is new: {catalog:?}");
        let catalog = load_with_uncommitted(&applied_at(3), &MemoryView::default(), &entries).unwrap();
        assert!(catalog.nodes.is_empty(), "{catalog:?}");
    }
}
