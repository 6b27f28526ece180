//! Moves replicas as the replication controller does, by the real [`plan`], and checks its promises.

use std::collections::{BTreeMap, BTreeSet};

use super::Bug;
use super::node::{first_replica_of, node_of};
use super::world::World;
use crate::entry::Membership;
use crate::id::{GroupId, Index, NodeId, ReplicaId};
use crate::raft::plan::tests::changed;
use crate::raft::plan::{self, Goal, MembershipPlan, Readiness, Wanted};
use crate::raft::{GroupStatus, Input, MembershipStep};

const ZONES: u64 = 3;

/// The moves of a run. Empty in a run without moves.
#[derive(Default)]
pub(super) struct Moves {
    /// The wanted voters of each group.
    targets: BTreeMap<GroupId, Vec<u64>>,
    /// The status with which a leader has begun to ask its replicas.
    asking: BTreeMap<GroupId, GroupStatus>,
    /// The voters before and after each change that has passed the checks.
    checked: BTreeSet<(GroupId, Vec<u64>, Vec<u64>)>,
}

impl Moves {
    pub(super) fn are_planned(&self) -> bool {
        !self.targets.is_empty()
    }

    /// Checks that a change takes effect on the voters for which it was planned.
    pub(super) fn assert_checked(&self, group: GroupId, before: Vec<u64>, after: &Membership) {
        if self.are_planned() && before != after.voters {
            let change = (group, before, after.voters.clone());
            assert!(self.checked.contains(&change), "a change of voters was not planned: {change:?}");
        }
    }
}

fn zone_of(replica: u64) -> u64 {
    node_of(ReplicaId(replica)).0 % ZONES
}

impl World {
    /// Has this run change memberships by plans, instead of at random.
    pub(super) fn plan_moves(&mut self) {
        let voters = &self.first_log.membership.1.voters;
        self.moves.targets = self.groups.iter().map(|group| (*group, voters.clone())).collect();
    }

    /// Stops the clients, after which every move must end.
    pub(super) fn finish_moves(&mut self) {
        if self.moves.are_planned() {
            self.idle_until_ms = u64::MAX;
            self.step_until(60, "a move does not end", |world| {
                world.groups.iter().all(|it| world.is_moved(*it))
            });
        }
    }

    /// Whether a node's replica has left its group after the faults. A real node would have closed it.
    pub(super) fn has_moved_away(&self, id: NodeId, group: GroupId) -> bool {
        let is_member = plan::is_member(self.oracle.members(group), first_replica_of(id));
        self.moves.are_planned() && self.calm && !is_member
    }

    fn is_moved(&self, group: GroupId) -> bool {
        plan::is_reached(&self.wanted(group), self.oracle.members(group))
    }

    fn wanted(&self, group: GroupId) -> Vec<Wanted> {
        let wanted = |replica: ReplicaId| {
            let goal =
                if self.moves.targets[&group].contains(&replica.0) { Goal::Voter } else { Goal::Removed };
            Wanted { replica, goal, zone: Some(zone_of(replica.0).to_string()) }
        };
        self.ids.iter().copied().map(first_replica_of).map(wanted).collect()
    }

    /// Now and then changes the wanted voters of a group, also during a move, or lets its leader act.
    pub(super) fn tend_moves(&mut self) {
        if !self.moves.are_planned() || !self.rng.one_in(5) {
            return;
        }
        let group = self.some_group();
        let rarity = if self.is_moved(group) { 10 } else { 100 };
        if !self.calm && self.rng.one_in(rarity) {
            let target = self.some_voters();
            self.moves.targets.insert(group, target);
        }
        let Some(leader) = self.leader_of(group) else { return };
        let Some(present) = self.life(leader).multi_raft.group_status(group) else { return };
        if !self.runs_for(leader, group, present.replica)
            || plan::is_reached(&self.wanted(group), &present.membership)
        {
            return;
        }
        match self.moves.asking.remove(&group).filter(|status| plan::still_holds(status, &present)) {
            Some(status) if self.applied_by(group, status.replica) >= status.last => {
                self.take_step(leader, &status)
            }
            earlier => drop(self.moves.asking.insert(group, earlier.unwrap_or(present))),
        }
    }

