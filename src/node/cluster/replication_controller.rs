//! Replication controller: the leader of each group changes its membership to what the catalog wants, one
//! step at a time, and records in the catalog when a replica is gone.
//!
//! One task handles all groups that this node leads. It checks a group when its record or its leader
//! has changed, and periodically as long as the membership is not as wanted: all other groups cost nothing.
//! If the replica that leads is halted, it transfers the leadership.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use tokio::sync::oneshot;

use super::ClusterMembership;
use super::plan::{self, MembershipPlan, Wanted};
use crate::catalog::{Catalog, Change, ReplicaGone};
use crate::id::{GroupId, ReplicaId};
use crate::node::base::Base;
use crate::node::lifecycle::Lifecycle;
use crate::node::local_catalog::LocalCatalog;
use crate::node::machines::Machines;
use crate::node::replica::Replica;
use crate::node::replica::context::NodeContext;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::registry::Registry;
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::raft::{GroupStatus, MembershipStep};
use crate::time;

/// Pause between two checks of a group that is not yet as wanted.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout for a membership change, after which the group is checked again.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the node that creates a machine may take before the group's leader finishes the creation.
const CREATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Groups that are handled at the same time, so that one without a majority does not delay the others.
const AT_A_TIME: usize = 64;

/// Keeps the groups that this node leads in line with the catalog.
pub(in crate::node) struct ReplicationController {
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    machines: Arc<Machines>,
    membership: Arc<ClusterMembership>,
}

impl ReplicationController {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        machines: &Arc<Machines>,
        membership: &Arc<ClusterMembership>,
    ) -> ReplicationController {
        ReplicationController {
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            machines: machines.clone(),
            membership: membership.clone(),
        }
    }

    /// Runs until the node stops.
    pub async fn run(self: Arc<Self>) {
        let mut catalog = self.catalog.changes.subscribe();
        let mut roles = self.context.roles.subscribe();
        let mut stopping = self.lifecycle.stopping.subscribe();
        let (mut unsettled, mut creating) = (BTreeSet::new(), BTreeSet::new());
        let mut next_look_ms = 0;
        loop {
            unsettled.append(&mut self.context.unchecked.lock());
            // Machines that are being created need no step at each change of the many others.
            creating.extend(unsettled.extract_if(.., |group| self.is_unready(*group)));
            let now_ms = self.context.clock.now().monotonic_ms;
            if now_ms >= next_look_ms {
                unsettled.append(&mut creating);
                next_look_ms = now_ms + LOOK_INTERVAL.as_millis() as u64;
            }
            unsettled.insert(GroupId::CATALOG);
            let replicas = unsettled.iter().filter_map(|group| self.registry.replica_of(*group));
            let led = Vec::from_iter(replicas.filter(|replica| replica.is_leader()));
            let looking = stream::iter(led).map(|replica| {
                let controller = self.clone();
                async move { (!controller.reconcile_group(&replica).await).then_some(replica.group) }
            });
            unsettled = looking.buffer_unordered(AT_A_TIME).filter_map(std::future::ready).collect().await;
            tokio::select! {
                // The senders live as long as the node does.
                _ = catalog.changed() => {}
                _ = roles.changed() => {}
                () = tokio::time::sleep(LOOK_INTERVAL), if !unsettled.is_empty() || !creating.is_empty() => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
        }
    }

    fn is_unready(&self, group: GroupId) -> bool {
        self.catalog.load().machine_of(group).is_some_and(|record| !record.ready)
    }

    /// Takes the next step towards what the catalog wants. Returns true if there is none.
    async fn reconcile_group(&self, replica: &Replica) -> bool {
        let group = replica.group;
        let unready = self.catalog.load().machine_of(group).filter(|record| !record.ready).cloned();
        if let Some(record) = unready {
            // The node that creates it is still doing so, unless it is gone.
            let now_ms = {
                let catalog_lane = &self.catalog.replica;
                catalog_lane.time_ms(&catalog_lane.read_state(), &self.context.clock)
            };
            if now_ms > record.created_ms + CREATION_TIMEOUT.as_millis() as u64 {
                self.machines.end_creation(record).await;
            }
            return false;
        }
        let Some(mut status) = self.router.group_status(group).await else { return false };
        let catalog = self.catalog.load_full();
        let Some(wanted) = wanted(&catalog, group) else { return true };
        let read_state = replica.read_state();
        if let (Some(record), Some(module)) = (catalog.machine_of(group), read_state.applied.module)
            && record.module != module.0
        {
            // A new leader that has not applied an entry of its term may have yet to apply upgrades that the
            // catalog knows already: it waits for those.
            let is_at_its_term = replica.role().is_some_and(|role| role.term == read_state.term);
            if is_at_its_term
                && let Err(why) = self.machines.note_upgraded(Requester::NONE, group, module).await
            {
                tracing::debug!(%group, %why, "cannot record an upgrade in the catalog; retrying later");
            }
            return false;
        }
        if let Some(gone) = gone(&catalog, group, &status) {
            let change = Change::ReplicaGone(ReplicaGone { group: group.0, replica: gone.0 });
            if let Err(why) = self.router.change_catalog(Requester::NONE, change).await {
                tracing::debug!(%group, %why, "cannot record in the catalog that a replica is gone; retrying \
                    later");
            }
            return false;
        }
        if replica.halted().is_some() {
            self.leave_leadership(replica, &wanted, &status).await;
            return false;
        }
        let reachable = self.membership.reachable_replicas(group);
        status.matched.retain(|(id, _)| reachable.iter().any(|other| other.replica == *id));
        if awaits_successor(&catalog, group) {
            return false;
        }
        // Other tasks need a copy of the catalog that nobody holds.
        drop(catalog);
        match plan::next(&wanted, &status) {
            MembershipPlan::Done => true,
            MembershipPlan::Wait => false,
            MembershipPlan::Change(steps) => {
                self.change(group, steps).await;
                false
            }
            MembershipPlan::HandOver(to) => {
                if let Err(why) = self.router.transfer_here(group, to).await {
                    tracing::debug!(%group, %to, %why, "cannot transfer the group's leadership; retrying \
                        later");
                }
                false
            }
        }
    }

    /// Has another replica lead in place of this one, which is halted.
    async fn leave_leadership(&self, replica: &Replica, wanted: &[Wanted], status: &GroupStatus) {
        let (group, clock) = (replica.group, &self.context.clock);
        if !replica.may_leave_leadership(clock.now()) {
            return;
        }
        let Some(to) = plan::random_successor(wanted, status, time::seed()) else { return };
        match self.router.transfer_here(group, to).await {
            Ok(()) => replica.left_leadership(clock.now()),
            Err(why) => tracing::debug!(%group, %to, %why, "cannot transfer the leadership of a halted \
                replica; retrying later"),
        }
    }

    async fn change(&self, group: GroupId, steps: Vec<MembershipStep>) {
        tracing::info!(%group, ?steps, "changing the group's membership");
        let (waiter, reply) = oneshot::channel();
        self.context.raft_loop.send(RaftRequest::Change { group, steps, waiter });
        match tokio::time::timeout(STEP_TIMEOUT, reply).await {
            Ok(Ok(Ok(_))) => {}
            Ok(Ok(Err(why))) => tracing::debug!(%group, %why, "cannot change the membership; retrying later"),
            // The node is stopping, or the group has no majority at the moment.
            Ok(Err(_)) | Err(_) => tracing::debug!(%group, "the membership change takes long"),
        }
    }
}

