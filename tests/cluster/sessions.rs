//! Sessions while replicas restart, receive snapshots and change leaders: a repeated command returns its
//! first outcome, and is applied once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use statehouse::Node;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::kv::messages::RangeRequest;
use statehouse::machine::batch::SequenceInfo;
use statehouse::messages::{Applied, Consistency};

use super::{WAIT, flush_often, outgrow_the_log, three_with_kv};
use crate::harness::in_process::{Cluster, get, put};

/// Longer than any test takes.
const LONG: Duration = Duration::from_secs(3_600);

/// The version of a key: the number of puts since it was created, or 0 if it does not exist.
async fn version(node: &Node, key: &str) -> i64 {
    let range = RangeRequest { key: key.into(), ..Default::default() }.to_envelope();
    let answered = node.query("kv", range.into(), Consistency::Linearizable).await.unwrap();
    let found = RangeRequest::answer(&answered.outcome.unwrap()).unwrap().kvs.pop();
    found.map_or(0, |kv| kv.version)
}

async fn put_numbered(node: &Node, numbered: SequenceInfo, value: &str) -> Result<Applied, Error> {
    node.apply_numbered("kv", put("numbered", value), numbered).await
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_return_the_first_outcome_after_a_snapshot_and_after_a_restart() {
    let mut cluster = Cluster::with(3, flush_often).await;
    cluster.create_kv("kv", 3).await;
    cluster.assert_lockstep("kv").await;
    let opened = cluster.node(2).open_session("kv", LONG).await.unwrap();
    assert_eq!((opened.ttl, opened.window), (LONG, 256));
    cluster.stop(2).await;
    let numbered = SequenceInfo { session: opened.session, number: 1, acknowledged: 0 };
    let first = put_numbered(cluster.node(0), numbered, "first").await.unwrap();
    outgrow_the_log(cluster.node(0)).await;
    let is_cut = async || {
        // A log is truncated after a flush, which needs writes. Their fate does not matter.
        let _ = cluster.node(0).apply("kv", put("filler", &"x".repeat(10_000))).await;
        let replicas = cluster.node(0).replicas("kv").await.unwrap();
        let logs = replicas.iter().filter_map(|replica| replica.log.as_ref().ok());
        logs.filter(|log| log.start > first.index.0).count() == 2
    };
    WAIT.until_async("both logs have dropped the command", is_cut).await;
    cluster.start(2).await;
    cluster.assert_lockstep("kv").await;
    let leads = async || {
        // Refused until the replica has caught up.
        let _ = cluster.node(2).transfer_leader(Some("kv"), "n3").await;
        cluster.leads(2, "kv")
    };
    WAIT.until_async("the third node leads", leads).await;
    assert_eq!(put_numbered(cluster.node(2), numbered, "again").await.unwrap(), first);
    for number in 0..3 {
        cluster.stop(number).await;
    }
    // A node that starts waits for the others before it serves, so all must start at the same time.
    cluster.start_all().await;
    for node in cluster.nodes() {
        assert_eq!(put_numbered(node, numbered, "again").await.unwrap(), first);
    }
    assert_eq!(version(cluster.node(1), "numbered").await, 1);
    let value = get(cluster.node(0), "kv", "numbered", Consistency::Linearizable).await;
    assert_eq!(value.as_deref(), Some("first"));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_ends_while_commands_are_under_way_applies_none_of_them_later() {
    const WRITERS: usize = 8;
    let cluster = three_with_kv().await;
    cluster.assert_lockstep("kv").await;
    let ttl = Duration::from_secs(5);
    let opened = cluster.node(0).open_session("kv", ttl).await.unwrap();
    // The writers share one sequence of numbers. No outcome is acknowledged before all commands are done.
    let numbers = Arc::new(AtomicU64::new(0));
    let writers = (0..WRITERS).map(|writer| {
        let (node, numbers, session) = (cluster.node(writer % 3).clone(), numbers.clone(), opened.session);
        tokio::spawn(async move {
            let mut done = Vec::new();
            loop {
                let number = numbers.fetch_add(1, Ordering::SeqCst) + 1;
                if number > opened.window {
                    // The window is full without an acknowledgement. From here on, earlier commands are
                    // repeated.
                    let place = SequenceInfo { session, number: number % opened.window + 1, acknowledged: 0 };
                    match put_numbered(&node, place, "again").await {
                        Ok(_) => continue,
                        Err(why) => return (done, why),
                    }
                }
                match put_numbered(&node, SequenceInfo { session, number, acknowledged: 0 }, "x").await {
                    Ok(applied) => done.push(applied.index),
                    Err(why) => return (done, why),
                }
            }
        })
    });
    let mut done = 0;
    for ended in futures_util::future::join_all(writers).await {
        let (applied, why) = ended.unwrap();
        assert!(matches!(why, Error::SessionExpired(_)), "{why:?}");
        done += applied.len() as i64;
    }
    assert!(done > 0, "the session ended before any command was applied");
    assert_eq!(version(cluster.node(1), "numbered").await, done);
    for node in cluster.nodes() {
        let place = SequenceInfo { session: opened.session, number: 1, acknowledged: 0 };
        let why = put_numbered(node, place, "late").await.unwrap_err();
        assert!(matches!(why, Error::SessionExpired(_)), "{why:?}");
    }
    assert_eq!(version(cluster.node(1), "numbered").await, done);
    cluster.shutdown().await;
}
