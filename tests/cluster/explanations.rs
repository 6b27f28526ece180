//! Explanations of a divergence name the index and the key where a replica diverged, also after a restart.

use std::time::Duration;

use bytes::Bytes;
use statehouse::error::Error;
use statehouse::id::Index;
use statehouse::kv::Call;
use statehouse::kv::messages::{RequestOp, TxnRequest};
use statehouse::messages::Explanation;
use statehouse::node::Node;

use super::divergence::{cluster_and_follower, damage_value, halted};
use crate::harness::damage::damage_hash;
use crate::harness::in_process::{Cluster, put};

/// Starts a cluster with a follower whose value of `a` is "9" instead of "1", and that has applied a batch
/// since. Returns the follower's number and the index of that batch as well.
async fn with_wrong_value() -> (Cluster, usize, Index) {
    let (mut cluster, victim, group) = cluster_and_follower().await;
    cluster.stop(victim).await;
    damage_value(cluster.directory(victim), group);
    cluster.start(victim).await;
    let applied = cluster.node(victim).apply("kv", put("b", "1")).await.unwrap();
    cluster.assert_lockstep("kv").await;
    (cluster, victim, applied.index)
}

/// Compares the replicas, and waits until the diverged one has stored its explanation.
async fn found_out(cluster: &Cluster, victim: usize) -> Explanation {
    cluster.node((victim + 1) % 3).verify_machine("kv").await.unwrap();
    assert!(halted(cluster.node(victim)).is_some_and(|why| why.contains("lockstep")));
    explained(cluster.node((victim + 1) % 3), victim).await
}

async fn explained(asked: &Node, victim: usize) -> Explanation {
    let name = format!("n{}", victim + 1);
    for _ in 0..500 {
        match asked.explain_machine("kv", &name).await {
            Ok(explanation) => return explanation,
            Err(Error::Unavailable(_)) => tokio::time::sleep(Duration::from_millis(20)).await,
            Err(why) => panic!("{why}"),
        }
    }
    panic!("the divergence is not explained in time")
}

/// Checks that an explanation is complete, and names these two indexes.
#[track_caller]
fn assert_diverged_between(explanation: &Explanation, agreed: Index, differed: Index) {
    assert_eq!(explanation.agreed_index(), Some(agreed), "{explanation:?}");
    assert_eq!(explanation.differed_index(), Some(differed), "{explanation:?}");
    assert_eq!(explanation.unknown, "", "{explanation:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_was_changed_behind_its_back_is_explained_with_index_and_key_also_after_a_restart() {
    let (mut cluster, victim, before) = with_wrong_value().await;
    let command = put("a", "2");
    let bytes = command.len() as u64;
    let applied = cluster.node(0).apply("kv", command).await.unwrap();
    let later = cluster.node(0).apply("kv", put("c", "3")).await.unwrap();
    assert!(later.index > applied.index);
    let explanation = found_out(&cluster, victim).await;
    assert_diverged_between(&explanation, before, applied.index);
    assert_eq!(explanation.operations[0].bytes, bytes, "{explanation:?}");
    assert_eq!((explanation.operations.len(), explanation.operations[0].kind.as_str()), (1, "command"));
    // The put adds the version that it replaced to the key's history, and thereby shows the wrong value.
    let [difference] = explanation.differences.as_slice() else {
        panic!("expected one difference: {explanation:?}")
    };
    assert_eq!(difference.what, "write");
    assert!(difference.key.as_ref().unwrap().starts_with(b"ha\0\x01"), "{explanation:?}");
    assert_eq!(difference.here.bytes, difference.leader.bytes);
    assert_ne!(difference.here.digest, difference.leader.digest);

    cluster.stop(victim).await;
    cluster.start(victim).await;
    assert_eq!(explained(cluster.node(victim), victim).await, explanation, "the explanation changed");
    cluster.node(victim).reseed_machine("kv", &format!("n{}", victim + 1)).await.unwrap();
    let nothing = cluster.node(0).explain_machine("kv", &format!("n{}", victim + 1)).await.unwrap_err();
    assert!(matches!(&nothing, Error::FailedPrecondition(text) if text.contains("not halted")), "{nothing}");
    cluster.assert_lockstep("kv").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_halt_is_explained_as_soon_as_it_can_be_seen() {
    let (cluster, victim, _) = with_wrong_value().await;
    // Buffered rows are written before the record of the halt, and so delay it.
    let puts = (0..500).map(|number| cluster.node(0).apply("kv", put(&format!("k{number}"), "v")));
    futures_util::future::try_join_all(puts).await.unwrap();
    let applied = cluster.node(0).apply("kv", put("a", "2")).await.unwrap();
    let other = cluster.node((victim + 1) % 3).clone();
    let verifying = tokio::spawn(async move { other.verify_machine("kv").await.unwrap() });
    while halted(cluster.node(victim)).is_none() && !verifying.is_finished() {
        std::thread::yield_now();
    }
    let explanation = explained(cluster.node(victim), victim).await;
    assert_eq!(explanation.differed_index(), Some(applied.index), "{explanation:?}");
    verifying.await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_answered_otherwise_is_explained_with_the_outcome() {
    let (cluster, victim, before) = with_wrong_value().await;
    let read = TxnRequest::default().then([RequestOp::get("a")]);
    // Sent at the same time, so that several share a batch.
    let reads = (0..20).map(|_| cluster.node(0).apply("kv", Bytes::from(read.to_envelope())));
    let applied = futures_util::future::join_all(reads).await;
    let first = applied.into_iter().map(|applied| applied.unwrap().index).min().unwrap();
    let explanation = found_out(&cluster, victim).await;
    assert_diverged_between(&explanation, before, first);
    assert_eq!(
        explanation.differences.len(),
        explanation.operations.len().min(20),
        "not every read has another outcome: {explanation:?}"
    );
    for (offset, difference) in explanation.differences.iter().enumerate() {
        assert_eq!(
            (difference.what.as_str(), difference.offset),
            ("outcome", Some(offset as u32)),
            "{explanation:?}"
        );
        assert_ne!(difference.here, difference.leader);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forgotten_effects_are_reported_as_unknown_and_nothing_is_made_up() {
    let (mut cluster, victim, group) = cluster_and_follower().await;
    cluster.stop(victim).await;
    damage_hash(cluster.directory(victim), group);
    cluster.start(victim).await;
    cluster.node(victim).apply("kv", put("b", "1")).await.unwrap();
    let explanation = found_out(&cluster, victim).await;
    assert!(explanation.agreed_index().is_none() && explanation.differences.is_empty(), "{explanation:?}");
    assert!(explanation.unknown.contains("no longer known"), "{explanation:?}");
    cluster.shutdown().await;
}
