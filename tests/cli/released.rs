//! Data that earlier releases stored: the present program answers from it what they did. The data and the
//! answers are in `tests/released`, written by `tests/released/make`.

mod deployed;
pub mod hold;
mod program;
mod routed;
mod tables;

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use statehouse::id::ClusterVersion;
use tempfile::TempDir;

use crate::harness::cluster::wait_for_replicas;
use crate::harness::process::{Node, directory, json_lines, offline, program, run_with};
use crate::harness::wait::{SOON, Wait};
use crate::operations;

const MACHINES: [&str; 5] = ["kv", "notes", "sum", "held", "brackets"];

/// The peer addresses in the data of the clusters. None of the nodes would find the others elsewhere, because
/// a node announces a new address through the cluster.
const PEERS: [&str; 3] = ["127.77.21.1:21077", "127.77.21.2:21077", "127.77.21.3:21077"];

/// Bound by the test that uses [`PEERS`], so that another run on this computer waits.
const PEERS_LOCK: &str = "127.77.21.4:21077";

/// The folder of each release that has data.
fn releases() -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let entries = all.read_dir().expect("a folder").map(|entry| entry.expect("readable").path());
    let releases: Vec<PathBuf> = entries.filter(|path| path.join("data.tar.zst").exists()).collect();
    assert!(!releases.is_empty(), "no release has data");
    releases
}

/// The folder of each release that has backups, exports and users: all but the first.
pub fn later_releases() -> Vec<PathBuf> {
    let releases: Vec<PathBuf> = releases().into_iter().filter(|path| !path.ends_with("fc179f2")).collect();
    assert!(!releases.is_empty(), "no release has backups");
    releases
}

/// The folder of each release that has programs, routes, encrypted backups and standbys.
fn releases_from_0_6_0() -> Vec<PathBuf> {
    let earlier = ["0bf8cdc", "dc1bfd4", "f40e177", "de3eb26"];
    let mut releases = later_releases();
    releases.retain(|release| !earlier.iter().any(|name| release.ends_with(name)));
    assert!(!releases.is_empty(), "no release from 0.6.0 on has data");
    releases
}

/// Unpacks the data `name` of a release. Returns it with the release's answers.
fn unpack(release: &Path, name: &str) -> (TempDir, String) {
    let answers = std::fs::read_to_string(release.join(format!("{name}.txt"))).expect("answers");
    (extract(release, name), answers)
}

pub fn extract(release: &Path, name: &str) -> TempDir {
    extract_from(&release.join("data.tar.zst"), name)
}

/// Unpacks the folder `name` of an archive.
pub fn extract_from(archive: &Path, name: &str) -> TempDir {
    let archive = File::open(archive).expect("an archive");
    let archive = zstd::decode_all(archive).expect("compressed with zstd");
    let directory = directory();
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--no-same-owner", "--file=-", "--strip-components=1", "--directory"]);
    run_with(tar.arg(directory.path()).arg(name), &archive).ok();
    directory
}

/// Sends the commands that begin with `prefix` again, and compares the answers with the release's.
fn ask_again(node: &Node, answers: &str, prefix: &str) {
    for exchange in answers.trim_end().split("\n\n") {
        let (command, expected) = exchange.split_once('\n').unwrap_or((exchange, ""));
        let (sign, command) = command.split_once(' ').expect("a sign and a command");
        if !command.starts_with(prefix) {
            continue;
        }
        let done = run_with(&mut node.command(command.split(' ')), b"");
        assert_eq!(done.code == 0, sign == "$", "{command}: {done:?}");
        let read = |line: &str| serde_json::from_str(line).unwrap_or_else(|_| Value::from(line));
        let rows = |text: &str| text.lines().map(read).collect::<Value>();
        compare(&rows(done.text()), &rows(expected), command);
    }
}

