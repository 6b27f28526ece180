//! The revisions and leases that clients find after a restore, a recovery or a restart.

use std::path::Path;
use std::time::Instant;

use crate::harness::process::{Node, directory, program, run_with};
use crate::harness::wait::SOON;

fn offline(arguments: &[&str], data: &Path) {
    run_with(program().args(arguments).arg("--data-dir").arg(data), b"").ok();
}

fn put(node: &Node, value: &str) -> u64 {
    node.run(["kv", "put", "k", value]).ok().parse().unwrap()
}

/// Checks that a lost revision is refused and the present one is not. Returns the revision of a new put.
fn check_fork(node: &Node, lost: u64) -> u64 {
    let lost = lost.to_string();
    node.run(["kv", "get", "k", "--rev", &lost]).failed(1, &["compacted"]);
    node.run(["watch", "kv", "--from", &lost, "--json"]).failed(1, &["COMPACTED"]);
    let present = node.run(["kv", "get", "k", "--json"]).json()["revision"].to_string();
    let value = node.run(["kv", "get", "k", "--rev", &present]).ok().to_owned();
    let next = put(node, "next");
    let event = node.run(["watch", "kv", "--from", &present, "--limit", "1", "--prev", "--json"]);
    assert_eq!(event.json()["revision"], next);
    assert!(event.text().contains(&value), "{event:?}");
    node.run(["session", "open"]).ok();
    next
}

#[test]
fn lost_revisions_are_compacted_and_never_used_again() {
    let root = directory();
    let [original, first, second, backups] = ["a", "b", "c", "backups"].map(|name| root.path().join(name));
    let backups = backups.to_str().unwrap();
    let node = Node::serve(&original, &[]).with_kv();
    put(&node, "saved");
    node.run(["backup", backups]).ok();
    let lost = put(&node, "lost");
    node.kill();

    offline(&["restore", backups], &first);
    let restored = check_fork(&Node::serve(&first, &[]), lost);
    offline(&["recover", "--yes"], &first);
    let recovered = check_fork(&Node::serve(&first, &[]), restored + 1);
    offline(&["restore", backups], &second);
    let restored_again = check_fork(&Node::serve(&second, &[]), recovered);
    assert!([lost, restored, recovered, restored_again].is_sorted());
}

#[test]
fn a_new_leader_gives_a_lease_its_full_time_to_live() {
    const TTL_MS: u64 = 3_600_000;
    let data = directory();
    let node = Node::serve(data.path(), &[]).with_kv();
    let lease = node.run(["lease", "grant", "--ttl", "1h"]).ok().to_owned();
    let used_ms = |node: &Node| {
        TTL_MS - node.run(["lease", "show", &lease, "--json"]).json()["remaining_ms"].as_u64().unwrap()
    };
    SOON.until("the lease has used a second", || used_ms(&node) > 1_000);
    node.kill();

    let since = Instant::now();
    let node = Node::serve(data.path(), &[]);
    assert!(u128::from(used_ms(&node)) <= since.elapsed().as_millis());
    SOON.until("the time runs although the machine is idle", || used_ms(&node) > 1_000);
    put(&node, "first of the term");
    assert!(used_ms(&node) > 1_000, "a write does not extend the lease again");
}
