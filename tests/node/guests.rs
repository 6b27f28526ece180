//! Guests for these tests, and functions to call a node.

use bytes::Bytes;
use statehouse::error::Error;
use statehouse::id::Digest;
use statehouse::machine::outcome::Outcome;
use statehouse::messages::{Applied, Consistency, ModuleInfo, Push, ReplicaInfo};
use statehouse::node::Node;
use statehouse::node::config::NodeConfig;
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::harness::in_process;
pub use crate::harness::in_process::copy;
use crate::harness::wait::{SOON, Wait};

#[path = "../../src/runtime/wasm/testing/text.rs"]
#[expect(dead_code, reason = "the tests inside the crate use the rest of it")]
mod text;

pub use text::{
    attacker, component_of, core_module_of, guest_text, guest_text_with_memory, many_functions, resident,
    section, stored, wrapped,
};

pub const WAIT: Wait = SOON;

/// Default settings, but with fuel for a tenth of a second per input and half a second per query, so that
/// tests of loops are short.
pub fn config(directory: &TempDir) -> NodeConfig {
    NodeConfig { input_fuel: 100_000_000, query_fuel: 500_000_000, ..super::config(directory) }
}

/// Opens a node in a new directory.
pub async fn new_node() -> (TempDir, Node) {
    new_node_with(|_| {}).await
}

/// Opens a node in a new directory, with `settings` applied to [`config`].
pub async fn new_node_with(settings: fn(&mut NodeConfig)) -> (TempDir, Node) {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config(&directory);
    settings(&mut config);
    (directory, Node::open(config).await.unwrap())
}

/// Opens a node with a machine `kv` in a new directory.
pub async fn node_with_kv() -> (TempDir, Node) {
    let (directory, node) = new_node().await;
    create_kv(&node).await;
    (directory, node)
}

/// Pushes a component.
pub async fn push(node: &Node, bytes: &[u8]) -> Result<ModuleInfo, Error> {
    let push = Push { digest: Digest::of(bytes), label: "test".into(), bytes: bytes.to_vec().into() };
    node.push_module(push).await
}

/// Pushes a component and creates a machine with it.
pub async fn create(node: &Node, name: &str, bytes: &[u8]) {
    let module = push(node, bytes).await.unwrap();
    node.create_machine(name, module.digest, Bytes::new()).await.unwrap();
}

/// Creates a key-value machine called `kv`.
pub async fn create_kv(node: &Node) {
    let kv = node.builtin("kv").await.unwrap();
    node.create_machine("kv", kv, Bytes::new()).await.unwrap();
}

pub async fn put(node: &Node, key: &str, value: &str) -> Result<Applied, Error> {
    node.apply("kv", in_process::put(key, value)).await
}

/// Puts a value, and panics unless the machine accepts it.
pub async fn must_put(node: &Node, key: &str, value: &str) {
    let applied = put(node, key, value).await.unwrap();
    assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}");
}

pub async fn get(node: &Node, key: &str) -> Option<Vec<u8>> {
    in_process::get(node, "kv", key, Consistency::Linearizable).await.map(String::into_bytes)
}

/// The smallest stored example guest: it stores `NAME=TEXT`.
pub const NOTES: &[u8] = include_bytes!("../../guests/notes/notes.component.wasm");

/// Sends the command that makes a machine of [`attacker`] loop, without waiting for it.
pub fn begin_loop(node: &Node, machine: &str) -> JoinHandle<Result<Applied, Error>> {
    let (node, machine) = (node.clone(), machine.to_owned());
    tokio::spawn(async move { node.apply(&machine, "loop".into()).await })
}

pub fn replica(node: &Node, machine: &str) -> ReplicaInfo {
    node.machine(machine).unwrap().replica.unwrap()
}

/// The value of a metric without labels.
pub async fn metric(node: &Node, name: &str) -> usize {
    let metrics = node.metrics().await;
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.expect("the node exports this metric").parse().expect("a number")
}
