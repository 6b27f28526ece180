//! Rehearses upgrades on copies of machines, and answers the polls of their clients.
//!
//! Promises: a rehearsal proposes nothing, and writes only temporary files. It runs on a low-priority thread,
//! and on a follower if one has enough of the past. It ends when its client stops polling, or when the node
//! stops.
//!
//! # Layout
//! - `job`: the thread of one rehearsal, which feeds `trial::rehearsal` from a replica

mod job;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::job::RehearsalJob;
use super::schemas;
use crate::error::Error;
use crate::id::{Digest, NodeId};
use crate::interface::breaking_changes;
use crate::machine::view::MemoryView;
use crate::messages::Consistency;
use crate::node::background;
use crate::node::base::Base;
use crate::node::commands::Commands;
use crate::node::config::NodeConfig;
use crate::node::lifecycle::Lifecycle;
use crate::node::local_catalog::LocalCatalog;
use crate::node::module_cache::ModuleCache;
use crate::node::module_cache::components::{MachineComponents, Pools};
use crate::node::modules::Modules;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, QueryExecutor, memory_bytes_max};
use crate::node::replica::registry::Registry;
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::node::rpc::{
    RehearsalAnswer, RehearsalCall, RehearsalOrder, RehearsalPoll, RehearsalStep, RpcMethod, RpcResult,
    digest_of,
};
use crate::node::tables::TableState;
use crate::tables::compare::{Schema, Switch};
use crate::trial::invariant::INVARIANTS_MAX;
use crate::trial::shadow::rehearsal::invariants::RehearsedInvariants;
use crate::trial::shadow::rehearsal::report::RehearsalReport;
use crate::trial::shadow::rehearsal::{Candidate, QuerySample, ReadRowsAt};
use crate::trial::shadow::spill::SpillSpace;
use crate::wasm::{Budget, GuestSettings};

/// The most rehearsals that run on a node at the same time.
const RUNNING_MAX: usize = 2;
/// The temporary files of a copy may take this fraction of the free disk space.
const FREE_SPACE_SHARE: u64 = 8;
/// An invariant has this multiple of a query's fuel, and time for that on a low-priority thread.
const INVARIANT_FUEL_FACTOR: u64 = 20;
const INVARIANT_TIME: Duration = Duration::from_secs(600);
/// A rehearsal is forgotten if its client has not polled for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a poll waits for a newer report.
const POLL_WAIT: Duration = Duration::from_millis(500);
/// How long a stop waits for the last report.
const STOP_WAIT: Duration = Duration::from_secs(2);
/// Timeouts for the answers of other nodes. A replica that is slow to answer a probe is passed over.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the rehearsals of this node, and forwards the calls for those of others.
pub(in crate::node) struct Rehearsals {
    id: NodeId,
    config: Arc<NodeConfig>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    module_cache: Arc<ModuleCache>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    commands: Arc<Commands>,
    known: Mutex<BTreeMap<u64, Arc<RehearsalState>>>,
    /// Begins with the time, so that a client cannot take a rehearsal after a restart for its own.
    next_number: AtomicU64,
}

/// The state that a rehearsal shares with the calls of its client.
#[derive(Default)]
struct RehearsalState {
    machine: String,
    latest: watch::Sender<LatestReport>,
    polled: Notify,
    is_stopped: AtomicBool,
}

#[derive(Default)]
struct LatestReport {
    sequence: u64,
    report: RehearsalReport,
    /// Set when the rehearsal's thread has ended.
    end: Option<Result<(), Error>>,
}

impl RehearsalState {
    fn publish(&self, report: &RehearsalReport) {
        self.latest
            .send_modify(|latest| (latest.sequence, latest.report) = (latest.sequence + 1, report.clone()));
    }

    /// Waits at most `timeout` for the end or for a report after `seen`, and returns the latest one.
    async fn report_after(&self, seen: u64, timeout: Duration) -> Result<RehearsalAnswer, Error> {
        self.polled.notify_one();
        let mut changes = self.latest.subscribe();
        let changed = changes.wait_for(|latest| latest.sequence > seen || latest.end.is_some());
        drop(tokio::time::timeout(timeout, changed).await);
        let latest = self.latest.borrow();
        latest.end.clone().transpose()?;
        let report = serde_json::to_string(&latest.report).expect("a report has only strings and numbers");
        Ok(RehearsalAnswer { report, sequence: latest.sequence, ..RehearsalAnswer::default() })
    }
}

