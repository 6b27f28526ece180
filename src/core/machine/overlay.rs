//! The writes of a batch so far, layered over the view that it started from, with a savepoint for each input.
//!
//! # Layout
//! - `rows`: the rows of one table

mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use self::rows::{FormerRow, WrittenRows};
use super::view::{Direction, Span, Table, View, Visitor, scan_over};
use crate::error::Fault;

/// An overlay remembers the base's last key for this many spans.
const LAST_KEYS_MAX: usize = 8;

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

/// The last key that the base has in a span of the store.
struct LastKey {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
}

/// The writes of a batch in memory, over an immutable base.
pub struct Overlay {
    base: Arc<dyn View>,
    /// Indexed by the number of the table.
    rows: [WrittenRows; Table::ALL.len()],
    /// The undo log since the savepoint, newest last.
    undo: Vec<(Table, FormerRow)>,
    last_keys: OnceLock<Box<[OnceLock<LastKey>; LAST_KEYS_MAX]>>,
}

impl Overlay {
    /// An empty overlay over `base`.
    pub fn over(base: Arc<dyn View>) -> Overlay {
        Overlay { base, rows: Default::default(), undo: Vec::new(), last_keys: OnceLock::new() }
    }

    /// The value of `key`, including the writes so far.
    pub fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        match self.rows[table as usize].get(key) {
            Some(row) => Ok(row.clone()),
            None => Ok(self.base.get(table, key)?.map(Bytes::from)),
        }
    }

    /// Makes room for this many more rows of a table.
    pub(super) fn reserve(&mut self, table: Table, rows: usize) {
        self.rows[table as usize].reserve(rows);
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
        self.rows[table as usize].range(Span { start: &[], end: None })
    }

    /// The same in the order of the first writes, which needs no sorting.
    pub(super) fn written_unsorted(&self, table: Table) -> impl Iterator<Item = (&[u8], Option<&Bytes>)> {
        let rows = &self.rows[table as usize];
        (0..rows.count()).map(|position| rows.at(position))
    }

    /// Writes or deletes one row.
    pub fn put(&mut self, table: Table, key: Vec<u8>, value: Option<Bytes>) {
        self.undo.push((table, self.rows[table as usize].put(key, value)));
    }

    /// Sets the savepoint to which [`rollback`](Overlay::rollback) returns.
    pub fn savepoint(&mut self) {
        self.undo.clear();
    }

    /// Undoes all writes since the savepoint.
    pub fn rollback(&mut self) {
        while let Some((table, former)) = self.undo.pop() {
            self.rows[table as usize].undo(former);
        }
    }

    /// The writes since the savepoint: the last one to each key, by table and key.
    pub fn since_savepoint(&self) -> Vec<Write> {
        let last = BTreeMap::from_iter(self.undo.iter().map(|(table, former)| {
            let (key, row) = self.rows[*table as usize].at(former.position);
            ((*table, key), row)
        }));
        last.into_iter()
            .map(|((table, key), row)| Write { table, key: key.to_vec(), value: row.cloned() })
            .collect()
    }

    /// The first write to each key of a table since the savepoint, which has the row of that time.
    fn first_writes(&self, table: Table) -> impl Iterator<Item = &FormerRow> {
        let mut seen = BTreeSet::new();
        let is_first = move |(of, former): &&(Table, FormerRow)| *of == table && seen.insert(former.position);
        self.undo.iter().filter(is_first).map(|(_, former)| former)
    }

    /// The bytes of keys and values in a table that the writes since the savepoint removed and added, for
    /// keys that are `counted`.
    pub fn changed_bytes(&self, table: Table, counted: impl Fn(&[u8]) -> bool) -> Result<(u64, u64), Fault> {
        let (mut removed, mut added) = (0, 0);
        for former in self.first_writes(table) {
            let (key, row) = self.rows[table as usize].at(former.position);
            if !counted(key) {
                continue;
            }
            let size = |value: usize| (key.len() + value) as u64;
            removed += match &former.row {
                Some(row) => row.as_ref().map_or(0, |value| size(value.len())),
                None => self.base.get(table, key)?.map_or(0, |value| size(value.len())),
            };
            added += row.map_or(0, |value| size(value.len()));
        }
        Ok((removed, added))
    }

    /// The rows of a table that differ from those at the savepoint, in key order.
    pub(super) fn changes(&self, table: Table) -> Result<Vec<RowChange>, Fault> {
        let mut changes = Vec::new();
        for former in self.first_writes(table) {
            let (key, after) = self.rows[table as usize].at(former.position);
            let before = match &former.row {
                Some(row) => row.clone(),
                None => self.base.get(table, key)?.map(Bytes::from),
            };
            if before.as_ref() != after {
                changes.push(RowChange { key: key.to_vec(), before, after: after.cloned() });
            }
        }
        changes.sort_unstable_by(|one, other| one.key.cmp(&other.key));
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
        let own = self.rows[table as usize].range(span);
        let below = |visit: &mut Visitor| self.base.scan(table, span, direction, visit);
        match direction {
            Direction::Forward => scan_over(own, direction, below, visit),
            Direction::Backward => scan_over(own.rev(), direction, below, visit),
        }
    }

    /// The last row in a span of the store, if this batch has written it. Each generated id asks for that
    /// row, and a scan of the base would cost a sixth of the insert. `None` leaves the question to a scan.
    pub(super) fn appended_row(&self, span: Span) -> Result<Option<(&[u8], &Bytes)>, Fault> {
        if span.end.is_some_and(|end| end <= span.start) {
            return Ok(None);
        }
        let Some((key, Some(value))) = self.rows[Table::Store as usize].last_in(span) else {
            return Ok(None);
        };
        let is_of_span = |last: &LastKey| last.start == span.start && last.end.as_deref() == span.end;
        let mut slots = self.last_keys.get_or_init(Box::default).iter();
        let Some(slot) = slots.find(|slot| slot.get().is_none_or(is_of_span)) else { return Ok(None) };
        let last = match slot.get() {
            Some(last) => last,
            None => {
                let mut last = LastKey { start: span.start.into(), end: span.end.map(Vec::from), key: None };
                self.base.scan(Table::Store, span, Direction::Backward, &mut |key, _| {
                    last.key = Some(key.to_vec());
                    ControlFlow::Break(())
                })?;
                slot.get_or_init(|| last)
            }
        };
        Ok((last.key.as_deref() <= Some(key)).then_some((key, value)))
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
        let mut writes = Vec::with_capacity(self.rows.iter().map(WrittenRows::count).sum());
        for (table, rows) in Table::ALL.into_iter().zip(self.rows) {
            writes.extend(rows.into_sorted().map(|(key, value)| Write { table, key, value }));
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
        Scan,
        Last(u8, u8),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            1 => Just(Step::Scan),
            8 => (0..3u8, 0..13u8).prop_map(|(start, end)| Step::Last(start, end)),
            16 => (0..12u8, proptest::option::of(any::<u8>())).prop_map(|(k, v)| Step::Put(k, v)),
            2 => Just(Step::Savepoint),
            2 => Just(Step::Rollback),
        ];
        proptest::collection::vec(step, 0..60)
    }

    #[test]
    fn a_row_after_those_of_the_base_needs_no_scan() {
        let (mut view, value) = (MemoryView::default(), Bytes::from_static(b"v"));
        view.put(Table::Store, vec![5], Some(value.clone()));
        let (mut overlay, span) = (Overlay::over(Arc::new(view)), Span { start: &[], end: None });
        overlay.put(Table::Store, vec![4], Some(value.clone()));
        assert_eq!(overlay.appended_row(span).unwrap(), None);
        overlay.put(Table::Store, vec![6], Some(value.clone()));
        assert_eq!(overlay.appended_row(span).unwrap(), Some((&[6][..], &value)));
    }

    proptest! {
        #[test]
        fn writes_are_in_key_order_with_and_without_a_scan(keys: Vec<u8>, scan_at in 0..100_usize) {
            let (mut overlay, mut model) = (Overlay::over(Arc::new(MemoryView::default())), BTreeMap::new());
            for (at, key) in keys.into_iter().enumerate() {
                let value = Some(Bytes::from(at.to_string()));
                overlay.put(Table::Store, vec![key], value.clone());
                model.insert(key, Write { table: Table::Store, key: vec![key], value });
                prop_assert!(at != scan_at || overlay.written(Table::Store).count() == model.len());
            }
            let expected = Vec::from_iter(model.into_values());
            prop_assert_eq!(&overlay.since_savepoint(), &expected);
            prop_assert_eq!(overlay.into_writes(), expected);
        }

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
                    Step::Scan => prop_assert!(overlay.written(Table::Store).is_sorted()),
                    Step::Last(start, end) => {
                        let span = Span { start: &[start], end: Some(&[end]) };
                        if let Some((key, value)) = overlay.appended_row(span).unwrap() {
                            prop_assert_eq!(Some((&key[0], &value[0])), model.range(start..end).next_back());
                        }
                    }
                }
            }
            let changed = overlay.changes(Table::Store).unwrap().into_iter().map(|change| change.key[0]);
            prop_assert!(changed.eq((0..12).filter(|key| saved.get(key) != model.get(key))));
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
