//! The runs of one replica's live queries. Equal calls share a run, finished or not, unless it asks for its
//! user. A run lives as long as a stream holds it.
//!
//! A query with an access function has a run for each part. Each user has a first run, and users with equal
//! verdicts share the second. A verdict serves a round only if it is known to hold at that round's time.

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
use crate::node::replica::machine::Machine;
use crate::node::replica::read_tracker::{PinnedState, ReadTracker, TrackedReads};
use crate::node::replica::stored_queries::{RecordedOutcome, RecordedQuery};
use crate::node::replica::{ReadState, Replica};
use crate::node::work::{WorkAccount, WorkTurn};
use crate::time;

const ANSWER_BYTES_MAX: usize = 1 << 20;
/// How many runs of one query can be found. Slow subscribers may hold older ones.
const FINDABLE_MAX: usize = 4;
/// How many subscribers report a crash that they share: a guard counts the users that it affects.
const CRASH_REPORTS_MAX: u32 = 8;
/// The least wait for the end of a run. The machine's time may stand still.
const END_WAIT_MS_MIN: u64 = 20;

/// The state and the machine's time of a round.
#[derive(Clone, Copy)]
pub struct RoundPosition {
    pub index: Index,
    pub time_ms: u64,
}

/// The time from which a run's outcome may differ.
#[derive(Clone, Copy)]
struct RunEnd {
    /// On the machine's clock.
    time_ms: u64,
    /// The same on the node's clock, by estimate.
    at_ms: u64,
}

/// One execution of a query, or of one of its parts.
pub struct LiveRun {
    pub request: Bytes,
    /// The verdict that a second part has received.
    pub verdict: Option<Bytes>,
    pub user: Arc<str>,
    /// Whether it has asked for its user.
    pub is_personal: bool,
    /// Empty, if there is a `grant`.
    pub answer: LiveAnswer,
    /// The verdict with which the query continues.
    pub grant: Option<Bytes>,
    end: Option<RunEnd>,
    pub reads: TrackedReads,
    /// When it ended, on the node's clock.
    pub at_ms: u64,
    /// Its memory, with the read set.
    pub bytes: usize,
    /// When the last execution with this answer began; the maximum if the answer cannot depend on the time.
    confirmed_ns: AtomicU64,
    /// The same on the machine's clock.
    confirmed_time_ms: AtomicU64,
    crash_reports: AtomicU32,
    /// Of the node, and of the stranger that has caused the run.
    _memory: (Permit, Option<Permit>),
}

impl LiveRun {
    /// When it ends without a write, on the node's clock.
    pub fn end_at_ms(&self) -> Option<u64> {
        self.end.map(|end| end.at_ms)
    }

    /// A late answer is only late. But a late verdict would deliver rows that were written after the right
    /// has ended, so one that has used the time holds no longer than its last execution shows.
    fn holds_at(&self, position: RoundPosition, now_ms: u64) -> bool {
        self.reads.holds_at(position.index)
            && self.end.is_none_or(|end| position.time_ms < end.time_ms && now_ms < end.at_ms)
            && (self.grant.is_none() || position.time_ms <= self.confirmed_time_ms.load(Ordering::Relaxed))
    }

    /// Whether another execution has had the same outcome.
    pub fn has_outcome(&self, answer: &LiveAnswer, grant: &Option<Bytes>) -> bool {
        self.answer.hash == answer.hash && self.grant == *grant
    }

    fn confirm(&self, begun_ns: u64, time_ms: u64) {
        self.confirmed_ns.fetch_max(begun_ns, Ordering::Relaxed);
        self.confirmed_time_ms.fetch_max(time_ms, Ordering::Relaxed);
    }
}

/// A call of one stream, or its second part.
pub struct SubscribedCall {
    pub request: Bytes,
    pub verdict: Option<Bytes>,
    /// Of the request and the verdict.
    pub digest: blake3::Hash,
    pub user: Arc<str>,
    /// That of a stranger.
    pub account: Option<Arc<WorkAccount>>,
    pub refresh_ms: Option<u64>,
    /// A first answer must not be older than a plain query before it, also if only the time has changed.
    pub not_before_ns: u64,
    pub run: Option<Arc<LiveRun>>,
    /// Present if `run` has granted a verdict.
    pub second_part: Option<Box<SubscribedCall>>,
}

impl SubscribedCall {
    pub fn parts(&self) -> impl Iterator<Item = &SubscribedCall> {
        std::iter::successors(Some(self), |part| part.second_part.as_deref())
    }

    /// The run that has the call's answer.
    pub fn answering_run(&self) -> Option<&Arc<LiveRun>> {
        self.parts().filter_map(|part| part.run.as_ref()).find(|run| run.grant.is_none())
    }

    /// Sets the run of this part. Returns the part that follows.
    pub fn set_run(&mut self, run: Option<Arc<LiveRun>>) -> Option<&mut SubscribedCall> {
        let grant = run.as_ref().and_then(|run| run.grant.clone());
        self.run = run;
        if self.second_part.as_ref().map(|part| &part.verdict) != Some(&grant) {
            self.second_part = grant.map(|verdict| {
                Box::new(SubscribedCall {
                    request: self.request.clone(),
                    digest: blake3::keyed_hash(self.digest.as_bytes(), &verdict),
                    verdict: Some(verdict),
                    user: self.user.clone(),
                    account: self.account.clone(),
                    refresh_ms: self.refresh_ms,
                    not_before_ns: self.not_before_ns,
                    run: None,
                    second_part: None,
                })
            });
        }
        self.second_part.as_deref_mut()
    }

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

