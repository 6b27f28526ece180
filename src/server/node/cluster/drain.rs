//! Graceful shutdown: transfers all leaderships before the node stops serving, so that no client loses a
//! request or waits for an election.
//!
//! Commands that arrived before a transfer are in the new leader's log, and are answered here when it commits
//! them; later ones are forwarded to it. A group that no other node can lead stays with this node until the
//! end. Afterwards, its requests wait where they arrive, as always without a leader.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;

use super::ClusterMembership;
use crate::id::{GroupId, ReplicaId};
use crate::node::replica::Replica;
use crate::raft::Role;

/// Attempts to transfer a group, if the new leader does not take over or transfers it back.
const TRIES: u32 = 3;

/// Pause between two attempts to transfer a group.
const REST: Duration = Duration::from_millis(50);

/// Groups that are transferred at the same time.
const AT_A_TIME: usize = 64;

impl ClusterMembership {
    /// Announces the shutdown, and transfers this node's leaderships, as far as other nodes can take them.
    pub async fn hand_over_within(&self, timeout: Duration) {
        self.lifecycle.request_tracker.start_draining();
        if self.context.net.is_none() || self.context.failure().is_some() {
            return;
        }
        let handing_over = async {
            let failed = Mutex::default();
            for _ in 0..TRIES {
                let led = stream::iter(self.router.led_replicas());
                let led = led.map(|replica| self.hand_over(replica, &failed));
                let handed = led.buffer_unordered(AT_A_TIME).fold(false, async |any, one| any || one);
                if !handed.await {
                    return;
                }
                tokio::time::sleep(REST).await;
            }
        };
        if tokio::time::timeout(timeout, handing_over).await.is_err() {
            let waited_ms = timeout.as_millis() as u64;
            tracing::warn!(waited_ms, "shutdown timed out before all leaderships were transferred");
        }
    }

    /// Transfers one leadership. Commands wait meanwhile, so a replica that has `failed` to take over is
    /// tried again only if there is no other. Returns whether another attempt can be of use.
    async fn hand_over(
        &self,
        replica: Arc<Replica>,
        failed: &Mutex<HashMap<GroupId, Vec<ReplicaId>>>,
    ) -> bool {
        let group = replica.group;
        let Some(status) = self.router.group_status(group).await else { return false };
        if status.standing.role != Role::Leader {
            return false;
        }
        let tried = failed.lock().get(&group).cloned().unwrap_or_default();
        let Some(to) = self.router.successor(&status, &tried).await else {
            tracing::debug!(%group, "no other replica can lead the group now");
            let catalog = self.catalog.load();
            let mut nodes =
                status.membership.voters.iter().filter_map(|id| catalog.node_of(group, ReplicaId(*id)));
            return nodes.any(|node| node != self.id && self.peers.is_reachable(node));
        };
        if let Err(why) = self.router.transfer_to_ready(group, to).await {
            tracing::info!(%group, %to, %why, "cannot transfer the group's leadership");
            failed.lock().entry(group).or_default().push(to);
        }
        // Check the group again in any case: the new leader may be about to stop too.
        true
    }
}
