//! A machine on this node: its replica, and how its queries run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use super::calls::{CallKind, QueryRun};
use super::replay_cost::ReplayCost;
use super::replay_source::ReplaySource;
use super::snapshot_findings::{Finding, way_out};
use super::{ReadState, Replica};
use crate::catalog::MachineRecord;
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, Digest, Index, LogTime, NodeId, StateHash};
use crate::limit::{Limit, Permit, Rate};
use crate::machine::batch::{AppliedState, Operation};
use crate::machine::crashes::Crashes;
use crate::machine::guest::Ending;
use crate::machine::idempotency;
use crate::machine::outbox::{self, Kind as EntryKind, Lane};
use crate::machine::resident::{Halt, Reader, Resident, Sink};
use crate::machine::settings::Settings;
use crate::machine::state_size::StateSize;
use crate::machine::versions::Safeguards;
use crate::machine::view::{MemoryView, Table};
use crate::messages::live::LiveOutcome;
use crate::messages::{
    MachineInfo, OutboxObstacle, OutboxStatus, QueryResponse, ReplicaInfo, UnattendedCrashes, World,
};
use crate::node::module_cache::components::MachineComponents;
use crate::node::replica::context::NodeContext;
use crate::node::replica::stored_queries::{RecordedQuery, StoredQueries};
use crate::node::work::MachineTurns;
use crate::raft::Role;
use crate::tables::{PROGRESS_KEY, index_progress};
use crate::thread_safe::thread_safe;
use crate::wasm::{EngineSettings, engine, rules};

/// The words by which a node reports a replica that waits for its module. Other nodes look for them.
pub const COMPILING: &str = "is being fetched or compiled";

/// The most obstacles in the status of an outbox.
const OBSTACLES_MAX: usize = 100;

/// How long an idle stored machine keeps the instance for its next batch.
const PREPARED_IDLE_MS: u64 = 60_000;

/// How long a resident machine keeps its instance for queries without one. It takes a replay to make.
const READER_IDLE_MS: u64 = 600_000;

/// How queries of a machine run.
pub enum QueryExecutor {
    /// In parallel, on the published view.
    Stored(StoredQueries),
    /// One after another, in a second instance that is fed the same inputs.
    Resident(Box<ResidentQueries>),
}

/// A machine of the catalog, with its replica if this node has one.
pub struct Machine {
    /// Its catalog record.
    pub record: Arc<MachineRecord>,
    /// The module that it runs, according to the catalog.
    pub module: Digest,
    /// Its world.
    pub world: World,
    /// The open machine, or why it is not open here.
    pub open: Result<Arc<OpenMachine>, NotOpen>,
    /// Without a replica here: the node that answered the last forwarded operation as the leader.
    pub last_leader: Mutex<Option<NodeId>>,
}

thread_safe!(Machine: record, module, world, open, last_leader);

/// Why a machine of the catalog is not open on this node.
#[derive(Clone, Debug)]
pub enum NotOpen {
    /// Its replicas are on other nodes.
    Elsewhere,
    /// Its module is being fetched or compiled, or its state is being restored.
    Waiting,
    /// It cannot be opened.
    Broken(Error),
}

/// An open machine: its replica, and what its queries need.
pub struct OpenMachine {
    /// The replica on this node.
    pub replica: Arc<Replica>,
    /// How its queries run.
    pub queries: QueryExecutor,
    /// Loads its components, with its seed and its limits.
    pub components: MachineComponents,
    /// Limits the queries that run with the full budget at the same time.
    pub long_queries: Arc<Semaphore>,
    /// Limits the live runs that hold or await one of those permits, so that plain queries wait for few.
    pub(in crate::node) long_live_runs: Arc<Semaphore>,
    /// Orders the calls of strangers.
    pub(in crate::node) turns: MachineTurns,
    /// The commands of clients while this node leads.
    pub commands: Rate,
    /// The open watches of the replica.
    pub watches: Limit,
    /// The last index at which it had [nothing to report](Self::has_nothing_to_report).
    pub nothing_to_report_at: AtomicU64,
}

