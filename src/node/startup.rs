//! Starts a node: opens its databases, starts its threads and connects them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

use super::backups::transfers::Transfers;
use super::cluster::addresses::of_catalog;
use super::cluster::uncommitted_catalog::foreseen;
use super::config::NodeConfig;
use super::disk::DiskAlarms;
use super::inner::Inner;
use super::metrics::{Metrics, Stages};
use super::replica::Replica;
use super::requests::usage::UserUsage;
use super::threads::Threads;
use super::watches::limits::WatchLimits;
use crate::catalog::{Catalog, CatalogGuest, FOUNDER};
use crate::channel;
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, GroupId, ReplicaId};
use crate::machine::stored::Stored;
use crate::machine::view::View;
use crate::node::cluster::join::Joined;
use crate::node::cluster::peer_handler::NodePeerHandler;
use crate::node::leases::recent_renewals::RecentRenewals;
use crate::node::leases::renewal_batch::RenewalBatcher;
use crate::node::modules::cache::ModuleCache;
use crate::node::replica::applier::{Changed, Executor, OnChange};
use crate::node::replica::background_tasks::{BackgroundTask, BackgroundTasks};
use crate::node::replica::consistency_check::EffectBudget;
use crate::node::replica::context::{NodeContext, record_failure};
use crate::node::replica::leader_wait::LeaderWaitQueue;
use crate::node::replica::log_holds::LogHolds;
use crate::node::replica::open::{ReplicaStart, StartupState, open_replica};
use crate::node::replica::raft_loop::{RaftHandle, RaftRequest};
use crate::node::replica::registry::Registry;
use crate::node::replica::workers::Workers;
use crate::node::request_tracker::RequestTracker;
use crate::node::upkeep::checkpoint::{self, CheckpointSettings};
use crate::node::upkeep::machine_gc::Removal;
use crate::node::upkeep::{disk_space, resident_snapshots};
use crate::raft::{Input, MultiRaftConfig};
use crate::storage::directory::{Directory, FormatUpgrade};
use crate::storage::entry::GroupLog;
use crate::storage::log::{LogDb, LogThread};
use crate::storage::modules::Modules;
use crate::storage::snapshot::Snapshots;
use crate::storage::state::{self, StateDb};
use crate::time::{self, Clock};
use crate::wasm::Engine;
use crate::watch::Budget;

/// Queries that may run with the full budget at the same time: each may take a thread and an instance's
/// memory.
const LONG_QUERIES_MAX: usize = 8;

/// A started node, and what its tasks need.
pub struct StartedNode {
    pub inner: Inner,
    pub peer_handler: Arc<NodePeerHandler>,
    /// The catalog as if the whole log were committed: it may have more addresses of other nodes.
    pub foreseen: Catalog,
    pub background_tasks: UnboundedReceiver<BackgroundTask>,
}

/// Opens the databases of the data directory and starts the threads. Blocks.
pub fn open(config: NodeConfig, joined: Joined) -> Result<StartedNode, Error> {
    let Joined { directory, peer_handler, net } = joined;
    let ((log_db, logs), (state, opened)) = open_databases(&config, &directory)?;
    let snapshots = Snapshots::open(&directory.snapshots())?;
    let module_cache = Arc::new(open_module_cache(&config, &directory)?);
    let mut found = StartupState::of(logs, opened, &state, &snapshots)?;

    let (clock, raft_loop, registry) = (Clock::start(), RaftHandle::default(), Arc::new(Registry::default()));
    let (ready, ready_receiver) = channel::new();
    let (background_tasks, queued_tasks) = BackgroundTasks::new();
    let (failure, log_reader, metrics) = (watch::Sender::new(None), log_db.reader(), Metrics::default());
    let log = start_log(log_db, metrics.stages.clone(), raft_loop.clone(), failure.clone())?;
    let context = Arc::new(NodeContext {
        name: config.name.clone(),
        log: log.queue(),
        log_reader,
        log_holds: LogHolds::new(clock),
        state: Arc::new(state),
        snapshots,
        raft_loop,
        net,
        background_tasks,
        roles: watch::Sender::new(0),
        leader_wait: Arc::new(LeaderWaitQueue::new(config.leader_wait_bytes_max, metrics.routed.clone())),
        watch_budget: Budget::new(config.watch_queue_bytes_max),
        incoming: Mutex::default(),
        effect_budget: EffectBudget::default(),
        disks: DiskAlarms::default(),
        clock,
        metrics,
        unflushed_bytes: AtomicU64::new(0),
        ready,
        failure,
        interrupted: AtomicBool::new(false),
    });
    let (threads, removal) = start_threads(&config, &directory, &context, &registry, ready_receiver, log)?;
    let OpenCatalog { catalog, catalog_changes, rules_changes, catalog_replica, foreseen } =
        open_catalog(&context, &directory, &mut found)?;
    registry.set_catalog_replica(&catalog_replica);
    let inner = Inner {
        watch_limits: WatchLimits::new(config.watches_max, config.remote_watches_max),
        config,
        directory,
        context,
        module_cache,
        registry,
        removal,
        catalog,
        catalog_changes,
        rules_changes,
        catalog_replica,
        startup_state: Mutex::new(found),
        threads: Mutex::new(Some(threads)),
        startup_task: Mutex::default(),
        ready: watch::Sender::new(false),
        creating_first_machine: watch::Sender::new(false),
        tls_ports: Mutex::default(),
        tasks: Mutex::default(),
        stopping: watch::Sender::new(false),
        request_tracker: RequestTracker::default(),
        long_queries: tokio::sync::Semaphore::new(LONG_QUERIES_MAX),
        user_usage: UserUsage::default(),
        renewals: RenewalBatcher::default(),
        renewed: RecentRenewals::default(),
        is_expiry_paused: false.into(),
        transfers: Transfers::default(),
    };
    Ok(StartedNode { inner, peer_handler, foreseen, background_tasks: queued_tasks })
}

