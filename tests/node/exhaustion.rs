//! Resident guests that use up their limits: commands that loop, and queries that leak memory.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use statehouse::machine::outcome::{HostCode, Outcome};
use statehouse::messages::Consistency;
use statehouse::node::Node;

use super::guests::*;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a guest that counts its commands in one byte and answers with the count, but loops at commands
/// that begin with `l`. Each query leaks a mebibyte of memory.
fn counts_and_leaks() -> Vec<u8> {
    let items = r#"
        (import "statehouse:machine/snapshot-stream@0.1.0" "write" (func $write (param i32 i32)))
        (import "statehouse:machine/snapshot-stream@0.1.0" "read" (func $read (param i32 i32)))
        (func (export "statehouse:machine/snapshot@0.1.0#save") (result i32)
            (call $write (i32.const 16) (i32.const 1))
            (i32.store8 (i32.const 96) (i32.const 0)) (i32.const 96))
        (func (export "statehouse:machine/snapshot@0.1.0#restore") (result i32)
            (call $read (i32.const 1) (i32.const 112))
            (i32.store8 (i32.const 16) (i32.load8_u (i32.load (i32.const 112))))
            (i32.store8 (i32.const 96) (i32.const 0)) (i32.const 96))"#;
    let apply = "(if (i32.eq (local.get $case) (i32.const 1)) (then
            (if (i32.eq (i32.load8_u (i32.wrap_i64 (local.get $a))) (i32.const 108)) (then (loop (br 0))))
            (i32.store8 (i32.const 16) (i32.add (i32.load8_u (i32.const 16)) (i32.const 1)))))
        (call $answer (i32.const 16) (i32.const 1))";
    let query = "(if (i32.eq (i32.const -1) (memory.grow (i32.const 16))) (then unreachable))
        (call $answer (i32.const 16) (i32.const 1))";
    resident(&guest_text(items, apply, query))
}

async fn apply(node: &Node, command: &'static str) -> Outcome {
    let applied = tokio::time::timeout(TIMEOUT, node.apply("m", command.into())).await;
    applied.unwrap_or_else(|_| panic!("{command} is not answered: the machine hangs")).unwrap().outcome
}

fn counted(count: u8) -> Outcome {
    Outcome::Ok(Bytes::from(vec![count]))
}

/// The machine used to hang forever: the log refused the leader's decision that the command had run out of
/// fuel, because too many batches in it were not applied yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_loops_does_not_keep_those_behind_it_waiting() {
    let (directory, node) = new_node().await;
    create(&node, "m", &counts_and_leaks()).await;
    for round in 0..2_u8 {
        // The first command is in the log before the others arrive, which follow in separate batches.
        let commands = ["loop", "add", "add", "loop", "add"].map(|command| apply(&node, command));
        let outcomes = join_all(commands).await;
        let exhausted = || Outcome::Host(HostCode::Exhausted);
        let count = |added| counted(3 * round + added);
        assert_eq!(outcomes, [exhausted(), count(1), count(2), exhausted(), count(3)]);
    }
    node.shutdown().await;
    drop(node);
    let node = Node::open(config(&directory)).await.unwrap();
    assert_eq!(apply(&node, "add").await, counted(7));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_does_not_fail_for_memory_that_earlier_ones_have_used_up() {
    let (_directory, node) = new_node().await;
    create(&node, "m", &counts_and_leaks()).await;
    assert_eq!(apply(&node, "add").await, counted(1));
    for number in 0..300 {
        let answered = node.query("m", Bytes::new(), Consistency::Linearizable).await;
        let answered = answered.unwrap_or_else(|why| panic!("query {number}: {why}"));
        assert_eq!(answered.outcome, Ok(Bytes::from(vec![1])));
    }
    node.shutdown().await;
}
