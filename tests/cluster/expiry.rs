//! Expiry of keys in a cluster: a key that has expired for one reader has expired for all later readers, on
//! any node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use statehouse::kv::Call;
use statehouse::kv::messages::{PutRequest, RangeRequest, TxnRequest};
use statehouse::messages::Consistency;
use statehouse::{Node, Outcome};

use super::three_with_kv;
use crate::harness::in_process::{Cluster, put};
use crate::harness::wait::SOON;

const KEYS: u64 = 300;

async fn living(node: &Node) -> i64 {
    let (key, range_end) = (b"t/".to_vec(), b"t0".to_vec());
    let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let answered = node.query("kv", all.to_envelope().into(), Consistency::Linearizable).await.unwrap();
    RangeRequest::answer(&answered.outcome.unwrap()).unwrap().count
}

/// Writes small and large batches, so that the replicas' delays in applying them vary.
fn load(node: Node, ended: Arc<AtomicBool>) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move {
        for number in 0.. {
            if ended.load(Ordering::Relaxed) {
                break;
            }
            let value = "x".repeat(if number % 5 == 0 { 400_000 } else { 10 });
            node.apply("kv", put("load", &value)).await.unwrap();
        }
    })
}

/// Lets keys expire `apart_ms` after each other, and reads at all nodes in turn. Returns how many reads
/// found fewer keys than the read before.
async fn read_while_keys_expire(cluster: &Cluster, apart_ms: u64) -> u64 {
    for (first, node) in (0..).zip(cluster.nodes()) {
        let puts = (first..KEYS).step_by(3).map(|number| {
            let key = format!("t/{number}").into_bytes();
            PutRequest { key, ttl_ms: Some(1_000 + apart_ms * number), ..PutRequest::default() }.into()
        });
        let applied = node.apply("kv", TxnRequest::default().then(puts).to_envelope().into()).await.unwrap();
        assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}");
    }
    let (mut least, mut seen) = (living(cluster.node(2)).await, 0);
    let are_gone = async || {
        for node in cluster.nodes() {
            let living = living(node).await;
            assert!(living <= least, "{living} keys on node {}, after a read of {least}", node.id());
            seen += u64::from(living < least);
            least = living;
        }
        least == 0
    };
    SOON.every_ms(0).until_async("all keys expire", are_gone).await;
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_has_ended_at_one_node_does_not_come_back_at_another() {
    let cluster = three_with_kv().await;
    let ended = Arc::new(AtomicBool::new(false));
    let loads = [0, 1].map(|at| load(cluster.node(at).clone(), ended.clone()));
    // A slow computer reads less often, so it gets further and longer rounds.
    let (mut seen, mut apart_ms) = (0, 5);
    while seen <= 20 {
        assert!(apart_ms <= 320, "only {seen} reads saw keys expire, although they did so for minutes");
        seen += read_while_keys_expire(&cluster, apart_ms).await;
        apart_ms *= 2;
    }
    ended.store(true, Ordering::Relaxed);
    for load in loads {
        load.await.unwrap();
    }
    cluster.shutdown().await;
}
