//! The last batches of a stored machine, in segments, with the state at the start of each.
//!
//! A segment begins with the view that was published then, and collects copies of its entries and of the keys
//! that they write. A view pins the whole database, so an old segment is sealed: it reads the before-images
//! of its keys, and drops the view. Its state is then the next view, with before-images layered over it.
//!
//! Must never read a row or decode an entry while it is locked: the applier waits for that lock.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::empty_ends::EmptyEnds;
use super::known_rows::KnownRows;
use super::{Past, crash_forgotten, forgotten};
use crate::error::{Error, Fault};
use crate::id::{Digest, Index};
use crate::machine::apply::{Applied, Note};
use crate::machine::batch::{Act, AppliedState, Batch, Operation};
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::overlay::{Overlay, Write};
use crate::machine::view::{Direction, Span, Table, View, Visitor};

/// A window has at least this many operations, unless they exceed [`MACHINE_BYTES_MAX`].
const OPERATIONS_KEPT: usize = 10_000;

/// The memory for the window of one machine.
const MACHINE_BYTES_MAX: usize = 16 << 20;

/// A segment is closed when it has this share of either limit.
const SEGMENTS: usize = 8;

/// An applied state with its rows.
pub(in crate::node::replica) type StateAt = (AppliedState, Arc<dyn View>);

/// Batches with the indexes of their entries, in order.
type Batches = Vec<(Index, Batch)>;

/// The recent past of one replica.
pub(in crate::node::replica) struct Window {
    operations_kept: usize,
    bytes_max: usize,
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    /// Oldest first.
    closed: VecDeque<Arc<Segment>>,
    open: Option<Box<Segment>>,
    /// The operations in `closed`, and its memory.
    operations: usize,
    bytes: usize,
    crash: Option<Arc<CrashedBatch>>,
    /// The last batch with a crash, also if its state is gone or the machine is resident.
    crash_index: Option<Index>,
}

/// Consecutive batches.
#[derive(Clone)]
struct Segment {
    start: AppliedState,
    rows: StartRows,
    /// When it began, on the node's monotonic clock.
    began_ms: u64,
    /// The bytes of its entries. A copy, because an entry's own bytes may share a large network buffer.
    data: Vec<u8>,
    /// The index of each entry, and its end in `data`.
    entries: Vec<(Index, usize)>,
    /// The keys that the batches wrote, until the segment is sealed: table, length and bytes of each.
    keys: Vec<u8>,
    operations: usize,
    /// The module that its last batch creates the machine with or switches to, even if that was refused.
    next_module: Option<Digest>,
}

/// The rows at the start of a segment.
#[derive(Clone)]
enum StartRows {
    Pinned(Arc<dyn View>),
    /// The before-images of at least the keys that the segment wrote, and their memory.
    Sealed(Arc<[Write]>, usize),
}

/// A batch in which an input crashed.
pub(super) struct CrashedBatch {
    pub index: Index,
    pub before: AppliedState,
    pub data: Bytes,
    /// When it was applied, on the node's monotonic clock.
    at_ms: u64,
    rows: CrashRows,
}

enum CrashRows {
    Pinned(Arc<dyn View>),
    Known(Arc<KnownRows>),
    /// The reason why they could not be kept.
    Lost(String),
}

impl Default for Window {
    fn default() -> Window {
        Window::within(OPERATIONS_KEPT, MACHINE_BYTES_MAX)
    }
}

impl Window {
    pub(super) fn within(operations_kept: usize, bytes_max: usize) -> Window {
        Window { operations_kept, bytes_max, kept: Mutex::default() }
    }

