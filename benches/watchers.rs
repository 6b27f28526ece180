//! Measures the delay of watch events over the network, on a cluster of three nodes on this computer: from a
//! lease's deadline to the deletion of its key, and from a write to its event, with a thousand watchers of a
//! key each.
//!
//! `cargo bench --profile release --bench watchers`
//!
//! Targets: a deletion within 500 ms of the deadline, and an event within 50 ms of sending the write, both at
//! the 99th percentile.

#[path = "process/mod.rs"]
mod process;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use process::Cluster;
use statehouse::client::Client;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use statehouse::machine::event::EventKind;
use statehouse::messages::{WatchSpec, Watched};
use statehouse::watch::KeySpan;
use tokio::sync::mpsc;

const LEASES: u64 = 600;
const WATCHERS: usize = 1_000;
/// The number of writes, and the time between two of them.
const WRITES: usize = 3_000;
const BETWEEN: Duration = Duration::from_millis(5);

/// An event's key and kind, and when a watcher received it.
type Seen = (Bytes, EventKind, Instant);

/// Watches a span, and forwards its events to `seen`.
async fn watch(client: Client, span: KeySpan, seen: mpsc::UnboundedSender<Seen>) {
    let mut watch = client.watch("kv", WatchSpec::of(span)).await.expect("the watch begins");
    tokio::spawn(async move {
        loop {
            if let Watched::Events(batch) = watch.next().await.expect("the watch continues") {
                let now = Instant::now();
                // The receiver is dropped when the bench ends.
                batch.events.into_iter().for_each(|event| drop(seen.send((event.key, event.kind, now))));
            }
        }
    });
}

fn report(label: &str, mut took: Vec<Duration>) {
    took.sort_unstable();
    println!(
        "{label}: {} seen, median {:.1?}, p99 {:.1?}, the last {:.1?}",
        took.len(),
        took[took.len() / 2],
        took[took.len() * 99 / 100],
        took[took.len() - 1]
    );
}

/// Measures the time from each lease's deadline until a watcher on each node receives the deletion of its
/// key. The leases live one to three seconds; the deadline is the earliest possible one, counted from the
/// request.
async fn ends(cluster: &Cluster) {
    let (send, mut seen) = mpsc::unbounded_channel();
    for node in &cluster.nodes {
        watch(node.client(), KeySpan::prefix("lease/").expect("short"), send.clone()).await;
    }
    let client = cluster.nodes[0].client();
    let mut due = HashMap::new();
    for number in 0..LEASES {
        let ttl = Duration::from_millis(1_000 + number * 2_000 / LEASES);
        let sent = Instant::now();
        let lease = client.grant_lease("kv", ttl, None).await.expect("granted");
        let key = format!("lease/{number}").into_bytes();
        due.insert(Bytes::from(key.clone()), sent + ttl);
        let put = PutRequest { key, lease: lease as i64, ..Default::default() };
        client.apply("kv", put.to_envelope()).await.expect("applied");
    }
    let mut took = Vec::new();
    while took.len() < due.len() * cluster.nodes.len() {
        let (key, kind, at) = seen.recv().await.expect("the watchers are running");
        if kind == EventKind::Delete {
            took.push(at.saturating_duration_since(due[&key]));
        }
    }
    report("ends of leases after their deadline, at each of three nodes", took);
}

/// Measures the time from sending a write until the watcher of its key receives it. A thousand watchers, of a
/// key each, are spread over the nodes.
async fn writes(cluster: &Cluster) {
    let (send, mut seen) = mpsc::unbounded_channel();
    let key = |number: usize| Bytes::from(format!("key/{}", number % WATCHERS));
    for number in 0..WATCHERS {
        let client = cluster.nodes[number % cluster.nodes.len()].client();
        watch(client, KeySpan::key(key(number)).expect("short"), send.clone()).await;
    }
    let sent: Arc<Mutex<HashMap<Bytes, Instant>>> = Arc::default();
    let writing = {
        let (client, sent) = (cluster.nodes[0].client(), sent.clone());
        tokio::spawn(async move {
            let begun = Instant::now();
            for number in 0..WRITES {
                tokio::time::sleep_until((begun + BETWEEN * number as u32).into()).await;
                let put = PutRequest::new(key(number), vec![b'v'; 256]);
                sent.lock().insert(key(number), Instant::now());
                client.apply("kv", put.to_envelope()).await.expect("applied");
            }
        })
    };
    let mut took = Vec::new();
    while took.len() < WRITES {
        let (key, _, at) = seen.recv().await.expect("the watchers are running");
        let sent = *sent.lock().get(&key).expect("a write is recorded before it is sent");
        took.push(at.saturating_duration_since(sent));
    }
    writing.await.expect("the writer does not panic");
    report("writes seen by the watcher of their key, 1,000 watchers at three nodes", took);
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cluster = Cluster::start(directory.path()).await;
    ends(&cluster).await;
    writes(&cluster).await;
}
