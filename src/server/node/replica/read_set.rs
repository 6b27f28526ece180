//! Records the keys that a live query reads, also the absent ones.
//!
//! Promises: a write outside a read set cannot change what the query has read. A set that would be too large
//! covers more keys, never fewer.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::Fault;
use crate::machine::view::{Direction, Span, Table, View, Visitor};
use crate::messages::watch_filter::{KeySpan, end_of_prefix};

/// Beyond this many spans, neighbours are merged.
const SPANS_MAX: usize = 1_024;
/// A longer key stands for all keys that begin with the same bytes.
const BOUND_BYTES_MAX: usize = 256;
/// The memory for a span, in its set and in a matcher, besides its keys.
const SPAN_OVERHEAD_BYTES: usize = 256;

/// The keys of a table from `start` up to, not including, `end`.
#[derive(Debug, PartialEq, Eq)]
pub struct ReadSpan {
    pub table: Table,
    start: Bytes,
    end: Option<Bytes>,
}

impl ReadSpan {
    /// The keys, as a single one if possible: a matcher finds those fastest.
    pub fn keys(&self) -> KeySpan {
        match self.end.as_ref().and_then(|end| end.strip_suffix(&[0])) {
            Some(key) if self.start == key => KeySpan::Key(self.start.clone()),
            _ => KeySpan::Range { start: self.start.clone(), end: self.end.clone() },
        }
    }
}

/// Spans in the order of their keys. They do not overlap.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReadSet(Vec<ReadSpan>);

impl ReadSet {
    pub fn spans(&self) -> &[ReadSpan] {
        &self.0
    }

    pub fn contains(&self, table: Table, key: &[u8]) -> bool {
        let after = self.0.partition_point(|span| (span.table, &*span.start) <= (table, key));
        let last = self.0[..after].last().filter(|span| span.table == table);
        last.is_some_and(|span| span.end.as_deref().is_none_or(|end| key < end))
    }

    /// The memory that it takes while it is tracked.
    pub fn size_bytes(&self) -> usize {
        let key_bytes = |span: &ReadSpan| span.start.len() + span.end.as_ref().map_or(0, Bytes::len);
        self.0.iter().map(|span| SPAN_OVERHEAD_BYTES + 2 * key_bytes(span)).sum()
    }
}

/// Sorts spans, and merges them until they are disjoint and few enough.
fn normalize(spans: &mut Vec<ReadSpan>) {
    spans.sort_unstable_by(|one, other| (one.table, &one.start).cmp(&(other.table, &other.start)));
    merge(spans, |first, second| first.end.as_ref().is_none_or(|end| second.start <= *end));
    while spans.len() > SPANS_MAX {
        let mut is_due = false;
        merge(spans, |_, _| {
            is_due = !is_due;
            is_due
        });
    }
}

fn merge(spans: &mut Vec<ReadSpan>, mut should_merge: impl FnMut(&ReadSpan, &ReadSpan) -> bool) {
    spans.dedup_by(|second, first| {
        let is_merged = first.table == second.table && should_merge(first, second);
        if is_merged {
            first.end = first.end.take().zip(second.end.take()).map(|(one, other)| one.max(other));
        }
        is_merged
    });
}

/// The first key after `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Scans a view, and returns the start and the end of the part that the visitor has seen.
pub(super) fn scan_narrowed(
    view: &dyn View,
    (table, span, direction): (Table, Span, Direction),
    visit: &mut Visitor,
) -> Result<(Vec<u8>, Option<Vec<u8>>), Fault> {
    let (mut start, mut end) = (span.start.to_vec(), span.end.map(<[u8]>::to_vec));
    view.scan(table, span, direction, &mut |key, value| {
        let flow = visit(key, value);
        match (flow, direction) {
            (ControlFlow::Break(()), Direction::Forward) => end = Some(successor(key)),
            (ControlFlow::Break(()), Direction::Backward) => start = key.to_vec(),
            (ControlFlow::Continue(()), _) => {}
        }
        flow
    })?;
    Ok((start, end))
}

/// A view that records the keys that are read through it.
pub struct RecordingView {
    view: Arc<dyn View>,
    spans: Mutex<Vec<ReadSpan>>,
}

impl RecordingView {
    pub fn new(view: Arc<dyn View>) -> RecordingView {
        RecordingView { view, spans: Mutex::default() }
    }

    pub fn finish(&self) -> ReadSet {
        let mut spans = std::mem::take(&mut *self.spans.lock());
        normalize(&mut spans);
        spans.shrink_to_fit();
        ReadSet(spans)
    }

    fn record(&self, table: Table, start: &[u8], end: Option<Vec<u8>>) {
        if end.as_deref().is_some_and(|end| end <= start) {
            return;
        }
        let start = Bytes::copy_from_slice(&start[..start.len().min(BOUND_BYTES_MAX)]);
        let end = match end {
            Some(end) if end.len() > BOUND_BYTES_MAX => end_of_prefix(&end[..BOUND_BYTES_MAX]),
            end => end,
        };
        let mut spans = self.spans.lock();
        spans.push(ReadSpan { table, start, end: end.map(Bytes::from) });
        if spans.len() > 2 * SPANS_MAX {
            normalize(&mut spans);
        }
    }
}

impl View for RecordingView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.record(table, key, Some(successor(key)));
        self.view.get(table, key)
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        let (start, end) = scan_narrowed(&*self.view, (table, span, direction), visit)?;
        self.record(table, &start, end);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::view::MemoryView;

    #[test]
    fn a_scan_counts_only_as_far_as_it_went() {
        let mut rows = MemoryView::default();
        for key in *b"bdf" {
            rows.put(Table::Store, vec![key], Some(Bytes::new()));
        }
        let view = RecordingView::new(Arc::new(rows));
        for direction in [Direction::Forward, Direction::Backward] {
            let all = Span { start: b"", end: None };
            view.scan(Table::Store, all, direction, &mut |_, _| ControlFlow::Break(())).unwrap();
        }
        let reads = view.finish();
        let read: Vec<u8> = (b'a'..=b'g').filter(|key| reads.contains(Table::Store, &[*key])).collect();
        assert_eq!(read, b"abfg");
        assert!(!reads.contains(Table::Leases, b"g"));
    }

    #[test]
    fn a_set_of_many_or_long_keys_is_bounded_and_loses_none() {
        let view = RecordingView::new(Arc::new(MemoryView::default()));
        let many = (0..10_000_u32).map(|number| number.wrapping_mul(2_654_435_761).to_be_bytes().to_vec());
        let keys: Vec<_> = many.chain([vec![7; 256], vec![8; 60_000], vec![0xff; 300]]).collect();
        let rows = || [Table::Store, Table::Leases].into_iter().cycle().zip(&keys);
        assert!(rows().all(|(table, key)| view.get(table, key).unwrap().is_none()));
        let reads = view.finish();
        assert!(reads.spans().len() <= SPANS_MAX && reads.size_bytes() < 300 * SPANS_MAX);
        assert!(rows().all(|(table, key)| reads.contains(table, key)));
    }
}
