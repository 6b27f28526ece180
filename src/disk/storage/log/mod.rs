//! The log database: every group's entries and Raft state, synced before they are acknowledged.
//!
//! Promises: [`LogDb::open`] returns everything that was ever acknowledged and not dropped since, or an error
//! that names what is damaged; a write that was in progress during a power failure is there completely or not
//! at all, and if it is not, neither are the group's later writes. Must never drop an entry that was reported
//! durable, nor start with a log that lost one.
//!
//! # Layout
//! - `row`: keys, and values with checksums
//! - `watermark`: the watermark, which records how far the log was acknowledged
//! - `thread`: the queue of writes, and the thread that waits for them
//! - `sync_times`: the speed of the disk
//! - `writer`: the single writer; `backlog`: which of its queued writes go into the next sync

mod backlog;
mod row;
mod sync_times;

#[cfg(test)]
mod tests;
mod thread;
mod watermark;
mod writer;

use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use self::row::{Key, Own};
use self::watermark::{Reading, Watermark};
use super::atomic_file::io_fault;
use super::db::{Db, DbOptions, FamilyName, ReadOnlyDb, Scan};
use super::directory::DirectoryLock;
use super::scrub::{LAST_KEY, Scrub};
use super::space::DiskSpace;
use crate::entry::{Entry, GroupLog};
use crate::error::{Error, Fault, REPAIR};
use crate::id::{GroupId, Index, Term};
use crate::machine::view::Direction;
use crate::memory::{self, Share};

pub use self::row::MembershipRow;
pub use self::sync_times::DiskSpeed;
pub use self::thread::InlineWrite;
pub use self::thread::{LogQueue, LogThread};

/// The open log database, with what its writer must know about each group.
pub struct LogDb {
    db: Arc<Db>,
    mark: Watermark,
    tails: HashMap<GroupId, GroupLogIndex>,
    /// The size that one file of the write-ahead log grows to.
    file_bytes: usize,
    observer: Observer,
}

/// The size and duration of a synced write.
#[derive(Clone, Copy, Debug)]
pub struct SyncedWrite {
    /// The bytes written.
    pub bytes: usize,
    /// The time for the write and its sync.
    pub took_ns: u64,
}

type Observer = Box<dyn FnMut(SyncedWrite) + Send>;

/// Index of one group's log: enough to write to the log without reading it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct GroupLogIndex {
    /// The entry before the first one kept.
    start: (Index, Term),
    /// The last entry; the start if none is kept.
    last: Index,
    /// The first index of each run of entries with the same term, in order. Few: one for each election.
    terms: Vec<(Index, Term)>,
    /// Term and vote as last written. A write that changes them must be synced.
    promise: (Term, u64),
}

/// The watermark's file, among those of RocksDB, whose names never have this form.
const MARK_FILE: &str = "ACKNOWLEDGED";

/// Memory limits of the log database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogDbOptions {
    /// Memory for entries that are not in table files yet. A file of the write-ahead log has half this size.
    /// Allocated on demand. Entries that are truncated while they are in this memory never go to a table
    /// file.
    pub write_buffer_bytes: usize,
}

impl Default for LogDbOptions {
    fn default() -> LogDbOptions {
        LogDbOptions { write_buffer_bytes: 64 << 20 }
    }
}

impl LogDbOptions {
    fn of_database(self) -> DbOptions {
        let LogDbOptions { write_buffer_bytes } = self;
        DbOptions { write_buffer_bytes, block_cache_bytes: 4 << 20, open_files_max: 256 }
    }
}

impl LogDb {
    /// Opens the log in `directory`, creates it if it does not exist, and reads all of it.
    ///
    /// # Errors
    /// `Damaged`, with the group and index of the row that is not as it was written.
    pub fn open(directory: &Path) -> Result<(LogDb, BTreeMap<GroupId, GroupLog>), Error> {
        // RocksDB allocates each file of the write-ahead log whole, which would fill a small disk.
        let bytes_max =
            DiskSpace::of(directory).map_or(u64::MAX, |space| (space.total_bytes / 32).max(2 << 20));
        let write_buffer_bytes = bytes_max.min(Share::LogBuffers.planned_bytes() as u64) as usize;
        LogDb::open_sized(directory, LogDbOptions { write_buffer_bytes })
    }

    /// Like [`open`](Self::open), with the given `sizes`.
    pub fn open_sized(
        directory: &Path,
        sizes: LogDbOptions,
    ) -> Result<(LogDb, BTreeMap<GroupId, GroupLog>), Error> {
        let mark_path = directory.join(MARK_FILE);
        let sizes = sizes.of_database();
        check_mark(directory, &mark_path, sizes)?;
        let db = Arc::new(Db::open_log(directory, sizes)?);
        let groups = read_groups(&db)?;
        let mark = Watermark::open(&mark_path, db.sequence()).map_err(|e| mark_fault(&mark_path, &e))?;
        let tails = groups.iter().map(|(&group, log)| (group, GroupLogIndex::of(log))).collect();
        let file_bytes = sizes.write_buffer_bytes / 2;
        Ok((LogDb { db, mark, tails, file_bytes, observer: Box::new(|_| ()) }, groups))
    }

