//! A machine's replica on this node: its queue of committed entries, the applier, and the state that queries
//! read.
//!
//! # Layout
//! - `raft_loop`: steps all Raft groups, and queues committed entries
//! - `applier`, `workers`: apply them
//! - `backlog`: measures and bounds the entries that wait; `shortcuts`: when a command saves a hand-off
//! - `read_time`: the time that queries see; `crash_reasons`: why commands crashed, for their repetitions
//! - `sweep`: selects the machines that periodic work visits; `sizes`: measures many machines again and again
//! - `context`: state that these threads share; `background_tasks`: what they leave to others
//! - `open`: opens a replica; `machine`, `registry`: the open machines; `stored_queries`: queries of stored
//!   ones
//! - `consistency_check`: compares hashes with the leader; `halt_record`: the stored reason of a halt
//! - `disputes`: the hashes that need further votes
//! - `damage`: the damage that is known and not healed
//! - `inline_sync`: syncs the log for a lone command on its connection's thread
//! - `leader_wait`: holds requests while their group has no leader
//! - `outbox_signal`: wakes the task that delivers timers, messages and webhooks
//! - `replay_source`: what resident machines are rebuilt from; `recent`: the last batches and states
//! - `replay_cost`: measures that work; `snapshot_trial`: proves their snapshots
//! - `snapshot_findings`: what those proofs have found; `handover`: tries a change of their module
//! - `recent_queries`: the queries with which that trial compares the saved state
//! - `query_crashes`: the queries that crashed here; `table_versions`: finds rows that a module cannot read
//! - `recovery`: finishes snapshot installs after a crash; `calls`: the output and the figures of calls
//! - `read_set`, `read_tracker`: the reads of live queries; `long_functions`: queries that need more fuel
//! - `query_cache`: the answers of repeated queries; `prefetch`: loads blocks for the commands that wait
//! - `busy_time`: the share of its core that a replica uses
//! - `log_holds`: keeps entries until every archiver has them; `query_log`: logs what queries print

pub(in crate::node) mod applier;
pub(in crate::node) mod background_tasks;
mod backlog;
mod busy_time;
pub(in crate::node) mod calls;
pub(in crate::node) mod consistency_check;
pub(in crate::node) mod context;
pub(in crate::node) mod crash_reasons;
pub(in crate::node) mod damage;
pub(in crate::node) mod disputes;
pub(in crate::node) mod halt_record;
pub(in crate::node) mod handover;
pub(in crate::node) mod inline_sync;
pub(in crate::node) mod leader_wait;
pub(in crate::node) mod log_holds;
mod long_functions;
pub(in crate::node) mod machine;
pub(in crate::node) mod open;
mod outbox_signal;
pub(in crate::node) mod prefetch;
pub(in crate::node) mod query_cache;
pub(in crate::node) mod query_crashes;
mod query_log;
pub(in crate::node) mod raft_loop;
pub(in crate::node) mod read_set;
pub(in crate::node) mod read_time;
pub(in crate::node) mod read_tracker;
pub(in crate::node) mod recent;
mod recent_queries;
pub(in crate::node) mod recovery;
pub(in crate::node) mod registry;
pub(in crate::node) mod replay_cost;
pub(in crate::node) mod replay_source;
mod shortcuts;
pub(in crate::node) mod sizes;
pub(in crate::node) mod snapshot_findings;
pub(in crate::node) mod snapshot_trial;
pub(in crate::node) mod stored_queries;
pub(in crate::node) mod sweep;
mod table_versions;
pub(in crate::node) mod workers;

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::workers::fairness;
use super::metrics::seconds;
use crate::entry::Entry;
use crate::error::Error;
use crate::id::{Digest, GroupId, Index, LogTime, Revision, Term};
use crate::machine::batch::AppliedState;
use crate::machine::view::View;
use crate::node::metrics::MachineUsage;
use crate::node::replica::applier::Applier;
use crate::node::replica::backlog::{Backlog, ENTRY_OVERHEAD_BYTES};
use crate::node::replica::busy_time::BusyTime;
use crate::node::replica::calls::ReplicaCalls;
use crate::node::replica::context::NodeContext;
use crate::node::replica::disputes::Standing;
use crate::node::replica::outbox_signal::OutboxSignal;
use crate::node::replica::prefetch::Lookahead;
use crate::node::replica::query_crashes::QueryCrashes;
use crate::node::replica::raft_loop::Waiter;
use crate::node::replica::read_time::ReadClock;
use crate::node::replica::read_tracker::{TrackerSlot, Written};
use crate::node::replica::recent::Window;
use crate::node::replica::recent_queries::RecentQueries;
use crate::node::replica::snapshot_findings::{SnapshotFindings, UNRESTORABLE};
use crate::node::replica::workers::fairness::Pass;
use crate::priority;
use crate::raft::{ReadPoint, Role, RoleChange, SnapshotHead};
use crate::storage::state::with_disk_waits;
use crate::thread_safe::thread_safe;
use crate::time::{Clock, Now};
use crate::watch::{HistoryView, Hub};

