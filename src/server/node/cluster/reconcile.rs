//! Opens and closes the machines of this node to match the catalog, in one task.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::catalog::{BalanceChange, Catalog, DeletedReplicas, MachineRecord, ReplicaGone, removed};
use crate::entry::GroupLog;
use crate::error::{Error, Fault};
use crate::id::{Digest, GroupId, Index, NodeId, ReplicaId};
use crate::limit::{Limit, Rate};
use crate::machine::batch::AppliedState;
use crate::machine::resident::Resident;
use crate::machine::stored::Stored;
use crate::messages::World;
use crate::node::background;
use crate::node::base::Base;
use crate::node::config::NodeConfig;
use crate::node::lifecycle::Lifecycle;
use crate::node::local_catalog::LocalCatalog;
use crate::node::module_cache::ModuleCache;
use crate::node::module_cache::components::MachineComponents;
use crate::node::modules::Modules;
use crate::node::peers::Peers;
use crate::node::peers::addresses::{self, LocatedNodes};
use crate::node::replica::applier::Executor;
use crate::node::replica::context::NodeContext;
use crate::node::replica::damage::RESTORE;
use crate::node::replica::machine::{
    Machine, NotOpen, OpenMachine, QueryExecutor, ResidentQueries, memory_bytes_max,
};
use crate::node::replica::open::{ReplicaStart, StartupState, open_replica};
use crate::node::replica::prefetch::Lookahead;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::registry::Registry;
use crate::node::replica::stored_queries::StoredQueries;
use crate::node::replica::{MOVED, Replica};
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::node::upkeep::machine_gc::Removal;
use crate::raft::Input;

/// Queries of one machine that may run with the full budget at the same time, so that a guest that loops
/// leaves room for the others.
const LONG_QUERIES_OF_ONE_MAX: usize = 2;

/// Pause between two reports of deleted replicas. Each takes a flush of the state.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The most deleted replicas in one report.
const REPORTED_MAX: usize = 2_000;

/// Keeps this node's replicas in line with the catalog.
pub(in crate::node) struct Reconciler {
    id: NodeId,
    config: Arc<NodeConfig>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    module_cache: Arc<ModuleCache>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    removal: Arc<Removal>,
    /// The logs and states of the machines that are not open yet.
    startup_state: Mutex<StartupState>,
    /// The machines that wait for their modules or their restores.
    waiting: Mutex<BTreeSet<GroupId>>,
    /// The groups and ids of the replicas that have left this node, until the catalog knows that their data
    /// is deleted.
    dropped: Mutex<BTreeSet<(GroupId, u64)>>,
}