    /// Records a batch of a stored machine, before its state is published. `before` gives the state before
    /// it.
    pub fn record(
        &self,
        (data, batch): (&[u8], &Batch),
        applied: &Applied,
        now_ms: u64,
        before: impl Fn() -> StateAt,
    ) {
        if batch.operations.iter().any(Operation::erases_user) {
            return self.forget();
        }

        let index = applied.head.index;
        let kept = &mut *self.kept.lock();
        if has_crash(applied) {
            let ((before, view), data) = (before(), Bytes::copy_from_slice(data));
            let rows = CrashRows::Pinned(view);
            kept.crash = Some(Arc::new(CrashedBatch { index, before, data, at_ms: now_ms, rows }));
            kept.crash_index = Some(index);
        }
        let open = kept.open.get_or_insert_with(|| Box::new(Segment::new(before(), now_ms)));
        open.push(index, data, &applied.writes);
        let is_upkeep = |act: &Option<Act>| matches!(act, Some(Act::Beacon(_) | Act::Renew(_)));
        open.operations += batch.operations.iter().filter(|operation| !is_upkeep(&operation.act)).count();
        open.next_module = batch.component(&open.start).filter(|module| Some(*module) != open.start.module);
        let is_full = open.operations * SEGMENTS >= self.operations_kept
            || open.size_bytes() * SEGMENTS >= self.bytes_max;
        if is_full || open.next_module.is_some() {
            kept.close();
            self.trim(kept);
        }
    }

    /// Records a batch of a resident machine, whose log has the rest.
    pub fn record_resident(&self, applied: &Applied) {
        if has_crash(applied) {
            self.kept.lock().crash_index = Some(applied.head.index);
        }
    }

    /// Forgets everything, because the state is about to be replaced.
    pub fn forget(&self) {
        let _former = std::mem::take(&mut *self.kept.lock());
    }

    /// Forgets the batches up to the last one that needs `module`.
    pub fn forget_module(&self, module: Digest) {
        let kept = &mut *self.kept.lock();
        let needs = |segment: &Segment| [segment.start.module, segment.next_module].contains(&Some(module));
        if kept.open.as_deref().is_some_and(needs) {
            kept.close();
        }
        let count = kept.closed.iter().rposition(|segment| needs(segment)).map_or(0, |last| last + 1);
        kept.drop_oldest(count);
    }

    /// Drops the oldest segments that are not needed, or too large.
    fn trim(&self, kept: &mut Kept) {
        while let Some(oldest) = kept.closed.front()
            && (kept.operations - oldest.operations >= self.operations_kept
                || kept.bytes > self.bytes_max - self.bytes_max / SEGMENTS)
        {
            kept.drop_oldest(1);
        }
    }

    /// The memory that it takes.
    pub(super) fn size_bytes(&self) -> usize {
        self.kept.lock().size_bytes()
    }

    /// Forgets the oldest batches until it fits into `bytes_max`, and the last crash after all others.
    pub(super) fn shrink_to(&self, bytes_max: usize) {
        let kept = &mut *self.kept.lock();
        while kept.size_bytes() > bytes_max {
            if !kept.closed.is_empty() {
                kept.drop_oldest(1);
            } else if kept.open.take().is_none() {
                kept.crash = None;
            }
        }
    }

    /// Seals the oldest segment with a view, if it began at or before `began_ms`. Returns the number of rows
    /// that it read; `None` if there was no such segment.
    pub(super) fn seal_oldest(&self, began_ms: u64) -> Result<Option<usize>, Fault> {
        let mut kept = self.kept.lock();
        if kept.open.as_ref().is_some_and(|open| open.began_ms <= began_ms) {
            kept.close();
        }
        // Sealed segments come first.
        let position = kept.closed.partition_point(|segment| segment.view().is_none());
        let due = kept.closed.get(position).filter(|segment| segment.began_ms <= began_ms);
        let Some(segment) = due.cloned() else { return Ok(None) };
        let crash = kept.crash.clone();
        drop(kept);

        let keys = segment.written_keys();
        let sealed = segment.seal(&keys, crash.as_deref(), self.bytes_max)?;

        let kept = &mut *self.kept.lock();
        // The segment may have been dropped meanwhile.
        if let Some(position) = kept.closed.iter().position(|closed| Arc::ptr_eq(closed, &segment)) {
            match sealed {
                Some(sealed) => kept.replace(position, sealed),
                None => kept.drop_oldest(position + 1),
            }
            self.trim(kept);
        }
        Ok(Some(keys.len()))
    }

    /// The last crash with its view, if it still has one and happened at or before `at_ms`.
    pub(super) fn pinned_crash(&self, at_ms: u64) -> Option<(Arc<CrashedBatch>, Arc<dyn View>)> {
        let crash = self.kept.lock().crash.clone().filter(|crash| crash.at_ms <= at_ms)?;
        let view = crash.view()?.clone();
        Some((crash, view))
    }

