//! Opens and closes the machines of this node to match the catalog, in one task.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::catalog::{MachineRecord, removed};
use crate::error::{Error, Fault, REPAIR};
use crate::id::{Digest, GroupId, Index, ReplicaId};
use crate::limit::{Limit, Rate};
use crate::machine::resident::Resident;
use crate::machine::stored::Stored;
use crate::node::background;
use crate::node::cluster::addresses;
use crate::node::inner::{Inner, Node};
use crate::node::modules::components::MachineComponents;
use crate::node::modules::replication::ready_modules;
use crate::node::replica::Replica;
use crate::node::replica::applier::Executor;
use crate::node::replica::machine::{
    Machine, NotOpen, OpenMachine, QueryExecutor, ResidentQueries, memory_bytes_max,
};
use crate::node::replica::open::{ReplicaStart, open_replica};
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::stored_queries::StoredQueries;
use crate::node::types::World;
use crate::raft::Input;

/// Queries of one machine that may run with the full budget at the same time, so that a guest that loops
/// leaves room for the others.
const LONG_QUERIES_OF_ONE_MAX: usize = 2;

/// Runs until the node stops. When it starts, the catalog must have every acknowledged change.
pub async fn run(inner: Arc<Inner>) {
    let mut changes = inner.catalog_changes.subscribe();
    let mut stopping = inner.stopping.subscribe();
    if let Err(fault) = delete_unknown_groups(&inner) {
        return inner.context.fail(fault);
    }
    let mut readying = HashMap::new();
    let mut located = Arc::default();
    loop {
        changes.mark_unchanged();
        let catalog = inner.catalog.load_full();
        if catalog.removed.contains(&inner.id()) {
            return inner.context.fail(Fault::new(removed(inner.id())));
        }
        addresses::locate_all(&inner, &located, &catalog);
        located = catalog;
        ready_modules(&inner, &mut readying);
        let step = inner.clone();
        let stepped = background::blocking("opening the machines", move || reconcile(&step)).await;
        match stepped.flatten() {
            Ok(()) => inner.ready.send_replace(true),
            Err(fault) => return inner.context.fail(fault),
        };
        tokio::select! {
            // The sender lives as long as the node does.
            _ = changes.changed() => {}
            _ = stopping.wait_for(|stopping| *stopping) => break,
        }
    }
    readying.into_values().for_each(|task| task.abort());
}

/// Deletes what a stop or a crash left of removed machines.
fn delete_unknown_groups(inner: &Inner) -> Result<(), Fault> {
    let catalog = inner.catalog.load();
    let own = inner.id();
    let here = catalog.machines.values().filter(|machine| machine.replica_on(own).is_some());
    let mut known: BTreeSet<GroupId> = here.map(|machine| machine.group()).collect();
    known.insert(GroupId::CATALOG);
    let saved = inner.context.snapshots.list_all()?.into_iter().map(|(group, _)| group);
    let mut strangers = inner.startup_state.lock().unknown_groups(&known);
    strangers.extend(saved.filter(|group| !known.contains(group)));
    for group in strangers {
        tracing::info!(%group, "deleting what is left of a removed machine");
        drop_group(inner, group);
    }
    Ok(())
}

/// Opens machines that are new in the catalog, and closes those that it no longer has. Blocks.
fn reconcile(inner: &Arc<Inner>) -> Result<(), Fault> {
    let catalog = inner.catalog.load_full();
    for machine in &*inner.registry.all() {
        let record = catalog.machines.get(machine.record.name.as_str());
        if record.is_none_or(|record| record.group != machine.record.group) {
            close(inner, machine);
        }
    }
    for record in catalog.machines.values() {
        match inner.registry.get(&record.name) {
            Some(machine) => follow(inner, &machine, record)?,
            None => inner.registry.insert(Arc::new(open(inner, record)?)),
        }
    }
    // A group with one voter may elect it before its machine is in the registry, where the replication
    // controller looks for it.
    inner.context.roles_changed();
    inner.context.metrics.machines.set(catalog.machines.len() as i64);
    Ok(())
}

/// Follows a change in the record of a known machine, which may add or remove its replica here.
fn follow(inner: &Arc<Inner>, machine: &Arc<Machine>, record: &MachineRecord) -> Result<(), Fault> {
    let own = inner.id();
    let (had, has) = (machine.record.replica_on(own), record.replica_on(own));
    if had.is_some() && has.is_none() {
        close(inner, machine);
        inner.registry.insert(Arc::new(open(inner, record)?));
    } else if has != had || matches!(machine.open, Err(NotOpen::Waiting)) {
        inner.registry.insert(Arc::new(open(inner, record)?));
    } else if machine.record != *record {
        let (record, open) = (record.clone(), machine.open.clone());
        let (module, world) = (record.module()?, machine.world);
        inner.registry.insert(Arc::new(Machine { record, module, world, open }));
    }
    Ok(())
}

