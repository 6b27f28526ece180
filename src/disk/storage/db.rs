//! The only user of RocksDB: opens the two databases with the settings that each needs, and reads, writes and
//! flushes them.
//!
//! Promises: every write is one atomic batch; a block whose checksum does not match is an error and never
//! data; after the first error, every call returns that error (fail-stop), because a database that failed
//! once may have lost acknowledged writes, and a retry can hide the loss. Only a snapshot's read of a bad
//! block fails alone. Must never retry, skip a damaged record, or return data from a database that failed.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, DBRecoveryMode, Env, ErrorKind, FlushOptions, ReadOptions,
    WriteBatch, WriteOptions,
};

use self::options::{
    BlockCaches, FamilyOptions, compaction_threads, flush_threads, leases_options, log_options, state_options,
};
use super::atomic_file::io_fault;
use super::directory::DirectoryLock;
use super::manifest;
use super::space::DiskSpace;
use crate::error::{Error, Fault, REPAIR};
use crate::machine::view::{Direction, Visitor};
use crate::priority::{lengthen_slices_of, threads_give_way};
use crate::storage::damage::{DamageRecord, NEXT_START, READ_ALONE, is_damage, is_read_error};

/// The most files of the write-ahead log that the log database keeps for reuse.
pub(super) const RECYCLED_FILES_MAX: usize = 4;
pub use crate::storage::db::disk_waits::with_disk_waits;
pub use crate::storage::db::files::{FileError, FileReader, TableFile};
pub use crate::storage::db::sst::{IncomingFile, SortedFile};

mod compaction;
mod disk_waits;
mod files;
mod memory_use;
mod options;
mod sst;
#[cfg(test)]
mod tests;

/// All databases of the process share RocksDB's threads. The log gets one more of each kind, so that it
/// need not wait while the state is compacted.
const LOG_THREADS: i32 = 1;

/// A column family, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FamilyName(pub &'static str);

impl FamilyName {
    /// The family that every RocksDB database has; the only one of the log database.
    pub const DEFAULT: FamilyName = FamilyName("default");
    /// The family of `Table::Leases`, which has the idempotency keys.
    pub const LEASES: FamilyName = FamilyName("leases");
}

/// How durable a write must be before it counts as done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// In memory only, until the next flush: for data that the log can replay.
    Memory,
    /// In the operating system's cache: survives this process, not the computer.
    Buffered,
    /// On the disk.
    Synced,
}

/// Memory and file limits of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DbOptions {
    /// Memory for rows that are not in files yet, over all column families. Allocated on demand.
    pub write_buffer_bytes: usize,
    /// Cache for blocks of files. Allocated on demand. Does not include indexes and filters.
    pub block_cache_bytes: usize,
    /// Files kept open, each with its indexes and filters in memory.
    pub open_files_max: i32,
}

/// Whether a database rewrites its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compactions {
    On,
    /// For a database that must run with a bad block, at which a compaction would stop it. Reads of the
    /// latest rows then fail alone, too.
    Off,
}

/// How far a scan over everything reads ahead in each file. RocksDB's own limit is a quarter of that.
const READAHEAD_BYTES: usize = 1 << 20;

/// A RocksDB database that stops at its first failure.
pub struct Db {
    /// For errors: `log` or `state`.
    name: &'static str,
    path: PathBuf,
    /// The first failure. Once set, no call reaches the database again.
    failed: OnceLock<Fault>,
    /// The last read that has failed alone.
    bad_read: Mutex<Option<String>>,
    compactions: Compactions,
    /// Held while files are dropped without a compaction.
    dropping_files: Mutex<()>,
    /// The bytes of each family that deleted ranges cover, until a compaction has freed them.
    deleted_bytes: Mutex<HashMap<FamilyName, u64>>,
    /// Options for reading the latest rows. Created once, because RocksDB allocates memory for each.
    latest: ReadOptions,
    /// The options it was opened with, which files to be ingested need, too.
    options: FamilyOptions,
    /// Number of files begun for ingestion. Names the next one.
    sorted_files: AtomicU64,
    db: DB,
    /// Dropped last: no other process may open the directory before this database is closed.
    hold: OnceLock<DirectoryLock>,
}

