//! Passes the addresses of the nodes from the catalog to the peer connections and the Raft groups, and
//! finds nodes that have moved.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use super::Peers;
use crate::catalog::{Catalog, MachineRecord};
use crate::id::{GroupId, NodeId, ReplicaId};
use crate::node::config::Join;
use crate::node::replica::raft_loop::RaftRequest;
use crate::raft::Input;

/// Pause between two searches for nodes that have moved.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);

/// The nodes that have been passed on.
#[derive(Default)]
pub struct LocatedNodes {
    removed: BTreeSet<NodeId>,
    /// Their replicas of the catalog.
    replicas: BTreeSet<ReplicaId>,
}

impl Peers {
    /// Asks the nodes of `--join` for the present addresses of the members that this node cannot reach. If
    /// all nodes have moved, no catalog has these addresses. Runs until it is dropped.
    pub async fn discover(&self, join: Option<Join>) -> Infallible {
        let (Some(net), Some(join)) = (&self.context.net, join) else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(DISCOVERY_INTERVAL).await;
            for member in join.0.reachable_members(self.cluster).await {
                net.relocate(member.node, member.peer_address);
            }
        }
    }

    /// Updates the peer connections with the addresses of the catalog's nodes, and the catalog's group with
    /// the node of each replica.
    pub fn locate_nodes(&self, located: &mut LocatedNodes, catalog: &Catalog) {
        let Some(net) = &self.context.net else { return };
        for gone in catalog.removed.iter().filter(|gone| located.removed.insert(**gone)) {
            net.locate(*gone, None);
        }
        for node in catalog.nodes.values() {
            if !node.peer_address.is_empty() {
                net.locate(node.node(), Some(node.peer_address.clone()));
            }
            if located.replicas.insert(node.replica()) {
                self.context.raft_loop.send(locate(GroupId::CATALOG, node.replica(), node.node()));
            }
        }
    }

    /// Updates a machine's group with the node of each replica.
    pub fn locate_replicas(&self, machine: &MachineRecord) {
        if self.context.net.is_some() {
            let requests = replicas(machine).map(|(replica, node)| locate(machine.group(), replica, node));
            self.context.raft_loop.send_all(requests);
        }
    }
}

fn locate(group: GroupId, replica: ReplicaId, node: NodeId) -> RaftRequest {
    RaftRequest::Input(Input::Locate { group, replica, node })
}

/// A machine's replicas with their nodes.
pub fn replicas(machine: &MachineRecord) -> impl Iterator<Item = (ReplicaId, NodeId)> {
    machine.replicas.iter().map(|replica| (replica.replica(), replica.node()))
}
