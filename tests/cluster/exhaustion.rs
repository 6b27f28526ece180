//! Commands that run out of fuel or stack while leaders change.

use std::time::Duration;

use bytes::Bytes;
use statehouse::error::Error;
use statehouse::id::ClusterVersion;
use statehouse::machine::outcome::{HostCode, Outcome};
use statehouse::node::Node;

use super::upgrades::text::{guest_text, stored};
use super::upgrades::{counts, push};
use crate::harness::in_process::Cluster;
use crate::harness::wait::SOON;

/// Only ends a test that hangs. Long commands run at a low priority.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Applies a command and returns its outcome, or `None` if a change of the leader left it unknown.
async fn apply(node: &Node, command: &'static str) -> Option<Outcome> {
    let applied = tokio::time::timeout(TIMEOUT, node.apply("m", command.into())).await;
    match applied.unwrap_or_else(|_| panic!("{command:?} is not answered: the machine hangs")) {
        Ok(applied) => Some(applied.outcome),
        Err(Error::Unknown(_)) => None,
        Err(why) => panic!("{command:?}: {why}"),
    }
}

/// Sends a command that loops and then `command` to a node, while the next node becomes the leader. Checks
/// that the loop is ended, and returns the outcome of `command`.
async fn apply_beside_loop(cluster: &Cluster, number: usize, command: &'static str) -> Option<Outcome> {
    let (node, next) = (cluster.node(number), format!("n{}", (number + 1) % 3 + 1));
    // The transfer may fail: the node may lead already, or may not have caught up yet.
    let transfer = node.transfer_leader(Some("m"), &next);
    let (looping, outcome, _) = tokio::join!(apply(node, "loop"), apply(node, command), transfer);
    assert!(looping.is_none_or(|outcome| outcome == Outcome::Host(HostCode::Exhausted)));
    outcome
}

#[tokio::test(flavor = "multi_thread")]
async fn the_current_leader_decides_about_a_command_that_loops() {
    // Fuel for about a tenth of a second per command.
    let mut cluster = Cluster::with(3, |config| config.input_fuel = 80_000_000).await;
    let module = push(cluster.node(0), counts('A')).await;
    cluster.node(0).create_replicated("m", module, Bytes::new(), 3).await.unwrap();
    for round in 0..4 {
        let counted = apply_beside_loop(&cluster, round % 3, "add").await;
        assert!(counted.is_none_or(|outcome| matches!(outcome, Outcome::Ok(_))));
    }
    // The leader stops while all replicas run the command.
    let leader = SOON.until_some("a node leads", || (0..3).find(|number| cluster.leads(*number, "m")));
    let other = cluster.node((leader + 1) % 3).clone();
    tokio::join!(apply(&other, "loop"), cluster.stop(leader));
    let is_counted = async || {
        let outcome = apply(&other, "add").await;
        outcome.inspect(|outcome| assert!(matches!(outcome, Outcome::Ok(_)), "{outcome:?}")).is_some()
    };
    SOON.until_async("the next leader answers", is_counted).await;
    cluster.start(leader).await;
    cluster.assert_lockstep("m").await;
    cluster.shutdown().await;
}

/// Creates a stored guest that loops at a command of four bytes, and at one of five bytes needs more than the
/// usual stack, but less than twice as much.
fn loops_and_sinks() -> Vec<u8> {
    let sink = "(func $sink (param i32) (result i32)
        (if (result i32) (i32.eqz (local.get 0))
            (then (i32.const 0))
            (else (i32.add (i32.const 1) (call $sink (i32.sub (local.get 0) (i32.const 1)))))))";
    let apply = "(if (i32.eq (local.get $case) (i32.const 1)) (then
            (if (i32.eq (local.get $b) (i32.const 4)) (then (loop (br 0))))
            (if (i32.eq (local.get $b) (i32.const 5)) (then (drop (call $sink (i32.const 40000)))))))
        (call $ok)";
    stored(&guest_text(sink, apply, "(call $ok)"))
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_of_a_stored_machine_agree_on_commands_that_run_out() {
    let cluster = Cluster::with(3, |config| config.input_fuel = 80_000_000).await;
    let module = push(cluster.node(0), loops_and_sinks()).await;
    cluster.node(0).create_replicated("m", module, Bytes::new(), 3).await.unwrap();
    let has_risen = |node: &Node| node.status().cluster_version == ClusterVersion::NEWEST;
    cluster.wait("the cluster's version rises", has_risen).await;
    for round in 0..3 {
        let sinking = apply_beside_loop(&cluster, round, "sinks").await;
        assert!(sinking.is_none_or(|outcome| outcome == Outcome::Ok(Bytes::new())));
    }
    cluster.assert_lockstep("m").await;
    cluster.shutdown().await;
}
