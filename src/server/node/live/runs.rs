//! The runs of one replica's live queries. Equal calls share a run, finished or not, unless it asks for its
//! user. A run lives as long as a stream holds it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, SetOnce};
use tokio::task::JoinHandle;

use super::time_checks::TimeChecks;
use super::{LiveServer, no_memory};
use crate::error::Error;
use crate::id::Index;
use crate::limit::Permit;
use crate::machine::batch::AppliedState;
use crate::messages::World;
use crate::messages::live::LiveAnswer;
use crate::node::module_cache::builtin;
use crate::node::replica::Replica;
use crate::node::replica::machine::Machine;
use crate::node::replica::read_tracker::{PinnedState, ReadTracker, TrackedReads};
use crate::node::replica::stored_queries::{RecordedOutcome, RecordedQuery};
use crate::node::work::{WorkAccount, WorkTurn};
use crate::time;

const ANSWER_BYTES_MAX: usize = 1 << 20;
/// How many runs of one query can be found. Slow subscribers may hold older ones.
const FINDABLE_MAX: usize = 4;
/// How many subscribers report a crash that they share: a guard counts the users that it affects.
const CRASH_REPORTS_MAX: u32 = 8;

/// One execution of a query.
pub struct LiveRun {
    pub request: Bytes,
    pub user: Arc<str>,
    /// Whether it has asked for its user.
    pub is_personal: bool,
    pub answer: LiveAnswer,
    pub reads: TrackedReads,
    /// When it ended, on the node's clock.
    pub at_ms: u64,
    /// Its memory, with the read set.
    pub bytes: usize,
    /// When the last execution with this answer began; the maximum if the answer cannot depend on the time.
    confirmed_ns: AtomicU64,
    crash_reports: AtomicU32,
    /// Of the node, and of the stranger that has caused the run.
    _memory: (Permit, Option<Permit>),
}

/// A call of one stream.
pub struct SubscribedCall {
    pub request: Bytes,
    pub digest: blake3::Hash,
    pub user: Arc<str>,
    /// That of a stranger.
    pub account: Option<Arc<WorkAccount>>,
    pub refresh_ms: Option<u64>,
    /// A first answer must not be older than a plain query before it, also if only the time has changed.
    pub not_before_ns: u64,
    pub run: Option<Arc<LiveRun>>,
}

impl SubscribedCall {
    fn key(&self, is_personal: bool) -> RunKey {
        (self.digest, is_personal.then(|| self.user.clone()))
    }

    /// Whether its subscriber waits for the first answer.
    fn is_new(&self) -> bool {
        self.run.is_none() && self.not_before_ns > 0
    }

    fn was_personal(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.is_personal)
    }

    /// When the call wants a newer run. One that has failed is left to writes and time checks.
    pub fn refresh_at_ms(&self, run: &LiveRun) -> Option<u64> {
        self.refresh_ms.filter(|_| run.answer.outcome.is_ok()).map(|refresh_ms| run.at_ms + refresh_ms)
    }

    fn is_recent(&self, run: &LiveRun) -> bool {
        run.confirmed_ns.load(Ordering::Relaxed) >= self.not_before_ns
    }

    fn accepts(&self, run: &LiveRun, index: Index, now_ms: u64) -> bool {
        self.is_recent(run)
            && run.reads.holds_at(index)
            && self.refresh_at_ms(run).is_none_or(|due_ms| now_ms < due_ms)
    }
}

/// The hash of a request, with the user of a personal run.
type RunKey = (blake3::Hash, Option<Arc<str>>);

struct PendingRun {
    pinned: Arc<PinnedState>,
    begun: SetOnce<()>,
    run: OnceCell<Arc<LiveRun>>,
}

/// The runs of one key, the newest first.
#[derive(Default)]
struct RunsOfKey {
    finished: Vec<Weak<LiveRun>>,
    pending: Vec<Weak<PendingRun>>,
}

#[derive(Default)]
struct RunIndex {
    keys: HashMap<RunKey, RunsOfKey>,
    /// At this size, the keys without runs are removed.
    sweep_at: usize,
}

impl RunIndex {
    fn entry(&mut self, key: RunKey) -> &mut RunsOfKey {
        let prune = |runs: &mut RunsOfKey| {
            runs.finished.retain(|run| run.strong_count() > 0);
            runs.pending.retain(|run| run.strong_count() > 0);
            !runs.finished.is_empty() || !runs.pending.is_empty()
        };
        if self.keys.len() >= self.sweep_at {
            self.keys.retain(|_, runs| prune(runs));
            self.sweep_at = 2 * self.keys.len() + 16;
        }
        let runs = self.keys.entry(key).or_default();
        prune(runs);
        runs
    }

    fn find(&self, call: &SubscribedCall, index: Index, now_ms: u64) -> Option<Arc<LiveRun>> {
        let keys = [true, false].into_iter().filter_map(|is_personal| self.keys.get(&call.key(is_personal)));
        let mut runs = keys.flat_map(|runs| &runs.finished).filter_map(Weak::upgrade);
        runs.find(|run| call.accepts(run, index, now_ms))
    }

