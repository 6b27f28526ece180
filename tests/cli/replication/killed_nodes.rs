//! Three nodes as three processes: one is killed, then all of them.

use crate::harness::cluster::{ports, start, wait_for_replicas};
use crate::harness::process::Node;

#[test]
fn a_killed_node_is_missed_by_nobody_and_a_killed_cluster_comes_back() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (root, ports) = (directory.path(), [ports(), ports(), ports()]);
    let mut nodes = start(root, 0..1, &ports);
    nodes.append(&mut start(root, 1..3, &ports));
    nodes[2].run(["machine", "create", "kv", "--module", "builtin:kv"]).ok();
    wait_for_replicas(&nodes[0], "kv");
    nodes[1].run(["kv", "put", "a", "1"]).ok();

    // This node bootstrapped the cluster, and leads the catalog.
    nodes.remove(0).kill();
    nodes[0].run(["kv", "put", "b", "2"]).ok();
    assert_eq!(nodes[1].run(["kv", "get", "a"]).ok(), "1");
    nodes.insert(0, start(root, 0..1, &ports).remove(0));
    assert_eq!(nodes[0].run(["kv", "get", "b"]).ok(), "2");

    // So soon after its creation, the cluster is not in the state database's files yet: nodes find the
    // addresses of their peers in the log.
    nodes.into_iter().for_each(Node::kill);
    let nodes = start(root, 0..3, &ports);
    for node in &nodes {
        assert_eq!(node.run(["kv", "get", "b"]).ok(), "2");
    }
    assert!(nodes[1].run(["machine", "verify", "kv"]).ok().matches("in lockstep").count() == 3);
}