    /// Replaces the view of a crash with the rows that its batch reads, or with the reason why there are
    /// none.
    pub(super) fn unpin_crash(&self, crash: &Arc<CrashedBatch>, rows: Result<KnownRows, String>) {
        let rows = rows.map_or_else(CrashRows::Lost, |rows| CrashRows::Known(Arc::new(rows)));
        if let Some(last) = self.kept.lock().crash.as_mut().filter(|last| Arc::ptr_eq(last, crash)) {
            *last = Arc::new(CrashedBatch { rows, data: crash.data.clone(), ..**crash });
        }
    }

    pub(super) fn crash_index(&self) -> Option<Index> {
        self.kept.lock().crash_index
    }

    /// The index of the oldest state; `None` without batches.
    pub(super) fn start(&self) -> Option<Index> {
        self.kept.lock().start()
    }

    /// Takes the segments from the last one that starts before `from`, or all, and the state that
    /// `published` gives meanwhile. That state has no batch which they lack, because batches are recorded
    /// first.
    fn segments(&self, from: Index, published: impl FnOnce() -> StateAt) -> (Vec<Arc<Segment>>, StateAt) {
        let kept = self.kept.lock();
        let open = kept.open.clone().map(Arc::from);
        let (mut segments, present) = (Vec::from_iter(kept.closed.iter().cloned().chain(open)), published());
        drop(kept);
        segments.drain(..segments.partition_point(|segment| segment.start.index < from).saturating_sub(1));
        (segments, present)
    }

    /// See [`OpenMachine::past`](super::OpenMachine::past).
    pub(super) fn past(
        &self,
        from: Option<Index>,
        published: impl FnOnce() -> StateAt,
    ) -> Result<Past, Error> {
        let (segments, (present, view)) = self.segments(from.unwrap_or_default(), published);
        let applied = segments.first().map_or(present, |segment| segment.start);
        if let Some(from) = from.filter(|from| *from <= applied.index) {
            return Err(forgotten(from, applied.index, present.index));
        }
        let mut batches = Vec::new();
        for segment in &segments {
            for (index, data) in segment.entries_after(applied.index) {
                batches.push((index, Batch::read(Bytes::copy_from_slice(data))?));
            }
        }
        Ok(Past { applied, view: start_view(&segments, view), saved: None, batches })
    }

    /// The batches after `after` and up to `last`, which is published, and the last entry that was read.
    /// `None` if the window does not reach back to `after`.
    pub(super) fn batches_after(
        &self,
        after: Index,
        last: Index,
        bytes_max: usize,
    ) -> Result<Option<(Batches, Index)>, Fault> {
        let kept = self.kept.lock();
        if kept.start().is_none_or(|start| start > after) {
            return Ok(None);
        }
        let first = kept.closed.partition_point(|segment| segment.start.index <= after).saturating_sub(1);
        let segments = kept.closed.range(first..).map(|segment| &**segment).chain(kept.open.as_deref());
        let entries = segments.flat_map(|segment| segment.entries_after(after));
        let (mut copies, mut bytes, mut end) = (Vec::new(), 0, last);
        for (index, data) in entries.take_while(|(index, _)| *index <= last) {
            bytes += data.len();
            // The lock is held for no longer than it takes to copy a segment.
            if bytes > bytes_max.min(self.bytes_max / SEGMENTS) && !copies.is_empty() {
                end = Index(index.0 - 1);
                break;
            }
            copies.push((index, Bytes::copy_from_slice(data)));
        }
        drop(kept);
        let batches = copies.into_iter().map(|(index, data)| Ok((index, Batch::read(data)?)));
        Ok(Some((batches.collect::<Result<_, Fault>>()?, end)))
    }

