//! A machine's write buffer: its latest writes, which are not in RocksDB yet.
//!
//! A write only appends its rows. Readers build the indexes that they need, for the table that they read: a
//! hash table for point reads, a sorted list for scans. Most point reads end at the row cache, so most rows
//! are never indexed.
//!
//! Promises: a [`BufferSnapshot`] shows the last version of each row among its writes, and no later write.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use foldhash::quality::FixedState;
use parking_lot::{Mutex, MutexGuard};

use super::packed::PackedRows;
use crate::machine::sort_key::SortKey;
use crate::machine::view::{Direction, Span, Table};

/// A scan takes this many keys from the index at first, and twice as many each further time.
const PAGE_KEYS_MIN: usize = 4;
/// A scan takes at most this many keys at a time, so that other readers do not wait long.
const PAGE_KEYS_MAX: usize = 256;

/// A buffer is drained early once scans have crossed this many of its deleted rows, which takes about as
/// long.
const CROSSED_DELETIONS_MAX: usize = 4_096;

/// A key and its value; `None` if the row is deleted.
type Row = (Vec<u8>, Option<Bytes>);

/// The buffered writes of one machine.
pub struct WriteBuffer {
    /// Apart from `index`, so that a write never waits for a reader.
    writes: Mutex<Vec<Arc<PackedRows>>>,
    index: Mutex<BufferIndex>,
    crossed_deletions: AtomicUsize,
    is_drain_requested: AtomicBool,
}

/// The first writes of a buffer.
#[derive(Clone)]
pub struct BufferSnapshot {
    buffer: Arc<WriteBuffer>,
    writes: usize,
}

struct BufferIndex {
    /// The writes that readers have asked for so far.
    writes: Vec<Arc<PackedRows>>,
    hasher: FixedState,
    hashed: [HashIndex; Table::ALL.len()],
    sorted: [SortedIndex; Table::ALL.len()],
}

/// The position of a row in a buffer.
#[derive(Clone, Copy)]
struct RowId {
    write: u32,
    row: u32,
}

/// The rows of a table by the hashes of their keys.
#[derive(Default)]
struct HashIndex {
    /// The number of writes that it covers.
    writes: usize,
    /// For each hash, its last element of `rows`.
    newest: HashMap<u64, u32, FixedState>,
    /// Each row, with the previous element that has the same hash.
    rows: Vec<(RowId, Option<u32>)>,
}

/// The rows of a table in the order of their keys, and the versions of a key from the oldest to the newest.
#[derive(Default)]
struct SortedIndex {
    /// The number of writes that it covers.
    writes: usize,
    rows: Vec<SortedRow>,
    /// Copies of the keys, side by side. Reading a key from its write takes three cache misses.
    keys: Vec<u8>,
}

/// A row, with the position of its key in [`SortedIndex::keys`].
#[derive(Clone, Copy)]
struct SortedRow {
    id: RowId,
    key_start: u32,
    key_end: u32,
}

impl WriteBuffer {
    /// With a secret `seed`, clients cannot choose keys whose hashes collide.
    pub fn new(seed: u64) -> WriteBuffer {
        let (writes, hashed, sorted) = Default::default();
        let index = BufferIndex { writes, hasher: FixedState::with_seed(seed), hashed, sorted };
        let (crossed_deletions, is_drain_requested) = Default::default();
        WriteBuffer {
            writes: Mutex::default(),
            index: Mutex::new(index),
            crossed_deletions,
            is_drain_requested,
        }
    }

    pub fn push(&self, rows: Arc<PackedRows>) {
        self.writes.lock().push(rows);
    }

    /// The writes so far.
    pub fn snapshot(self: &Arc<Self>) -> BufferSnapshot {
        BufferSnapshot { buffer: self.clone(), writes: self.writes.lock().len() }
    }

    /// Visits the last version of each row, in the order of tables and keys.
    pub fn visit_sorted(&self, mut visit: impl FnMut(Table, &[u8], Option<&[u8]>)) {
        let writes = self.writes.lock().clone();
        for table in Table::ALL {
            let mut rows =
                Vec::from_iter(rows_from(&writes, 0, table).map(|(key, id)| (SortKey::new(key), id)));
            rows.sort_unstable_by_key(|(key, _)| *key);
            for versions in rows.chunk_by(|(one, _), (other, _)| one == other) {
                let (key, last) =
                    versions.iter().max_by_key(|(_, id)| (id.write, id.row)).expect("no chunk is empty");
                visit(table, key.bytes, writes[last.write as usize].borrowed_value(last.row as usize));
            }
        }
    }
}

impl BufferSnapshot {
    /// The value of a row or its deletion; `None` if the row was not written.
    pub fn get(&self, table: Table, key: &[u8]) -> Option<Option<Bytes>> {
        let BufferIndex { writes, hasher, hashed, .. } = &mut *self.index();
        let hashed = &mut hashed[table as usize];
        hashed.catch_up(writes, table, hasher);
        let mut next = hashed.newest.get(&hasher.hash_one(key)).copied();
        while let Some((id, previous)) = next.map(|at| hashed.rows[at as usize]) {
            if self.shows(id) && id.key(writes) == key {
                return Some(id.value(writes));
            }
            next = previous;
        }
        None
    }