/// The least time between two moments when a halted replica leaves the leadership to another one.
const LEAVING_INTERVAL_MS: u64 = 10_000;

/// Why a replica is closed whose machine lives on.
pub(in crate::node) const MOVED: &str = "its replica has moved to another node";

/// A committed entry, with the callers that wait for its outcomes.
pub struct CommittedEntry {
    /// The entry.
    pub entry: Entry,
    /// One for each operation; empty if no caller on this node waits.
    pub waiters: Vec<Option<Waiter>>,
}

/// A snapshot or committed entries to apply, in order.
pub struct Job {
    /// A staged snapshot that replaces the state before the entries are applied.
    pub snapshot: Option<SnapshotHead>,
    /// The entries. An empty list retries those that already wait, for example for a module.
    pub entries: Vec<CommittedEntry>,
    /// When the job was queued, on the node's clock.
    pub since_ns: u64,
}

/// The work that waits for a worker.
#[derive(Default)]
struct Queue {
    jobs: Vec<Job>,
    /// An entry to run ahead of its commit, after the jobs.
    uncommitted: Option<Box<Entry>>,
}

/// The state after an applied batch, as queries read it.
pub struct ReadState {
    /// The machine's applied index, hash and counters.
    pub applied: AppliedState,
    /// The term of the last applied entry; 0 after a start, until an entry is applied.
    pub term: Term,
    /// Whether that term is known to have no batch yet. Its first batch will extend the leases of clients.
    pub is_term_empty: bool,
    /// An immutable view of its tables.
    pub view: Arc<dyn View>,
    /// When the batch was applied, on the node's monotonic clock.
    pub at_ms: u64,
}

impl ReadState {
    /// The history that watchers can read.
    pub fn history_view(&self) -> HistoryView<'_> {
        HistoryView { revision: self.applied.revision, first: self.first_kept(), view: &*self.view }
    }

    /// The first revision whose events are kept.
    pub fn first_kept(&self) -> Revision {
        // The first revision has no events.
        self.applied.history_first.max(Revision::FIRST.next())
    }
}

