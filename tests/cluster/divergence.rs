//! A diverged replica is detected and halts. It refuses queries, also after a restart, and serves again once
//! it has the leader's state. A leader that has diverged halts instead of its followers.

use std::path::Path;

use statehouse::error::Error;
use statehouse::id::{GroupId, Index};
use statehouse::machine::view::Table;
use statehouse::messages::{Consistency, Verified};
use statehouse::node::Node;

use super::three_with_kv;
use crate::harness::damage::{change_state, damage_hash};
use crate::harness::in_process::{Cluster, get, put};
use crate::harness::wait::SOON;

/// Changes the value of the key `a` from "1" to "9" in the state of a stopped node.
pub fn damage_value(directory: &Path, group: GroupId) {
    change_state(directory, group, |view, _| {
        let row = b"ca".to_vec();
        let mut value = view.get(Table::Store, &row).unwrap().expect("the key exists");
        // In the guest's row the value is field 5, of one byte.
        let at = value.windows(3).position(|bytes| bytes == [5 << 3 | 2, 1, b'1']).expect("its value is 1");
        value[at + 2] = b'9';
        vec![(Table::Store, row, Some(value))]
    });
}

fn failure(verified: &Verified, node: &Node) -> Option<String> {
    let own = node.status().node;
    verified.replicas.iter().find(|replica| replica.node == own).unwrap().standing.clone().err()
}

/// Starts three nodes with a machine in which `a` is "1". Returns the number of a follower and the machine's
/// group as well.
pub async fn cluster_and_follower() -> (Cluster, usize, GroupId) {
    let cluster = three_with_kv().await;
    cluster.node(0).apply("kv", put("a", "1")).await.unwrap();
    cluster.assert_lockstep("kv").await;
    let group = cluster.node(0).machine("kv").unwrap().group;
    let follower = (0..3).find(|number| !cluster.leads(*number, "kv")).unwrap();
    (cluster, follower, group)
}

