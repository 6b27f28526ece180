//! Caches rows that were read, and keeps them up to date. A point read of RocksDB searches a skip list or a
//! block, and its own row cache covers only files.
//!
//! Promises: a cached row has its latest value, and knows since which write of its machine. So a view at an
//! earlier write never gets it. Rows are added and changed only under the lock of the machine's [`Version`].

use std::collections::HashMap;
use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::machine::idempotency::rows::is_read_once;
use crate::machine::prefixes;
use crate::machine::view::Table;

/// The cache has parts of about this size, each with its own lock. An eviction visits a whole part.
const SHARD_BYTES: usize = 4 << 20;
const SHARDS_MIN: usize = 16;
const SHARDS_MAX: usize = 4_096;
/// Larger rows are not cached: copying them costs more than finding them.
const ROW_BYTES_MAX: usize = 4 << 10;
/// A row up to this size is inside the hash table, which saves a read one of two cache misses.
const INLINE_BYTES: usize = 48;
/// Memory for a row besides its key and value, with the free places of the hash table.
const ROW_OVERHEAD_BYTES: usize = 176;
/// The unit in which processors load memory.
const CACHE_LINE_BYTES: usize = 64;

/// A point in the history of one machine's rows since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// Counts the changes that the cache does not follow, such as deleted ranges. Each makes it start over.
    pub epoch: u64,
    /// Counts the other writes.
    pub writes: u64,
}

/// A row at a version. `key` includes the machine's prefix.
#[derive(Clone, Copy)]
pub struct RowAt<'a> {
    pub table: Table,
    pub key: &'a [u8],
    pub version: Version,
}

/// Recently read rows of all machines, including rows that do not exist.
pub struct RowCache {
    hasher: FixedState,
    /// Their number is a power of two.
    shards: Box<[Mutex<Shard>]>,
}

#[derive(Default)]
struct Shard {
    /// By the hash of table and key. Of two rows with the same hash, one is cached.
    rows: HashMap<u64, CachedRow, FixedState>,
    bytes: usize,
    bytes_max: usize,
}

struct CachedRow {
    table: Table,
    since: Version,
    /// The key, then the value.
    bytes: SmallVec<[u8; INLINE_BYTES]>,
    key_bytes: usize,
    exists: bool,
    /// Whether it was read since the last eviction.
    was_read: bool,
}

impl RowCache {
    /// With a secret `seed`, clients cannot choose keys whose hashes collide.
    pub fn new(bytes_max: usize, seed: u64) -> RowCache {
        let count = (bytes_max / SHARD_BYTES).clamp(SHARDS_MIN, SHARDS_MAX).next_power_of_two();
        let shards = std::iter::repeat_with(Mutex::default).take(count).collect();
        let cache = RowCache { hasher: FixedState::with_seed(seed), shards };
        cache.resize(bytes_max);
        cache
    }

    /// Changes the size, and frees the excess.
    pub fn resize(&self, bytes_max: usize) {
        for mut shard in self.shards.iter().map(Mutex::lock) {
            shard.bytes_max = bytes_max / self.shards.len();
            if shard.bytes > shard.bytes_max {
                shard.evict();
                shard.rows.shrink_to_fit();
            }
        }
    }

