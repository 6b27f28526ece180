//! The apply workers: a few threads that apply the entries of replicas in turn, and a supervisor that adds
//! threads while slow replicas block others.
//!
//! If a worker is still busy with the same replica at the supervisor's next check, and other replicas wait, a
//! new worker takes its place, and the old one ends after its replica. So guests that loop until their fuel
//! is used up delay the others by a few checks only, and there are no more additional threads than slow
//! replicas. The pools of low priority wait for more checks, to keep their threads few.
//!
//! Promises: as many workers as configured are free for replicas that are not slow, as long as fewer than
//! [`REPLACED_MAX`] replicas are. The result of a batch never depends on which thread applies it, or when.
//!
//! # Layout
//! - `fairness`: the priority at which a machine runs; `headroom`: the pauses of the threads

pub(in crate::node) mod fairness;
pub(super) mod headroom;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use self::headroom::{Headroom, ProcessTimes};
use super::Replica;
use crate::channel::{self, Receiver, Sender};
use crate::error::Fault;
use crate::node::replica::context::NodeContext;
use crate::priority::{lower_priority, own_processor_time};

/// Pause between two checks by the supervisor. A replica waits for slow ones about twice as long at most.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// Maximum number of replaced workers that are still busy. Each has a stack and one guest's memory.
const REPLACED_MAX: usize = 64;

/// The sets of workers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pool {
    Normal,
    /// For heavy replicas with short commands, while light ones are active: see `fairness`.
    Bulk,
    /// The same for those with long commands.
    Long,
}

impl Pool {
    /// The number of workers. Those of low priority leave a core to the light machines.
    fn size(self, configured: usize) -> usize {
        if self == Pool::Normal { configured } else { configured.min(cores() - 1).max(1) }
    }

    /// A worker is slow after this many checks with the same replica.
    fn slow_looks(self) -> u32 {
        match self {
            Pool::Normal => 1,
            Pool::Bulk => 10,
            Pool::Long => 100,
        }
    }

    /// Pause between two checks while the workers are idle. The first replicas after that may wait this much
    /// longer.
    fn idle_interval(self) -> Duration {
        Duration::from_millis(if self == Pool::Normal { 100 } else { 1_000 })
    }

    fn thread_name(self) -> &'static str {
        match self {
            Pool::Normal => "apply",
            Pool::Bulk => "bulk",
            Pool::Long => "long",
        }
    }
}

/// The apply threads of a pool, and their supervisor.
pub struct Workers {
    stop: Sender<()>,
    supervisor: JoinHandle<Supervisor>,
}

impl Workers {
    /// Starts up to `count` workers, and their supervisor.
    pub fn start(
        count: usize,
        pool: Pool,
        ready: Receiver<Option<Arc<Replica>>>,
        context: Arc<NodeContext>,
    ) -> Result<Workers, Fault> {
        let mut supervisor = Supervisor {
            pool,
            ready,
            context,
            workers: Vec::new(),
            replaced: Vec::new(),
            started: 0,
            short: false,
        };
        for _ in 0..pool.size(count) {
            let worker =
                supervisor.spawn().map_err(|e| Fault::new(format!("cannot start an apply worker: {e}")))?;
            supervisor.workers.push(worker);
        }
        let (stop, stopped) = channel::new();
        let spawned =
            std::thread::Builder::new().name("supervisor".to_owned()).spawn(move || supervisor.run(&stopped));
        let supervisor = spawned
            .map_err(|e| Fault::new(format!("cannot start the supervisor of the apply workers: {e}")))?;
        Ok(Workers { stop, supervisor })
    }

    /// Stops the threads once everything that is queued has been applied. Waits for running batches.
    pub fn stop(self) {
        // Fails only if the supervisor panicked, which the join below reports.
        let _ = self.stop.send(());
        match self.supervisor.join() {
            Ok(supervisor) => supervisor.stop_all(),
            Err(_) => tracing::error!("the supervisor of the apply workers panicked: they keep running"),
        }
    }
}

/// Supervises the workers, and replaces slow ones.
struct Supervisor {
    pool: Pool,
    ready: Receiver<Option<Arc<Replica>>>,
    context: Arc<NodeContext>,
    workers: Vec<WorkerHandle>,
    /// Replaced workers, which end after their present replica.
    replaced: Vec<JoinHandle<()>>,
    /// The number of workers that were started, to name the next one.
    started: u64,
    /// Whether the last attempt to start a thread failed.
    short: bool,
}

/// The supervisor's handle of a worker.
struct WorkerHandle {
    state: Arc<WorkerState>,
    thread: JoinHandle<()>,
    /// Its `passes` at the last check, and the checks since they changed.
    seen: u64,
    unchanged_looks: u32,
}

/// State that a worker and the supervisor share.
#[derive(Default)]
struct WorkerState {
    /// Counts how often it took a replica or finished with one: odd while it has one.
    passes: AtomicU64,
    /// Whether it was replaced, and must end after its present replica.
    replaced: AtomicBool,
}

