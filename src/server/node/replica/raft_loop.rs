//! The raft loop: steps all Raft groups of the node with what arrives, and dispatches their output.
//!
//! A thread that sends a request also runs the loop, for everything that is queued, unless another thread is
//! running it: then that one handles the request. So a command goes from the network thread to the log
//! thread, and from there to the thread that applies it, without waking a thread in between (flat combining:
//! Hendler, Incze, Shavit and Tzafrir, SPAA 2010). A thread of its own sends ticks and timeouts, and reads
//! log entries from disk.
//!
//! Promises: requests are handled in the order in which they were sent; every proposal's waiter gets exactly
//! one result: the outcome, a refusal, or that the outcome is unknown because the node stopped. Must never
//! block: the log and the network depend on this loop.

use std::cell::Cell;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use foldhash::fast::RandomState;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tracing::Span;

use super::shortcuts::{self, AppendFacts};
use super::{CommittedEntry, Job, Replica};
use crate::channel::{self, Receiver, Sender};
use crate::entry::Entry;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index, ReplicaId, Term};
use crate::machine::batch::Operation;
use crate::memory::Share;
use crate::node::metrics::seconds;
use crate::node::replica::background_tasks::BackgroundTask;
use crate::node::replica::context::NodeContext;
use crate::node::request_tracker;
use crate::node::rpc::OutcomeWithReason;
use crate::priority;
use crate::raft::message::{PeerBody, PeerMessage};
use crate::raft::{
    ApplyJob, CopiedEntries, GroupStatus, Input, LogLoad, MembershipStep, MultiRaft, MultiRaftConfig, Output,
    ProposalId, ProposeError, Proposed, ReadError, ReadId, ReadPoint, ReadReady, Role, RoleChange,
    SnapshotHead, Survey,
};
use crate::trace::TraceContext;
use crate::wakeup;

/// Receives a command's outcome.
pub type Waiter = oneshot::Sender<Result<OutcomeWithReason, Error>>;

/// Rounds that a sending thread runs before it leaves the rest to the loop's own thread.
const ROUNDS_MAX: usize = 16;

/// A request to the raft loop.
pub enum RaftRequest {
    /// Append an operation to a group's log.
    Propose {
        /// The group.
        group: GroupId,
        /// The operation.
        operation: Operation,
        /// Receives the outcome; `None` for the host's own operations.
        waiter: Option<Waiter>,
        /// Whether it is a command that must not share its batch with a command of another user.
        is_private: bool,
    },
    /// Find the read index of a linearizable read.
    Read {
        /// The group.
        group: GroupId,
        /// Whether the leader may answer from its lease, which relies on clocks.
        lease: bool,
        /// Receives the read index.
        waiter: oneshot::Sender<Result<ReadPoint, Error>>,
    },
    /// Change the membership of a group.
    Change {
        /// The group.
        group: GroupId,
        /// The changes.
        steps: Vec<MembershipStep>,
        /// Receives the result once the change is applied here, or the reason why it is refused.
        waiter: Waiter,
    },
    /// Transfer the leadership of a group to another replica.
    Transfer {
        /// The group.
        group: GroupId,
        /// The next leader.
        to: ReplicaId,
        /// Receives the result once another replica leads, or the reason why this one still does.
        waiter: oneshot::Sender<Result<(), Error>>,
    },
    /// Get the status of a group on this node.
    Status {
        /// The group.
        group: GroupId,
        /// Receives the status; `None` if the group is not open.
        waiter: oneshot::Sender<Option<GroupStatus>>,
    },
    /// Get the status of all groups on this node.
    Survey {
        /// Receives it.
        waiter: oneshot::Sender<Survey>,
    },
    /// Get the metadata for a snapshot of a group's state.
    SnapshotHead {
        /// The group.
        group: GroupId,
        /// The last index applied to the state.
        index: Index,
        /// Receives the metadata; `None` if the index is not applied here, or the log begins after it.
        waiter: oneshot::Sender<Option<SnapshotHead>>,
    },
    /// Send this replica the committed entries of its group. The group itself is opened by the input that
    /// follows.
    Attach(Arc<Replica>),
    /// Stop sending entries to the group's replica.
    Detach(GroupId),
    /// Set whether the node is a standby.
    Standby(bool),
    /// Append to a log of a standby.
    Copy(CopiedEntries),
    /// Pass an input to the Raft groups.
    Input(Input),
}

