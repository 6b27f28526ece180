//! Collects the writes of all machines in their buffers, and drains the buffers into RocksDB on a thread of
//! its own.
//!
//! An insert into RocksDB's memtable searches a skip list, and for a random key nearly each step misses the
//! processor's caches. Thousands of rows in the order of their keys share most of their searches, a row that
//! was written many times is inserted once, and the thread that applies a batch does not wait for any of it.
//!
//! Promises: a drain is one atomic write of all rows up to a point in time, so RocksDB always has the state
//! after some write. A snapshot has each write exactly as if it had gone to RocksDB at once. A writer waits
//! if drains do not keep up, and the snapshot of an idle machine does not keep drained buffers in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use parking_lot::{Mutex, MutexGuard};

use super::buffer::{BufferSnapshot, WriteBuffer};
use super::generation::{Generation, KeyPrefix};
use super::packed::PackedRows;
use super::{FAMILIES, family};
use crate::channel::{self, Sender};
use crate::error::Fault;
use crate::id::GroupId;
use crate::priority::lengthen_slice;
use crate::storage::db::{Db, DbSnapshot, Durability};

/// A writer waits once the buffers have this many times the size at which they are drained.
const STALL_FACTOR: usize = 2;
/// Smaller writes wait only at a factor that is one higher, so that large writes of other machines do not
/// stall them.
const LARGE_WRITE_BYTES: usize = 16 << 10;

/// The write buffers of all machines.
pub struct WriteBehind {
    db: Arc<Db>,
    /// The size of all buffers together at which they are drained.
    drain_bytes: usize,
    seed: u64,
    buffers: Mutex<Buffers>,
    /// Held during a drain. Must be locked after a machine's version, and before `buffers`.
    draining: Mutex<()>,
    requests: Sender<DrainRequest>,
}

#[derive(Default)]
struct Buffers {
    /// The buffers that take new writes.
    active: BTreeMap<GroupId, MachineBuffer>,
    /// The size of `active`.
    bytes: usize,
    /// The size of all earlier buffers.
    drained_bytes: usize,
    /// The buffers that are being drained.
    frozen: BTreeMap<GroupId, MachineBuffer>,
    /// The last snapshot of RocksDB, and its sequence number. All machines share it until the next drain.
    stored: (u64, Weak<DbSnapshot>),
}

struct MachineBuffer {
    place: Arc<KeyPrefix>,
    generation: Generation,
    rows: Arc<WriteBuffer>,
    /// The snapshots that were taken since the last write. After the drain, RocksDB alone has their rows.
    snapshots: Vec<Weak<SharedLayers>>,
}

/// A machine's buffered writes, newest first.
pub type Buffered = [Option<BufferSnapshot>; 2];

/// The rows of a machine at one point in time: buffered writes over those in RocksDB.
pub struct Layers {
    pub buffered: Buffered,
    pub stored: Arc<DbSnapshot>,
}

/// Layers that a drain may replace with others that have the same rows.
pub type SharedLayers = Mutex<Arc<Layers>>;

enum DrainRequest {
    /// Drain the buffers if they take more than this many bytes.
    Drain(usize),
    Stop,
}

/// The thread that drains the buffers. Dropping it drains them a last time.
pub struct DrainThread {
    requests: Sender<DrainRequest>,
    handle: Option<JoinHandle<()>>,
}

impl WriteBehind {
    /// Creates empty buffers for `db`, and starts their thread.
    pub fn start(db: Arc<Db>, drain_bytes: usize) -> Result<(Arc<WriteBehind>, DrainThread), Fault> {
        let (requests, received) = channel::new();
        let behind = Arc::new(WriteBehind {
            db,
            drain_bytes,
            seed: crate::time::seed(),
            buffers: Mutex::default(),
            draining: Mutex::default(),
            requests: requests.clone(),
        });
        let own = behind.clone();
        // A failed drain stops the database, which then returns the fault to every writer and reader.
        let run = move || {
            lengthen_slice();
            while let DrainRequest::Drain(bytes) = received.next() {
                let _ = own.drain_above(bytes);
            }
            let _ = own.drain();
        };
        let spawned = std::thread::Builder::new().name("drain".to_owned()).spawn(run);
        let handle = spawned.map_err(|e| Fault::new(format!("cannot start the drain thread: {e}")))?;
        Ok((behind, DrainThread { requests, handle: Some(handle) }))
    }

    /// The database below the buffers.
    pub fn db(&self) -> &Db {
        &self.db
    }

    /// Waits until the buffers have room for a write of this size.
    pub fn make_room(&self, bytes: usize) -> Result<(), Fault> {
        let bytes_max = (STALL_FACTOR + usize::from(bytes < LARGE_WRITE_BYTES)) * self.drain_bytes;
        if self.buffers.lock().bytes > bytes_max {
            self.drain_above(bytes_max)?;
        }
        self.db.check()
    }

    /// Whether the buffers are far from the size at which small writes wait.
    pub fn has_room(&self) -> bool {
        self.buffers.lock().bytes <= STALL_FACTOR * self.drain_bytes
    }

    /// The size of the rows that the database does not have yet.
    pub fn bytes(&self) -> usize {
        self.buffers.lock().bytes
    }

    /// The size of all writes since the start.
    pub fn written_bytes(&self) -> usize {
        let buffers = self.buffers.lock();
        buffers.drained_bytes.saturating_add(buffers.bytes)
    }

