//! A part of a machine's rows, with the spans of keys for which it is complete.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Fault;
use crate::machine::view::{Direction, MemoryView, Span, Table, View, Visitor};
use crate::trial::script::printable;

/// The keys whose rows, or whose absence, are known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// For each table, the ends of spans by their starts. No two spans overlap or touch.
    spans: [BTreeMap<Vec<u8>, Option<Vec<u8>>>; Table::ALL.len()],
}

impl Coverage {
    /// Adds the keys of a span.
    pub fn add(&mut self, table: Table, span: Span) {
        if is_empty(span) {
            return;
        }
        let spans = &mut self.spans[table as usize];
        let (mut start, mut end) = (span.start.to_vec(), span.end.map(<[u8]>::to_vec));
        if let Some((before, its_end)) = spans.range(..start.clone()).next_back()
            && reaches(its_end.as_deref(), Some(span.start))
        {
            start = before.clone();
        }
        while let Some((next, _)) = spans.range(start.clone()..).next()
            && reaches(end.as_deref(), Some(next))
        {
            let next = next.clone();
            let its_end = spans.remove(&next).flatten();
            if reaches(its_end.as_deref(), end.as_deref()) {
                end = its_end;
            }
        }
        spans.insert(start, end);
    }

    /// Adds one key.
    pub(crate) fn add_key(&mut self, table: Table, key: &[u8]) {
        if !self.has(table, key) {
            self.add(table, Span { start: key, end: Some(&successor(key)) });
        }
    }

    /// Whether the row of a key, or its absence, is known.
    pub fn has(&self, table: Table, key: &[u8]) -> bool {
        self.around(table, key).is_some()
    }

    /// Whether all rows of a table are known.
    pub(crate) fn is_whole(&self, table: Table) -> bool {
        self.around(table, b"").is_some_and(|span| span.end.is_none())
    }

    /// The spans of a table, in key order.
    pub(super) fn spans(&self, table: Table) -> impl Iterator<Item = Span<'_>> {
        self.spans[table as usize].iter().map(as_span)
    }

    /// The span that contains a key.
    fn around(&self, table: Table, key: &[u8]) -> Option<Span<'_>> {
        let span = as_span(self.spans[table as usize].range(..=key.to_vec()).next_back()?);
        span.end.is_none_or(|end| key < end).then_some(span)
    }

    /// The span that contains the last keys before `end`.
    fn before(&self, table: Table, end: Option<&[u8]>) -> Option<Span<'_>> {
        let spans = &self.spans[table as usize];
        let last = match end {
            Some(end) => spans.range(..end.to_vec()).next_back(),
            None => spans.last_key_value(),
        };
        last.map(as_span).filter(|span| reaches(span.end, end))
    }
}

fn as_span<'a>((start, end): (&'a Vec<u8>, &'a Option<Vec<u8>>)) -> Span<'a> {
    Span { start, end: end.as_deref() }
}

fn is_empty(span: Span) -> bool {
    span.end.is_some_and(|end| end <= span.start)
}

/// Whether `end` is not before `other`. `None` lies behind all keys.
fn reaches(end: Option<&[u8]>, other: Option<&[u8]>) -> bool {
    end.is_none_or(|end| other.is_some_and(|other| end >= other))
}

/// The first key after `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, b"\0"].concat()
}

/// Some rows of a machine.
#[derive(Clone, Debug, Default)]
pub struct Excerpt {
    pub rows: MemoryView,
    pub coverage: Coverage,
}

impl Excerpt {
    /// Sets a row, or notes that it is absent.
    pub(super) fn put(&mut self, table: Table, key: Vec<u8>, value: Option<Bytes>) {
        self.coverage.add_key(table, &key);
        self.rows.put(table, key, value);
    }
}

impl PartialEq for Excerpt {
    fn eq(&self, other: &Excerpt) -> bool {
        self.coverage == other.coverage && self.rows.rows().eq(other.rows.rows())
    }
}

/// A view of an excerpt. Reading beyond its coverage is a fault.
pub(crate) struct CoveredView {
    pub rows: Arc<MemoryView>,
    pub coverage: Arc<Coverage>,
}

impl View for CoveredView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        match self.coverage.has(table, key) {
            true => self.rows.get(table, key),
            false => Err(missing(table, "the key", key)),
        }
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        if is_empty(span) {
            return Ok(());
        }
        let known = match direction {
            Direction::Forward => self.coverage.around(table, span.start),
            Direction::Backward => self.coverage.before(table, span.end),
        };
        let mut flow = ControlFlow::Continue(());
        if let Some(known) = known {
            let end = if reaches(known.end, span.end) { span.end } else { known.end };
            let part = Span { start: span.start.max(known.start), end };
            self.rows.scan(table, part, direction, &mut |key, value| {
                flow = visit(key, value);
                flow
            })?;
            if flow.is_break() || (part.start, part.end) == (span.start, span.end) {
                return Ok(());
            }
        }
        Err(match (direction, known.map_or(span.end, |known| Some(known.start))) {
            (Direction::Forward, _) => {
                missing(table, "the keys from", known.and_then(|known| known.end).unwrap_or(span.start))
            }
            (Direction::Backward, Some(end)) => missing(table, "the keys before", end),
            (Direction::Backward, None) => missing(table, "the last keys from", span.start),
        })
    }
}

fn missing(table: Table, subject: &str, key: &[u8]) -> Fault {
    let owner = if table == Table::Store { "" } else { " of the host's leases, sessions and outbox" };
    Fault::new(format!(
        "the replay file lacks {subject} \"{}\"{owner}: write it again with `statehouse machine replay \
         --all-rows`, or with `--module` and this module",
        printable(key)
    ))
}