impl RaftRequest {
    /// Proposes an operation of the host, for which nobody waits.
    pub fn of_host(group: GroupId, operation: Operation) -> RaftRequest {
        RaftRequest::Propose { group, operation, waiter: None, is_private: false }
    }

    /// Refuses a request that was sent after the end.
    fn refuse(self) {
        if let RaftRequest::Propose { waiter: Some(waiter), .. } | RaftRequest::Change { waiter, .. } = self {
            // Fails if the caller is gone. For other requests, dropping the waiter is the refusal.
            let _ = waiter.send(Err(request_tracker::stopping()));
        }
    }
}

/// Handle of the raft loop. Clones share one loop.
#[derive(Clone, Default)]
pub struct RaftHandle {
    shared: Arc<SharedLoop>,
}

#[derive(Default)]
struct SharedLoop {
    queue: Mutex<RequestQueue>,
    /// `None` before the start and after the end. The thread that locks it runs the loop.
    raft_loop: Mutex<Option<RaftLoop>>,
    /// Reaches the loop's own thread, once that has started.
    tasks: OnceLock<Sender<Task>>,
    /// Shared by the threads that may finish a batch.
    finishing: RwLock<()>,
}

#[derive(Default)]
struct RequestQueue {
    requests: Vec<RaftRequest>,
    closed: bool,
}

/// The loop for which a thread defers requests, and whether it has queued any.
type Deferred = Option<(*const SharedLoop, bool)>;

thread_local! {
    static DEFERRED: Cell<Deferred> = const { Cell::new(None) };
}

/// See [`RaftHandle::defer`].
pub struct DeferGuard<'a> {
    handle: &'a RaftHandle,
    outer: Deferred,
}

impl DeferGuard<'_> {
    /// Like a drop, but returns true if it has staged a lone command, which the caller must write inline.
    pub fn end(self) -> bool {
        let (handle, has_queued) = (self.handle, matches!(DEFERRED.take(), Some((_, true))));
        drop(self);
        has_queued && handle.run_rounds(Shortcut::Write)
    }
}

/// Work of another thread that the thread which runs the loop may do itself, once it has unlocked the loop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shortcut {
    None,
    /// Write a lone command to the log.
    Write,
    /// Publish and answer a small batch that has run.
    Finish,
}

impl Drop for DeferGuard<'_> {
    fn drop(&mut self) {
        if let Some((_, true)) = DEFERRED.replace(self.outer) {
            self.handle.work();
        }
    }
}

impl RaftHandle {
    /// Sends a request, and runs the loop unless another thread does. After [`end`](RaftHandle::end) the
    /// request is refused.
    pub fn send(&self, order: RaftRequest) {
        self.send_all([order]);
    }

    /// Sends several requests at once.
    pub fn send_all(&self, requests: impl IntoIterator<Item = RaftRequest>) {
        self.enqueue(requests);
        match DEFERRED.get() {
            Some((raft_loop, _)) if raft_loop == Arc::as_ptr(&self.shared) => {
                DEFERRED.set(Some((raft_loop, true)))
            }
            _ => match self.shared.tasks.get().filter(|_| priority::is_low()) {
                // This thread may wait long for a processor, and all groups would wait with it.
                Some(tasks) => drop(tasks.send(Task::Work)),
                None => self.work(),
            },
        }
    }

    /// Sends inputs that may commit a batch. If it is small and has already run, this thread also publishes
    /// and answers it, which takes about as long as waking a worker. The caller must hold no lock.
    pub fn send_and_finish(&self, inputs: impl IntoIterator<Item = Input>) {
        self.enqueue(inputs.into_iter().map(RaftRequest::Input));
        let finishing = self.shared.finishing.try_read();
        self.run_rounds(if finishing.is_some() { Shortcut::Finish } else { Shortcut::None });
    }

    /// After the [`end`](RaftHandle::end), waits for the threads that finish a batch.
    pub fn wait_finished(&self) {
        drop(self.shared.finishing.write());
    }

