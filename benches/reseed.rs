//! Measures how reseeding a follower of a large machine affects clients: puts of 256 bytes at a steady rate
//! to a kv machine with many values of 1 KiB on three nodes, alternately in normal operation and while a
//! follower is reseeded.
//!
//! The nodes are separate processes, and share this computer with the load generator. Each put starts when it
//! is due, even if earlier ones are still in flight, and its latency counts from that time.
//!
//!     cargo bench --profile release --bench reseed -- [VALUES] [PUTS_PER_SECOND] [SECONDS]
//!
//! By default a million, a thousand, and a minute of normal operation before each reseeding.

#[path = "process/mod.rs"]
mod process;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use process::{Cluster, apply, fill, numbers, random_bytes};
use statehouse::client::Client;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;

/// The size of the machine's initial values.
const VALUE_BYTES: usize = 1 << 10;
/// The size of the values in measured puts.
const PUT_BYTES: usize = 256;
const UNDER_WAY: u64 = 200;
/// How many times a follower is reseeded.
const ROUNDS: u32 = 3;
/// How long puts are measured before each reseeding, in seconds, unless told otherwise. At least as long as
/// the reseeding takes, so that both measurements contain flushes and compactions.
const USUAL_S: u64 = 60;
/// Time for background work after filling the machine or after the previous reseeding.
const SETTLING: Duration = Duration::from_secs(20);
const CONNECTIONS: usize = 8;

fn put(number: u64, value_bytes: usize) -> Bytes {
    let value = random_bytes(&number.to_le_bytes(), value_bytes);
    PutRequest::new(format!("key{number:08}"), value).to_envelope().into()
}

/// Puts at a steady rate until `during` completes. Prints the latencies, and returns the result of `during`.
async fn measure<T>(
    label: &str,
    cluster: &Cluster,
    (values, rate): (u64, u64),
    during: impl Future<Output = T>,
) -> T {
    let (stop, begun) = (AtomicBool::new(false), Instant::now());
    let until = async {
        let result = during.await;
        stop.store(true, Ordering::Release);
        (result, begun.elapsed())
    };
    let (took_us, (result, time)) = tokio::join!(load(cluster, values, rate, &stop), until);
    report(label, time, took_us);
    result
}

/// Puts at a steady rate until `stop` is set. Returns the latency of each put, in microseconds.
async fn load(cluster: &Cluster, values: u64, rate: u64, stop: &AtomicBool) -> Vec<u32> {
    let clients: Vec<Client> = (0..CONNECTIONS).map(|_| cluster.nodes[0].client()).collect();
    let (begun, mut tasks) = (Instant::now(), Vec::new());
    for number in 0.. {
        let due = begun + Duration::from_nanos(1_000_000_000 / rate * number);
        tokio::time::sleep_until(due.into()).await;
        if stop.load(Ordering::Acquire) {
            break;
        }
        let client = clients[number as usize % clients.len()].clone();
        tasks.push(tokio::spawn(async move {
            let spread = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % values;
            apply(&client, "kv", put(spread, PUT_BYTES)).await;
            due.elapsed().as_micros() as u32
        }));
    }
    futures_util::future::try_join_all(tasks).await.expect("a put does not panic")
}

fn report(label: &str, time: Duration, mut took_us: Vec<u32>) {
    took_us.sort_unstable();
    let at = |share: f64| f64::from(took_us[(share * (took_us.len() - 1) as f64) as usize]) / 1_000.0;
    println!(
        "{label:<12} {:>7.0} puts/s   p50 {:>7.2} ms   p99 {:>8.2} ms   p99.9 {:>8.2} ms   slowest {:>8.2} \
         ms",
        took_us.len() as f64 / time.as_secs_f64(),
        at(0.5),
        at(0.99),
        at(0.999),
        at(1.0),
    );
}

fn memory(cluster: &Cluster) -> Vec<u64> {
    cluster.nodes.iter().map(|node| node.memory_bytes() >> 20).collect()
}

/// Reseeds the third node's replica. Returns the peak memory of each node during that time, in MiB.
async fn reseed(cluster: &Cluster) -> Vec<u64> {
    let client = cluster.nodes[0].client();
    let reseeding = tokio::spawn(async move { client.reseed_machine("kv", "bench-3").await });
    let mut most = memory(cluster);
    while !reseeding.is_finished() {
        most = most.into_iter().zip(memory(cluster)).map(|(most, now)| most.max(now)).collect();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    reseeding.await.expect("the task does not panic").expect("the replica is reseeded");
    most
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let [values, rate, usual_s] = numbers([1_000_000, 1_000, USUAL_S]);
    let usual = Duration::from_secs(usual_s);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cluster = Cluster::start(directory.path()).await;
    let begun = Instant::now();
    fill(&cluster.nodes[0].client(), 0..values, UNDER_WAY, |number| put(number, VALUE_BYTES)).await;
    println!("{values} values of {VALUE_BYTES} bytes in {:.0} s", begun.elapsed().as_secs_f64());
    for round in 1..=ROUNDS {
        println!("round {round}");
        measure("settling", &cluster, (values, rate), tokio::time::sleep(SETTLING)).await;
        measure("usual", &cluster, (values, rate), tokio::time::sleep(usual)).await;
        println!("memory of the leader, a follower and the one to be reseeded: {:?} MiB", memory(&cluster));
        let begun = Instant::now();
        let most = measure("meanwhile", &cluster, (values, rate), reseed(&cluster)).await;
        println!("reseeded in {:.1} s; at most {most:?} MiB", begun.elapsed().as_secs_f64());
    }
}