    /// See [`OpenMachine::last_crash`](super::OpenMachine::last_crash).
    pub(super) fn last_crash(&self, published: impl FnOnce() -> StateAt) -> Result<Option<Past>, Error> {
        let kept = self.kept.lock();
        let Some(crash) = kept.crash.clone() else {
            let why = "other machines needed the node's memory for recent commands";
            return kept.crash_index.map_or(Ok(None), |index| Err(crash_forgotten(index, why)));
        };
        drop(kept);
        let (segments, (_, present)) = self.segments(crash.index, published);
        let starts_segment = segments.first().is_some_and(|first| first.entries[0].0 == crash.index);
        let view: Arc<dyn View> = match &crash.rows {
            CrashRows::Pinned(view) => view.clone(),
            _ if starts_segment => start_view(&segments, present),
            CrashRows::Known(rows) => rows.clone(),
            CrashRows::Lost(why) => return Err(crash_forgotten(crash.index, why)),
        };
        let batches = vec![(crash.index, Batch::read(crash.data.clone())?)];
        Ok(Some(Past { applied: crash.before, view, saved: None, batches }))
    }
}

impl Kept {
    fn start(&self) -> Option<Index> {
        self.closed.front().map(|oldest| &**oldest).or(self.open.as_deref()).map(|oldest| oldest.start.index)
    }

    fn size_bytes(&self) -> usize {
        let crash = self.crash.as_ref().map_or(0, |crash| crash.size_bytes());
        self.bytes + self.open.as_deref().map_or(0, Segment::size_bytes) + crash
    }

    fn close(&mut self) {
        if let Some(segment) = self.open.take() {
            self.insert(self.closed.len(), *segment);
        }
    }

    fn insert(&mut self, position: usize, segment: Segment) {
        self.operations += segment.operations;
        self.bytes += segment.size_bytes();
        self.closed.insert(position, Arc::new(segment));
    }

    fn remove(&mut self, position: usize) {
        if let Some(segment) = self.closed.remove(position) {
            self.operations -= segment.operations;
            self.bytes -= segment.size_bytes();
        }
    }

    fn replace(&mut self, position: usize, segments: Vec<Segment>) {
        self.remove(position);
        segments.into_iter().rev().for_each(|segment| self.insert(position, segment));
    }

    fn drop_oldest(&mut self, count: usize) {
        (0..count).for_each(|_| self.remove(0));
    }
}

impl Segment {
    fn new((start, view): StateAt, began_ms: u64) -> Segment {
        Segment::empty(start, StartRows::Pinned(view), began_ms)
    }

    fn empty(start: AppliedState, rows: StartRows, began_ms: u64) -> Segment {
        let (data, entries, keys) = Default::default();
        Segment { start, rows, began_ms, data, entries, keys, operations: 0, next_module: None }
    }

    fn push(&mut self, index: Index, data: &[u8], writes: &[Write]) {
        self.data.extend_from_slice(data);
        self.entries.push((index, self.data.len()));
        for write in writes.iter().filter(|write| write.table != Table::Events) {
            self.keys.push(write.table as u8);
            self.keys.extend_from_slice(&(write.key.len() as u32).to_le_bytes());
            self.keys.extend_from_slice(&write.key);
        }
    }

    fn view(&self) -> Option<&Arc<dyn View>> {
        match &self.rows {
            StartRows::Pinned(view) => Some(view),
            StartRows::Sealed(..) => None,
        }
    }

    fn size_bytes(&self) -> usize {
        let images = if let StartRows::Sealed(_, bytes) = self.rows { bytes } else { 0 };
        let entries = self.entries.capacity() * size_of::<(Index, usize)>();
        size_of::<Segment>() + self.data.capacity() + entries + self.keys.capacity() + images
    }

    fn entries_after(&self, after: Index) -> impl Iterator<Item = (Index, &[u8])> {
        let first = self.entries.partition_point(|(index, _)| *index <= after);
        (first..self.entries.len()).map(|at| {
            let start = self.entries[..at].last().map_or(0, |(_, end)| *end);
            (self.entries[at].0, &self.data[start..self.entries[at].1])
        })
    }

    fn written_keys(&self) -> BTreeSet<(Table, &[u8])> {
        let (mut keys, mut rest) = (BTreeSet::new(), &self.keys[..]);
        while let Some((&[table, a, b, c, d], tail)) = rest.split_first_chunk() {
            let key;
            (key, rest) = tail.split_at(u32::from_le_bytes([a, b, c, d]) as usize);
            keys.insert((Table::ALL[usize::from(table)], key));
        }
        keys
    }

