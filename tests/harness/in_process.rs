//! A cluster of nodes in this process, each with a directory and a port of its own.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use statehouse::error::Error;
use statehouse::id::StateHash;
use statehouse::kv::Call;
use statehouse::kv::messages::{PutRequest, RangeRequest};
use statehouse::messages::Consistency;
use statehouse::node::Node;
use statehouse::node::config::{Join, NodeConfig, PeerConfig};

use super::wait::Wait;

/// Timeout of every wait. Long, because the computers that run the tests are slow and busy.
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Cluster {
    members: Vec<Member>,
    settings: fn(&mut NodeConfig),
}

struct Member {
    directory: tempfile::TempDir,
    name: String,
    /// The address that it listened on first, and listens on again after a restart.
    peer_address: String,
    node: Option<Node>,
}

/// An address of a node's own, so that no other socket takes its port while it is stopped. Only Linux has
/// more loopback addresses than one.
fn own_address() -> String {
    static NODES: AtomicU32 = AtomicU32::new(0);
    let host =
        format!("127.251.{}.{}", std::process::id() % 250, 1 + NODES.fetch_add(1, Ordering::Relaxed) % 250);
    format!("{}:0", if cfg!(target_os = "linux") { &host } else { "127.0.0.1" })
}

impl Cluster {
    pub async fn of(nodes: usize) -> Cluster {
        Cluster::with(nodes, |_| {}).await
    }

    /// Starts a cluster with `settings` applied to the configuration of each node.
    pub async fn with(nodes: usize, settings: fn(&mut NodeConfig)) -> Cluster {
        let mut cluster = Cluster { members: Vec::new(), settings };
        for _ in 0..nodes {
            cluster.join().await;
        }
        cluster.wait("all nodes know each other", |node| node.members().len() == nodes).await;
        cluster
    }

    /// Adds a node. The first one bootstraps the cluster, the others join it.
    pub async fn join(&mut self) {
        let name = format!("n{}", self.members.len() + 1);
        let directory = tempfile::tempdir().unwrap();
        let node = Node::open(self.config(&directory, &name, &own_address())).await.unwrap();
        let peer_address = node.peer_address().unwrap();
        self.members.push(Member { directory, name, peer_address, node: Some(node) });
    }

    /// Tries to add a node called `name`, and returns the error text if that fails.
    pub async fn try_join(&self, name: &str) -> Result<(), String> {
        let directory = tempfile::tempdir().unwrap();
        match Node::open(self.config(&directory, name, "127.0.0.1:0")).await {
            Ok(node) => {
                node.shutdown().await;
                Ok(())
            }
            Err(why) => Err(why.to_string()),
        }
    }

    fn config(&self, directory: &tempfile::TempDir, name: &str, listen: &str) -> NodeConfig {
        let introducer = self.members.iter().find_map(|member| member.node.clone());
        let mut config = NodeConfig {
            bootstrap: introducer.is_none(),
            join: introducer.map(|node| Join(Arc::new(node))),
            peer: Some(PeerConfig { listen: listen.into(), advertise: None }),
            // Clusters of several tests share this process's address space.
            instances_max: 256,
            compile_in: super::compiler::compile_in(),
            ..NodeConfig::new(directory.path(), name)
        };
        (self.settings)(&mut config);
        config
    }

    pub fn node(&self, number: usize) -> &Node {
        self.members[number].node.as_ref().expect("the node is running")
    }

