//! Followers without clients, which apply their entries in larger steps.

use statehouse::Node;
use tokio::task::JoinSet;

use super::harness::{Cluster, put, serves};

/// Nothing follows a burst, so its last entries are applied only because their wait has ended.
#[tokio::test(flavor = "multi_thread")]
async fn followers_without_clients_apply_the_end_of_each_burst() {
    let cluster = Cluster::of(3).await;
    cluster.create_kv("kv", 3).await;
    cluster.wait("every node serves the machine", |node| serves(node, "kv")).await;
    cluster.wait("the machine has a leader", |_| (0..3).any(|number| cluster.leads(number, "kv"))).await;
    let leader = (0..3).find(|number| cluster.leads(*number, "kv")).unwrap_or(0);
    let revision_at = |node: &Node| node.replica("kv").unwrap().expect("a replica").revision;
    for burst in 0..20 {
        let mut writers = JoinSet::new();
        for node in std::iter::repeat_n(cluster.node(leader).clone(), 8) {
            writers.spawn(async move {
                let mut last = None;
                for number in 0..30 {
                    let applied = node.apply("kv", put(&format!("k{number}"), &burst.to_string())).await;
                    last = Some(applied.unwrap().revision);
                }
                last
            });
        }
        let last = writers.join_all().await.into_iter().flatten().max().expect("puts");
        cluster.wait("every replica has applied the burst", |node| revision_at(node) >= last).await;
    }
    cluster.assert_lockstep("kv").await;
    cluster.shutdown().await;
}