impl OpenMachine {
    /// Whether it has no outbox, crash, kept state, alarm, failed index or idempotency key. Such a machine is
    /// read again only after it has changed, so that reports are quick among many idle ones.
    pub(in crate::node) fn has_nothing_to_report(&self) -> bool {
        let state = self.replica.read_state();
        let (view, index) = (&*state.view, state.applied.index.0);
        let has_nothing = self.nothing_to_report_at.load(Ordering::Relaxed) == index
            || matches!((outbox::summary(view), Crashes::read(view)), (Ok(None), Ok(None)))
                && matches!(idempotency::next_expiry_ms(view, &state.applied.settings), Ok(None))
                && Safeguards::read(view)
                    .is_ok_and(|found| found.alarm.is_none() && found.kept_at(0).is_none())
                && view.get(Table::Store, PROGRESS_KEY).is_ok_and(|row| {
                    index_progress(&row.unwrap_or_default())
                        .iter()
                        .all(|pass| pass.is_done && pass.failed == 0 && pass.duplicates == 0)
                });
        if has_nothing {
            self.nothing_to_report_at.store(index, Ordering::Relaxed);
        }
        has_nothing
    }

    /// Counts a watch, or a stream of live queries, against the setting of the machine `name`.
    pub(in crate::node) fn count_watch(&self, name: &str, context: &NodeContext) -> Result<Permit, Error> {
        let watches_max = self.replica.read_state().applied.settings.in_force().watches_max;
        let permit = self.watches.take_up_to(1, watches_max).map_err(|watches| {
            Error::LimitReached(format!(
                "this node serves {watches} watches of the machine {name:?}, the limit is {watches_max}: end \
                 some, use another node, or raise the machine's setting `watches_max`"
            ))
        })?;
        if context.net.is_some() {
            context.streamed.lock().insert(self.replica.group);
        }
        Ok(permit)
    }

    /// The counters of the outbox in `state`, with its present obstacles; `None` if it was never used.
    pub fn outbox_status(&self, state: &ReadState) -> Result<Option<OutboxStatus>, Fault> {
        let Some(summary) = outbox::summary(&*state.view)? else { return Ok(None) };
        let obstacles = self.obstacles();
        let describe = |(lane, reason): (Lane, String)| {
            let (kind, target) = match lane {
                Lane::Timers => (EntryKind::Timer, String::new()),
                Lane::Deadlines => (EntryKind::Webhook, String::new()),
                Lane::Machine(name) => (EntryKind::Message, name),
                Lane::Destination(name) => (EntryKind::Webhook, name),
            };
            OutboxObstacle { kind: kind.name().into(), target, reason }
        };
        Ok(Some(OutboxStatus {
            paused: summary.is_paused,
            timers: summary.timers,
            messages: summary.messages,
            webhooks: summary.webhooks,
            retrying: summary.retrying,
            failed: summary.failed,
            bytes: summary.bytes,
            bytes_max: state.applied.settings.in_force().outbox_bytes,
            blocked: obstacles.len() as u64,
            obstacles: obstacles.into_iter().take(OBSTACLES_MAX).map(describe).collect(),
        }))
    }

    /// Frees the instances that calls have not used lately. Never waits for one.
    pub(in crate::node) fn free_idle_instances(&self, context: &NodeContext) {
        let (state, now_ms) = (self.replica.read_state(), context.clock.now().monotonic_ms);
        match &self.queries {
            QueryExecutor::Stored(queries) => {
                queries.pools.expire(state.applied.module, || self.replica.time_ms(&state, &context.clock))
            }
            QueryExecutor::Resident(resident) => resident.forget_idle_reader(now_ms),
        }
        if let Some(idle_since_ms) = now_ms.checked_sub(PREPARED_IDLE_MS) {
            self.replica.unload_if_idle(idle_since_ms);
        }
    }

    /// The bytes of the machine's state on this node's disk, as far as it is flushed.
    pub fn file_bytes(&self, context: &NodeContext) -> u64 {
        let group = self.replica.group;
        let saved_bytes = match &self.queries {
            QueryExecutor::Resident(resident) => context.snapshots.file_bytes(group, resident.saved()),
            QueryExecutor::Stored(_) => 0,
        };
        context.state.file_bytes(group) + saved_bytes
    }

    /// The lanes of the outbox that make no progress, with the reasons. Only the leader knows any.
    pub(in crate::node) fn obstacles(&self) -> BTreeMap<Lane, String> {
        if self.replica.is_leader() { self.replica.outbox.obstacles() } else { BTreeMap::new() }
    }