    /// The same batches without a view; `None` if their before-images exceed `bytes_max`. If `crash` is among
    /// them, it begins a second segment, so that the whole state before it stays known.
    fn seal(
        &self,
        keys: &BTreeSet<(Table, &[u8])>,
        crash: Option<&CrashedBatch>,
        bytes_max: usize,
    ) -> Result<Option<Vec<Segment>>, Fault> {
        let is_inside = |index| self.entries[1..].iter().any(|entry| entry.0 == index);
        let crash = crash.filter(|crash| is_inside(crash.index));
        let starts = [Some((self.start, self.view())), crash.map(|crash| (crash.before, crash.view()))];
        let mut sealed = Vec::new();
        for (start, view) in starts.into_iter().flatten() {
            let Some(view) = view else { continue };
            let Some(rows) = before_images(&**view, keys, bytes_max)? else { return Ok(None) };
            sealed.push(Segment::empty(start, rows, self.began_ms));
        }
        for (index, data) in self.entries_after(self.start.index) {
            if let Some(segment) = sealed.iter_mut().rfind(|segment| segment.start.index < index) {
                segment.push(index, data, &[]);
            }
        }
        if let Some(first) = sealed.first_mut() {
            // Both parts then leave the window together, if it has enough operations without them.
            first.operations = self.operations;
        }
        if let Some(last) = sealed.last_mut() {
            last.next_module = self.next_module;
        }
        sealed.iter_mut().for_each(|segment| segment.data.shrink_to_fit());
        Ok(Some(sealed))
    }
}

impl CrashedBatch {
    fn view(&self) -> Option<&Arc<dyn View>> {
        if let CrashRows::Pinned(view) = &self.rows { Some(view) } else { None }
    }

    fn size_bytes(&self) -> usize {
        let rows = if let CrashRows::Known(rows) = &self.rows { rows.size_bytes() } else { 0 };
        size_of::<CrashedBatch>() + self.data.len() + rows
    }
}

fn has_crash(applied: &Applied) -> bool {
    // A repeated command has the outcome of an earlier batch.
    let mut outcomes = applied.outcomes.iter().filter(|at| at.index == applied.head.index);
    outcomes.any(|at| matches!(at.outcome, Outcome::Host(HostCode::Trapped | HostCode::Exhausted)))
        || applied.notes.iter().any(|note| matches!(note, Note::Unattended(..)))
}

/// Reads the rows of `keys`; `None` if they exceed `bytes_max`.
fn before_images(
    view: &dyn View,
    keys: &BTreeSet<(Table, &[u8])>,
    bytes_max: usize,
) -> Result<Option<StartRows>, Fault> {
    let (mut images, mut bytes) = (Vec::with_capacity(keys.len()), 0);
    for &(table, key) in keys {
        let value = view.get(table, key)?;
        bytes += size_of::<Write>() + key.len() + value.as_ref().map_or(0, Vec::capacity);
        if bytes > bytes_max {
            return Ok(None);
        }
        images.push(Write { table, key: key.to_vec(), value: value.map(Bytes::from) });
    }
    Ok(Some(StartRows::Sealed(images.into(), bytes)))
}

/// The rows at the start of `segments`. `present` has no batch that they lack.
fn start_view(segments: &[Arc<Segment>], present: Arc<dyn View>) -> Arc<dyn View> {
    let (sealed, pinned) = segments.split_at(segments.partition_point(|segment| segment.view().is_none()));
    let below = pinned.first().and_then(|segment| segment.view().cloned()).unwrap_or(present);
    if sealed.is_empty() {
        return EmptyEnds::over(below);
    }
    let mut overlay = Overlay::over(below);
    for segment in sealed.iter().rev() {
        if let StartRows::Sealed(images, _) = &segment.rows {
            images.iter().for_each(|row| overlay.put(row.table, row.key.clone(), row.value.clone()));
            overlay.savepoint();
        }
    }
    EmptyEnds::over(Arc::new(EarlierView(overlay)))
}

/// Before-images over a later view.
struct EarlierView(Overlay);

impl View for EarlierView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        Ok(self.0.get(table, key)?.map(Vec::from))
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        self.0.scan(table, span, direction, visit)
    }
}
