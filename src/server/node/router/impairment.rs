//! Keeps requests from waiting for this node's slow disk or broken link, when other nodes can serve them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Router;
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId};
use crate::node::replica::Replica;

/// How often a read that waits looks at the disk.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// A request waits this long for a leader before a broken link is blamed. An election takes less.
const BROKEN_LINK_WAIT: Duration = Duration::from_secs(3);

fn is_majority(some: &[NodeId], all: &[NodeId]) -> bool {
    2 * all.iter().filter(|node| some.contains(node)).count() > all.len()
}

fn too_slow() -> Error {
    Error::Unavailable("the disk of this node is too slow: use another node".into())
}

impl Router {
    /// Whether this node's disk is slow, and a group has a majority on nodes that are fit.
    pub fn yields(&self, group: GroupId) -> bool {
        self.context.vitals.is_slow() && is_majority(&self.context.vitals.fit(), &self.nodes_of(group))
    }

    /// Whether a restart of this node would stop no group that could go on without it if all others were fit.
    pub fn is_dispensable(&self) -> bool {
        let steady = self.context.vitals.steady_without(self.id);
        self.registry.replicas().iter().all(|replica| {
            let nodes = self.nodes_of(replica.group);
            nodes.len() < 3 || is_majority(&steady, &nodes)
        })
    }

    /// Like [`wait_applied`](Self::wait_applied), for a request that has changed nothing yet. Fails early if
    /// the group [yields](Self::yields).
    pub(super) async fn wait_readable(&self, replica: &Replica, index: Index) -> Result<(), Error> {
        if replica.read_state().applied.index >= index {
            return Ok(());
        }
        let mut applied = Box::pin(self.wait_applied(replica, index));
        loop {
            match Box::pin(tokio::time::timeout(LOOK_INTERVAL, &mut applied)).await {
                Ok(result) => return result,
                Err(_) if self.yields(replica.group) => {
                    return Err(too_slow());
                }
                Err(_) => {}
            }
        }
    }

    /// Fails if this node may judge a user by rights that the cluster has revoked.
    pub fn check_rules_current(&self) -> Result<(), Error> {
        if self.context.vitals.is_catalog_stuck.load(Ordering::Relaxed) && self.catalog.has_rules() {
            return Err(too_slow());
        }
        Ok(())
    }

    /// Fails if a request has `waited` for a leader that other nodes can probably reach.
    pub(super) fn check_links(&self, group: GroupId, waited: Duration) -> Result<(), Error> {
        let is_blamed =
            |node: &NodeId| waited >= BROKEN_LINK_WAIT && self.context.vitals.is_link_broken(*node);
        let Some(node) = self.nodes_of(group).into_iter().find(is_blamed) else { return Ok(()) };
        Err(Error::Unavailable(format!(
            "this node finds no leader, and has no link to {}, which others reach; the request was not done: \
             use another node",
            self.catalog.node_name(node)
        )))
    }

    fn nodes_of(&self, group: GroupId) -> Vec<NodeId> {
        let catalog = self.catalog.load();
        match catalog.machine_of(group) {
            Some(record) => record.replicas.iter().map(|replica| replica.node()).collect(),
            None => catalog.nodes.values().filter(|node| node.voter).map(|node| node.node()).collect(),
        }
    }
}
