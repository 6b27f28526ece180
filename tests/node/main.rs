//! A node as a library: opened in a directory of its own, used, stopped, opened again.

mod bound_settings;
mod deletion;
mod examples;
mod exhaustion;
mod guests;
#[path = "../harness/mod.rs"]
mod harness;
mod hostile;
mod interrupted_install;
mod leases;
mod looping_machines;
mod restores;
mod service;
mod slow_save;
mod wasi;
mod watches;

use bytes::Bytes;
use statehouse::id::{Digest, Index};
use statehouse::machine::outcome::Outcome;
use statehouse::messages::{Consistency, Push, World};
use statehouse::node::Node;
use statehouse::node::config::NodeConfig;

use guests::{WAIT, create_kv, get, must_put};
use harness::in_process::put;

const COUNTER: &[u8] = include_bytes!("../../guests/counter/counter.component.wasm");

fn config(directory: &tempfile::TempDir) -> NodeConfig {
    // Tests share this process's address space, of which a default node reserves an eighth.
    NodeConfig {
        bootstrap: true,
        instances_max: 256,
        compile_in: harness::compiler::compile_in(),
        ..NodeConfig::new(directory.path(), "test")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn puts_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::open(config(&directory)).await.unwrap();
    create_kv(&node).await;
    for number in 0..100 {
        must_put(&node, &format!("k{number}"), "v").await;
    }
    assert_eq!(get(&node, "k99").await.unwrap(), b"v");
    let hash = node.machine("kv").unwrap().replica.unwrap().hash;
    node.shutdown().await;
    drop(node);

    let node = Node::open(config(&directory)).await.unwrap();
    assert_eq!(get(&node, "k0").await.unwrap(), b"v");
    assert_eq!(get(&node, "k100").await, None);
    assert_eq!(node.machine("kv").unwrap().replica.unwrap().hash, hash);
    node.delete_machine("kv").await.unwrap();
    assert!(node.apply("kv", put("k", "v")).await.is_err());
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resident_machine_counts_on_from_its_snapshot_and_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let config = |directory| NodeConfig { resident_snapshot_entries: 8, ..config(directory) };
    let node = Node::open(config(&directory)).await.unwrap();
    let module = guests::push(&node, COUNTER).await.unwrap();
    assert_eq!(module.world, World::Resident);
    node.create_machine("counter", module.digest, Bytes::new()).await.unwrap();
    for _ in 0..10 {
        node.apply("counter", Bytes::from_static(b"2")).await.unwrap();
    }
    let refused = node.apply("counter", Bytes::from_static(b"two")).await.unwrap();
    assert!(matches!(refused.outcome, Outcome::Refused(_)), "{refused:?}");
    let snapshots = directory.path().join("snapshots");
    let is_snapshot = |name: std::ffi::OsString| name.to_string_lossy().ends_with(".snap");
    let saved = || std::fs::read_dir(&snapshots).unwrap().any(|file| is_snapshot(file.unwrap().file_name()));
    WAIT.until_async("a snapshot of the counter", async || saved()).await;
    node.apply("counter", Bytes::from_static(b"-0")).await.unwrap();
    node.shutdown().await;
    drop(node);

    let node = Node::open(config(&directory)).await.unwrap();
    let applied = node.apply("counter", Bytes::from_static(b"1")).await.unwrap();
    let local = Consistency::Local { min_index: applied.index };
    let answered = node.query("counter", Bytes::new(), local).await.unwrap();
    assert_eq!(answered.outcome, Ok(Bytes::from_static(b"21")));
    let at_once = Consistency::Local { min_index: Index(0) };
    assert_eq!(node.query("counter", Bytes::new(), at_once).await.unwrap().outcome, answered.outcome);
    node.shutdown().await;
}

fn error_text<T: std::fmt::Debug>(result: Result<T, statehouse::error::Error>) -> String {
    result.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_are_named_and_change_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::open(config(&directory)).await.unwrap();
    let kv = node.builtin("kv").await.unwrap();
    node.create_machine("kv", kv, Bytes::new()).await.unwrap();
    // A replica counts its instances after it has answered.
    let state = || {
        let mut machine = node.machine("kv").unwrap();
        let replica = machine.replica.take().unwrap();
        (machine, replica.applied, replica.revision, replica.hash)
    };
    let before = state();

    assert!(error_text(node.apply("no", Bytes::new()).await).contains("\"no\""));
    let large = Bytes::from(vec![0; (2 << 20) + 1]);
    let error = error_text(node.apply("kv", large).await);
    assert!(error.contains("2097153") && error.contains("2097152"), "{error}");
    assert!(error_text(node.create_machine("kv", kv, Bytes::new()).await).contains("already"));
    assert!(error_text(node.create_machine("A B", kv, Bytes::new()).await).contains("\"A B\""));
    let unknown = Digest::of(b"unknown");
    assert!(error_text(node.create_machine("x", unknown, Bytes::new()).await).contains(&unknown.to_string()));
    let refused = error_text(node.create_machine("x", kv, Bytes::from_static(b"junk")).await);
    assert!(refused.contains("refused its configuration"), "{refused}");
    assert!(node.machine("x").is_err(), "a machine that refused its first input exists");
    assert!(error_text(node.builtin("no").await).contains("kv"));
    assert!(error_text(node.delete_machine("no").await).contains("\"no\""));

    let push = |bytes: &'static [u8], digest| Push { digest, label: "bad".into(), bytes: bytes.into() };
    let error = error_text(node.push_module(push(b"junk", Digest::of(b"junk"))).await);
    assert!(error.contains("not a WebAssembly component"), "{error}");
    let error = error_text(node.push_module(push(b"junk", unknown)).await);
    assert!(error.contains("corrupted in transit"), "{error}");
    assert_eq!(node.modules().len(), 1);
    assert_eq!(state(), before);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_that_cannot_be_used_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display().to_string();
    let without = NodeConfig { bootstrap: false, ..config(&directory) };
    let error = error_text(Node::open(without).await.map(drop));
    assert!(error.contains("statehouse init") && error.contains(&path), "{error}");

    let node = Node::open(config(&directory)).await.unwrap();
    let error = error_text(Node::open(config(&directory)).await.map(drop));
    assert!(error.contains("in use") && error.contains(&path), "{error}");
    let kv = node.builtin("kv").await.unwrap();
    node.create_machine("kv", kv, Bytes::new()).await.unwrap();
    node.shutdown().await;
    drop(node);

    let other = NodeConfig { name: "other".into(), ..config(&directory) };
    let error = error_text(Node::open(other).await.map(drop));
    assert!(error.contains("other"), "{error}");

    let module = directory.path().join("modules").join(format!("{kv}.wasm"));
    let mut bytes = std::fs::read(&module).unwrap();
    bytes[1_000] ^= 1;
    std::fs::write(&module, bytes).unwrap();
    let node = Node::open(config(&directory)).await.unwrap();
    let error = error_text(node.apply("kv", put("k", "v")).await);
    assert!(error.contains(&kv.to_string()), "the error does not name the damaged module: {error}");
    node.shutdown().await;
}