    /// The running nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.members.iter().filter_map(|member| member.node.as_ref())
    }

    pub fn directory(&self, number: usize) -> &Path {
        self.members[number].directory.path()
    }

    /// Whether a node leads a machine's group, as far as it knows.
    pub fn leads(&self, number: usize, machine: &str) -> bool {
        let node = self.node(number);
        let replica = node.machine(machine).ok().and_then(|machine| machine.replica);
        replica.is_some_and(|replica| replica.leader == Some(node.status().node))
    }

    pub async fn stop(&mut self, number: usize) {
        let node = self.members[number].node.take().expect("the node is running");
        node.shutdown().await;
    }

    /// Starts all nodes at the same time, because they wait for each other. None may be running.
    pub async fn start_all(&mut self) {
        let configs: Vec<NodeConfig> = self
            .members
            .iter()
            .map(|member| self.config(&member.directory, &member.name, &member.peer_address))
            .collect();
        let opening = futures_util::future::join_all(configs.into_iter().map(Node::open));
        let opened = tokio::time::timeout(TIMEOUT, opening).await.expect("the nodes start in time");
        for (member, node) in self.members.iter_mut().zip(opened) {
            member.node = Some(node.unwrap());
        }
    }

    /// Starts a node that was stopped.
    pub async fn start(&mut self, number: usize) {
        let member = &self.members[number];
        let config = self.config(&member.directory, &member.name, &member.peer_address);
        let opening = async {
            loop {
                match Node::open(config.clone()).await {
                    // A request that is still in progress keeps the directory locked.
                    Err(Error::FailedPrecondition(why)) if why.contains("in use by process") => {
                        tokio::time::sleep(Duration::from_millis(10)).await;
                    }
                    opened => break opened.unwrap(),
                }
            }
        };
        let node = tokio::time::timeout(TIMEOUT, opening).await.expect("the node starts in time");
        self.members[number].node = Some(node);
    }

    /// Starts a stopped node that is expected to fail, and returns the reason.
    pub async fn start_failing(&self, number: usize) -> String {
        let member = &self.members[number];
        let config = self.config(&member.directory, &member.name, &member.peer_address);
        let failing = async {
            match Node::open(config).await {
                Err(why) => why.to_string(),
                Ok(node) => {
                    let why = node.failed().await.to_string();
                    node.shutdown().await;
                    why
                }
            }
        };
        tokio::time::timeout(TIMEOUT, failing).await.expect("the node fails in time")
    }

    pub async fn create_kv(&self, name: &str, replicas: u32) {
        let kv = self.node(0).builtin("kv").await.unwrap();
        self.node(0).create_replicated(name, kv, Bytes::new(), replicas).await.unwrap();
        self.wait("every node knows the machine", |node| node.machine(name).is_ok()).await;
    }

    /// Waits until `holds` returns true for all running nodes.
    pub async fn wait(&self, description: &str, holds: impl Fn(&Node) -> bool) {
        Wait::up_to(TIMEOUT).until_async(description, async || self.nodes().all(&holds)).await;
    }

    /// Waits until all replicas of a machine have applied the same index, and compares their hashes.
    pub async fn assert_lockstep(&self, machine: &str) {
        let stands = |node: &Node| {
            let replica = node.machine(machine).ok()?.replica?;
            Some((replica.applied, replica.hash, replica.halted))
        };
        // A node may not know the machine yet, or may still be opening its replica.
        let is_due = |node: &&Node| {
            self.nodes()
                .filter_map(|any| any.machine(machine).ok())
                .any(|info| info.replicas.contains(&node.id()))
        };
        let mut last = Vec::new();
        for _ in 0..TIMEOUT.as_millis() / 20 {
            last = self.nodes().filter_map(stands).collect();
            let complete = self.nodes().filter(is_due).all(|node| stands(node).is_some());
            let serving = last.iter().all(|(_, _, halted)| halted.is_none());
            if complete && serving && last.windows(2).all(|pair| pair[0].0 == pair[1].0) {
                let hashes: Vec<StateHash> = last.iter().map(|(_, hash, _)| *hash).collect();
                assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{machine} diverged: {last:?}");
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("the replicas of {machine} do not all serve at the same index: {last:?}");
    }

    pub async fn shutdown(self) {
        let nodes: Vec<Node> = self.members.iter().filter_map(|member| member.node.clone()).collect();
        futures_util::future::join_all(nodes.iter().map(Node::shutdown)).await;
    }
}

/// Whether a node has a replica of the machine that can serve. A replica that waits for its module cannot.
pub fn serves(node: &Node, machine: &str) -> bool {
    let replica = node.machine(machine).ok().and_then(|machine| machine.replica);
    replica.is_some_and(|replica| replica.halted.is_none())
}

pub fn put(key: &str, value: &str) -> Bytes {
    PutRequest { key: key.into(), value: value.into(), ..Default::default() }.to_envelope().into()
}

pub async fn get(node: &Node, machine: &str, key: &str, consistency: Consistency) -> Option<String> {
    let request = RangeRequest { key: key.into(), ..Default::default() }.to_envelope();
    let answered = node.query(machine, request.into(), consistency).await.unwrap();
    let found = RangeRequest::answer(&answered.outcome.unwrap()).unwrap().kvs.pop();
    found.map(|kv| String::from_utf8(kv.value).unwrap())
}

/// Copies a directory with all its contents.
pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
