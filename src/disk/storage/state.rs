//! The state database: stores the tables of all machines on this node, and reads them through views.
//!
//! Promises: a machine's rows and its applied state ([`AppliedState`]) are written together and survive
//! together. A crash may take a machine back to an earlier applied state, from which the log is replayed, but
//! always with exactly the rows of that state. A view shows only its own machine; a snapshot view never
//! changes. Must never return data from a damaged block, and must never report an applied state as durable
//! that could still be lost.
//!
//! # How
//! Writes go to memory only (no write-ahead log): to the machine's write buffer, and from there to RocksDB's
//! memtables, thousands of rows at a time. Flushes bring them to files, atomically for all column families
//! and in the order of the writes: so a crash leaves what was there after some write.
//!
//! # Layout
//! - `packed`: the rows of a write; `buffer`: a machine's latest writes; `write_behind`: drains the buffers
//! - `view`: reads a machine's rows; `row_cache`: caches them; `generation`: their key prefixes
//! - `gaps`: skips deleted rows; `damage`: what the node does with a running database that has bad blocks
//! - `salvage`: replaces a damaged database; `salvage_space`: the room for that; `holes`: its unreadable
//!   rows; `set_aside`: its files, which `file_view` reads
//!
//! # Keys
//! The prefix of the machine's current `Generation` (8 bytes), then the table's own key.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use self::generation::{Generation, KeyPrefix, KeyPrefixes};
pub use self::packed::PackedRows;
use self::row_cache::{RowAt, RowCache, Version};
use self::view::{MachineRows, MachineView, TableScan};
use self::write_behind::{DrainThread, SharedLayers, WriteBehind};
pub use super::db::with_disk_waits;
use super::db::{Changes, Compactions, Db, DbOptions, Durability, FamilyName, IncomingFile, SortedFile};
use super::directory::DirectoryLock;
use super::space::DiskSpace;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index};
use crate::machine::batch::AppliedState;
use crate::machine::prefixes;
use crate::machine::view::{Direction, Span, Table, View};
use crate::memory;

mod buffer;
mod damage;
pub(super) mod file_view;
mod gaps;
mod generation;
pub mod holes;
mod packed;
mod row_cache;
pub mod salvage;
pub mod salvage_space;
pub mod set_aside;
mod view;
mod write_behind;

/// The column families: one for each table, in the order of `Table::ALL`, and one for the machines' key
/// prefixes. Part of the stored format.
const FAMILIES: [FamilyName; 5] =
    [FamilyName("head"), FamilyName("store"), FamilyName("events"), FamilyName::LEASES, generation::FAMILY];

/// Key in `Table::Head` that exists only while all rows of a machine are being replaced.
const REPLACING_KEY: &[u8] = prefixes::REPLACING;

/// Key in `Table::Head` that exists while a machine's state on this node is not trustworthy; its
/// value is the reason. It disappears with the rows when they are replaced or dropped.
const HALTED_KEY: &[u8] = prefixes::HALTED;

/// Files of replaced rows that are dropped in one call.
const FILES_DROPPED: usize = 2;

/// The write buffers are drained when they have one part in this many of the memory for memtables.
const DRAIN_SHARE: usize = 8;

/// Rows in memory take at most one part in this many of the disk's size, or else the minimum.
const FLUSH_SHARE: u64 = 128;
const FLUSH_BYTES_MIN: usize = 1 << 20;
/// They exceed the usual size only up to one part in this many of the free space at the start.
const FREE_SHARE: u64 = 16;

/// Memory and file limits of the state database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSizes {
    /// Memory for rows that are not in files yet, for all machines together. Up to half as much again holds
    /// the latest writes. Allocated on demand, and at most a 128th of the disk's size.
    pub write_buffer_bytes: usize,
    /// Cache for blocks of files. As much again caches those of sessions, idempotency keys and other rows of
    /// the host, and half as much caches single rows. Allocated on demand.
    pub block_cache_bytes: usize,
    /// Files kept open, with their filters and indexes in memory. If there are more, reads open files.
    pub open_files_max: i32,
}

impl Default for StateSizes {
    fn default() -> StateSizes {
        StateSizes { write_buffer_bytes: 32 << 20, block_cache_bytes: 32 << 20, open_files_max: 512 }
    }
}

