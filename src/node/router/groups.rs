//! Reads the status of the Raft groups on this node, and transfers their leadership.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::Router;
use crate::error::Error;
use crate::id::{GroupId, ReplicaId};
use crate::node::replica::Replica;
use crate::node::replica::raft_loop::RaftRequest;
use crate::raft::GroupStatus;

impl Router {
    /// The groups that this node leads, with their terms.
    pub fn led_replicas(&self) -> Vec<(Arc<Replica>, u64)> {
        let led = |replica: Arc<Replica>| replica.leading_term().map(|term| (replica, term.0));
        self.registry.replicas().into_iter().filter_map(led).collect()
    }

    /// The status of a group on this node; `None` if it is not open.
    pub async fn group_status(&self, group: GroupId) -> Option<GroupStatus> {
        let (waiter, reply) = oneshot::channel();
        self.context.raft_loop.send(RaftRequest::Status { group, waiter });
        reply.await.ok().flatten()
    }

    /// Transfers the leadership of a group that this node leads to another replica.
    pub async fn transfer_here(&self, group: GroupId, to: ReplicaId) -> Result<(), Error> {
        let (waiter, reply) = oneshot::channel();
        self.context.raft_loop.send(RaftRequest::Transfer { group, to, waiter });
        reply.await.unwrap_or_else(|_| Err(Error::Unavailable("the node is stopping".into())))
    }

    /// Campaigns in a new group until it has a leader. The other founders open the group at about the same
    /// time, and the client that creates the machine would wait long for an election timeout.
    pub async fn campaign_until_led(&self, replica: Arc<Replica>) {
        const TRIES: u32 = 40;
        const INTERVAL: Duration = Duration::from_millis(50);
        for _ in 0..TRIES {
            if replica.role().is_some_and(|role| role.leader.is_some()) || replica.halted().is_some() {
                return;
            }
            self.context
                .raft_loop
                .send(RaftRequest::Input(crate::raft::Input::Campaign { group: replica.group }));
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
