//! Follows the plans for groups with ready, lagging, halted and silent replicas.

use super::*;
use crate::id::{GroupId, Term};
use crate::raft::{Role, RoleChange};

/// Replica 1 leads and has 1,000 entries.
pub fn status(voters: &[u64], learners: &[u64], matched: &[(u64, u64)]) -> GroupStatus {
    let standing =
        RoleChange { group: GroupId(1), term: Term(1), role: Role::Leader, leader: None, sole_voter: false };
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

/// Follows the plan from `voters`, of which the first leads, to `target`. Returns the voters and learners
/// after each step. Replicas count from 1, and each has a letter in `zones` and in `states`: `r`eady,
/// `l`agging, `h`alted or `s`ilent.
#[cfg(test)]
fn follow(voters: &[u64], target: &[u64], zones: &str, states: &str) -> Vec<String> {
    let wanted = Vec::from_iter((1..).zip(zones.chars()).map(|(id, zone)| Wanted {
        replica: ReplicaId(id),
        goal: if target.contains(&id) { Goal::Voter } else { Goal::Removed },
        zone: Some(zone.into()),
    }));
    let mut status = GroupStatus { replica: ReplicaId(voters[0]), ..status(voters, &[], &[]) };
    let readiness = |state| match state {
        'r' => Readiness::of(&status, Index(1_000), None),
        'l' => Readiness::of(&status, Index(999), None),
        'h' => Readiness::of(&status, Index(1_000), Some("no memory".into())),
        _ => Readiness::Silent,
    };
    let others = Vec::from_iter((1..).map(ReplicaId).zip(states.chars().map(readiness)));
    let mut trace = Vec::new();
    loop {
        match next(&wanted, &status, &others) {
            MembershipPlan::Wait => break,
            MembershipPlan::HandOver(to) => {
                status.replica = to;
                trace.push(format!("{} leads", to.0));
            }
            MembershipPlan::Change(steps) => {
                status.membership = changed(&status.membership, &steps);
                let digits = |ids: &[u64]| String::from_iter(ids.iter().map(u64::to_string));
                trace
                    .push([digits(&status.membership.voters), digits(&status.membership.learners)].join("/"));
            }
        }
        assert!(trace.len() < 10, "{trace:?}");
    }
    trace.extend((!is_reached(&wanted, &status.membership)).then(|| "waits".to_owned()));
    trace
}

/// The membership once a change is complete.
pub(in crate::raft) fn changed(members: &Membership, steps: &[MembershipStep]) -> Membership {
    let mut members = members.clone();
    for step in steps {
        let (MembershipStep::AddVoter(id) | MembershipStep::AddLearner(id) | MembershipStep::Remove(id)) =
            step;
        members.voters.retain(|other| *other != id.0);
        members.learners.retain(|other| *other != id.0);
        match step {
            MembershipStep::AddVoter(_) => members.voters.push(id.0),
            MembershipStep::AddLearner(_) => members.learners.push(id.0),
            MembershipStep::Remove(_) => {}
        }
    }
    members.voters.sort_unstable();
    members
}

#[test]
fn a_move_swaps_the_votes_in_one_change() {
    assert_eq!(follow(&[1, 2, 3], &[1, 2, 4], "abcc", "rrrr"), ["123/4", "124/3", "124/"]);
    assert_eq!(follow(&[1, 2, 3], &[1, 2, 4], "abcc", "rrsr"), ["123/4", "124/3", "124/"]);
    assert_eq!(follow(&[1], &[1, 2, 3], "abc", "rrr"), ["1/23", "123/"]);
}

#[test]
fn only_a_ready_replica_replaces_another() {
    for states in ["rl", "rh", "rs"] {
        assert_eq!(follow(&[1], &[2], "ab", states), ["1/2", "waits"]);
        assert_eq!(follow(&[1, 2], &[2], "ab", states), ["waits"]);
        assert_eq!(follow(&[1, 3, 4], &[1, 2, 3], "abcd", &format!("{states}rr")), ["134/2", "waits"]);
    }
    assert_eq!(follow(&[1], &[2], "ab", "rr"), ["1/2", "12/", "2 leads", "2/1", "2/"]);
}

#[test]
fn a_leader_that_is_to_go_hands_over_to_a_ready_voter() {
    assert_eq!(follow(&[1, 2, 3], &[2, 3, 4], "abca", "rlrr"), ["3 leads", "123/4", "234/1", "234/"]);
    assert_eq!(follow(&[1, 2, 3], &[2, 3, 4], "abca", "rllr"), ["123/4", "waits"]);
    let all_new = follow(&[1, 2, 3], &[4, 5, 6], "abcbac", "rrrrrr");
    assert_eq!(all_new, ["123/456", "13456/2", "4 leads", "456/213", "456/"]);
}

#[test]
fn a_group_grows_without_a_replica_that_is_down_but_waits_for_one_that_lags() {
    assert_eq!(follow(&[1], &[1, 2, 3], "abc", "rsr"), ["1/23", "13/2", "waits"]);
    assert_eq!(follow(&[1], &[1, 2, 3], "abc", "rlr"), ["1/23", "waits"]);
}

#[test]
fn no_voter_goes_if_the_rest_would_lack_a_majority() {
    assert_eq!(follow(&[1, 2, 3], &[1, 3], "abc", "rrs"), ["waits"]);
    assert_eq!(follow(&[1, 2, 3], &[1, 3], "abc", "rrh"), ["waits"]);
    assert_eq!(follow(&[1, 2, 3], &[1], "abc", "rrs"), ["1/23", "1/"]);
}

#[test]
fn ready_replicas_reach_any_voters_from_any_others() {
    let sets = || (1..64u64).map(|bits| Vec::from_iter((1..=6u64).filter(|id| bits & (1 << (id - 1)) != 0)));
    for zones in ["abcabc", "aabbcc", "aaaabc", "ababab", "abcdea"] {
        for (voters, target) in sets().flat_map(|voters| sets().map(move |target| (voters.clone(), target))) {
            let trace = follow(&voters, &target, zones, "rrrrrr");
            assert!(trace.iter().all(|step| step != "waits"), "{zones} {voters:?} {target:?}: {trace:?}");
        }
    }
}

#[test]
fn a_wanted_learner_stays_one_and_a_joint_change_is_waited_for() {
    let wanted = [(1, Goal::Voter), (2, Goal::Learner)].map(|(id, goal)| Wanted {
        replica: ReplicaId(id),
        goal,
        zone: None,
    });
    let (mut status, others) = (status(&[1], &[2], &[]), [(ReplicaId(2), Readiness::Ready)]);
    assert!(is_reached(&wanted, &status.membership));
    assert_eq!(next(&wanted, &status, &others), MembershipPlan::Wait);
    status.membership.voters_outgoing = vec![1, 3];
    assert!(!is_reached(&wanted, &status.membership));
    assert_eq!(next(&wanted[..1], &status, &others), MembershipPlan::Wait);
}