    /// The crashes of inputs that no client sent, if there were any.
    pub fn crashes(&self) -> Result<Option<UnattendedCrashes>, Fault> {
        Ok(Crashes::read(&*self.replica.read_state().view)?.map(|crashes| UnattendedCrashes {
            count: crashes.count,
            kind: crashes.source().name().into(),
            index: crashes.index,
            time_ms: crashes.time_ms,
            module: hex::encode(crashes.module),
        }))
    }
}

impl Machine {
    /// Returns the open machine, or an error if it cannot serve.
    pub fn serving(&self) -> Result<&OpenMachine, Error> {
        let parts = match &self.open {
            Ok(parts) => parts,
            Err(closed) => return Err(self.closed(closed)),
        };
        match parts.replica.halted() {
            None => Ok(parts),
            Some(why) => Err(Error::FailedPrecondition(format!(
                "the machine {:?} is halted on this node: {why}",
                self.record.name
            ))),
        }
    }

    /// The replica on this node, if the machine is open here.
    pub fn replica(&self) -> Option<&Arc<Replica>> {
        self.open.as_ref().ok().map(|parts| &parts.replica)
    }

    /// Whether reads go to another node, because this one has no replica, or one that has yet to catch up, is
    /// damaged or has left its group.
    pub fn is_read_elsewhere(&self) -> bool {
        let replica = match &self.open {
            Ok(open) => &open.replica,
            Err(why) => return matches!(why, NotOpen::Elsewhere | NotOpen::Waiting),
        };
        let is_new = || replica.read_state().applied.module.is_none();
        let is_learner = || replica.role().map_or_else(is_new, |role| role.role == Role::Learner);
        replica.has_moved() || self.record.replicas.len() > 1 && (is_learner() || replica.is_damaged())
    }

    /// Runs a read of this node's replica. Fails with `NotLeader`, so that the caller asks another node, if
    /// [reads go there](Self::is_read_elsewhere), also if that has begun during the read.
    pub async fn read_here<T>(&self, read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let elsewhere = Error::NotLeader { leader: None };
        if self.replica().is_some() && self.is_read_elsewhere() {
            return Err(elsewhere);
        }
        read.await
            .map_err(|why| if self.replica().is_some() && self.is_read_elsewhere() { elsewhere } else { why })
    }

    /// Fails until the machine has applied its first input: clients cannot use it before.
    pub fn check_ready(&self) -> Result<(), Error> {
        if self.record.ready {
            return Ok(());
        }
        Err(Error::Unavailable(format!("the machine {:?} is being created: try again", self.record.name)))
    }

    fn closed(&self, closed: &NotOpen) -> Error {
        let name = &self.record.name;
        match closed {
            NotOpen::Elsewhere => Error::NotLeader { leader: None },
            NotOpen::Waiting if self.record.restoring => {
                Error::Unavailable(format!("the machine {name:?} is being restored"))
            }
            NotOpen::Waiting => Error::Unavailable(format!(
                "the module of {name:?} {COMPILING} on this node: try again, or use another node"
            )),
            NotOpen::Broken(why) => why.clone(),
        }
    }

    /// Describes the machine, for operators and clients.
    pub fn info(&self) -> MachineInfo {
        self.info_with(self.settings())
    }

    /// The machine's settings, if its replica here is open.
    fn settings(&self) -> Option<Settings> {
        self.replica().map(|replica| replica.read_state().applied.settings)
    }

    /// The fuel for one input, as far as this node knows.
    pub fn input_fuel(&self) -> u64 {
        self.fuel_with(self.settings())
    }

    /// The limit on the idempotency keys of an operation's user, in a cluster of this version.
    pub fn key_bytes_max(&self, version: ClusterVersion, operation: &Operation) -> u64 {
        let has_large_default = self.world == World::Stored;
        let settings = self.settings().unwrap_or_default();
        idempotency::KeyLimits::of(operation, &settings, version, has_large_default).bytes_max
    }

    fn fuel_with(&self, settings: Option<Settings>) -> u64 {
        settings.and_then(|settings| settings.input_fuel).unwrap_or(self.record.input_fuel)
    }

    /// The most memory of an instance, as far as this node knows.
    pub fn memory_bytes_max(&self) -> u64 {
        self.memory_with(self.settings())
    }

    fn memory_with(&self, settings: Option<Settings>) -> u64 {
        let raised = settings.and_then(|settings| settings.memory_bytes).unwrap_or(0);
        raised.max(memory_bytes_max(&self.record).unwrap_or_default() as u64)
    }

