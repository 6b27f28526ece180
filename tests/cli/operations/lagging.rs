//! Readers at a replica that lags, or cannot know whether it does.
//!
//! An archiver took the applied index of a former leader for the end of the log. It listed a period as
//! restorable, and the restore lacked acknowledged commands. Now a majority confirms the end.

use statehouse::Client;
use statehouse::backup::{BackupEndpoint, ExportStep};
use statehouse::proto::etcd::etcdserverpb::SnapshotRequest;
use statehouse::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;

use super::archive::{archiver, moment, wait_covered};
use super::*;
use crate::harness::cluster::lead;
use crate::harness::process::{channel, write_file};
use crate::http::wire::send;

/// With these machines, an archiver asks which logs have changed instead of reading each.
const IDLE_MACHINES: u64 = 17;

fn create_idle(node: &Node, count: u64) {
    for number in 0..count {
        node.run(["machine", "create", &format!("idle{number}"), "--module", "builtin:kv"]).ok();
    }
}

/// Starts three nodes, of which the second leads `kv`.
fn led_by_b(root: &Path) -> [Node; 3] {
    let a = start(root, "a", &["--bootstrap"]);
    a.run(["balance", "pause"]).ok();
    let [b, c] = ["b", "c"].map(|name| start(root, name, &["--join", &a.client, "--etcd", "127.0.0.1:0"]));
    wait_replicated(&a, "kv", 3);
    lead(&a, "kv", "b");
    [a, b, c]
}

/// Freezes the leader of `kv`, and puts a key that it lacks.
fn depose(leader: &Node, other: &Node) {
    leader.signal(Signal::STOP);
    WAIT.until("the others have a leader", || {
        other.run(["kv", "put", "late", "acknowledged", "--timeout", "2s"]).code == 0
    });
}

/// Lets a frozen node continue while requests wait for it. A request that comes later only tests less.
fn thaw(node: &Node) {
    std::thread::sleep(Duration::from_millis(200));
    node.signal(Signal::CONT);
}

fn is_covered(location: &str, moment: &str) -> bool {
    let listed = listed(location);
    listed["restorable"].as_array().unwrap().iter().any(|period| period["until"].as_str().unwrap() >= moment)
}

fn check_stop_at_a_former_leader(idle_machines: u64) {
    let root = directory();
    let (location, [a, b, c]) = (path(root.path(), "backups"), led_by_b(root.path()));
    create_idle(&a, idle_machines);
    let mut stopped = archiver(&b, &location);
    depose(&b, &a);
    let acknowledged = moment();
    stopped.signal(Signal::TERM);
    thaw(&b);
    // On a busy computer, the node may not catch up in time.
    if !wait(&mut stopped.0.0).success() && !is_covered(&location, &acknowledged) {
        drop(archiver(&b, &location));
    }
    assert!(is_covered(&location, &acknowledged));
    drop([a, b, c]);
    offline(&["restore", &location, "--data-dir", &path(root.path(), "d"), "--name", "d"]).ok();
    assert_eq!(start(root.path(), "d", &[]).run(["kv", "get", "late"]).ok(), "acknowledged");
}

#[test]
fn an_archiver_that_stops_at_a_former_leader_has_the_acknowledged_commands() {
    check_stop_at_a_former_leader(0);
}

#[test]
fn an_archiver_of_many_machines_that_stops_at_a_former_leader_has_the_acknowledged_commands() {
    check_stop_at_a_former_leader(IDLE_MACHINES);
}

/// Deletes `kv` while the node that an archiver reads is frozen, and restores it. Returns the messages of the
/// restore, and whether the machine has its last key.
fn delete_beside_a_frozen_node(knows_other_node: bool) -> (String, bool) {
    let root = directory();
    let (location, [a, b, _c]) = (path(root.path(), "backups"), led_by_b(root.path()));
    let endpoints = [b.client.as_str(), &a.client][..=usize::from(knows_other_node)].join(",");
    let mut command = program();
    command.args(["--endpoints", &endpoints, "backup", &location, "--every", "1h", "--archive-log"]);
    let archiver = Background::start(&mut command);
    wait_covered(&location, &moment());
    // Keeps it from leaving the node before the deletion begins.
    archiver.signal(Signal::STOP);
    depose(&b, &a);
    let acknowledged = moment();
    let deletion = Background::start(&mut a.command(["machine", "delete", "kv", "--yes"]));
    archiver.signal(Signal::CONT);
    deletion.succeeds();
    let gaps = metric(&a, "backup_archive_gaps_total");
    thaw(&b);
    wait_covered(&location, &moment());
    let restored = a.run(["restore", &location, "--machine", "kv"]);
    restored.ok();
    let is_whole = a.run(["kv", "get", "late"]).code == 0;
    let has_moment = |period: &serde_json::Value| {
        (period["from"].as_str()..=period["until"].as_str()).contains(&Some(&acknowledged))
    };
    let is_claimed = listed(&location)["restorable"].as_array().unwrap().iter().any(has_moment);
    assert!(is_whole || !is_claimed && gaps == 1, "claimed: {is_claimed}, gaps: {gaps}");
    (restored.stderr, is_whole)
}

#[test]
fn a_deletion_waits_until_an_archiver_has_left_a_frozen_node() {
    let (messages, is_whole) = delete_beside_a_frozen_node(true);
    assert!(is_whole, "{messages}");
}

