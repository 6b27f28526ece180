//! The rows that a batch has written to one table.
//!
//! Most batches never scan, so the rows are in a hash table, and the first scan adds an ordered index.
//! No order depends on the hashes, whose seed differs between replicas.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::OnceLock;

use bytes::Bytes;
use foldhash::fast::RandomState;
use indexmap::IndexMap;

use crate::machine::sort_key::SortKey;
use crate::machine::view::Span;

/// A row that the batch has written; `None` if it has deleted it.
pub type Row = Option<Bytes>;

/// The positions of rows by their keys. It owns the keys; a look-up borrows its bounds.
type OrderedIndex<'k> = BTreeMap<SortKey<Cow<'k, [u8]>>, usize>;

#[derive(Default)]
pub struct WrittenRows {
    /// In the order of their first writes.
    rows: IndexMap<Vec<u8>, Row, RandomState>,
    ordered: OnceLock<OrderedIndex<'static>>,
}

/// An element of the undo log.
pub struct FormerRow {
    pub position: usize,
    /// `None` if the batch had not written the key.
    pub row: Option<Row>,
}

impl WrittenRows {
    pub fn count(&self) -> usize {
        self.rows.len()
    }

    pub fn reserve(&mut self, rows: usize) {
        self.rows.reserve(rows);
    }

    pub fn get(&self, key: &[u8]) -> Option<&Row> {
        self.rows.get(key)
    }

    pub fn at(&self, position: usize) -> (&[u8], Option<&Bytes>) {
        let (key, row) = self.rows.get_index(position).expect("only the last row is ever removed");
        (key, row.as_ref())
    }

    pub fn put(&mut self, key: Vec<u8>, row: Row) -> FormerRow {
        let (position, row) = self.rows.insert_full(key, row);
        if let (None, Some(ordered), Some((key, _))) = (&row, self.ordered.get_mut(), self.rows.last()) {
            ordered.insert(SortKey::new(key.clone().into()), position);
        }
        FormerRow { position, row }
    }

    /// Undoes the last write that is not undone yet.
    pub fn undo(&mut self, former: FormerRow) {
        if let Some(row) = former.row {
            self.rows[former.position] = row;
        } else if let (Some((key, _)), Some(ordered)) = (self.rows.pop(), self.ordered.get_mut()) {
            ordered.remove(&SortKey::new(key.into()));
        }
    }

    /// The rows of a span that is not empty, in key order.
    pub fn range<'a>(
        &'a self,
        span: Span<'a>,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], Option<&'a Bytes>)> {
        self.positions(span).map(|position| self.at(position))
    }

    fn positions<'a>(&'a self, span: Span<'a>) -> impl DoubleEndedIterator<Item = usize> {
        let index = || self.rows.keys().map(|key| SortKey::new(key.clone().into())).zip(0..).collect();
        let ordered: &OrderedIndex<'a> = self.ordered.get_or_init(index);
        let bound = |key| SortKey::new(Cow::Borrowed(key));
        let end = span.end.map(bound).map_or(Bound::Unbounded, Bound::Excluded);
        ordered.range((Bound::Included(bound(span.start)), end)).map(|(_, position)| *position)
    }

    /// The last row of a span that is not empty.
    pub fn last_in(&self, span: Span) -> Option<(&[u8], Option<&Bytes>)> {
        self.positions(span).next_back().map(|position| self.at(position))
    }

    /// All rows, in key order.
    pub fn into_sorted(self) -> impl Iterator<Item = (Vec<u8>, Row)> {
        let positions = match self.ordered.into_inner() {
            Some(ordered) => Vec::from_iter(ordered.into_values()),
            None => {
                let mut keys = Vec::from_iter(self.rows.keys().map(SortKey::new).zip(0..));
                keys.sort_unstable_by_key(|(key, _)| *key);
                keys.into_iter().map(|(_, position)| position).collect()
            }
        };
        let mut rows = Vec::from_iter(self.rows);
        positions.into_iter().map(move |position| std::mem::take(&mut rows[position]))
    }
}
