//! Compares a new node with one that has deleted a million rows: takes a queue's first job, and fires a
//! timer.
//!
//! Both nodes run in this process, and take turns. `DELETIONS=100000` changes the number.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::{Value, json};
use statehouse::{Consistency, Digest, Node, NodeConfig, Outcome, Push};

/// The commands that are sent together.
const BATCH: u64 = 100;

const PAIRS: usize = 7;
const CALLS: u32 = 500;

/// Sets a timer for tomorrow.
const REMINDER: &str = "after 86400000 add 1";

async fn apply(node: &Node, machine: &str, command: impl ToString) -> Value {
    match node.apply(machine, command.to_string().into()).await.expect("it is applied").outcome {
        Outcome::Ok(answer) => serde_json::from_slice(&answer).unwrap_or_default(),
        other => panic!("{other:?}"),
    }
}

/// Adds a job, and completes the first one.
async fn pass_job(node: &Node) {
    apply(node, "queue", json!({ "add": { "body": "job" } })).await;
    let taken = apply(node, "queue", json!({ "take": { "visible_after_ms": 600_000 } })).await;
    apply(node, "queue", json!({ "complete": { "job": taken["job"], "receipt": taken["receipt"] } })).await;
}

/// Sets a timer that is due at once, and waits for its command.
async fn fire_timer(node: &Node) {
    let set = node.apply("courier", "after 0 add 1".into()).await.expect("it is applied");
    let fired = Consistency::Local { min_index: set.index.next() };
    node.query("courier", "count".into(), fired).await.expect("the timer fires");
}

async fn start(directory: &std::path::Path, deletions: u64) -> Node {
    let node = Node::open(NodeConfig { bootstrap: true, ..NodeConfig::new(directory, "bench") })
        .await
        .expect("it opens");
    for guest in ["queue", "courier"] {
        let path = format!("{}/guests/{guest}/{guest}.component.wasm", env!("CARGO_MANIFEST_DIR"));
        let bytes = Bytes::from(std::fs::read(path).expect("the component is committed"));
        let module = node.push_module(Push { digest: Digest::of(&bytes), label: guest.into(), bytes }).await;
        node.create_machine(guest, module.expect("a module").digest, Bytes::new()).await.expect("a machine");
    }
    for _ in 0..deletions / BATCH {
        let last =
            apply(&node, "courier", format!("times {BATCH} {REMINDER}")).await.as_u64().expect("an id");
        join_all((0..BATCH).map(|back| apply(&node, "courier", format!("cancel {}", last - back)))).await;
        join_all((0..BATCH).map(|_| pass_job(&node))).await;
    }
    node
}

async fn compare(name: &str, nodes: &[Node; 2], call: impl AsyncFn(&Node)) {
    let mut times = [const { Vec::<Duration>::new() }; 2];
    for _ in 0..PAIRS {
        for (node, times) in nodes.iter().zip(&mut times) {
            let begun = Instant::now();
            for _ in 0..CALLS {
                call(node).await;
            }
            times.push(begun.elapsed() / CALLS);
        }
    }
    let [new, aged] = times.map(|mut times| {
        times.sort_unstable();
        format!("{:.2?} ({:.2?} to {:.2?})", times[PAIRS / 2], times[0], times[PAIRS - 1])
    });
    println!("{name}: {new} on the new node, {aged} after the deletions");
}

#[tokio::main]
async fn main() {
    let deletions = std::env::var("DELETIONS").map_or(1_000_000, |count| count.parse().expect("a number"));
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let nodes = [start(directories[0].path(), 0).await, start(directories[1].path(), deletions).await];
    compare("add, take and complete a job", &nodes, pass_job).await;
    compare("set and fire a timer", &nodes, fire_timer).await;
    join_all(nodes.iter().map(Node::shutdown)).await;
}