impl StateSizes {
    /// Lowers the memory for rows on a disk of a few gigabytes. A flush writes it as whole files, and both a
    /// compaction and a salvage need room for several of those.
    fn fitted_to(self, directory: &Path) -> StateSizes {
        let Some(disk) = directory.ancestors().find_map(DiskSpace::of) else { return self };
        let usual_bytes = StateSizes::default().write_buffer_bytes as u64;
        let bytes_max = (disk.total_bytes / FLUSH_SHARE).min(usual_bytes.max(disk.free_bytes / FREE_SHARE));
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX).max(FLUSH_BYTES_MIN);
        StateSizes { write_buffer_bytes: self.write_buffer_bytes.min(bytes_max), ..self }
    }
}

/// The memory of the state's caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheSizes {
    /// For the blocks with the rows of guests, and for those with sessions, idempotency keys and undo rows.
    pub block_bytes: usize,
    pub host_block_bytes: usize,
    /// For single rows.
    pub row_bytes: usize,
}

/// The state of all machines on this node.
pub struct StateDb {
    db: Arc<Db>,
    buffers: Arc<WriteBehind>,
    _drain_thread: DrainThread,
    write_buffer_bytes: usize,
    cache: Arc<RowCache>,
    progress: Mutex<Progress>,
    places: Mutex<KeyPrefixes>,
    /// Held during a flush, so that `progress` is updated in the order of the flushes.
    flushing: Mutex<()>,
    /// Held while rows are dropped: a dropped group may be created again with the same key prefix.
    dropping: Mutex<()>,
}

/// The applied index of each machine.
#[derive(Default)]
struct Progress {
    /// As written to memory, of the machines with writes that no flush has reported.
    unflushed: BTreeMap<GroupId, Index>,
    /// As known to be in files.
    durable: BTreeMap<GroupId, Index>,
}

/// A consistent snapshot of one machine. Cheap to take; its rows stay on disk as long as it exists.
#[derive(Clone)]
pub struct StateSnapshot {
    layers: Arc<SharedLayers>,
    generation: Arc<Generation>,
    version: Version,
    rows: MachineRows,
}

/// Called with each row of a machine; an error ends the scan.
pub type RowVisitor<'a> = dyn FnMut(Table, &[u8], &[u8]) -> Result<(), Fault> + 'a;

/// The state of all machines as read at startup.
#[derive(Debug, Default)]
pub struct Opened {
    /// The applied state of each machine; all of it is durable.
    pub heads: BTreeMap<GroupId, AppliedState>,
    /// Machines whose rows were being replaced when the node stopped, with the index of the snapshot used for
    /// it. They have no applied state and no rows: install that snapshot again.
    pub interrupted: BTreeMap<GroupId, Index>,
    /// Machines whose state is not trustworthy, with the recorded reason.
    pub halted: BTreeMap<GroupId, Vec<u8>>,
}

impl StateDb {
    /// Opens the state in `directory`, and creates it if it does not exist. Rows of an interrupted
    /// replacement are dropped.
    pub fn open(directory: &Path, sizes: StateSizes) -> Result<(StateDb, Opened), Error> {
        StateDb::open_with(directory, sizes, Compactions::On)
    }

    fn open_with(
        directory: &Path,
        sizes: StateSizes,
        compactions: Compactions,
    ) -> Result<(StateDb, Opened), Error> {
        if !directory.exists() {
            salvage::settle(directory)?;
        }
        if salvage::is_interrupted(directory)? {
            return Err(Error::FailedPrecondition(format!(
                "the salvage of {} was interrupted: start the node, which completes it",
                directory.display()
            )));
        }
        let sizes = sizes.fitted_to(directory);
        let StateSizes { write_buffer_bytes, block_cache_bytes, .. } = sizes;
        let db = Arc::new(open_db(directory, sizes, compactions)?);
        let places = KeyPrefixes::read(&db)?;
        let opened = read_heads(&db, &places)?;
        let durable: BTreeMap<_, _> =
            opened.heads.iter().map(|(&group, applied_state)| (group, applied_state.index)).collect();
        let (buffers, _drain_thread) = WriteBehind::start(db.clone(), write_buffer_bytes / DRAIN_SHARE)?;
        let state = StateDb {
            db,
            buffers,
            _drain_thread,
            write_buffer_bytes,
            cache: Arc::new(RowCache::new(block_cache_bytes / 2, crate::time::seed())),
            progress: Mutex::new(Progress { unflushed: BTreeMap::new(), durable }),
            places: Mutex::new(places),
            flushing: Mutex::new(()),
            dropping: Mutex::new(()),
        };
        for (&group, &index) in &opened.interrupted {
            let next = state.places.lock().next(group)?;
            state.begin_replacing(next, index)?;
        }
        Ok((state, opened))
    }

