//! The rows that a crashed batch reads. They take little memory, so they outlive the window.
//!
//! Must never report a row as absent that it merely does not know.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::Fault;
use crate::id::Index;
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::isolation::ISOLATION_ROW;
use crate::machine::leak_check::LEAK_ROW;
use crate::machine::random::SEED_ROW;
use crate::machine::resident::Halt;
use crate::machine::stored::Stored;
use crate::machine::view::{Direction, MemoryView, Span, Table, View, Visitor};
use crate::node::replica::machine::halt_error;
use crate::node::replica::read_set::{scan_narrowed, successor};

/// The memory for the rows of one crash.
const BYTES_MAX: usize = 4 << 20;

/// Each table is also kept from its first row on, up to this size: a small machine is then known completely.
const TABLE_BYTES: usize = 64 << 10;

/// The memory for a row or a span, besides its bytes.
const OVERHEAD_BYTES: usize = 96;

const ALL: Span = Span { start: &[], end: None };

/// A part of a machine's state.
#[derive(Default)]
pub(super) struct KnownRows {
    /// The batch that it precedes.
    index: Index,
    rows: MemoryView,
    /// For each table, the start and the end of the spans whose rows are all known. They do not touch.
    spans: [BTreeMap<Vec<u8>, Option<Vec<u8>>>; Table::ALL.len()],
    bytes: usize,
}

impl KnownRows {
    /// Runs a batch again, and keeps the rows that it reads or writes. Blocks for as long as the guest takes.
    /// The error is the reason why it cannot.
    pub fn of_batch(
        mut stored: Stored,
        (before, view): (&AppliedState, Arc<dyn View>),
        (index, batch): (Index, &Batch),
    ) -> Result<KnownRows, String> {
        let recorder = Arc::new(ReadRecorder::new(index, view));
        let mut run = || -> Result<(), Halt> {
            for write in stored.apply_retrying(before, index, batch, recorder.clone())?.writes {
                recorder.get(write.table, &write.key)?;
            }
            // A replay needs these rows, also if the batch did not.
            for key in [SEED_ROW, ISOLATION_ROW, LEAK_ROW] {
                recorder.get(Table::Leases, key)?;
            }
            for table in [Table::Head, Table::Store, Table::Leases] {
                recorder.keep_start_of(table)?;
            }
            Ok(())
        };
        match run() {
            Ok(()) => Ok(recorder.finish()),
            Err(Halt::Fault(fault)) => Err(fault.to_string()),
            Err(halt) => Err(halt_error(halt).to_string()),
        }
    }

    pub fn size_bytes(&self) -> usize {
        self.bytes
    }

    fn add_row(&mut self, table: Table, key: &[u8], value: &[u8]) {
        if self.span_of(table, key).is_none() {
            self.bytes += OVERHEAD_BYTES + key.len() + value.len();
            self.rows.put(table, key.to_vec(), Some(Bytes::copy_from_slice(value)));
        }
    }

    /// Records that all rows of a span were added.
    fn add_span(&mut self, table: Table, mut start: Vec<u8>, mut end: Option<Vec<u8>>) {
        let spans = &mut self.spans[table as usize];
        let size = |start: &[u8], end: &Option<Vec<u8>>| {
            OVERHEAD_BYTES + start.len() + end.as_ref().map_or(0, Vec::len)
        };
        loop {
            let up_to = end.as_deref().map_or(Bound::Unbounded, Bound::Included);
            let last = spans.range::<[u8], _>((Bound::Unbounded, up_to)).next_back();
            let touching = last.filter(|(_, known_end)| known_end.as_ref().is_none_or(|it| *it >= start));
            let Some(known) = touching.map(|(known, _)| known.clone()) else { break };
            let known_end = spans.remove(&known).flatten();
            self.bytes -= size(&known, &known_end);
            start = start.min(known);
            end = end.zip(known_end).map(|(end, known_end)| end.max(known_end));
        }
        self.bytes += size(&start, &end);
        spans.insert(start, end);
    }

