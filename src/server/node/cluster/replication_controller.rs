//! Replication controller: the leader of each group changes its membership to what the catalog wants, one
//! step at a time, and records in the catalog when a replica is gone.
//!
//! One task handles all groups that this node leads. It checks a group when its record or its leader
//! has changed, and periodically as long as the membership is not as wanted: all other groups cost nothing.
//! If the replica that leads is halted, or was elected with a long backlog, it transfers the leadership.
//!
//! Promises: no step rests on an outdated copy of the catalog, or on the membership that a deposed leader
//! knows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use tokio::sync::oneshot;

use crate::catalog::{BalanceChange, Catalog, Change, Departure, ReplicaGone};
use crate::id::{GroupId, ReplicaId};
use crate::node::base::Base;
use crate::node::lifecycle::Lifecycle;
use crate::node::local_catalog::LocalCatalog;
use crate::node::machines::Machines;
use crate::node::peers::Peers;
use crate::node::replica::Replica;
use crate::node::replica::context::NodeContext;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::registry::Registry;
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::raft::plan::{self, Goal, MembershipPlan, Wanted};
use crate::raft::{GroupStatus, MembershipStep, Role};

/// Pause between two checks of a group that is not yet as wanted.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout for a membership change, after which the group is checked again.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the node that creates a machine may take before the group's leader finishes the creation.
const CREATION_TIMEOUT: Duration = Duration::from_secs(15);

/// A new leader whose backlog has waited this long hands over to a replica that is ready.
const NEW_LEADER_LAG_MS_MAX: u64 = 2_000;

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
    peers: Arc<Peers>,
}

