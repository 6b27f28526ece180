//! Computes the next step from a group's membership to the one that the catalog wants. Pure.
//!
//! New replicas start as learners and become voters when they have caught up. No replica is removed before
//! all wanted voters have their votes, nor if the rest would lack a majority. So a group that works keeps
//! working at every step.

use crate::id::{Index, ReplicaId};
use crate::raft::{GroupStatus, MembershipStep};

/// A learner that lacks no more entries than this becomes a voter.
const CAUGHT_UP_ENTRIES: u64 = 100;

/// A replica as the catalog wants it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub replica: ReplicaId,
    /// Whether it should vote.
    pub voter: bool,
}

/// The next step of a group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipPlan {
    /// Nothing: the group is as wanted.
    Done,
    /// Nothing now: a replica has to catch up first, or a change is in progress.
    Wait,
    /// Change the membership.
    Change(Vec<MembershipStep>),
    /// Transfer the leadership to this replica, so that the present leader can be removed.
    HandOver(ReplicaId),
}

/// Returns the next step for the leader of a group with this `status`, whose `matched` must leave out the
/// replicas that cannot be reached.
pub fn next(wanted: &[Wanted], status: &GroupStatus) -> MembershipPlan {
    let members = &status.membership;
    if !members.voters_outgoing.is_empty() || !members.learners_next.is_empty() {
        return MembershipPlan::Wait;
    }
    let votes = |replica: ReplicaId| members.voters.contains(&replica.0);
    let follows = |replica: ReplicaId| members.learners.contains(&replica.0);
    let new: Vec<_> = wanted
        .iter()
        .filter(|wanted| !votes(wanted.replica) && !follows(wanted.replica))
        .map(|wanted| MembershipStep::AddLearner(wanted.replica))
        .collect();
    if !new.is_empty() {
        return MembershipPlan::Change(new);
    }
    let waiting: Vec<ReplicaId> = wanted
        .iter()
        .filter(|wanted| wanted.voter && !votes(wanted.replica))
        .map(|wanted| wanted.replica)
        .collect();
    if let Some(ready) = waiting.iter().find(|replica| has_caught_up(status, **replica)) {
        return MembershipPlan::Change(vec![MembershipStep::AddVoter(*ready)]);
    }
    if !waiting.is_empty() {
        return MembershipPlan::Wait;
    }
    let all = members.voters.iter().chain(&members.learners).map(|&id| ReplicaId(id));
    let step = |replica: ReplicaId| match wanted.iter().find(|wanted| wanted.replica == replica) {
        None => Some((replica, MembershipStep::Remove(replica))),
        Some(wanted) => {
            (!wanted.voter && votes(replica)).then_some((replica, MembershipStep::AddLearner(replica)))
        }
    };
    let answers = |replica: ReplicaId| replica == status.replica || matched(status, replica).is_some();
    let first =
        all.filter_map(step).min_by_key(|(replica, _)| (*replica == status.replica, answers(*replica)));
    let Some((replica, step)) = first else { return MembershipPlan::Done };
    let rest = || members.voters.iter().map(|&id| ReplicaId(id)).filter(|voter| *voter != replica);
    if 2 * rest().filter(|voter| answers(*voter)).count() <= rest().count() {
        MembershipPlan::Wait
    } else if replica == status.replica {
        successor(wanted, status).map_or(MembershipPlan::Wait, MembershipPlan::HandOver)
    } else {
        MembershipPlan::Change(vec![step])
    }
}

/// Of the wanted voters other than the leader, returns the one that lacks the fewest entries.
pub fn successor(wanted: &[Wanted], status: &GroupStatus) -> Option<ReplicaId> {
    other_voters(wanted, status).min_by_key(|replica| lacks(status, *replica))
}

