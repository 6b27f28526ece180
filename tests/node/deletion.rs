//! Deleting a machine while its guest runs: nothing waits for the guest, and no data of the machine remains.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use statehouse::entry::Membership;
use statehouse::error::Error;
use statehouse::id::{GroupId, Index, Term};
use statehouse::machine::batch::AppliedState;
use statehouse::machine::view::Table;
use statehouse::messages::Applied;
use statehouse::node::Node;
use statehouse::node::config::NodeConfig;
use statehouse::storage::log::LogDb;
use statehouse::storage::snapshot::{Header, Kind, Snapshots};
use statehouse::storage::state::{StateDb, StateSizes};
use tokio::task::JoinHandle;

use super::guests::*;

/// Fuel with which a guest loops for some seconds.
const SECONDS: u64 = 6_000_000_000;
/// Fuel with which it loops for many minutes.
const FOR_EVER: u64 = 1_000_000_000_000;

/// Far shorter than a loop with [`FOR_EVER`].
const TIMEOUT: Duration = Duration::from_secs(60);

fn fuel(directory: &tempfile::TempDir, input_fuel: u64) -> NodeConfig {
    NodeConfig { input_fuel, flush_interval_ms: 100, ..config(directory) }
}

/// Starts a node with a machine `kv` and a machine `attacker`, which has a row and loops in a command.
/// Returns the group of `attacker` and the command as well.
async fn looping(config: NodeConfig) -> (Node, GroupId, JoinHandle<Result<Applied, Error>>) {
    let node = Node::open(config).await.unwrap();
    create_kv(&node).await;
    create(&node, "attacker", &attacker()).await;
    node.apply("attacker", Bytes::from_static(b"write")).await.unwrap();
    // Compiled before the loop, which has to outlast the test's other steps.
    push(&node, NOTES).await.unwrap();
    let command = commit_loop(&node).await;
    // The apply threads take machines in turn, so the loop has begun once a later put is done.
    must_put(&node, "k", "before").await;
    (node.clone(), node.machine("attacker").unwrap().group, command)
}

/// Sends `attacker` a command that loops, and waits until it is committed.
async fn commit_loop(node: &Node) -> JoinHandle<Result<Applied, Error>> {
    let log = async || node.replicas("attacker").await.unwrap().remove(0).log.unwrap();
    let before = log().await.last;
    let command = begin_loop(node, "attacker");
    WAIT.until_async("the command is committed", async || log().await.committed > before).await;
    command
}

/// Whether a group has rows or a head, a log, and a snapshot on the disk of a stopped node.
fn left(directory: &Path, group: GroupId) -> [bool; 3] {
    let (state, opened) = StateDb::open(&directory.join("state"), StateSizes::default()).unwrap();
    let mut rows = opened.heads.contains_key(&group);
    let note = &mut |_: Table, _: &[u8], _: &[u8]| {
        rows = true;
        Ok(())
    };
    state.snapshot(group).rows(note).unwrap();
    let (_, logs) = LogDb::open(&directory.join("log")).unwrap();
    let snapshots = Snapshots::open(&directory.join("snapshots")).unwrap();
    [rows, logs.contains_key(&group), !snapshots.list(group).unwrap().is_empty()]
}

/// Gives a group an empty snapshot.
fn add_snapshot(directory: &Path, group: GroupId) -> Snapshots {
    let head = AppliedState { index: Index(9), ..AppliedState::default() };
    let membership = Membership { voters: vec![1], ..Membership::default() };
    let header =
        Header { group, kind: Kind::Resident, head, term: Term(1), membership, engine: String::new() };
    let snapshots = Snapshots::open(&directory.join("snapshots")).unwrap();
    snapshots.create(&header).unwrap().finish().unwrap();
    snapshots
}