/// A batch of changes that are applied together or not at all.
pub struct Changes<'a> {
    batch: WriteBatch,
    /// A handful at most: a linear search is faster than a hash table.
    families: Vec<(FamilyName, &'a ColumnFamily)>,
}

/// A consistent snapshot of the database. While it exists, the database stays open and keeps the snapshot's
/// rows.
pub struct DbSnapshot {
    // Fields are dropped in this order: the options that point at the snapshot, the snapshot, the database.
    read: ReadOptions,
    snapshot: rocksdb::Snapshot<'static>,
    db: Arc<Db>,
}

/// A scan over a range of keys in one column family.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    /// The family.
    pub family: FamilyName,
    /// The first key of the range.
    pub start: &'a [u8],
    /// The first key after the range.
    pub end: &'a [u8],
    /// The order of the visits.
    pub direction: Direction,
    /// Whether blocks that are read go into the cache. A scan over everything would only displace others.
    pub cache: bool,
}

/// A database opened read-only, to inspect it before it is opened for writing.
pub struct ReadOnlyDb {
    db: DB,
}

impl Db {
    /// Opens the log database, and creates it if it does not exist.
    ///
    /// Its write-ahead log is replayed up to the first invalid record: after a power failure, that is the
    /// write that was in progress. The caller must check with [`ReadOnlyDb`] beforehand that no acknowledged
    /// write is lost.
    pub fn open_log(path: &Path, sizes: DbOptions) -> Result<Db, Error> {
        Db::open("log", path, log_options(sizes).into(), &[])
    }

    /// Opens the state database with `families`, and creates those that do not exist.
    pub fn open_state(
        path: &Path,
        families: &[FamilyName],
        sizes: DbOptions,
        compactions: Compactions,
    ) -> Result<Db, Error> {
        manifest::restore_pointer(path).map_err(|e| io_fault("mending", path, &e))?;
        let caches = BlockCaches::new(sizes.block_cache_bytes);
        let mut options = state_options(sizes, &caches).map_err(|e| open_error("state", path, &e))?;
        compaction::fit_to_disk(&mut options, path);
        options.set_disable_auto_compactions(compactions == Compactions::Off);
        let leases = Some(leases_options(&options, &caches));
        let db = Db::open(
            "state",
            path,
            FamilyOptions { common: options, leases, caches: Some(caches) },
            families,
        );
        if let Err(why) = &db
            && let problem = why.to_string()
            && (matches!(why, Error::Damaged(_)) || is_read_error(&problem))
        {
            DamageRecord::of(path).write(problem.trim_end_matches(REPAIR).trim_end())?;
        }
        let db = Db { compactions, ..db? };
        let failed = |e| Fault::new(format!("preparing {} failed: {e}", db.describe()));
        sst::prepare(path).map_err(failed)?;
        // Reads and writes take precedence over compaction. If it cannot keep up, RocksDB delays writes.
        threads_give_way("rocksdb:low");
        lengthen_slices_of("rocksdb:high");
        Ok(db)
    }

