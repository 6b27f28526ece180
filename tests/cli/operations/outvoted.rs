//! A replica that differs from its majority spoils neither a backup nor the archived log.

use statehouse::Client;
use statehouse::backup::messages::ReadLog;
use statehouse::backup::{BackupEndpoint, ExportStep};
use statehouse::id::GroupId;
use statehouse::machine::view::Table;

use super::*;
use crate::harness::cluster::{ThreeNodes, lead, wait_for_replicas};
use crate::harness::damage::change_state;

/// The follower whose state is changed.
const WRONG: usize = 2;

/// Starts three nodes on which the key `a` is "1", and changes it on a follower.
fn with_wrong_follower() -> ThreeNodes {
    let mut three = ThreeNodes::start();
    three.node(0).run(["kv", "put", "a", "1"]).ok();
    wait_for_replicas(three.node(0), "kv");

    three.take(WRONG).stop();
    lead(three.node(0), "kv", "n0");
    damage_value(&three.directory.path().join(format!("n{WRONG}")), GroupId(group_of_kv(three.node(0))));
    three.restart(WRONG);
    three
}

/// Changes the value of `a` to "9". No hash shows that until a command reads it.
fn damage_value(directory: &Path, group: GroupId) {
    change_state(directory, group, |view, _| {
        let mut row = view.get(Table::Store, b"ca").unwrap().unwrap();
        // The value is field 5, of one byte.
        let at = row.windows(3).position(|bytes| bytes == [5 << 3 | 2, 1, b'1']).unwrap();
        row[at + 2] = b'9';
        vec![(Table::Store, b"ca".to_vec(), Some(row))]
    });
}

/// Sends a command whose outcome has the value of `a`.
fn read_in_a_command(node: &Node) {
    node.run(["kv", "txn", r#"{"success": [{"get": {"key": "a"}}]}"#]).ok();
}

fn group_of_kv(node: &Node) -> u64 {
    node.run(["machine", "show", "kv", "--json"]).json()["group"].as_u64().unwrap()
}

/// Reads the entries after an index as an archiver does. Returns whether a hash came with them, if there are
/// any.
fn log_has_hash(node: &Node, group: u64, after: u64) -> Option<bool> {
    let request = ReadLog { group, after, archiver: 1, hold_only: false, standby: true };
    let read = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new([node.client.as_str()]).unwrap().with_timeout(TIMEOUT);
        client.export(ExportStep::Log(request)).await.unwrap()
    });
    read.log.map(|_| !read.head.is_empty())
}

fn saved_hash(backup: &serde_json::Value) -> &str {
    backup["machines"][0]["hash"].as_str().unwrap()
}

#[test]
fn a_backup_through_a_wrong_replica_has_the_state_of_the_majority() {
    let three = with_wrong_follower();
    let location = path(three.directory.path(), "backups");
    read_in_a_command(three.node(0));

    three.node(WRONG).run(["backup", &location]).ok();
    three.node(0).run(["restore", &location, "--machine", "kv", "--as", "copy"]).ok();
    assert_eq!(three.node(0).run(["kv", "--machine", "copy", "get", "a"]).ok(), "1");
}

#[test]
fn in_a_tie_no_state_is_saved_and_the_log_is_archived_without_a_hash() {
    let mut three = with_wrong_follower();
    let location = path(three.directory.path(), "backups");
    let before = three.node(0).run(["backup", &location, "--json"]).json();
    let group = group_of_kv(three.node(0));
    let saved = before["machines"][0]["index"].as_u64().unwrap();
    three.take(1).stop();
    three.node(0).run(["kv", "put", "b", "2"]).ok();
    WAIT.until("two votes confirm a hash", || log_has_hash(three.node(WRONG), group, saved) == Some(true));

    read_in_a_command(three.node(0));
    WAIT.until("the entries come alone", || log_has_hash(three.node(WRONG), group, saved) == Some(false));
    let backup = three.node(WRONG).run(["backup", &location]);
    assert!(backup.code == 1 && backup.stderr.contains("tied"), "{backup:?}");
    assert_eq!(saved_hash(&listed(&location)["backups"][1]), saved_hash(&before));
}

#[test]
fn a_state_from_a_replica_that_is_outvoted_later_is_saved_again() {
    let three = with_wrong_follower();
    let location = path(three.directory.path(), "backups");
    let _archiver = Background::start(&mut three.node(WRONG).command([
        "backup",
        &location,
        "--every=1h",
        "--archive-log",
    ]));
    WAIT.until("the log is archived", || files(&location).iter().any(|file| file.ends_with(".coverage")));

    read_in_a_command(three.node(0));
    WAIT.until("there is another backup", || manifests(&location).len() > 1);
    three.node(0).run(["restore", &location, "--machine", "kv", "--as", "copy"]).ok();
    assert_eq!(three.node(0).run(["kv", "--machine", "copy", "get", "a"]).ok(), "1");
}
