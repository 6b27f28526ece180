//! The writes of a batch so far, layered over the view that it started from, with a savepoint for each input.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use super::sort_key::SortKey;
use super::view::{Direction, Span, Table, View, Visitor, scan_over};
use crate::error::Fault;

/// A row that the batch has written; `None` if it has deleted it.
type Row = Option<Bytes>;

/// The rows of a table. They own their keys; a look-up borrows its key.
type Rows<'k> = BTreeMap<SortKey<Cow<'k, [u8]>>, Row>;

/// One write of a batch: the last one to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The table.
    pub table: Table,
    /// The key within the table.
    pub key: Vec<u8>,
    /// The new value; `None` deletes.
    pub value: Option<Bytes>,
}

/// A row at the savepoint and now.
pub(super) struct RowChange {
    pub key: Vec<u8>,
    pub before: Option<Bytes>,
    pub after: Option<Bytes>,
}

/// The writes of a batch in memory, over an immutable base.
pub struct Overlay {
    base: Arc<dyn View>,
    /// Indexed by the number of the table.
    rows: [Rows<'static>; Table::ALL.len()],
    /// The undo log since the savepoint, newest last. The inner `None` means that the overlay had no row.
    undo: Vec<(Table, Vec<u8>, Option<Row>)>,
}

impl Overlay {
    /// An empty overlay over `base`.
    pub fn over(base: Arc<dyn View>) -> Overlay {
        Overlay { base, rows: Default::default(), undo: Vec::new() }
    }

