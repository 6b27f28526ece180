//! Loads the blocks that waiting commands will read, by running each command once before its turn.
//!
//! The applier reads one block at a time, so a state beyond the caches makes it wait for the disk at almost
//! every command. Only the guest knows which rows a command needs. Such a *trial* therefore runs the command
//! alone on the published state, in a spare instance. Earlier commands may change the values that it sees,
//! but rarely the keys. Many trials wait for the disk at once, and the applier then finds their blocks
//! cached.
//!
//! Trials double the guest's work, so a machine has them only while its reads are slow.
//!
//! Promises: a trial's result is dropped, with its lines, crashes and figures. The applier never waits for a
//! trial, and a trial ends at its next read once its batch is applied.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;

use super::Replica;
use crate::entry::{Entry, EntryKind};
use crate::error::Fault;
use crate::id::Index;
use crate::machine::apply;
use crate::machine::batch::{Act, Batch, Operation};
use crate::machine::view::{Direction, Span, Table, View, Visitor};
use crate::memory::Share;
use crate::node::module_cache::components::MachineComponents;
use crate::priority::lower_priority;
use crate::storage::state::with_disk_waits;

/// Trials run for the entries up to this far after the applied one. Earlier, their blocks might be evicted.
const AHEAD_ENTRIES_MAX: usize = 32;
/// The fuel of a trial: some tens of milliseconds, for hundreds of rows in an interpreted language.
const TRIAL_FUEL: u64 = 50_000_000;
/// The threads divide the pool's share of memory, and each has at least this much for its trial to grow.
const THREAD_BYTES_MIN: usize = 2 << 20;
const THREADS_MAX: usize = 32;
/// The threads that one offer starts, so that it returns soon.
const STARTED_THREADS_MAX: usize = 8;
/// A thread without a trial for this long ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A machine's score is this many times its waits for the disk, less the time of its batches. So it rises
/// while the applier would wait for over a quarter of its time. From the minimum on, it has trials.
const WAIT_FACTOR: u64 = 4;
const SCORE_NS_MIN: u64 = 20_000_000;
const SCORE_NS_MAX: u64 = 200_000_000;

/// The trials of one replica of a stored machine.
pub(in crate::node) struct Lookahead {
    replica: Weak<Replica>,
    components: MachineComponents,
    score_ns: AtomicU64,
    waiting: Mutex<WaitingBatches>,
}

#[derive(Default)]
struct WaitingBatches {
    /// The last entry that was offered.
    last: Index,
    batches: VecDeque<Arc<TrialBatch>>,
    /// Whether the replica is in the pool's queue.
    is_queued: bool,
}

struct TrialBatch {
    index: Index,
    data: Bytes,
    /// Decoded by the first trial.
    batch: OnceLock<Batch>,
    /// The position of the next operation to try.
    next: AtomicUsize,
}

impl Lookahead {
    pub fn new(replica: &Arc<Replica>, components: MachineComponents) -> Lookahead {
        let (score_ns, waiting) = Default::default();
        Lookahead { replica: Arc::downgrade(replica), components, score_ns, waiting }
    }

    /// Records the waits of a batch or a trial, and the time that it has taken from the applier.
    pub fn note_waits(&self, waited_ns: u64, applier_ns: u64) {
        let next = |score_ns: u64| (score_ns + WAIT_FACTOR * waited_ns).saturating_sub(applier_ns);
        // The closure refuses no value.
        let _ = self
            .score_ns
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |it| Some(next(it).min(SCORE_NS_MAX)));
    }

    /// Runs one operation, and drops the result.
    fn try_operation(
        &self,
        replica: Arc<Replica>,
        trial: &TrialBatch,
        operation: &Operation,
        pool: &Arc<Prefetcher>,
    ) {
        let (state, Some(batch)) = (replica.read_state(), trial.batch.get()) else { return };
        let growth_bytes_max = Share::Prefetching.bytes() / threads_max();
        let spare = state.applied.module.and_then(|module| self.components.spare(module, growth_bytes_max));
        let Some((mut guest, _permit)) = spare else { return };
        let mut applied = state.applied;
        applied.settings.input_fuel = Some(TRIAL_FUEL);
        applied.settings.memory_bytes = None;
        // A session would refuse a number whose predecessors still wait.
        let operations = vec![Operation { numbered: None, ..operation.clone() }];
        let alone = Batch { operations, begins_term: false, time_ms: batch.time_ms, version: batch.version };
        let view = TrialView { rows: state.view.clone(), replica, index: trial.index, pool: pool.clone() };
        let run = || drop(apply::stored(&applied, trial.index, &alone, Arc::new(view), guest.as_mut()));
        let ((), waited_ns) = with_disk_waits(run);
        pool.trials.inc();
        self.note_waits(waited_ns, 0);
    }
}

/// The published rows, until the applier has passed a trial.
struct TrialView {
    rows: Arc<dyn View>,
    replica: Arc<Replica>,
    index: Index,
    pool: Arc<Prefetcher>,
}

impl TrialView {
    fn check(&self) -> Result<(), Fault> {
        let is_over = self.pool.is_over(&self.replica, self.index);
        if is_over { Err(Fault::new("the trial is no longer needed")) } else { Ok(()) }
    }
}

impl View for TrialView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.check()?;
        self.rows.get(table, key)
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        self.check()?;
        self.rows.scan(table, span, direction, visit)
    }
}