impl Reconciler {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        modules: &Arc<Modules>,
        removal: Arc<Removal>,
        found: StartupState,
    ) -> Reconciler {
        Reconciler {
            id: base.id,
            config: base.config.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            module_cache: base.module_cache.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            peers: base.peers.clone(),
            router: router.clone(),
            modules: modules.clone(),
            removal,
            startup_state: Mutex::new(found),
            waiting: Mutex::default(),
            dropped: Mutex::default(),
        }
    }

    /// Runs until the node stops. When it starts, the catalog must have every acknowledged change.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.catalog.changes.subscribe();
        let mut stopping = self.lifecycle.stopping.subscribe();
        if let Err(fault) = self.delete_unknown_groups() {
            return self.context.fail(fault);
        }
        let (mut readying, mut located) = (HashMap::new(), LocatedNodes::default());
        // Before any replica opens: once they have moved here, the nodes with the modules may leave.
        tokio::select! {
            biased;
            () = self.modules.fetch_missing() => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
        loop {
            changes.mark_unchanged();
            let changed = self.catalog.take_changed_groups();
            let catalog = self.catalog.load_full();
            if catalog.removed.contains(&self.id) {
                return self.context.fail(Fault::new(removed(self.id)));
            }
            self.peers.locate_nodes(&mut located, &catalog);
            let mut groups = changed.unwrap_or_else(|| self.all_groups(&catalog));
            groups.append(&mut self.waiting.lock());
            self.modules.ready_modules(groups.iter().filter_map(|it| catalog.machine_of(*it)), &mut readying);
            let reconciler = self.clone();
            let reconcile = move || reconciler.reconcile(&catalog, groups);
            let stepped = background::blocking("opening the machines", reconcile).await;
            match stepped.flatten() {
                Ok(()) => self.lifecycle.ready.send_replace(true),
                Err(fault) => return self.context.fail(fault),
            };
            tokio::select! {
                // The sender lives as long as the node does.
                _ = changes.changed() => {}
                _ = stopping.wait_for(|stopping| *stopping) => break,
            }
        }
        readying.into_values().for_each(|task| task.abort());
    }

    /// Reports to the catalog when the data of replicas that have moved away is deleted. Runs until it is
    /// dropped.
    pub async fn report_deleted(self: Arc<Self>) {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            let is_deleted = |(group, _): &(GroupId, u64)| !self.removal.is_pending(*group);
            let deleted =
                Vec::from_iter(self.dropped.lock().iter().copied().filter(is_deleted).take(REPORTED_MAX));
            if deleted.is_empty() {
                continue;
            }
            match self.report(&deleted).await {
                Ok(()) => self.dropped.lock().retain(|replica| deleted.binary_search(replica).is_err()),
                Err(Error::Fault(fault)) => return self.context.fail(fault),
                Err(why) => tracing::debug!(%why, "cannot report deleted replicas; retrying later"),
            }
        }
    }

    /// Makes the deletion of replicas durable, and reports it.
    async fn report(&self, deleted: &[(GroupId, u64)]) -> Result<(), Error> {
        // A shutdown waits for the flush, which holds the database open.
        let (inside, state) = (self.lifecycle.enter()?, self.context.state.clone());
        background::blocking("flushing the state", move || state.flush_changed()).await??;
        drop(inside);
        let change = |gone| BalanceChange::Deleted(DeletedReplicas(gone));
        // The log is written in order. Once this node has applied a new entry, their logs are gone for good.
        self.router.change_balance(Requester::NONE, change(Vec::new())).await?;
        let gone = deleted.iter().map(|&(group, replica)| ReplicaGone { group: group.0, replica });
        self.router.change_balance(Requester::NONE, change(gone.collect())).await.map(drop)
    }

    /// Deletes what a stop or a crash left of removed machines.
    fn delete_unknown_groups(&self) -> Result<(), Fault> {
        let catalog = self.catalog.load();
        let own = self.id;
        let here = catalog.machines.values().filter(|machine| machine.replica_on(own).is_some());
        let mut known: BTreeSet<GroupId> = here.map(|machine| machine.group()).collect();
        known.insert(GroupId::CATALOG);
        let saved = self.context.snapshots.list_all()?.into_iter().map(|(group, _)| group);
        let mut strangers = self.startup_state.lock().unknown_groups(&known);
        strangers.extend(saved.filter(|group| !known.contains(group)));
        for group in strangers {
            tracing::info!(%group, "deleting what is left of a removed machine");
            self.drop_group(group);
        }
        Ok(())
    }

    /// The groups of all machines of the catalog and the registry.
    fn all_groups(&self, catalog: &Catalog) -> BTreeSet<GroupId> {
        let known = self.registry.all();
        let records = catalog.machines.values().chain(known.iter().map(|it| &it.record));
        records.map(|record| record.group()).collect()
    }

    /// Opens those of the groups that are new in the catalog, and closes those that it no longer has. Blocks.
    fn reconcile(&self, catalog: &Catalog, groups: BTreeSet<GroupId>) -> Result<(), Fault> {
        let deleted = groups.iter().filter(|group| catalog.machine_of(**group).is_none());
        for machine in deleted.filter_map(|group| self.registry.by_group(*group)) {
            self.registry.remove(&machine.record.name);
            self.close(&machine, "it was deleted");
        }
        let mut records = Vec::from_iter(groups.iter().filter_map(|group| catalog.shared_machine_of(*group)));
        // A start waits for the first machines by name.
        records.sort_unstable_by_key(|record| &record.name);
        for record in records {
            match self.registry.get(&record.name) {
                Some(machine) => self.follow(&machine, record)?,
                None => self.registry.insert(Arc::new(self.open_machine(record)?)),
            }
            if let Some(replica) = self.registry.replica_of(record.group()) {
                self.context.activity.note_registered(&replica);
            }
            let own = catalog.leftovers(record.group()).iter().filter(|it| it.node() == self.id);
            self.dropped.lock().extend(own.map(|leftover| (record.group(), leftover.replica)));
        }
        // A group with one voter may elect it before its machine is in the registry, where the replication
        // controller looks for it.
        self.context.roles_changed(groups.iter().copied());
        self.context.metrics.machines.set(catalog.machines.len() as i64);
        if let Err(why) = self.modules.sweep(&BTreeSet::new()) {
            tracing::error!(%why, "cannot remove the files of a deleted module");
        }
        Ok(())
    }

    /// Follows a change in the record of a known machine, which may add or remove its replica here.
    fn follow(&self, machine: &Arc<Machine>, record: &Arc<MachineRecord>) -> Result<(), Fault> {
        let own = self.id;
        let (had, has) = (machine.record.replica_on(own), record.replica_on(own));
        if had.is_some() && has.is_none() {
            self.registry.insert(Arc::new(self.open_machine(record)?));
            self.close(machine, MOVED);
        } else if has != had
            || matches!(
                machine.open,
                Err(NotOpen::Waiting | NotOpen::Broken(Error::Damaged(_) | Error::LimitReached(_)))
            )
        {
            self.registry.insert(Arc::new(self.open_machine(record)?));
        } else if machine.record != *record {
            if has.is_some() && machine.record.replicas != record.replicas {
                self.peers.locate_replicas(record);
            }
            let (record, open) = (record.clone(), machine.open.clone());
            let (module, world) = (record.module()?, machine.world);
            let changed = Machine { record, module, world, open, last_leader: Mutex::default() };
            self.registry.insert(Arc::new(changed));
        }
        Ok(())
    }

    fn open_machine(&self, record: &Arc<MachineRecord>) -> Result<Machine, Fault> {
        let module = record.module()?;
        let world = self.world_of(module);
        let open = match record.replica_on(self.id) {
            None => Err(NotOpen::Elsewhere),
            Some(_) if record.restoring => Err(NotOpen::Waiting),
            // Opened after the compilation, so that other machines need not wait for it. Other nodes lead the
            // group meanwhile.
            Some(_) if !self.module_cache.is_settled(module) && self.context.net.is_some() => {
                self.waiting.lock().insert(record.group());
                let damage = self
                    .module_cache
                    .damaged()
                    .remove(&module)
                    .filter(|_| self.peers.other_nodes().is_empty());
                Err(damage.map_or(NotOpen::Waiting, |problem| NotOpen::Broken(Error::Damaged(problem))))
            }
            Some(replica) => {
                self.open_parts(record, replica, module, world).map(Arc::new).map_err(NotOpen::Broken)
            }
        };
        if matches!(open, Err(NotOpen::Waiting | NotOpen::Broken(Error::LimitReached(_)))) {
            self.waiting.lock().insert(record.group());
        }
        if let Err(NotOpen::Broken(why)) = &open {
            tracing::error!(machine = record.name, %why, "the machine cannot be opened on this node");
        }
        if let Ok(parts) = &open
            && self.is_first_leader(record, &parts.replica)
        {
            let (router, replica) = (self.router.clone(), parts.replica.clone());
            self.lifecycle.spawn(async move { router.campaign_until_led(replica).await });
        }
        Ok(Machine { record: record.clone(), module, world, open, last_leader: Mutex::default() })
    }

    /// Whether a group is new, and this node is to lead it first. The founders take turns, so that leaders
    /// spread.
    fn is_first_leader(&self, record: &MachineRecord, replica: &Replica) -> bool {
        let first = record.founders.get(record.group as usize % record.founders.len().max(1)).copied();
        !record.ready
            && replica.read_state().applied.index == Index(0)
            && record.replica_on(self.id).map(|replica| replica.0) == first
    }

    fn open_parts(
        &self,
        record: &MachineRecord,
        replica_id: ReplicaId,
        module: Digest,
        world: World,
    ) -> Result<OpenMachine, Error> {
        if let Some(why) = self.startup_state.lock().broken(record.group()) {
            return Err(Error::Damaged(format!(
                "the state of the machine {:?} is incomplete on this node: {why}. With other replicas, \
                 replace this node. Otherwise, {RESTORE}",
                record.name
            )));
        }
        let memory_bytes_max = memory_bytes_max(record)?;
        // Checks that this node can run the module. The machine's state may still belong to an older one.
        self.module_cache.load(module, world)?;
        let settings = self.config.guest_settings(record.input_fuel, memory_bytes_max);
        let components =
            MachineComponents::new(self.module_cache.clone(), record.seed_group(), world, settings);
        let (executor, queries) = match world {
            World::Stored => (
                Executor::Stored(
                    Stored::new(Box::new(components.clone()))
                        .with_undo_memory(self.context.undo_memory.clone()),
                ),
                QueryExecutor::Stored(StoredQueries::new(components.clone())),
            ),
            World::Resident => {
                let saved = self.context.snapshots.latest(record.group())?.unwrap_or_default();
                let queries = ResidentQueries::new(components.clone(), saved, record.engine.clone());
                (
                    Executor::Resident(Resident::new(Box::new(components.clone()))),
                    QueryExecutor::Resident(Box::new(queries)),
                )
            }
        };
        let mut found = self.startup_state.lock();
        let start = ReplicaStart {
            group: record.group(),
            machine: record.name.clone(),
            replica: replica_id,
            founders: record.founders.clone(),
            nodes: addresses::replicas(record).collect(),
        };
        let replica = open_replica(&self.context, &mut found, start, executor, None);
        if world == World::Stored {
            replica.lookahead.get_or_init(|| Arc::new(Lookahead::new(&replica, components.clone())));
        }
        // A resident machine answers one query at a time: more would only hold threads.
        let at_a_time = if world == World::Resident { 1 } else { LONG_QUERIES_OF_ONE_MAX };
        Ok(OpenMachine {
            replica,
            queries,
            components,
            long_queries: Arc::new(Semaphore::new(at_a_time)),
            long_live_runs: Arc::new(Semaphore::new(at_a_time)),
            turns: self.context.work.turns_of_machine(at_a_time),
            commands: Rate::default(),
            watches: Limit::new(usize::MAX),
            nothing_to_report_at: 0.into(),
        })
    }

    fn world_of(&self, module: Digest) -> World {
        match self.catalog.load().modules.get(&module) {
            Some(record) if record.resident => World::Resident,
            _ => World::Stored,
        }
    }

    /// Closes a machine that has left the registry, and deletes its data.
    fn close(&self, machine: &Machine, why: &str) {
        let group = machine.record.group();
        let Ok(parts) = &machine.open else { return self.drop_group(group) };
        // A running batch may take minutes and is not interrupted; later ones are refused.
        parts.replica.end(why);
        self.let_go(group);
        if let Err(fault) = self.removal.remove(parts.replica.clone()) {
            self.context.fail(fault);
        }
    }

    /// Adds the log and the state of a restored machine, which is opened once the catalog marks it as ready.
    pub fn add_restored(&self, group: GroupId, log: GroupLog, applied_state: AppliedState) {
        self.startup_state.lock().insert(group, log, applied_state);
    }

    /// Deletes the state of a group that is not open here.
    pub fn drop_group(&self, group: GroupId) {
        self.startup_state.lock().forget(group);
        self.let_go(group);
        if let Err(fault) = self.removal.remove_group(group) {
            self.context.fail(fault);
        }
    }

    /// Stops applying the group's entries, and drops its log.
    fn let_go(&self, group: GroupId) {
        self.context
            .raft_loop
            .send_all([RaftRequest::Detach(group), RaftRequest::Input(Input::Forget(group))]);
    }
}
