//! Timers, messages and webhooks on real nodes, with the guest `courier`.

mod counts;
mod destinations;
mod doubts;
mod limits;
mod messages;
pub mod receiver;
mod released;
mod requests;
mod services;
mod timers;
mod webhooks;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::harness::cluster::{ThreeNodes, lead, wait_for_replicas};
use crate::harness::process::{Node, component, directory, run_with, serve_command, write_file};
use crate::harness::wait::Wait;

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);

/// Compiles the library that shifts a process's clock by `CLOCK_SHIFT_S`, and returns its path.
pub fn clock_library(folder: &Path) -> PathBuf {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/delivery/shifted_clock.c");
    let library = folder.join("clock.so");
    run_with(Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library), b"").ok();
    library
}

fn create(node: &Node, name: &str) {
    let courier = component("courier");
    node.run(["machine", "create", name, "--module", &courier, "--init", name, "--timeout", "600"]).ok();
}

/// Writes the courier with an empty custom section, which gives it another digest, and returns its path.
fn other_courier(node: &Node) -> String {
    let bytes = [std::fs::read(component("courier")).unwrap(), vec![0, 2, 1, b'x']].concat();
    write_file(node.directory(), "courier.wasm", bytes)
}

/// Opens a destination to some machines. Its attempts outlast every wait of a test.
fn open(node: &Node, name: &str, url: &str, machines: &str) {
    node.run(["destination", "set", name, url, "--machine", machines, "--timeout", "5m"]).ok();
}

fn one_node(machines: &[&str]) -> Node {
    let node = Node::temporary(&[]);
    machines.iter().for_each(|name| create(&node, name));
    node
}

/// Three nodes with couriers. The first node leads the first machine, the second the next, and so on.
fn three_nodes(machines: &[&str]) -> ThreeNodes {
    let three = ThreeNodes::start_empty(&[]);
    let node = three.node(0);
    for (number, name) in machines.iter().enumerate() {
        create(node, name);
        wait_for_replicas(node, name);
        // A replica that has led has a vote.
        (1..=3).for_each(|step| lead(node, name, &format!("n{}", (number + step) % 3)));
    }
    three
}

#[track_caller]
fn apply(node: &Node, machine: &str, command: &str) -> String {
    node.run(["apply", machine, command]).ok().to_owned()
}

/// The answer to a query, once the machine has a leader.
#[track_caller]
fn ask(node: &Node, machine: &str, query: &str) -> String {
    WAIT.until_ok("the query is answered", || {
        let done = node.run(["query", machine, query]);
        if done.code == 0 { Ok(done.ok().to_owned()) } else { Err(done.stderr) }
    })
}

#[track_caller]
fn log(node: &Node, machine: &str) -> Vec<String> {
    ask(node, machine, "log").lines().map(str::to_owned).collect()
}

/// Waits until a machine has logged at least `count` rows, and returns all.
#[track_caller]
pub fn wait_rows(node: &Node, machine: &str, count: usize) -> Vec<String> {
    WAIT.until_ok(&format!("{machine} has logged {count} rows"), || {
        let rows = log(node, machine);
        if rows.len() >= count { Ok(rows) } else { Err(format!("{rows:?}")) }
    })
}

/// The time in a row of `note`.
#[track_caller]
fn time_of(row: &str) -> u64 {
    row.rsplit_once(" at=")
        .and_then(|(_, time)| time.parse().ok())
        .unwrap_or_else(|| panic!("no time in {row:?}"))
}

/// Waits until a machine's outbox has these counts, and returns its listing.
#[track_caller]
fn wait_outbox(node: &Node, machine: &str, counts: &[(&str, u64)]) -> Value {
    WAIT.until_ok(&format!("the outbox of {machine} has {counts:?}"), || {
        let done = node.run(["outbox", "list", machine, "--json"]);
        let listed = if done.code == 0 { done.json() } else { return Err(done.stderr) };
        let is_reached = counts.iter().all(|(name, count)| listed[name] == *count);
        if is_reached { Ok(listed) } else { Err(listed.to_string()) }
    })
}

/// Waits until nothing waits or has failed in a machine's outbox.
#[track_caller]
fn wait_drained(node: &Node, machine: &str) {
    wait_outbox(node, machine, &[("bytes", 0)]);
}