    /// Keeps the data directory locked until the last view is dropped.
    pub fn hold(&self, hold: DirectoryLock) {
        self.db.hold(hold);
    }

    /// Changes the sizes of the caches, and frees the excess.
    pub fn resize_caches(&self, sizes: CacheSizes) {
        self.db.resize_caches(sizes.block_bytes, sizes.host_block_bytes);
        self.cache.resize(sizes.row_bytes);
    }

    /// Has the metrics show the memory of the caches and buffers.
    pub fn register_memory(self: &Arc<Self>) {
        memory::register_part("blocks", self, |state| state.db.cached_bytes().0);
        memory::register_part("host_blocks", self, |state| state.db.cached_bytes().1);
        memory::register_part("rows", self, |state| state.cache.bytes());
        memory::register_part("file_indexes", self, |state| state.db.index_bytes(&FAMILIES));
        memory::register_part("state_buffers", self, |state| {
            state.db.buffered_bytes(&FAMILIES) + state.buffers.bytes()
        });
    }

    /// A view of a machine's latest rows, which shows later writes, too: for the thread that writes them.
    pub fn view(&self, group: GroupId) -> Arc<dyn View> {
        Arc::new(MachineView::Latest(self.rows(group)))
    }

    /// A view of a machine's rows as they are now. Later writes do not change it.
    pub fn snapshot_view(&self, group: GroupId) -> Arc<dyn View> {
        Arc::new(MachineView::Pinned(self.snapshot(group)))
    }

    /// Takes a snapshot of a machine.
    pub fn snapshot(&self, group: GroupId) -> StateSnapshot {
        self.rows(group).snapshot()
    }

