//! Tests of zones, moves, leftovers and the number of replicas.

use super::*;
use crate::id::ClusterVersion;
use crate::raft::plan::Goal;

impl Bench {
    /// A cluster of the first version with zones, with a node for each letter in the zone of that name.
    fn in_zones(zones: &str) -> Bench {
        let mut bench = Bench::of_nodes(zones.len() as u64);
        bench.change(Change::RaiseVersion(ClusterVersion::BALANCING.0));
        for (node, zone) in (1..).zip(zones.chars()) {
            bench.balance(BalanceChange::Node(NodeUpdate { node, zone: Some(zone.into()), is_lost: None }));
        }
        bench
    }

    fn balance(&mut self, change: BalanceChange) {
        let outcome = self.operation(Operation::command(change.command()));
        assert!(matches!(outcome, Outcome::Ok(_)), "{outcome:?}");
    }

    /// Creates the machine `m` in group 1.
    fn create_ready(&mut self, replicas: u32) {
        self.create("m", replicas);
        self.change(Change::MachineReady(1));
    }

    fn begin_move(&mut self, from: u64, to: u64) {
        let wanted = ReplicaMove { group: 1, from, to, reason: MoveReason::Count as i32 };
        self.balance(BalanceChange::Move(ReplicaMoves(vec![wanted])));
    }

    fn replica_on(&self, node: u64) -> u64 {
        self.copy.machines["m"].replica_on(NodeId(node)).unwrap().0
    }
}

#[test]
fn balancing_needs_its_version() {
    let command = Operation::command(BalanceChange::Continue(()).command());
    assert_refused(Bench::of_nodes(1).operation(command), RefusalCode::Malformed);
}

#[test]
fn new_replicas_and_the_votes_go_to_different_zones_and_not_to_lost_nodes() {
    let mut bench = Bench::in_zones("aaabc");
    assert_eq!([1, 2, 3, 4, 5].map(|node| bench.node(node).voter), [true, false, false, true, true]);
    bench.balance(BalanceChange::Node(NodeUpdate { node: 1, zone: None, is_lost: Some(true) }));
    assert_eq!([1, 2, 3].map(|node| bench.node(node).voter), [false, true, false]);
    bench.create("m", 3);
    assert_eq!(bench.places("m"), [(2, false), (4, false), (5, false)]);
}

#[test]
fn a_node_gets_no_new_replica_before_it_has_deleted_its_former_one() {
    let mut bench = Bench::in_zones("abcd");
    bench.create_ready(3);
    let replica = bench.replica_on(1);
    bench.begin_move(1, 4);
    bench.begin_move(2, 1);
    assert_eq!(bench.places("m"), [(1, true), (2, false), (3, false), (4, false)], "one move at a time");
    bench.gone(1, replica);
    bench.begin_move(2, 1);
    bench.change(Change::RemoveNode(4));
    assert_eq!(bench.places("m"), [(2, false), (3, false), (4, true)]);
    let deleted = |replica| BalanceChange::Deleted(DeletedReplicas(vec![ReplicaGone { group: 1, replica }]));
    bench.balance(deleted(replica + 1));
    assert_eq!(bench.places("m").len(), 3);
    bench.balance(deleted(replica));
    assert_eq!(bench.places("m"), [(2, false), (3, false), (4, true), (1, false)]);
    assert_ne!(bench.replica_on(1), replica);
    bench.gone(1, bench.replica_on(4));
    assert!(bench.copy.placements.is_empty());
}

#[test]
fn a_replica_stays_if_its_successor_is_lost_or_removed() {
    for is_lost in [false, true] {
        let mut bench = Bench::in_zones("abcd");
        bench.create_ready(3);
        let replica = bench.replica_on(1);
        bench.begin_move(1, 4);
        if is_lost {
            bench.balance(BalanceChange::Node(NodeUpdate { node: 4, zone: None, is_lost: Some(true) }));
            bench.begin_move(4, 1);
        } else {
            bench.change(Change::RemoveNode(4));
        }
        bench.gone(1, replica);
        assert_eq!(bench.places("m"), [(1, false), (2, false), (3, false), (4, true)]);
    }
}

