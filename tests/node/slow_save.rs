//! A resident guest whose `save` loops delays neither other machines nor its own clients.

use std::time::{Duration, Instant};

use bytes::Bytes;
use statehouse::error::Error;
use statehouse::messages::Consistency;
use statehouse::node::Node;
use statehouse::node::config::NodeConfig;

use super::guests::*;

/// Less than the minute after which the host ends `save`.
const TIMEOUT: Duration = Duration::from_secs(40);

/// A `save` that the host ends after a minute.
const LOOP: &str = "(loop (br 0)) unreachable";

/// A resident guest whose `save` is `body`.
fn saves(body: &str) -> Vec<u8> {
    let items = format!(
        "(func (export \"statehouse:machine/snapshot@0.1.0#save\") (result i32) {body})
        (func (export \"statehouse:machine/snapshot@0.1.0#restore\") (result i32) unreachable)"
    );
    resident(&guest_text(&items, "(call $ok)", "(call $ok)"))
}

/// A stored guest that grants a lease of half a second for each command, and emits an event when a lease has
/// ended.
fn grants_leases() -> Vec<u8> {
    let items = r#"
        (import "statehouse:machine/leases@0.1.0" "grant" (func $grant (param i64 i32)))
        (import "statehouse:machine/events@0.1.0" "emit" (func $emit (param i32 i32 i32 i32 i32)))"#;
    let apply = "(if (i32.eq (local.get $case) (i32.const 1)) (then
            (call $grant (i64.const 500) (i32.const 128))))
        (if (i32.eq (local.get $case) (i32.const 2)) (then
            (call $emit (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 0) (i32.const 0))))
        (call $ok)";
    stored(&guest_text(items, apply, "(call $ok)"))
}

fn snapshot_files(directory: &tempfile::TempDir) -> Vec<String> {
    let entries = std::fs::read_dir(directory.path().join("snapshots")).unwrap();
    entries.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()).collect()
}

/// Creates the machine `slow`, and waits until it loops in `save`.
async fn begin_slow_save(node: &Node, directory: &tempfile::TempDir) {
    create(node, "slow", &saves(LOOP)).await;
    for _ in 0..4 {
        node.apply("slow", Bytes::new()).await.unwrap();
    }
    WAIT.until_async("the guest saves itself", async || snapshot_files(directory).len() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_end_and_the_state_is_flushed_while_a_guest_saves_slowly() {
    let directory = tempfile::tempdir().unwrap();
    let often = NodeConfig { resident_snapshot_entries: 2, flush_interval_ms: 300, ..config(&directory) };
    let node = Node::open(often).await.unwrap();
    create(&node, "leases", &grants_leases()).await;
    begin_slow_save(&node, &directory).await;

    let revision = || replica(&node, "leases").revision.0;
    for round in 1..=3 {
        let granted = Instant::now();
        let applied = node.apply("leases", Bytes::new()).await.unwrap();
        assert_eq!(applied.revision.0, round, "the lease has just begun");
        WAIT.until_async("the lease ends", async || revision() == round + 1).await;
        let took = granted.elapsed();
        assert!(took >= Duration::from_millis(500), "the lease ended after {took:?}");
    }
    let checkpoints = async || metric(&node, "statehouse_checkpoints_total").await;
    let before = checkpoints().await;
    node.apply("leases", Bytes::new()).await.unwrap();
    WAIT.until_async("a flush", async || checkpoints().await != before).await;
    assert_eq!(snapshot_files(&directory).len(), 1, "`save` has ended too early for this test");

    let begun = Instant::now();
    node.shutdown_within(Duration::from_millis(100)).await;
    assert!(begun.elapsed() < TIMEOUT, "the node stopped after {:?}", begun.elapsed());
    assert_ne!(snapshot_files(&directory).len(), 1, "the incomplete snapshot was not removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_answers_while_it_is_saved() {
    let (directory, node) = new_node_with(|config| config.resident_snapshot_entries = 2).await;
    begin_slow_save(&node, &directory).await;
    for _ in 0..3 {
        let answered = node.query("slow", Bytes::new(), Consistency::Linearizable);
        tokio::time::timeout(TIMEOUT, answered).await.expect("the query is answered in time").unwrap();
        let applied = node.apply("slow", Bytes::new());
        tokio::time::timeout(TIMEOUT, applied).await.expect("the command is applied in time").unwrap();
    }
    assert_eq!(snapshot_files(&directory).len(), 1, "`save` has ended too early for this test");
    node.shutdown_within(Duration::from_millis(100)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_goes_on_while_an_upgrade_of_it_waits_for_a_save_that_loops() {
    let (_directory, node) = new_node().await;
    create(&node, "slow", &saves(LOOP)).await;
    let next = push(&node, &saves("(call $ok)")).await.unwrap().digest;
    let mut upgrading = Box::pin(node.upgrade_machine("slow", next, Bytes::new()));
    for _ in 0..3 {
        let applied = node.apply("slow", Bytes::new());
        tokio::select! {
            upgraded = &mut upgrading => panic!("the upgrade ended: {upgraded:?}"),
            applied = tokio::time::timeout(TIMEOUT, applied) => drop(applied.expect("in time").unwrap()),
        }
    }
    let (_, upgraded) = tokio::join!(node.shutdown_within(Duration::from_millis(100)), upgrading);
    assert!(matches!(upgraded, Err(Error::Unavailable(_))), "{upgraded:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_that_cannot_hand_the_state_over_says_why() {
    let (_directory, node) = new_node().await;
    // Saves an empty state, and traps when it restores it.
    let restores = saves("(i32.store8 (i32.const 96) (i32.const 0)) (i32.const 96)");
    create(&node, "traps", &saves("unreachable")).await;
    create(&node, "saves", &restores).await;
    let next = push(&node, &restores).await.unwrap().digest;
    for (machine, reason) in [("traps", "(`save` fails: "), ("saves", "(`restore` fails: ")] {
        let applied = replica(&node, machine).applied;
        let Err(Error::Guest(why)) = node.upgrade_machine(machine, next, Bytes::new()).await else {
            panic!("{machine} was upgraded")
        };
        assert!(why.contains(reason) && why.contains("unreachable"), "{why}");
        assert_eq!(replica(&node, machine).applied, applied, "the upgrade is in the log");
        node.apply(machine, Bytes::new()).await.unwrap();
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_stays_of_a_machine_that_is_deleted_while_it_saves_itself() {
    let (directory, node) = new_node_with(|config| config.resident_snapshot_entries = 2).await;
    // Takes about a second, and then succeeds.
    let save = "(local $left i32) (local.set $left (i32.const 1000000000))
        (loop (br_if 0 (local.tee $left (i32.sub (local.get $left) (i32.const 1))))) (call $ok)";
    create(&node, "slow", &saves(save)).await;
    for _ in 0..2 {
        node.apply("slow", Bytes::new()).await.unwrap();
    }
    let names = || snapshot_files(&directory);
    WAIT.until_async("the guest saves itself", async || !names().is_empty()).await;
    node.delete_machine("slow").await.unwrap();
    assert!(names().iter().all(|name| !name.ends_with(".snap")), "`save` ended too early for this test");
    WAIT.until_async("the machine's files are removed", async || names().is_empty()).await;
    node.shutdown().await;
    assert!(names().is_empty(), "{:?}", names());
}