    /// Writes the effects of one batch and the applied state after it, all or nothing. Durable after the next
    /// [`flush`](Self::flush).
    pub fn write<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        group: GroupId,
        writes: impl IntoIterator<Item = (Table, K, Option<V>)>,
        applied_state: &AppliedState,
    ) -> Result<(), Fault> {
        let writes = Vec::from_iter(writes);
        let rows =
            writes.iter().map(|(table, key, value)| (*table, key.as_ref(), value.as_ref().map(V::as_ref)));
        self.write_packed(group, Arc::new(PackedRows::new(rows)), applied_state)
    }

    /// Whether a small write would not have to wait for RocksDB.
    pub fn has_room(&self) -> bool {
        self.buffers.has_room()
    }

    /// The same as [`write`](Self::write), without a copy of the rows.
    pub fn write_packed(
        &self,
        group: GroupId,
        rows: Arc<PackedRows>,
        applied_state: &AppliedState,
    ) -> Result<(), Fault> {
        // The log is cut at the index that a flush finds.
        let index = applied_state.index;
        let former = self.progress.lock().unflushed.get(&group).copied();
        assert!(former <= Some(index), "the state of group {group} falls from index {former:?} to {index}");

        self.buffers.make_room(rows.size_bytes())?;
        let encoded = applied_state.encode();
        let head_row = PackedRows::new(std::iter::once((Table::Head, AppliedState::KEY, Some(&*encoded))));
        let place = self.place(group);
        let mut version = place.version.write();
        version.writes += 1;
        let generation = place.now();
        let mut key = Vec::with_capacity(64);
        for (table, row, value) in rows.iter().filter(|(table, row, _)| RowCache::covers(*table, row)) {
            generation.set_key(&mut key, row);
            self.cache.update(RowAt { table, key: &key, version: *version }, value);
        }
        self.buffers.push(&place, generation, [rows, Arc::new(head_row)]);

        self.progress.lock().unflushed.insert(group, applied_state.index);
        Ok(())
    }

    /// Removes the rows of a machine's table before `end`, which the machine no longer needs. They may
    /// reappear after a crash.
    pub fn remove_before(&self, group: GroupId, table: Table, end: &[u8]) -> Result<(), Fault> {
        let generation = self.place(group).now();
        let mut changes = self.db.changes(&FAMILIES)?;
        self.db.delete_range(&mut changes, family(table), generation.start(), &generation.key(end));
        let write = || self.write_unbuffered(changes);
        if RowCache::covers(table, &[]) { self.place(group).change_uncached(write) } else { write() }
    }

    /// Flushes everything written before the call, and returns the index up to which each machine is now
    /// durable. The log may be truncated up to there and no further.
    pub fn flush(&self) -> Result<BTreeMap<GroupId, Index>, Fault> {
        self.flush_changed()?;
        Ok(self.progress.lock().durable.clone())
    }

    /// The same, but returns only the machines that were written since the last flush.
    pub fn flush_changed(&self) -> Result<BTreeMap<GroupId, Index>, Fault> {
        self.flush_locked(&self.flushing.lock())
    }

    fn flush_locked(&self, _flushing: &MutexGuard<()>) -> Result<BTreeMap<GroupId, Index>, Fault> {
        // Read before the flush begins, which may or may not include later writes.
        let mut flushed = self.progress.lock().unflushed.clone();
        self.buffers.drain()?;
        self.db.flush(&FAMILIES)?;
        let Progress { unflushed, durable } = &mut *self.progress.lock();
        // Without machines that were dropped or replaced during the flush.
        flushed.retain(|group, index| unflushed.get(group) >= Some(index));
        unflushed.retain(|group, index| flushed.get(group) != Some(index));
        durable.extend(&flushed);
        Ok(flushed)
    }

    /// Makes a machine's writes durable. Callers that wait for each other share a flush.
    pub(super) fn flush_group(&self, group: GroupId) -> Result<(), Fault> {
        let flushing = self.flushing.lock();
        let is_unflushed = self.progress.lock().unflushed.contains_key(&group);
        if is_unflushed { self.flush_locked(&flushing).map(drop) } else { self.db.check() }
    }

    /// Whether the database has any row of a machine. Each write includes one in [`Table::Head`].
    pub(super) fn has_rows(&self, group: GroupId) -> Result<bool, Fault> {
        let (all, mut is_found) = (Span { start: &[], end: None }, false);
        self.view(group).scan(Table::Head, all, Direction::Forward, &mut |_, _| {
            is_found = true;
            ControlFlow::Break(())
        })?;
        Ok(is_found)
    }

    /// The index up to which `group` is known to be durable. Log entries after it must be kept.
    pub fn durable(&self, group: GroupId) -> Index {
        self.progress.lock().durable.get(&group).copied().unwrap_or_default()
    }

    /// Removes all rows of a machine. Durable after the next flush: when a node starts again, it must drop
    /// the groups that are not in its catalog once more.
    pub fn drop_group(&self, group: GroupId) -> Result<(), Fault> {
        let _dropping = self.dropping.lock();
        let mut changes = self.db.changes(&FAMILIES)?;
        self.place(group).change_uncached(|| {
            // First, because a buffer has rows of only one generation.
            self.buffers.drain()?;
            let generations = self.places.lock().drop_group(group, &mut changes);
            for generation in generations {
                delete_rows(&self.db, &mut changes, &generation);
            }
            self.forget_progress(group);
            self.db.write(changes, Durability::Memory)
        })
    }

    /// Prepares to replace all rows of a machine with those of the snapshot at `index`. Until
    /// [`Replacement::finish`], nothing changes.
    pub fn replace(&self, group: GroupId, index: Index) -> Result<Replacement<'_>, Fault> {
        self.db.check()?;
        let generation = self.places.lock().next(group)?;
        Ok(Replacement {
            state: self,
            index,
            generation,
            file_bytes: self.db.new_file_bytes(),
            file: None,
            complete: BTreeMap::new(),
            key: Vec::new(),
        })
    }

    /// Drops replaced rows that have no readers left. Each call drops only a few files, because the disk
    /// delays other writes while it frees space. Returns whether there may be more.
    pub fn drop_replaced(&self) -> Result<bool, Fault> {
        let _dropping = self.dropping.lock();
        let Some(generation) = self.places.lock().take_unused() else { return Ok(false) };
        let (start, end) = (generation.start(), &generation.key(&[0xff; 16]));
        if self.db.drop_some_files(start, end, FILES_DROPPED)? {
            return Ok(true);
        }
        // The remaining rows are in memory, or in files together with other rows.
        let mut changes = self.db.changes(&FAMILIES)?;
        delete_rows(&self.db, &mut changes, &generation);
        generation::note_dropped(&mut changes, &generation);
        self.db.write(changes, Durability::Memory)?;
        self.places.lock().forget_former(&generation);
        Ok(true)
    }

    /// Frees the space of rows whose deletion was flushed, unless a snapshot view still has them. Blocks.
    pub fn compact_deleted(&self) -> Result<(), Fault> {
        // Events first: they are deleted in whole ranges, which frees space without needing any.
        let tables = [Table::Events, Table::Store, Table::Leases];
        tables.into_iter().try_for_each(|table| self.db.compact_deleted(family(table)))
    }

    /// The tables in which flushed deletions probably hold enough space to pay for a compaction.
    pub fn wasteful_tables(&self) -> Result<Vec<Table>, Fault> {
        let wasteful = |table| self.db.is_wasteful(family(table)).map(|is| is.then_some(table)).transpose();
        Table::ALL.into_iter().filter_map(wasteful).collect()
    }

    /// Finds the space of the ranges that were deleted before this database was opened. Blocks.
    pub fn recount_deleted(&self) -> Result<(), Fault> {
        Table::ALL.into_iter().try_for_each(|table| self.db.recount_deleted(family(table)))
    }

    /// Like [`compact_deleted`](Self::compact_deleted), for one table.
    pub fn compact_table(&self, table: Table) -> Result<(), Fault> {
        self.db.compact_deleted(family(table))
    }

    /// Makes writes wait for compactions sooner while the disk is short of space.
    pub fn limit_backlog(&self, is_short: bool) -> Result<(), Fault> {
        FAMILIES.into_iter().try_for_each(|family| self.db.limit_backlog(family, is_short))
    }

    /// Runs only as many compactions at a time as the disk has room for. `threads` is their present number,
    /// or 0 at first.
    pub fn fit_compactions(&self, threads: &mut i32) -> Result<(), Fault> {
        let fitting = self.db.fitting_threads(self.free_bytes().unwrap_or(u64::MAX));
        if std::mem::replace(threads, fitting) == fitting {
            Ok(())
        } else {
            self.db.set_compaction_threads(fitting)
        }
    }

    /// The memory for rows beyond the usual size, once the node has written enough to need it. A start on a
    /// full disk must be able to flush these rows too.
    pub fn extra_buffer_bytes(&self) -> usize {
        let usual_bytes = StateSizes::default().write_buffer_bytes;
        let is_needed = self.buffers.written_bytes() > usual_bytes / 2;
        if is_needed { self.write_buffer_bytes.saturating_sub(usual_bytes) } else { 0 }
    }

    /// Ends running compactions, after the last write.
    pub fn end_compactions(&self) {
        // A failure has stopped the database, and the next start replays the log.
        let _ = self.buffers.drain();
        self.db.end_compactions();
    }

    /// Estimates the bytes that a machine's flushed rows take on the disk.
    pub fn file_bytes(&self, group: GroupId) -> u64 {
        let generation = self.place(group).now();
        let of = |table| self.db.file_bytes(family(table), generation.start(), &generation.end());
        Table::ALL.into_iter().map(of).sum()
    }

    /// Free space on the disk, if it can be determined.
    pub fn free_bytes(&self) -> Option<u64> {
        self.db.free_bytes()
    }

    /// Records durably that a machine's state is not trustworthy, and replaces an earlier `note`. Until the
    /// rows are replaced, each start returns the note in [`Opened::halted`].
    pub fn note_halted(&self, group: GroupId, note: &[u8]) -> Result<(), Fault> {
        let generation = self.place(group).now();
        let mut changes = self.db.changes(&FAMILIES)?;
        changes.put(family(Table::Head), &generation.key(HALTED_KEY), note);
        self.write_unbuffered(changes)?;
        self.flush_changed().map(drop)
    }

    /// Reverts [`note_halted`](Self::note_halted), durably.
    pub fn forget_halted(&self, group: GroupId) -> Result<(), Fault> {
        let mut changes = self.db.changes(&FAMILIES)?;
        changes.delete(family(Table::Head), &self.place(group).now().key(HALTED_KEY));
        self.write_unbuffered(changes)?;
        self.flush_changed().map(drop)
    }

    /// The note of [`note_halted`](Self::note_halted), if the machine's state is not trustworthy.
    pub fn halted_note(&self, group: GroupId) -> Result<Option<Vec<u8>>, Fault> {
        self.view(group).get(Table::Head, HALTED_KEY)
    }

    /// The failure that stopped the database, if one did.
    pub fn failure(&self) -> Option<Fault> {
        self.db.failure()
    }

    fn rows(&self, group: GroupId) -> MachineRows {
        MachineRows { buffers: self.buffers.clone(), place: self.place(group), cache: self.cache.clone() }
    }

    fn place(&self, group: GroupId) -> Arc<KeyPrefix> {
        self.places.lock().of(group)
    }

    /// Gives a machine a new generation, whose only row is [`REPLACING_KEY`]. That row is durable when this
    /// returns: the files ingested next are durable at once, and a crash must not leave them without it.
    fn begin_replacing(&self, next: Generation, index: Index) -> Result<(), Fault> {
        let group = next.group();
        let place = self.place(group);
        let former = {
            // Locked, so that nobody begins to read the machine meanwhile.
            let mut version = place.version.write();
            version.epoch += 1;
            // First, because a buffer has rows of only one generation.
            self.buffers.drain()?;
            let mut now = place.generation.write();
            let mut changes = self.db.changes(&FAMILIES)?;
            generation::note_next(&mut changes, &now, &next);
            changes.put(family(Table::Head), &next.key(REPLACING_KEY), &index.0.to_be_bytes());
            self.forget_progress(group);
            self.db.write(changes, Durability::Memory)?;
            std::mem::replace(&mut *now, Arc::new(next))
        };
        // Held until the flush is done, so that the former rows are not dropped before: a crash could still
        // make them current again.
        self.places.lock().add_former(former.clone());
        self.flush_changed()?;
        drop(former);
        Ok(())
    }

    /// Writes `changes` to RocksDB, after all writes so far.
    fn write_unbuffered(&self, changes: Changes) -> Result<(), Fault> {
        self.buffers.drain()?;
        self.db.write(changes, Durability::Memory)
    }

    fn forget_progress(&self, group: GroupId) {
        let mut progress = self.progress.lock();
        progress.unflushed.remove(&group);
        progress.durable.remove(&group);
    }
}

