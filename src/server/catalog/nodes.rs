//! Changes to nodes: they join, move, become voters of the catalog's group, and are removed.
//!
//! A node that is being removed stays until every group has removed its replicas. Its replica of the
//! catalog's group goes last; after that its id is never accepted again.

use bytes::Bytes;
use prost::Message;

use super::balance::NodePlacement;
use super::keys;
use super::machines;
use super::placement::spread_voters;
use super::record::{NodeRecord, RefusalCode, Survivor};
use super::store::{ChangeError, Store, refuse};
use crate::id::{ClusterVersion, NodeId};
use crate::machine::outcome::Context;

/// Maximum number of voters of the catalog's group. Further nodes are learners.
pub const VOTERS_MAX: usize = 7;

/// Adds a node, or updates a known one that has moved.
pub(super) fn add(store: &mut Store, context: Context, asked: NodeRecord) -> Result<Bytes, ChangeError> {
    if store.is_buried(NodeId(asked.node))? {
        return refuse(RefusalCode::NodeRemoved, removed(NodeId(asked.node)));
    }
    let nodes = store.nodes()?;
    // A known node may have moved to the former address of another one, which has yet to report its own move.
    let may_share_address = store.version()? >= ClusterVersion::BACKUPS && store.node(asked.node)?.is_some();
    check_distinct(&nodes, &asked, may_share_address)?;
    let record = match nodes.iter().find(|known| known.node == asked.node) {
        Some(known) => {
            let older = asked.age > known.age;
            let (age, life) = if older { (asked.age, asked.life) } else { (known.age, known.life) };
            NodeRecord {
                replica: known.replica,
                joined_ms: known.joined_ms,
                voter: known.voter,
                leaving: known.leaving,
                age,
                life,
                ..asked
            }
        }
        None => {
            // A vote in an unknown zone could give that zone half of the votes.
            let is_zone_pending = store.version()? >= ClusterVersion::SAFE_MOVES && has_zones(store, &nodes)?;
            if is_zone_pending {
                store.put_node_placement(
                    asked.node,
                    &NodePlacement { is_zone_pending, ..NodePlacement::default() },
                )?;
            }
            let voter = voters(&nodes) < VOTERS_MAX && !is_zone_pending;
            let replica = store.next_id(keys::LAST_REPLICA)?;
            NodeRecord { replica, joined_ms: context.time, voter, leaving: false, ..asked }
        }
    };
    store.put_node(&record)?;
    // Machines that lacked a replica because there were too few nodes get one here.
    machines::follow_nodes(store)?;
    Ok(record.encode_to_vec().into())
}

/// Sets the peer address of a node.
pub(super) fn set_address(store: &mut Store, moved: NodeRecord) -> Result<(), ChangeError> {
    let Some(record) = store.node(moved.node)? else {
        return refuse(RefusalCode::UnknownNode, format!("no node has the id {}", moved.node));
    };
    store.put_node(&NodeRecord { peer_address: moved.peer_address, ..record })
}

/// The message with which a removed node is refused, and with which it stops.
pub fn removed(node: NodeId) -> String {
    format!(
        "node {node} was removed from the cluster and is not let in again under its id: to add this \
         computer, start it with an empty data directory and --join"
    )
}

fn check_distinct(
    nodes: &[NodeRecord],
    asked: &NodeRecord,
    may_share_address: bool,
) -> Result<(), ChangeError> {
    for other in nodes.iter().filter(|other| other.node != asked.node) {
        if other.name == asked.name {
            let message = format!(
                "there is a node called {:?} already, with the id {}: give this one another --name. If the \
                 other one has lost its data, remove it first: statehouse member remove {}",
                asked.name, other.node, asked.name
            );
            return refuse(RefusalCode::NameTaken, message);
        }
        if !may_share_address && !asked.peer_address.is_empty() && other.peer_address == asked.peer_address {
            let message = format!(
                "the node {:?} has the peer address {} already: give this one another --peer address, or \
                 remove the other one: statehouse member remove {}",
                other.name, asked.peer_address, other.name
            );
            return refuse(RefusalCode::AddressTaken, message);
        }
    }
    Ok(())
}