    /// The pending run of a key at a state, which is added if there is none.
    fn join(&mut self, key: RunKey, pinned: &Arc<PinnedState>) -> Arc<PendingRun> {
        let all = &mut self.entry(key).pending;
        let fits = |it: &Arc<PendingRun>| it.pinned.index() == pinned.index() && !it.run.initialized();
        all.iter().filter_map(Weak::upgrade).find(fits).unwrap_or_else(|| {
            let pending =
                Arc::new(PendingRun { pinned: pinned.clone(), begun: SetOnce::new(), run: OnceCell::new() });
            all.insert(0, Arc::downgrade(&pending));
            pending
        })
    }
}

/// The runs of a replica. Its subscriptions own it together.
pub struct SharedRuns {
    pub server: Arc<LiveServer>,
    pub machine: Arc<Machine>,
    pub replica: Arc<Replica>,
    /// The state on which the latest run began.
    pub latest: Mutex<AppliedState>,
    tracker: Arc<ReadTracker>,
    index: Mutex<RunIndex>,
    checks: Arc<TimeChecks>,
    tasks: [JoinHandle<()>; 2],
}

impl SharedRuns {
    /// Finds the runs of a machine's replica, or starts to keep them.
    pub fn of(server: &Arc<LiveServer>, machine: &Arc<Machine>) -> Result<Arc<SharedRuns>, Error> {
        let replica = machine.serving()?.replica.clone();
        let mut replicas = server.replicas.lock();
        let known = replicas.get(&replica.group).and_then(Weak::upgrade);
        let runs = match &known {
            Some(known) if Arc::ptr_eq(&known.replica, &replica) => Ok(known.clone()),
            // It must not take the place of its successor.
            _ if replica.ended() => Err(Error::NotLeader { leader: None }),
            _ => {
                let runs = Arc::new(SharedRuns::start(server.clone(), machine.clone(), replica));
                replicas.insert(runs.replica.group, Arc::downgrade(&runs));
                Ok(runs)
            }
        };
        // Dropping `known` may take the lock.
        drop(replicas);
        runs
    }

    fn start(server: Arc<LiveServer>, machine: Arc<Machine>, replica: Arc<Replica>) -> SharedRuns {
        let (tracker, checks) = (replica.tracker.get_or_start(time::seed), Arc::new(TimeChecks::default()));
        let waker = tracker.clone();
        let tasks = [
            server.lifecycle.spawn(async move { waker.wake_subscribers().await }),
            server.lifecycle.spawn(checks.clone().run(server.clone(), machine.clone())),
        ];
        let (latest, index) = Default::default();
        SharedRuns { server, machine, replica, latest, tracker, index, checks, tasks }
    }

    /// Chooses the state of a round, at `floor` or later. Under steady writes each subscriber would find
    /// another state published, so one at which an outdated call is running already comes first.
    pub fn choose_state(&self, calls: &[SubscribedCall], floor: Index) -> Arc<PinnedState> {
        let index = self.index.lock();
        let outdated = calls.iter().filter(|call| call.run.as_ref().is_some_and(|it| it.reads.is_outdated()));
        let keys = outdated.filter_map(|call| index.keys.get(&call.key(call.was_personal())));
        let pending = keys.flat_map(|runs| &runs.pending).filter_map(Weak::upgrade);
        match pending.max_by_key(|pending| pending.pinned.index()) {
            Some(pending) if pending.pinned.index() >= floor => pending.pinned.clone(),
            _ => Arc::new(self.tracker.pin(|| self.replica.read_state())),
        }
    }

    /// A finished run that answers a call at `index`.
    pub fn find(&self, call: &SubscribedCall, index: Index) -> Option<Arc<LiveRun>> {
        let now_ms = self.server.now_ms();
        let own = call.run.clone().filter(|run| call.accepts(run, index, now_ms));
        own.or_else(|| self.index.lock().find(call, index, now_ms))
    }

    /// Runs a call at a state, or waits for an equal one.
    pub async fn run(&self, call: &SubscribedCall, pinned: &Arc<PinnedState>) -> Result<Arc<LiveRun>, Error> {
        let mut is_personal = call.was_personal();
        loop {
            let pending = {
                let mut index = self.index.lock();
                if let Some(run) = index.find(call, pinned.index(), self.server.now_ms()) {
                    return Ok(run);
                }
                index.join(call.key(is_personal), pinned)
            };
            let turn = match &call.account {
                Some(account) => Some(Box::pin(self.wait_for_turn(account, call, &pending)).await?),
                None => None,
            };
            let execute = || {
                // It is set already if another subscriber has begun the run, and has left.
                let _ = pending.begun.set(());
                self.execute(call, pinned, turn)
            };
            let run = pending.run.get_or_try_init(execute).await?;
            let is_foreign = run.is_personal && run.user != call.user;
            if !is_foreign && call.is_recent(run) {
                return Ok(run.clone());
            }
            is_personal |= is_foreign;
        }
    }