    fn enqueue(&self, requests: impl IntoIterator<Item = RaftRequest>) {
        let mut queue = self.shared.queue.lock();
        if queue.closed {
            drop(queue);
            return requests.into_iter().for_each(RaftRequest::refuse);
        }
        queue.requests.extend(requests);
    }

    /// Has this thread only queue its requests, and handle them in one step when the guard is dropped. Its
    /// commands then share a batch, and its reads a round of heartbeats. The thread must not block meanwhile.
    pub fn defer(&self) -> DeferGuard<'_> {
        let outer = DEFERRED.replace(Some((Arc::as_ptr(&self.shared), false)));
        DeferGuard { handle: self, outer }
    }

    /// Starts the loop, with a thread for ticks and disk reads.
    pub fn start(&self, config: MultiRaftConfig, context: Arc<NodeContext>) -> Result<JoinHandle<()>, Fault> {
        let (tasks, receiver) = channel::new();
        self.shared.tasks.get_or_init(|| tasks.clone());
        let tick_ms = config.tick_ms;
        let (raft_loop, reader) = (self.clone(), context.clone());
        let run = move || {
            if catch_unwind(AssertUnwindSafe(|| run(&raft_loop, &receiver, &reader, tick_ms))).is_err() {
                reader.fail(Fault::new("internal error: the raft thread panicked; please report this bug"));
            }
        };
        let spawned = std::thread::Builder::new().name("raft".to_owned()).spawn(run);
        let thread =
            spawned.map_err(|e| Fault::new(format!("cannot start the thread of the raft loop: {e}")))?;
        *self.shared.raft_loop.lock() = Some(RaftLoop {
            multi_raft: MultiRaft::new(config),
            context,
            tasks,
            requests: Vec::new(),
            inputs: Vec::new(),
            copies: Vec::new(),
            out: Output::default(),
            replicas: HashMap::new(),
            waiting: HashMap::default(),
            spans: HashMap::new(),
            in_log: HashMap::new(),
            last_appended: (GroupId::CATALOG, Index(0)),
            reading: HashMap::default(),
            transferring: HashMap::new(),
            asking: Vec::new(),
            last_id: 0,
            will_call: false,
            unfinished: None,
            has_staged: false,
        });
        self.work();
        Ok(thread)
    }

    /// Stops the loop and its thread. Pending requests fail because the node stopped.
    pub fn end(&self) {
        let dropped = {
            let mut queue = self.shared.queue.lock();
            queue.closed = true;
            std::mem::take(&mut queue.requests)
        };
        dropped.into_iter().for_each(RaftRequest::refuse);
        let raft_loop = self.shared.raft_loop.lock().take();
        if let Some(raft_loop) = raft_loop {
            raft_loop.task(Task::Stop);
        }
    }

    /// Handles what is queued, unless another thread does.
    fn work(&self) {
        self.run_rounds(Shortcut::None);
    }

    /// Returns whether a write to the log was staged.
    fn run_rounds(&self, shortcut: Shortcut) -> bool {
        let mut has_staged = false;
        for _ in 0..ROUNDS_MAX {
            let Some(mut raft_loop) = self.shared.raft_loop.try_lock() else { return has_staged };
            let Some(at_work) = &mut *raft_loop else { return has_staged };
            std::mem::swap(&mut at_work.requests, &mut self.shared.queue.lock().requests);
            let stepped = at_work.step(shortcut);
            has_staged |= std::mem::take(&mut at_work.has_staged);
            let context = at_work.context.clone();
            let unfinished = at_work.unfinished.take();
            drop(raft_loop);
            if let Some(replica) = unfinished
                && replica.finish(&context)
            {
                context.schedule(replica);
            }
            if let Err(fault) = stepped {
                context.fail(fault);
                return has_staged;
            }
            // A thread that sent a request meanwhile found the loop locked, and left the request to this one.
            if self.shared.queue.lock().requests.is_empty() {
                return has_staged;
            }
        }
        if let Some(raft_loop) = self.shared.raft_loop.try_lock().as_deref().and_then(Option::as_ref) {
            raft_loop.task(Task::Work);
        }
        has_staged
    }
}

/// A query about the status of groups.
enum StatusQuery {
    Status(GroupId, oneshot::Sender<Option<GroupStatus>>),
    Survey(oneshot::Sender<Survey>),
    SnapshotHead(GroupId, Index, oneshot::Sender<Option<SnapshotHead>>),
}