    /// The known span that contains `key`.
    fn span_of(&self, table: Table, key: &[u8]) -> Option<Span<'_>> {
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let (start, end) = self.spans[table as usize].range::<[u8], _>(up_to).next_back()?;
        end.as_deref().is_none_or(|end| key < end).then_some(Span { start, end: end.as_deref() })
    }

    /// The known span that contains the keys directly before `end`.
    fn span_before(&self, table: Table, end: Option<&[u8]>) -> Option<Span<'_>> {
        let up_to = (Bound::Unbounded, end.map_or(Bound::Unbounded, Bound::Excluded));
        let (start, known_end) = self.spans[table as usize].range::<[u8], _>(up_to).next_back()?;
        let known = Span { start, end: known_end.as_deref() };
        reaches(known.end, end).then_some(known)
    }

    fn unknown(&self, key: &[u8]) -> Fault {
        Fault::new(format!(
            "the row \"{}\" from before entry {} is no longer known: of such an old crash, a replica keeps \
             only the rows that the crashed batch read",
            key.escape_ascii(),
            self.index
        ))
    }
}

/// Whether a span that ends at `known` has all keys before `end`.
fn reaches(known: Option<&[u8]>, end: Option<&[u8]>) -> bool {
    known.is_none_or(|known| end.is_some_and(|end| end <= known))
}

impl View for KnownRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.span_of(table, key).ok_or_else(|| self.unknown(key))?;
        self.rows.get(table, key)
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        if span.end.is_some_and(|end| end <= span.start) {
            return Ok(());
        }
        // The known part with which the scan begins, and the key at which it ends too early.
        let (part, gap) = match direction {
            Direction::Forward => match self.span_of(table, span.start) {
                Some(known) if reaches(known.end, span.end) => (span, None),
                Some(known) => (Span { end: known.end, ..span }, known.end),
                None => return Err(self.unknown(span.start)),
            },
            Direction::Backward => match self.span_before(table, span.end) {
                Some(known) if known.start <= span.start => (span, None),
                Some(known) => (Span { start: known.start, ..span }, Some(span.start)),
                None => return Err(self.unknown(span.start)),
            },
        };
        let mut flow = ControlFlow::Continue(());
        self.rows.scan(table, part, direction, &mut |key, value| {
            flow = visit(key, value);
            flow
        })?;
        gap.filter(|_| flow.is_continue()).map_or(Ok(()), |key| Err(self.unknown(key)))
    }
}

/// A view that keeps the rows that are read through it.
pub(super) struct ReadRecorder {
    view: Arc<dyn View>,
    known: Mutex<KnownRows>,
}

impl ReadRecorder {
    pub fn new(index: Index, view: Arc<dyn View>) -> ReadRecorder {
        ReadRecorder { view, known: Mutex::new(KnownRows { index, ..KnownRows::default() }) }
    }

    pub fn finish(&self) -> KnownRows {
        std::mem::take(&mut *self.known.lock())
    }

    /// Keeps the first rows of a table, as far as there is room for them.
    fn keep_start_of(&self, table: Table) -> Result<(), Fault> {
        let mut known = self.known.lock();
        let (mut room, mut end) = (TABLE_BYTES.min(BYTES_MAX.saturating_sub(known.bytes)), None);
        self.view.scan(table, ALL, Direction::Forward, &mut |key, value| {
            let Some(left) = room.checked_sub(OVERHEAD_BYTES + key.len() + value.len()) else {
                end = Some(key.to_vec());
                return ControlFlow::Break(());
            };
            room = left;
            known.add_row(table, key, value);
            ControlFlow::Continue(())
        })?;
        known.add_span(table, Vec::new(), end);
        Ok(())
    }

    fn check_size(&self) -> Result<(), Fault> {
        match self.known.lock().bytes {
            ..=BYTES_MAX => Ok(()),
            _ => Err(Fault::new(format!("its batch reads more than {} MiB", BYTES_MAX >> 20))),
        }
    }
}

impl View for ReadRecorder {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        let value = self.view.get(table, key)?;
        let mut known = self.known.lock();
        if let Some(value) = &value {
            known.add_row(table, key, value);
        }
        known.add_span(table, key.to_vec(), Some(successor(key)));
        drop(known);
        self.check_size().map(|()| value)
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        if span.end.is_some_and(|end| end <= span.start) {
            return Ok(());
        }
        let mut fits = Ok(());
        let (start, end) = scan_narrowed(&*self.view, (table, span, direction), &mut |key, value| {
            self.known.lock().add_row(table, key, value);
            fits = self.check_size();
            if fits.is_ok() { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        self.known.lock().add_span(table, start, end);
        fits
    }
}
