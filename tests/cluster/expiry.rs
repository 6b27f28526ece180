//! Expiry of keys in a cluster: a key that has expired for one reader has expired for all later readers, on
//! any node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use statehouse::Node;
use statehouse::kv::Call;
use statehouse::kv::messages::{PutRequest, RangeRequest};
use statehouse::node::types::Consistency;

use super::three_with_kv;
use crate::harness::in_process::put;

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

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_has_ended_at_one_node_does_not_come_back_at_another() {
    let cluster = three_with_kv().await;
    for number in 0..KEYS {
        let key = format!("t/{number}").into_bytes();
        // The keys expire one by one, a few milliseconds apart.
        let put = PutRequest { key, ttl_ms: Some(2_000 + 5 * number), ..PutRequest::default() };
        cluster.node((number % 3) as usize).apply("kv", put.to_envelope().into()).await.unwrap();
    }
    let ended = Arc::new(AtomicBool::new(false));
    let loads = [0, 1].map(|at| load(cluster.node(at).clone(), ended.clone()));
    let (mut least, mut seen, mut reads) = (KEYS as i64, 0, 0);
    let all_gone = async {
        while least > 0 {
            for node in cluster.nodes() {
                let living = living(node).await;
                assert!(living <= least, "{living} keys on node {}, after a read of {least}", node.id());
                seen += u64::from(living < least);
                reads += 1;
                least = living;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), all_gone).await.expect("all keys expire in time");
    assert!(seen > 20, "only {seen} of {reads} reads saw keys expire: too few for a meaningful test");
    ended.store(true, Ordering::Relaxed);
    for load in loads {
        load.await.unwrap();
    }
    cluster.shutdown().await;
}
