//! Computes the next step from a group's membership to the wanted one. Pure.
//!
//! New replicas join as learners. Once they are ready, one joint change gives them their votes and makes
//! learners of the replicas that they replace. A last change removes those learners: its commit proves that a
//! majority knows the end of the joint configuration, and needs their votes no more.
//!
//! Promises: if a group survives the loss of a node or a zone both with its present voters and with the
//! wanted ones, it does so after every step. Only a [ready](Readiness::Ready) replica gets a vote or the
//! leadership.

use crate::entry::Membership;
use crate::id::{Index, ReplicaId};
use crate::raft::{GroupStatus, MembershipStep};

/// The most votes that one change gives or takes: enough to replace all seven voters.
const CHANGED_VOTES_MAX: usize = 14;

/// The role that a replica is to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    Voter,
    Learner,
    Removed,
}

/// A replica as the catalog wants it. A member of the group without such a record is to be removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub replica: ReplicaId,
    pub goal: Goal,
    pub zone: Option<String>,
}

/// Whether a replica can serve, by its own report. Raft knows only which entries it has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It runs, and has applied the log up to the [required index](required_index).
    Ready,
    /// It runs, but has applied the log only up to this index.
    Lagging(Index),
    /// It stores entries and votes, but applies nothing, for this reason.
    Halted(String),
    /// Its node does not answer, or has not opened it.
    Silent,
}

impl Readiness {
    /// Judges a replica's report, which must be newer than the leader's `status`.
    pub fn of(status: &GroupStatus, applied: Index, halted: Option<String>) -> Readiness {
        match halted {
            Some(why) => Readiness::Halted(why),
            None if applied >= required_index(status) => Readiness::Ready,
            None => Readiness::Lagging(applied),
        }
    }
}

/// The index that a ready replica has applied. A new leader does not know the commit index yet.
pub fn required_index(status: &GroupStatus) -> Index {
    if status.serving { status.committed } else { status.last }
}

/// The next step of a group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipPlan {
    /// Nothing now: the group is as wanted, a replica is not ready, or a change is in progress.
    Wait,
    /// Change the membership. Several steps take effect together.
    Change(Vec<MembershipStep>),
    /// Transfer the leadership to this replica, so that the present leader can lose its vote.
    HandOver(ReplicaId),
}

/// Whether the membership is the wanted one.
pub fn is_reached(wanted: &[Wanted], members: &Membership) -> bool {
    let matches = |ids: &[u64], goal| {
        with_goal(wanted, goal).count() == ids.len() && with_goal(wanted, goal).all(|id| ids.contains(&id))
    };
    members.voters_outgoing.is_empty()
        && matches(&members.voters, Goal::Voter)
        && matches(&members.learners, Goal::Learner)
}

/// Whether a replica has any role in the group.
pub fn is_member(members: &Membership, replica: ReplicaId) -> bool {
    [&members.voters, &members.learners, &members.voters_outgoing].iter().any(|ids| ids.contains(&replica.0))
}

/// Whether a plan for the status `planned` still holds. The leader must have applied `planned.last` before it
/// took `present`, because those entries may change the membership.
pub fn still_holds(planned: &GroupStatus, present: &GroupStatus) -> bool {
    planned.standing == present.standing && planned.membership == present.membership
}

/// Returns the next step for a leader that runs. `others` has the readiness of the other replicas.
pub fn next(wanted: &[Wanted], status: &GroupStatus, others: &[(ReplicaId, Readiness)]) -> MembershipPlan {
    let (members, leader) = (&status.membership, status.replica.0);
    let target = Vec::from_iter(with_goal(wanted, Goal::Voter));
    if !members.voters_outgoing.is_empty() || target.is_empty() {
        return MembershipPlan::Wait;
    }
    let planner = StepPlanner { wanted, others, leader, voters: &members.voters, target: &target };
    if !target.contains(&leader)
        && let Some(heir) = target.iter().find(|id| members.voters.contains(id) && planner.is_ready(**id))
    {
        return MembershipPlan::HandOver(ReplicaId(*heir));
    }
    let new = wanted.iter().filter(|it| it.goal != Goal::Removed && !is_member(members, it.replica));
    let mut steps = Vec::from_iter(new.map(|it| MembershipStep::AddLearner(it.replica)));
    if steps.is_empty() {
        steps = planner.change_votes();
    }
    if steps.is_empty() {
        steps = planner.remove_learners(&members.learners);
    }
    if steps.is_empty() { MembershipPlan::Wait } else { MembershipPlan::Change(steps) }
}