    /// Keeps the data directory locked until the last reader is dropped.
    pub fn hold(&self, hold: DirectoryLock) {
        self.db.hold(hold);
    }

    /// Calls `observer` after each synced write, on the writing thread: it must be quick.
    pub fn observed_by(mut self, observer: impl FnMut(SyncedWrite) + Send + 'static) -> LogDb {
        self.observer = Box::new(observer);
        self
    }

    /// Creates a reader of old entries, for followers so far behind that the entries have left memory.
    pub fn reader(&self) -> LogReader {
        LogReader { db: self.db.clone() }
    }
}

/// Reads entries that have left memory. Clones share one database.
#[derive(Clone)]
pub struct LogReader {
    db: Arc<Db>,
}

impl LogReader {
    /// Has the metrics show the memory of the log's database.
    pub fn register_memory(&self) {
        memory::register_part("log_buffers", &self.db, |db| db.buffered_bytes(&[FamilyName::DEFAULT]));
        memory::register_part("file_indexes", &self.db, |db| db.index_bytes(&[FamilyName::DEFAULT]));
    }

    /// Begins a pass over the checksums of the log's tables.
    pub fn scrub(&self) -> Scrub {
        Scrub::new(&self.db, &[FamilyName::DEFAULT], &[], LAST_KEY)
    }

    /// Returns the entries of `group` from `from` to `to` (exclusive): as many as fit in
    /// `bytes_max`, but at least one if there is one. There are no gaps between them, but they begin later
    /// than `from` if the log was truncated, and end earlier than `to` if the log does.
    pub fn entries(
        &self,
        group: GroupId,
        from: Index,
        to: Index,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, Fault> {
        let (start, end) = (row::entry_key(group, Index(from.0.max(1))), row::entry_key(group, to));
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut damaged = None;
        let (family, direction) = (FamilyName::DEFAULT, Direction::Forward);
        let scan = Scan { family, start: &start, end: &end, direction, cache: true };
        self.db.scan(scan, &mut |key, value| {
            let due = entries.last().map(|last| last.index.next());
            let entry = match Key::read(key) {
                Some(Key::Entry(_, index)) if due.is_none_or(|due| due == index) => {
                    row::read_entry(key, index, value)
                }
                _ => None,
            };
            let Some(entry) = entry else {
                damaged = Some(due.unwrap_or(from));
                return ControlFlow::Break(());
            };
            bytes += entry.data.len();
            if bytes > bytes_max && !entries.is_empty() {
                return ControlFlow::Break(());
            }
            entries.push(entry);
            ControlFlow::Continue(())
        })?;
        match damaged {
            None => Ok(entries),
            Some(index) => Err(self.db.fail(Fault::new(format!(
                "{} is damaged: entry {index} of group {group}, or the first after it, is missing or not as \
                 it was written",
                self.db.describe()
            )))),
        }
    }
}

impl GroupLogIndex {
    fn of(log: &GroupLog) -> GroupLogIndex {
        let mut tail = GroupLogIndex { start: log.start, last: log.start.0, ..GroupLogIndex::default() };
        for entry in &log.entries {
            tail.push(entry.index, entry.term);
        }
        tail.promise = (log.hard_state.term, log.hard_state.vote);
        tail
    }

    /// Records an appended entry, which replaces everything from its index on.
    fn push(&mut self, index: Index, term: Term) {
        if index <= self.last {
            self.terms.retain(|&(first, _)| first < index);
        }
        if self.terms.last().is_none_or(|&(_, last)| last != term) {
            self.terms.push((index, term));
        }
        self.last = index;
    }

    /// The term of the entry at `index`, if it is kept.
    fn term(&self, index: Index) -> Option<Term> {
        if index <= self.start.0 || index > self.last {
            return None;
        }
        self.terms.iter().rev().find(|&&(first, _)| first <= index).map(|&(_, term)| term)
    }