/// The reason why a node's replica is halted, if it is.
pub fn halted(node: &Node) -> Option<String> {
    node.machine("kv").unwrap().replica.unwrap().halted
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_differs_is_found_and_answers_nothing_until_it_is_reseeded() {
    let (mut cluster, victim, group) = cluster_and_follower().await;
    let verified = cluster.node(1).verify_machine("kv").await.unwrap();
    assert!(verified.replicas.iter().all(|replica| replica.standing.is_ok()), "{verified:?}");

    cluster.stop(victim).await;
    damage_value(cluster.directory(victim), group);
    damage_hash(cluster.directory(victim), group);
    cluster.start(victim).await;
    let other = (victim + 1) % 3;
    let verified = cluster.node(other).verify_machine("kv").await.unwrap();
    for number in 0..3 {
        let failure = failure(&verified, cluster.node(number));
        assert_eq!(failure.is_some(), number == victim, "{verified:?}");
        assert!(failure.is_none_or(|why| why.contains("lockstep")), "{verified:?}");
        let check = cluster.node(number).checks().into_iter().find(|check| check.name == "halted").unwrap();
        assert_eq!(check.fails && check.problem.contains("kv"), number == victim, "{check:?}");
    }
    assert_answers_nothing(cluster.node(victim)).await;
    // The other replicas serve, and the node of the halted one still accepts commands.
    cluster.node(victim).apply("kv", put("c", "3")).await.unwrap();
    let value = get(cluster.node(other), "kv", "c", Consistency::Linearizable).await;
    assert_eq!(value.as_deref(), Some("3"));

    // The replica is still halted after a restart, without another hash check.
    cluster.stop(victim).await;
    cluster.start(victim).await;
    assert_answers_nothing(cluster.node(victim)).await;

    let name = format!("n{}", victim + 1);
    let index = cluster.node(other).reseed_machine("kv", &name).await.unwrap();
    assert_eq!(halted(cluster.node(victim)), None);
    let local = Consistency::Local { min_index: index };
    assert_eq!(get(cluster.node(victim), "kv", "a", local).await.as_deref(), Some("1"));
    assert_eq!(get(cluster.node(victim), "kv", "c", local).await.as_deref(), Some("3"));
    cluster.assert_lockstep("kv").await;
    let verified = cluster.node(victim).verify_machine("kv").await.unwrap();
    assert!(verified.replicas.iter().all(|replica| replica.standing.is_ok()), "{verified:?}");

    cluster.stop(victim).await;
    cluster.start(victim).await;
    cluster.assert_lockstep("kv").await;
    cluster.shutdown().await;
}

/// Starts three nodes, whose leader has "9" for `a` and a wrong hash. Returns the number of that leader.
async fn with_wrong_leader() -> (Cluster, usize) {
    let (mut cluster, victim, group) = cluster_and_follower().await;
    cluster.stop(victim).await;
    damage_value(cluster.directory(victim), group);
    damage_hash(cluster.directory(victim), group);
    cluster.start(victim).await;
    let (node, name) = (cluster.node(victim), format!("n{}", victim + 1));
    let leads = async || node.transfer_leader(Some("kv"), &name).await.is_ok() && cluster.leads(victim, "kv");
    SOON.until_async("the wrong replica leads", leads).await;
    (cluster, victim)
}

/// Checks that only the former leader has halted, and that the advice of its health check repairs it.
async fn assert_only_leader_halted(cluster: Cluster, victim: usize) {
    assert_answers_nothing(cluster.node(victim)).await;
    let other = cluster.node((victim + 1) % 3);
    SOON.until_async("a command succeeds", async || other.apply("kv", put("c", "3")).await.is_ok()).await;
    for number in (0..3).filter(|number| *number != victim) {
        let value = get(cluster.node(number), "kv", "a", Consistency::Linearizable).await;
        assert_eq!(value.as_deref(), Some("1"));
    }
    let check = cluster.node(victim).checks().into_iter().find(|check| check.name == "halted").unwrap();
    assert!(check.fails && check.problem.contains("reseed"), "{check:?}");
    let min_index = other.reseed_machine("kv", &format!("n{}", victim + 1)).await.unwrap();
    let value = get(cluster.node(victim), "kv", "a", Consistency::Local { min_index }).await;
    assert_eq!(value.as_deref(), Some("1"));
    cluster.assert_lockstep("kv").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verification_halts_a_leader_that_differs_from_its_followers() {
    let (cluster, victim) = with_wrong_leader().await;
    let verified = cluster.node((victim + 1) % 3).verify_machine("kv").await.unwrap();
    for number in 0..3 {
        assert_eq!(failure(&verified, cluster.node(number)).is_some(), number == victim, "{verified:?}");
    }
    assert_only_leader_halted(cluster, victim).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_regular_check_halts_a_leader_that_differs_from_its_followers() {
    let (cluster, victim) = with_wrong_leader().await;
    // Large effects make a check due sooner.
    let value = "x".repeat(100_000);
    let has_halted = async || {
        // The commands during the halt may fail.
        let _ = cluster.node(victim).apply("kv", put("large", &value)).await;
        cluster.nodes().any(|node| halted(node).is_some())
    };
    SOON.until_async("a replica halts", has_halted).await;
    assert_only_leader_halted(cluster, victim).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reseed_does_not_copy_the_state_of_a_leader_that_differs() {
    let (cluster, victim) = with_wrong_leader().await;
    let target = (victim + 1) % 3;
    match cluster.node(target).reseed_machine("kv", &format!("n{}", target + 1)).await {
        // The target may have become the leader.
        Ok(_) | Err(Error::FailedPrecondition(_)) => assert_only_leader_halted(cluster, victim).await,
        Err(why) => panic!("{why}"),
    }
}

async fn assert_answers_nothing(node: &Node) {
    let why = halted(node);
    assert!(why.as_ref().is_some_and(|why| why.contains("lockstep")), "{why:?}");
    let request = statehouse::kv::Call::to_envelope(&statehouse::kv::messages::RangeRequest::default());
    for consistency in [Consistency::Linearizable, Consistency::Local { min_index: Index(0) }] {
        let refused = node.query("kv", request.clone().into(), consistency).await;
        assert!(refused.unwrap_err().to_string().contains("lockstep"));
    }
}