    /// Opens a database with the default column family and `families`.
    fn open(
        name: &'static str,
        path: &Path,
        options: FamilyOptions,
        families: &[FamilyName],
    ) -> Result<Db, Error> {
        check_list(name, path)?;
        let mut threads = Env::new().map_err(|e| open_error(name, path, &e))?;
        threads.set_background_threads(compaction_threads() + LOG_THREADS);
        threads.set_high_priority_background_threads(flush_threads() + LOG_THREADS);
        let families = std::iter::once(FamilyName::DEFAULT).chain(families.iter().copied());
        let families =
            families.map(|family| ColumnFamilyDescriptor::new(family.0, options.of(family).clone()));
        let db = DB::open_cf_descriptors(&options.common, path, families)
            .map_err(|e| open_error(name, path, &e))?;
        Ok(Db {
            name,
            path: path.to_owned(),
            failed: OnceLock::new(),
            bad_read: Mutex::default(),
            compactions: Compactions::On,
            dropping_files: Mutex::default(),
            deleted_bytes: Mutex::default(),
            latest: ReadOptions::default(),
            options,
            sorted_files: AtomicU64::new(0),
            db,
            hold: OnceLock::new(),
        })
    }

    /// Keeps the data directory locked until the last reader of the database is dropped.
    pub fn hold(&self, hold: DirectoryLock) {
        self.hold.get_or_init(|| hold);
    }

    /// Changes the sizes of the state's caches: that of all families but [`FamilyName::LEASES`], and that
    /// family's. Frees the excess at once.
    pub fn resize_caches(&self, common_bytes: usize, leases_bytes: usize) {
        if let Some(BlockCaches { mut common, mut leases }) = self.options.caches.clone() {
            common.set_capacity(common_bytes);
            leases.set_capacity(leases_bytes);
        }
    }

    pub fn compactions(&self) -> Compactions {
        self.compactions
    }

    /// Its directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Describes the database by name and path, for errors.
    pub fn describe(&self) -> String {
        format!("the {} database in {}", self.name, self.path.display())
    }

    /// The error for rows that are not as they were written.
    pub fn damaged(&self, problem: &str) -> Error {
        if is_read_error(problem) {
            return Fault::new(problem).into();
        }
        Error::Damaged(format!("{} is damaged: {problem}. {REPAIR}", self.describe()))
    }

    /// The failure that stopped the database, if one did.
    pub fn failure(&self) -> Option<Fault> {
        self.failed.get().cloned()
    }

    /// Stops the database permanently: every later call returns `fault`, or an earlier one if there is one.
    pub fn fail(&self, fault: Fault) -> Fault {
        self.failed.get_or_init(|| fault).clone()
    }