    /// Waits until any subscriber of a run has its turn, so that a heavy one does not delay the others.
    async fn wait_for_turn(
        &self,
        account: &Arc<WorkAccount>,
        call: &SubscribedCall,
        pending: &PendingRun,
    ) -> Result<WorkTurn, Error> {
        let turn = async {
            match self.machine.world {
                // The whole round has a turn.
                World::Resident => Ok(WorkTurn::at_once(account.clone())),
                World::Stored if call.is_new() => account.long_turn().await,
                World::Stored => account.update_turn(&self.machine.serving()?.turns).await,
            }
        };
        tokio::select! {
            biased;
            _ = pending.begun.wait() => Ok(WorkTurn::at_once(account.clone())),
            turn = turn => turn,
        }
    }

    fn count_memory(&self, call: &SubscribedCall, bytes: usize) -> Result<(Permit, Option<Permit>), Error> {
        let (memory, former) = (&self.server.memory, call.run.as_ref().map_or(0, |run| run.bytes));
        let free = (memory.max() / 2).saturating_sub(memory.used());
        let of_user = call.account.as_ref().map(|it| it.count_run(bytes, former, free)).transpose()?;
        Ok((memory.take(bytes).map_err(|used| Error::Overloaded(no_memory(used, memory.max())))?, of_user))
    }

    async fn execute(
        &self,
        call: &SubscribedCall,
        pinned: &PinnedState,
        turn: Option<WorkTurn>,
    ) -> Result<Arc<LiveRun>, Error> {
        let (server, user, request) = (&self.server, call.user.clone(), call.request.clone());
        let (state, begun_ns) = (pinned.state.clone(), server.context.clock.elapsed_ns());
        *self.latest.lock() = state.applied;
        let query =
            RecordedQuery { state, user: user.clone(), request: request.clone(), check_ahead_ms: None };
        let RecordedOutcome { outcome, is_personal, reads, is_reusable } =
            server.execute(&self.machine, query, turn).await?;
        let answer = limited(LiveAnswer::new(0, outcome));
        // An equal run stays in use, so that its subscribers still share its memory and its time checks.
        let equal = self.newest(call.key(is_personal)).filter(|run| {
            run.reads.holds_at(pinned.index())
                && run.answer.hash == answer.hash
                && *run.reads.reads() == reads
        });
        if let Some(run) = equal {
            run.confirmed_ns.fetch_max(begun_ns, Ordering::Relaxed);
            if call.accepts(&run, pinned.index(), server.now_ms()) {
                server.context.metrics.live.time_checks.inc();
                return Ok(run);
            }
        }
        server.context.metrics.live.runs.inc();
        let bytes = size_of::<LiveRun>() + request.len() + answer.size_bytes() + reads.size_bytes();
        let _memory = self.count_memory(call, bytes)?;
        let (reads, at_ms, crash_reports) = (pinned.track(reads), server.now_ms(), AtomicU32::new(0));
        let run = Arc::new(LiveRun {
            request,
            user,
            is_personal,
            answer,
            reads,
            at_ms,
            bytes,
            confirmed_ns: AtomicU64::new(begun_ns),
            crash_reports,
            _memory,
        });
        // Its keys expire by writes, and the revision in its headers would fail every check.
        let is_kv = pinned.state.applied.module.is_some_and(|it| builtin::is_kv(&server.catalog.load(), it));
        if is_reusable || is_kv && run.answer.outcome.is_ok() {
            run.confirmed_ns.store(u64::MAX, Ordering::Relaxed);
        } else {
            self.checks.add(&run);
        }
        let mut index = self.index.lock();
        let finished = &mut index.entry(call.key(is_personal)).finished;
        finished.truncate(FINDABLE_MAX - 1);
        finished.insert(0, Arc::downgrade(&run));
        Ok(run)
    }

    fn newest(&self, key: RunKey) -> Option<Arc<LiveRun>> {
        self.index.lock().keys.get(&key)?.finished.iter().find_map(Weak::upgrade)
    }

    /// Reports the answer that `user` receives, if it is a crash.
    pub fn report_crash(&self, run: &LiveRun, applied: &AppliedState, user: &str) {
        if let Err(why @ Error::Guest(_)) = &run.answer.outcome
            && run.crash_reports.fetch_add(1, Ordering::Relaxed) < CRASH_REPORTS_MAX
        {
            self.server.commands.report_failure(&self.machine, applied, user, why);
        }
    }
}

impl Drop for SharedRuns {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        let mut replicas = self.server.replicas.lock();
        if replicas.get(&self.replica.group).is_some_and(|runs| runs.strong_count() == 0) {
            replicas.remove(&self.replica.group);
        }
    }
}

/// Replaces an answer that is too large with an error.
pub fn limited(answer: LiveAnswer) -> LiveAnswer {
    let bytes = answer.size_bytes();
    if bytes <= ANSWER_BYTES_MAX {
        return answer;
    }
    let why = format!(
        "the answer has {bytes} bytes, the limit for a live query is {ANSWER_BYTES_MAX}: ask for one page"
    );
    LiveAnswer::new(answer.call, Err(Error::TooLarge(why)))
}