fn open(inner: &Arc<Inner>, record: &MachineRecord) -> Result<Machine, Fault> {
    let module = record.module()?;
    let world = world_of(inner, module);
    let open = match record.replica_on(inner.id()) {
        None => Err(NotOpen::Elsewhere),
        Some(_) if record.restoring => Err(NotOpen::Waiting),
        // Opened after the compilation, so that other machines need not wait for it. Other nodes lead the
        // group meanwhile.
        Some(_) if !inner.module_cache.is_settled(module) && inner.context.net.is_some() => {
            Err(NotOpen::Waiting)
        }
        Some(replica) => {
            open_parts(inner, record, replica, module, world).map(Arc::new).map_err(NotOpen::Broken)
        }
    };
    if let Err(NotOpen::Broken(why)) = &open {
        tracing::error!(machine = record.name, %why, "the machine cannot be opened on this node");
    }
    if let Ok(parts) = &open
        && is_first_leader(inner, record, &parts.replica)
    {
        let (node, replica) = (Node::from(inner.clone()), parts.replica.clone());
        let leading = node.clone();
        node.spawn(async move { leading.campaign_until_led(replica).await });
    }
    Ok(Machine { record: record.clone(), module, world, open })
}

/// Whether a group is new, and this node is to lead it first. The founders take turns, so that leaders
/// spread.
fn is_first_leader(inner: &Inner, record: &MachineRecord, replica: &Replica) -> bool {
    let first = record.founders.get(record.group as usize % record.founders.len().max(1)).copied();
    !record.ready
        && replica.read_state().head.index == Index(0)
        && record.replica_on(inner.id()).map(|replica| replica.0) == first
}

fn open_parts(
    inner: &Inner,
    record: &MachineRecord,
    replica_id: ReplicaId,
    module: Digest,
    world: World,
) -> Result<OpenMachine, Error> {
    if let Some(why) = inner.startup_state.lock().broken(record.group()) {
        return Err(Error::Damaged(format!(
            "the state of the machine {:?} is incomplete on this node: {why}. {REPAIR}; or delete the \
             machine",
            record.name
        )));
    }
    let memory_bytes_max = memory_bytes_max(record)?;
    // Checks that this node can run the module. The machine's state may still belong to an older one.
    inner.module_cache.load(module, world)?;
    let settings = inner.config.guest_settings(record.input_fuel, memory_bytes_max);
    let components = MachineComponents::new(inner.module_cache.clone(), record.seed_group(), world, settings);
    let (behavior, queries) = match world {
        World::Stored => (
            Executor::Stored(Stored::new(Box::new(components.clone()))),
            QueryExecutor::Stored(StoredQueries::new(components)),
        ),
        World::Resident => {
            let saved = inner.context.snapshots.latest(record.group())?.unwrap_or_default();
            let queries = ResidentQueries::new(components.clone(), saved, record.engine.clone());
            (
                Executor::Resident(Resident::new(Box::new(components))),
                QueryExecutor::Resident(Box::new(queries)),
            )
        }
    };
    let mut found = inner.startup_state.lock();
    let start = ReplicaStart {
        group: record.group(),
        machine: record.name.clone(),
        replica: replica_id,
        founders: record.founders.clone(),
        nodes: addresses::replicas(record).collect(),
    };
    let replica = open_replica(&inner.context, &mut found, start, behavior, None);
    // A resident machine answers one query at a time: more would only hold threads.
    let at_a_time = if world == World::Resident { 1 } else { LONG_QUERIES_OF_ONE_MAX };
    Ok(OpenMachine {
        replica,
        queries,
        long_queries: Arc::new(Semaphore::new(at_a_time)),
        commands: Rate::default(),
        watches: Limit::new(usize::MAX),
    })
}

fn world_of(inner: &Inner, module: Digest) -> World {
    match inner.catalog.load().modules.get(&module) {
        Some(record) if record.resident => World::Resident,
        _ => World::Stored,
    }
}

fn close(inner: &Inner, machine: &Machine) {
    inner.registry.remove(&machine.record.name);
    let group = machine.record.group();
    let Ok(parts) = &machine.open else { return drop_group(inner, group) };
    // A running batch may take minutes and is not interrupted; later ones are refused.
    parts.replica.end("it was deleted");
    let_go(inner, group);
    if let Err(fault) = inner.removal.remove(parts.replica.clone()) {
        inner.context.fail(fault);
    }
}

/// Deletes the state of a group that is not open here.
pub fn drop_group(inner: &Inner, group: GroupId) {
    inner.startup_state.lock().take(group);
    let_go(inner, group);
    if let Err(fault) = inner.removal.remove_group(group) {
        inner.context.fail(fault);
    }
}

/// Stops applying the group's entries, and drops its log.
fn let_go(inner: &Inner, group: GroupId) {
    inner.context.raft_loop.send_all([RaftRequest::Detach(group), RaftRequest::Shard(Input::Forget(group))]);
}