/// Work for the loop's own thread, besides ticks.
enum Task {
    /// Handle what is queued.
    Work,
    /// Read entries that are no longer in memory.
    Load(LogLoad),
    /// Send `Input::Due` at this time, in milliseconds of the monotonic clock.
    Call(u64),
    Stop,
}

/// The loop's own thread: sends ticks and timeouts, and reads entries from disk.
fn run(raft_loop: &RaftHandle, tasks: &Receiver<Task>, context: &NodeContext, tick_ms: u64) {
    let mut taken = Vec::new();
    let mut next_tick_ms = context.clock.now().monotonic_ms + tick_ms;
    let mut due_ms = None;
    loop {
        let next_ms = due_ms.map_or(next_tick_ms, |due_ms| next_tick_ms.min(due_ms));
        let wait_ms = next_ms.saturating_sub(context.clock.now().monotonic_ms);
        tasks.take(&mut taken, usize::MAX, Duration::from_millis(wait_ms));
        for task in taken.drain(..) {
            match task {
                Task::Work => raft_loop.work(),
                Task::Load(load) => match read(context, &load) {
                    Ok(loaded) => raft_loop.send(RaftRequest::Input(loaded)),
                    Err(fault) => context.fail(fault),
                },
                Task::Call(at_ms) => due_ms = Some(at_ms),
                Task::Stop => return,
            }
        }
        let now_ms = context.clock.now().monotonic_ms;
        if due_ms.take_if(|due_ms| now_ms >= *due_ms).is_some() {
            raft_loop.send(RaftRequest::Input(Input::Due));
        }
        if now_ms >= next_tick_ms {
            raft_loop.send(RaftRequest::Input(Input::Tick));
            context.inline_sync.tick();
            next_tick_ms = now_ms + tick_ms;
        }
    }
}

fn read(context: &NodeContext, load: &LogLoad) -> Result<Input, Fault> {
    let entries = context.log_reader.entries(load.group, load.from, load.to.next(), load.bytes_max)?;
    Ok(Input::Loaded { group: load.group, from: load.from, entries })
}

/// The raft loop: the Raft groups, and the requests that wait for them.
struct RaftLoop {
    multi_raft: MultiRaft,
    context: Arc<NodeContext>,
    tasks: Sender<Task>,
    /// Buffers of one step: its requests, their inputs and the output.
    requests: Vec<RaftRequest>,
    inputs: Vec<Input>,
    copies: Vec<CopiedEntries>,
    out: Output,
    replicas: HashMap<GroupId, Arc<Replica>>,
    /// Waiters of proposals that have no outcome yet.
    waiting: HashMap<ProposalId, Waiter, RandomState>,
    /// Spans of traced proposals, until they are committed.
    spans: HashMap<ProposalId, Span>,
    /// Batches that this node has appended to a log, with their proposals.
    in_log: HashMap<(GroupId, Index), InLog>,
    /// The latest of them, also after its commit.
    last_appended: (GroupId, Index),
    /// Waiters of reads that have no read index yet.
    reading: HashMap<ReadId, oneshot::Sender<Result<ReadPoint, Error>>, RandomState>,
    /// Waiters of leadership transfers in progress.
    transferring: HashMap<ProposalId, oneshot::Sender<Result<(), Error>>>,
    /// Status queries, which are answered at the end of a step.
    asking: Vec<StatusQuery>,
    /// The last id given to a proposal or a read.
    last_id: u64,
    /// Whether the loop's own thread has a timer for the next deadline of the groups.
    will_call: bool,
    /// A replica whose batch this thread finishes once it has unlocked the loop.
    unfinished: Option<Arc<Replica>>,
    /// Whether this thread has to write the log then.
    has_staged: bool,
}

/// A batch that this node has appended to a group's log.
struct InLog {
    term: Term,
    /// The proposals that it contains.
    ids: Vec<ProposalId>,
    /// When it was appended.
    since_ns: u64,
}