    /// Describes the machine with these settings, which may come from another node.
    pub fn info_with(&self, settings: Option<Settings>) -> MachineInfo {
        MachineInfo {
            name: self.record.name.clone(),
            group: self.record.group(),
            module: self.module,
            world: self.world,
            created: LogTime(self.record.created_ms),
            input_fuel: self.fuel_with(settings),
            engine: engine::fingerprint(&EngineSettings::default()),
            memory_bytes_max: self.memory_with(settings),
            replica: self.replica_info(),
            replicas: self.record.replicas.iter().map(|replica| replica.node()).collect(),
            replicas_wanted: self.record.replicas_wanted,
            settings,
        }
    }

    /// State of this node's replica, if the node is to have one.
    pub fn replica_info(&self) -> Option<ReplicaInfo> {
        if matches!(self.open, Err(NotOpen::Elsewhere)) {
            return None;
        }
        let replica = self.open.as_ref().map(|parts| &parts.replica);
        let read_state = replica.as_ref().ok().map(|replica| replica.read_state());
        let applied_state = read_state.as_ref().map_or(AppliedState::default(), |state| state.applied);
        // A view that cannot be read shows elsewhere.
        let limited = read_state.filter(|state| state.applied.settings.state_bytes_max.is_some());
        let size = limited.and_then(|state| StateSize::find(&*state.view).ok().flatten());
        let role = replica.as_ref().ok().and_then(|replica| replica.role());
        let halted = match &self.open {
            Ok(parts) => parts.replica.halted().or_else(|| parts.replica.missing_module().map(on_its_way)),
            Err(closed) => Some(self.closed(closed).to_string()),
        };
        let counts = self.open.as_ref().ok().map(|open| &open.components.counts);
        Some(ReplicaInfo {
            term: role.map(|role| role.term).unwrap_or_default(),
            leader: role.and_then(|role| role.leader),
            applied: applied_state.index,
            revision: applied_state.revision,
            hash: applied_state.hash,
            halted,
            state_bytes: size.map(|size| size.bytes),
            memory_bytes: replica.ok().map(|it| it.usage.lock().memory_bytes).filter(|bytes| *bytes > 0),
            rewinds: counts.map_or(0, |counts| counts.rewinds()),
            fresh_instances: counts.map(|counts| counts.fresh()).unwrap_or_default(),
        })
    }
}

/// The second instance of a resident machine, which answers its queries, and the state of its snapshots.
pub struct ResidentQueries {
    components: MachineComponents,
    /// The name of the rules that the machine runs under, for its snapshots.
    pub(in crate::node) rules: String,
    reader: Mutex<Reader>,
    /// The index of the last snapshot; 0 without one.
    saved: AtomicU64,
    /// The index of the snapshot before that one.
    saved_before: AtomicU64,
    /// What the replica had applied at its last snapshot.
    pub(in crate::node) cost_at_save: Mutex<ReplayCost>,
    /// Held while a snapshot is made and takes effect.
    saving: Mutex<()>,
    /// The number of installed snapshots when the reader was last used. After another one, the reader is
    /// outdated.
    installs: AtomicU64,
    /// When the reader was first found unused since its last query; 0 before that.
    idle_since_ms: AtomicU64,
}

impl ResidentQueries {
    /// Creates the second instance of a machine whose last snapshot is at `saved`.
    pub fn new(components: MachineComponents, saved: Index, rules: String) -> ResidentQueries {
        let reader = Mutex::new(Reader::new(Box::new(components.clone())));
        ResidentQueries {
            components,
            rules,
            reader,
            saved: AtomicU64::new(saved.0),
            saved_before: AtomicU64::new(0),
            cost_at_save: Mutex::default(),
            saving: Mutex::new(()),
            installs: AtomicU64::new(0),
            idle_since_ms: AtomicU64::new(0),
        }
    }

    /// Creates another instance for a call that may take long, so that queries do not wait for it.
    pub(super) fn aside(&self) -> Reader {
        Reader::new(Box::new(self.components.clone()))
    }

    /// Creates an executor without an instance, for a replay that is neither the applier's nor a query's.
    pub(in crate::node) fn executor(&self) -> Resident {
        Resident::new(Box::new(self.components.clone()))
    }

