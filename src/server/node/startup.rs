//! Starts a node: opens its databases, starts its threads and connects them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

use super::base::Base;
use super::cluster::join::Joined;
use super::cluster_clock::{self, ClusterClock};
use super::config::NodeConfig;
use super::disk::DiskAlarms;
use super::following::Following;
use super::healing;
use super::lifecycle::Lifecycle;
use super::local_catalog::{self, LocalCatalog};
use super::metrics::{Metrics, Stages};
use super::module_cache::ModuleCache;
use super::parts::NodeParts;
use super::peers::Peers;
use super::replica::Replica;
use super::replica::background_tasks::{BackgroundTask, BackgroundTasks};
use super::replica::consistency_check::EffectBudget;
use super::replica::context::{NodeContext, SPECULATIONS_MAX, record_failure};
use super::replica::disputes::Disputes;
use super::replica::inline_sync::InlineSync;
use super::replica::leader_wait::LeaderWaitQueue;
use super::replica::log_holds::LogHolds;
use super::replica::open::StartupState;
use super::replica::prefetch::Prefetcher;
use super::replica::query_cache::QueryCache;
use super::replica::raft_loop::{RaftHandle, RaftRequest};
use super::replica::registry::Registry;
use super::replica::sweep::Activity;
use super::replica::workers::fairness::Fairness;
use super::replica::workers::{Pool, Workers};
use super::threads::Threads;
use super::upkeep::machine_gc::Removal;
use super::upkeep::{checkpoint, disk_space, memory_use, resident_snapshots};
use super::work::WorkAccounts;
use crate::catalog::Catalog;
use crate::channel;
use crate::entry::{EntryKind, GroupLog};
use crate::error::{Error, Fault};
use crate::id::GroupId;
use crate::limit::Limit;
use crate::machine::versions::UndoMemory;
use crate::memory::Share;
use crate::raft::{Input, MultiRaftConfig};
use crate::storage::directory::Directory;
use crate::storage::log::{LogDb, LogThread};
use crate::storage::modules::Modules;
use crate::storage::snapshot::Snapshots;
use crate::time::{self, Clock};
use crate::wasm::Engine;
use crate::watch::Budget;

/// A started node, and what its tasks need.
pub(super) struct StartedNode {
    pub parts: NodeParts,
    /// The catalog as if the whole log were committed: it may have more addresses of other nodes.
    pub foreseen: Catalog,
    pub background_tasks: UnboundedReceiver<BackgroundTask>,
}

/// Opens the databases of the data directory and starts the threads. Blocks.
pub(super) fn open(config: NodeConfig, Joined { directory, net }: Joined) -> Result<StartedNode, Error> {
    let (log_db, logs) = LogDb::open(&directory.log())?;
    let (state, opened) = healing::open_state(&directory, config.state_sizes(), &logs)?;
    // Each database keeps the directory locked for as long as it is in use.
    log_db.hold(directory.hold());
    state.hold(directory.hold());
    let snapshots = Snapshots::open(&directory.snapshots())?;
    let module_cache = Arc::new(open_module_cache(&config, &directory)?);
    let mut found = StartupState::of(logs, opened, &state, &snapshots)
        .map_err(|why| healing::note_failed_start(&state, why))?;
    cluster_clock::hold_step_at_start(found.last_time());
    let (clock, raft_loop, registry) = (Clock::start(), RaftHandle::default(), Arc::new(Registry::default()));
    let [(ready, ready_queue), (bulk, bulk_queue), (long, long_queue)] = [(); 3].map(|()| channel::new());
    let (task_sender, background_tasks) = BackgroundTasks::new();
    let (failure, log_reader, metrics) = (watch::Sender::new(None), log_db.reader(), Metrics::default());
    let log = start_log(log_db, metrics.stages.clone(), raft_loop.clone(), failure.clone())?;
    let context = Arc::new(NodeContext {
        name: config.name.clone(),
        log: log.queue(),
        log_reader,
        log_holds: LogHolds::load(clock, &directory),
        disputes: Disputes::load(&directory),
        following: Following::load(&directory)?,
        state: Arc::new(state),
        snapshots,
        raft_loop,
        cluster_clock: Arc::new(ClusterClock::new(clock, is_alone(&directory, &found) || net.is_none())),
        vitals: Default::default(),
        damage: Mutex::new(healing::known_damage(&directory.state(), &found)?),
        streamed: Mutex::default(),
        net,
        background_tasks: task_sender,
        roles: watch::Sender::new(0),
        unchecked: Mutex::default(),
        activity: Activity::default(),
        work: WorkAccounts::new(clock),
        fairness: Fairness::new([bulk, long]),
        leader_wait: Arc::new(LeaderWaitQueue::new(config.leader_wait_bytes_max, metrics.routed.clone())),
        watch_budget: Budget::new(config.watch_queue_bytes_max),
        query_cache: QueryCache::new(config.query_cache_bytes(), metrics.query_cache.bytes.clone()),
        incoming: Mutex::default(),
        speculations: Limit::new(SPECULATIONS_MAX),
        inline_sync: InlineSync::default(),
        undo_memory: UndoMemory::new(time::secret(), || Share::UndoIndexes.bytes()),
        prefetcher: Prefetcher::new(metrics.prefetch_trials.clone()),
        effect_budget: EffectBudget::default(),
        crash_reasons: Default::default(),
        log_buffers: Default::default(),
        function_names: module_cache.function_names.clone(),
        disks: DiskAlarms::default(),
        clock,
        metrics,
        unflushed_bytes: AtomicU64::new(0),
        ready,
        failure,
        interrupted: AtomicBool::new(false),
    });
    let (threads, removal) =
        start_threads(&config, &directory, &context, &registry, [ready_queue, bulk_queue, long_queue], log)?;
    let (catalog, foreseen) = local_catalog::open(&context, &directory, &mut found)
        .map_err(|fault| healing::note_failed_start(&context.state, fault.into()))?;
    registry.set_catalog_replica(&catalog.replica);
    let base = base_of(config, directory, context, registry, module_cache, Arc::new(catalog));
    Ok(StartedNode { parts: NodeParts::new(base, threads, removal, found), foreseen, background_tasks })
}