/// The threads that run the trials of a node. The replicas take turns, one trial at a time.
pub(in crate::node) struct Prefetcher {
    queue: Mutex<TrialQueue>,
    /// Announces new trials, a stop, and the end of a thread.
    changed: Condvar,
    is_stopped: AtomicBool,
    trials: Counter,
}

#[derive(Default)]
struct TrialQueue {
    replicas: VecDeque<Arc<Lookahead>>,
    threads: usize,
}

/// Counts a thread until it ends, also by a panic.
struct TrialThread(Arc<Prefetcher>);

impl Drop for TrialThread {
    fn drop(&mut self) {
        self.0.queue.lock().threads -= 1;
        self.0.changed.notify_all();
    }
}

impl Prefetcher {
    /// A pool without threads, which counts its trials in `trials`.
    pub fn new(trials: Counter) -> Arc<Prefetcher> {
        let (queue, changed, is_stopped) = Default::default();
        Arc::new(Prefetcher { queue, changed, is_stopped, trials })
    }

    /// Queues trials for the entries that a replica applies next, if its reads are slow.
    pub fn offer<'e>(self: &Arc<Self>, replica: &Replica, entries: impl Iterator<Item = &'e Entry>) {
        let lookahead =
            replica.lookahead.get().filter(|it| it.score_ns.load(Ordering::Relaxed) >= SCORE_NS_MIN);
        let Some(lookahead) = lookahead else { return };
        let applied = replica.read_state.load().applied.index;
        let last = Index(applied.0 + AHEAD_ENTRIES_MAX as u64);
        let (mut queue, mut waiting) = (self.queue.lock(), lookahead.waiting.lock());
        waiting.batches.retain(|trial| trial.index > applied);
        let before = waiting.batches.len();
        for entry in entries.take(AHEAD_ENTRIES_MAX).take_while(|entry| entry.index <= last) {
            if entry.kind == EntryKind::Batch && entry.index > waiting.last {
                let (index, data, (batch, next)) = (entry.index, entry.data.clone(), Default::default());
                waiting.batches.push_back(Arc::new(TrialBatch { index, data, batch, next }));
                waiting.last = index;
            }
        }
        if waiting.batches.len() == before || self.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        if !std::mem::replace(&mut waiting.is_queued, true) {
            queue.replicas.push_back(lookahead.clone());
        }
        let missing = threads_max().saturating_sub(queue.threads).min(STARTED_THREADS_MAX);
        queue.threads += missing;
        drop((waiting, queue));
        self.changed.notify_all();
        for thread in std::iter::repeat_with(|| TrialThread(self.clone())).take(missing) {
            if let Err(why) = std::thread::Builder::new().name("prefetch".into()).spawn(move || thread.run())
            {
                tracing::debug!(%why, "cannot start a thread for trials");
            }
        }
    }

    /// Ends all trials, and waits for the threads.
    pub fn stop(&self) {
        let mut queue = self.queue.lock();
        self.is_stopped.store(true, Ordering::Relaxed);
        queue.replicas.clear();
        self.changed.notify_all();
        self.changed.wait_while(&mut queue, |queue| queue.threads > 0);
    }

    fn is_over(&self, replica: &Replica, index: Index) -> bool {
        replica.read_state.load().applied.index >= index || self.is_stopped.load(Ordering::Relaxed)
    }

    /// Waits for the first batch of the next replica. Returns `None` if the calling thread should end.
    fn next_batch(&self) -> Option<(Arc<Lookahead>, Arc<TrialBatch>)> {
        let mut queue = self.queue.lock();
        while !self.is_stopped.load(Ordering::Relaxed) && queue.threads <= threads_max() {
            if let Some(lookahead) = queue.replicas.pop_front() {
                let mut waiting = lookahead.waiting.lock();
                waiting.batches.retain(|trial| !trial.is_exhausted());
                waiting.is_queued = !waiting.batches.is_empty();
                if let Some(trial) = waiting.batches.front() {
                    queue.replicas.push_back(lookahead.clone());
                    return Some((lookahead.clone(), trial.clone()));
                }
            } else if self.changed.wait_for(&mut queue, IDLE_TIMEOUT).timed_out() {
                break;
            }
        }
        None
    }
}

impl TrialBatch {
    fn is_exhausted(&self) -> bool {
        self.batch.get().is_some_and(|batch| self.next.load(Ordering::Relaxed) >= batch.operations.len())
    }
}

impl TrialThread {
    fn run(self) {
        lower_priority();
        while let Some((lookahead, trial)) = self.0.next_batch() {
            // An entry that does not decode halts the machine when it is applied.
            let batch = trial.batch.get_or_init(|| Batch::read(trial.data.clone()).unwrap_or_default());
            let replica = lookahead.replica.upgrade().filter(|it| !self.0.is_over(it, trial.index));
            let Some(replica) = replica else {
                trial.next.fetch_max(batch.operations.len(), Ordering::Relaxed);
                continue;
            };
            let operation = batch.operations.get(trial.next.fetch_add(1, Ordering::Relaxed));
            let calls_guest =
                |it: &&Operation| matches!(it.act, Some(Act::Command(_) | Act::Deliver(_) | Act::Outbox(_)));
            if let Some(operation) = operation.filter(calls_guest) {
                lookahead.try_operation(replica, &trial, operation, &self.0);
            }
        }
    }
}

fn threads_max() -> usize {
    (Share::Prefetching.bytes() / THREAD_BYTES_MIN).clamp(1, THREADS_MAX)
}
