//! Steady commands take no more memory in the end than before.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use super::{BUDGET_BYTES, MIB, parts};
use crate::harness::cluster::ThreeNodes;
use crate::harness::process::{Node, component};
use crate::http::wire::Connection;
use crate::operations::metric;

const CLIENTS: u32 = 16;
const ACCOUNTS: u64 = 1_000;
const SAMPLES: u32 = 60;
/// The medians of the last two quarters may differ by this much.
const GROWTH_BYTES_MAX: u64 = 8 * MIB;

fn setting(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

/// Sends deposits with idempotency keys, one in each `interval` if the node keeps up. Returns their number.
fn deposit(node: &Node, client: u32, interval: Duration, end: Instant) -> u64 {
    let mut connection = Connection::open(&node.http);
    let mut due = Instant::now();
    let mut sent = 0;
    while Instant::now() < end {
        let key = format!("idempotency-key: {client}-{sent}");
        let body = format!(r#"{{"account":"{}","amount":1}}"#, sent % ACCOUNTS);
        let headers = [key.as_str(), "content-type: application/json"];
        let reply = connection.send("POST /v1/machines/bank/deposit", &headers, body);
        // A client repeats a call that has met an election.
        if !(503..=504).contains(&reply.status) {
            reply.ok();
            sent += 1;
        }

        due += interval;
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    sent
}

/// The parts of a node's memory, and their `total`.
fn sample(node: &Node) -> BTreeMap<String, u64> {
    let mut parts = parts(node);
    parts.insert("total".into(), metric(node, "memory_used_bytes"));
    parts
}

fn median(samples: &[BTreeMap<String, u64>], part: &str) -> u64 {
    let mut sizes = Vec::from_iter(samples.iter().map(|sample| sample[part]));
    sizes.sort_unstable();
    sizes[sizes.len() / 2]
}

#[test]
#[ignore = "takes PLATEAU_MINUTES=60, at PLATEAU_RATE=3000 commands a second: make test-plateau"]
fn steady_commands_reach_a_plateau() {
    let length = Duration::from_mins(setting("PLATEAU_MINUTES", 60).into());
    let interval = Duration::from_secs(1) * CLIENTS / setting("PLATEAU_RATE", 3_000);
    let three = ThreeNodes::start_empty(&["--memory", "256MiB", "--http", "127.0.0.1:0"]);
    three.create("bank", &component("bank"));
    let [ttl, age] =
        ["idempotency_ttl", "history_age"].map(|name| format!("{name}={}s", length.as_secs() / 10));
    three.node(0).run(["machine", "set", "bank", &ttl, &age]).ok();

    let end = Instant::now() + length;
    let mut samples = [const { Vec::new() }; 3];
    thread::scope(|scope| {
        let node = three.node(0);
        let clients =
            Vec::from_iter((0..CLIENTS).map(|it| scope.spawn(move || deposit(node, it, interval, end))));
        for _ in 0..SAMPLES {
            thread::sleep(length / SAMPLES);
            samples.iter_mut().zip(three.running()).for_each(|(samples, node)| samples.push(sample(node)));
        }
        println!("{} commands", clients.into_iter().map(|client| client.join().unwrap()).sum::<u64>());
    });

    let mut growths = Vec::new();
    for (number, samples) in samples.iter().enumerate() {
        assert!(samples.iter().all(|sample| sample["total"] < BUDGET_BYTES), "n{number}: {samples:?}");
        for part in samples[0].keys() {
            let medians = Vec::from_iter(samples.chunks(SAMPLES as usize / 4).map(|it| median(it, part)));
            println!(
                "n{number} {part}, KiB in each quarter: {:?}",
                Vec::from_iter(medians.iter().map(|it| it >> 10))
            );
            if ["total", "other"].contains(&part.as_str()) && medians[3] > medians[2] + GROWTH_BYTES_MAX {
                growths.push(format!("n{number} {part}"));
            }
        }
    }
    assert!(growths.is_empty(), "still growing: {growths:?}");
}
