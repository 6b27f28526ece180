//! Idle groups, and what wakes them.

use super::*;

/// Three voters and a learner, all asleep.
fn asleep() -> Cluster {
    let mut cluster = Cluster::new(4, 3);
    cluster.change(1, &[MembershipStep::AddLearner(replica(4))]);
    cluster.propose(1, 2);
    cluster.tick(SLEEP_AFTER as u64 + 10);
    for node in 1..=4 {
        assert!(!cluster.status(node).awake, "node {node}");
    }
    cluster.sent.clear();
    cluster
}

#[test]
fn a_group_with_nothing_to_do_says_nothing_until_a_command_wakes_it() {
    let mut cluster = asleep();
    cluster.tick(200);
    assert_eq!(cluster.sent, []);
    assert_eq!(cluster.status(1).standing.role, Role::Leader);
    let before = cluster.applied(1);
    cluster.propose(1, 3);
    assert_eq!(cluster.applied(1), before.next(), "at once");
    cluster.tick(3);
    assert!((1..=4).all(|node| cluster.applied(node) == before.next() && cluster.status(node).awake));
    let term = cluster.status(1).standing.term;
    cluster.tick(15);
    assert_eq!(cluster.status(1).standing.term, term, "nobody doubted the leader");
    assert_eq!(cluster.status(1).standing.role, Role::Leader);
    cluster.tick(SLEEP_AFTER as u64);
    assert!((1..=4).all(|node| !cluster.status(node).awake), "and asleep again");
}

#[test]
fn on_a_crowded_node_a_group_sleeps_one_tick_after_each_command() {
    let mut cluster = Cluster::with(3, 3, |node| MultiRaftConfig { crowded_groups: 0, ..config(node) });
    let term = cluster.status(1).standing.term;
    for id in 1..=30 {
        let before = cluster.applied(1);
        cluster.propose(1, id);
        assert!(cluster.status(1).awake);
        cluster.tick(2);
        assert!((1..=3).all(|node| cluster.applied(node) == before.next() && !cluster.status(node).awake));
    }
    assert_eq!(cluster.status(1).standing.term, term, "nobody doubted the leader");
    cluster.down.insert(1);
    (2..=3).for_each(|node| cluster.give(node, Input::NodeSilent(NodeId(1))));
    cluster.tick(60);
    assert!((2..=3).any(|node| cluster.status(node).standing.role == Role::Leader));
}

#[test]
fn a_read_on_any_replica_wakes_the_group() {
    for node in 1..=4 {
        let mut cluster = asleep();
        cluster.read(node, 1, false);
        cluster.settle();
        let [ReadReady { point: Ok(point), .. }] = &cluster.reads[..] else {
            panic!("node {node}: {:?}", cluster.reads)
        };
        assert_eq!(point.index, cluster.applied(1), "node {node}");
    }
}

/// Seed 72 of the system test: a node whose replica of the catalog is a learner never became ready.
#[test]
fn a_restarted_learner_finds_its_sleeping_leader() {
    let mut cluster = asleep();
    let term = cluster.status(1).standing.term;
    cluster.restart(4);
    cluster.read(4, 1, false);
    cluster.tick(5);
    assert_eq!(cluster.answered(), [1]);
    cluster.tick(SLEEP_AFTER as u64 + 10);
    assert!((1..=4).all(|node| !cluster.status(node).awake && cluster.status(node).standing.term == term));
}

#[test]
fn those_asleep_choose_another_leader_when_its_node_falls_silent() {
    let mut cluster = asleep();
    cluster.down.insert(1);
    cluster.tick(100);
    assert_eq!(cluster.sent, [], "they do not notice by themselves");
    for node in 2..=4 {
        cluster.give(node, Input::NodeSilent(NodeId(9)));
        assert!(!cluster.status(node).awake, "no replica of the group is on that node");
        cluster.give(node, Input::NodeSilent(NodeId(1)));
    }
    cluster.tick(60);
    let leaders = (2..=4).filter(|&node| cluster.status(node).standing.role == Role::Leader).count();
    assert_eq!(leaders, 1);
}

#[test]
fn messages_sent_before_the_leader_fell_asleep_wake_nobody() {
    let mut cluster = asleep();
    let GroupStatus { last, standing, .. } = cluster.status(1);
    let (commit, term) = (last, standing.term);
    let at = (last, term);
    let late = [
        (PeerBody::Heartbeat { commit, context: Bytes::new() }, false),
        (PeerBody::Append { previous: at, entries: Vec::new(), commit }, false),
        (PeerBody::Append { previous: (last.next(), term), entries: Vec::new(), commit }, true),
    ];
    for (body, wakes) in late {
        cluster.said_to(4, (1, term.0), body);
        assert_eq!(cluster.status(4).awake, wakes);
    }
}

#[test]
fn a_replica_that_lags_keeps_the_group_awake() {
    let mut cluster = Cluster::new(3, 3);
    cluster.down.insert(3);
    cluster.propose(1, 1);
    cluster.tick(SLEEP_AFTER as u64 * 3);
    assert!(cluster.status(1).awake && cluster.status(2).awake);
    // A sleep message that does not match the log is ignored.
    let term = cluster.status(1).standing.term;
    for last in [Index(1), Index(99)] {
        cluster.said_to(2, (1, term.0), PeerBody::Sleep { last });
        assert!(cluster.status(2).awake, "{last}");
    }
}

#[test]
fn on_a_crowded_node_a_group_sleeps_without_an_absent_replica_which_catches_up_when_it_returns() {
    let mut cluster = Cluster::with(3, 3, |node| MultiRaftConfig { crowded_groups: 0, ..config(node) });
    cluster.tick(5);
    cluster.down.insert(3);
    cluster.propose(1, 1);
    cluster.tick(35);
    assert!(!cluster.status(1).awake && !cluster.status(2).awake);
    assert!(cluster.applied(3) < cluster.applied(1));
    // Its replica sleeps, and has noticed nothing.
    cluster.down.remove(&3);
    cluster.tick(50);
    assert_eq!(cluster.applied(3), cluster.applied(1));
    assert!((1..=3).all(|node| !cluster.status(node).awake));
}

#[test]
fn an_idle_leader_steps_down_without_its_majority_whenever_that_falls_silent() {
    let config = |node| MultiRaftConfig { sleep_after_ticks: 50, ..config(node) };
    for idle_ticks in 0..60 {
        let mut cluster = Cluster::with(2, 2, config);
        cluster.tick(idle_ticks);
        cluster.down.insert(2);
        cluster.tick(5);
        cluster.give(1, Input::NodeSilent(NodeId(2)));
        cluster.tick(60);
        assert_ne!(cluster.status(1).standing.role, Role::Leader, "after {idle_ticks} idle ticks");
    }
}