    /// Creates an empty batch for changes to `families`.
    pub fn changes(&self, families: &[FamilyName]) -> Result<Changes<'_>, Fault> {
        self.changes_sized(families, 0)
    }

    /// Creates an empty batch with room for about `bytes` of changes to `families`.
    pub fn changes_sized(&self, families: &[FamilyName], bytes: usize) -> Result<Changes<'_>, Fault> {
        let families = families.iter().map(|&family| Ok((family, self.family(family)?)));
        let families = families.collect::<Result<_, Fault>>()?;
        Ok(Changes { batch: WriteBatch::with_capacity_bytes(bytes), families })
    }

    /// Applies `changes`, all or none, and returns when they are as durable as requested.
    pub fn write(&self, changes: Changes, durability: Durability) -> Result<(), Fault> {
        self.begin_call()?;
        let mut options = WriteOptions::default();
        options.disable_wal(durability == Durability::Memory);
        options.set_sync(durability == Durability::Synced);
        self.db.write_opt(changes.batch, &options).map_err(|e| self.stop("writing", &e))
    }

    /// The number of changes ever written. After a synced write: how many are on the disk.
    pub fn sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Writes everything so far to files on the disk, atomically for all `families`.
    pub fn flush(&self, families: &[FamilyName]) -> Result<(), Fault> {
        self.check()?;
        let handles = families.iter().map(|&f| self.family(f)).collect::<Result<Vec<_>, _>>()?;
        let handles: Vec<&&ColumnFamily> = handles.iter().collect();
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db.flush_cfs_opt(&handles, &options).map_err(|e| self.stop("flushing", &e))
    }

    /// Free space on the disk; `None` if it cannot be determined.
    pub fn free_bytes(&self) -> Option<u64> {
        DiskSpace::of(&self.path).map(|space| space.free_bytes)
    }

    /// Pads the write-ahead log with this many zeros, which are not synced.
    pub fn pad_log(&self, bytes: usize) -> Result<(), Fault> {
        self.check()?;
        let mut batch = WriteBatch::default();
        batch.put_log_data(vec![0; bytes]);
        // A flush without any row would not switch to the next log file. No row has this key.
        batch.delete([]);
        self.db.write(batch).map_err(|e| self.stop("writing", &e))
    }

    /// The latest value of `key`.
    pub fn get(&self, family: FamilyName, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.get_with(family, key, &self.latest).map_err(|fault| self.stop_after_read(fault))
    }

    /// The latest values of keys that are in ascending order.
    pub fn get_sorted<'k>(
        &self,
        family: FamilyName,
        keys: impl Iterator<Item = &'k Vec<u8>>,
    ) -> Result<Vec<Option<Vec<u8>>>, Fault> {
        self.begin_call()?;
        let family = self.family(family)?;
        let found =
            disk_waits::timed_many(|| self.db.batched_multi_get_cf_opt(family, keys, true, &self.latest));
        let values = found.into_iter().map(|row| row.map(|row| row.map(|value| value.to_vec())));
        values.collect::<Result<_, _>>().map_err(|why| self.stop_after_read(self.fail_read(&why)))
    }

    /// Visits the rows of `scan` in their latest version.
    pub fn scan(&self, scan: Scan, visit: &mut Visitor) -> Result<(), Fault> {
        self.scan_with(scan, ReadOptions::default(), visit)
            .map(drop)
            .map_err(|fault| self.stop_after_read(fault))
    }

    /// Passes the rows before `end` to `take`, without filling the cache. Stops at the first row that `take`
    /// refuses, and returns what is wrong with it.
    pub fn load(
        &self,
        family: FamilyName,
        end: &[u8],
        mut take: impl FnMut(&[u8], &[u8]) -> Result<(), String>,
    ) -> Result<Option<String>, Fault> {
        let all = Scan { family, start: &[], end, direction: Direction::Forward, cache: false };
        let mut problem = None;
        self.scan(all, &mut |key, value| {
            problem = take(key, value).err();
            if problem.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(problem)
    }

    fn get_with(
        &self,
        family: FamilyName,
        key: &[u8],
        options: &ReadOptions,
    ) -> Result<Option<Vec<u8>>, Fault> {
        self.begin_call()?;
        let family = self.family(family)?;
        let found = disk_waits::timed(|| self.db.get_pinned_cf_opt(family, key, options));
        found.map(|row| row.map(|value| value.to_vec())).map_err(|e| self.fail_read(&e))
    }

    /// Returns false if the scan has ended at the limit of `options` on deleted rows.
    fn scan_with(&self, scan: Scan, mut options: ReadOptions, visit: &mut Visitor) -> Result<bool, Fault> {
        self.begin_call()?;
        if scan.start >= scan.end {
            return Ok(true);
        }
        options.set_iterate_lower_bound(scan.start);
        options.set_iterate_upper_bound(scan.end);
        options.fill_cache(scan.cache);
        if !scan.cache {
            options.set_readahead_size(READAHEAD_BYTES);
        }
        let mut rows = self.db.raw_iterator_cf_opt(self.family(scan.family)?, options);
        disk_waits::timed(|| match scan.direction {
            Direction::Forward => rows.seek_to_first(),
            Direction::Backward => rows.seek_to_last(),
        });
        while let Some((key, value)) = rows.item() {
            if let ControlFlow::Break(()) = visit(key, value) {
                break;
            }
            match scan.direction {
                Direction::Forward => rows.next(),
                Direction::Backward => rows.prev(),
            }
        }
        match rows.status() {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == ErrorKind::Incomplete => Ok(false),
            Err(e) => Err(self.fail_read(&e)),
        }
    }

    fn family(&self, family: FamilyName) -> Result<&ColumnFamily, Fault> {
        let missing = || Fault::new(format!("{} has no column family {}", self.describe(), family.0));
        self.db.cf_handle(family.0).ok_or_else(missing)
    }

    /// Fails if the database has stopped.
    pub fn check(&self) -> Result<(), Fault> {
        self.failure().map_or(Ok(()), Err)
    }

    /// Like [`Db::check`], before a read or write. Turns off RocksDB's counters for the calling thread, which
    /// nothing reads. By default they count each comparison of keys.
    fn begin_call(&self) -> Result<(), Fault> {
        set_perf_stats(PerfStatsLevel::Disable);
        self.check()
    }

    /// Fails one read of the state that has met a bad block. Stops the database after any other `error`.
    fn fail_read(&self, error: &rocksdb::Error) -> Fault {
        if self.name == "log" || !is_damage(error.as_ref()) {
            return self.stop("reading", error);
        }
        let problem = format!("reading {} failed: {error}", self.describe());
        let fault = Fault::new(format!("{problem}. {READ_ALONE}"));
        *self.bad_read.lock() = Some(problem);
        fault
    }

    /// Takes the problem of the last read that has failed alone.
    pub fn take_bad_read(&self) -> Option<String> {
        self.bad_read.lock().take()
    }

    /// Stops the database if `fault` is that of a bad read of the latest rows. Without a further flush, the
    /// next start begins at an earlier index, from which it can reach that of another damaged replica.
    pub fn stop_after_read(&self, fault: Fault) -> Fault {
        if self.compactions == Compactions::Off { fault } else { self.stop_if_bad_read(fault) }
    }

    /// Stops the database if `fault` is that of a read that has failed alone.
    pub fn stop_if_bad_read(&self, fault: Fault) -> Fault {
        match fault.to_string().strip_suffix(READ_ALONE) {
            Some(problem) => self.stop_damaged(problem.trim_end_matches(". ")),
            None => fault,
        }
    }

    /// Stops the state database, and has the next start examine it.
    pub fn stop_damaged(&self, problem: &str) -> Fault {
        self.failure().unwrap_or_else(|| {
            let recorded = DamageRecord::of(&self.path).write(problem);
            let sequel = recorded.map_or_else(|why| why.to_string(), |()| NEXT_START.into());
            self.fail(Fault::new(format!("{problem}; {sequel}")))
        })
    }

    /// Stops the database after `error`.
    fn stop(&self, doing: &str, error: &dyn std::fmt::Display) -> Fault {
        let error = error.to_string();
        if is_damage(&error) {
            let problem = format!("{doing} {} failed: {error}", self.describe());
            if self.name != "log" {
                return self.stop_damaged(&problem);
            }
            if !is_read_error(&error) {
                return self.fail(Fault::new(damaged(&problem).to_string()));
            }
        }
        self.fail(Fault::new(format!(
            "{doing} {} failed: {error}. The database has stopped: see to the disk (space, health), then \
             start the node again",
            self.describe()
        )))
    }
}

impl<'a> Changes<'a> {
    /// Sets `key` to `value`.
    pub fn put(&mut self, family: FamilyName, key: &[u8], value: &[u8]) {
        let family = self.family(family);
        self.batch.put_cf(family, key, value);
    }

    /// Removes `key`.
    pub fn delete(&mut self, family: FamilyName, key: &[u8]) {
        let family = self.family(family);
        self.batch.delete_cf(family, key);
    }

    /// Removes all keys from `start` to `end` (exclusive).
    pub fn delete_range(&mut self, family: FamilyName, start: &[u8], end: &[u8]) {
        let family = self.family(family);
        self.batch.delete_range_cf(family, start, end);
    }

    /// The size of the batch.
    pub fn size_bytes(&self) -> usize {
        self.batch.size_in_bytes()
    }

    /// Whether the batch is empty.
    pub fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    fn family(&self, family: FamilyName) -> &'a ColumnFamily {
        let found = self.families.iter().find(|(known, _)| *known == family);
        found.expect("`Db::changes` was given every column family of the batch").1
    }
}

