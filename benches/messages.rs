//! Measures timers and messages on three nodes with synced disks, with the guest `courier`.
//!
//! - Timers: 1,000 are due each second. The guest logs how long after its time each one was applied, by the
//!   log's clock.
//! - Messages: 100 clients send commands, in turn plain ones and ones that also send a message to a machine
//!   on another node. The cost of a message is the difference in the nodes' processor time, until all have
//!   arrived.
//! - Endless messages: the latency of a lone client of another machine, in turn without and beside two
//!   machines that message each other endlessly.
//! - Waiting timers: the processor time of idle nodes, without timers and with a million.
//!
//! `cargo bench --profile release --bench messages -- [SECONDS] [ROUNDS]`: 5 seconds and 5 rounds by default.

#[path = "process/mod.rs"]
mod process;

use std::time::{Duration, Instant};

use process::{Cluster, apply, cpu_us, numbers, report};
use statehouse::client::Client;
use statehouse::messages::Consistency;

const CLIENTS: usize = 100;
const COURIER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/courier/courier.component.wasm");

async fn create(cluster: &Cluster, name: &str, leader: &str) {
    cluster.nodes[0].run(&["machine", "create", name, "--module", COURIER, "--init", name]);
    let (client, begun) = (cluster.nodes[0].client(), Instant::now());
    while let Err(why) = client.transfer_leader(Some(name), leader).await {
        assert!(begun.elapsed() < Duration::from_secs(60), "{why}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn query(client: &Client, machine: &str, query: &'static str) -> String {
    let answer = client.query(machine, query, Consistency::Linearizable).await.expect("answered").outcome;
    String::from_utf8(answer.expect("not refused").into()).expect("text")
}

/// The 99th percentile of the timers' lateness, in milliseconds.
async fn lateness_ms(cluster: &Cluster, machine: &str, time: Duration) -> f64 {
    let (client, count) = (cluster.nodes[0].client(), time.as_millis() as usize);
    create(cluster, machine, "bench-1").await;
    apply(&client, machine, "note now").await;
    let now_ms: u64 = query(&client, machine, "log").await["now at=".len()..].parse().expect("a time");
    for first in (0..count).step_by(1_000) {
        apply(&client, machine, format!("spread 1000 1 {}", now_ms + 2_000 + first as u64)).await;
    }
    tokio::time::sleep(time + Duration::from_secs(3)).await;
    let log = query(&client, machine, "log").await;
    let mut lateness: Vec<u32> = log.lines().skip(1).map(|row| row.parse().expect("never early")).collect();
    assert_eq!(lateness.len(), count);
    lateness.sort_unstable();
    lateness[count * 99 / 100].into()
}

/// The nodes' processor time for each command, in microseconds, and the commands a second.
async fn cost(cluster: &Cluster, command: &'static str, time: Duration) -> (f64, f64) {
    let client = cluster.nodes[0].client();
    let received = async || query(&client, "receiver", "count").await.parse::<u64>().expect("a number");
    let (received_before, cpu_before_us, begun) = (received().await, cpu_us(&cluster.nodes), Instant::now());
    let repeat = async |_| {
        let mut count = 0;
        while begun.elapsed() < time {
            apply(&client, "sender", command).await;
            count += 1;
        }
        count
    };
    let count: u64 = futures_util::future::join_all((0..CLIENTS).map(repeat)).await.iter().sum();
    while command.starts_with("send") && received().await < received_before + count {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let used_us = cpu_us(&cluster.nodes) - cpu_before_us;
    (used_us as f64 / count as f64, count as f64 / begun.elapsed().as_secs_f64())
}

/// The 99th percentile of a lone client's commands, in milliseconds.
async fn latency_ms(client: &Client, time: Duration) -> f64 {
    let (begun, mut latencies) = (Instant::now(), Vec::new());
    while begun.elapsed() < time {
        let sent = Instant::now();
        apply(client, "sender", "add 1").await;
        latencies.push(sent.elapsed());
    }
    latencies.sort_unstable();
    latencies[latencies.len() * 99 / 100].as_secs_f64() * 1_000.0
}

/// Compares a machine's latency without and beside an endless exchange of messages.
async fn compare_beside_loop(cluster: &Cluster, time: Duration, rounds: u64) {
    let (client, mut pairs) = (cluster.nodes[0].client(), Vec::new());
    create(cluster, "ping", "bench-1").await;
    create(cluster, "pong", "bench-2").await;
    apply(&client, "ping", "echo pong").await;
    for _ in 0..rounds {
        cluster.nodes[0].run(&["outbox", "pause", "ping"]);
        let alone = latency_ms(&client, time).await;
        cluster.nodes[0].run(&["outbox", "resume", "ping"]);
        pairs.push((alone, latency_ms(&client, time).await));
    }
    cluster.nodes[0].run(&["outbox", "pause", "ping"]);
    assert!(query(&client, "pong", "count").await.parse::<u64>().is_ok_and(|count| count > 100));
    report("a lone client, 99th percentile, ms", pairs.iter().map(|pair| pair.0).collect());
    report("the same beside endless messages", pairs.iter().map(|pair| pair.1).collect());
}

/// The processor time of all nodes without load, in percent of a core.
async fn idle_percent(cluster: &Cluster) -> f64 {
    // Compactions end, and groups fall asleep.
    tokio::time::sleep(Duration::from_secs(20)).await;
    let before_us = cpu_us(&cluster.nodes);
    tokio::time::sleep(Duration::from_secs(10)).await;
    (cpu_us(&cluster.nodes) - before_us) as f64 / 100_000.0
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let [seconds, rounds] = numbers([5, 5]);
    let time = Duration::from_secs(seconds);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let cluster = Cluster::start(directory.path()).await;
    create(&cluster, "sender", "bench-1").await;
    create(&cluster, "receiver", "bench-2").await;
    let idle_without = idle_percent(&cluster).await;

    let mut lateness = Vec::new();
    for round in 0..rounds {
        lateness.push(lateness_ms(&cluster, &format!("timers-{round}"), time).await);
    }
    report("lateness of timers, 99th percentile, ms", lateness);
    compare_beside_loop(&cluster, time, rounds).await;

    let mut pairs = Vec::new();
    for _ in 0..rounds {
        pairs.push((cost(&cluster, "add 1", time).await, cost(&cluster, "send receiver add 1", time).await));
    }
    report("commands a second", pairs.iter().map(|(plain, _)| plain.1).collect());
    report(
        "commands a second that each send a message",
        pairs.iter().map(|(_, sending)| sending.1).collect(),
    );
    report("processor time of a command, us", pairs.iter().map(|(plain, _)| plain.0).collect());
    report(
        "processor time of a message, us",
        pairs.iter().map(|(plain, sending)| sending.0 - plain.0).collect(),
    );
    report(
        "a message, in commands",
        pairs.iter().map(|(plain, sending)| sending.0 / plain.0 - 1.0).collect(),
    );

    let client = cluster.nodes[0].client();
    for _ in 0..200 {
        apply(&client, "sender", "times 5000 after 86400000 add 1").await;
    }
    println!(
        "idle, % of a core: {idle_without:.1} without timers, {:.1} with a million",
        idle_percent(&cluster).await
    );
}
