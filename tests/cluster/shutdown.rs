//! Nodes that shut down under load: no request is lost, and none has an unknown outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use statehouse::Node;
use statehouse::error::Error;
use statehouse::messages::Consistency;
use tokio::sync::RwLock;
use tokio::task::JoinHandle;

use super::{WAIT, three_with_kv};
use crate::harness::in_process::{Cluster, get, put};

/// Clients of each node. Each sends one request at a time.
const CLIENTS: usize = 8;

/// Commands that must complete between two stops or starts.
const COMMANDS: u64 = 100;

/// Clients that write through all nodes that accept requests.
#[derive(Default)]
struct Load {
    /// By number; `None` once the node has stopped.
    nodes: Arc<RwLock<Vec<Option<Node>>>>,
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    clients: Vec<JoinHandle<Written>>,
}

/// The last value written to each key.
type Written = BTreeMap<String, String>;

impl Load {
    fn start(cluster: &Cluster) -> Load {
        let nodes: Vec<Option<Node>> = (0..3).map(|number| Some(cluster.node(number).clone())).collect();
        let mut load = Load { nodes: Arc::new(RwLock::new(nodes)), ..Load::default() };
        for number in 0..3 * CLIENTS {
            let (nodes, stop, done) = (load.nodes.clone(), load.stop.clone(), load.done.clone());
            load.clients.push(tokio::spawn(async move {
                let (mut written, mut turn) = (Written::new(), 0_u64);
                while !stop.load(Ordering::SeqCst) {
                    turn += 1;
                    let (key, value) = (format!("{number}-{}", turn % 7), format!("{turn}"));
                    write(&nodes, number, &key, &value).await;
                    written.insert(key, value);
                    done.fetch_add(1, Ordering::SeqCst);
                }
                written
            }));
        }
        load
    }

    /// Waits until [`COMMANDS`] more commands are done.
    async fn go_on(&self) {
        let before = self.done.load(Ordering::SeqCst);
        let goes_on = async || self.done.load(Ordering::SeqCst) >= before + COMMANDS;
        WAIT.every_ms(5).until_async("the clients make progress", goes_on).await;
    }

    async fn end(self) -> Vec<Written> {
        self.stop.store(true, Ordering::SeqCst);
        futures_util::future::try_join_all(self.clients).await.expect("a client got an unexpected response")
    }
}

/// Writes through a client's own node, or through the next one if that node refuses the command.
async fn write(nodes: &RwLock<Vec<Option<Node>>>, client: usize, key: &str, value: &str) {
    let known = nodes.read().await.clone();
    for place in 0..known.len() {
        let Some(node) = &known[(client + place) % known.len()] else { continue };
        match node.apply("kv", put(key, value)).await {
            Ok(_) => return,
            // Only a node that shuts down may return this, and it must not have applied the command.
            Err(Error::Unavailable(text)) if node.is_leaving() => {
                assert!(text.contains("not done"), "{text}")
            }
            Err(other) => panic!("a command failed because another node stopped: {other:?}"),
        }
    }
    panic!("no node accepted the command");
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_stop_under_load_leave_no_fate_unknown() {
    let mut cluster = three_with_kv().await;
    let load = Load::start(&cluster);
    let mut led = 0;
    for round in 0..6 {
        load.go_on().await;
        // Every second round stops the leader.
        let leader = (0..3).find(|number| cluster.leads(*number, "kv"));
        let stopped = leader.filter(|_| round % 2 == 0).unwrap_or(round % 3);
        led += u32::from(leader == Some(stopped));
        // The node refuses requests that still arrive.
        cluster.stop(stopped).await;
        load.nodes.write().await[stopped] = None;
        load.go_on().await;
        cluster.start(stopped).await;
        load.nodes.write().await[stopped] = Some(cluster.node(stopped).clone());
    }
    assert!(led >= 2, "only {led} of the stopped nodes were leaders");
    load.go_on().await;
    for written in load.end().await {
        for (key, value) in written {
            let found = get(cluster.node(0), "kv", &key, Consistency::Linearizable).await;
            assert_eq!(found.as_deref(), Some(value.as_str()), "{key}");
        }
    }
    cluster.assert_lockstep("kv").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_hands_over_its_leaderships_and_serves_until_then() {
    let cluster = three_with_kv().await;
    let leader = (0..3).find(|number| cluster.leads(*number, "kv")).expect("one node leads");
    let leaving = cluster.node(leader);
    assert!(!leaving.is_leaving());
    leaving.hand_over_within(Duration::from_secs(10)).await;
    assert!(leaving.is_leaving());
    assert!(!cluster.leads(leader, "kv"), "the node still leads");
    assert!(!leaving.members().iter().any(|member| member.leader && member.node == leaving.status().node));
    // It forwards the requests that it receives.
    leaving.apply("kv", put("a", "1")).await.unwrap();
    assert_eq!(get(leaving, "kv", "a", Consistency::Linearizable).await.as_deref(), Some("1"));
    leaving.close_door();
    let refused = leaving.apply("kv", put("b", "1")).await.unwrap_err();
    assert!(matches!(&refused, Error::Unavailable(text) if text.contains("not done")), "{refused:?}");
    let other = cluster.node((leader + 1) % 3);
    assert_eq!(get(other, "kv", "b", Consistency::Linearizable).await, None);
    cluster.shutdown().await;
}