#[test]
fn a_restore_warns_if_the_archiver_was_stuck_at_a_frozen_node_during_the_deletion() {
    let (messages, _) = delete_beside_a_frozen_node(false);
    assert!(messages.contains("the last changes of \"kv\" may be missing"), "{messages}");
}

fn check_lost_majority(idle_machines: u64) {
    let root = directory();
    let (location, a) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    a.run(["balance", "pause"]).ok();
    create_idle(&a, idle_machines);
    let b = start(root.path(), "b", &["--join", &a.client]);
    a.run(["machine", "create", "pair", "--module", "builtin:kv", "--replicas", "2"]).ok();
    wait_replicated(&a, "pair", 2);
    let _c = start(root.path(), "c", &["--join", &a.client]);
    wait_replicated(&a, "sum", 3);
    let mut stopped = archiver(&a, &location);
    b.kill();
    let lost = moment();
    a.run(["apply", "sum", "5"]).ok();
    stopped.signal(Signal::TERM);
    assert_eq!(wait(&mut stopped.0.0).code(), Some(1));
    assert!(!is_covered(&location, &lost));
    assert_eq!(files(&format!("{location}/locks")), [""; 0], "the next archiver need not wait");
    offline(&["restore", &location, "--data-dir", &path(root.path(), "d"), "--name", "d"]).ok();
    assert_eq!(start(root.path(), "d", &[]).run(["apply", "sum", "0"]).ok(), "5");
}

#[test]
fn a_machine_without_a_majority_ends_the_period_and_the_others_are_still_archived() {
    check_lost_majority(0);
}

#[test]
fn one_of_many_machines_without_a_majority_ends_the_period() {
    check_lost_majority(IDLE_MACHINES);
}

#[test]
fn an_archiver_lets_many_idle_machines_sleep() {
    let root = directory();
    let (location, [a, _b, _c]) = (path(root.path(), "backups"), led_by_b(root.path()));
    create_idle(&a, IDLE_MACHINES);
    let _archiver = archiver(&a, &location);
    WAIT.until("the machines are asleep right after a round", || {
        wait_covered(&location, &moment());
        metric(&a, "groups_asleep") >= IDLE_MACHINES
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_of_an_archiver_leaves_a_frozen_node() {
    let root = directory();
    let [a, b, _c] = led_by_b(root.path());
    // An unanswered ping would end the connection only after 30 s.
    let client = Client::new([b.client.as_str(), &a.client]).unwrap().with_timeout(Duration::from_secs(20));
    client.status().await.unwrap();
    depose(&b, &a);
    let described = client.export(ExportStep::Describe(Default::default())).await.unwrap();
    assert_eq!(described.manifest.unwrap().machines[0].name, "kv");
}

#[test]
fn a_stop_fails_if_the_archiver_has_lost_its_cluster() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    let mut stopped = archiver(&node, &location);
    node.kill();
    WAIT.until("the archiver pauses after its failure", || files(&format!("{location}/locks")).is_empty());
    stopped.signal(Signal::TERM);
    assert_eq!(wait(&mut stopped.0.0).code(), Some(1));
}

#[test]
fn a_local_read_waits_for_the_first_input_of_a_new_replica() {
    let root = directory();
    let [a, _b, c] = led_by_b(root.path());
    // Each round has a fair chance that the read comes between the replica's opening and its first entries.
    for round in 0..24 {
        let name = format!("new{round}");
        c.signal(Signal::STOP);
        a.run(["machine", "create", &name, "--module", "builtin:kv"]).ok();
        c.signal(Signal::CONT);
        for _ in 0..20 {
            let request = format!("POST /v1/machines/{name}/-/query?_consistency=local");
            send(&c.http, &request, &[], "x").problem(422, "REFUSED", &["malformed kv request"]);
        }
    }
}

#[test]
fn a_node_that_lags_deletes_the_present_machine_of_a_name() {
    let root = directory();
    let [a, b, _c] = led_by_b(root.path());
    depose(&b, &a);
    a.run(["machine", "delete", "kv", "--yes"]).ok();
    a.run(["machine", "create", "kv", "--module", "builtin:kv"]).ok();
    let deletion = Background::start(&mut b.command(["machine", "delete", "kv", "--yes"]));
    thaw(&b);
    deletion.succeeds();
    WAIT.until("the machine is gone", || a.run(["machine", "show", "kv"]).code != 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_etcd_snapshot_from_a_former_leader_has_the_acknowledged_keys() {
    let root = directory();
    let [a, b, _c] = led_by_b(root.path());
    let mut client = MaintenanceClient::new(channel(&b.etcd[0]).await);
    depose(&b, &a);
    let request = tokio::spawn(async move { client.snapshot(SnapshotRequest {}).await });
    thaw(&b);
    let (mut parts, mut snapshot) = (request.await.unwrap().unwrap().into_inner(), Vec::new());
    while let Some(part) = parts.message().await.unwrap() {
        snapshot.extend(part.blob);
    }
    let copy = Node::temporary(&[]).with_kv();
    copy.run(["import-etcd", &write_file(root.path(), "snapshot.db", snapshot)]).ok();
    assert_eq!(copy.run(["kv", "get", "late"]).ok(), "acknowledged");
}
