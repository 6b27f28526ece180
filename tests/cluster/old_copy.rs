//! A node whose data directory is rolled back to an earlier copy, which lacks what the node acknowledged
//! since.

use std::fs;
use std::path::Path;

use statehouse::messages::Consistency;

use super::three_with_kv;
use crate::harness::in_process::{copy, get, put};

/// Replaces a data directory with a copy of `backup`.
fn restore(backup: &Path, directory: &Path) {
    fs::remove_dir_all(directory).unwrap();
    copy(backup, directory);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_old_copy_of_its_data_is_not_let_in_and_the_others_go_on() {
    let mut cluster = three_with_kv().await;
    cluster.node(0).apply("kv", put("a", "1")).await.unwrap();
    let (old, newest) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let place = cluster.directory(2).to_owned();
    cluster.stop(2).await;
    copy(&place, old.path());
    // The other nodes learn of the node's next run, in which it acknowledges more.
    cluster.start(2).await;
    for key in ["b", "c"] {
        cluster.node(2).apply("kv", put(key, "2")).await.unwrap();
    }
    cluster.assert_lockstep("kv").await;
    cluster.stop(2).await;
    copy(&place, newest.path());
    restore(old.path(), &place);
    // Starting the node again does not help.
    for _ in 0..4 {
        let why = cluster.start_failing(2).await;
        assert!(why.contains("old copy") && why.contains("member remove"), "{why}");
    }
    // The node is rejected even after the others have restarted, because the catalog has its counter.
    for other in [0, 1] {
        cluster.stop(other).await;
        cluster.start(other).await;
    }
    restore(old.path(), &place);
    let why = cluster.start_failing(2).await;
    assert!(why.contains("old copy"), "{why}");
    cluster.node(0).apply("kv", put("d", "3")).await.unwrap();
    // With its latest data, the node is accepted again.
    restore(newest.path(), &place);
    cluster.start(2).await;
    cluster.assert_lockstep("kv").await;
    for (key, value) in [("a", "1"), ("b", "2"), ("c", "2"), ("d", "3")] {
        let found = get(cluster.node(2), "kv", key, Consistency::Linearizable).await;
        assert_eq!(found.as_deref(), Some(value));
    }
    cluster.shutdown().await;
}