    /// Tests an upgrade to `module` in separate instances: one saves the state, the other restores it. Blocks
    /// for as long as the guests take.
    pub fn rehearse_upgrade(
        &self,
        replica: &Replica,
        context: &NodeContext,
        module: Digest,
    ) -> Result<(), Halt> {
        // A save that finishes meanwhile would delete the list of failed inputs that a replay must skip.
        let _no_save_meanwhile = self.saving();
        let history = ReplaySource::of(context, replica.group);
        self.aside().rehearse_upgrade(&history, replica.read_state().applied.index, module)
    }

    /// The state after the entry `index`, which is not before the last snapshot: the applied state, the
    /// host's rows, and the bytes that the guest saves. Blocks for as long as the guest takes.
    pub(super) fn state_at(
        &self,
        history: &ReplaySource,
        index: Index,
    ) -> Result<(AppliedState, MemoryView, Bytes), Error> {
        let (sink, mut host_rows) = (Sink::default(), MemoryView::default());
        let saved = self.aside().save(history, index, |_, rows| {
            host_rows = rows.clone();
            Ok(Box::new(sink.clone()))
        });
        Ok((saved.map_err(halt_error)?, host_rows, sink.take()))
    }

    /// Waits for a running save, and keeps others from starting.
    pub fn saving(&self) -> MutexGuard<'_, ()> {
        self.saving.lock()
    }

    /// Locks the reader, and resets it if a snapshot has replaced the machine's state since it was last used.
    fn reader(&self, replica: &Replica) -> MutexGuard<'_, Reader> {
        let mut reader = self.reader.lock();
        self.idle_since_ms.store(0, Ordering::Relaxed);
        let installs = *replica.installs().borrow();
        if self.installs.swap(installs, Ordering::AcqRel) != installs {
            reader.forget();
        }
        reader.forget_before(Index(self.saved_before.load(Ordering::Relaxed)));
        reader
    }

    fn forget_idle_reader(&self, now_ms: u64) {
        let Some(mut reader) = self.reader.try_lock() else { return };
        match self.idle_since_ms.load(Ordering::Relaxed) {
            0 => self.idle_since_ms.store(now_ms, Ordering::Relaxed),
            since_ms if now_ms >= since_ms + READER_IDLE_MS => reader.forget(),
            _ => {}
        }
    }

    /// Drops the instance for queries, so that the next one starts from the last snapshot.
    pub fn reset_reader(&self) {
        self.reader.lock().forget();
    }

    /// The index of the last snapshot; 0 without one.
    pub fn saved(&self) -> Index {
        Index(self.saved.load(Ordering::Acquire))
    }

    /// Records that the snapshot at `index` took effect.
    pub fn set_saved(&self, index: Index) {
        self.saved_before.store(self.saved.swap(index.0, Ordering::AcqRel), Ordering::Relaxed);
    }

    /// Runs a query of a user, whose name is empty if there is none. Blocks.
    pub fn query(
        &self,
        replica: &Replica,
        context: &NodeContext,
        request: (&str, &[u8]),
    ) -> Result<QueryResponse, Error> {
        self.query_in(&mut self.reader(replica), replica, context, request, None)
    }

    /// Runs a live query. Also returns whether it has asked for its user. Blocks.
    pub fn query_live(
        &self,
        replica: &Replica,
        context: &NodeContext,
        query: &RecordedQuery,
    ) -> (LiveOutcome, bool) {
        let (mut reader, request) = (self.reader(replica), (&*query.user, &*query.request));
        let response = self.query_in(&mut reader, replica, context, request, Some(query));
        (response.map(|response| response.outcome), reader.was_user_asked())
    }

    fn query_in(
        &self,
        reader: &mut Reader,
        replica: &Replica,
        context: &NodeContext,
        request: (&str, &[u8]),
        live: Option<&RecordedQuery>,
    ) -> Result<QueryResponse, Error> {
        replica.recent_queries.note(request);
        let history = ReplaySource::of(context, replica.group);
        let ask = |reader: &mut Reader| -> Result<(AppliedState, StateHash, Ending), Halt> {
            let read_state = live.map_or_else(|| replica.read_state(), |live| live.state.clone());
            let time_ms = replica.time_ms(&read_state, &context.clock);
            let (applied_state, ending) =
                reader.query_for(&history, read_state.applied.index, time_ms, request)?;
            Ok((read_state.applied, applied_state.hash, ending))
        };
        let run = QueryRun::begin(live.map_or(CallKind::Query, |_| CallKind::Live), replica, context);
        let installs = replica.installs();
        let mut asked = ask(reader);
        let mut tried_with = None;
        while is_doubtful(&asked) && tried_with.replace(self.saved()) != Some(self.saved()) {
            // An input ended differently in an instance that had answered queries, perhaps because it had
            // less memory left. Or a snapshot took effect meanwhile, and the log after the previous one is
            // gone.
            reader.forget();
            asked = ask(reader);
        }
        let lines = reader.take_log_lines();
        if asked.is_err() {
            replica.check_not_replaced(&installs, context)?;
        }
        if let Err(Halt::CannotRestore(why)) = &asked {
            let finding = Finding::Unrestorable(why.clone());
            replica.snapshot_findings.note(replica, &replica.read_state().applied, finding, context);
            let remedy = way_out(replica.calls.machine());
            return Err(Error::Guest(format!("the machine cannot be restored ({remedy}): {why}")));
        }
        let (read_state, hash, ending) = asked.map_err(halt_error)?;
        if hash != read_state.hash {
            return Err(Error::Guest(format!(
                "the machine cannot answer queries: replaying its log up to index {} gives another state \
                 than applying it did",
                read_state.index
            )));
        }
        if live.is_none_or(|live| live.check_ahead_ms.is_none()) {
            run.end(&read_state, request, lines, &ending);
        }
        answered(&read_state, ending)
    }
}