    /// Any replicas, or one of each zone, as the balancer would choose.
    fn some_voters(&mut self) -> Vec<u64> {
        let mut voters = Vec::from_iter(self.ids.iter().map(|node| first_replica_of(*node).0));
        voters.sort_by_cached_key(|_| self.rng.next());
        if voters.len() as u64 > ZONES && !self.rng.one_in(3) {
            voters.sort_by_key(|id| zone_of(*id));
            voters.dedup_by_key(|id| zone_of(*id));
        } else {
            voters.truncate(1 + self.rng.below(voters.len() as u64) as usize);
        }
        voters
    }

    fn answers(&self, leader: NodeId, replica: ReplicaId) -> bool {
        let (node, now_ms) = (node_of(replica), self.now_ms);
        let is_linked =
            self.network.carries(leader, node, now_ms) && self.network.carries(node, leader, now_ms);
        self.nodes[&node].is_running(now_ms) && (node == leader || is_linked)
    }

    fn runs_for(&self, leader: NodeId, group: GroupId, replica: ReplicaId) -> bool {
        self.answers(leader, replica) && !self.is_halted(node_of(replica), group)
    }

    fn applied_by(&self, group: GroupId, replica: ReplicaId) -> Index {
        self.nodes[&node_of(replica)].life.as_ref().map_or(Index(0), |life| life.states[&group].applied)
    }

    fn take_step(&mut self, leader: NodeId, status: &GroupStatus) {
        let group = status.standing.group;
        let report = |&(replica, matched): &(ReplicaId, Index)| {
            let halted = self.is_halted(node_of(replica), group).then(String::new);
            let readiness = match self.bug {
                _ if !self.answers(leader, replica) => Readiness::Silent,
                Some(Bug::TrustMatched) => Readiness::of(status, matched, None),
                _ => Readiness::of(status, self.applied_by(group, replica), halted),
            };
            (replica, readiness)
        };
        let others = Vec::from_iter(status.matched.iter().map(report));
        match plan::next(&self.wanted(group), status, &others) {
            MembershipPlan::Wait => {
                self.queue_input(leader, Input::Wake(group));
                if others.iter().any(|(_, readiness)| matches!(readiness, Readiness::Halted(_))) {
                    self.faults.count("move waits beside a halted replica");
                }
            }
            MembershipPlan::HandOver(to) => {
                self.assert_serves(leader, status, to);
                let id = self.next_proposal(leader);
                self.queue_input(leader, Input::Transfer { group, id, to });
                self.faults.count("move of a leader");
            }
            MembershipPlan::Change(mut steps) => {
                let promotes = |step: &MembershipStep| matches!(step, MembershipStep::AddVoter(_));
                if steps.iter().any(promotes) && !steps.iter().all(promotes) {
                    self.faults.count("move by joint change");
                    if self.bug == Some(Bug::PromoteThenRemove) {
                        steps.retain(promotes);
                    }
                }
                self.check_change(leader, status, changed(&status.membership, &steps).voters);
                self.propose_change(leader, group, steps);
            }
        }
    }

    fn assert_serves(&self, leader: NodeId, status: &GroupStatus, replica: ReplicaId) {
        let group = status.standing.group;
        let (applied, committed) = (self.applied_by(group, replica), status.committed);
        assert!(
            self.runs_for(leader, group, replica) && applied >= committed,
            "replica {replica} gets a duty but cannot serve: it has applied {applied} of {committed}"
        );
    }

    /// Checks that new voters serve, and that the voters `after` a change survive each loss that both the
    /// present and the wanted ones survive. The joint configuration in between then does so too.
    fn check_change(&mut self, leader: NodeId, status: &GroupStatus, after: Vec<u64>) {
        let (group, before) = (status.standing.group, &status.membership.voters);
        for new in after.iter().filter(|id| !before.contains(id)) {
            self.assert_serves(leader, status, ReplicaId(*new));
        }
        let all = || self.ids.iter().map(|node| first_replica_of(*node).0);
        let zones = (0..ZONES).map(|zone| Vec::from_iter(all().filter(|id| zone_of(*id) == zone)));
        let target = &self.moves.targets[&group];
        for lost in zones.chain(all().map(|id| vec![id])) {
            let is_left = |id: u64| !lost.contains(&id) && self.runs_for(leader, group, ReplicaId(id));
            let survive =
                |voters: &[u64]| 2 * voters.iter().filter(|id| is_left(**id)).count() > voters.len();
            assert!(
                survive(&after) || !survive(before) || !survive(target),
                "a step lowers the tolerance: {before:?} and {target:?} outlive {lost:?}, but not {after:?}"
            );
        }
        self.moves.checked.insert((group, before.clone(), after));
    }
}