impl DbSnapshot {
    /// Takes a snapshot of the latest rows.
    pub fn new(db: Arc<Db>) -> DbSnapshot {
        // SAFETY: `Arc` keeps the `Db` at one address for as long as `self.db` lives; the reference is only
        // given to the snapshot in this struct, which is private to it and dropped before `self.db` (fields
        // drop in order).
        let alive: &'static DB = unsafe { &*std::ptr::from_ref(&db.db) };
        let snapshot = alive.snapshot();
        let mut read = ReadOptions::default();
        read.set_snapshot(&snapshot);
        DbSnapshot { read, snapshot, db }
    }

    /// The value of `key` in the snapshot.
    pub fn get(&self, family: FamilyName, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.db.get_with(family, key, &self.read)
    }

    /// Visits the rows of `scan` in the snapshot.
    pub fn scan(&self, scan: Scan, visit: &mut Visitor) -> Result<(), Fault> {
        self.scan_within(scan, 0, visit).map(drop)
    }

    /// The same, but gives up and returns false after `skipped_max` deleted or outdated rows in a row, unless
    /// that is 0.
    pub fn scan_within(&self, scan: Scan, skipped_max: u64, visit: &mut Visitor) -> Result<bool, Fault> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        options.set_max_skippable_internal_keys(skipped_max);
        self.db.scan_with(scan, options, visit)
    }

    /// The number of changes before the snapshot.
    pub fn sequence(&self) -> u64 {
        self.snapshot.sequence_number()
    }
}