fn base_of(
    config: NodeConfig,
    directory: Directory,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    module_cache: Arc<ModuleCache>,
    catalog: Arc<LocalCatalog>,
) -> Base {
    Base {
        id: directory.node().unwrap_or_default(),
        lifecycle: Arc::new(Lifecycle::new(context.clone())),
        peers: Arc::new(Peers::new(&directory, context.clone(), catalog.clone())),
        config: Arc::new(config),
        directory: Arc::new(directory),
        context,
        registry,
        module_cache,
        catalog,
    }
}

/// Whether this node has founded its cluster, and no other has joined.
fn is_alone(directory: &Directory, found: &StartupState) -> bool {
    let has_others = |log: &GroupLog| {
        log.membership.1.voters.len() > 1
            || log.entries.iter().any(|entry| entry.kind == EntryKind::Membership)
    };
    directory.identity().is_none_or(|identity| identity.contacts.is_empty())
        && !found.logs.get(&GroupId::CATALOG).is_some_and(has_others)
}

/// Starts the threads that apply entries, write checkpoints and snapshots, and delete removed machines.
fn start_threads(
    config: &NodeConfig,
    directory: &Directory,
    context: &Arc<NodeContext>,
    registry: &Arc<Registry>,
    [ready, bulk, long]: [channel::Receiver<Option<Arc<Replica>>>; 3],
    log: LogThread,
) -> Result<(Threads, Arc<Removal>), Fault> {
    let raft_thread = context.raft_loop.start(raft_config(config, directory), context.clone())?;
    context.raft_loop.send(RaftRequest::Standby(context.following.is_standby()));
    let start = |pool, ready| Workers::start(config.apply_workers, pool, ready, context.clone());
    let (workers, heavy_workers) =
        (start(Pool::Normal, ready)?, [start(Pool::Bulk, bulk)?, start(Pool::Long, long)?]);
    let checkpointer = checkpoint::start(config, context.clone(), registry.clone())?;
    let snapshotter =
        resident_snapshots::start(config.resident_snapshot_entries, context.clone(), registry.clone())?;
    let (removal, removing) = Removal::start(context.clone())?;
    let threads = Threads {
        memory_monitor: memory_use::start_monitor(context.clone())?,
        disk_monitor: disk_space::start_monitor(config, context.clone())?,
        reclaimer: disk_space::start_reclaimer(context.clone(), registry.clone())?,
        snapshotter,
        checkpointer,
        raft_thread,
        context: context.clone(),
        heavy_workers,
        workers,
        removal: removing,
        log,
    };
    Ok((threads, removal))
}

fn open_module_cache(config: &NodeConfig, directory: &Directory) -> Result<ModuleCache, Error> {
    let bytes_max = config.limits.module_bytes_max;
    let modules = Modules::open(&directory.modules(), bytes_max)?;
    Ok(ModuleCache::new(modules, Engine::new(config.engine_settings())?, config.compiler(), bytes_max))
}

/// A group that is idle for this many ticks is quiesced.
const SLEEP_AFTER_TICKS: usize = 50;
/// The most that an operation holds besides the client's command: its session, its trace context and so on.
const OPERATION_OVERHEAD_BYTES: usize = 64 << 10;

fn raft_config(config: &NodeConfig, directory: &Directory) -> MultiRaftConfig {
    let mut raft_config = MultiRaftConfig::new(directory.node().unwrap_or_default(), time::seed());
    raft_config.tick_ms = config.tick_ms;
    raft_config.lag_entries_max = config.log_keep_entries;
    raft_config.lag_bytes_max = config.log_keep_bytes;
    let command_bytes_max = usize::try_from(config.limits.command_bytes_max).unwrap_or(usize::MAX);
    raft_config.batch_bytes_max =
        raft_config.batch_bytes_max.max(command_bytes_max.saturating_add(OPERATION_OVERHEAD_BYTES));
    // The peer connections report a silent node, so quiesced groups need no heartbeats.
    raft_config.sleep_after_ticks = if config.peer.is_some() { SLEEP_AFTER_TICKS } else { 0 };
    raft_config
}

fn start_log(
    log: LogDb,
    stages: Stages,
    raft_loop: RaftHandle,
    failure: watch::Sender<Option<Fault>>,
) -> Result<LogThread, Fault> {
    let log = log.observed_by(move |write| stages.log_written(write.bytes, write.took_ns));
    let stop = raft_loop.clone();
    let on_done = move |done: Vec<(GroupId, u64)>| {
        let persisted = |(group, number)| Input::Persisted { group, number };
        raft_loop.send_and_finish(done.into_iter().map(persisted));
    };
    let on_failure = move |fault: Fault| record_failure(&failure, &stop, fault);
    LogThread::start(log, on_done, on_failure)
}