/// A replacement of all rows of a machine. Nothing has changed if it is dropped before
/// [`finish`](Replacement::finish).
pub struct Replacement<'a> {
    state: &'a StateDb,
    index: Index,
    generation: Generation,
    /// The approximate size of each file.
    file_bytes: u64,
    /// The file for the next rows, and their table.
    file: Option<(Table, SortedFile<'a>)>,
    /// The complete files of each table.
    complete: BTreeMap<Table, Vec<IncomingFile>>,
    key: Vec<u8>,
}

impl Replacement<'_> {
    /// Adds a row. Rows must come in the order of the tables, and of the keys in each table.
    pub fn put(&mut self, table: Table, row: &[u8], value: &[u8]) -> Result<(), Fault> {
        if self.file.as_ref().is_some_and(|(of, file)| *of != table || file.size_bytes() >= self.file_bytes) {
            self.complete_file()?;
        }
        let (_, file) = match &mut self.file {
            Some(file) => file,
            none => none.insert((table, self.state.db.sorted_file(family(table))?)),
        };
        self.generation.set_key(&mut self.key, row);
        file.put(&self.key, value)
    }

    /// Replaces the rows, durably, so that the log may begin after the machine's new `applied_state`.
    /// Existing snapshot views do not change. After a crash meanwhile, the machine has no applied state.
    pub fn finish(mut self, applied_state: &AppliedState) -> Result<(), Fault> {
        self.replace_rows()?;
        let mut changes = self.state.db.changes(&FAMILIES)?;
        changes.delete(family(Table::Head), &self.generation.key(REPLACING_KEY));
        changes.put(family(Table::Head), &self.generation.key(AppliedState::KEY), &applied_state.encode());
        self.state.write_unbuffered(changes)?;
        self.state.progress.lock().unflushed.insert(self.generation.group(), applied_state.index);
        self.state.flush_changed().map(drop)
    }

    /// Leaves what a crash during [`finish`](Replacement::finish) can leave. For tests.
    pub fn interrupt(mut self) -> Result<(), Fault> {
        self.replace_rows()
    }

    fn replace_rows(&mut self) -> Result<(), Fault> {
        self.complete_file()?;
        self.state.begin_replacing(self.generation, self.index)?;
        let mut complete = std::mem::take(&mut self.complete).into_iter();
        let ingest = || complete.try_for_each(|(table, files)| self.state.db.ingest(family(table), &files));
        self.state.place(self.generation.group()).change_uncached(ingest)
    }

    fn complete_file(&mut self) -> Result<(), Fault> {
        if let Some((table, file)) = self.file.take() {
            self.complete.entry(table).or_default().push(file.finish()?);
        }
        Ok(())
    }
}