/// The replicas that the catalog wants in a group; `None` if there is no such group.
fn wanted(catalog: &Catalog, group: GroupId) -> Option<Vec<Wanted>> {
    if group != GroupId::CATALOG {
        let replicas = catalog.machine_of(group)?.replicas.iter().filter(|replica| !replica.leaving);
        return Some(replicas.map(|r| Wanted { replica: r.replica(), voter: true }).collect());
    }
    // A node that is being removed stays in the catalog's group until it has no machines.
    let busy = |node| catalog.machines.values().any(|m| m.replicas.iter().any(|r| r.node == node));
    let nodes = catalog.nodes.values().filter(|node| !node.leaving || busy(node.node));
    Some(nodes.map(|node| Wanted { replica: node.replica(), voter: node.voter }).collect())
}

/// Whether a machine lacks a replica that a node will take once it has deleted its former one. No replica may
/// leave the group before.
fn awaits_successor(catalog: &Catalog, group: GroupId) -> bool {
    let will_take = |node| catalog.nodes.get(&node).is_some_and(|it| !it.leaving) && !catalog.is_lost(node);
    catalog.machine_of(group).is_some_and(|record| record.staying() < record.replicas_wanted as usize)
        && catalog.leftovers(group).iter().any(|leftover| will_take(leftover.node()))
}

/// A replica that has left the group, but is still in the catalog.
fn gone(catalog: &Catalog, group: GroupId, status: &GroupStatus) -> Option<ReplicaId> {
    let members = &status.membership;
    let is_member = |replica: &ReplicaId| {
        [&members.voters, &members.learners, &members.voters_outgoing, &members.learners_next]
            .into_iter()
            .any(|ids| ids.contains(&replica.0))
    };
    let leaving: Vec<ReplicaId> = if group == GroupId::CATALOG {
        let busy = |node| catalog.machines.values().any(|m| m.replicas.iter().any(|r| r.node == node));
        let nodes = catalog.nodes.values().filter(|node| node.leaving && !busy(node.node));
        nodes.map(|node| node.replica()).collect()
    } else {
        let replicas = catalog.machine_of(group)?.replicas.iter().filter(|replica| replica.leaving);
        replicas.map(|replica| replica.replica()).collect()
    };
    leaving.into_iter().find(|replica| !is_member(replica))
}
