//! The log's queue, and the thread that writes it. While that thread is idle, another may write inline.
//!
//! Promises: writes of a group are applied in the order in which they were queued; a number is reported only
//! when its write is as durable as Raft needs; after a failure nothing more is reported, the node is notified
//! once, and every later call returns the fault. Must never report a number whose sync failed, or continue
//! after a failed sync.

use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use super::LogDb;
use super::sync_times::{DiskSpeed, SyncTimes};
use super::writer::{LAID_OUT_FILES, LogCommand, LogWriter};
use crate::channel::{self, Receiver, Sender};
use crate::entry::LogWrite;
use crate::error::Fault;
use crate::id::GroupId;
use crate::storage::db::RECYCLED_FILES_MAX;
use crate::storage::db::{Db, FamilyName};

/// How long the thread waits when nothing is queued. Any request wakes it earlier.
const LONG: Duration = Duration::from_secs(3_600);

/// Smaller table files are not worth a flush on a full disk: it may allocate a file of the write-ahead log.
const COMPACTION_BYTES_MIN: u64 = 64 << 20;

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
    writer: Weak<Mutex<LogWriter>>,
    times: Arc<SyncTimes>,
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
        let db = log.db.clone();
        let writer = Arc::new(Mutex::new(LogWriter::new(log, receiver.clone(), Box::new(on_done))));
        let times = writer.lock().times.clone();
        let queue = LogQueue { sender, db, times, writer: Arc::downgrade(&writer) };
        let run = move || {
            let ended = run(writer, receiver);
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
    /// The present speed of the disk. Never waits for it.
    pub fn disk_speed(&self) -> DiskSpeed {
        self.times.speed()
    }

    /// Queues a sync that only measures the disk.
    pub fn probe(&self) {
        // Fails only if the log is closed.
        let _ = self.sender.send(LogCommand::Probe);
    }

    /// Frees the space of truncated entries. Blocks.
    pub fn compact_deleted(&self) -> Result<(), Fault> {
        if self.db.file_bytes(FamilyName::DEFAULT, &[], &[0xff; 18]) < COMPACTION_BYTES_MIN {
            return Ok(());
        }
        self.db.flush(&[FamilyName::DEFAULT])?;
        self.db.compact_deleted(FamilyName::DEFAULT)
    }

    /// Removes truncated entries from all files, however few they are. Blocks while it compacts. The files of
    /// the write-ahead log are kept for reuse, so the log's thread then overwrites them.
    pub fn wipe_deleted(&self) -> Result<(), Fault> {
        self.db.flush(&[FamilyName::DEFAULT])?;
        self.db.compact_deleted(FamilyName::DEFAULT)?;
        self.sender.send(LogCommand::LayOut(RECYCLED_FILES_MAX + 2)).map_err(|_| self.closed())
    }

    /// Queues `writes`. The queue is bounded by its users: a Raft group has a bounded number of entries in
    /// flight.
    pub fn write(&self, writes: Vec<LogWrite>) -> Result<(), Fault> {
        self.db.check()?;
        self.sender.send(LogCommand::Write(writes)).map_err(|_| self.closed())
    }

    /// Queues `writes` without waking the thread. The caller must then call
    /// [`write_inline`](Self::write_inline).
    pub fn stage(&self, writes: Vec<LogWrite>) -> Result<(), Fault> {
        self.db.check()?;
        self.sender.send_quietly(LogCommand::Write(writes)).map_err(|_| self.closed())
    }

    /// Writes, syncs and reports the queued writes on the calling thread. If the log is busy or its disk is
    /// slow, leaves them to the log thread and returns `None`.
    pub fn write_inline(&self) -> Option<InlineWrite<'_>> {
        self.run_inline(LogWriter::write_queued).then(|| InlineWrite(self))
    }

    /// Returns whether `step` has run and succeeded. The log thread gets all remaining work, and reports a
    /// failure.
    fn run_inline(&self, step: fn(&mut LogWriter) -> Result<(), Fault>) -> bool {
        let Some(writer) = self.writer.upgrade() else { return false };
        let mut writer = writer.try_lock().filter(|writer| writer.is_idle() && writer.is_disk_fast());
        let has_run = writer.as_mut().is_some_and(|writer| writer.attempt(step).is_ok());
        if !writer.is_some_and(|writer| writer.is_idle()) {
            // Fails only if the thread has ended.
            let _ = self.sender.send(LogCommand::Wake);
        }
        has_run
    }

    fn closed(&self) -> Fault {
        self.db.failure().unwrap_or_else(|| Fault::new("the log is closed: the node is stopping"))
    }

    /// Preallocates files of the write-ahead log while nothing is queued: fills them with zeros and retires
    /// them, so that later writes reuse their blocks. A sync then has no new file size to record, which
    /// halves its time. Without preallocation, files are reused only after tens of megabytes of writes. Does
    /// nothing if the disk is nearly full.
    pub fn preallocate(&self) {
        // If this fails, the log is closed, and there will be no later writes.
        let _ = self.sender.send(LogCommand::LayOut(LAID_OUT_FILES));
    }
}

fn run(writer: Arc<Mutex<LogWriter>>, queue: Receiver<LogCommand>) -> Result<(), Fault> {
    loop {
        let mut writer = writer.lock();
        writer.attempt(LogWriter::write_queued)?;
        writer.attempt(LogWriter::raise_mark_if_due)?;
        if writer.has_ended() {
            return writer.attempt(LogWriter::close);
        }
        if writer.is_idle() {
            drop(writer);
            queue.wait(LONG);
        }
    }
}

/// Raises the watermark when it is dropped, so that a client can get its answer first.
pub struct InlineWrite<'a>(&'a LogQueue);

impl Drop for InlineWrite<'_> {
    fn drop(&mut self) {
        self.0.run_inline(LogWriter::raise_mark_if_due);
    }
}
