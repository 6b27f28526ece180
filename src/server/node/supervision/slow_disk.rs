//! Watches the speed of the log's disk, and hands over this node's leaderships while it is slow.
//!
//! A transfer needs no write here: a leader sends its entries before it has synced them, and the other voters
//! are a majority.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::{StreamExt, stream};
use tokio::sync::oneshot;

use super::{AT_A_TIME, ROUND, Supervision};
use crate::id::GroupId;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::vitals::{SLOW_SYNC_MS, STALLED_MS};
use crate::raft::Role;

/// An idle disk whose speed is in question is measured this often.
const PROBE_INTERVAL_MS: u64 = 1_000;

/// A round transfers the groups that are awake, and this many others.
const SLEEPING_GROUPS_MAX: usize = 256;

impl Supervision {
    /// Runs until it is dropped.
    pub async fn watch_disk(self: Arc<Self>) {
        let (context, mut was_stalled) = (&self.context, false);
        loop {
            tokio::time::sleep(ROUND).await;
            let speed = context.log.disk_speed();
            let (pending_ms, sync_ms) = (speed.pending_ms, speed.sync_ms);
            match context.vitals.judge_disk(speed) {
                Some(true) => tracing::warn!(pending_ms, sync_ms, "the disk is slow: other nodes take over"),
                Some(false) => tracing::info!("the disk is no longer slower than the others"),
                None => {}
            }
            if !std::mem::replace(&mut was_stalled, pending_ms >= STALLED_MS) && was_stalled {
                tracing::error!(pending_ms, "the disk has stalled: a write to the log does not return");
            }
            context.vitals.is_catalog_stuck.store(self.is_catalog_stuck().await, Ordering::Relaxed);
            let is_in_question = speed.last_ms >= SLOW_SYNC_MS || context.vitals.is_comparison_wanted();
            if is_in_question && speed.idle_ms >= PROBE_INTERVAL_MS {
                context.log.probe();
            }
        }
    }

    /// Runs until it is dropped.
    pub async fn shed_leaderships(self: Arc<Self>) {
        loop {
            tokio::time::sleep(ROUND / 2).await;
            if self.context.vitals.is_slow() {
                let groups = stream::iter(self.groups_to_shed().await);
                groups.for_each_concurrent(AT_A_TIME, |group| self.hand_over(group)).await;
            }
        }
    }

    async fn is_catalog_stuck(&self) -> bool {
        self.router.yields(GroupId::CATALOG)
            && self
                .router
                .group_status(GroupId::CATALOG)
                .await
                .is_some_and(|status| status.applied < status.last)
    }

    async fn groups_to_shed(&self) -> Vec<GroupId> {
        let (waiter, reply) = oneshot::channel();
        self.context.raft_loop.send(RaftRequest::Survey { waiter });
        let surveyed = reply.await.unwrap_or_default().groups.into_iter();
        let awake = surveyed.filter(|(_, status)| status.awake && status.standing.role == Role::Leader);
        let mut groups = Vec::from_iter(awake.map(|(group, _)| group).filter(|it| self.router.yields(*it)));
        groups.sort_unstable();
        let led = self.router.led_replicas().into_iter().map(|replica| replica.group);
        let sleeping = led.filter(|group| groups.binary_search(group).is_err() && self.router.yields(*group));
        let sleeping = Vec::from_iter(sleeping.take(SLEEPING_GROUPS_MAX));
        [groups, sleeping].concat()
    }

    async fn hand_over(&self, group: GroupId) {
        if let Some(status) = self.router.group_status(group).await
            && let Some(to) = self.router.successor(&status, &[]).await
            && let Err(why) = self.router.transfer_to_ready(group, to).await
        {
            tracing::debug!(%group, %to, %why, "cannot transfer a leadership from a slow disk; retrying");
        }
    }
}