impl StateSnapshot {
    /// A view of the machine's tables in this snapshot.
    pub fn view(&self) -> Arc<dyn View> {
        Arc::new(MachineView::Pinned(self.clone()))
    }

    /// Visits all rows of the machine, table by table, without its applied state and without rows that
    /// concern only this replica: for a snapshot file. Does not fill the cache.
    pub fn rows(&self, visit: &mut RowVisitor) -> Result<(), Fault> {
        let mut ended = Ok(());
        for table in Table::ALL {
            let span = Span { start: &[], end: None };
            let all = TableScan { table, span, direction: Direction::Forward, cache: false };
            all.run(self, &mut |row, value| {
                if table == Table::Head && [AppliedState::KEY, HALTED_KEY].contains(&row) {
                    return ControlFlow::Continue(());
                }
                ended = visit(table, row, value);
                if ended.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            std::mem::replace(&mut ended, Ok(()))?;
        }
        Ok(())
    }
}

fn open_db(directory: &Path, sizes: StateSizes, compactions: Compactions) -> Result<Db, Error> {
    let StateSizes { write_buffer_bytes, block_cache_bytes, open_files_max } = sizes;
    let sizes = DbOptions { write_buffer_bytes, block_cache_bytes, open_files_max };
    let families = Vec::from_iter(FAMILIES.into_iter().filter(|&family| family != FamilyName::DEFAULT));
    Db::open_state(directory, &families, sizes, compactions)
}

fn family(table: Table) -> FamilyName {
    FAMILIES[table as usize]
}

fn delete_rows(db: &Db, changes: &mut Changes, generation: &Generation) {
    for table in Table::ALL {
        db.delete_range(changes, family(table), generation.start(), &generation.end());
    }
}

/// Reads the applied state of every machine.
fn read_heads(db: &Db, places: &KeyPrefixes) -> Result<Opened, Error> {
    let mut opened = Opened::default();
    let take = |key: &[u8], value: &[u8]| take_head(&mut opened, places, key, value);
    let damage = match db.load(family(Table::Head), &[0xff; 16], take) {
        Ok(None) => return Ok(opened),
        Ok(Some(problem)) => problem,
        Err(fault) => fault.to_string(),
    };
    Err(db.damaged(&damage))
}

fn take_head(opened: &mut Opened, places: &KeyPrefixes, key: &[u8], value: &[u8]) -> Result<(), String> {
    let row = key.get(8..).ok_or("a key in it has no group")?;
    let Some(group) = places.group_of(key) else { return Ok(()) };
    if row == AppliedState::KEY {
        let applied_state = AppliedState::decode(value).map_err(|fault| format!("group {group}: {fault}"))?;
        opened.heads.insert(group, applied_state);
    } else if row == REPLACING_KEY {
        let index = value.try_into().map_err(|_| format!("group {group} has an invalid `replacing` row"))?;
        opened.interrupted.insert(group, Index(u64::from_be_bytes(index)));
    } else if row == HALTED_KEY {
        opened.halted.insert(group, value.to_vec());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