/// Starts the threads that apply entries, write checkpoints and snapshots, and delete removed machines.
fn start_threads(
    config: &NodeConfig,
    directory: &Directory,
    context: &Arc<NodeContext>,
    registry: &Arc<Registry>,
    ready: channel::Receiver<Option<Arc<Replica>>>,
    log: LogThread,
) -> Result<(Threads, Arc<Removal>), Fault> {
    let raft_loop = context.raft_loop.clone();
    let raft_thread = raft_loop.start(raft_config(config, directory), context.clock, context.clone())?;
    let workers = Workers::start(config.apply_workers, ready, context.clone())?;
    let checkpointer = checkpoint::start(checkpoint_settings(config), context.clone(), registry.clone())?;
    let snapshotter =
        resident_snapshots::start(config.resident_snapshot_entries, context.clone(), registry.clone())?;
    let (removal, removing) = Removal::start(context.clone())?;
    let threads = Threads {
        disk_monitor: disk_space::start_monitor(config, context.clone())?,
        reclaimer: disk_space::start_reclaimer(context.clone())?,
        state: context.state.clone(),
        snapshotter,
        checkpointer,
        raft_loop,
        raft_thread,
        workers,
        removal: removing,
        log,
    };
    Ok((threads, removal))
}

type Databases = ((LogDb, BTreeMap<GroupId, GroupLog>), (StateDb, state::Opened));

/// Opens both databases and reads their contents. Each keeps the directory locked for as long as it is in
/// use.
fn open_databases(config: &NodeConfig, directory: &Directory) -> Result<Databases, Error> {
    let log = LogDb::open(&directory.log())?;
    let state = StateDb::open(&directory.state(), config.state_sizes())?;
    log.0.hold(directory.hold());
    state.0.hold(directory.hold());
    Ok((log, state))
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
    let mut shard = MultiRaftConfig::new(directory.node().unwrap_or_default(), time::seed());
    shard.tick_ms = config.tick_ms;
    shard.lag_entries_max = config.log_keep_entries;
    shard.lag_bytes_max = config.log_keep_bytes;
    let command_bytes_max = usize::try_from(config.limits.command_bytes_max).unwrap_or(usize::MAX);
    shard.batch_bytes_max =
        shard.batch_bytes_max.max(command_bytes_max.saturating_add(OPERATION_OVERHEAD_BYTES));
    // The peer connections report a silent node, so quiesced groups need no heartbeats.
    shard.sleep_after_ticks = if config.peer.is_some() { SLEEP_AFTER_TICKS } else { 0 };
    shard
}

