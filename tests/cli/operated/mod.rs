//! A cluster's life as its operator sees it: backups, lost nodes, new addresses, full disks and health
//! checks.

mod addresses;
mod backups;
mod full_disk;
mod health;
mod recovery;
mod supervised;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::process::{Done, Node, program, run_with};

const PATIENCE: Duration = Duration::from_secs(120);

/// Waits until `holds` returns true.
#[track_caller]
fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// The command that serves the node `name` from a directory of that name in `root`. The system chooses the
/// ports that `arguments` do not give, so each start has other addresses.
fn serve(root: &Path, name: &str, arguments: &[&str]) -> Command {
    let mut command = program();
    command.args(["serve", "--json", "--name", name, "--data-dir"]).arg(root.join(name)).args(arguments);
    for port in ["--client", "--peer", "--http"].into_iter().filter(|port| !arguments.contains(port)) {
        command.args([port, "127.0.0.1:0"]);
    }
    command
}

fn start(root: &Path, name: &str, arguments: &[&str]) -> Node {
    Node::start(&mut serve(root, name, arguments))
}

fn stop(node: Node) {
    node.signal(Signal::TERM);
    let (code, log) = node.end();
    assert_eq!(code, Some(0), "{log}");
}

/// Starts the nodes `a`, `b` and `c`, with the machine `kv`.
fn three_nodes(root: &Path) -> [Node; 3] {
    let a = start(root, "a", &["--bootstrap"]);
    let [b, c] = ["b", "c"].map(|name| start(root, name, &["--join", &a.client]));
    wait_replicated(&a, "kv", 3);
    [a, b, c]
}

/// Waits until a machine has this many voting replicas, and their hashes are equal.
#[track_caller]
fn wait_replicated(node: &Node, machine: &str, replicas: usize) {
    wait_until("the replicas vote and agree", || {
        let shown = node.run(["machine", "show", machine, "--json"]);
        let followers = shown.text().matches("\"follower\"").count();
        followers + 1 == replicas && node.run(["machine", "verify", machine]).code == 0
    });
}

/// Runs a command that needs no node.
fn offline(arguments: &[&str]) -> Done {
    run_with(program().args(arguments), b"")
}

fn path(root: &Path, name: &str) -> String {
    root.join(name).to_str().unwrap().to_owned()
}

/// An address on which nothing listens, with a port that the system chose. Its host is one that no other
/// test uses, so that the port stays free.
fn free_address() -> String {
    let [a, b, c, ..] = statehouse::time::seed().to_be_bytes();
    let listener = std::net::TcpListener::bind(format!("127.{}.{b}.{}:0", a | 1, c % 254 + 1)).unwrap();
    listener.local_addr().unwrap().to_string()
}

/// The value of a metric, given with its labels.
#[track_caller]
fn metric(node: &Node, name: &str) -> u64 {
    let (page, prefix) = (node.page("/metrics").1, format!("statehouse_{name} "));
    let value = page.lines().find_map(|line| line.strip_prefix(&prefix));
    value.unwrap_or_else(|| panic!("there is no metric {name}")).parse().unwrap()
}
