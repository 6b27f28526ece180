//! Remembers in memory which keys have undo rows.
//!
//! While a former state is kept, a batch must know for each written key whether it has an undo row. Most
//! keys have none, or one that stays as it is, and asking the database would cost half as much as the
//! commands themselves.
//!
//! Promises: the index answers as the database would. It records the hash of the state that it describes,
//! and is rebuilt if a batch begins at another state, as after a restart, a snapshot or a dropped run. So it
//! changes no result, and replicas need not agree on it.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use foldhash::fast::FixedState;

use crate::id::StateHash;

/// An index has this many hash tables, so that none takes long to grow.
const SHARDS: usize = 64;
/// The memory for an entry, with the free places of its table.
const ENTRY_BYTES: usize = 32;

/// The memory that the indexes of a node share.
pub struct UndoMemory {
    /// Keeps clients from choosing keys with equal digests.
    secret: [u8; 32],
    bytes_max: fn() -> usize,
    used_bytes: AtomicUsize,
}

impl UndoMemory {
    pub fn new(secret: [u8; 32], bytes_max: fn() -> usize) -> Arc<UndoMemory> {
        Arc::new(UndoMemory { secret, bytes_max, used_bytes: AtomicUsize::new(0) })
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }
}

/// Stands for the key of an undo row. A billion keys have a chance of one in 10^11 that two digests are
/// equal.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct KeyDigest([u32; 3]);

/// The index's knowledge of the undo row of a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UndoRowFact {
    Absent,
    /// The row exists, and its former value is not the given one.
    Differs,
    /// The database has to be asked.
    Nothing,
}

/// The index of one machine.
pub struct UndoIndex {
    memory: Arc<UndoMemory>,
    /// Present while the machine keeps a state.
    rows: Option<Box<IndexedRows>>,
}

/// The undo rows of one kept state.
pub(super) struct IndexedRows {
    memory: Arc<UndoMemory>,
    generation: u64,
    /// The state that it describes; `None` during a batch.
    hash: Option<StateHash>,
    /// A fingerprint of each former value.
    shards: [HashMap<KeyDigest, u32, FixedState>; SHARDS],
    /// The memory that it has counted in `memory`.
    bytes: usize,
    pub coverage: Coverage,
    /// Whether this batch has changed undo rows in a way that it does not follow.
    pub is_spoiled: bool,
}

/// The undo rows that an index is sure to have. It may have others too.
pub(super) enum Coverage {
    /// Those before this key. The rest is still to be read.
    Before(Vec<u8>),
    All,
    /// None, because they did not fit into memory.
    Overflowed,
}

impl Default for UndoIndex {
    /// An index without memory, which leaves every question to the database.
    fn default() -> UndoIndex {
        UndoIndex::new(UndoMemory::new([0; 32], || 0))
    }
}

impl UndoIndex {
    pub fn new(memory: Arc<UndoMemory>) -> UndoIndex {
        UndoIndex { memory, rows: None }
    }

    /// Frees its memory.
    pub fn clear(&mut self) {
        self.rows = None;
    }

    /// Begins a batch. An index that a failed run has left open is dropped.
    pub(in crate::machine) fn begin(&mut self) {
        self.rows.take_if(|rows| rows.hash.is_none());
    }

    /// The index of a generation, for a batch that begins at the state with this hash.
    pub(super) fn open(&mut self, generation: u64, hash: StateHash) -> &mut IndexedRows {
        self.rows.take_if(|rows| (rows.generation, rows.hash) != (generation, Some(hash)));
        let rows = self.rows.get_or_insert_with(|| {
            Box::new(IndexedRows {
                memory: self.memory.clone(),
                generation,
                hash: None,
                shards: std::array::from_fn(|_| HashMap::default()),
                bytes: 0,
                coverage: if (self.memory.bytes_max)() == 0 {
                    Coverage::Overflowed
                } else {
                    Coverage::Before(Vec::new())
                },
                is_spoiled: false,
            })
        });
        rows.hash = None;
        rows
    }

    /// Ends a batch that has led to the state with this hash. An index that it has not opened is dropped.
    pub(in crate::machine) fn seal(&mut self, hash: StateHash) {
        self.rows.take_if(|rows| rows.hash.is_some() || rows.is_spoiled);
        if let Some(rows) = &mut self.rows {
            rows.hash = Some(hash);
            rows.fit();
        }
    }
}

impl IndexedRows {
    pub fn digest(&self, undo_key: &[u8]) -> KeyDigest {
        let hash = blake3::keyed_hash(&self.memory.secret, undo_key);
        let (words, _) = hash.as_bytes().as_chunks();
        KeyDigest(std::array::from_fn(|at| u32::from_le_bytes(words[at])))
    }

    /// Loads the entries of these keys into the processor's caches. No step depends on another, so the
    /// processor waits for several at a time.
    pub fn prefetch(&self, digests: impl Iterator<Item = KeyDigest>) {
        std::hint::black_box(digests.filter(|it| self.shards[shard_of(*it)].contains_key(it)).count());
    }

    /// Compares the undo row of a key with the key's new value.
    pub fn compare(&self, undo_key: &[u8], digest: KeyDigest, value: Option<&[u8]>) -> UndoRowFact {
        match (self.shards[shard_of(digest)].get(&digest), &self.coverage) {
            (Some(former), _) if *former != fingerprint(value) => UndoRowFact::Differs,
            (None, Coverage::All) => UndoRowFact::Absent,
            (None, Coverage::Before(end)) if undo_key < &end[..] => UndoRowFact::Absent,
            _ => UndoRowFact::Nothing,
        }
    }

    pub fn insert(&mut self, digest: KeyDigest, former: Option<&[u8]>) {
        self.shards[shard_of(digest)].insert(digest, fingerprint(former));
    }

    pub fn remove(&mut self, digest: KeyDigest) {
        self.shards[shard_of(digest)].remove(&digest);
    }

    /// Counts its memory. If the node has too little, it becomes a cache of the rows that were used last.
    fn fit(&mut self) {
        let bytes = ENTRY_BYTES * self.shards.iter().map(HashMap::len).sum::<usize>();
        let has_grown = bytes > self.bytes;
        self.count(bytes);
        if has_grown && self.memory.used_bytes.load(Ordering::Relaxed) > (self.memory.bytes_max)() {
            self.shards.fill_with(HashMap::default);
            self.coverage = Coverage::Overflowed;
            self.count(0);
        }
    }

    fn count(&mut self, bytes: usize) {
        // The sum wraps to the right value if it has shrunk.
        self.memory.used_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for IndexedRows {
    fn drop(&mut self) {
        self.count(0);
    }
}

fn shard_of(digest: KeyDigest) -> usize {
    digest.0[0] as usize % SHARDS
}

/// Equal values have equal fingerprints. Others rarely do, and then only cost a read.
fn fingerprint(value: Option<&[u8]>) -> u32 {
    FixedState::default().hash_one(value) as u32
}
