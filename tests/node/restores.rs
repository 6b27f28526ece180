//! Restores through the library: what the command line cannot provoke or observe.

use std::time::Duration;

use bytes::Bytes;
use statehouse::backup::messages::RestoreMachine;
use statehouse::backup::{
    self, BackupEndpoint, ImportStep, Repository, RestoreOptions, RestorePoint, SaveOptions, Schedule,
};
use statehouse::node::Node;

use super::guests::*;
use crate::harness::wait::Wait;

async fn node_with_guest() -> (Node, [tempfile::TempDir; 2]) {
    let (data, node) = new_node().await;
    create(&node, "guest", &super::wasi::guest()).await;
    (node, [data, tempfile::tempdir().unwrap()])
}

/// The guest stores random numbers, which derive from its group; a restored machine has another one.
#[tokio::test(flavor = "multi_thread")]
async fn the_archived_log_gives_the_same_hash_in_another_group() {
    let (node, [_data, backups]) = node_with_guest().await;
    let repository = || Repository::open(backups.path().to_str().unwrap()).unwrap();
    backup::save(&node, &repository(), &SaveOptions::default(), &|_, _| ()).await.unwrap();
    let index = node.apply("guest", Bytes::new()).await.unwrap().index;
    let schedule =
        Schedule { options: SaveOptions::default(), every: Duration::from_secs(3_600), archive_log: true };
    node.schedule_backups(repository(), schedule);
    let machine = Some(("guest".into(), "copy".into()));
    let options =
        RestoreOptions { point: RestorePoint::Index(index.0), machine, keep_history: true, cluster: None };
    let restores = async || backup::restore(&node, &repository(), &options, &|_, _| ()).await.is_ok();
    Wait::up_to(Duration::from_secs(60)).every_ms(100).until_async("the log is archived", restores).await;
    let hash = |name| node.replica(name).unwrap().unwrap().hash;
    assert_eq!(hash("copy"), hash("guest"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_a_restart_interrupts_leaves_no_machine() {
    let (node, [data, backups]) = node_with_guest().await;
    let repository = Repository::open(backups.path().to_str().unwrap()).unwrap();
    let saved = backup::save(&node, &repository, &SaveOptions::default(), &|_, _| ()).await.unwrap();
    node.delete_machine("guest").await.unwrap();
    let machine = saved.manifest.machines.first().cloned();
    node.import(ImportStep::Machine(RestoreMachine { machine, keep_history: false })).await.unwrap();
    WAIT.until_async("the restore begins", async || node.machine("guest").is_ok()).await;
    assert!(node.apply("guest", Bytes::new()).await.is_err());
    node.shutdown().await;
    drop(node);
    let node = Node::open(config(&data)).await.unwrap();
    WAIT.until_async("the machine is deleted", async || node.machines().is_empty()).await;
    backup::restore(&node, &repository, &RestoreOptions::default(), &|_, _| ()).await.unwrap();
    node.apply("guest", Bytes::new()).await.unwrap();
    node.shutdown().await;
}