    /// The rows of `span` that were written or deleted, in `direction`.
    pub fn scan(&self, table: Table, span: Span, direction: Direction) -> impl Iterator<Item = Row> {
        let (mut keys_max, mut after, mut has_ended) = (PAGE_KEYS_MIN, None, false);
        let pages = std::iter::from_fn(move || {
            if has_ended {
                return None;
            }
            let rows;
            (rows, after) = self.page(table, span, direction, after.as_deref(), keys_max);
            (keys_max, has_ended) = (PAGE_KEYS_MAX.min(2 * keys_max), after.is_none());
            let deletions = rows.iter().filter(|(_, value)| value.is_none()).count();
            // A few deletions cost a scan nothing, however often it runs.
            if deletions > PAGE_KEYS_MIN {
                self.buffer.crossed_deletions.fetch_add(deletions, Ordering::Relaxed);
            }
            Some(rows)
        });
        pages.flatten()
    }

    /// Returns true once, when the buffer's deleted rows have cost scans too much.
    pub fn take_drain_request(&self) -> bool {
        self.buffer.crossed_deletions.load(Ordering::Relaxed) > CROSSED_DELETIONS_MAX
            && !self.buffer.is_drain_requested.swap(true, Ordering::Relaxed)
    }

    /// Reads up to `keys_max` keys of `span` that follow `after` in `direction`. Returns the rows that this
    /// snapshot has of them, and the last of the keys if the span has more.
    fn page(
        &self,
        table: Table,
        span: Span,
        direction: Direction,
        after: Option<&[u8]>,
        keys_max: usize,
    ) -> (Vec<Row>, Option<Vec<u8>>) {
        let BufferIndex { writes, sorted, .. } = &mut *self.index();
        let sorted = &mut sorted[table as usize];
        sorted.catch_up(writes, table);
        let is_before_end = |key: &[u8]| span.end.is_none_or(|end| key < end);
        // Only the near end of the span is searched for: most scans end after a few keys.
        let mut rest = match (direction, after) {
            (Direction::Forward, None) => sorted.split(|key| key < span.start).1,
            (Direction::Forward, Some(after)) => sorted.split(|key| key <= after).1,
            (Direction::Backward, None) => sorted.split(is_before_end).0,
            (Direction::Backward, Some(after)) => sorted.split(|key| key < after).0,
        };
        let mut inside = std::iter::from_fn(|| take_key(&mut rest, &sorted.keys, direction))
            .map(|versions| (versions[0].key(&sorted.keys), versions))
            .take_while(|(key, _)| *key >= span.start && is_before_end(key))
            .fuse();
        let (mut rows, mut last) = (Vec::new(), None);
        for (key, versions) in inside.by_ref().take(keys_max) {
            let shown = &versions[..versions.partition_point(|row| self.shows(row.id))];
            rows.extend(shown.last().map(|row| (key.to_vec(), row.id.value(writes))));
            last = Some(key);
        }
        (rows, inside.next().and(last).map(<[u8]>::to_vec))
    }

    fn shows(&self, id: RowId) -> bool {
        (id.write as usize) < self.writes
    }

    /// Locks the index, with at least the writes of this snapshot.
    fn index(&self) -> MutexGuard<'_, BufferIndex> {
        let mut index = self.buffer.index.lock();
        let known = index.writes.len();
        if known < self.writes {
            index.writes.extend_from_slice(&self.buffer.writes.lock()[known..self.writes]);
        }
        index
    }
}

/// Removes the versions of the next key from `sorted`, and returns them.
fn take_key<'s>(sorted: &mut &'s [SortedRow], keys: &[u8], direction: Direction) -> Option<&'s [SortedRow]> {
    let rows = *sorted;
    // Most keys have one version. A few, such as counters, have thousands.
    match (direction, rows) {
        (_, []) => None,
        (Direction::Forward, [first, second, ..]) if first.key(keys) == second.key(keys) => {
            sorted.split_off(..rows.partition_point(|row| row.key(keys) == first.key(keys)))
        }
        (Direction::Backward, [.., second, first]) if first.key(keys) == second.key(keys) => {
            sorted.split_off(rows.partition_point(|row| row.key(keys) != first.key(keys))..)
        }
        (Direction::Forward, _) => sorted.split_off(..1),
        (Direction::Backward, _) => sorted.split_off(rows.len() - 1..),
    }
}

impl SortedRow {
    fn key(self, keys: &[u8]) -> &[u8] {
        &keys[self.key_start as usize..self.key_end as usize]
    }
}

impl RowId {
    fn key(self, writes: &[Arc<PackedRows>]) -> &[u8] {
        writes[self.write as usize].key(self.row as usize)
    }

    fn value(self, writes: &[Arc<PackedRows>]) -> Option<Bytes> {
        writes[self.write as usize].value(self.row as usize)
    }
}

