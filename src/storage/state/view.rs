//! Reads one machine's tables from the state database, through the row cache.

use std::sync::Arc;

use super::generation::{Generation, KeyPrefix};
use super::row_cache::{RowAt, RowCache};
use super::{StateSnapshot, family};
use crate::error::Fault;
use crate::machine::view::{Direction, Span, Table, View, Visitor};
use crate::storage::db::{Db, Scan};

/// The latest rows of a machine, or those of a snapshot.
pub enum MachineView {
    Latest { db: Arc<Db>, place: Arc<KeyPrefix>, cache: Arc<RowCache> },
    Pinned(StateSnapshot),
}

impl MachineView {
    fn generation(&self) -> Generation {
        match self {
            MachineView::Latest { place, .. } => place.now(),
            MachineView::Pinned(snapshot) => *snapshot.generation,
        }
    }

    fn get_stored(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        match self {
            MachineView::Latest { db, .. } => db.get(family(table), key),
            MachineView::Pinned(snapshot) => snapshot.pinned.get(family(table), key),
        }
    }

    fn get_cached(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        let (db, place, cache, version) = match self {
            MachineView::Latest { db, place, cache } => (&**db, place, cache, *place.version.read()),
            MachineView::Pinned(of) => (of.pinned.db(), &of.place, &of.cache, of.version),
        };
        let row = RowAt { table, key, version };
        if let Some(value) = cache.get(row) {
            return db.failure().map_or(Ok(value), Err);
        }
        let value = self.get_stored(table, key)?;
        // A write since this version may have changed the row.
        if let Some(_latest) = place.version.try_read().filter(|latest| **latest == version) {
            cache.insert(row, value.as_deref());
        }
        Ok(value)
    }
}

impl View for MachineView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        // Short keys need no allocation, and most are short.
        let generation = self.generation();
        let mut short = [0; 128];
        let long;
        let key = match short.get_mut(..8 + key.len()) {
            Some(whole) => {
                whole[..8].copy_from_slice(generation.start());
                whole[8..].copy_from_slice(key);
                &*whole
            }
            None => {
                long = generation.key(key);
                &long
            }
        };
        if RowCache::covers(table) { self.get_cached(table, key) } else { self.get_stored(table, key) }
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        let generation = self.generation();
        let start = generation.key(span.start);
        let end = span.end.map_or_else(|| generation.end().to_vec(), |end| generation.key(end));
        let scan = Scan { family: family(table), start: &start, end: &end, direction, cache: true };
        let mut visit = |key: &[u8], value: &[u8]| visit(&key[8..], value);
        match self {
            MachineView::Latest { db, .. } => db.scan(scan, &mut visit),
            MachineView::Pinned(snapshot) => snapshot.pinned.scan(scan, &mut visit),
        }
    }
}
