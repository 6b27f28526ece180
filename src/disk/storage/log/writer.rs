//! The single writer of the log: everything queued since the last sync becomes one synced write (group
//! commit), except for large writes that `backlog` holds back.
//!
//! Only the thread that holds the writer takes commands from the queue, so they stay in order.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::backlog::Backlog;
use super::row::{self, Own};
use super::sync_times::SyncTimes;
use super::watermark::Watermark;
use super::{GroupLogIndex, LogDb, Observer, SyncedWrite};
use crate::channel::Receiver;
use crate::entry::LogWrite;
use crate::error::Fault;
use crate::id::{GroupId, Index, Term};
use crate::storage::db::{Changes, Db, Durability, FamilyName};
use crate::time::Clock;

/// Syncs after which the watermark is raised at the latest.
const UNMARKED_MAX: u32 = 16;

/// Up to this many truncated entries are deleted one by one. With a deleted range for each of thousands of
/// groups, every read and every start would have to sort the ranges.
const SINGLE_DELETIONS_MAX: u64 = 16;

/// Files of the write-ahead log that are preallocated: the one in use and the next.
pub(super) const LAID_OUT_FILES: usize = 2;
/// Free disk space that preallocation requires, as a multiple of what it writes: it only saves time later.
const FREE_TIMES_MIN: u64 = 16;
/// Preallocation writes portions of this size, so that a write never waits long for one.
const PORTION_BYTES: usize = 1 << 20;

/// Beside a longer sync, waking the log thread costs little.
const FAST_SYNC_NS_MAX: u64 = 1_000_000;

pub(super) enum LogCommand {
    Write(Vec<LogWrite>),
    LayOut(usize),
    /// Syncs the log although it has not changed, to measure the disk.
    Probe,
    /// Only wakes the log thread.
    Wake,
    Stop,
}

type OnDone = Box<dyn FnMut(Vec<(GroupId, u64)>) + Send>;

pub(super) struct LogWriter {
    queue: Receiver<LogCommand>,
    /// Buffer for the commands of one write.
    commands: Vec<LogCommand>,
    on_done: OnDone,
    is_open: bool,
    failure: Option<Fault>,
    db: Arc<Db>,
    mark: Watermark,
    tails: HashMap<GroupId, GroupLogIndex>,
    backlog: Backlog,
    /// Buffer for encoding the values of rows.
    value: Vec<u8>,
    /// Portions in one file of the write-ahead log.
    file_portions: usize,
    /// Portions that preallocation still has to write.
    portions_left: usize,
    /// The number of changes in the log at its last sync. Later ones may be lost in a power failure.
    synced: u64,
    last_sync_ns: u64,
    /// Syncs since the watermark was raised.
    unmarked: u32,
    /// Called after each synced write.
    observer: Observer,
    clock: Clock,
    pub(super) times: Arc<SyncTimes>,
}

/// Requests that become one write.
struct Gathered<'a> {
    changes: Changes<'a>,
    durability: Durability,
    done: Vec<(GroupId, u64)>,
}

impl LogWriter {
    pub(super) fn new(log: LogDb, queue: Receiver<LogCommand>, on_done: OnDone) -> LogWriter {
        let LogDb { db, mark, tails, file_bytes, observer } = log;
        LogWriter {
            queue,
            commands: Vec::new(),
            on_done,
            is_open: true,
            failure: None,
            db,
            mark,
            tails,
            backlog: Backlog::default(),
            value: Vec::new(),
            file_portions: file_bytes.div_ceil(PORTION_BYTES),
            portions_left: 0,
            synced: 0,
            last_sync_ns: 0,
            unmarked: 0,
            observer,
            clock: Clock::start(),
            times: Arc::new(SyncTimes::new()),
        }
    }