    /// Appends the parts of a write to a machine's buffer. The caller holds the machine's version.
    pub fn push(&self, place: &Arc<KeyPrefix>, generation: Generation, parts: [Arc<PackedRows>; 2]) {
        let Buffers { active, bytes, .. } = &mut *self.buffers.lock();
        let buffer = active.entry(generation.group()).or_insert_with(|| MachineBuffer {
            place: place.clone(),
            generation,
            rows: Arc::new(WriteBuffer::new(self.seed)),
            snapshots: Vec::new(),
        });
        buffer.snapshots.clear();
        let was_due = *bytes > self.drain_bytes;
        for rows in parts {
            *bytes += rows.size_bytes();
            buffer.rows.push(rows);
        }
        if !was_due && *bytes > self.drain_bytes {
            // Without the thread, writers drain the buffers when they need room.
            let _ = self.requests.send(DrainRequest::Drain(self.drain_bytes));
        }
    }

    /// The buffered writes of a machine. RocksDB has all others from now on.
    pub fn buffered(&self, group: GroupId) -> Buffered {
        self.buffers.lock().of(group)
    }

    /// Takes a snapshot of a machine's rows.
    pub fn snapshot(&self, group: GroupId) -> Arc<SharedLayers> {
        let mut buffers = self.buffers.lock();
        let layers = Layers { buffered: buffers.of(group), stored: buffers.stored(&self.db) };
        let shared = Arc::new(Mutex::new(Arc::new(layers)));
        let Buffers { active, frozen, .. } = &mut *buffers;
        if let Some(newest) = active.get_mut(&group).or(frozen.get_mut(&group)) {
            newest.snapshots.retain(|snapshot| snapshot.strong_count() > 0);
            newest.snapshots.push(Arc::downgrade(&shared));
        }
        shared
    }

    /// Has the thread drain the buffers, however small they are.
    pub fn drain_soon(&self) {
        // Fails only while the database is closed.
        let _ = self.requests.send(DrainRequest::Drain(0));
    }

    /// Writes all buffered rows to RocksDB.
    pub fn drain(&self) -> Result<(), Fault> {
        self.drain_above(0)
    }

    /// Writes all buffered rows to RocksDB, if they take more than `bytes`.
    fn drain_above(&self, bytes: usize) -> Result<(), Fault> {
        let _draining = self.draining.lock();
        self.db.check()?;
        let buffers = self.buffers.lock();
        if !buffers.frozen.is_empty() {
            let text = "internal error: a write to the state database panicked; please report this bug";
            return Err(self.db.fail(Fault::new(text)));
        }
        if buffers.bytes > bytes {
            self.write_active(buffers)?;
            self.release_frozen();
        }
        Ok(())
    }

    /// Freezes the active buffers and writes them.
    fn write_active(&self, mut buffers: MutexGuard<Buffers>) -> Result<(), Fault> {
        buffers.frozen = std::mem::take(&mut buffers.active);
        let bytes = std::mem::take(&mut buffers.bytes);
        buffers.drained_bytes = buffers.drained_bytes.saturating_add(bytes);
        let frozen = buffers
            .frozen
            .values()
            .map(|buffer| (buffer.place.clone(), buffer.generation, buffer.rows.clone()));
        let frozen = Vec::from_iter(frozen);
        drop(buffers);
        let mut changes = self.db.changes_sized(&FAMILIES, bytes)?;
        let mut key = Vec::new();
        for (_, generation, rows) in &frozen {
            rows.visit_sorted(|table, row, value| {
                generation.set_key(&mut key, row);
                match value {
                    Some(value) => changes.put(family(table), &key, value),
                    None => changes.delete(family(table), &key),
                }
            });
        }
        for (place, generation, rows) in &frozen {
            place.gaps.begin_drain(*generation, rows, self.db.sequence());
        }
        self.db.write(changes, Durability::Memory)?;
        let sequence = self.db.sequence();
        frozen.iter().for_each(|(place, ..)| place.gaps.end_drain(sequence));
        Ok(())
    }

    /// Drops the frozen buffers, also from the snapshots that have all of their writes and no others.
    fn release_frozen(&self) {
        let frozen = std::mem::take(&mut self.buffers.lock().frozen);
        let stored = Arc::new(DbSnapshot::new(self.db.clone()));
        let drained = Arc::new(Layers { buffered: [None, None], stored });
        for snapshot in frozen.values().flat_map(|buffer| &buffer.snapshots).filter_map(Weak::upgrade) {
            let _former = std::mem::replace(&mut *snapshot.lock(), drained.clone());
        }
    }
}

impl Buffers {
    /// A snapshot of RocksDB's latest rows.
    fn stored(&mut self, db: &Arc<Db>) -> Arc<DbSnapshot> {
        // Read first: a snapshot that is newer than its number is never shared.
        let sequence = db.sequence();
        self.stored.1.upgrade().filter(|_| self.stored.0 == sequence).unwrap_or_else(|| {
            let stored = Arc::new(DbSnapshot::new(db.clone()));
            self.stored = (sequence, Arc::downgrade(&stored));
            stored
        })
    }

    fn of(&self, group: GroupId) -> Buffered {
        [&self.active, &self.frozen].map(|buffers| buffers.get(&group).map(|buffer| buffer.rows.snapshot()))
    }
}

impl Drop for DrainThread {
    fn drop(&mut self) {
        // Fails only if the thread panicked, which the join reports.
        let _ = self.requests.send(DrainRequest::Stop);
        if self.handle.take().is_some_and(|handle| handle.join().is_err()) {
            tracing::error!("the drain thread panicked; the next start replays the log");
        }
    }
}
