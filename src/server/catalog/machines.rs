//! Changes to machines: they are created on the nodes with the fewest replicas, become ready, and are
//! removed.

use bytes::Bytes;
use prost::Message;

use super::placement::Load;
use super::record::{MachineRecord, MachineUpgraded, RefusalCode, ReplicaRecord};
use super::store::{ChangeError, Store, refuse};
use super::{RemoveModule, check_full_name, check_name, check_replicas, keys, modules, new_grants};
use crate::error::Fault;
use crate::id::ClusterVersion;
use crate::machine::outcome::Context;
use crate::machine::view::{Table, View};

/// The most machines whose replicas one command changes for a node that joins or leaves.
pub(crate) const STEP_MACHINES_MAX: usize = 2_000;

/// How many machines the catalog in `view` has ever had.
pub(crate) fn created_machines(view: &dyn View) -> Result<u64, Fault> {
    let last = view.get(Table::Store, keys::LAST_GROUP)?;
    Ok(last.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes))
}

pub(super) fn create(
    store: &mut Store,
    context: Context,
    mut record: MachineRecord,
) -> Result<Bytes, ChangeError> {
    let check = if store.version()? >= ClusterVersion::ENVIRONMENTS { check_full_name } else { check_name };
    check(&record.name).or_else(|message| refuse(RefusalCode::BadName, message))?;
    check_replicas(record.replicas_wanted).or_else(|message| refuse(RefusalCode::Malformed, message))?;
    if store.machine(&record.name)?.is_some() {
        let message =
            format!("there is a machine {:?} already; choose another name or delete it first", record.name);
        return refuse(RefusalCode::NameTaken, message);
    }
    if !store.has_module(&record.module)? {
        let message = format!("no module {}; push it first", hex::encode(&record.module));
        return refuse(RefusalCode::UnknownModule, message);
    }
    match record.restoring {
        // Its archived log may name any module.
        true => modules::unmark_all(store)?,
        false => modules::unmark(store, &record.module)?,
    }
    // A restore knows its module only once it has the archived log.
    if !record.restoring && store.version()? >= ClusterVersion::SAFE_DEFAULTS {
        new_grants::note_creation(store, &record.name, &record.module)?;
    }
    record.group = store.next_id(keys::LAST_GROUP)?;
    record.created_ms = context.time;
    record.ready = false;
    record.replicas.truncate(usize::from(record.restoring));
    if let Some(replica) = record.replicas.first_mut() {
        if store.node(replica.node)?.is_none_or(|node| node.leaving) {
            return refuse(RefusalCode::NodeRemoved, "this node is leaving: restore through another one");
        }
        replica.replica = store.next_id(keys::LAST_REPLICA)?;
    }
    let mut load = Load::of(store)?;
    fill(store, &mut load, &mut record)?;
    if record.replicas.is_empty() {
        return refuse(RefusalCode::UnknownNode, "there is no node to put the machine on: add one first");
    }
    record.founders = record.replicas.iter().map(|replica| replica.replica).collect();
    store.put_machine(&record)?;
    Ok(record.encode_to_vec().into())
}

/// Adds the replicas that a machine lacks, as far as there are nodes. A replica that was moving away from a
/// usable node stays instead. Returns whether the record has changed.
pub(super) fn fill(
    store: &mut Store,
    load: &mut Load,
    record: &mut MachineRecord,
) -> Result<bool, ChangeError> {
    let before = record.staying();
    while !record.restoring && record.staying() < record.replicas_wanted as usize {
        if let Some(former) = record.replicas.iter_mut().find(|it| it.leaving && load.is_usable(it.node)) {
            keep(store, record.group, former)?;
            continue;
        }
        let Some(node) = load.place(record, &store.machine_placement(record.group)?.leftovers) else { break };
        let replica = store.next_id(keys::LAST_REPLICA)?;
        record.replicas.push(ReplicaRecord { replica, node, leaving: false });
    }
    Ok(record.staying() > before)
}

/// Lets a replica stay that was leaving.
pub(super) fn keep(store: &mut Store, group: u64, replica: &mut ReplicaRecord) -> Result<(), ChangeError> {
    replica.leaving = false;
    if store.version()? >= ClusterVersion::SAFE_MOVES {
        store.change_placement(group, |placement| placement.reversals += 1)?;
    }
    Ok(())
}

/// Replaces the replicas on nodes that are leaving, and adds those that machines lack. From
/// [`ClusterVersion::BALANCING`] on it changes at most [`STEP_MACHINES_MAX`] machines, and the balancer calls
/// it again.
pub(super) fn follow_nodes(store: &mut Store) -> Result<(), ChangeError> {
    let mut left = if store.version()? >= ClusterVersion::BALANCING { STEP_MACHINES_MAX } else { usize::MAX };
    let mut load = Load::of(store)?;
    for mut machine in store.machines()? {
        let evicted = machine.replicas.iter_mut().filter(|it| !it.leaving && !load.has(it.node));
        let is_evicted = evicted.map(|replica| replica.leaving = true).count() > 0;
        if fill(store, &mut load, &mut machine)? || is_evicted {
            store.put_machine(&machine)?;
            left -= 1;
        }
        if left == 0 {
            break;
        }
    }
    Ok(())
}

pub(super) fn ready(store: &mut Store, group: u64) -> Result<(), ChangeError> {
    if let Some(mut record) = store.machine_of(group)? {
        record.ready = true;
        (record.configuration, record.settings) = (Bytes::new(), None);
        record.creator.clear();
        if std::mem::take(&mut record.restoring) {
            let mut load = Load::of(store)?;
            fill(store, &mut load, &mut record)?;
        }
        store.put_machine(&record)?;
    }
    Ok(())
}

/// Records the module that a machine was upgraded to.
pub(super) fn upgraded(store: &mut Store, upgraded: &MachineUpgraded) -> Result<(), ChangeError> {
    // A report that comes so late is not of the machine's last change.
    if store.version()? >= RemoveModule::VERSION && !store.has_module(&upgraded.module)? {
        return Ok(());
    }
    if let Some(mut record) = store.machine_of(upgraded.group)? {
        if record.module != upgraded.module {
            new_grants::note_switch(store, &record, &upgraded.module)?;
        }
        record.module.clone_from(&upgraded.module);
        store.put_machine(&record)?;
    }
    Ok(())
}

pub(super) fn remove(store: &mut Store, group: u64) -> Result<(), ChangeError> {
    if let Some(record) = store.machine_of(group)? {
        store.delete_machine(&record)?;
    }
    Ok(())
}

/// Deletes a leaving replica from the record, after the group has removed it.
pub(super) fn replica_gone(store: &mut Store, group: u64, replica: u64) -> Result<(), ChangeError> {
    let Some(mut record) = store.machine_of(group)? else { return Ok(()) };
    let Some(at) = record.replicas.iter().position(|known| known.leaving && known.replica == replica) else {
        return Ok(());
    };
    let (gone, mut load) = (record.replicas.remove(at), Load::of(store)?);
    store.change_placement(group, |placement| {
        placement.leftovers.extend(Some(gone).filter(|gone| load.has(gone.node)));
        if record.staying() == record.replicas.len() {
            placement.reason = 0;
        }
    })?;
    fill(store, &mut load, &mut record)?;
    store.put_machine(&record)
}
