//! The single writer of the log: everything queued since the last sync becomes one synced write (group
//! commit), except for large writes that `backlog` holds back.
//!
//! Promises: writes of a group are applied in the order in which they were queued; a number is reported only
//! when its write is as durable as Raft needs; after a failure nothing more is reported, the node is notified
//! once, and every later call returns the fault. Must never report a number whose sync failed, or continue
//! after a failed sync.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use super::backlog::Backlog;
use super::row::{self, Own};
use super::watermark::Watermark;
use super::{GroupLogIndex, LogDb, Observer, SyncedWrite};
use crate::channel::{self, Receiver, Sender};
use crate::error::Fault;
use crate::id::{GroupId, Index, Term};
use crate::storage::db::{Changes, Db, Durability, FamilyName};
use crate::storage::entry::LogWrite;
use crate::time::Clock;

/// Syncs after which the watermark is raised at the latest.
const UNMARKED_MAX: u32 = 16;

/// Up to this many truncated entries are deleted one by one. With a deleted range for each of thousands of
/// groups, every read and every start would have to sort the ranges.
const SINGLE_DELETIONS_MAX: u64 = 16;

/// How long the thread waits when nothing is queued. Any request wakes it earlier.
const LONG: Duration = Duration::from_secs(3_600);

/// Files of the write-ahead log that are preallocated: the one in use and the next.
const LAID_OUT_FILES: usize = 2;
/// Free disk space that preallocation requires, as a multiple of what it writes: it only saves time later.
const FREE_TIMES_MIN: u64 = 16;
/// Smaller table files are not worth a flush on a full disk: it may allocate a file of the write-ahead log.
const COMPACTION_BYTES_MIN: u64 = 64 << 20;
/// Preallocation writes portions of this size, so that a write never waits long for one.
const PORTION_BYTES: usize = 1 << 20;

/// The thread that writes the log. Dropping it writes what is queued, and stops it.
pub struct LogThread {
    queue: LogQueue,
    handle: Option<JoinHandle<Result<(), Fault>>>,
}

/// Queues writes for the log thread. Clones share one thread.
#[derive(Clone)]
pub struct LogQueue {
    sender: Sender<LogCommand>,
    db: Arc<Db>,
}

enum LogCommand {
    Write(Vec<LogWrite>),
    LayOut,
    Stop,
}

impl LogThread {
    /// Starts the thread. It calls `on_done` after each write, with the group and number of everything that
    /// is now durable; `on_done` must be quick, because the next write waits for it. `on_failure` is called
    /// at most once, if the database fails: the node must then stop serving.
    pub fn start(
        log: LogDb,
        on_done: impl FnMut(Vec<(GroupId, u64)>) + Send + 'static,
        on_failure: impl FnOnce(Fault) + Send + 'static,
    ) -> Result<LogThread, Fault> {
        let (sender, receiver) = channel::new();
        let queue = LogQueue { sender, db: log.db.clone() };
        let LogDb { db, mark, tails, file_bytes, observer } = log;
        let file_portions = file_bytes.div_ceil(PORTION_BYTES);
        let writer = LogWriter {
            db,
            mark,
            tails,
            backlog: Backlog::default(),
            value: Vec::new(),
            file_portions,
            portions_left: 0,
            synced: 0,
            unmarked: 0,
            observer,
            clock: Clock::start(),
        };
        let run = move || {
            let ended =
                catch_unwind(AssertUnwindSafe(|| writer.run(receiver, on_done))).unwrap_or_else(|_| {
                    Err(Fault::new("internal error: the log thread panicked; please report this bug"))
                });
            if let Err(fault) = &ended {
                on_failure(fault.clone());
            }
            ended
        };
        let spawned = std::thread::Builder::new().name("log".to_owned()).spawn(run);
        let handle = spawned.map_err(|e| Fault::new(format!("cannot start the log thread: {e}")))?;
        Ok(LogThread { queue, handle: Some(handle) })
    }

    /// Returns the queue of the thread.
    pub fn queue(&self) -> LogQueue {
        self.queue.clone()
    }

    /// Writes what is queued, flushes the database, so that the next start is quick, and stops the thread.
    pub fn stop(mut self) -> Result<(), Fault> {
        self.end()
    }

    fn end(&mut self) -> Result<(), Fault> {
        let Some(handle) = self.handle.take() else { return Ok(()) };
        // If the database failed, the thread has ended already, and `join` returns the fault.
        let _ = self.queue.sender.send(LogCommand::Stop);
        handle.join().unwrap_or_else(|_| Err(Fault::new("the log thread panicked")))
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        // `on_failure` has reported a failure already, and a drop cannot return one.
        let _ = self.end();
    }
}