/// Writes a key and shuts the node down, which flushes this write and all earlier ones.
async fn flush_and_stop(node: Node) {
    must_put(&node, "k", "last").await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_waits_for_a_looping_machine_that_is_deleted_and_nothing_of_it_stays() {
    let directory = tempfile::tempdir().unwrap();
    let (node, group, command) = looping(fuel(&directory, SECONDS)).await;
    // The node deletes it after the rows, which the test cannot see while the node runs.
    let snapshots = add_snapshot(directory.path(), group);
    node.delete_machine("attacker").await.unwrap();
    assert!(matches!(node.machine("attacker"), Err(Error::NotFound(_))));
    // A new machine of the same name is independent of the one that loops.
    create(&node, "attacker", NOTES).await;
    node.apply("attacker", Bytes::from_static(b"a=b")).await.unwrap();
    node.delete_machine("kv").await.unwrap();
    create_kv(&node).await;
    must_put(&node, "k", "after").await;
    node.delete_machine("attacker").await.unwrap();
    create(&node, "attacker", &attacker()).await;
    let successor = node.machine("attacker").unwrap().group;
    assert!(!command.is_finished(), "the guest ended too early for this test");

    // No log is left that could hold a decision on the command.
    let ended = command.await.unwrap();
    assert!(matches!(ended, Err(Error::Unknown(_))), "the command ended early: {ended:?}");
    WAIT.until_async("the node retries the removal", async || snapshots.list(group).unwrap().is_empty())
        .await;
    assert!(node.ready().is_ok());
    flush_and_stop(node).await;
    assert_eq!(left(directory.path(), group), [false; 3]);
    assert_eq!(left(directory.path(), successor), [true, true, false], "the new machine lost data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_stops_and_starts_while_a_deleted_machine_loops() {
    let directory = tempfile::tempdir().unwrap();
    let (node, group, command) = looping(fuel(&directory, FOR_EVER)).await;
    node.delete_machine("attacker").await.unwrap();
    must_put(&node, "k", "kept").await;
    let stopped = tokio::time::timeout(TIMEOUT, node.shutdown_within(Duration::from_millis(100))).await;
    stopped.expect("the node does not wait for the guest");
    assert!(command.await.unwrap().is_err());
    drop(node);

    let node = Node::open(config(&directory)).await.unwrap();
    assert!(node.machine("attacker").is_err());
    assert_eq!(get(&node, "k").await.unwrap(), b"kept");
    create(&node, "attacker", NOTES).await;
    flush_and_stop(node).await;
    assert_eq!(left(directory.path(), group), [false; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_answers_a_command_that_waits_behind_a_loop() {
    let directory = tempfile::tempdir().unwrap();
    let (node, _, first) = looping(fuel(&directory, FOR_EVER)).await;
    let second = commit_loop(&node).await;
    must_put(&node, "k", "later").await;
    node.shutdown_within(Duration::from_millis(100)).await;
    for command in [first, second] {
        let ended = tokio::time::timeout(TIMEOUT, command).await;
        assert!(ended.expect("the command is answered").unwrap().is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_drops_rows_and_snapshots_of_groups_that_the_catalog_does_not_know() {
    let (directory, node) = node_with_kv().await;
    let kv = node.machine("kv").unwrap().group;
    node.shutdown().await;
    drop(node);
    // Creates what a crash leaves after a group's log is deleted, but before its rows or its snapshots are.
    let (with_rows, with_snapshot) = (GroupId(70), GroupId(71));
    let applied_state = AppliedState { index: Index(9), ..AppliedState::default() };
    let (state, _) = StateDb::open(&directory.path().join("state"), StateSizes::default()).unwrap();
    state.write(with_rows, [(Table::Store, b"row", Some(b"value"))], &applied_state).unwrap();
    state.flush().unwrap();
    drop(state);
    add_snapshot(directory.path(), with_snapshot);
    assert_eq!(left(directory.path(), with_rows), [true, false, false]);
    assert_eq!(left(directory.path(), with_snapshot), [false, false, true]);

    let node = Node::open(config(&directory)).await.unwrap();
    flush_and_stop(node).await;
    assert_eq!(left(directory.path(), with_rows), [false; 3]);
    assert_eq!(left(directory.path(), with_snapshot), [false; 3]);
    assert_eq!(left(directory.path(), kv), [true, true, false], "a machine in the catalog lost data");
}