impl Supervisor {
    fn run(mut self, stopped: &Receiver<()>) -> Supervisor {
        let _guard = self.context.metrics.health.dead_tasks.guard("supervisor of the apply workers");
        let mut signals = Vec::new();
        let mut interval = LOOK_INTERVAL;
        loop {
            stopped.take(&mut signals, 1, interval);
            interval = if self.look() { LOOK_INTERVAL } else { self.pool.idle_interval() };
            if !signals.is_empty() && self.ready.is_empty() {
                return self;
            }
        }
    }

    /// Checks the workers. Returns false if they have done nothing since the last check, and nothing waits.
    fn look(&mut self) -> bool {
        for ended in self.replaced.extract_if(.., |thread| thread.is_finished()) {
            join(ended);
        }
        let mut waiting = self.ready.len();
        let mut busy = waiting > 0 || !self.replaced.is_empty();
        for at in 0..self.workers.len() {
            let worker = &mut self.workers[at];
            let passes = worker.state.passes.load(Ordering::Relaxed);
            worker.unchanged_looks =
                if passes == worker.seen { worker.unchanged_looks.saturating_add(1) } else { 0 };
            let slow = passes % 2 == 1 && worker.unchanged_looks >= self.pool.slow_looks();
            busy |= passes % 2 == 1 || passes != worker.seen;
            worker.seen = passes;
            if slow && waiting > 0 && self.replaced.len() < REPLACED_MAX {
                waiting -= 1;
                self.replace_slow(at);
            }
        }
        if self.pool == Pool::Normal {
            self.context.metrics.apply_threads.set((self.workers.len() + self.replaced.len()) as i64);
        }
        busy
    }

    /// Starts a new worker in place of a slow one.
    fn replace_slow(&mut self, at: usize) {
        match self.spawn() {
            Ok(worker) => {
                let former = std::mem::replace(&mut self.workers[at], worker);
                former.state.replaced.store(true, Ordering::Relaxed);
                self.replaced.push(former.thread);
                self.short = false;
            }
            Err(why) if !self.short => {
                tracing::warn!(%why, "cannot start another apply thread; machines wait behind slow ones");
                self.short = true;
            }
            Err(_) => {}
        }
    }

    fn spawn(&mut self) -> std::io::Result<WorkerHandle> {
        let state = Arc::new(WorkerState::default());
        let (ready, context, own) = (self.ready.clone(), self.context.clone(), state.clone());
        let is_low = self.pool != Pool::Normal;
        let name = format!("{}-{}", self.pool.thread_name(), self.started);
        let thread = std::thread::Builder::new().name(name).spawn(move || {
            let mut headroom = None;
            if is_low {
                lower_priority();
                headroom = Headroom::new(cores(), process_times(&context));
            }
            work(&ready, &context, &own, is_low, headroom);
        })?;
        self.started += 1;
        Ok(WorkerHandle { state, thread, seen: 0, unchanged_looks: 0 })
    }

    /// Stops all workers, and applies the entries that they leave.
    fn stop_all(self) {
        let threads =
            self.workers.into_iter().map(|worker| worker.thread).chain(self.replaced).collect::<Vec<_>>();
        let queue = match self.pool {
            Pool::Normal => &self.context.ready,
            Pool::Bulk => &self.context.fairness.bulk,
            Pool::Long => &self.context.fairness.long,
        };
        for _ in &threads {
            // Replaced workers get a message too: one may have checked its flag just before it was replaced.
            // Surplus messages are dropped with the queue.
            let _ = queue.send(None);
        }
        threads.into_iter().for_each(join);
        // A replica that got more entries during its last pass is queued behind those messages.
        let mut left = Vec::new();
        self.ready.take(&mut left, usize::MAX, Duration::ZERO);
        for replica in left.into_iter().flatten() {
            while replica.work(&self.context, || true) {}
        }
    }
}

fn work(
    ready: &Receiver<Option<Arc<Replica>>>,
    context: &NodeContext,
    state: &WorkerState,
    is_low: bool,
    mut headroom: Option<Headroom>,
) {
    let _guard = context.metrics.health.dead_tasks.guard("apply worker");
    let mut next = None;
    while let Some(replica) = next.take().or_else(|| ready.next()) {
        let begun = Duration::from_nanos(context.clock.elapsed_ns());
        state.passes.fetch_add(1, Ordering::Relaxed);
        let again = replica.work(context, || !ready.is_empty());
        state.passes.fetch_add(1, Ordering::Relaxed);
        let is_replaced = state.replaced.load(Ordering::Relaxed);
        if again && !is_replaced && !is_low && ready.is_empty() {
            // Another worker would have to wake up, and would not find the machine in its processor's caches.
            next = context.fairness.divert(replica, &context.clock);
        } else if again {
            context.schedule(replica);
        }
        if is_replaced {
            return;
        }
        if let Some(headroom) = &mut headroom {
            let now = process_times(context);
            std::thread::sleep(headroom.pause(now.elapsed - begun, now));
        }
    }
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn process_times(context: &NodeContext) -> ProcessTimes {
    ProcessTimes {
        elapsed: Duration::from_nanos(context.clock.elapsed_ns()),
        processor: own_processor_time(),
    }
}

fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        tracing::error!("an apply worker panicked");
    }
}
