//! Keeps requests from waiting for this node's slow disk or broken link, when other nodes can serve them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Router;
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId};
use crate::node::replica::Replica;
use crate::node::vitals::{SLOW_SYNC_MS, STALLED_MS};
use crate::time::Clock;

/// How often a read that waits looks at the disk.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// A request waits this long for a leader before a broken link is blamed. An election takes less.
const BROKEN_LINK_WAIT: Duration = Duration::from_secs(3);

/// An administrative change waits this long for a sync that tests the disk. A stall is known sooner.
const DISK_TEST_MS_MAX: u64 = 5_000;
const DISK_TEST_INTERVAL: Duration = Duration::from_millis(2);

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

    /// Runs an administrative change, unless this node's disk is slow. Such a change waits for that disk,
    /// wherever the leader is.
    pub async fn unless_disk_is_slow<T>(&self, change: impl Future<Output = T>) -> Result<T, Error> {
        if self.nodes_of(GroupId::CATALOG).len() < 3 {
            return Ok(change.await);
        }
        self.test_disk().await;
        if self.yields(GroupId::CATALOG) {
            return Err(too_slow());
        }
        let mut change = std::pin::pin!(change);
        loop {
            if let Ok(result) = tokio::time::timeout(LOOK_INTERVAL, &mut change).await {
                return Ok(result);
            }
            let speed = self.context.log.disk_speed();
            if speed.pending_ms >= STALLED_MS && self.yields(GroupId::CATALOG) {
                return Err(Error::Unknown(
                    "the disk of this node has stalled during the request, which may have been done: check \
                     that at another node"
                        .into(),
                ));
            }
            // The change may hang in a write to another file than the log.
            if speed.idle_ms >= STALLED_MS {
                self.context.log.probe();
            }
        }
    }

    /// Waits until the disk has finished a write lately, or is known to be slow. An idle node does not notice
    /// a stall by itself.
    async fn test_disk(&self) {
        let (log, clock) = (&self.context.log, Clock::start());
        let speed = log.disk_speed();
        if speed.idle_ms >= SLOW_SYNC_MS {
            log.probe();
        } else if speed.pending_ms < SLOW_SYNC_MS {
            return;
        }
        while !self.context.vitals.is_slow() {
            let (waited_ms, speed) = (clock.elapsed_ns() / 1_000_000, log.disk_speed());
            let has_written = match speed.idle_ms {
                // The write in progress is a later one.
                0 => speed.pending_ms + SLOW_SYNC_MS < waited_ms,
                idle_ms => idle_ms <= waited_ms,
            };
            if has_written || waited_ms >= DISK_TEST_MS_MAX {
                return;
            }
            tokio::time::sleep(DISK_TEST_INTERVAL).await;
        }
    }

    /// Runs a request that is safe to repeat, and drops it if this node is cut off from the group's leader.
    /// Each of its steps would otherwise wait for a leader again.
    pub async fn unless_cut_off<T>(
        &self,
        group: GroupId,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let (mut request, mut wait) = (std::pin::pin!(request), BROKEN_LINK_WAIT);
        loop {
            if let Ok(result) = tokio::time::timeout(wait, &mut request).await {
                return result;
            }
            wait = LOOK_INTERVAL;
            if self.local_leader(group).is_some_and(|leader| self.peers.is_reachable(leader)) {
                continue;
            }
            self.check_links(group, BROKEN_LINK_WAIT)?;
            let nodes = self.nodes_of(group);
            let reached = nodes.iter().filter(|node| self.peers.is_reachable(**node)).count();
            if 2 * reached <= nodes.len() {
                return Err(Error::Unavailable(format!(
                    "this node finds no leader, and reaches {reached} of the machine's {} replicas: use \
                     another node",
                    nodes.len()
                )));
            }
        }
    }

    /// Fails if other nodes have, or may soon have, a later catalog than this one can apply.
    pub fn check_catalog_current(&self) -> Result<(), Error> {
        self.lifecycle.check_alive()?;
        if self.yields(GroupId::CATALOG) { Err(too_slow()) } else { Ok(()) }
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