/// A machine's replica on this node.
pub struct Replica {
    /// The group that orders the machine's inputs.
    pub group: GroupId,
    queue: Mutex<Queue>,
    backlog: Mutex<Backlog>,
    /// Whether a worker has this replica, or it is queued for one.
    taken: AtomicBool,
    /// A bit for each sweep that knows that the replica has been active.
    sweeps: AtomicU8,
    /// Until this time, on the node's monotonic clock, it counts as heavy: see `fairness`.
    heavy_until_ms: AtomicU64,
    /// Until this time it does not give way, because it has lagged.
    exempt_until_ms: AtomicU64,
    /// When a light replica would have applied as many bytes as this one.
    bytes_until_ms: AtomicU64,
    /// Whether the commands of its last pass were long.
    has_long_commands: AtomicBool,
    applier: Mutex<Applier>,
    read_state: ArcSwap<ReadState>,
    /// Wakes the tasks that wait for an index, after a new state or a halt.
    applied: Notify,
    /// Whether a task has begun to wait since the last batch.
    is_awaited: AtomicBool,
    role: Mutex<Option<RoleChange>>,
    time: ReadClock,
    /// Whether it cannot follow its leader, as far as streams have asked.
    is_cut_off: AtomicBool,
    /// The highest term of any applied entry.
    applied_term: AtomicU64,
    halted: ArcSwap<Option<Halted>>,
    /// When this replica last left the leadership to another one because it was halted, on the node's
    /// monotonic clock; 0 if never.
    left_leadership_ms: AtomicU64,
    /// The missing module that the next entry needs.
    missing_module: Mutex<Option<Digest>>,
    /// How many snapshots have replaced the state. Most replicas never need it.
    installs: OnceLock<watch::Sender<u64>>,
    /// How many forks it has applied since the node started.
    forks: AtomicU64,
    /// The same for steps of its time.
    steps: AtomicU64,
    recent: Window,
    /// The machine's watchers on this node.
    hub: Arc<Hub>,
    /// The read sets of its live queries.
    pub(in crate::node) tracker: TrackerSlot,
    /// What the replica has applied since the node started, for the metrics.
    pub usage: Mutex<MachineUsage>,
    pub(in crate::node) busy: Mutex<BusyTime>,
    /// Only a stored machine has one.
    pub(in crate::node) lookahead: OnceLock<Arc<Lookahead>>,
    pub(in crate::node) calls: ReplicaCalls,
    /// Wakes the task that serves the outbox while this replica leads.
    pub(in crate::node) outbox: OutboxSignal,
    pub(in crate::node) query_crashes: QueryCrashes,
    pub(in crate::node) snapshot_findings: SnapshotFindings,
    /// The latest queries of a resident machine.
    recent_queries: RecentQueries,
    pub(in crate::node) standing: Standing,
}

thread_safe!(Replica: group, queue, taken, sweeps, heavy_until_ms, bytes_until_ms, has_long_commands, applier,
    read_state, applied, is_awaited, role, time, is_cut_off,
    applied_term, halted, left_leadership_ms, missing_module,
    backlog, exempt_until_ms, installs, forks, steps, recent, hub, tracker, usage, calls,
    query_crashes, outbox, snapshot_findings, recent_queries, standing, busy, lookahead);

/// Why a machine is not served here.
#[derive(Clone)]
struct Halted {
    why: String,
    end: HaltEnd,
}

/// What ends a halt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HaltEnd {
    /// A snapshot that replaces the state.
    Snapshot,
    /// The same for a state that the disk has damaged. The node asks for the snapshot by itself.
    Healing,
    /// Another attempt to apply the entry, or a snapshot.
    Retry,
    /// Nothing: the machine is closed on this node.
    Never,
}

impl Replica {
    /// A replica whose state is `read_state`.
    pub fn new(group: GroupId, applier: Applier, read_state: ReadState, hub: Arc<Hub>) -> Replica {
        let time = ReadClock::default();
        time.note_stamp(read_state.applied.time, read_state.at_ms);
        Replica {
            group,
            queue: Mutex::default(),
            backlog: Mutex::default(),
            taken: AtomicBool::new(false),
            sweeps: AtomicU8::new(0),
            heavy_until_ms: AtomicU64::new(0),
            exempt_until_ms: AtomicU64::new(0),
            bytes_until_ms: AtomicU64::new(0),
            has_long_commands: AtomicBool::new(false),
            calls: ReplicaCalls::new(&applier.machine, read_state.applied.index),
            applier: Mutex::new(applier),
            read_state: ArcSwap::from_pointee(read_state),
            applied: Notify::new(),
            is_awaited: AtomicBool::new(false),
            role: Mutex::new(None),
            time,
            is_cut_off: AtomicBool::new(false),
            applied_term: AtomicU64::new(0),
            halted: ArcSwap::from_pointee(None),
            left_leadership_ms: AtomicU64::new(0),
            missing_module: Mutex::new(None),
            installs: OnceLock::new(),
            forks: AtomicU64::new(0),
            steps: AtomicU64::new(0),
            recent: Window::default(),
            hub,
            tracker: TrackerSlot::default(),
            usage: Mutex::default(),
            busy: Mutex::default(),
            lookahead: OnceLock::new(),
            outbox: OutboxSignal::default(),
            query_crashes: QueryCrashes::default(),
            snapshot_findings: SnapshotFindings::default(),
            recent_queries: RecentQueries::default(),
            standing: Standing::default(),
        }
    }

