//! The hold on the cluster's version after an upgrade from release 0.5.0 or 0.6.0. `tests/released/upgrade`
//! also takes the way back, for which it needs the release's program.

use std::path::Path;

use futures_util::future::join_all;
use serde_json::Value;
use statehouse::client::Client;
use statehouse::machine::outcome::Outcome;
use tempfile::TempDir;

use super::{extract, lock_peers, start_nodes_with};
use crate::harness::process::{Node, assert_has, offline, write_file};
use crate::harness::wait::SOON;
use crate::users::identities::leaking_guest;
use crate::users::{add, enable, run_as};

const THREE_DAYS_MS: u64 = 3 * 86_400_000;

pub fn data_of_version_10(name: &str) -> TempDir {
    extract(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/de3eb26"), name)
}

fn data_of_version_11(name: &str) -> TempDir {
    extract(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/4ce0faf"), name)
}

fn status(node: &Node) -> Value {
    node.run(["status", "--json"]).json()
}

/// The time that the version is still held for, once all nodes have reported theirs.
fn left_ms(node: &Node) -> u64 {
    SOON.until_some("the deadline is known", || status(node)["hold"]["left_ms"].as_u64())
}

fn format_of(data: &Path) -> Value {
    let identity = std::fs::read_to_string(data.join("identity")).unwrap();
    serde_json::from_str::<Value>(identity.lines().next().unwrap()).unwrap()["format"].take()
}

/// Lets a stopped node believe that it has held the version for this long.
fn write_held_ms(data: &Path, held_ms: u64) {
    let line = held_ms.to_string();
    std::fs::write(data.join("hold"), format!("{line}\nblake3 {}\n", blake3::hash(line.as_bytes()))).unwrap();
}

#[test]
fn an_older_version_rises_to_the_oldest_which_is_held_until_the_upgrade_is_finalized() {
    let data = data_of_version_10("stopped");
    let node = Node::serve(data.path(), &[]);
    assert!((THREE_DAYS_MS - 600_000..=THREE_DAYS_MS).contains(&left_ms(&node)));
    assert_has(node.run(["status"]).ok(), &["version 11, held until 2"]);
    let advice = ["held until 2", "sealed cursors", "`statehouse cluster finalize`"];
    assert_has(node.run(["doctor"]).ok(), &advice);
    node.run(["machine", "share-instances", "notes", "on"]).ok();
    assert_eq!(format_of(data.path()), 9);

    assert_has(node.run(["cluster", "finalize"]).ok(), &["from 11 to 12"]);
    assert_eq!(format_of(data.path()), 10);
    assert_eq!((&status(&node)["cluster_version"], &status(&node)["hold"]), (&12.into(), &Value::Null));
    assert!(!node.run(["doctor"]).ok().contains("finalize"));
    assert_has(node.run(["cluster", "finalize"]).ok(), &["has version 12"]);
}

#[test]
fn the_hold_of_an_earlier_upgrade_does_not_shorten_the_next_one() {
    let data = data_of_version_11("stopped");
    // Release 0.6.0 leaves this count behind when its own hold ends.
    write_held_ms(data.path(), THREE_DAYS_MS);
    let node = Node::serve(data.path(), &[]);
    assert!((THREE_DAYS_MS - 600_000..=THREE_DAYS_MS).contains(&left_ms(&node)));
    assert_has(node.run(["status"]).ok(), &["version 11, held until 2"]);
    node.run(["machine", "share-instances", "notes", "on"]).ok();
    assert_eq!(format_of(data.path()), 9);

    assert_has(node.run(["cluster", "finalize"]).ok(), &["from 11 to 12"]);
    assert_eq!(format_of(data.path()), 10);
}

#[test]
fn during_the_hold_no_command_sees_the_globals_of_another_user() {
    let data = data_of_version_11("stopped");
    let node = Node::serve(data.path(), &[]);
    let module = write_file(data.path(), "guest.wasm", leaking_guest());
    node.run(["machine", "create", "leaky", "--module", &module]).ok();
    let root = enable(&node);
    let names = ["ann", "bob", "cy"];
    let tokens = names.map(|name| add(&node, &root, name, &[&["command", "--machine", "leaky"]]));

    let call = async |(name, token): (&str, &String)| {
        let client = Client::new([&node.client]).unwrap().with_token(token).unwrap();
        for applied in join_all((0..40).map(|_| client.apply("leaky", "me"))).await {
            assert_eq!(applied.unwrap().outcome, Outcome::Ok(name.to_owned().into()));
        }
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for _ in 0..5 {
        runtime.block_on(join_all(names.into_iter().zip(&tokens).map(&call)));
    }
    assert_has(run_as(&node, &root, &["status"]).ok(), &["version 11, held"]);
}

#[test]
fn a_recovery_keeps_the_way_back() {
    let data = data_of_version_11("stopped");
    offline(&["recover", "--data-dir", data.path().to_str().unwrap(), "--yes"]).ok();
    let node = Node::serve(data.path(), &[]);
    node.run(["kv", "put", "a", "1"]).ok();
    assert_has(node.run(["status"]).ok(), &["version 11, held until 2"]);
    assert_eq!(format_of(data.path()), 9);

    node.run(["cluster", "finalize"]).ok();
    assert_eq!(format_of(data.path()), 10);
}

#[test]
fn the_hold_counts_the_runs_since_the_former_release_has_last_run() {
    let data = data_of_version_11("stopped");
    // As after an upgrade that was taken back.
    write_held_ms(data.path(), THREE_DAYS_MS);
    let node = Node::serve(data.path(), &[]);
    assert!(left_ms(&node) > THREE_DAYS_MS / 2);
    node.stop();

    write_held_ms(data.path(), THREE_DAYS_MS);
    let node = Node::serve(data.path(), &["--hold-version", "4d"]);
    assert!((THREE_DAYS_MS / 4..=THREE_DAYS_MS / 3).contains(&left_ms(&node)));
    node.stop();
    let node = Node::serve(data.path(), &[]);
    SOON.until("the version rises", || status(&node)["cluster_version"] == 12);
}

#[test]
fn each_node_can_hold_the_version_and_one_that_is_away_prevents_its_rise() {
    let _lock = lock_peers();
    let data = data_of_version_11("cluster");
    let [node, _second] = start_nodes_with(data.path(), [0, 1], &["--hold-version", "0s"]);
    node.run(["cluster", "finalize"]).failed(1, &["keeps version 11", "n2 (0.6.0)", "member remove"]);
    assert_has(node.run(["status"]).ok(), &["version 11, held at least until", "n2 (0.6.0)"]);
    let [third] = start_nodes_with(data.path(), [2], &[]);
    assert!(left_ms(&node) > THREE_DAYS_MS / 2);
    third.stop();
    let _third = start_nodes_with(data.path(), [2], &["--hold-version", "0s"]);
    SOON.until("the version rises", || status(&node)["cluster_version"] == 12);
}

#[test]
fn a_new_cluster_has_the_newest_version_when_it_is_ready() {
    let node = Node::temporary(&[]);
    assert_eq!(status(&node)["cluster_version"], statehouse::id::ClusterVersion::NEWEST.0);
    offline(&["serve", "--hold-version", "366d"]).failed(2, &["0s to 365d"]);
}

/// The former release would not recognize a later component in a backup.
#[test]
fn builtin_kv_stays_that_of_the_former_release_until_the_version_rises() {
    let data = data_of_version_11("stopped");
    let node = Node::serve(data.path(), &[]);
    let module_of = |machine: &str| node.run(["machine", "show", machine, "--json"]).json()["module"].clone();
    node.run(["machine", "create", "held-kv", "--module", "builtin:kv"]).ok();
    assert_eq!(module_of("held-kv"), module_of("kv"));
    assert_eq!(status(&node)["outdated_machines"], serde_json::json!([]));

    node.run(["cluster", "finalize"]).ok();
    node.run(["machine", "upgrade", "held-kv", "--module", "builtin:kv"]).ok();
    assert_ne!(module_of("held-kv"), module_of("kv"));
    assert_eq!(status(&node)["outdated_machines"], serde_json::json!(["kv"]));
}