fn start_log(
    log: LogDb,
    stages: Stages,
    orders: RaftHandle,
    failure: watch::Sender<Option<Fault>>,
) -> Result<LogThread, Fault> {
    let log = log.observed_by(move |write| stages.log_written(write.bytes, write.took_ns));
    let stop = orders.clone();
    let on_done = move |done: Vec<(GroupId, u64)>| {
        let persisted = |(group, number)| RaftRequest::Shard(Input::Persisted { group, number });
        orders.send_all(done.into_iter().map(persisted));
    };
    let on_failure = move |fault: Fault| record_failure(&failure, &stop, fault);
    LogThread::start(log, on_done, on_failure)
}

fn checkpoint_settings(config: &NodeConfig) -> CheckpointSettings {
    CheckpointSettings { flush_bytes: config.flush_bytes, flush_interval_ms: config.flush_interval_ms }
}

/// The catalog on this node.
struct OpenCatalog {
    catalog: Arc<ArcSwap<Catalog>>,
    catalog_changes: Arc<watch::Sender<u64>>,
    rules_changes: Arc<watch::Sender<u64>>,
    catalog_replica: Arc<Replica>,
    foreseen: Catalog,
}

/// Opens group 0, the catalog's.
fn open_catalog(
    context: &Arc<NodeContext>,
    directory: &Directory,
    found: &mut StartupState,
) -> Result<OpenCatalog, Fault> {
    let view = context.state.view(GroupId::CATALOG);
    let known = Catalog::load(&*view)?;
    let format_upgrade = directory.format_upgrade();
    enter_version(known.version(), format_upgrade.as_ref(), &context.raft_loop)?;
    let catalog = Arc::new(ArcSwap::from_pointee(known));
    let catalog_changes = Arc::new(watch::Sender::new(0));
    let rules_changes = Arc::new(watch::Sender::new(catalog.load().rules.settings.revision));
    let foreseen = foreseen(found, &*view)?;
    let contacts = directory.identity().map_or(&[][..], |identity| &identity.contacts);
    let replica = ReplicaStart {
        group: GroupId::CATALOG,
        machine: "catalog".into(),
        replica: directory.identity().map_or(FOUNDER, |identity| ReplicaId(identity.replica)),
        founders: vec![FOUNDER.0],
        nodes: of_catalog(&foreseen, contacts),
    };
    let on_change = keep_catalog(
        view,
        catalog.clone(),
        (catalog_changes.clone(), rules_changes.clone()),
        (format_upgrade, context.raft_loop.clone()),
    );
    let behavior = Executor::Stored(Stored::new(Box::new(CatalogGuest)));
    let catalog_replica = open_replica(context, found, replica, behavior, Some(on_change));
    Ok(OpenCatalog { catalog, catalog_changes, rules_changes, catalog_replica, foreseen })
}

/// Brings the cluster's version into use on this node. Before anything else is written, the data directory
/// gets the format that earlier releases refuse.
fn enter_version(
    version: ClusterVersion,
    format_upgrade: Option<&FormatUpgrade>,
    raft_loop: &RaftHandle,
) -> Result<(), Fault> {
    if version == ClusterVersion::FIRST {
        return Ok(());
    }
    if version > ClusterVersion::NEWEST {
        return Err(Fault::new(format!(
            "the cluster has version {version}, and this release supports versions up to {}: start the node \
             with a later release",
            ClusterVersion::NEWEST
        )));
    }
    if let Some(upgrade) = format_upgrade {
        upgrade.write_for(version).map_err(|why| Fault::new(why.to_string()))?;
    }
    raft_loop.send(RaftRequest::Shard(Input::Version(version)));
    Ok(())
}

/// Returns a callback that keeps the node's copy of the catalog up to date.
fn keep_catalog(
    view: Arc<dyn View>,
    catalog: Arc<ArcSwap<Catalog>>,
    (changes, rules_changes): (Arc<watch::Sender<u64>>, Arc<watch::Sender<u64>>),
    (format_upgrade, raft_loop): (Option<FormatUpgrade>, RaftHandle),
) -> OnChange {
    Box::new(move |changed| {
        let next = match changed {
            Changed::Rows(writes) => {
                let mut next = Catalog::clone(&catalog.load());
                next.absorb(writes)?;
                next
            }
            Changed::All => Catalog::load(&*view)?,
        };
        if next.version() > catalog.load().version() {
            enter_version(next.version(), format_upgrade.as_ref(), &raft_loop)?;
        }
        let rules = next.rules.settings.revision;
        catalog.store(Arc::new(next));
        changes.send_modify(|count| *count += 1);
        rules_changes.send_if_modified(|known| std::mem::replace(known, rules) != rules);
        Ok(())
    })
}