/// Picks any of the wanted voters other than the leader by `random`, because some may be halted too.
pub fn random_successor(wanted: &[Wanted], status: &GroupStatus, random: u64) -> Option<ReplicaId> {
    let others: Vec<ReplicaId> = other_voters(wanted, status).collect();
    let at = random.checked_rem(others.len() as u64)?;
    Some(others[at as usize])
}

fn other_voters(wanted: &[Wanted], status: &GroupStatus) -> impl Iterator<Item = ReplicaId> {
    let votes = |replica: ReplicaId| status.membership.voters.contains(&replica.0);
    let others = wanted.iter().filter(|wanted| wanted.voter).map(|wanted| wanted.replica);
    others.filter(move |replica| *replica != status.replica && votes(*replica))
}

/// How many entries of the leader's log a replica lacks, as far as the leader knows.
fn lacks(status: &GroupStatus, replica: ReplicaId) -> u64 {
    status.last.0.saturating_sub(matched(status, replica).unwrap_or_default().0)
}

/// Whether a replica can vote or lead without stopping the group. In a short log, even a replica that is down
/// or needs a snapshot lacks few entries.
pub fn has_caught_up(status: &GroupStatus, replica: ReplicaId) -> bool {
    matched(status, replica).is_some_and(|matched| matched >= status.start)
        && lacks(status, replica) <= CAUGHT_UP_ENTRIES
}

fn matched(status: &GroupStatus, replica: ReplicaId) -> Option<Index> {
    status.matched.iter().find(|(id, _)| *id == replica).map(|(_, index)| *index)
}

#[cfg(test)]
pub(in crate::node) mod tests {
    use super::*;
    use crate::id::{GroupId, Term};
    use crate::raft::{Role, RoleChange};
    use crate::storage::entry::Membership;

    /// Replica 1 leads and has 1,000 entries.
    pub(in crate::node) fn status(voters: &[u64], learners: &[u64], matched: &[(u64, u64)]) -> GroupStatus {
        let standing = RoleChange {
            group: GroupId(1),
            term: Term(1),
            role: Role::Leader,
            leader: None,
            sole_voter: false,
        };
        let membership =
            Membership { voters: voters.to_vec(), learners: learners.to_vec(), ..Membership::default() };
        GroupStatus {
            replica: ReplicaId(1),
            standing,
            serving: true,
            start: Index(0),
            last: Index(1_000),
            committed: Index(1_000),
            applied: Index(1_000),
            membership,
            held_bytes: 0,
            cache_bytes: 0,
            awake: true,
            matched: matched.iter().map(|&(id, index)| (ReplicaId(id), Index(index))).collect(),
        }
    }

    fn wanted(voters: &[u64], learners: &[u64]) -> Vec<Wanted> {
        let of = |voter| move |&id: &u64| Wanted { replica: ReplicaId(id), voter };
        voters.iter().map(of(true)).chain(learners.iter().map(of(false))).collect()
    }

    #[test]
    fn a_new_replica_learns_before_it_votes() {
        let wanted = wanted(&[1, 2], &[]);
        let step = next(&wanted, &status(&[1], &[], &[]));
        assert_eq!(step, MembershipPlan::Change(vec![MembershipStep::AddLearner(ReplicaId(2))]));
        assert_eq!(next(&wanted, &status(&[1], &[2], &[(2, 10)])), MembershipPlan::Wait);
        let step = next(&wanted, &status(&[1], &[2], &[(2, 950)]));
        assert_eq!(step, MembershipPlan::Change(vec![MembershipStep::AddVoter(ReplicaId(2))]));
        assert_eq!(next(&wanted, &status(&[1, 2], &[], &[(2, 1_000)])), MembershipPlan::Done);
    }