/// Stops a rehearsal's thread when its task is dropped.
struct StopGuard(Arc<RehearsalState>);

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Rehearsals {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        modules: &Arc<Modules>,
        commands: &Arc<Commands>,
    ) -> Rehearsals {
        Rehearsals {
            id: base.id,
            config: base.config.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            module_cache: base.module_cache.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            modules: modules.clone(),
            commands: commands.clone(),
            known: Mutex::default(),
            next_number: AtomicU64::new(base.context.clock.now().wall_ms.saturating_mul(1_000)),
        }
    }

    /// Starts a rehearsal on the replica that suits best. Returns its node and its number there.
    pub async fn start(
        self: &Arc<Self>,
        requester: &Requester,
        name: &str,
        (module, argument): (Digest, Bytes),
        follow: bool,
        invariants: Vec<String>,
    ) -> Result<(NodeId, u64), Error> {
        if invariants.len() > INVARIANTS_MAX {
            let count = invariants.len();
            return Err(Error::Invalid(format!(
                "{count} invariants, the limit is {INVARIANTS_MAX}: combine some"
            )));
        }
        let world = self.modules.find_module(module).await?.world;
        let machine = self.router.find_ready(name).await?;
        if world != machine.world {
            return Err(Error::Invalid(format!(
                "the machine {name:?} has the world `{}`, and the module {module} has `{}`: an upgrade would \
                 fail, because a machine keeps its world",
                machine.world.name(),
                world.name()
            )));
        }
        let (nodes, queries, mut failure) = self.suitable_nodes(&machine).await;
        let user = requester.principal(&self.catalog, name).into_owned();
        let order = RehearsalOrder { module: module.0.to_vec(), argument, user, follow, queries, invariants };
        for node in nodes {
            match self.call(node, name, RehearsalStep::Start(order.clone())).await {
                Ok(answer) => return Ok((node, answer.number)),
                Err(why @ (Error::LimitReached(_) | Error::Unavailable(_))) => failure = Some(why),
                Err(why) => return Err(why),
            }
        }
        Err(failure.unwrap_or_else(|| Error::Unavailable(format!("no node has a replica of {name:?}"))))
    }

    /// The nodes whose replicas have at least half of the longest past, the leader last. Also returns the
    /// recent queries of all replicas, and an error of a node that did not answer.
    async fn suitable_nodes(
        self: &Arc<Self>,
        machine: &Machine,
    ) -> (Vec<NodeId>, Vec<QuerySample>, Option<Error>) {
        let probe = async |node: NodeId| {
            (node, self.call(node, &machine.record.name, RehearsalStep::Probe(())).await)
        };
        let (mut probed, mut failure) = (Vec::new(), None);
        for (node, answer) in join_all(machine.record.replicas.iter().map(|own| probe(own.node()))).await {
            match answer {
                Ok(answer) => probed.push((node, answer)),
                Err(why) => failure = Some(why),
            }
        }
        let queries = probed.iter_mut().flat_map(|(_, answer)| std::mem::take(&mut answer.queries)).collect();
        let longest = probed.iter().map(|(_, answer)| answer.past_entries).max().unwrap_or_default();
        probed.retain(|(_, answer)| answer.past_entries * 2 >= longest);
        probed.sort_by_key(|(_, answer)| (answer.is_leader, longest - answer.past_entries));
        (probed.into_iter().map(|(node, _)| node).collect(), queries, failure)
    }

    /// Takes a step on this or another node.
    pub async fn call(
        self: &Arc<Self>,
        node: NodeId,
        machine: &str,
        step: RehearsalStep,
    ) -> Result<RehearsalAnswer, Error> {
        let timeout = if step == RehearsalStep::Probe(()) { PROBE_TIMEOUT } else { ANSWER_TIMEOUT };
        let call = RehearsalCall { machine: machine.into(), step: Some(step) };
        if node == self.id {
            return self.answer(call).await;
        }
        match self.router.ask(node, RpcMethod::Rehearsal(call), timeout).await {
            Ok(RpcResult::Rehearsal(answer)) => Ok(*answer),
            Ok(_) | Err(Error::NotLeader { .. } | Error::Unknown(_)) => Err(Error::Unavailable(format!(
                "the node {} does not answer for the rehearsal of {machine:?}: try again",
                self.catalog.node_name(node)
            ))),
            Err(why) => Err(why),
        }
    }

    /// Takes a step on this node.
    pub async fn answer(self: &Arc<Self>, call: RehearsalCall) -> Result<RehearsalAnswer, Error> {
        match call.step {
            Some(RehearsalStep::Probe(())) => self.probe(&call.machine).await,
            Some(RehearsalStep::Start(order)) => self.start_here(&call.machine, order).await,
            Some(RehearsalStep::Poll(RehearsalPoll { number, seen })) => {
                self.find(&call.machine, number)?.report_after(seen, POLL_WAIT).await
            }
            Some(RehearsalStep::Stop(number)) => {
                let state = self.find(&call.machine, number)?;
                state.is_stopped.store(true, Ordering::Relaxed);
                state.report_after(u64::MAX, STOP_WAIT).await
            }
            None => Err(Error::Invalid("this node does not know the step of the rehearsal".into())),
        }
    }

    /// Finds a rehearsal. It must be of `machine`, on which the client's rights were checked.
    fn find(&self, machine: &str, number: u64) -> Result<Arc<RehearsalState>, Error> {
        let found = self.known.lock().get(&number).filter(|state| state.machine == machine).cloned();
        found.ok_or_else(|| {
            Error::NotFound(format!(
                "the rehearsal of {machine:?} is gone, because its node has restarted or it was not polled \
                 for {} s: start another",
                IDLE_TIMEOUT.as_secs()
            ))
        })
    }

    /// The machine, once its replica here has all that was acknowledged.
    async fn caught_up(&self, name: &str) -> Result<Arc<Machine>, Error> {
        let machine = self.router.find_ready(name).await?;
        let open = machine.serving().map_err(|why| Error::Unavailable(why.to_string()))?;
        self.router.wait_consistent(&open.replica, Consistency::Linearizable).await?;
        Ok(machine)
    }

    async fn probe(&self, name: &str) -> Result<RehearsalAnswer, Error> {
        let (machine, context) = (self.caught_up(name).await?, self.context.clone());
        let queries = self.commands.query_samples.of(machine.record.group());
        let probe = move || {
            let open = machine.serving()?;
            let start = match &open.queries {
                QueryExecutor::Resident(resident) => resident.saved(),
                QueryExecutor::Stored(_) => open.past(&context, None)?.applied.index,
            };
            let past_entries = open.replica.read_state().applied.index.0.saturating_sub(start.0);
            let is_leader = open.replica.is_leader();
            Ok(RehearsalAnswer { past_entries, is_leader, queries, ..Default::default() })
        };
        background::run("rehearsal", probe).await?
    }

    async fn start_here(
        self: &Arc<Self>,
        name: &str,
        order: RehearsalOrder,
    ) -> Result<RehearsalAnswer, Error> {
        let machine = self.caught_up(name).await?;
        let state = Arc::new(RehearsalState { machine: name.into(), ..RehearsalState::default() });
        let mut known = self.known.lock();
        if known.values().filter(|state| state.latest.borrow().end.is_none()).count() >= RUNNING_MAX {
            return Err(Error::LimitReached(format!(
                "the node {} runs {RUNNING_MAX} rehearsals, which is the limit: stop one, or wait for its \
                 end",
                self.catalog.node_name(self.id)
            )));
        }
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        known.insert(number, state.clone());
        drop(self.lifecycle.spawn(self.clone().supervise(number, state, machine, order)));
        Ok(RehearsalAnswer { number, ..RehearsalAnswer::default() })
    }

    /// Runs a rehearsal, and forgets it once it has ended and is no longer polled.
    async fn supervise(
        self: Arc<Self>,
        number: u64,
        state: Arc<RehearsalState>,
        machine: Arc<Machine>,
        order: RehearsalOrder,
    ) {
        let guard = StopGuard(state.clone());
        let run = async {
            let end = self.run(state.clone(), machine, order).await;
            state.latest.send_modify(|latest| latest.end = Some(end));
        };
        let expire = async {
            while tokio::time::timeout(IDLE_TIMEOUT, state.polled.notified()).await.is_ok() {}
            drop(guard);
        };
        tokio::join!(run, expire);
        self.known.lock().remove(&number);
    }

    /// Has a module read the rows of a machine's copies.
    fn row_reader(
        &self,
        machine: &Machine,
        module: Digest,
        schema: &Schema,
    ) -> Result<Box<ReadRowsAt>, Error> {
        let open = machine.serving()?;
        let state = Mutex::new(TableState {
            applied: open.replica.read_state().applied,
            view: Arc::new(MemoryView::default()),
            module,
            description: schema.description.clone().unwrap_or_default(),
            pools: Pools::new(open.components.clone()),
            budget: self.config.query_budget(),
        });
        Ok(Box::new(move |applied, view, table, rows, is_isolated| {
            let mut state = state.lock();
            let empty = std::mem::replace(&mut state.view, view);
            state.applied = applied;
            let read = state.read_rows(table, rows, is_isolated);
            state.view = empty;
            read
        }))
    }

    async fn run(
        &self,
        state: Arc<RehearsalState>,
        machine: Arc<Machine>,
        order: RehearsalOrder,
    ) -> Result<(), Error> {
        let RehearsalOrder { module, argument, user, follow, queries, invariants } = order;
        let module = digest_of(&module)?;
        let present = machine.serving()?.replica.read_state().applied.module.unwrap_or(machine.module);
        let mut change = schemas::compare(&self.modules, Some(present), module, Switch::Upgrade).await?;
        schemas::allow_undone_values(&self.modules, &machine, module, &mut change).await?;
        change.names_rows = true;
        let (before, after) = (change.present.interface.clone(), change.next.interface.clone());
        let report = RehearsalReport {
            machine: state.machine.clone(),
            node: self.catalog.node_name(self.id),
            present_module: present.to_string(),
            module: module.to_string(),
            breaking_changes: before
                .as_ref()
                .map_or(Vec::new(), |own| breaking_changes(own, after.as_deref())),
            untried_commands: after
                .iter()
                .flat_map(|own| &own.commands)
                .map(|own| own.name.clone())
                .collect(),
            ..RehearsalReport::default()
        };
        state.publish(&report);
        self.modules.compile_module(self.id, module).await?;
        let (record, world) = (&machine.record, machine.world);
        let settings = self.config.guest_settings(record.input_fuel, memory_bytes_max(record)?);
        let components =
            MachineComponents::new(self.module_cache.clone(), record.seed_group(), world, settings);
        let fuel = settings.query.fuel.saturating_mul(INVARIANT_FUEL_FACTOR);
        let settings = GuestSettings { query: Budget::new(fuel, INVARIANT_TIME), ..settings };
        let larger = MachineComponents::new(self.module_cache.clone(), record.seed_group(), world, settings);
        let is_built_ahead = present != module && schemas::builds_ahead(&machine, &change.next);
        let read_rows =
            is_built_ahead.then(|| self.row_reader(&machine, module, &change.next)).transpose()?;
        let candidate = Candidate {
            world,
            components: Box::new(move || Box::new(components.clone())),
            module,
            argument,
            user,
            is_typed: before.is_some(),
            change,
            read_rows,
            queries,
            invariants: RehearsedInvariants {
                queries: invariants,
                components: Box::new(move || Box::new(larger.clone())),
            },
            spill_space: SpillSpace {
                directory: self.config.data_dir.clone(),
                bytes_max: self.context.state.free_bytes().unwrap_or(u64::MAX) / FREE_SPACE_SHARE,
            },
        };
        let (context, registry) = (self.context.clone(), self.registry.clone());
        let job = RehearsalJob { context, registry, group: record.group(), state, candidate, follow, report };
        drop(machine);
        background::run("rehearsal", move || job.run()).await?
    }
}