/// Whether the second instance may have failed only because of its past, or of a new snapshot.
fn is_doubtful(asked: &Result<(AppliedState, StateHash, Ending), Halt>) -> bool {
    match asked {
        Ok((read_state, hash, _)) => *hash != read_state.hash,
        Err(halt) => matches!(halt, Halt::Fault(_) | Halt::CannotRestore(_)),
    }
}

/// The most memory of one instance of a machine, from its record.
///
/// # Errors
/// `FailedPrecondition` if this release does not know the rules that the machine runs under.
pub fn memory_bytes_max(record: &MachineRecord) -> Result<usize, Error> {
    if record.memory_bytes_max > 0 {
        return Ok(usize::try_from(record.memory_bytes_max).unwrap_or(usize::MAX));
    }
    rules::memory_bytes_max(&record.engine).ok_or_else(|| {
        Error::FailedPrecondition(format!(
            "the machine {:?} runs under the rules {:?}, which this release does not know: run the release \
             that created it, or a later one",
            record.name, record.engine
        ))
    })
}

/// Explains why the second instance of a resident machine cannot be used.
pub fn halt_error(halt: Halt) -> Error {
    match halt {
        Halt::Fault(fault) => Error::Fault(fault),
        Halt::NeedsVerdict { offset } => Error::Unavailable(format!(
            "input {offset} ran out of budget and waits for the leader's decision: try again"
        )),
        Halt::CannotRestore(why) => Error::Guest(format!("the machine cannot be restored: {why}")),
        Halt::CannotSave(why) => Error::Guest(format!("the machine cannot be saved: {why}")),
        Halt::Lacks(module) => Error::Unavailable(on_its_way(module)),
        Halt::Unfit(why) => {
            Error::Unavailable(format!("this node cannot run the machine's component: {why}"))
        }
    }
}

pub(super) fn answered(applied_state: &AppliedState, ending: Ending) -> Result<QueryResponse, Error> {
    let outcome = match ending {
        Ending::Answer(answer) => Ok(answer),
        Ending::Refused(refusal) => Err(refusal),
        Ending::Trapped(why) => return Err(Error::Guest(format!("the query trapped: {why}"))),
        Ending::Exhausted(_) => return Err(exhausted()),
        Ending::Fault(fault) => return Err(Error::Fault(fault)),
    };
    Ok(QueryResponse { index: applied_state.index, revision: applied_state.revision, outcome })
}

/// Message for a machine that waits for a module's bytes.
fn on_its_way(module: Digest) -> String {
    format!("the module {module} is being fetched to this node: try again, or use another node")
}

/// Error of a query that used up its budget.
pub(in crate::node) fn exhausted() -> Error {
    Error::Guest(
        "the query used up its budget and was stopped: ask for less, or raise `guests.query_fuel` and \
         `guests.query_time_ms`"
            .into(),
    )
}
