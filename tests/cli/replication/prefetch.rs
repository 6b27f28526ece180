//! A replica with a slow disk runs trials of its commands, and stays equal to those without.

use std::process::Command;

use futures_util::future::join_all;
use serde_json::json;
use statehouse::{Client, Outcome};

use crate::harness::cluster::{ThreeNodes, lead, ports, serve, wait_for_replicas};
use crate::harness::process::{component, directory, run_with};
use crate::harness::random::Random;
use crate::operations::metric;

const LOTS: u64 = 30_000;
const CLIENTS: u64 = 50;
const CALLS: u64 = 10;

/// Resells random lots. Every client also crashes once, on the damaged lot 1. Returns the crashes.
async fn resell(client: &Client, seed: u64) -> usize {
    let (mut random, mut crashes) = (Random::new(seed), 0);
    for call in 0..CALLS {
        let id = if call == seed % CALLS { 1 } else { 2 + random.below(LOTS - 1) };
        let command = json!({ "resell": { "id": id.to_string(), "seller": format!("n{seed}") } });
        let applied = client.apply("lots", command.to_string()).await;
        crashes += usize::from(!applied.is_ok_and(|applied| matches!(applied.outcome, Outcome::Ok(_))));
    }
    crashes
}

#[test]
fn trials_run_only_on_a_slow_disk_and_leave_no_trace() {
    let (folder, ports) = (directory(), [ports(), ports(), ports()]);
    let library = folder.path().join("slow.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/replication/slow_reads.c");
    run_with(Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library), b"").ok();
    let mut three = ThreeNodes::start_with(move |root, number| {
        let mut command = serve(root, number, &ports);
        command.args(["--http", "127.0.0.1:0"]).envs((number == 0).then_some(("LD_PRELOAD", &library)));
        command
    });
    three.create("lots", &component("lots"));
    for _ in 0..3 {
        three.node(0).run(["call", "lots", "fill", &(LOTS / 3).to_string(), "--timeout", "300"]).ok();
    }
    // Replaces the row 1 with `{}`.
    three.node(0).run(["call", "lots", "raw-put", "bG90cwAAAAAAAAAAAQ==", "e30="]).ok();
    // A clean stop writes the rows to files, and the next start has empty caches.
    three.take(0).stop();
    three.restart(0);
    wait_for_replicas(three.node(0), "lots");
    lead(three.node(0), "lots", "n0");

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect([&three.node(0).client])).unwrap();
    let crashes = runtime.block_on(join_all((0..CLIENTS).map(|seed| resell(&client, seed))));
    assert_eq!(crashes, [1; CLIENTS as usize]);
    three.node(0).run(["machine", "verify", "lots"]).ok();
    let trials = [0, 1, 2].map(|number| metric(three.node(number), "prefetch_trials_total"));
    // On a busy computer, the others may have waited for a lock or for their real disk.
    assert!(trials[0] > CLIENTS * CALLS / 2 && trials[1] + trials[2] < trials[0] / 2, "{trials:?}");
    for node in three.running() {
        assert_eq!(metric(node, "machine_traps_total{machine=\"lots\"}"), CLIENTS);
    }
    let figures = three.node(0).run(["machine", "show", "lots", "--json"]).json()["figures"].clone();
    let resold =
        figures["functions"].as_array().unwrap().iter().find(|it| it["function"] == "resell").unwrap();
    assert_eq!((&resold["calls"], &resold["crashes"]), (&json!(CLIENTS * CALLS), &json!(CLIENTS)));
}