impl LogQueue {
    /// Frees the space of truncated entries. Blocks.
    pub(crate) fn compact_deleted(&self) -> Result<(), Fault> {
        if self.db.file_bytes(FamilyName::DEFAULT, &[], &[0xff; 18]) < COMPACTION_BYTES_MIN {
            return Ok(());
        }
        self.db.flush(&[FamilyName::DEFAULT])?;
        self.db.compact_deleted(FamilyName::DEFAULT)
    }

    /// Queues `writes`. The queue is bounded by its users: a Raft group has a bounded number of entries in
    /// flight.
    pub fn write(&self, writes: Vec<LogWrite>) -> Result<(), Fault> {
        self.db.check()?;
        self.sender.send(LogCommand::Write(writes)).map_err(|_| {
            self.db.failure().unwrap_or_else(|| Fault::new("the log is closed: the node is stopping"))
        })
    }

    /// Preallocates files of the write-ahead log while nothing is queued: fills them with zeros and retires
    /// them, so that later writes reuse their blocks. A sync then has no new file size to record, which
    /// halves its time. Without preallocation, files are reused only after tens of megabytes of writes. Does
    /// nothing if the disk is nearly full.
    pub fn preallocate(&self) {
        // If this fails, the log is closed, and there will be no later writes.
        let _ = self.sender.send(LogCommand::LayOut);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `preallocate`")]
    pub fn lay_out(&self) {
        self.preallocate();
    }
}

struct LogWriter {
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
    /// Syncs since the watermark was raised.
    unmarked: u32,
    /// Called after each synced write.
    observer: Observer,
    clock: Clock,
}

/// Requests that become one write.
struct Gathered<'a> {
    changes: Changes<'a>,
    durability: Durability,
    done: Vec<(GroupId, u64)>,
}

impl LogWriter {
    fn run(
        mut self,
        queue: Receiver<LogCommand>,
        mut on_done: impl FnMut(Vec<(GroupId, u64)>),
    ) -> Result<(), Fault> {
        let db = self.db.clone();
        let mut open = true;
        let mut requests = Vec::new();
        while open || !self.backlog.is_empty() {
            let has_work = self.portions_left > 0 || !self.backlog.is_empty();
            queue.take(&mut requests, usize::MAX, if has_work { Duration::ZERO } else { LONG });
            let now_ns = self.clock.elapsed_ns();
            for request in requests.drain(..) {
                match request {
                    _ if !open => {}
                    LogCommand::Write(writes) => {
                        writes.into_iter().for_each(|write| self.backlog.push(write, now_ns));
                    }
                    LogCommand::LayOut => self.begin_laying_out(),
                    LogCommand::Stop => open = false,
                }
            }
            if !self.backlog.is_empty() {
                let changes = db.changes(&[FamilyName::DEFAULT])?;
                let mut gathered = Gathered { changes, durability: Durability::Buffered, done: Vec::new() };
                let writes = self.backlog.take(now_ns);
                self.gather(writes, &mut gathered)?;
                self.write(gathered, &mut on_done)?;
            } else if open && self.portions_left > 0 {
                self.lay_out_portion()?;
            }
            // After `on_done`, and not between syncs in quick succession, which it would delay.
            let is_idle = || self.backlog.is_empty() && queue.is_empty();
            if self.unmarked >= UNMARKED_MAX || (self.unmarked > 0 && is_idle()) {
                self.raise_mark()?;
            }
        }
        self.close()
    }

    fn begin_laying_out(&mut self) {
        let portions = LAID_OUT_FILES * self.file_portions;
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

    fn write(
        &mut self,
        gathered: Gathered,
        on_done: &mut impl FnMut(Vec<(GroupId, u64)>),
    ) -> Result<(), Fault> {
        let synced = gathered.durability == Durability::Synced && !gathered.changes.is_empty();
        if !gathered.changes.is_empty() {
            let (bytes, begun_ns) = (gathered.changes.size_bytes(), self.clock.elapsed_ns());
            self.db.write(gathered.changes, gathered.durability)?;
            if synced {
                let took_ns = self.clock.elapsed_ns() - begun_ns;
                self.backlog.synced(took_ns);
                (self.observer)(SyncedWrite { bytes, took_ns });
            }
        }
        if !gathered.done.is_empty() {
            on_done(gathered.done);
        }
        if synced {
            self.synced = self.db.sequence();
            self.unmarked += 1;
        }
        Ok(())
    }

    fn raise_mark(&mut self) -> Result<(), Fault> {
        self.unmarked = 0;
        self.mark.raise(self.synced).map_err(|e| self.mark_failed(&e))
    }

    fn mark_failed(&self, error: &std::io::Error) -> Fault {
        self.db.fail(super::mark_fault(self.mark.path(), error))
    }

    fn close(mut self) -> Result<(), Fault> {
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