    /// Records that everything up to and including `start` was dropped.
    fn begin_after(&mut self, start: (Index, Term)) {
        let next = self.term(start.0.next());
        self.terms.retain(|&(first, _)| first > start.0.next());
        if let Some(term) = next {
            self.terms.insert(0, (start.0.next(), term));
        }
        self.start = start;
        self.last = self.last.max(start.0);
    }
}

/// Compares the log with its watermark before anything is changed.
fn check_mark(directory: &Path, mark_path: &Path, sizes: DbOptions) -> Result<(), Error> {
    let acknowledged = match Watermark::read(mark_path).map_err(|e| io_fault("reading", mark_path, &e))? {
        Reading::Nothing => return Ok(()),
        Reading::UpTo(sequence) => sequence,
        Reading::Damaged => {
            return Err(Error::Damaged(format!(
                "{} is damaged. It shows whether the log has lost anything that was acknowledged; remove it \
                 to start without that check",
                mark_path.display()
            )));
        }
    };
    if !directory.join("CURRENT").is_file() {
        return Err(Error::Damaged(format!(
            "the log database in {} is gone: it held {acknowledged} changes that were acknowledged, and only \
             its watermark is left. {REPAIR}",
            directory.display()
        )));
    }
    let there = ReadOnlyDb::of_log(directory, sizes, true)?.sequence();
    if there >= acknowledged {
        return Ok(());
    }
    Err(Error::Damaged(format!(
        "the log database in {} is damaged: it held {acknowledged} changes that were acknowledged, of which \
         only the first {there} can be read; {}. {REPAIR}. Nothing was changed",
        directory.display(),
        first_loss(directory, sizes)?
    )))
}

/// Describes which entries a damaged write-ahead log lost, as far as the records after the damage show it.
fn first_loss(directory: &Path, sizes: DbOptions) -> Result<String, Error> {
    let (whole, rest) = (last_entries(directory, sizes, true)?, last_entries(directory, sizes, false)?);
    let mut lost = Vec::new();
    for (group, (last, hole)) in rest {
        let read = whole.get(&group).map(|&(last, _)| last).unwrap_or_default();
        if let Some(hole) = hole {
            lost.push(format!("group {group} lacks index {hole}"));
        } else if last > read {
            lost.push(format!("group {group} ends at index {read}"));
        }
    }
    if lost.is_empty() {
        lost = whole.iter().map(|(group, (last, _))| format!("group {group} ends at index {last}")).collect();
    }
    const NAMED_MAX: usize = 8;
    let more = lost.len().saturating_sub(NAMED_MAX);
    lost.truncate(NAMED_MAX);
    let more = if more > 0 { format!(", and {more} more") } else { String::new() };
    Ok(format!("{}{more}", lost.join(", ")))
}

/// Returns the last index and the first missing index of each group.
fn last_entries(
    directory: &Path,
    sizes: DbOptions,
    whole: bool,
) -> Result<BTreeMap<GroupId, (Index, Option<Index>)>, Error> {
    let mut groups = BTreeMap::<GroupId, (Index, Option<Index>)>::new();
    ReadOnlyDb::of_log(directory, sizes, whole)?.keys(&mut |key| {
        let Some(Key::Entry(group, index)) = Key::read(key) else { return };
        let (last, hole) = groups.entry(group).or_insert((Index(index.0 - 1), None));
        if index != last.next() && hole.is_none() {
            *hole = Some(last.next());
        }
        *last = index;
    });
    Ok(groups)
}

/// Reads all rows and checks each.
fn read_groups(db: &Db) -> Result<BTreeMap<GroupId, GroupLog>, Error> {
    let mut reading = ReadingLog::default();
    let damage = match db.load(FamilyName::DEFAULT, &[0xff; 18], |key, value| reading.take(key, value)) {
        Ok(None) => return Ok(reading.groups),
        Ok(Some(problem)) => problem,
        Err(fault) => match reading.last {
            Some(last) => format!("what follows {last} cannot be read ({fault})"),
            None => format!("its first row cannot be read ({fault})"),
        },
    };
    Err(db.damaged(&damage))
}

/// The rows read so far.
#[derive(Default)]
struct ReadingLog {
    groups: BTreeMap<GroupId, GroupLog>,
    last: Option<Key>,
}

impl ReadingLog {
    /// Adds the next row, or returns what is wrong with it.
    fn take(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let Some(row_key) = Key::read(key) else {
            return Err(format!("it has a row with an unknown kind of key, {}", hex::encode(key)));
        };
        self.last = Some(row_key);
        let changed = || format!("{row_key} is not as it was written");
        match row_key {
            Key::Own(group, Own::Start) => {
                self.group(group).start = row::read_start(key, value).ok_or_else(changed)?;
            }
            Key::Own(group, Own::HardState) => {
                self.group(group).hard_state = row::read_hard_state(key, value).ok_or_else(changed)?;
            }
            Key::Own(group, Own::Membership) => {
                self.group(group).membership = row::read_membership(key, value).ok_or_else(changed)?;
            }
            Key::Entry(group, index) => {
                let log = self.group(group);
                let due = log.entries.last().map_or(log.start.0, |entry| entry.index).next();
                if index != due {
                    return Err(format!("entry {due} of group {group} is missing, the next one is {index}"));
                }
                log.entries.push(row::read_entry(key, index, value).ok_or_else(changed)?);
            }
        }
        Ok(())
    }

    fn group(&mut self, group: GroupId) -> &mut GroupLog {
        self.groups.entry(group).or_default()
    }
}

fn mark_fault(path: &Path, error: &std::io::Error) -> Fault {
    Fault::new(format!("{} cannot be read or written: {error}", path.display()))
}