impl RaftLoop {
    /// Handles the requests in `requests`.
    fn step(&mut self, shortcut: Shortcut) -> Result<(), Fault> {
        let stepped = catch_unwind(AssertUnwindSafe(|| {
            let mut requests = std::mem::take(&mut self.requests);
            requests.drain(..).for_each(|order| self.take(order));
            self.requests = requests;
            let now = self.context.cluster_clock.now();
            self.multi_raft.set_drift(self.context.cluster_clock.steady.drift_ms(now.monotonic_ms));
            self.multi_raft.set_held_bytes_max(Share::WaitingCommands.full_bytes());
            self.multi_raft.handle(now, self.inputs.drain(..), &mut self.out);
            if !self.copies.is_empty() {
                self.multi_raft.copy(now, self.copies.drain(..), &mut self.out);
            }
            self.dispatch(shortcut)?;
            self.answer_questions();
            self.schedule_deadline();
            Ok(())
        }));
        stepped.unwrap_or_else(|_| {
            Err(Fault::new("internal error: the raft loop panicked; please report this bug"))
        })
    }

    fn task(&self, task: Task) {
        // Fails only after the end, when the thread is gone.
        let _ = self.tasks.send(task);
    }

    fn take(&mut self, order: RaftRequest) {
        match order {
            RaftRequest::Propose { group, operation, waiter, is_private } => {
                self.last_id += 1;
                let id = ProposalId(self.last_id);
                if let Some(waiter) = waiter {
                    self.waiting.insert(id, waiter);
                }
                if let Some(context) = TraceContext::from_bytes(&operation.trace) {
                    self.spans.insert(id, context.commit(group));
                }
                let bytes = operation.size();
                self.inputs.push(Input::Propose { group, id, operation, bytes, is_private });
            }
            RaftRequest::Read { group, lease, waiter } => {
                self.last_id += 1;
                self.reading.insert(ReadId(self.last_id), waiter);
                self.inputs.push(Input::Read { group, id: ReadId(self.last_id), lease });
            }
            RaftRequest::Change { group, steps, waiter } => {
                self.last_id += 1;
                self.waiting.insert(ProposalId(self.last_id), waiter);
                self.inputs.push(Input::ChangeMembership { group, id: ProposalId(self.last_id), steps });
            }
            RaftRequest::Transfer { group, to, waiter } => {
                self.last_id += 1;
                self.transferring.insert(ProposalId(self.last_id), waiter);
                self.inputs.push(Input::Transfer { group, id: ProposalId(self.last_id), to });
            }
            RaftRequest::Status { group, waiter } => self.asking.push(StatusQuery::Status(group, waiter)),
            RaftRequest::Survey { waiter } => self.asking.push(StatusQuery::Survey(waiter)),
            RaftRequest::SnapshotHead { group, index, waiter } => {
                self.asking.push(StatusQuery::SnapshotHead(group, index, waiter));
            }
            RaftRequest::Standby(is_standby) => self.multi_raft.set_standby(is_standby),
            RaftRequest::Copy(copied) => self.copies.push(copied),
            RaftRequest::Attach(replica) => drop(self.replicas.insert(replica.group, replica)),
            RaftRequest::Detach(group) => drop(self.replicas.remove(&group)),
            RaftRequest::Input(Input::Message { group, ref message, .. }) if !self.admit(group, message) => {
                self.context.metrics.health.appends_ignored.inc();
            }
            RaftRequest::Input(input) => {
                self.will_call &= !matches!(input, Input::Due);
                self.inputs.push(input);
            }
        }
    }