    /// The size of the cached rows.
    pub fn bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().bytes).sum()
    }

    /// Whether a row may be cached. The others are mostly scanned, or read once. Undo rows have their own
    /// index.
    pub fn covers(table: Table, row: &[u8]) -> bool {
        table == Table::Store
            || table == Table::Leases && !is_read_once(row) && !row.starts_with(prefixes::UNDO)
    }

    /// The value of a row, or its absence, if the cache knows it.
    pub fn get(&self, at: RowAt) -> Option<Option<Vec<u8>>> {
        let (hash, shard) = self.locate(at);
        let mut shard = shard.lock();
        let row =
            shard.rows.get_mut(&hash).filter(|row| row.is(at) && row.since.writes <= at.version.writes)?;
        row.was_read = true;
        Some(row.exists.then(|| row.bytes[row.key_bytes..].to_vec()))
    }

    /// Adds a row that was read at its machine's latest version.
    pub fn insert(&self, at: RowAt, value: Option<&[u8]>) {
        let Some(row) = CachedRow::new(at, value) else { return };
        let (hash, shard) = self.locate(at);
        shard.lock().insert(hash, row);
    }

    /// Follows a write, if the row is cached.
    pub fn update(&self, at: RowAt, value: Option<&[u8]>) {
        let (hash, shard) = self.locate(at);
        let mut shard = shard.lock();
        let Some(row) = shard.rows.get_mut(&hash).filter(|row| row.is(at)) else { return };
        if let Some(value) = value.filter(|value| row.bytes.len() == row.key_bytes + value.len()) {
            row.bytes[at.key.len()..].copy_from_slice(value);
            (row.since, row.exists) = (at.version, true);
        } else if let Some(new) = CachedRow::new(at, value) {
            let new = CachedRow { was_read: row.was_read, ..new };
            shard.insert(hash, new);
        } else {
            shard.bytes -= shard.rows.remove(&hash).map_or(0, |row| row.size());
        }
    }

    /// Loads the cached rows with these hashes into the processor's caches. The loop is short and no step
    /// depends on another, so the processor waits for several rows at a time.
    pub fn prefetch(&self, hashes: &[u64]) {
        let mut sum = 0;
        for hash in hashes {
            if let Some(row) = self.shard_of(*hash).lock().rows.get(hash) {
                sum = row.bytes.iter().step_by(CACHE_LINE_BYTES).fold(sum, |sum, byte| sum ^ byte);
            }
        }
        std::hint::black_box(sum);
    }

    /// The hash of a row. `key` includes the machine's prefix.
    pub fn hash(&self, table: Table, key: &[u8]) -> u64 {
        self.hasher.hash_one((table, key))
    }

    fn locate(&self, at: RowAt) -> (u64, &Mutex<Shard>) {
        let hash = self.hash(at.table, at.key);
        (hash, self.shard_of(hash))
    }

    fn shard_of(&self, hash: u64) -> &Mutex<Shard> {
        &self.shards[hash as usize & (self.shards.len() - 1)]
    }
}

impl Shard {
    fn insert(&mut self, hash: u64, row: CachedRow) {
        self.bytes += row.size();
        self.bytes -= self.rows.insert(hash, row).map_or(0, |former| former.size());
        if self.bytes > self.bytes_max {
            self.evict();
        }
    }

    /// Keeps the rows that were read since the last eviction, in up to three quarters of the room.
    fn evict(&mut self) {
        let bytes_max = self.bytes_max - self.bytes_max / 4;
        self.bytes = 0;
        self.rows.retain(|_, row| {
            let stays = std::mem::take(&mut row.was_read) && self.bytes + row.size() <= bytes_max;
            self.bytes += if stays { row.size() } else { 0 };
            stays
        });
    }
}

impl CachedRow {
    /// `None` if the row is too large.
    fn new(at: RowAt, value: Option<&[u8]>) -> Option<CachedRow> {
        let (exists, value) = (value.is_some(), value.unwrap_or_default());
        (at.key.len() + value.len() <= ROW_BYTES_MAX).then(|| CachedRow {
            table: at.table,
            since: at.version,
            bytes: SmallVec::from_vec([at.key, value].concat()),
            key_bytes: at.key.len(),
            exists,
            was_read: false,
        })
    }

    fn is(&self, at: RowAt) -> bool {
        (self.table, self.since.epoch, &self.bytes[..self.key_bytes]) == (at.table, at.version.epoch, at.key)
    }

    fn size(&self) -> usize {
        self.bytes.len() + ROW_OVERHEAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(key: &[u8]) -> RowAt<'_> {
        RowAt { table: Table::Store, key, version: Version::default() }
    }

    #[test]
    fn memory_is_bounded_and_rows_that_are_read_stay() {
        let cache = RowCache::new(1 << 20, 1);
        cache.insert(at(b"hot"), Some(b"1"));
        for number in 0..50_000_usize {
            assert_eq!(cache.get(at(b"hot")), Some(Some(b"1".to_vec())));
            cache.insert(at(&number.to_be_bytes()), None);
            cache.update(at(&number.to_be_bytes()), Some(&vec![0; number % 5_000]));
        }
        for bytes_max in [1 << 20, 1 << 16] {
            cache.resize(bytes_max);
            for shard in cache.shards.iter().map(Mutex::lock) {
                assert_eq!(shard.bytes, shard.rows.values().map(CachedRow::size).sum::<usize>());
                assert!(shard.bytes <= bytes_max / SHARDS_MIN);
            }
        }
    }
}