impl ReadOnlyDb {
    /// Opens the log database read-only. With `whole`, its write-ahead log ends at the first damaged record,
    /// as for [`Db::open_log`]; otherwise damaged records are skipped, to find out what they contained.
    pub fn of_log(path: &Path, sizes: DbOptions, whole: bool) -> Result<ReadOnlyDb, Error> {
        let mut options = log_options(sizes);
        if !whole {
            options.set_wal_recovery_mode(DBRecoveryMode::SkipAnyCorruptedRecord);
        }
        check_list("log", path)?;
        let db = DB::open_for_read_only(&options, path, false).map_err(|e| open_error("log", path, &e))?;
        Ok(ReadOnlyDb { db })
    }

    /// The number of changes that can be read.
    pub fn sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Visits all keys in order, as far as they can be read.
    pub fn keys(&self, visit: &mut dyn FnMut(&[u8])) {
        let mut rows = self.db.raw_iterator();
        rows.seek_to_first();
        while let Some(key) = rows.key() {
            visit(key);
            rows.next();
        }
    }
}

fn check_list(name: &str, path: &Path) -> Result<(), Error> {
    match manifest::damage(path) {
        Ok(None) => Ok(()),
        Ok(Some(problem)) => {
            Err(damaged(&format!("cannot open the {name} database in {}: {problem}", path.display())))
        }
        Err(e) => {
            Err(Fault::new(format!("reading the {name} database in {} failed: {e}", path.display())).into())
        }
    }
}

fn damaged(problem: &str) -> Error {
    Error::Damaged(format!("{problem}. It is damaged. {REPAIR}"))
}

fn open_error(name: &str, path: &Path, error: &rocksdb::Error) -> Error {
    let text = error.to_string();
    // RocksDB ends some of its messages with a full stop, and some not.
    let text = text.trim_end_matches('.');
    let problem = format!("cannot open the {name} database in {}: {text}", path.display());
    match error.kind() {
        // RocksDB calls a list of files corrupt if the disk does not read one of them.
        ErrorKind::Corruption if !is_read_error(text) => damaged(&problem),
        _ => Error::Fault(Fault::new(format!(
            "{problem}. See to the disk (space, permissions, health), then start again"
        ))),
    }
}
