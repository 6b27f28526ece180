//! Syncs that take longer than an election timeout, on all nodes.

use super::*;

/// Lets each disk make so many syncs. A write waits for the one in progress, and then for its own.
fn run(cluster: &mut Cluster, sync_ticks: u64, syncs: u64, mut each_tick: impl FnMut(&mut Cluster, u64)) {
    let mut syncing = Vec::new();
    for tick in 0..syncs * sync_ticks {
        cluster.now.monotonic_ms += 100;
        for node in 1..=cluster.members.len() as u64 {
            if (tick + 4 * node).is_multiple_of(sync_ticks) {
                for (_, number) in syncing.extract_if(.., |write: &mut (u64, u64)| write.0 == node) {
                    cluster.give(node, Input::Persisted { group: G, number });
                }
                syncing
                    .extend(cluster.unsynced.get_or_insert_default().extract_if(.., |write| write.0 == node));
            }
            cluster.give(node, Input::Tick);
        }
        each_tick(cluster, tick);
        cluster.settle();
    }
}

fn slow_cluster(size: u64) -> Cluster {
    let awake = |node| MultiRaftConfig { sleep_after_ticks: 0, ..config(node) };
    Cluster { unsynced: Some(Vec::new()), ..Cluster::with(size, size, awake) }
}

#[test]
fn a_busy_leader_keeps_its_term() {
    let mut cluster = slow_cluster(3);
    let before = cluster.status(1);
    run(&mut cluster, 30, 10, |cluster, tick| {
        let operation = Operation::command("x".into());
        cluster.give(
            1,
            Input::Propose { group: G, id: ProposalId(tick), operation, bytes: 1, is_private: false },
        );
    });
    assert_eq!(cluster.status(1).standing, before.standing);
    assert!(cluster.status(1).applied > before.applied);
}

/// Found by the test of the whole system, with seed 197103: a machine had no leader for five minutes.
#[test]
fn an_election_ends() {
    for (size, sync_ticks) in [(3, 11), (3, 30), (5, 11), (5, 30)] {
        let mut cluster = slow_cluster(size);
        cluster.down.insert(1);
        run(&mut cluster, sync_ticks, 20, |_, _| {});
        assert!((2..=size).any(|node| cluster.status(node).serving), "{size} nodes, {sync_ticks} ticks");
    }
}
