//! Reads the status of the Raft groups on this node, and finds or elects their leaders.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::Router;
use crate::id::{GroupId, NodeId};
use crate::node::replica::Replica;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::rpc::{RpcMethod, RpcResult};
use crate::raft::{GroupStatus, Input};

impl Router {
    /// The replicas on this node that lead their groups.
    pub fn led_replicas(&self) -> Vec<Arc<Replica>> {
        self.registry.replicas().into_iter().filter(|replica| replica.is_leader()).collect()
    }

    /// The status of a group on this node; `None` if it is not open.
    pub async fn group_status(&self, group: GroupId) -> Option<GroupStatus> {
        let (waiter, reply) = oneshot::channel();
        self.context.raft_loop.send(RaftRequest::Status { group, waiter });
        reply.await.ok().flatten()
    }

    /// Asks the replicas of a machine which of them leads, for a node that has none.
    pub(super) async fn find_leader(&self, group: GroupId) -> Option<NodeId> {
        const TIMEOUT: Duration = Duration::from_secs(2);
        let nodes = self.peers.replicas_elsewhere(self.catalog.load().machine_of(group)?);
        let ask = |node| async move {
            match self.ask(node, RpcMethod::ReplicaLog(group.0), TIMEOUT).await {
                Ok(RpcResult::ReplicaLog(log)) if log.role == "leader" => Some((log.term, node)),
                Ok(_) | Err(_) => None,
            }
        };
        join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().max().map(|(_, node)| node)
    }

    /// Wakes this node's replica of a group that a request needs, if it knows no leader that can be reached.
    /// Among many groups, it would otherwise wait for its turn.
    pub fn wake_if_orphaned(&self, group: GroupId) {
        let Some(replica) = self.registry.replica_of(group) else { return };
        if replica.role().and_then(|role| role.leader).is_none_or(|leader| !self.peers.is_reachable(leader)) {
            self.context.raft_loop.send(RaftRequest::Input(Input::Wake(group)));
        }
    }

    /// Campaigns in a new group until it has a leader. The other founders open the group at about the same
    /// time, and the client that creates the machine would wait long for an election timeout.
    pub async fn campaign_until_led(&self, replica: Arc<Replica>) {
        const TRIES: u32 = 5;
        // Longer than an election on a busy node, which the next campaign would end.
        const INTERVAL: Duration = Duration::from_millis(400);
        for _ in 0..TRIES {
            if replica.role().is_some_and(|role| role.leader.is_some()) || replica.halted().is_some() {
                return;
            }
            self.context.raft_loop.send(RaftRequest::Input(Input::Campaign { group: replica.group }));
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
