//! A leader runs a batch before its commit, and that commit comes late or never.

use rustix::process::Signal;
use statehouse::client::Client;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;

use crate::harness::cluster::{ThreeNodes, lead, wait_for_replicas};
use crate::harness::process::Node;
use crate::harness::wait::SOON;
use crate::operations::metric;

fn local_value(node: &Node, key: &str) -> String {
    node.run(["kv", "get", key, "--consistency", "local"]).ok().to_owned()
}

/// Kills both followers, and has the leader n0 run a put that it cannot commit. The client then goes away.
fn leader_with_uncommitted_put() -> ThreeNodes {
    (0..5).find_map(|_| try_uncommitted_put()).expect("a leader runs the put in one of five clusters")
}

/// `None` if the put has not run: on a busy computer, the leader may step down before it arrives.
fn try_uncommitted_put() -> Option<ThreeNodes> {
    let mut three = ThreeNodes::start_empty(&["--http", "127.0.0.1:0"]);
    three.create("kv", "builtin:kv");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect([&three.node(0).client])).unwrap();
    let put = |value: &str| PutRequest::new("k", value).to_envelope();
    let speculated = |three: &ThreeNodes| metric(three.node(0), "batches_speculated_total");
    let at_start = speculated(&three);
    SOON.until("the leader speculates", || {
        runtime.block_on(client.apply("kv", put("committed"))).unwrap();
        speculated(&three) > at_start
    });
    lead(three.node(0), "kv", "n0");
    wait_for_replicas(three.node(0), "kv");

    let before = speculated(&three);
    // The leader steps down after a second without followers, and killing takes longer than stopping.
    (1..3).for_each(|number| three.node(number).signal(Signal::STOP));
    let uncommitted = put("uncommitted");
    let call = runtime.spawn(async move { client.apply("kv", uncommitted).await });
    (1..3).for_each(|number| three.kill(number));
    SOON.until("the put has run or failed", || speculated(&three) > before || call.is_finished());
    let has_run = speculated(&three) > before;
    assert_eq!(local_value(three.node(0), "k"), "committed");
    call.abort();
    assert!(!matches!(runtime.block_on(call), Ok(Ok(_))), "the put was acknowledged");
    has_run.then_some(three)
}

#[test]
fn a_batch_that_has_run_takes_effect_only_with_its_commit() {
    let mut three = leader_with_uncommitted_put();
    // Of these two, only n0 can win the election.
    three.restart(1);
    assert_eq!(three.node(0).run(["kv", "get", "k"]).ok(), "uncommitted");
    three.restart(2);
    wait_for_replicas(three.node(0), "kv");
}

#[test]
fn a_batch_that_another_leader_replaces_leaves_no_trace() {
    let mut three = leader_with_uncommitted_put();
    three.node(0).signal(Signal::STOP);
    three.restart_all(1..3);
    three.node(1).run(["kv", "put", "other", "new"]).ok();
    three.node(0).signal(Signal::CONT);
    assert_eq!(three.node(0).run(["kv", "get", "other"]).ok(), "new");
    assert_eq!(local_value(three.node(0), "k"), "committed");
    wait_for_replicas(three.node(0), "kv");
}