/// Checks that an answer has everything that is expected. Objects may have more fields.
fn compare(answer: &Value, expected: &Value, place: &str) {
    match (answer, expected) {
        // This default has risen since 0.3.0.
        _ if place.ends_with("idempotency_bytes") && expected["default"] == true => {
            assert!(
                answer["default"] == true && answer["value"].as_u64() >= expected["value"].as_u64(),
                "{place}"
            );
        }
        (Value::Object(answer), Value::Object(expected)) => {
            for (name, expected) in expected {
                let place = format!("{place}: {name}");
                compare(answer.get(name).unwrap_or(&Value::Null), expected, &place);
            }
        }
        (Value::Array(answer), Value::Array(expected)) if answer.len() == expected.len() => {
            for (number, (answer, expected)) in answer.iter().zip(expected).enumerate() {
                compare(answer, expected, &format!("{place}: {number}"));
            }
        }
        _ => assert_eq!(answer, expected, "{place}"),
    }
}

/// Checks that the machines continue from their data, `kv` also with the present module.
fn write(node: &Node, answers: &str) {
    SOON.until("the timer has ended that was due while no node ran", || {
        node.run(["query", "held", "whatever"]).ok() == "40"
    });
    node.run(["cluster", "finalize"]).ok();
    let session = node.run(["lease", "list", "--machine", "sum", "--json"]).json()[0]["id"].to_string();
    let sum: i64 = node.run(["query", "sum", "whatever"]).ok().parse().expect("a number");
    for _ in 0..2 {
        let done = node.run(["apply", "sum", "1", "--session", &session, "--number", "4"]);
        assert_eq!(done.ok(), (sum + 1).to_string());
    }
    node.run(["apply", "notes", "milk=none"]).ok();
    assert_eq!(node.run(["query", "notes", "milk"]).ok(), "none");

    let outdated = || node.run(["status", "--json"]).json()["outdated_machines"].clone();
    let module = || node.run(["machine", "show", "kv", "--json"]).json()["module"].clone();
    let (former, outdated_before) = (module(), outdated());
    node.run(["machine", "upgrade", "kv", "--module", "builtin:kv", "--timeout", "300"]).ok();
    assert_eq!(outdated_before, if module() == former { json!([]) } else { json!(["kv"]) });
    assert_eq!(outdated(), json!([]));
    ask_again(node, answers, "kv get");
    ask_again(node, answers, "watch kv");
    node.run(["lease", "revoke", "8"]).ok();
    SOON.until("the key of the revoked lease is gone", || node.run(["kv", "get", "k/moved"]).code == 1);
    node.run(["kv", "put", "k/moved", "new"]).ok();
    assert_eq!(node.run(["kv", "get", "k/moved"]).ok(), "new");
}

/// Checks that the cluster has come up with the version of the last release, and holds it.
fn check_held_version(node: &Node) {
    let status = node.run(["status", "--json"]).json();
    assert_eq!(status["cluster_version"], ClusterVersion::OLDEST.0, "{status}");
    assert!(status["hold"].is_object(), "{status}");
}

fn check_single_node(name: &str) {
    for release in releases() {
        let (data, answers) = unpack(&release, name);
        // The second start reads what the first one wrote.
        for _ in 0..2 {
            let node = Node::serve(data.path(), &[]);
            check_held_version(&node);
            for machine in MACHINES {
                node.run(["machine", "verify", machine, "--timeout", "300"]).ok();
            }
            ask_again(&node, &answers, "");
            node.kill();
        }
        write(&Node::serve(data.path(), &[]), &answers);
    }
}

#[test]
fn the_data_of_a_stopped_node_is_complete() {
    check_single_node("stopped");
}

#[test]
fn the_data_of_a_killed_node_is_complete() {
    check_single_node("killed");
}

/// Restores the backup in `folder/backup` into a new data directory there, and starts a node with it.
fn restore(folder: &Path, arguments: &[&str]) -> Node {
    let (backup, data) = (folder.join("backup"), folder.join("restored"));
    run_with(program().arg("backup").arg(&backup).arg("--verify"), b"").ok();
    run_with(program().arg("restore").arg(&backup).arg("--data-dir").arg(&data).args(arguments), b"").ok();
    Node::serve(&data, &[])
}

#[test]
fn a_backup_and_its_archived_log_restore_completely() {
    for release in later_releases() {
        let (folder, answers) = unpack(&release, "backup");
        ask_again(&restore(folder.path(), &["--keep-history"]), &answers, "");
    }
}

