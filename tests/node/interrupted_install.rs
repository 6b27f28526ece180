//! A node that stopped while a snapshot replaced a machine's rows installs the snapshot again if it still
//! exists, and never serves an incomplete machine.

use std::path::Path;

use bytes::Bytes;
use statehouse::entry::Membership;
use statehouse::error::Error;
use statehouse::id::{GroupId, Index, StateHash, Term};
use statehouse::machine::view::Table;
use statehouse::node::Node;
use statehouse::storage::snapshot::{Header, Kind, Snapshots, write_rows};
use statehouse::storage::state::{StateDb, StateSizes};
use tempfile::TempDir;

use super::guests::*;

/// Creates the data of a stopped node with a machine `kv`, which has a key `k`, and a machine `notes`.
/// Returns the directory, the group of `kv` and its hash.
async fn prepared() -> (TempDir, GroupId, StateHash) {
    let (directory, node) = node_with_kv().await;
    create(&node, "notes", NOTES).await;
    must_put(&node, "k", "whole").await;
    let kv = node.machine("kv").unwrap();
    node.shutdown().await;
    (directory, kv.group, kv.replica.unwrap().hash)
}

/// Changes the state like a node that is killed while it installs a snapshot.
fn interrupt(directory: &Path, group: GroupId, index: Index) {
    let (state, _) = StateDb::open(&directory.join("state"), StateSizes::default()).unwrap();
    let mut replacement = state.replace(group, index).unwrap();
    replacement.put(Table::Store, b"half", &vec![0; 5 << 20]).unwrap();
    replacement.interrupt().unwrap();
    state.flush().unwrap();
}

/// Saves a snapshot of a stopped node's machine, as a node that runs `engine` does, and returns its index.
fn save(directory: &Path, group: GroupId, engine: &str) -> Index {
    let (state, opened) = StateDb::open(&directory.join("state"), StateSizes::default()).unwrap();
    let applied_state = opened.heads[&group];
    let membership = Membership { voters: vec![1], ..Membership::default() };
    let engine = engine.to_owned();
    let header = Header { group, kind: Kind::Stored, head: applied_state, term: Term(1), membership, engine };
    let mut writer = Snapshots::open(&directory.join("snapshots")).unwrap().create(&header).unwrap();
    write_rows(&mut writer, &state.snapshot(group)).unwrap();
    writer.finish().unwrap();
    applied_state.index
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_that_was_cut_short_is_done_again_from_its_snapshot() {
    let (directory, group, hash) = prepared().await;
    let index = save(directory.path(), group, "");
    interrupt(directory.path(), group, index);

    for _ in 0..2 {
        let node = Node::open(config(&directory)).await.unwrap();
        assert_eq!(replica(&node, "kv").hash, hash);
        assert_eq!(get(&node, "k").await.unwrap(), b"whole");
        node.shutdown().await;
    }
    let node = Node::open(config(&directory)).await.unwrap();
    must_put(&node, "k", "again").await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_cut_short_without_its_snapshot_is_not_served_and_can_be_deleted() {
    let (directory, group, _) = prepared().await;
    interrupt(directory.path(), group, Index(77));

    for _ in 0..2 {
        let node = Node::open(config(&directory)).await.unwrap();
        let error = put(&node, "k", "v").await.unwrap_err();
        assert!(matches!(error, Error::Damaged(_)), "{error:?}");
        let text = error.to_string();
        assert!(text.contains("\"kv\"") && text.contains("77") && text.contains("--as NEW_NAME"), "{text}");
        assert!(node.query("kv", Bytes::new(), Default::default()).await.is_err());
        let halted = replica(&node, "kv").halted.expect("the replica is halted");
        assert!(halted.contains("77"), "{halted}");
        node.apply("notes", Bytes::from_static(b"a=b")).await.expect("the other machine is served");
        node.shutdown().await;
    }
    let node = Node::open(config(&directory)).await.unwrap();
    node.delete_machine("kv").await.unwrap();
    node.shutdown().await;
    drop(node);
    let node = Node::open(config(&directory)).await.unwrap();
    create_kv(&node).await;
    must_put(&node, "k", "new").await;
    assert_eq!(get(&node, "k").await.unwrap(), b"new");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_does_not_make_a_machine_whole() {
    let (directory, group, _) = prepared().await;
    let index = save(directory.path(), group, "");
    interrupt(directory.path(), group, index);
    let path = directory.path().join(format!("snapshots/{group}-{index}.snap"));
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let node = Node::open(config(&directory)).await.unwrap();
    let error = put(&node, "k", "v").await.unwrap_err().to_string();
    assert!(error.contains(&path.display().to_string()), "{error}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_with_unknown_rules_is_not_installed_again() {
    const OTHER: &str = "47.0.0_0123456789abcdef";
    let (directory, group, _) = prepared().await;
    let index = save(directory.path(), group, OTHER);
    interrupt(directory.path(), group, index);
    for _ in 0..2 {
        let node = Node::open(config(&directory)).await.unwrap();
        let message = put(&node, "k", "v").await.unwrap_err().to_string();
        for part in [&*format!("under the rules {OTHER}"), "run the release that created the machine"] {
            assert!(message.contains(part), "{part:?} is not in {message}");
        }
        assert!(node.query("kv", Bytes::new(), Default::default()).await.is_err());
        node.apply("notes", Bytes::from_static(b"a=b")).await.expect("the other machine is served");
        node.shutdown().await;
    }
}