    fn accepts(&self, run: &LiveRun, position: RoundPosition, now_ms: u64) -> bool {
        self.is_recent(run)
            && run.holds_at(position, now_ms)
            && self.refresh_at_ms(run).is_none_or(|due_ms| now_ms < due_ms)
    }
}

/// The digest of a call, with the user of a personal run.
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

    fn find(&self, call: &SubscribedCall, position: RoundPosition, now_ms: u64) -> Option<Arc<LiveRun>> {
        let keys = [true, false].into_iter().filter_map(|is_personal| self.keys.get(&call.key(is_personal)));
        let mut runs = keys.flat_map(|runs| &runs.finished).filter_map(Weak::upgrade);
        runs.find(|run| call.accepts(run, position, now_ms))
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
        let parts = calls.iter().flat_map(SubscribedCall::parts);
        let outdated = parts.filter(|call| call.run.as_ref().is_some_and(|it| it.reads.is_outdated()));
        let keys = outdated.filter_map(|call| index.keys.get(&call.key(call.was_personal())));
        let pending = keys.flat_map(|runs| &runs.pending).filter_map(Weak::upgrade);
        match pending.max_by_key(|pending| pending.pinned.index()) {
            Some(pending) if pending.pinned.index() >= floor => pending.pinned.clone(),
            _ => Arc::new(self.tracker.pin(|| self.replica.read_state())),
        }
    }

    /// The position of a round that reads this state now.
    pub fn position(&self, state: &ReadState) -> RoundPosition {
        let time_ms = self.replica.time_ms(state, &self.server.context.clock);
        RoundPosition { index: state.applied.index, time_ms }
    }

    /// A finished run that answers a call at `position`.
    pub fn find(&self, call: &SubscribedCall, position: RoundPosition) -> Option<Arc<LiveRun>> {
        let now_ms = self.server.now_ms();
        let own = call.run.clone().filter(|run| call.accepts(run, position, now_ms));
        own.or_else(|| self.index.lock().find(call, position, now_ms))
    }

    /// Runs a call at a state, or waits for an equal one.
    pub async fn run(
        &self,
        call: &SubscribedCall,
        pinned: &Arc<PinnedState>,
        position: RoundPosition,
    ) -> Result<Arc<LiveRun>, Error> {
        let mut is_personal = call.was_personal();
        loop {
            let pending = {
                let mut index = self.index.lock();
                if let Some(run) = index.find(call, position, self.server.now_ms()) {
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
                self.execute(call, pinned, position, turn)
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
        let bytes_max = self.server.memory_bytes_max();
        let free = (bytes_max / 2).saturating_sub(memory.used());
        let of_user = call.account.as_ref().map(|it| it.count_run(bytes, former, free)).transpose()?;
        let of_node = memory.take_up_to(bytes, bytes_max as u64);
        Ok((of_node.map_err(|used| Error::Overloaded(no_memory(used, bytes_max)))?, of_user))
    }

    async fn execute(
        &self,
        call: &SubscribedCall,
        pinned: &PinnedState,
        position: RoundPosition,
        turn: Option<WorkTurn>,
    ) -> Result<Arc<LiveRun>, Error> {
        let (server, user, request) = (&self.server, call.user.clone(), call.request.clone());
        let (state, begun_ns) = (pinned.state.clone(), server.context.clock.elapsed_ns());
        *self.latest.lock() = state.applied;
        let verdict = call.verdict.clone();
        let query = RecordedQuery {
            state,
            user: user.clone(),
            request: request.clone(),
            verdict,
            check_ahead_ms: None,
        };
        let RecordedOutcome { outcome, grant, is_personal, reads, is_reusable, time_ms, end_ms } =
            server.execute(&self.machine, query, turn).await?;
        let answer = limited(LiveAnswer::new(0, outcome));
        // An equal run stays in use, so that its subscribers still share its memory and its time checks.
        let equal = self.newest(call.key(is_personal)).filter(|run| {
            run.reads.holds_at(pinned.index())
                && run.has_outcome(&answer, &grant)
                && run.end.map(|end| end.time_ms) == end_ms
                && *run.reads.reads() == reads
        });
        if let Some(run) = equal {
            run.confirm(begun_ns, time_ms);
            if call.accepts(&run, position, server.now_ms()) {
                server.context.metrics.live.time_checks.inc();
                return Ok(run);
            }
        }
        server.context.metrics.live.runs.inc();
        let verdict_bytes = grant.as_ref().or(call.verdict.as_ref()).map_or(0, Bytes::len);
        let bytes =
            size_of::<LiveRun>() + request.len() + verdict_bytes + answer.size_bytes() + reads.size_bytes();
        let _memory = self.count_memory(call, bytes)?;
        let (reads, at_ms, crash_reports) = (pinned.track(reads), server.now_ms(), AtomicU32::new(0));
        let wait_ms = |end_ms: u64| end_ms.saturating_sub(time_ms).max(END_WAIT_MS_MIN);
        let end = end_ms.map(|time_ms| RunEnd { time_ms, at_ms: at_ms.saturating_add(wait_ms(time_ms)) });
        let run = Arc::new(LiveRun {
            request,
            verdict: call.verdict.clone(),
            grant,
            end,
            confirmed_time_ms: AtomicU64::new(time_ms),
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
            run.confirm(u64::MAX, u64::MAX);
        } else {
            self.checks.add(&run);
        }
        self.set_newest(call.key(is_personal), &run);
        Ok(run)
    }

    fn set_newest(&self, key: RunKey, run: &Arc<LiveRun>) {
        let mut index = self.index.lock();
        let finished = &mut index.entry(key).finished;
        finished.truncate(FINDABLE_MAX - 1);
        finished.insert(0, Arc::downgrade(run));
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
