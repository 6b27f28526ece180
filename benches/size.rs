//! Measures a node with much state: its idle memory, its restart after SIGKILL, and a put, compared with a
//! put to a node with little state.
//!
//! `cargo bench --profile release --bench size -- [KEYS] [VALUE_BYTES]`: the number of keys in the kv machine
//! and the size of their values, by default a million of 256 bytes; `655360 16384` makes 10 GiB. The disk
//! needs three times as much free space.

#[path = "process/mod.rs"]
mod process;

use std::time::{Duration, Instant};

use bytes::Bytes;
use process::{Node, median, numbers, random_bytes};
use statehouse::client::Client;
use statehouse::kv::Call;
use statehouse::kv::messages::{PutRequest, RangeRequest};
use statehouse::machine::outcome::Outcome;
use statehouse::messages::Consistency;

/// Bytes of values in flight on the stream that fills the machine.
const UNDER_WAY_BYTES: usize = 16 << 20;
/// The number of measured puts in a round, each to a new key.
const TIMED_PUTS: u64 = 20_000;
const ROUNDS: u64 = 9;
/// The number of keys on the small node before the first round.
const FEW: u64 = 10_000;
/// A node that uses less processor time than this in a second is idle.
const IDLE_CPU_US: u64 = 30_000;
/// How long a new node takes until it is idle.
const SETTLE: Duration = Duration::from_secs(5);

fn key(number: u64) -> Vec<u8> {
    format!("key{:012}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % 1_000_000_000_000).into_bytes()
}

fn put(number: u64, value_bytes: usize) -> Bytes {
    PutRequest::new(key(number), random_bytes(&number.to_be_bytes(), value_bytes)).to_envelope().into()
}

/// Puts the keys `from..to` through one stream.
async fn fill(client: &Client, from: u64, to: u64, value_bytes: usize) {
    let under_way = (UNDER_WAY_BYTES / value_bytes.max(1)).clamp(1, 1_000) as u64;
    process::fill(client, from..to, under_way, |number| put(number, value_bytes)).await;
}

/// Waits until the node has finished its background work.
async fn rest(node: &Node) {
    loop {
        let before = node.cpu_us();
        tokio::time::sleep(Duration::from_secs(1)).await;
        if node.cpu_us() - before < IDLE_CPU_US {
            return;
        }
    }
}

/// Waits until the node is idle, and puts one round of 256-byte values to new keys. Returns the node's
/// processor time for each put, in microseconds.
async fn round_us(node: &Node, first: u64) -> f64 {
    rest(node).await;
    let before = node.cpu_us();
    fill(&node.client(), first, first + TIMED_PUTS, 256).await;
    (node.cpu_us() - before) as f64 / TIMED_PUTS as f64
}

/// Measures the processor time of a put on two nodes in turn. Returns the median of each node's rounds, in
/// microseconds.
async fn compare_us(nodes: [&Node; 2], first: u64) -> [f64; 2] {
    let mut costs = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        for (node, costs) in nodes.iter().zip(&mut costs) {
            costs.push(round_us(node, first + round * TIMED_PUTS).await);
        }
    }
    costs.map(median)
}

fn mib(bytes: u64) -> u64 {
    bytes >> 20
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let [keys, value_bytes] = numbers([1_000_000, 256]);
    let value_bytes = value_bytes as usize;
    let place = tempfile::tempdir().expect("a temporary directory");
    let (small_directory, directory) = (place.path().join("small"), place.path().join("large"));

    let node = Node::start(&directory);
    tokio::time::sleep(SETTLE).await;
    println!("idle and empty: {} MiB", mib(node.memory_bytes()));
    let begun = Instant::now();
    fill(&node.client(), 0, keys, value_bytes).await;
    let seconds = begun.elapsed().as_secs_f64();
    println!(
        "{keys} keys of {value_bytes} bytes in {seconds:.1} s ({:.0}/s); memory {} MiB",
        keys as f64 / seconds,
        mib(node.memory_bytes())
    );
    let small_node = Node::start(&small_directory);
    fill(&small_node.client(), 0, FEW, 256).await;
    let [large, small] = compare_us([&node, &small_node], keys).await;
    println!(
        "a put: with {} MiB of values {large:.1} us of the node's CPU, with {} to {} MiB {small:.1} us: \
         {:.2} times",
        mib(keys * value_bytes as u64),
        mib(FEW * 256),
        mib((FEW + ROUNDS * TIMED_PUTS) * 256),
        large / small
    );
    drop(small_node);
    // Sends SIGKILL.
    drop(node);

    let begun = Instant::now();
    let node = Node::start(&directory);
    let started = begun.elapsed();
    let request = RangeRequest { key: key(keys / 2), ..Default::default() }.to_envelope();
    let read = node.client().query("kv", request, Consistency::Linearizable).await.expect("answered");
    assert!(matches!(Outcome::from(read.outcome), Outcome::Ok(answer) if answer.len() > 100));
    println!(
        "killed and started again: ready after {:.2} s, first read after {:.2} s",
        started.as_secs_f64(),
        begun.elapsed().as_secs_f64()
    );
    tokio::time::sleep(SETTLE).await;
    println!("idle after that: {} MiB", mib(node.memory_bytes()));
}