    /// A machine that was restored while a node was down gave that node a vote, and lost its majority.
    #[test]
    fn a_learner_that_is_down_or_needs_a_snapshot_gets_no_vote_in_a_short_log() {
        let step = |start, matched: &[(u64, u64)]| {
            let short = GroupStatus { start: Index(start), last: Index(9), ..status(&[1], &[2, 3], matched) };
            next(&wanted(&[1, 2, 3], &[]), &short)
        };
        let third_votes = MembershipPlan::Change(vec![MembershipStep::AddVoter(ReplicaId(3))]);
        assert_eq!(step(0, &[]), MembershipPlan::Wait);
        assert_eq!(step(0, &[(3, 9)]), third_votes);
        assert_eq!(step(5, &[(2, 0), (3, 0)]), MembershipPlan::Wait);
        assert_eq!(step(5, &[(2, 0), (3, 9)]), third_votes);
    }

    #[test]
    fn nobody_is_let_go_before_the_others_have_their_votes() {
        let wanted = wanted(&[1, 3], &[]);
        assert_eq!(next(&wanted, &status(&[1, 2], &[3], &[(2, 1_000), (3, 0)])), MembershipPlan::Wait);
        let step = next(&wanted, &status(&[1, 2, 3], &[], &[(3, 1_000)]));
        assert_eq!(step, MembershipPlan::Change(vec![MembershipStep::Remove(ReplicaId(2))]));
    }

    #[test]
    fn no_voter_goes_if_the_rest_would_lack_a_majority() {
        let third_is_silent = status(&[1, 2, 3], &[], &[(2, 1_000)]);
        assert_eq!(next(&wanted(&[1, 3], &[]), &third_is_silent), MembershipPlan::Wait);
        let step = next(&wanted(&[1], &[]), &third_is_silent);
        assert_eq!(step, MembershipPlan::Change(vec![MembershipStep::Remove(ReplicaId(3))]));
    }

    #[test]
    fn a_voter_that_is_not_to_vote_becomes_a_learner_and_a_leader_hands_over_first() {
        let status = status(&[1, 2, 3], &[], &[(2, 1_000), (3, 999)]);
        let step = next(&wanted(&[1, 3], &[2]), &status);
        assert_eq!(step, MembershipPlan::Change(vec![MembershipStep::AddLearner(ReplicaId(2))]));
        assert_eq!(next(&wanted(&[2, 3], &[1]), &status), MembershipPlan::HandOver(ReplicaId(2)));
    }

    #[test]
    fn a_leader_that_is_to_go_hands_over_to_the_one_that_lacks_least() {
        let wanted = wanted(&[2, 3], &[]);
        let step = next(&wanted, &status(&[1, 2, 3], &[], &[(2, 10), (3, 999)]));
        assert_eq!(step, MembershipPlan::HandOver(ReplicaId(3)));
    }

    #[test]
    fn a_halted_leader_may_be_followed_by_any_other_voter() {
        let (wanted, status) = (wanted(&[1, 2, 3], &[4]), status(&[1, 2, 3], &[4], &[(2, 999)]));
        let picked = [0, 1, 2].map(|random| random_successor(&wanted, &status, random));
        assert_eq!(picked, [2, 3, 2].map(|id| Some(ReplicaId(id))));
        assert_eq!(random_successor(&wanted[..1], &status, 5), None);
    }

    #[test]
    fn those_without_a_vote_stay_without() {
        let wanted = wanted(&[1], &[2]);
        assert_eq!(next(&wanted, &status(&[1], &[2], &[(2, 1_000)])), MembershipPlan::Done);
    }

    #[test]
    fn a_change_that_is_under_way_is_waited_for() {
        let mut joint = status(&[1, 2], &[], &[]);
        joint.membership.voters_outgoing = vec![1];
        assert_eq!(next(&wanted(&[1], &[]), &joint), MembershipPlan::Wait);
    }

    #[test]
    fn many_new_ones_come_in_one_change() {
        let step = next(&wanted(&[1, 2, 3], &[4]), &status(&[1], &[], &[]));
        let learners = [2, 3, 4].map(|id| MembershipStep::AddLearner(ReplicaId(id)));
        assert_eq!(step, MembershipPlan::Change(learners.to_vec()));
    }
}
