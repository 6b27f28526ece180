//! Clusters of several nodes in one process, over real sockets and real disks.

mod compilation;
mod divergence;
mod exhaustion;
mod expiry;
mod explanations;
#[path = "../harness/mod.rs"]
mod harness;
mod old_copy;
mod reseeding;
mod sessions;
mod settings;
mod shims;
mod shutdown;
mod snapshots;
mod ties;
mod upgrades;
mod watches;

use std::time::Duration;

use bytes::Bytes;
use harness::in_process::{Cluster, get, put, serves};
use harness::wait::Wait;
use statehouse::error::Error;
use statehouse::id::Index;
use statehouse::messages::{Consistency, NodeReport, ReplicaLog};
use statehouse::node::Node;
use statehouse::node::config::NodeConfig;

const WAIT: Wait = Wait::up_to(Duration::from_secs(60));

/// Starts three nodes, each with a replica of the machine `kv`.
async fn three_with_kv() -> Cluster {
    let cluster = Cluster::of(3).await;
    cluster.create_kv("kv", 3).await;
    cluster
}

fn flush_often(config: &mut NodeConfig) {
    config.flush_bytes = 64 << 10;
    config.log_keep_entries = 20;
}

/// Writes so much to `kv` that nodes with [`flush_often`] truncate what their logs had before.
async fn outgrow_the_log(node: &Node) {
    let value = "x".repeat(1_000);
    for round in 0..60 {
        let key = |number| format!("k{}", round * 250 + number);
        let is_applied = async || {
            let puts = (0..250).map(|number| node.apply("kv", put(&key(number), &value)));
            match futures_util::future::try_join_all(puts).await {
                Ok(_) => true,
                // A busy computer can cause an election.
                Err(Error::Unknown(_) | Error::Unavailable(_)) => false,
                Err(why) => panic!("{why}"),
            }
        };
        WAIT.until_async("a round of puts is applied", is_applied).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_answer_alike_and_any_takes_any_request() {
    let cluster = three_with_kv().await;
    for (number, node) in cluster.nodes().enumerate() {
        let key = format!("k{number}");
        let applied = node.apply("kv", put(&key, "v")).await.unwrap();
        for reader in cluster.nodes() {
            let local = Consistency::Local { min_index: applied.index };
            assert_eq!(get(reader, "kv", &key, local).await.as_deref(), Some("v"));
            assert_eq!(get(reader, "kv", &key, Consistency::Linearizable).await.as_deref(), Some("v"));
        }
    }
    cluster.assert_lockstep("kv").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_grows_to_three_replicas_as_nodes_join() {
    let mut cluster = Cluster::of(1).await;
    cluster.create_kv("kv", 3).await;
    for number in 0..100 {
        cluster.node(0).apply("kv", put(&format!("k{number}"), "v")).await.unwrap();
    }
    cluster.join().await;
    cluster.join().await;
    cluster.wait("kv has three replicas", |node| serves(node, "kv")).await;
    cluster.assert_lockstep("kv").await;
    let local = Consistency::Local { min_index: Index(0) };
    assert_eq!(get(cluster.node(2), "kv", "k99", local).await.as_deref(), Some("v"));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_reports_the_status_of_all_nodes_and_replicas() {
    let mut cluster = three_with_kv().await;
    let applied = cluster.node(0).apply("kv", put("k", "v")).await.unwrap();
    cluster.assert_lockstep("kv").await;
    for node in cluster.nodes() {
        let reports: Vec<_> = node.survey().await.into_iter().map(|node| node.report.unwrap()).collect();
        assert_eq!(reports.len(), 3);
        assert!(reports.iter().all(|report| report.groups == 2 && report.halted == 0), "{reports:?}");
        // The groups of the catalog and of the machine have one leader each, which reports both followers.
        assert_eq!(reports.iter().map(|report| report.leading).sum::<u64>(), 2, "{reports:?}");
        let known = |report: &NodeReport| report.leading == 0 || report.behind.len() == 2;
        assert!(reports.iter().all(known), "{reports:?}");
        let has_log = |report: &NodeReport| report.disk.is_some_and(|disk| disk.log_bytes > 0);
        assert!(reports.iter().all(has_log), "{reports:?}");
        // The Raft engine learns the applied index a moment after clients get their responses.
        let mut logs: Vec<ReplicaLog> = Vec::new();
        let all_report = async || {
            let replicas = node.replicas("kv").await.unwrap();
            logs = replicas.into_iter().map(|replica| replica.log.unwrap()).collect();
            logs.iter().all(|log| log.applied >= applied.index.0)
        };
        WAIT.until_async("every replica reports the index", all_report).await;
        assert_eq!(logs.iter().filter(|log| log.role == "leader").count(), 1, "{logs:?}");
        assert!(logs.iter().all(|log| log.last >= log.applied), "{logs:?}");
    }
    cluster.stop(2).await;
    cluster.node(0).apply("kv", put("k", "w")).await.unwrap();
    let silent: Vec<_> = cluster.node(0).survey().await.into_iter().filter(|n| n.report.is_err()).collect();
    assert_eq!(silent.iter().map(|node| node.member.name.as_str()).collect::<Vec<_>>(), ["n3"]);
    let replicas = cluster.node(1).replicas("kv").await.unwrap();
    assert_eq!(replicas.iter().filter(|replica| replica.log.is_err()).count(), 1, "{replicas:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_of_one_replica_is_used_from_every_node() {
    let cluster = Cluster::of(3).await;
    cluster.create_kv("one", 1).await;
    for (number, node) in cluster.nodes().enumerate() {
        node.apply("one", put(&format!("k{number}"), "v")).await.unwrap();
    }
    for node in cluster.nodes() {
        assert_eq!(get(node, "one", "k2", Consistency::Linearizable).await.as_deref(), Some("v"));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_go_on_and_the_third_catches_up() {
    let mut cluster = three_with_kv().await;
    cluster.node(0).apply("kv", put("before", "1")).await.unwrap();
    for stopped in [2, 0] {
        cluster.stop(stopped).await;
        let others: Vec<usize> = (0..3).filter(|number| *number != stopped).collect();
        for number in &others {
            cluster.node(*number).apply("kv", put(&format!("{stopped}-{number}"), "v")).await.unwrap();
        }
        cluster.start(stopped).await;
        for number in others {
            let key = format!("{stopped}-{number}");
            let value = get(cluster.node(stopped), "kv", &key, Consistency::Linearizable).await;
            assert_eq!(value.as_deref(), Some("v"));
        }
    }
    cluster.assert_lockstep("kv").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_learns_of_its_removal_and_its_replicas_move() {
    let mut cluster = Cluster::of(4).await;
    cluster.create_kv("kv", 3).await;
    let applied = cluster.node(0).apply("kv", put("a", "1")).await.unwrap();
    let machine = cluster.node(0).machine("kv").unwrap();
    let members = cluster.node(0).members();
    let leaving = (0..4).find(|number| {
        let name = format!("n{}", number + 1);
        members.iter().any(|member| member.name == name && machine.replicas.contains(&member.node))
    });
    let leaving = leaving.expect("three of four nodes have a replica");
    let stays = (leaving + 1) % 4;
    cluster.node(stays).remove_member(&format!("n{}", leaving + 1)).await.unwrap();
    let failure = tokio::time::timeout(Duration::from_secs(30), cluster.node(leaving).failed()).await;
    assert!(failure.expect("the node fails").to_string().contains("removed"), "the error gives no reason");
    cluster.stop(leaving).await;
    cluster.wait("the remaining nodes have the replicas", |node| serves(node, "kv")).await;
    assert_eq!(cluster.node(stays).members().len(), 3);
    cluster.assert_lockstep("kv").await;
    let local = Consistency::Local { min_index: applied.index };
    for node in cluster.nodes() {
        assert_eq!(get(node, "kv", "a", local).await.as_deref(), Some("1"));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_behind_the_log_gets_a_snapshot() {
    let mut cluster = Cluster::with(3, flush_often).await;
    cluster.create_kv("kv", 3).await;
    cluster.node(0).apply("kv", put("first", "1")).await.unwrap();
    cluster.stop(2).await;
    outgrow_the_log(cluster.node(0)).await;
    cluster.start(2).await;
    cluster.assert_lockstep("kv").await;
    assert_eq!(get(cluster.node(2), "kv", "first", Consistency::Linearizable).await.as_deref(), Some("1"));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_of_large_commands_is_cut_by_its_bytes() {
    let cluster = Cluster::with(3, |config| {
        config.flush_bytes = 1 << 20;
        config.flush_interval_ms = 200;
        config.log_keep_bytes = 2 << 20;
    })
    .await;
    cluster.create_kv("kv", 3).await;
    let value = "x".repeat(200_000);
    let mut large = Vec::new();
    for number in 0..60 {
        large.push(cluster.node(number % 3).apply("kv", put("large", &value)).await.unwrap().index.0);
    }
    // `log_keep_bytes` has room for ten commands. The host's own entries, such as hashes, lie between them.
    let newest_to_go = large[large.len() - 11];
    let cut = async |node: &Node| {
        let replicas = node.replicas("kv").await.unwrap();
        replicas.iter().all(|replica| replica.log.as_ref().is_ok_and(|log| log.start >= newest_to_go))
    };
    for _ in 0..600 {
        if cut(cluster.node(0)).await {
            return cluster.shutdown().await;
        }
        // Followers truncate their logs when they flush, and they flush only after writes.
        cluster.node(0).apply("kv", put("small", "1")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("the log is not truncated: {:?}", cluster.node(0).replicas("kv").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_in_use_and_other_clusters_are_refused() {
    let cluster = Cluster::of(2).await;
    let taken = cluster.try_join("n1").await.expect_err("the name is taken");
    assert!(taken.contains("\"n1\""), "{taken}");
    let unknown = cluster.node(0).remove_member("n9").await.unwrap_err().to_string();
    assert!(unknown.contains("n9") && unknown.contains("n1, n2"), "{unknown}");
    let absent = cluster.node(1).apply("absent", Bytes::new()).await.unwrap_err().to_string();
    assert!(absent.contains("\"absent\""), "{absent}");
    cluster.shutdown().await;
}
