//! Parked groups, the first messages of a new group, and the search for a leader after a start.

use super::*;
use crate::raft::simulation::Bug;

/// The settings of a node with very many groups.
fn crowded(node: u64) -> MultiRaftConfig {
    MultiRaftConfig { crowded_groups: 0, always_parks: true, ..config(node) }
}

fn is_parked(cluster: &Cluster, node: u64) -> bool {
    cluster.members[&node].multi_raft.is_parked(G)
}

/// Three voters and a learner, all parked.
fn parked() -> Cluster {
    let mut cluster = Cluster::with(4, 3, crowded);
    cluster.change(1, &[MembershipStep::AddLearner(replica(4))]);
    (2..=6).for_each(|id| cluster.propose(1, id));
    cluster.tick(5);
    let before = [1, 2, 3, 4].map(|node| GroupStatus { cache_bytes: 0, ..cluster.status(node) });
    assert!((1..=4).all(|node| !is_parked(&cluster, node)));
    cluster.tick(15);
    assert!((1..=4).all(|node| is_parked(&cluster, node)));
    assert_eq!([1, 2, 3, 4].map(|node| cluster.status(node)), before);
    cluster.sent.clear();
    cluster
}

#[test]
fn a_parked_leader_resumes_in_its_term_without_a_new_entry() {
    let mut cluster = parked();
    let before = cluster.status(1);
    for round in 1..=3 {
        cluster.propose(1, 10 + round);
        assert!((1..=4).all(|node| cluster.applied(node) == Index(before.last.0 + round)));
        cluster.tick(20);
        assert!((1..=4).all(|node| is_parked(&cluster, node)));
    }
    assert_eq!(cluster.status(1).standing, before.standing);
    assert!(!cluster.sent.iter().any(|(_, out)| matches!(out.message.body, PeerBody::Rejected { .. })));
}

#[test]
fn a_parked_group_answers_reads_on_any_replica() {
    for node in 1..=4 {
        let mut cluster = parked();
        cluster.read(node, 7, false);
        cluster.settle();
        assert_eq!(cluster.answered(), [7], "node {node}");
    }
}

#[test]
fn a_log_is_truncated_while_its_group_stays_parked() {
    let mut cluster = parked();
    let last = cluster.status(1).last;
    (1..=2).for_each(|node| cluster.give(node, Input::Truncate { group: G, to: last }));
    assert!(is_parked(&cluster, 1) && is_parked(&cluster, 2));
    // A follower keeps entries for replicas that may lag.
    for (node, start) in [(1, last), (2, Index(last.0 - 3))] {
        assert_eq!(
            (cluster.status(node).start, cluster.members[&node].disk.logs[&G].start.0),
            (start, start)
        );
    }
    cluster.propose(1, 9);
    assert_eq!(cluster.applied(4), last.next());
}

#[test]
fn a_panic_in_parking_or_in_a_parked_group_quarantines_the_group() {
    let configs: [fn(u64) -> MultiRaftConfig; 2] = [
        |node| MultiRaftConfig { bug: Some(Bug::PanicInParking), ..crowded(node) },
        |node| MultiRaftConfig { bug: Some(Bug::PanicWhileParked), ..crowded(node) },
    ];
    for config in configs {
        let mut cluster = Cluster::with(3, 3, config);
        cluster.tick(5);
        let (multi_raft, mut out) = (&mut cluster.members.get_mut(&1).unwrap().multi_raft, Output::default());
        (0..15).for_each(|_| multi_raft.handle(cluster.now, [Input::Tick], &mut out));
        multi_raft.handle(cluster.now, [Input::Truncate { group: G, to: Index(1) }], &mut out);
        assert!(matches!(&out.quarantined[..], [(G, why)] if why.contains("Panic")), "{:?}", out.quarantined);
        assert_eq!(multi_raft.group_status(G), None);
    }
}

#[test]
fn parked_followers_elect_another_leader_which_catches_the_former_one_up() {
    let mut cluster = parked();
    cluster.down.insert(1);
    (2..=4).for_each(|node| cluster.give(node, Input::NodeSilent(NodeId(1))));
    cluster.tick(60);
    let leader = (2..=3).find(|&node| cluster.status(node).standing.role == Role::Leader).unwrap();
    cluster.propose(leader, 9);
    cluster.tick(55);
    assert!(cluster.applied(1) < cluster.applied(leader));
    cluster.down.remove(&1);
    cluster.tick(30);
    assert_eq!(cluster.applied(1), cluster.applied(leader));
}

#[test]
fn a_restarted_follower_finds_its_parked_leader_at_the_first_tick() {
    let mut cluster = parked();
    let standing = cluster.status(1).standing;
    cluster.restart(3);
    cluster.read(3, 7, false);
    cluster.tick(1);
    assert_eq!(cluster.answered(), [7]);
    assert_eq!(cluster.status(1).standing, standing);
}

#[test]
fn replicas_that_open_after_the_first_campaign_vote_and_follow_at_once_unless_they_are_very_late() {
    for (late_ticks, role) in [(0, Role::Leader), (10, Role::Candidate)] {
        let mut cluster = Cluster::unopened(3, 3, config);
        cluster.open(1);
        cluster.give(1, Input::Campaign { group: G });
        cluster.settle();
        (0..late_ticks).for_each(|_| cluster.give(2, Input::Tick));
        cluster.open(2);
        cluster.settle();
        assert_eq!(cluster.status(1).standing.role, role);
        cluster.open(3);
        cluster.settle();
        assert_eq!([1, 3].map(|node| cluster.applied(node)), [Index(1); 2]);
    }
}