    fn dispatch(&mut self, shortcut: Shortcut) -> Result<(), Fault> {
        let mut out = std::mem::take(&mut self.out);
        let uncommitted = only_proposed(&out);
        let append = uncommitted.as_ref().and_then(|(group, entry)| self.append_facts(*group, entry, &out));
        if append.is_some_and(shortcuts::is_lone) {
            self.has_staged = shortcut == Shortcut::Write && self.context.inline_sync.admit();
        } else if !out.proposed.is_empty() || self.waiting.len() > 1 {
            self.context.inline_sync.interrupt();
        }
        // This node gives up a role before other nodes can learn of it: reads rely on that.
        out.roles.drain(..).for_each(|role| self.role(role));
        // A leader sends its messages before it writes its log, so that the followers write at the same time.
        if !out.messages.is_empty() {
            self.context.send(std::mem::take(&mut out.messages));
        }
        if self.has_staged {
            self.context.log.stage(std::mem::take(&mut out.log))?;
        } else if !out.log.is_empty() {
            self.context.log.write(std::mem::take(&mut out.log))?;
        }
        out.proposed.drain(..).for_each(|proposed| self.place(proposed));
        out.refused.drain(..).for_each(|(id, why)| self.refuse(id, &why));
        let is_latest = out.apply.first().is_some_and(|job| commits(job, self.last_appended));
        let may_finish = shortcut == Shortcut::Finish && shortcuts::may_finish(out.apply.len(), is_latest);
        out.apply.drain(..).for_each(|job| self.apply(job, may_finish));
        if append.is_some_and(shortcuts::offers_speculation)
            && let Some((group, entry)) = uncommitted
            && let Some(replica) = self.replicas.get(&group)
            && replica.push_uncommitted(entry)
        {
            self.context.schedule(replica.clone());
        }
        out.reads.drain(..).for_each(|ready| wakeup::batch(|| self.read(ready)));
        out.load.drain(..).for_each(|load| self.task(Task::Load(load)));
        for (group, why) in out.quarantined.drain(..) {
            tracing::error!(%group, why, "the group is quarantined: it refuses all requests until the node \
                is restarted");
            if let Some(replica) = self.replicas.get(&group) {
                replica.end(&format!("in quarantine: {why}"));
            }
        }
        out.transferred.drain(..).for_each(|id| self.transferred(id, Ok(())));
        out.snapshots
            .drain(..)
            .for_each(|wanted| self.context.background_tasks.submit(BackgroundTask::Send(wanted)));
        let unwanted = out.unwanted.drain(..).map(|(group, index)| BackgroundTask::DropStaged(group, index));
        unwanted.for_each(|task| self.context.background_tasks.submit(task));
        self.out = out;
        Ok(())
    }

    /// Sets a timer for the next deadline of the groups, unless there is one.
    fn schedule_deadline(&mut self) {
        if !self.will_call
            && let Some(due_ms) = self.multi_raft.due_ms()
        {
            self.will_call = true;
            self.task(Task::Call(due_ms));
        }
    }

    fn transferred(&mut self, id: ProposalId, how: Result<(), Error>) {
        if let Some(waiter) = self.transferring.remove(&id) {
            // Fails if the caller is gone.
            let _ = waiter.send(how);
        }
    }

    fn answer_questions(&mut self) {
        // Sending fails if the caller is gone.
        for question in self.asking.drain(..) {
            match question {
                StatusQuery::Status(group, waiter) => drop(waiter.send(self.multi_raft.group_status(group))),
                StatusQuery::Survey(waiter) => drop(waiter.send(self.multi_raft.brief_survey())),
                StatusQuery::SnapshotHead(group, index, waiter) => {
                    drop(waiter.send(self.multi_raft.snapshot_head(group, index)));
                }
            }
        }
    }

    fn role(&mut self, role: RoleChange) {
        tracing::debug!(group = %role.group, term = %role.term, role = ?role.role, "role changed");
        if let Some(replica) = self.replicas.get(&role.group) {
            let now = self.context.clock.now();
            replica.set_role(role, self.multi_raft.log_time(now, role.group), now);
            match role.role {
                Role::Leader => self.context.roles_changed([role.group]),
                _ => self.context.leader_wait.call(role.group),
            }
        }
    }

    fn place(&mut self, proposed: Proposed) {
        let Proposed { group, index, term, ids } = proposed;
        let since_ns = self.context.clock.elapsed_ns();
        self.in_log.insert((group, index), InLog { term, ids, since_ns });
        self.last_appended = (group, index);
    }

    /// Describes the only batch that a step has appended, before the step's output is dispatched.
    fn append_facts(&self, group: GroupId, entry: &Entry, out: &Output) -> Option<AppendFacts> {
        let previous = self.last_appended;
        Some(AppendFacts {
            entry_bytes: entry.data.len(),
            waiters: self.waiting.len(),
            messages: out.messages.len(),
            watchers: self.replicas.get(&group)?.hub().present(),
            is_previous_pending: self.in_log.contains_key(&previous)
                && !out.apply.iter().any(|job| commits(job, previous)),
        })
    }