impl ReplicationController {
    pub fn new(base: &Base, router: &Arc<Router>, machines: &Arc<Machines>) -> ReplicationController {
        ReplicationController {
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            machines: machines.clone(),
            peers: base.peers.clone(),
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
        let Some(status) = self.router.group_status(group).await else { return false };
        if replica.halted().is_some() {
            self.leave_leadership(replica, &status).await;
            return false;
        }
        if has_inherited_backlog(replica, &status) {
            self.hand_over_if_lagging(replica, &status).await;
            return false;
        }
        let catalog = self.catalog.load_full();
        let Some(wanted) = catalog.wanted(group) else { return true };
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
        let must_wait = awaits_successor(&catalog, group);
        // Other tasks need a copy of the catalog that nobody holds.
        drop(catalog);
        let members = &status.membership;
        match wanted.iter().find(|it| it.goal == Goal::Removed && !plan::is_member(members, it.replica)) {
            Some(gone) => self.report_gone(replica, &wanted, &status, gone.replica).await,
            None if must_wait => {}
            None if plan::is_reached(&wanted, members) => return true,
            None => self.take_step(replica, &wanted, &status).await,
        }
        false
    }

    async fn take_step(&self, replica: &Replica, wanted: &[Wanted], status: &GroupStatus) {
        // The catalog's many learners have no part in the plan.
        let matters =
            |it: &&Wanted| it.goal != Goal::Learner || status.membership.voters.contains(&it.replica.0);
        let others = Vec::from_iter(
            wanted.iter().filter(matters).map(|it| it.replica).filter(|id| *id != status.replica),
        );
        let ask = |id: ReplicaId| async move { (id, self.router.readiness(status, id).await) };
        let asked = Vec::from_iter(others.into_iter().map(ask));
        let (group, step) = (replica.group, plan::next(wanted, status, &join_all(asked).await));
        let is_due = step != MembershipPlan::Wait && self.confirm(replica, wanted, status).await;
        match step {
            MembershipPlan::Change(steps) if is_due => self.change(group, steps).await,
            MembershipPlan::HandOver(to) if is_due => {
                if let Err(why) = self.router.transfer_to_ready(group, to).await {
                    tracing::debug!(%group, %to, %why, "cannot transfer the group's leadership; retrying \
                        later");
                }
            }
            _ => {}
        }
    }

    /// Asks majorities of the catalog and of the group whether `wanted` and `status` are up to date.
    async fn confirm(&self, replica: &Replica, wanted: &[Wanted], status: &GroupStatus) -> bool {
        let (group, router) = (replica.group, &self.router);
        let catalog_leader = self.catalog.replica.role().and_then(|role| role.leader);
        // Without this check, each group would wait for a timeout, and delay the halted leaders.
        if !catalog_leader.is_some_and(|node| self.peers.is_reachable(node)) {
            router.wake_if_orphaned(GroupId::CATALOG);
            return false;
        }
        let confirming = async {
            router.wait_applied(replica, status.last).await?;
            router.confirm_catalog().await?;
            router.read_point(group, false).await
        };
        if let Err(why) = confirming.await {
            tracing::debug!(%group, %why, "cannot confirm the next change of the membership; retrying later");
            return false;
        }
        let present = router.group_status(group).await;
        status.standing.role == Role::Leader
            && present.is_some_and(|present| plan::still_holds(status, &present))
            && self.catalog.load().wanted(group).is_some_and(|present| present == wanted)
            && replica.halted().is_none()
    }

    /// Records in the catalog that a replica has left the group. Its node then deletes it.
    async fn report_gone(&self, replica: &Replica, wanted: &[Wanted], status: &GroupStatus, gone: ReplicaId) {
        let group = replica.group;
        let reversals = self.catalog.load().reversals(group);
        if !self.confirm(replica, wanted, status).await {
            return;
        }
        // The removal of a node is never reversed.
        let command = if group == GroupId::CATALOG {
            Change::ReplicaGone(ReplicaGone { group: group.0, replica: gone.0 }).command()
        } else {
            BalanceChange::Departed(Departure { group: group.0, replica: gone.0, reversals }).command()
        };
        if let Err(why) = self.router.command_catalog(Requester::NONE, command).await {
            tracing::debug!(%group, %why, "cannot record that a replica is gone; retrying later");
        }
    }

    /// Has another replica lead in place of this one, which is halted.
    async fn leave_leadership(&self, replica: &Replica, status: &GroupStatus) {
        let (group, clock) = (replica.group, &self.context.clock);
        if !replica.may_leave_leadership(clock.now()) {
            return;
        }
        let Some(to) = self.router.successor(status, &[]).await else { return };
        match self.router.transfer_to_ready(group, to).await {
            Ok(()) => replica.left_leadership(clock.now()),
            Err(why) => tracing::debug!(%group, %to, %why, "cannot transfer the leadership of a halted \
                replica; retrying later"),
        }
    }

    /// Has a ready replica lead in place of this one, if commands would wait long for its backlog.
    async fn hand_over_if_lagging(&self, replica: &Replica, status: &GroupStatus) {
        let (group, lag_ms) = (replica.group, replica.lag_ms(self.context.clock.elapsed_ns() / 1_000_000));
        if lag_ms < NEW_LEADER_LAG_MS_MAX {
            return;
        }
        let Some(to) = self.router.ready_voter(status).await else { return };
        match self.router.transfer_to_ready(group, to).await {
            Ok(()) => tracing::info!(%group, %to, lag_ms, "a lagging replica has transferred its leadership"),
            Err(why) => tracing::debug!(%group, %to, %why, "cannot transfer the leadership of a lagging \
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

/// Whether a leader has applied no entry of its term, and more than the empty one that begins the term waits.
/// Elections compare only the stored logs.
fn has_inherited_backlog(replica: &Replica, status: &GroupStatus) -> bool {
    let state = replica.read_state();
    state.term < status.standing.term && state.applied.index.next() < status.last
}

/// Whether a machine lacks a replica that a node will take once it has deleted its former one. No replica may
/// leave the group before.
fn awaits_successor(catalog: &Catalog, group: GroupId) -> bool {
    let will_take = |node| catalog.nodes.get(&node).is_some_and(|it| !it.leaving) && !catalog.is_lost(node);
    catalog.machine_of(group).is_some_and(|record| record.staying() < record.replicas_wanted as usize)
        && catalog.leftovers(group).iter().any(|leftover| will_take(leftover.node()))
}
