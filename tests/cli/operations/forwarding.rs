//! Commands through a node without a replica.

use super::*;
use crate::harness::cluster::lead;

#[test]
fn a_node_without_a_replica_remembers_the_leader_and_follows_a_change() {
    let root = directory();
    let a = with_counter(root.path(), "a", &[]);
    a.run(["balance", "pause"]).ok();
    a.run(["machine", "replicas", "sum", "2"]).ok();
    let _b = start(root.path(), "b", &["--join", &a.client]);
    wait_replicated(&a, "sum", 2);
    let c = start(root.path(), "c", &["--join", &a.client]);
    for leader in ["b", "a", "b"] {
        lead(&a, "sum", leader);
        let before = metric(&c, "requests_forwarded_total");
        for number in 0..10 {
            c.run(["apply", "sum", "1", "--idempotency-key", &format!("{before}-{number}")]).ok();
        }
        // By way of the other replica, each command would be forwarded twice.
        let forwarded = metric(&c, "requests_forwarded_total") - before;
        assert!((10..20).contains(&forwarded), "{forwarded} forwarded to {leader}");
    }
    assert_eq!(c.run(["apply", "sum", "0"]).ok(), "30");
}