    /// Whether a message is passed to its group: see `backlog`. Empty appends are ignored too, because their
    /// rejection would make the leader send the entries again at once.
    fn admit(&self, group: GroupId, message: &PeerMessage) -> bool {
        let PeerBody::Append { commit, .. } = message.body else { return true };
        let now_ms = self.context.clock.elapsed_ns() / 1_000_000;
        self.replicas.get(&group).is_none_or(|replica| replica.backlog().admit(commit, now_ms))
    }

    fn refuse(&mut self, id: ProposalId, why: &ProposeError) {
        self.spans.remove(&id);
        if let Some(waiter) = self.waiting.remove(&id) {
            // Fails if the client is gone.
            let _ = waiter.send(Err(propose_error(why)));
        } else {
            self.transferred(id, Err(propose_error(why)));
        }
    }

    fn apply(&mut self, job: ApplyJob, may_finish: bool) {
        let group = job.group;
        let entries = job.entries.into_iter().map(|entry| self.with_waiters(group, entry)).collect();
        let job = Job { snapshot: job.snapshot, entries, since_ns: self.context.clock.elapsed_ns() };
        match self.replicas.get(&group) {
            Some(replica) if may_finish && replica.is_quick_to_finish(&job) => {
                self.unfinished = replica.push(job).then(|| replica.clone());
            }
            Some(replica) => self.context.enqueue_apply(replica, job),
            None => tracing::debug!(%group, "dropping committed entries of a closed group"),
        }
    }

    fn with_waiters(&mut self, group: GroupId, entry: Entry) -> CommittedEntry {
        let in_log = self.in_log.remove(&(group, entry.index));
        let ids = match in_log {
            Some(InLog { term, ids, since_ns }) if term == entry.term => {
                let took_ns = self.context.clock.elapsed_ns() - since_ns;
                self.context.metrics.stages.commit.observe(seconds(took_ns));
                ids
            }
            // Another leader's entry: this node's proposals at the index were refused, or will be.
            _ => Vec::new(),
        };
        if !self.spans.is_empty() {
            ids.iter().for_each(|id| drop(self.spans.remove(id)));
        }
        let waiters = ids.iter().map(|id| self.waiting.remove(id)).collect();
        CommittedEntry { entry, waiters }
    }

    fn read(&mut self, ready: ReadReady) {
        for id in ready.ids {
            if let Some(waiter) = self.reading.remove(&id) {
                // Fails if the reader is gone.
                let _ = waiter.send(ready.point.clone().map_err(|why| read_error(&why)));
            }
        }
    }
}

/// Whether a job has this entry of a group.
fn commits(job: &ApplyJob, (group, index): (GroupId, Index)) -> bool {
    job.group == group && job.entries.iter().any(|entry| entry.index == index)
}

/// The batch that a step has appended to a log, if there is exactly one.
fn only_proposed(out: &Output) -> Option<(GroupId, Entry)> {
    let [Proposed { group, index, .. }] = out.proposed[..] else { return None };
    let writes = out.log.iter().filter(|write| write.group == group);
    let entry = writes.flat_map(|write| &write.entries).rfind(|entry| entry.index == index)?;
    Some((group, entry.clone()))
}

fn propose_error(why: &ProposeError) -> Error {
    let text = why.to_string();
    match why {
        ProposeError::NotLeader { leader } => Error::NotLeader { leader: *leader },
        // Not applied either: the new leader can take it.
        ProposeError::Lost => Error::NotLeader { leader: None },
        ProposeError::ChangePending | ProposeError::TransferFailed(_) => Error::Unavailable(text),
        ProposeError::InvalidChange(_) | ProposeError::InvalidTransfer(_) => Error::Invalid(text),
        ProposeError::UnknownGroup => Error::NotFound(text),
        ProposeError::Overloaded { .. } => Error::Overloaded(text),
        ProposeError::TooLarge { .. } => Error::TooLarge(text),
        ProposeError::Unknown => Error::Unknown(text),
        ProposeError::Quarantined(_) => Error::FailedPrecondition(text),
    }
}

fn read_error(why: &ReadError) -> Error {
    let text = why.to_string();
    match why {
        ReadError::NoLeader { .. } => Error::Unavailable(text),
        ReadError::UnknownGroup => Error::NotFound(text),
        ReadError::Overloaded { .. } => Error::Overloaded(text),
        ReadError::Quarantined(_) => Error::FailedPrecondition(text),
    }
}
