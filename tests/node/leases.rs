//! Many leases at once: renewals are batched into few operations, and commands are applied while many leases
//! end.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use statehouse::node::Node;

use super::guests::*;

async fn grant_many(node: &Node, count: usize, ttl_ms: u64) -> Vec<u64> {
    let granted = join_all((0..count).map(|_| node.grant_lease("kv", ttl_ms, 0))).await;
    granted.into_iter().map(Result::unwrap).collect()
}

async fn live(node: &Node) -> usize {
    let (mut count, mut after) = (0, 0);
    loop {
        let page = node.leases("kv", after, 0).await.unwrap();
        count += page.leases.len();
        match page.leases.last() {
            Some(last) if page.more => after = last.id,
            _ => return count,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_that_arrive_together_are_few_operations() {
    let (_directory, node) = node_with_kv().await;
    let leases = grant_many(&node, 1_000, 600_000).await;
    let before = replica(&node, "kv").applied;
    let renew = async |id: u64| node.renew_leases("kv", &[id, u64::MAX]).await.unwrap();
    let renewed = join_all(leases.iter().copied().map(renew)).await;
    assert!(renewed.iter().all(|ttls_ms| ttls_ms == &[600_000, 0]));
    let entries = replica(&node, "kv").applied.0 - before.0;
    assert!((1..=20).contains(&entries), "1,000 renewals took {entries} entries");

    // A single renewal waits only for the log.
    let alone = grant_many(&node, 5, 600_000).await;
    let (mut fastest, before) = (Duration::MAX, replica(&node, "kv").applied);
    for lease in &alone {
        let begun = Instant::now();
        assert_eq!(node.renew_leases("kv", &[*lease]).await.unwrap(), [600_000]);
        fastest = fastest.min(begun.elapsed());
    }
    assert_eq!(replica(&node, "kv").applied.0 - before.0, 5);
    assert!(fastest < Duration::from_secs(1), "each renewal waited for at least {fastest:?}");
    node.shutdown().await;
    let refused = node.renew_leases("kv", &leases[..1]).await;
    assert!(matches!(refused, Err(Error::Unavailable(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recently_renewed_lease_gets_its_remaining_time_without_the_log() {
    let (_directory, node) = node_with_kv().await;
    let lease = grant_many(&node, 1, 600_000).await[0];
    let before = replica(&node, "kv").applied;
    let (mut whole, mut cut) = (0, 0);
    for _ in 0..500 {
        match node.renew_leases("kv", &[lease]).await.unwrap()[..] {
            [600_000] => whole += 1,
            [left_ms] if (599_750..600_000).contains(&left_ms) => cut += 1,
            ref other => panic!("{other:?}"),
        }
    }
    let entries = replica(&node, "kv").applied.0 - before.0;
    assert_eq!(entries, whole, "renewals that return the full time are logged");
    assert!(cut > whole, "{cut} renewals without the log, {whole} through it");
    node.revoke_lease("kv", lease).await.unwrap();
    assert_eq!(node.renew_leases("kv", &[lease]).await.unwrap(), [0], "the revoked lease was renewed");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_renews_more_leases_than_an_operation_but_not_any_number() {
    let (_directory, node) = node_with_kv().await;
    let leases = grant_many(&node, 5_000, 600_000).await;
    let ttls_ms = node.renew_leases("kv", &leases).await.unwrap();
    assert_eq!((ttls_ms.len(), ttls_ms.iter().all(|&ttl_ms| ttl_ms == 600_000)), (5_000, true));
    let refused = node.renew_leases("kv", &vec![1; 100_001]).await.unwrap_err();
    assert!(matches!(&refused, Error::TooLarge(text) if text.contains("100001") && text.contains("100000")));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_that_end_together_do_so_soon_and_commands_get_in_between() {
    const COUNT: usize = 20_000;
    let (_directory, node) = node_with_kv().await;
    let leases = grant_many(&node, COUNT, 600_000).await;
    let ends = grant_many(&node, 1, 1).await[0];
    let has_ended = async || matches!(node.lease("kv", ends).await, Err(Error::NotFound(_)));
    WAIT.until_async("a lease of a millisecond ends", has_ended).await;
    assert_eq!(live(&node).await, COUNT);

    // As many leases again, which end as quickly as they were granted.
    let granting = Instant::now();
    grant_many(&node, COUNT, 4_000).await;
    // Ending them all takes about as long as granting them, on any computer.
    let allowance = granting.elapsed().max(Duration::from_secs(2));
    let (mut slowest, mut ended_at, mut puts) = (Duration::ZERO, None, 0);
    let begun = Instant::now();
    while ended_at.is_none() {
        let asked = Instant::now();
        must_put(&node, "k", "v").await;
        slowest = slowest.max(asked.elapsed());
        puts += 1;
        if puts % 50 == 0 && node.machine("kv").is_ok() && live(&node).await == COUNT {
            ended_at = Some(begun.elapsed());
        }
        assert!(begun.elapsed() < 30 * allowance, "{} leases are left", live(&node).await);
    }
    println!("{COUNT} leases ended after {ended_at:?}; the slowest of {puts} puts took {slowest:?}");
    assert!(slowest < allowance, "a put took {slowest:?}, and {allowance:?} are allowed");
    // None of the longer leases ended by mistake.
    let ttls_ms = node.renew_leases("kv", &leases).await.unwrap();
    assert!(ttls_ms.iter().all(|&ttl_ms| ttl_ms == 600_000));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_keys_of_a_lease_are_listed_however_many_there_are() {
    let (_directory, node) = node_with_kv().await;
    let lease = grant_many(&node, 1, 600_000).await[0];
    let put = |number: usize| PutRequest::new(format!("key/{number:04}"), "").with_lease(lease);
    let puts = join_all((0..2_345).map(|number| node.apply("kv", put(number).to_envelope().into()))).await;
    assert!(puts.iter().all(Result::is_ok));
    let shown = node.lease("kv", lease).await.unwrap();
    assert_eq!((shown.keys.len(), shown.more_keys), (1_000, true));
    let whole = node.lease_with_all_keys("kv", lease).await.unwrap();
    let expected: Vec<String> = (0..2_345).map(|number| format!("key/{number:04}")).collect();
    assert_eq!(whole.keys, expected);
    assert!(!whole.more_keys);
    assert!(matches!(node.lease_with_all_keys("kv", lease + 1).await, Err(Error::NotFound(_))));
    node.shutdown().await;
}
