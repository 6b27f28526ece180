//! The rows of one write, in a few allocations.
//!
//! Rows stay in memory for a while after their batch. By the time they are freed they have left the
//! processor's caches, so an allocation for each key and value would cost several cache misses for each row.

use std::ops::Range;

use bytes::Bytes;

use crate::machine::view::Table;

/// Rows that are set or deleted, in the order of their writes.
pub struct PackedRows {
    /// Apart from the values, so that a sort reads little memory.
    keys: Vec<u8>,
    values: Bytes,
    ends: Vec<RowEnd>,
}

/// Where the key and the value of a row end. They begin where those of the previous row end.
struct RowEnd {
    key: usize,
    value: usize,
    table: Table,
    is_deleted: bool,
}

impl PackedRows {
    /// Copies `rows`. A row without a value is deleted.
    pub fn new<'r>(rows: impl Iterator<Item = (Table, &'r [u8], Option<&'r [u8]>)> + Clone) -> PackedRows {
        let (mut count, mut key_bytes, mut value_bytes) = (0, 0, 0);
        for (_, key, value) in rows.clone() {
            count += 1;
            key_bytes += key.len();
            value_bytes += value.map_or(0, <[u8]>::len);
        }
        let (mut keys, mut values) = (Vec::with_capacity(key_bytes), Vec::with_capacity(value_bytes));
        let mut ends = Vec::with_capacity(count);
        for (table, key, value) in rows {
            keys.extend_from_slice(key);
            values.extend_from_slice(value.unwrap_or_default());
            ends.push(RowEnd { key: keys.len(), value: values.len(), table, is_deleted: value.is_none() });
        }
        PackedRows { keys, values: values.into(), ends }
    }

    #[allow(clippy::len_without_is_empty, reason = "nothing would call it")]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// The memory that the rows take.
    pub fn size_bytes(&self) -> usize {
        size_of::<PackedRows>() + self.keys.len() + self.values.len() + size_of_val(&*self.ends)
    }

    /// All rows: table, key and value.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Table, &[u8], Option<&[u8]>)> {
        (0..self.len()).map(|row| (self.table(row), self.key(row), self.borrowed_value(row)))
    }

    pub fn table(&self, row: usize) -> Table {
        self.ends[row].table
    }

    pub fn key(&self, row: usize) -> &[u8] {
        &self.keys[self.ends[..row].last().map_or(0, |previous| previous.key)..self.ends[row].key]
    }

    /// The value of a row, without a copy; `None` if the row is deleted.
    pub fn value(&self, row: usize) -> Option<Bytes> {
        self.value_range(row).map(|range| self.values.slice(range))
    }

    pub(super) fn borrowed_value(&self, row: usize) -> Option<&[u8]> {
        self.value_range(row).map(|range| &self.values[range])
    }

    fn value_range(&self, row: usize) -> Option<Range<usize>> {
        let (start, end) = (self.ends[..row].last().map_or(0, |previous| previous.value), &self.ends[row]);
        (!end.is_deleted).then_some(start..end.value)
    }
}
