//! Measures three nodes over the network, with synced disks: puts of 256 bytes and point reads of the kv
//! machine, as single calls and on a stream, sent to its leader. Then kills the leader, and measures the time
//! until the next put is acknowledged.
//!
//! The nodes are separate processes, and share this computer with the load generator, as in the tables that
//! they are compared with. `cargo bench --profile release --bench cluster -- [SECONDS] [WORDS]`, with the
//! arguments of `serve`.

#[path = "load/mod.rs"]
mod load;
#[path = "process/mod.rs"]
mod process;

use std::time::{Duration, Instant};

use load::Kind;
use process::Cluster;
use statehouse::client::Client;

/// Kills the leader's node, and returns the time until the next put was acknowledged.
async fn kill_the_leader(cluster: &mut Cluster) -> Duration {
    let addresses: Vec<String> = cluster.nodes[1..].iter().map(|node| node.address().to_owned()).collect();
    let client = Client::secure(&addresses, cluster.nodes[0].tls.clone()).expect("addresses");
    load::one(&client, Kind::Put, 0).await;
    let begun = Instant::now();
    drop(cluster.nodes.remove(0));
    load::one(&client, Kind::Put, 1).await;
    begun.elapsed()
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let (time, words) = load::arguments();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start(directory.path()).await;
    load::warm_up(&cluster.nodes).await;
    load::lines(&cluster.nodes, &[1, 100, 1_000], &[1, 100, 1_000], (time, words.as_deref())).await;
    if words.is_none() {
        let took = kill_the_leader(&mut cluster).await;
        println!("put after the leader was killed, at the others {:>9.2} s", took.as_secs_f64());
    }
}