    /// The value of `key`, including the writes so far.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        match self.row(table, key) {
            Some(row) => Ok(row.clone()),
            None => Ok(self.base.get(table, key)?.map(Bytes::from)),
        }
    }

    fn row<'a>(&'a self, table: Table, key: &'a [u8]) -> Option<&'a Row> {
        let rows: &Rows<'a> = &self.rows[table as usize];
        rows.get(&SortKey::new(Cow::Borrowed(key)))
    }

    /// Passes a hint on to the base: see [`View::prefetch`].
    pub(super) fn prefetch(&self, table: Table, keys: &[Vec<u8>]) {
        self.base.prefetch(table, keys);
    }

    /// The state before the batch.
    pub(super) fn base(&self) -> &dyn View {
        &*self.base
    }

    /// The last write to each key of a table, in key order.
    pub(super) fn written(&self, table: Table) -> impl Iterator<Item = (&[u8], Option<&Bytes>)> {
        self.rows[table as usize].iter().map(|(key, row)| (&*key.bytes, row.as_ref()))
    }

    /// Writes or deletes one row.
    pub fn put(&mut self, table: Table, key: Vec<u8>, value: Option<Bytes>) {
        let former = self.rows[table as usize].insert(SortKey::new(key.clone().into()), value);
        self.undo.push((table, key, former));
    }

    /// Sets the savepoint to which [`rollback`](Overlay::rollback) returns.
    pub fn savepoint(&mut self) {
        self.undo.clear();
    }

    /// Undoes all writes since the savepoint.
    pub fn rollback(&mut self) {
        while let Some((table, key, former)) = self.undo.pop() {
            let key = SortKey::new(Cow::Owned(key));
            match former {
                Some(row) => self.rows[table as usize].insert(key, row),
                None => self.rows[table as usize].remove(&key),
            };
        }
    }

    /// The writes since the savepoint: the last one to each key, by table and key.
    pub fn since_savepoint(&self) -> Vec<Write> {
        let mut keys: Vec<(Table, &[u8])> =
            self.undo.iter().map(|(table, key, _)| (*table, key.as_slice())).collect();
        keys.sort_unstable();
        keys.dedup();
        let last = |table: Table, key: &[u8]| self.row(table, key).cloned().flatten();
        keys.into_iter()
            .map(|(table, key)| Write { table, key: key.to_vec(), value: last(table, key) })
            .collect()
    }

    /// The bytes of keys and values in a table that the writes since the savepoint removed and added, for
    /// keys that are `counted`.
    pub fn changed_bytes(&self, table: Table, counted: impl Fn(&[u8]) -> bool) -> Result<(u64, u64), Fault> {
        let (mut removed, mut added) = (0, 0);
        let mut seen = BTreeSet::new();
        // The first entry of a key has its row at the savepoint.
        for (_, key, former) in self.undo.iter().filter(|(written, key, _)| *written == table && counted(key))
        {
            if !seen.insert(key) {
                continue;
            }
            let size = |value: usize| (key.len() + value) as u64;
            removed += match former {
                Some(row) => row.as_ref().map_or(0, |value| size(value.len())),
                None => self.base.get(table, key)?.map_or(0, |value| size(value.len())),
            };
            let row = self.row(table, key).and_then(Option::as_ref);
            added += row.map_or(0, |value| size(value.len()));
        }
        Ok((removed, added))
    }

    /// The rows of a table that differ from those at the savepoint, in key order.
    pub(super) fn changes(&self, table: Table) -> Result<Vec<RowChange>, Fault> {
        let mut saved = BTreeMap::new();
        for (_, key, former) in self.undo.iter().filter(|(written, ..)| *written == table) {
            saved.entry(key).or_insert(former);
        }
        let mut changes = Vec::with_capacity(saved.len());
        for (key, former) in saved {
            let before = match former {
                Some(row) => row.clone(),
                None => self.base.get(table, key)?.map(Bytes::from),
            };
            let after = self.get(table, key)?;
            if before != after {
                changes.push(RowChange { key: key.clone(), before, after });
            }
        }
        Ok(changes)
    }

    /// Visits the pairs of `span` until the visitor breaks.
    pub fn scan(
        &self,
        table: Table,
        span: Span,
        direction: Direction,
        visit: &mut Visitor,
    ) -> Result<(), Fault> {
        if span.end.is_some_and(|end| end <= span.start) {
            return Ok(());
        }
        let rows: &Rows = &self.rows[table as usize];
        let bound = |key| SortKey::new(Cow::Borrowed(key));
        let end = span.end.map(bound).map_or(Bound::Unbounded, Bound::Excluded);
        let own = rows
            .range((Bound::Included(bound(span.start)), end))
            .map(|(key, row)| (&key.bytes, row.as_ref()));
        let below = |visit: &mut Visitor| self.base.scan(table, span, direction, visit);
        match direction {
            Direction::Forward => scan_over(own, direction, below, visit),
            Direction::Backward => scan_over(own.rev(), direction, below, visit),
        }
    }

    /// Converts each key of `span`, in key order.
    pub(super) fn map_keys<T>(
        &self,
        table: Table,
        span: Span,
        convert: impl Fn(&[u8]) -> T,
    ) -> Result<Vec<T>, Fault> {
        let mut keys = Vec::new();
        self.scan(table, span, Direction::Forward, &mut |key, _| {
            keys.push(convert(key));
            ControlFlow::Continue(())
        })?;
        Ok(keys)
    }

    /// All writes, by table and key.
    pub fn into_writes(self) -> Vec<Write> {
        let mut writes = Vec::with_capacity(self.rows.iter().map(Rows::len).sum());
        for (table, rows) in Table::ALL.into_iter().zip(self.rows) {
            writes.extend(rows.into_iter().map(|(key, value)| Write {
                table,
                key: key.bytes.into_owned(),
                value,
            }));
        }
        writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::view::MemoryView;
    use proptest::prelude::*;

    fn all(overlay: &Overlay, span: Span, direction: Direction) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut pairs = Vec::new();
        overlay
            .scan(Table::Store, span, direction, &mut |key, value| {
                pairs.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            })
            .unwrap();
        pairs
    }

    #[derive(Clone, Debug)]
    enum Step {
        Put(u8, Option<u8>),
        Savepoint,
        Rollback,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            8 => (0..12u8, proptest::option::of(any::<u8>())).prop_map(|(k, v)| Step::Put(k, v)),
            1 => Just(Step::Savepoint),
            1 => Just(Step::Rollback),
        ];
        proptest::collection::vec(step, 0..60)
    }

    proptest! {
        #[test]
        fn behaves_like_a_map_with_savepoints(
            base in proptest::collection::btree_map(0..12u8, any::<u8>(), 0..8),
            steps in steps(),
            (start, end) in (0..13u8, proptest::option::of(0..13u8)),
        ) {
            let mut model: BTreeMap<u8, u8> = base.clone();
            let mut saved = model.clone();
            let mut view = MemoryView::default();
            for (key, value) in base {
                view.put(Table::Store, vec![key], Some(Bytes::from(vec![value])));
            }
            let mut overlay = Overlay::over(Arc::new(view));
            for step in steps {
                match step {
                    Step::Put(key, value) => {
                        overlay.put(Table::Store, vec![key], value.map(|v| Bytes::from(vec![v])));
                        match value { Some(v) => model.insert(key, v), None => model.remove(&key) };
                    }
                    Step::Savepoint => { overlay.savepoint(); saved = model.clone(); }
                    Step::Rollback => { overlay.rollback(); model = saved.clone(); }
                }
            }
            let end_key = end.map(|e| vec![e]);
            let span = Span { start: &[start], end: end_key.as_deref() };
            let mut expected: Vec<_> = model
                .iter()
                .filter(|(k, _)| **k >= start && end.is_none_or(|e| **k < e))
                .map(|(k, v)| (vec![*k], vec![*v]))
                .collect();
            prop_assert_eq!(all(&overlay, span, Direction::Forward), expected.clone());
            expected.reverse();
            prop_assert_eq!(all(&overlay, span, Direction::Backward), expected);
            for key in 0..12u8 {
                let found = overlay.get(Table::Store, &[key]).unwrap().map(|v| v[0]);
                prop_assert_eq!(found, model.get(&key).copied());
            }
        }
    }
}