    /// Runs `step`, unless an earlier one has failed.
    pub(super) fn attempt(&mut self, step: fn(&mut LogWriter) -> Result<(), Fault>) -> Result<(), Fault> {
        if self.failure.is_none() {
            let panicked =
                |_| Err(Fault::new("internal error: the log writer panicked; please report this bug"));
            self.failure = catch_unwind(AssertUnwindSafe(|| step(self))).unwrap_or_else(panicked).err();
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Whether it has no work besides its queue.
    pub(super) fn is_idle(&self) -> bool {
        self.is_open && self.failure.is_none() && self.backlog.is_empty() && self.portions_left == 0
    }

    pub(super) fn is_disk_fast(&self) -> bool {
        self.last_sync_ns <= FAST_SYNC_NS_MAX
    }

    /// Whether everything before [`LogCommand::Stop`] is written.
    pub(super) fn has_ended(&self) -> bool {
        !self.is_open && self.backlog.is_empty()
    }

    /// Takes the queued commands, and makes one write.
    pub(super) fn write_queued(&mut self) -> Result<(), Fault> {
        let mut commands = std::mem::take(&mut self.commands);
        self.queue.take_ready(&mut commands);
        let now_ns = self.clock.elapsed_ns();
        for command in commands.drain(..) {
            match command {
                _ if !self.is_open => {}
                LogCommand::Write(writes) => {
                    writes.into_iter().for_each(|write| self.backlog.push(write, now_ns));
                }
                LogCommand::LayOut(files) => self.begin_laying_out(files),
                LogCommand::Probe => self.probe()?,
                LogCommand::Wake => {}
                LogCommand::Stop => self.is_open = false,
            }
        }
        self.commands = commands;
        if !self.backlog.is_empty() {
            let db = self.db.clone();
            let changes = db.changes(&[FamilyName::DEFAULT])?;
            let mut gathered = Gathered { changes, durability: Durability::Buffered, done: Vec::new() };
            let writes = self.backlog.take(now_ns);
            self.gather(writes, &mut gathered)?;
            self.write(gathered)?;
        } else if self.is_open && self.portions_left > 0 {
            self.times.clone().measure(|| self.lay_out_portion())?;
        }
        Ok(())
    }

    /// Raises the watermark, but not between syncs in quick succession, which it would delay.
    pub(super) fn raise_mark_if_due(&mut self) -> Result<(), Fault> {
        let is_last = || self.backlog.is_empty() && self.queue.is_empty();
        if self.unmarked >= UNMARKED_MAX || (self.unmarked > 0 && is_last()) {
            self.raise_mark()?;
        }
        Ok(())
    }

    fn probe(&mut self) -> Result<(), Fault> {
        let db = self.db.clone();
        let mut changes = db.changes(&[FamilyName::DEFAULT])?;
        // No row has this key.
        changes.delete(FamilyName::DEFAULT, &[]);
        self.write(Gathered { changes, durability: Durability::Synced, done: Vec::new() })
    }

    fn begin_laying_out(&mut self, files: usize) {
        let portions = files * self.file_portions;
        let free_bytes_min = (portions * PORTION_BYTES) as u64 * FREE_TIMES_MIN;
        if self.db.free_bytes().is_some_and(|free_bytes| free_bytes >= free_bytes_min) {
            self.portions_left = portions;
        } else {
            tracing::info!(free_bytes_min, "the disk is nearly full: files of the log are not preallocated");
        }
    }

    /// Writes one more portion, and switches to the next file when one is full.
    fn lay_out_portion(&mut self) -> Result<(), Fault> {
        self.db.pad_log(PORTION_BYTES)?;
        self.portions_left -= 1;
        if self.portions_left.is_multiple_of(self.file_portions) {
            self.db.flush(&[FamilyName::DEFAULT])?;
        }
        Ok(())
    }

    fn gather(&mut self, writes: Vec<LogWrite>, gathered: &mut Gathered) -> Result<(), Fault> {
        for write in writes {
            if let Err(problem) = self.take(&write, gathered) {
                return Err(self.db.fail(Fault::new(format!(
                    "internal error: the log of group {} was given {problem}; please report this bug. \
                     Nothing of it was written",
                    write.group
                ))));
            }
            gathered.done.push((write.group, write.number));
        }
        Ok(())
    }

    fn write(&mut self, gathered: Gathered) -> Result<(), Fault> {
        let synced = gathered.durability == Durability::Synced && !gathered.changes.is_empty();
        if !gathered.changes.is_empty() {
            let (bytes, begun_ns) = (gathered.changes.size_bytes(), self.clock.elapsed_ns());
            self.times.measure(|| self.db.write(gathered.changes, gathered.durability))?;
            if synced {
                let took_ns = self.clock.elapsed_ns() - begun_ns;
                self.last_sync_ns = took_ns;
                self.times.note_sync(took_ns);
                self.backlog.synced(took_ns);
                (self.observer)(SyncedWrite { bytes, took_ns });
            }
        }
        if !gathered.done.is_empty() {
            (self.on_done)(gathered.done);
        }
        if synced {
            self.synced = self.db.sequence();
            self.unmarked += 1;
        }
        Ok(())
    }

    fn raise_mark(&mut self) -> Result<(), Fault> {
        self.unmarked = 0;
        self.times.measure(|| self.mark.raise(self.synced)).map_err(|e| self.mark_failed(&e))
    }

    fn mark_failed(&self, error: &std::io::Error) -> Fault {
        self.db.fail(super::mark_fault(self.mark.path(), error))
    }

    pub(super) fn close(&mut self) -> Result<(), Fault> {
        self.db.flush(&[FamilyName::DEFAULT])?;
        self.synced = self.db.sequence();
        self.raise_mark()?;
        self.mark.sync().map_err(|e| self.mark_failed(&e))
    }

    /// Adds one group's write, or returns what is wrong with it.
    fn take(&mut self, write: &LogWrite, gathered: &mut Gathered) -> Result<(), String> {
        let group = write.group;
        if write.forget {
            gathered.changes.delete_range(
                FamilyName::DEFAULT,
                &row::entry_key(group, Index(0)),
                &row::group_end(group),
            );
            gathered.durability = Durability::Synced;
            self.tails.remove(&group);
            return Ok(());
        }
        let tail = self.tails.entry(group).or_default();
        if let Some(start) = write.truncate {
            take_start(tail, group, start, &mut gathered.changes);
        }
        if !write.entries.is_empty() {
            take_entries(tail, write, &mut gathered.changes, &mut self.value)?;
            gathered.durability = Durability::Synced;
        }
        if let Some(state) = write.hard_state {
            let key = row::own_key(group, Own::HardState);
            gathered.changes.put(FamilyName::DEFAULT, &key, &row::write_hard_state(&key, state));
            // The commit index may lag; term and vote may not.
            if tail.promise != (state.term, state.vote) {
                tail.promise = (state.term, state.vote);
                gathered.durability = Durability::Synced;
            }
        }
        if let Some((index, members)) = &write.membership {
            let key = row::own_key(group, Own::Membership);
            gathered.changes.put(FamilyName::DEFAULT, &key, &row::write_membership(&key, *index, members));
            gathered.durability = Durability::Synced;
        }
        Ok(())
    }
}

fn take_entries(
    tail: &mut GroupLogIndex,
    write: &LogWrite,
    changes: &mut Changes,
    value: &mut Vec<u8>,
) -> Result<(), String> {
    let first = write.entries[0].index;
    if first <= tail.start.0 {
        return Err(format!("entry {first}, but its log begins after {}", tail.start.0));
    }
    if first <= tail.last {
        let (from, past) = (row::entry_key(write.group, first), row::group_end(write.group));
        changes.delete_range(FamilyName::DEFAULT, &from, &past);
        tail.last = Index(first.0 - 1);
        tail.terms.retain(|&(run, _)| run < first);
    }
    for entry in &write.entries {
        if entry.index != tail.last.next() {
            return Err(format!("entry {} where {} was due", entry.index, tail.last.next()));
        }
        let key = row::entry_key(write.group, entry.index);
        row::write_entry(&key, entry, value);
        changes.put(FamilyName::DEFAULT, &key, value);
        tail.push(entry.index, entry.term);
    }
    Ok(())
}

/// Drops everything up to `start`. If the log does not contain that very entry, a snapshot has replaced its
/// history. The entries after `start` are then invalid, too, and the whole log is dropped (Raft, section 7).
fn take_start(tail: &mut GroupLogIndex, group: GroupId, start: (Index, Term), changes: &mut Changes) {
    if start.0 <= tail.start.0 {
        return;
    }
    let first = row::entry_key(group, Index(1));
    if tail.term(start.0) == Some(start.1) {
        let dropped = tail.start.0.0 + 1..=start.0.0;
        if start.0.0 - tail.start.0.0 <= SINGLE_DELETIONS_MAX {
            dropped
                .for_each(|index| changes.delete(FamilyName::DEFAULT, &row::entry_key(group, Index(index))));
        } else {
            changes.delete_range(FamilyName::DEFAULT, &first, &row::entry_key(group, start.0.next()));
        }
        tail.begin_after(start);
    } else {
        // Each range that is deleted slows the reads of all groups, and a new replica has no entries.
        if tail.last > tail.start.0 {
            changes.delete_range(FamilyName::DEFAULT, &first, &row::group_end(group));
        }
        *tail = GroupLogIndex { start, last: start.0, promise: tail.promise, terms: Vec::new() };
    }
    let key = row::own_key(group, Own::Start);
    changes.put(FamilyName::DEFAULT, &key, &row::write_start(&key, start));
}