fn has_zones(store: &Store, nodes: &[NodeRecord]) -> Result<bool, ChangeError> {
    nodes.iter().try_fold(false, |any, node| Ok(any || !store.node_placement(node.node)?.zone.is_empty()))
}

fn voters(nodes: &[NodeRecord]) -> usize {
    nodes.iter().filter(|node| node.voter && !node.leaving).count()
}

/// Starts the removal of a node. Its replicas are replaced as far as there are other nodes.
pub(super) fn remove(store: &mut Store, node: u64) -> Result<(), ChangeError> {
    let Some(mut record) = store.node(node)? else {
        if store.is_buried(NodeId(node))? {
            return Ok(());
        }
        return refuse(RefusalCode::UnknownNode, format!("no node has the id {node}"));
    };
    let staying = store.nodes()?.iter().filter(|other| !other.leaving && other.node != node).count();
    if staying == 0 {
        let message = format!(
            "{:?} is the last node of the cluster and cannot be removed: everything would be lost",
            record.name
        );
        return refuse(RefusalCode::LastNode, message);
    }
    record.leaving = true;
    store.put_node(&record)?;
    machines::follow_nodes(store)?;
    promote_learners(store)?;
    spread_voters(store)
}

/// Makes a node a voter of the catalog's group.
pub(super) fn promote(store: &mut Store, node: u64) -> Result<(), ChangeError> {
    let Some(mut record) = store.node(node)? else {
        return refuse(RefusalCode::UnknownNode, format!("no node has the id {node}"));
    };
    if record.voter {
        return Ok(());
    }
    if record.leaving {
        return refuse(RefusalCode::NodeRemoved, format!("the node {:?} is leaving", record.name));
    }
    if voters(&store.nodes()?) >= VOTERS_MAX {
        let message =
            format!("{VOTERS_MAX} nodes vote already, which is the limit: remove one of them first");
        return refuse(RefusalCode::VotersFull, message);
    }
    record.voter = true;
    store.put_node(&record)
}

/// Completes the removal of a node, after the catalog's group has removed its replica.
pub(super) fn replica_gone(store: &mut Store, replica: u64) -> Result<(), ChangeError> {
    let leaving = store.nodes()?.into_iter().find(|node| node.leaving && node.replica == replica);
    if let Some(record) = leaving {
        store.tombstone_node(&record)?;
    }
    Ok(())
}

/// Removes all nodes but one, and the machines and modules that it does not have. Its replicas become the
/// founders of their groups.
pub(super) fn recover(store: &mut Store, survivor: &Survivor) -> Result<(), ChangeError> {
    for node in store.nodes()? {
        match node.node == survivor.node {
            true => store.put_node(&NodeRecord {
                replica: super::FOUNDER.0,
                voter: true,
                leaving: false,
                ..node
            })?,
            false => store.tombstone_node(&node)?,
        }
    }
    for mut machine in store.machines()? {
        if survivor.groups.binary_search(&machine.group).is_err() {
            store.delete_machine(&machine)?;
            continue;
        }
        machine.replicas.retain(|replica| replica.node == survivor.node);
        machine.replicas.iter_mut().for_each(|replica| replica.leaving = false);
        machine.founders = machine.replicas.iter().map(|replica| replica.replica).collect();
        store.put_machine(&machine)?;
    }
    for digest in &survivor.lost_modules {
        store.call_state.delete(keys::key(keys::MODULES, digest))?;
    }
    store.raise_version(ClusterVersion::OWNERS)
}

/// Promotes learners while there is room for voters, in the order in which they joined.
fn promote_learners(store: &mut Store) -> Result<(), ChangeError> {
    let nodes = store.nodes()?;
    let free = VOTERS_MAX.saturating_sub(voters(&nodes));
    let mut waiting: Vec<_> = nodes.into_iter().filter(|node| !node.voter && !node.leaving).collect();
    waiting.sort_by_key(|node| node.replica);
    for mut node in waiting.into_iter().take(free) {
        node.voter = !store.node_placement(node.node)?.is_zone_pending;
        store.put_node(&node)?;
    }
    Ok(())
}
