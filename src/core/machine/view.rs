//! The state that a batch starts from, or that a query reads: ordered tables of one machine.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::error::Fault;

/// The tables of one machine. The numbers are part of the stored format and of the hash chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// The machine's [`AppliedState`](super::batch::AppliedState), and other rows of the host.
    Head = 0,
    /// The guest's ordered map (`store` in the contract).
    Store = 1,
    /// Events, many to a row. The key is the first revision in the row.
    Events = 2,
    /// Leases, their deadlines and attachments.
    Leases = 3,
}

impl Table {
    /// All tables, in the order of their numbers.
    pub const ALL: [Table; 4] = [Table::Head, Table::Store, Table::Events, Table::Leases];
}

/// Keys from `start` up to, not including, `end`; without `end`, to the last key.
#[derive(Clone, Copy, Debug)]
pub struct Span<'a> {
    /// The first key that may be in the span.
    pub start: &'a [u8],
    /// The first key past the span.
    pub end: Option<&'a [u8]>,
}

/// The order in which a scan visits the keys of a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the first key on.
    Forward,
    /// From the last key back.
    Backward,
}

/// Called with each pair; `Break` ends the scan.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// One machine's tables at one point of its history. Immutable while it is held, or written only by its
/// holder.
pub trait View: Send + Sync {
    /// The value of `key`, if it is there.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault>;

    /// Visits the pairs of `span` in `direction` until the visitor breaks.
    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault>;

    /// The values of several keys, in their order. They are read once, so a cache need not keep them.
    fn get_many(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, Fault> {
        keys.iter().map(|key| self.get(table, key)).collect()
    }

    /// A hint that `keys` will be read soon. It changes no result.
    fn prefetch(&self, _table: Table, _keys: &[Vec<u8>]) {}
}

impl dyn View + '_ {
    /// Visits the pairs of `span` in key order, until the visitor breaks or fails.
    pub fn try_scan(
        &self,
        table: Table,
        span: Span,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Fault>,
    ) -> Result<(), Fault> {
        let mut result = Ok(());
        self.scan(table, span, Direction::Forward, &mut |key, value| {
            visit(key, value).unwrap_or_else(|fault| {
                result = Err(fault);
                ControlFlow::Break(())
            })
        })?;
        result
    }
}

/// Visits the rows of a layer and those `below` it, in `direction`, until the visitor breaks. A row of the
/// layer hides the one with its key below; without a value, it is a deletion.
pub fn scan_over<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    layer: impl Iterator<Item = (K, Option<V>)>,
    direction: Direction,
    below: impl FnOnce(&mut Visitor) -> Result<(), Fault>,
    visit: &mut Visitor,
) -> Result<(), Fault> {
    let mut layer = layer.peekable();
    let mut flow = ControlFlow::Continue(());
    let mut visit_below = |key: &[u8], value: &[u8]| {
        let is_due = |(own, _): &(K, Option<V>)| match direction {
            Direction::Forward => own.as_ref() <= key,
            Direction::Backward => own.as_ref() >= key,
        };
        while layer.peek().is_some_and(is_due)
            && let Some((own, row)) = layer.next()
        {
            if let Some(row) = row {
                visit(own.as_ref(), row.as_ref())?;
            }
            if own.as_ref() == key {
                return ControlFlow::Continue(());
            }
        }
        visit(key, value)
    };
    below(&mut |key, value| {
        flow = visit_below(key, value);
        flow
    })?;
    while flow.is_continue()
        && let Some((key, row)) = layer.next()
    {
        flow = row.map_or(flow, |row| visit(key.as_ref(), row.as_ref()));
    }
    Ok(())
}

/// A view in memory: for the replay of resident machines, and for tests.
#[derive(Clone, Debug, Default)]
pub struct MemoryView {
    rows: BTreeMap<(Table, Vec<u8>), Bytes>,
}

impl MemoryView {
    /// Writes or deletes one row.
    pub fn put(&mut self, table: Table, key: Vec<u8>, value: Option<Bytes>) {
        match value {
            Some(value) => self.rows.insert((table, key), value),
            None => self.rows.remove(&(table, key)),
        };
    }

    /// Applies the writes of a batch.
    #[cfg(any(test, feature = "testing"))]
    pub fn absorb(&mut self, writes: &[super::overlay::Write]) {
        writes.iter().for_each(|write| self.put(write.table, write.key.clone(), write.value.clone()));
    }

    /// All rows, by table and key.
    pub fn rows(&self) -> impl Iterator<Item = (Table, &[u8], &[u8])> {
        self.rows.iter().map(|((table, key), value)| (*table, key.as_slice(), value.as_ref()))
    }
}

impl View for MemoryView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        Ok(self.rows.get(&(table, key.to_vec())).map(|value| value.to_vec()))
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        if span.end.is_some_and(|end| end <= span.start) {
            return Ok(());
        }
        let inside = |(row, _): &(&(Table, Vec<u8>), &Bytes)| {
            row.0 == table && span.end.is_none_or(|end| row.1.as_slice() < end)
        };
        let rows = self.rows.range((table, span.start.to_vec())..).take_while(inside);
        let rows: Box<dyn Iterator<Item = _>> = match direction {
            Direction::Forward => Box::new(rows),
            Direction::Backward => Box::new(Vec::from_iter(rows).into_iter().rev()),
        };
        for ((_, key), value) in rows {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}