/// The rows of `table` in the writes from number `first` on, with their keys.
fn rows_from(writes: &[Arc<PackedRows>], first: usize, table: Table) -> impl Iterator<Item = (&[u8], RowId)> {
    (first..writes.len()).flat_map(move |write| {
        let rows = &writes[write];
        let of_table = (0..rows.len()).filter(move |&row| rows.table(row) == table);
        of_table.map(move |row| (rows.key(row), RowId { write: write as u32, row: row as u32 }))
    })
}

impl HashIndex {
    fn catch_up(&mut self, writes: &[Arc<PackedRows>], table: Table, hasher: &FixedState) {
        for (key, id) in rows_from(writes, self.writes, table) {
            let previous = self.newest.insert(hasher.hash_one(key), self.rows.len() as u32);
            self.rows.push((id, previous));
        }
        self.writes = writes.len();
    }
}

impl SortedIndex {
    /// Sorts the new rows, and merges them in from the last on, so that each old row moves once.
    fn catch_up(&mut self, writes: &[Arc<PackedRows>], table: Table) {
        let SortedIndex { rows, keys, .. } = self;
        let end_of = |keys: &[u8]| u32::try_from(keys.len()).expect("a buffer is drained long before 4 GiB");
        let mut new = Vec::from_iter(rows_from(writes, self.writes, table).map(|(key, id)| {
            let key_start = end_of(keys);
            keys.extend_from_slice(key);
            SortedRow { id, key_start, key_end: end_of(keys) }
        }));
        new.sort_by_key(|row| row.key(keys));
        let mut old = rows.len();
        rows.extend(&new);
        for (before, row) in new.into_iter().enumerate().rev() {
            let at = rows[..old].partition_point(|other| other.key(keys) <= row.key(keys));
            rows.copy_within(at..old, at + before + 1);
            rows[at + before] = row;
            old = at;
        }
        self.writes = writes.len();
    }

    /// Splits the rows at the first key for which `is_before` is false.
    fn split(&self, is_before: impl Fn(&[u8]) -> bool) -> (&[SortedRow], &[SortedRow]) {
        self.rows.split_at(self.rows.partition_point(|row| is_before(row.key(&self.keys))))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    const KEYS: u8 = 24;
    const TABLES: [Table; 2] = [Table::Store, Table::Leases];

    type Model = BTreeMap<(Table, u8), Option<u8>>;

    fn assert_shows(snapshot: &BufferSnapshot, model: &Model, table: Table, (start, end): (u8, Option<u8>)) {
        let value = |value: &Option<u8>| value.map(|value| Bytes::from(vec![value]));
        for key in 0..KEYS {
            assert_eq!(snapshot.get(table, &[key]), model.get(&(table, key)).map(value));
        }
        let is_inside = |key: u8| key >= start && end.is_none_or(|end| key < end);
        let inside = model.iter().filter(|((of, key), _)| *of == table && is_inside(*key));
        let mut expected = Vec::from_iter(inside.map(|((_, key), row)| (vec![*key], value(row))));
        let span = Span { start: &[start], end: end.as_ref().map(std::slice::from_ref) };
        assert_eq!(Vec::from_iter(snapshot.scan(table, span, Direction::Forward)), expected);
        expected.reverse();
        assert_eq!(Vec::from_iter(snapshot.scan(table, span, Direction::Backward)), expected);
    }

    fn write() -> impl Strategy<Value = Vec<(usize, u8, Option<u8>)>> {
        vec((0..TABLES.len(), 0..KEYS, option::of(any::<u8>())), 0..12)
    }

    /// A read: its snapshot, counted from the latest; its table; its span.
    fn read() -> impl Strategy<Value = (usize, usize, (u8, Option<u8>))> {
        (0..8_usize, 0..TABLES.len(), (0..KEYS / 2, option::of(0..KEYS)))
    }

    proptest! {
        #[test]
        fn each_snapshot_behaves_like_a_map(steps in vec((write(), vec(read(), 0..2)), 0..30)) {
            let buffer = Arc::new(WriteBuffer::new(1));
            let (mut model, mut snapshots) = (Model::new(), Vec::new());
            for (rows, reads) in steps {
                let packed = rows.iter().map(|(table, key, value)| {
                    (TABLES[*table], std::slice::from_ref(key), value.as_ref().map(std::slice::from_ref))
                });
                buffer.push(Arc::new(PackedRows::new(packed)));
                model.extend(rows.into_iter().map(|(table, key, value)| ((TABLES[table], key), value)));
                snapshots.insert(0, (buffer.snapshot(), model.clone()));
                for (age, table, span) in reads {
                    let (snapshot, model) = &snapshots[age % snapshots.len()];
                    assert_shows(snapshot, model, TABLES[table], span);
                }
            }
            let mut sorted = Vec::new();
            buffer.visit_sorted(|table, key, value| sorted.push(((table, key[0]), value.map(|v| v[0]))));
            prop_assert_eq!(sorted, Vec::from_iter(model));
        }
    }
}