fn with_goal(wanted: &[Wanted], goal: Goal) -> impl Iterator<Item = u64> {
    wanted.iter().filter(move |it| it.goal == goal).map(|it| it.replica.0)
}

fn is_majority(voters: &[u64], counts: impl Fn(u64) -> bool) -> bool {
    2 * voters.iter().filter(|id| counts(**id)).count() > voters.len()
}

/// A group on its way from its present `voters` to those of `target`.
struct StepPlanner<'a> {
    wanted: &'a [Wanted],
    others: &'a [(ReplicaId, Readiness)],
    leader: u64,
    voters: &'a [u64],
    target: &'a [u64],
}

impl StepPlanner<'_> {
    fn readiness(&self, id: u64) -> &Readiness {
        match self.others.iter().find(|(replica, _)| replica.0 == id) {
            _ if id == self.leader => &Readiness::Ready,
            Some((_, readiness)) => readiness,
            None => &Readiness::Silent,
        }
    }

    fn is_ready(&self, id: u64) -> bool {
        *self.readiness(id) == Readiness::Ready
    }

    fn runs(&self, id: u64) -> bool {
        matches!(self.readiness(id), Readiness::Ready | Readiness::Lagging(_))
    }

    fn zone(&self, id: u64) -> Option<&str> {
        self.wanted.iter().find(|it| it.replica.0 == id)?.zone.as_deref()
    }

    /// The largest safe change of votes. It is the whole way, unless a new replica is not ready, or the
    /// leader is to go and no present voter can follow it.
    fn change_votes(&self) -> Vec<MembershipStep> {
        let coming = self.target.iter().filter(|id| !self.voters.contains(id) && self.is_ready(**id));
        let going = self.voters.iter().filter(|id| !self.target.contains(id) && **id != self.leader);
        let possible = Vec::from_iter(coming.chain(going).copied().take(CHANGED_VOTES_MAX));
        let subset = |bits: u32| {
            Vec::from_iter((0..possible.len()).filter(|at| bits & (1 << at) != 0).map(|at| possible[at]))
        };
        let mut choices = Vec::from_iter(1..1u32 << possible.len());
        choices.sort_by_key(|bits| bits.count_zeros());
        let changed = choices.into_iter().map(subset).find(|changed| self.is_safe(changed));
        let step = |id| match self.voters.contains(&id) {
            true => MembershipStep::AddLearner(ReplicaId(id)),
            false => MembershipStep::AddVoter(ReplicaId(id)),
        };
        changed.into_iter().flatten().map(step).collect()
    }

    /// Whether the `changed` replicas may get or lose their votes together.
    fn is_safe(&self, changed: &[u64]) -> bool {
        let (going, mut after): (Vec<u64>, Vec<u64>) =
            self.voters.iter().partition(|id| changed.contains(id));
        after.extend(changed.iter().filter(|id| !going.contains(id)));
        let keeps_tolerance = |is_lost: &dyn Fn(u64) -> bool| {
            let survives = |voters: &[u64]| is_majority(voters, |id| self.runs(id) && !is_lost(id));
            survives(&after) || !survives(self.voters) || !survives(self.target)
        };
        let tolerates_loss_of = |lost: &u64| {
            let zone = self.zone(*lost);
            keeps_tolerance(&|id| id == *lost)
                && keeps_tolerance(&|id| zone.is_some() && self.zone(id) == zone)
        };
        after.len() >= self.voters.len().min(self.target.len())
            && is_majority(&after, |id| *self.readiness(id) != Readiness::Silent)
            && going.iter().all(|id| self.can_spare(*id, &after))
            && after.iter().all(tolerates_loss_of)
    }

    /// Whether `voters` can do without a replica: one that runs goes only if most of them are ready.
    fn can_spare(&self, id: u64, voters: &[u64]) -> bool {
        !self.runs(id) || is_majority(voters, |voter| self.is_ready(voter))
    }

    /// Removes the unwanted learners. One that runs stays until all wanted voters have their votes.
    fn remove_learners(&self, learners: &[u64]) -> Vec<MembershipStep> {
        let is_wanted = |id| self.wanted.iter().any(|it| it.replica.0 == id && it.goal != Goal::Removed);
        let all_vote = self.target.iter().all(|id| self.voters.contains(id));
        let may_go = |id| (all_vote || !self.runs(id)) && self.can_spare(id, self.target);
        let removed = learners.iter().filter(|id| !is_wanted(**id) && may_go(**id));
        removed.map(|id| MembershipStep::Remove(ReplicaId(*id))).collect()
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod tests;