#[test]
fn fewer_replicas_spare_the_pinned_one_and_end_in_different_zones() {
    let mut bench = Bench::in_zones("aabbc");
    bench.create_ready(5);
    bench.balance(BalanceChange::Pin(LeaderPin { group: 1, node: 2 }));
    bench.balance(BalanceChange::Replicas(ReplicaCount { group: 1, replicas: 3, silent: vec![3] }));
    let mut leaving = Vec::from_iter(bench.places("m").into_iter().filter(|(_, is_leaving)| *is_leaving));
    leaving.sort_unstable();
    assert_eq!(leaving, [(1, true), (3, true)]);
    bench.change(Change::RemoveMachine(1));
    bench.create("m", 1);
    assert!(bench.copy.placements.is_empty());
}

#[test]
fn a_late_report_does_not_delete_a_replica_that_has_returned_since() {
    let mut bench = Bench::in_zones("abcde");
    bench.create_ready(3);
    let replica = bench.replica_on(1);
    let departed = |reversals| BalanceChange::Departed(Departure { group: 1, replica, reversals });
    assert_refused(bench.operation(Operation::command(departed(0).command())), RefusalCode::Malformed);
    bench.change(Change::RaiseVersion(ClusterVersion::SAFE_MOVES.0));
    bench.begin_move(1, 4);
    bench.change(Change::RemoveNode(4));
    bench.gone(1, bench.replica_on(4));
    bench.begin_move(1, 5);
    bench.balance(departed(0));
    assert_eq!(bench.places("m"), [(1, true), (2, false), (3, false), (5, false)]);
    bench.balance(departed(bench.copy.reversals(GroupId(1))));
    assert_eq!(bench.places("m"), [(2, false), (3, false), (5, false)]);
}

#[test]
fn no_zone_has_a_second_vote_while_nodes_join_and_leave() {
    let mut bench = Bench::in_zones("abc");
    bench.change(Change::RaiseVersion(ClusterVersion::SAFE_MOVES.0));
    let voters = |bench: &Bench| {
        let wanted = bench.copy.wanted(GroupId::CATALOG).unwrap().into_iter();
        String::from_iter(wanted.filter(|it| it.goal == Goal::Voter).map(|it| it.zone.unwrap_or("-".into())))
    };
    let zone =
        |node, zone: &str| BalanceChange::Node(NodeUpdate { node, zone: Some(zone.into()), is_lost: None });
    bench.create_ready(3);
    bench.add_node(4);
    bench.add_node(5);
    assert_eq!(voters(&bench), "abc");
    bench.balance(zone(4, "a"));
    assert_eq!(voters(&bench), "abc");
    bench.change(Change::RemoveNode(1));
    assert_eq!(voters(&bench), "bca");
    bench.balance(zone(5, ""));
    assert_eq!(voters(&bench), "bca-");
}

#[test]
fn a_repeated_command_changes_nothing() {
    let mut bench = Bench::in_zones("abcde");
    bench.change(Change::RaiseVersion(ClusterVersion::SAFE_MOVES.0));
    bench.create_ready(3);
    let count = |replicas| BalanceChange::Replicas(ReplicaCount { group: 1, replicas, silent: Vec::new() });
    for command in [
        BalanceChange::Move(ReplicaMoves(vec![ReplicaMove { group: 1, from: 1, to: 4, reason: 0 }]))
            .command(),
        count(5).command(),
        count(2).command(),
        BalanceChange::Pin(LeaderPin { group: 1, node: 2 }).command(),
        BalanceChange::Configure(BalanceSettings { paused: Some(true), ..BalanceSettings::default() })
            .command(),
        Change::RemoveNode(2).command(),
        Change::PromoteNode(5).command(),
    ] {
        let [first, second] = [command.clone(), command].map(|command| {
            assert!(matches!(bench.operation(Operation::command(command)), Outcome::Ok(_)));
            bench.copy.clone()
        });
        assert_eq!(first, second);
    }
}

#[test]
fn a_full_cluster_names_its_limit() {
    assert_eq!(check_room(MACHINES_MAX - 1), Ok(()));
    assert!(check_room(MACHINES_MAX).unwrap_err().contains("the limit is 200000"));
}