    /// Queues a job. Returns true if no worker has the replica, so that the caller must schedule it.
    pub(super) fn push(&self, job: Job) -> bool {
        let last = job.entries.last().map(|committed| committed.entry.index);
        if let Some(last) = last.or(job.snapshot.as_ref().map(|snapshot| snapshot.index)) {
            let sizes = job.entries.iter().map(|committed| committed.entry.data.len() + ENTRY_OVERHEAD_BYTES);
            self.backlog().add(last, sizes.sum(), job.since_ns / 1_000_000);
        }
        self.queue.lock().jobs.push(job);
        !self.taken.swap(true, Ordering::AcqRel)
    }

    /// The same for an entry to run ahead of its commit.
    fn push_uncommitted(&self, entry: Entry) -> bool {
        self.queue.lock().uncommitted = Some(Box::new(entry));
        !self.taken.swap(true, Ordering::AcqRel)
    }

    /// Locks the backlog, without the entries that were applied meanwhile.
    fn backlog(&self) -> parking_lot::MutexGuard<'_, Backlog> {
        let mut backlog = self.backlog.lock();
        backlog.remove_up_to(self.read_state.load().applied.index);
        backlog
    }

    /// For how long a committed entry has waited here, `now_ms` after the node's start. Entries that a halted
    /// replica has skipped do not count.
    pub(in crate::node) fn lag_ms(&self, now_ms: u64) -> u64 {
        self.backlog().lag_ms(now_ms)
    }

    /// Whether it can apply nothing until a later entry brings an exhaustion decision.
    pub(in crate::node) fn awaits_decision(&self) -> bool {
        self.backlog.lock().awaits_decision
    }

    /// Applies the queued jobs. Returns true if more have arrived, so that the caller must schedule the
    /// replica again. `others_wait` tells whether other replicas wait for a worker.
    pub(super) fn work(&self, context: &NodeContext, others_wait: impl Fn() -> bool) -> bool {
        let mut applier = self.applier.lock();
        let begun_ns = context.clock.elapsed_ns();
        let Queue { jobs, uncommitted } = std::mem::take(&mut *self.queue.lock());
        if !jobs.is_empty() {
            let has_clients =
                jobs.iter().flat_map(|job| &job.entries).any(|committed| !committed.waiters.is_empty());
            let has_clients =
                self.is_awaited.swap(false, Ordering::Relaxed) || has_clients || self.hub.present() > 0;
            self.apply(&mut applier, jobs, context);
            let is_time = !others_wait();
            if has_clients && is_time && !priority::is_low() {
                // Lets the clients that were just answered run first, if they were woken on this core. A
                // worker of low priority would give up its whole, long time slice.
                std::thread::yield_now();
            }
            self.report_applied(&applier, context);
            // Among many busy machines, a prepared instance would leave the processor's caches before its
            // batch.
            applier.recycle_instance(is_time);
        }
        if let Some(entry) = uncommitted {
            context.prefetcher.offer(self, std::iter::once(&*entry));
            applier.speculate(self, &entry, others_wait(), context);
        }
        self.busy.lock().add(begun_ns, context.clock.elapsed_ns());
        drop(applier);
        self.release()
    }

    /// Whether a job is only a small batch that has already run, and that no watcher needs.
    fn is_quick_to_finish(&self, job: &Job) -> bool {
        self.try_applier().is_some_and(|applier| applier.is_quick_to_finish(self, job))
    }

    /// Like [`work`](Self::work), for a thread that must not run a guest or wait for the disk. Leaves the job
    /// in the queue unless it is quick to finish.
    fn finish(&self, context: &NodeContext) -> bool {
        if let Some(mut applier) = self.try_applier().filter(|_| context.state.has_room()) {
            let mut queue = self.queue.lock();
            if matches!(&queue.jobs[..], [job] if applier.is_quick_to_finish(self, job)) {
                let jobs = std::mem::take(&mut queue.jobs);
                drop(queue);
                let _guard = context.metrics.health.dead_tasks.guard("thread that finishes a batch");
                let begun_ns = context.clock.elapsed_ns();
                self.apply(&mut applier, jobs, context);
                self.report_applied(&applier, context);
                self.busy.lock().add(begun_ns, context.clock.elapsed_ns());
            }
        }
        self.release()
    }

    /// Ends a thread's turn. Returns true if more work has arrived, and no other thread has taken it.
    fn release(&self) -> bool {
        self.taken.store(false, Ordering::Release);
        // A thread that pushed a job before the store saw `taken` and did not schedule the replica.
        let queue = self.queue.lock();
        (!queue.jobs.is_empty() || queue.uncommitted.is_some()) && !self.taken.swap(true, Ordering::AcqRel)
    }

    fn apply(&self, applier: &mut Applier, jobs: Vec<Job>, context: &NodeContext) {
        let (before, mut bytes, mut jobs) = (*self.usage.lock(), 0, jobs.into_iter());
        while let Some(job) = jobs.next() {
            let waited_ns = context.clock.elapsed_ns() - job.since_ns;
            context.metrics.stages.apply_wait.observe(seconds(waited_ns));
            if let Some(snapshot) = job.snapshot {
                applier.install(self, &snapshot, context);
            }
            if job.entries.is_empty() {
                applier.retry(self, context);
                applier.resume(self, context);
            }
            let mut entries = job.entries.into_iter();
            while let Some(committed) = entries.next() {
                bytes += committed.entry.data.len();
                let later =
                    entries.as_slice().iter().chain(jobs.as_slice().iter().flat_map(|it| &it.entries));
                context.prefetcher.offer(self, std::iter::once(&committed).chain(later).map(|it| &it.entry));
                applier.apply_next(self, committed, context);
                if priority::is_low() && fairness::is_exempt(self, context.clock.elapsed_ns() / 1_000_000) {
                    // Leaves the rest to a worker of normal priority.
                    let entries = Vec::from_iter(&mut entries);
                    let rest = Some(Job { snapshot: None, entries, since_ns: job.since_ns });
                    let rest = rest.filter(|job| !job.entries.is_empty()).into_iter().chain(&mut jobs);
                    self.queue.lock().jobs.splice(..0, rest);
                }
            }
        }
        self.backlog.lock().note_pass(applier.passed(), applier.awaits_decision());
        let usage = *self.usage.lock();
        let pass = Pass { fuel: usage.fuel - before.fuel, commands: usage.commands - before.commands, bytes };
        context.fairness.note_pass(self, pass, context.clock.elapsed_ns() / 1_000_000);
        context.activity.note(self);
    }

    /// Runs a batch, and notes how long it has waited for the disk.
    fn noting_waits<T>(&self, clock: &Clock, run: impl FnOnce() -> T) -> T {
        let Some(lookahead) = self.lookahead.get() else { return run() };
        let (begun_ns, (result, waited_ns)) = (clock.elapsed_ns(), with_disk_waits(run));
        lookahead.note_waits(waited_ns, clock.elapsed_ns() - begun_ns);
        result
    }

    fn report_applied(&self, applier: &Applier, context: &NodeContext) {
        // The group may be open again, for another replica.
        if !self.ended() {
            context.applied(self.group, applier.passed());
        }
    }

    /// Locks the applier, for snapshots. Waits for the batch that is being applied.
    pub(super) fn applier(&self) -> parking_lot::MutexGuard<'_, Applier> {
        self.applier.lock()
    }

    /// Locks the applier, if no batch is being applied.
    pub(super) fn try_applier(&self) -> Option<parking_lot::MutexGuard<'_, Applier>> {
        self.applier.try_lock()
    }

    /// Publishes the state after a batch to queries.
    pub(super) fn publish(&self, read_state: ReadState, written: Written) {
        let (term, after, before) = (read_state.term, &read_state.applied, self.read_state());
        if after.time != before.applied.time {
            self.time.note_stamp(after.time, read_state.at_ms);
        }
        // A fault may have kept the entry before this one from being published.
        let is_continuous = after.index == before.applied.index.next()
            && after.module == before.applied.module
            && after.is_rolling_back == before.applied.is_rolling_back;
        let (index, written) = match is_continuous {
            true => (after.index, written),
            false => (after.index.min(before.applied.index.next()), Written::Everything),
        };
        self.tracker.change(index, written, || self.read_state.store(Arc::new(read_state)));
        self.applied_term.fetch_max(term.0, Ordering::Release);
        self.applied.notify_waiters();
    }

    /// Gives an idle replica a new view of the same rows. A view is a snapshot of the whole database, so an
    /// old one keeps the rows on disk that other machines have deleted since.
    pub(super) fn renew_view(&self, context: &NodeContext) {
        let Some(_applier) = self.try_applier().filter(|_| !self.ended()) else { return };
        let view = context.state.snapshot_view(self.group);
        self.read_state.store(Arc::new(ReadState { view, ..*self.read_state() }));
    }

    /// Frees memory of a replica that has applied nothing since `idle_since_ms`, unless it is halted.
    pub(super) fn shrink_if_idle(&self, idle_since_ms: u64) {
        if self.read_state.load().at_ms <= idle_since_ms
            && let Some(mut applier) = self.try_applier()
            && self.halt_end().is_none()
        {
            applier.shrink();
            self.backlog().shrink();
        }
    }

    /// Drops the component and the prepared instance of a replica that has applied nothing since
    /// `idle_since_ms`.
    pub(super) fn unload_if_idle(&self, idle_since_ms: u64) {
        if self.read_state.load().at_ms <= idle_since_ms
            && let Some(mut applier) = self.try_applier()
        {
            applier.unload();
        }
    }

    /// The state that queries read.
    pub fn read_state(&self) -> Arc<ReadState> {
        self.read_state.load_full()
    }

    /// The applied state and the rows that queries read.
    fn published(&self) -> (AppliedState, Arc<dyn View>) {
        let read_state = self.read_state.load();
        (read_state.applied, read_state.view.clone())
    }

    /// Counts a fork, before its state is published.
    fn note_fork(&self) {
        self.forks.fetch_add(1, Ordering::Release);
    }

    /// How many forks it has applied, for tasks that must drop what they cached.
    pub fn forks(&self) -> u64 {
        self.forks.load(Ordering::Acquire)
    }

    /// The same with the steps of its time, for tasks that cache times.
    pub fn time_breaks(&self) -> u64 {
        self.forks() + self.steps.load(Ordering::Acquire)
    }

    /// Forgets the recent batches that cannot be run again without `module`.
    pub(in crate::node) fn forget_module(&self, module: Digest) {
        self.recent.forget_module(module);
    }

    /// This replica's role in its Raft group.
    pub fn role(&self) -> Option<RoleChange> {
        *self.role.lock()
    }

    /// Whether this replica leads its group, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.leading_term().is_some()
    }

    /// The term in which this replica leads its group; `None` if it does not.
    pub fn leading_term(&self) -> Option<Term> {
        self.role().filter(|role| role.role == Role::Leader).map(|role| role.term)
    }

    /// The current time for queries of `read_state`, in milliseconds since the Unix epoch.
    pub fn time_ms(&self, read_state: &ReadState, clock: &Clock) -> u64 {
        self.time.read(read_state.applied.index, read_state.applied.time, clock.elapsed_ns() / 1_000_000)
    }

    /// How far the machine's time is ahead of the cluster's. Only a leader knows that exactly.
    pub(in crate::node) fn ahead_ms(&self, context: &NodeContext) -> i64 {
        let (state, now) = (self.read_state.load(), context.cluster_clock.now());
        self.time.read(state.applied.index, state.applied.time, now.monotonic_ms) as i64 - now.wall_ms as i64
    }

    /// Records the leader's time in a read point that this replica has reached.
    pub(super) fn note_time(&self, point: ReadPoint, clock: &Clock) {
        self.time.note_reading(point.index, point.time, clock.elapsed_ns() / 1_000_000);
    }

    /// Records that the machine's time has jumped in `term`, before the state after that is published.
    fn note_step(&self, applied: &AppliedState, term: Term, clock: &Clock) {
        // Locked, so that a new term's clock is not overwritten.
        let role = self.role.lock();
        let is_own = role.is_some_and(|role| role.role == Role::Leader && role.term == term);
        self.time.note_step(applied.index, applied.time, is_own, clock.now().monotonic_ms);
    }

    /// Sets whether it cannot follow its leader. If so, wakes its streams, which then end.
    pub(in crate::node) fn set_cut_off(&self, is_cut_off: bool) {
        if !self.is_cut_off.swap(is_cut_off, Ordering::SeqCst) && is_cut_off {
            tracing::warn!(group = %self.group, "a replica cannot follow its leader: its streams end");
            self.hub.wake_all();
            self.tracker.change(Index(0), Written::Everything, || ());
        }
    }

    /// Fails if its streams would miss changes, or could show wrong ones.
    pub(in crate::node) fn check_current(&self) -> Result<(), Error> {
        self.standing.check()?;
        if !self.is_cut_off.load(Ordering::SeqCst) {
            return Ok(());
        }
        let why = "this node cannot follow the machine's leader, for lack of a link, a majority or a working \
            disk: resume at another node";
        Err(Error::Unavailable(why.into()))
    }

    /// Sets the role. `time` is what the log's clock shows `now`, if this replica leads.
    pub(in crate::node) fn set_role(&self, role: RoleChange, time: Option<LogTime>, now: Now) {
        let mut known = self.role.lock();
        self.time.set_leading(time, now.monotonic_ms);
        *known = Some(role);
        drop(known);
        self.outbox.wake();
    }

    /// Whether the published state holds everything ever acknowledged: this replica is the only voter, leads,
    /// and has applied an entry of its own term, hence all before it. Acknowledgements are sent after their
    /// state is published.
    pub fn can_read_locally(&self) -> bool {
        self.role().is_some_and(|role| {
            role.sole_voter
                && role.role == Role::Leader
                && self.applied_term.load(Ordering::Acquire) >= role.term.0
        })
    }

    /// The missing module that the next entry needs.
    pub fn missing_module(&self) -> Option<Digest> {
        *self.missing_module.lock()
    }

    pub(super) fn set_lacks(&self, module: Option<Digest>) {
        *self.missing_module.lock() = module;
    }

    /// The machine's watchers on this node.
    pub fn hub(&self) -> &Arc<Hub> {
        &self.hub
    }

    /// Waits until `index` is applied here.
    ///
    /// # Errors
    /// `FailedPrecondition` if the machine is halted here, because it will not reach the index.
    pub async fn wait_applied(&self, index: Index) -> Result<(), Error> {
        loop {
            // Receives every notification from here on.
            let changed = self.applied.notified();
            if self.read_state.load().applied.index >= index {
                return Ok(());
            }
            if let Some(why) = self.halted() {
                return Err(Error::FailedPrecondition(format!(
                    "the machine is halted on this node, before index {index}: {why}"
                )));
            }
            self.is_awaited.store(true, Ordering::Relaxed);
            changed.await;
        }
    }

    /// Stops serving this machine on this node until `end`.
    pub fn halt(&self, why: &str, end: HaltEnd) {
        self.set_halted(Some(Halted { why: why.to_owned(), end }));
    }

    /// Stops serving this machine on this node for good, because it is closed.
    pub fn end(&self, why: &str) {
        self.halt(why, HaltEnd::Never);
    }

    /// Whether this replica, which is halted and leads, should leave the leadership to another one `now`. If
    /// all are halted, each does so only once in a while.
    pub fn may_leave_leadership(&self, now: Now) -> bool {
        let left_ms = self.left_leadership_ms.load(Ordering::Relaxed);
        left_ms == 0 || now.monotonic_ms >= left_ms + LEAVING_INTERVAL_MS
    }

    /// Records that this replica has left the leadership to another one, because it is halted.
    pub fn left_leadership(&self, now: Now) {
        self.left_leadership_ms.store(now.monotonic_ms.max(1), Ordering::Relaxed);
    }

    /// Resumes service, unless the machine was closed.
    pub(super) fn serve_again(&self) {
        self.set_halted(None);
        if !self.ended() {
            self.hub.reset(self.read_state.load().applied.revision);
        }
    }

    /// Counts a snapshot that has replaced the state.
    fn note_install(&self) {
        self.installs.get_or_init(watch::Sender::default).send_modify(|count| *count += 1);
    }

    /// Sets or clears the halt, unless the machine was closed.
    fn set_halted(&self, halted: Option<Halted>) {
        if let Some(Halted { why, .. }) = &halted {
            self.hub.end(&Error::Unavailable(format!(
                "the machine is not served on this node: {why}; resume the watch at another node, from the \
                 next revision"
            )));
        }
        let halted = Arc::new(halted);
        self.halted.rcu(|now| match now.as_ref() {
            Some(Halted { end: HaltEnd::Never, .. }) => now.clone(),
            _ => halted.clone(),
        });
        self.tracker.change(Index(0), Written::Everything, || ());
        self.applied.notify_waiters();
        self.outbox.wake();
    }

    /// How many snapshots have replaced the state, for tasks that wait for one or must drop what they cached.
    pub fn installs(&self) -> watch::Receiver<u64> {
        self.installs.get_or_init(watch::Sender::default).subscribe()
    }

    /// Fails if a snapshot is about to replace the state, or has done so since `installs` was taken. A replay
    /// may then have missed its log, and its failure says nothing about the disk or the guest.
    pub(in crate::node) fn check_not_replaced(
        &self,
        installs: &watch::Receiver<u64>,
        context: &NodeContext,
    ) -> Result<(), Error> {
        // In this order, because an install is counted before its group is no longer incoming.
        if context.incoming.lock().contains(&self.group) || installs.has_changed().unwrap_or(true) {
            let text = "a snapshot is replacing the machine's state on this node: try again";
            return Err(Error::Unavailable(text.into()));
        }
        Ok(())
    }

    /// Why the machine is not served here, if it is not.
    pub fn halted(&self) -> Option<String> {
        self.halted.load().as_ref().as_ref().map(|halted| halted.why.clone())
    }

    /// Whether the machine is closed on this node.
    pub(in crate::node) fn ended(&self) -> bool {
        self.halt_end() == Some(HaltEnd::Never)
    }

    /// Whether it is halted because the disk has damaged its state.
    pub(in crate::node) fn is_damaged(&self) -> bool {
        self.halt_end() == Some(HaltEnd::Healing)
    }

    /// Whether it is halted because of damage, also if it only waits for a bad block that is still in use.
    pub(in crate::node) fn is_stopped_by_damage(&self, context: &NodeContext) -> bool {
        self.is_damaged() || self.awaits_retry() && context.damage.lock().state.is_some()
    }

    /// Whether it is halted because its module cannot rebuild its instance. A corrected module ends that.
    pub(in crate::node) fn is_unrestorable(&self) -> bool {
        self.halted.load().as_ref().as_ref().is_some_and(|halted| halted.why.starts_with(UNRESTORABLE))
    }

    /// Whether this replica is closed because it has moved to another node.
    fn has_moved(&self) -> bool {
        self.halted.load().as_ref().as_ref().is_some_and(|halted| halted.why == MOVED)
    }

    /// Whether the machine is halted until another attempt to apply an entry.
    pub(in crate::node) fn awaits_retry(&self) -> bool {
        self.halt_end() == Some(HaltEnd::Retry)
    }

    fn halt_end(&self) -> Option<HaltEnd> {
        self.halted.load().as_ref().as_ref().map(|halted| halted.end)
    }
}