#[test]
fn exports_import_completely() {
    for release in later_releases() {
        let folder = extract(&release, "backup");
        let node = restore(folder.path(), &[]);
        let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).expect("an export");
        let rows = |export: &str| -> Vec<(Value, Value)> {
            let rows = json_lines(export).into_iter().filter(|line| line.get("key").is_some());
            rows.map(|row| (row["key"].clone(), row["value"].clone())).collect()
        };
        node.run(["machine", "create", "keys", "--module", "builtin:kv"]).ok();
        for (file, import, export) in [
            ("kv.jsonl", "kv --machine keys import - --detach", "kv --machine keys export"),
            ("notes.jsonl", "machine import copy -", "machine export copy"),
        ] {
            let released = read(file);
            let done = run_with(&mut node.command(import.split(' ')), released.as_bytes());
            assert_eq!(done.code, 0, "{done:?}");
            assert_eq!(done.stderr.contains("cannot check"), !released.contains("\"exported\""), "{done:?}");
            assert!(rows(&released).len() > 1);
            assert_eq!(rows(run_with(&mut node.command(export.split(' ')), b"").ok()), rows(&released));
        }
    }
}

#[test]
fn users_keep_their_passwords_and_rights() {
    for release in later_releases() {
        let folder = extract(&release, "users");
        for node in [Node::serve(&folder.path().join("data"), &[]), restore(folder.path(), &[])] {
            let get = |user: &str, key: &str| {
                let mut get = node.command(["--user", user, "kv", "get", key]);
                run_with(get.env("STATEHOUSE_PASSWORD", format!("password of {user}")), b"")
            };
            assert_eq!(get("ann", "ann/colour").ok(), "green");
            assert_eq!(get("root", "secret").ok(), "of root");
            get("ann", "secret").failed(1, &["ann"]);
            assert_eq!(node.run(["kv", "get", "secret"]).code, 1);
        }
    }
}

/// Waits until no other run uses [`PEERS`].
fn lock_peers() -> TcpListener {
    let bind = || TcpListener::bind(PEERS_LOCK).map_err(|why| format!("{PEERS_LOCK}: {why}"));
    Wait::up_to(Duration::from_secs(600)).every_ms(100).until_ok("no other run uses the peers", bind)
}

/// Starts nodes of a release's cluster at the same time, because none is ready before a majority runs.
fn start_nodes<const N: usize>(data: &Path, numbers: [usize; N]) -> [Node; N] {
    start_nodes_with(data, numbers, &[])
}

fn start_nodes_with<const N: usize>(data: &Path, numbers: [usize; N], arguments: &[&str]) -> [Node; N] {
    let start = |number: usize| {
        operations::start(data, &format!("n{number}"), &[&["--peer", PEERS[number]], arguments].concat())
    };
    std::thread::scope(|scope| {
        let starting = numbers.map(|number| scope.spawn(move || start(number)));
        starting.map(|node| node.join().expect("the node starts"))
    })
}

#[test]
fn the_data_of_a_killed_cluster_is_complete_on_each_node() {
    let _lock = lock_peers();
    for release in releases() {
        let (data, answers) = unpack(&release, "cluster");
        let nodes = start_nodes(data.path(), [0, 1, 2]);
        nodes.iter().for_each(check_held_version);
        let verify = || MACHINES.iter().for_each(|machine| wait_for_replicas(&nodes[0], machine));
        verify();
        nodes.iter().for_each(|node| ask_again(node, &answers, ""));
        write(&nodes[1], &answers);
        verify();
    }
}

/// A minority cannot raise the version, so `recover` must open its data as the release left it.
#[test]
fn one_node_of_a_killed_cluster_can_be_recovered() {
    let _lock = lock_peers();
    for release in releases() {
        let cluster = extract(&release, "cluster");
        let data = cluster.path().join("n0");
        offline(&["recover", "--data-dir", data.to_str().unwrap(), "--yes"]).ok();

        let [node] = start_nodes(cluster.path(), [0]);
        check_held_version(&node);
        for machine in MACHINES {
            node.run(["machine", "verify", machine, "--timeout", "300"]).ok();
        }
        assert!(!node.run(["kv", "get", "k/", "--prefix"]).ok().is_empty());
        node.run(["kv", "put", "recovered", "yes"]).ok();
    }
}
