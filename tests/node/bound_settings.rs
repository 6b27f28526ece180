//! Settings that affect outcomes are bound to the machine: a node whose settings changed replays its log with
//! the same outcomes as before.

use bytes::Bytes;
use statehouse::machine::outcome::{HostCode, Outcome};
use statehouse::node::Node;
use statehouse::node::config::NodeConfig;

use super::guests::*;

/// Creates a guest that counts to as many millions as the first byte of a command, and then writes that byte.
fn counts_millions() -> Vec<u8> {
    let items = r#"
        (import "statehouse:machine/store@0.1.0" "set" (func $set (param i32 i32 i32 i32)))
        (func $count (param $at i32)
            (local $left i32)
            (local.set $left (i32.mul (i32.load8_u (local.get $at)) (i32.const 1000000)))
            (loop (br_if 0 (local.tee $left (i32.sub (local.get $left) (i32.const 1)))))
            (call $set (local.get $at) (i32.const 1) (i32.const 0) (i32.const 0)))"#;
    let apply = "(if (local.get $case) (then (call $count (i32.wrap_i64 (local.get $a))))) (call $ok)";
    stored(&guest_text(items, apply, "(call $ok)"))
}

async fn count(node: &Node, millions: u8) -> Outcome {
    node.apply("counts", Bytes::from(vec![millions])).await.unwrap().outcome
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_left_in_the_log_end_as_before_whatever_the_fuel_in_the_settings_is_now() {
    let (directory, node) = new_node().await;
    create(&node, "counts", &counts_millions()).await;
    assert!(matches!(count(&node, 2).await, Outcome::Ok(_)));
    assert_eq!(count(&node, 200).await, Outcome::Host(HostCode::Exhausted));
    // Comes after the decision on the exhausted command, which is an entry of its own.
    assert!(matches!(count(&node, 2).await, Outcome::Ok(_)));
    let before = replica(&node, "counts");
    assert_eq!(node.machine("counts").unwrap().input_fuel, 100_000_000);
    assert!(node.metrics().await.contains("checkpoints_total 0\n"), "there is nothing to replay");
    let copies = [(); 2].map(|()| tempfile::tempdir().unwrap());
    copies.iter().for_each(|to| copy(directory.path(), to.path()));
    node.shutdown().await;

    // Each of these fuels would change the outcome of one of the two commands.
    for (copied, input_fuel) in copies.iter().zip([1_000_000, 100_000_000_000]) {
        let node = Node::open(NodeConfig { input_fuel, ..config(copied) }).await.unwrap();
        WAIT.until_async("the log is applied", async || replica(&node, "counts").applied >= before.applied)
            .await;
        assert_eq!(replica(&node, "counts").hash, before.hash, "fuel {input_fuel}");
        assert!(matches!(count(&node, 2).await, Outcome::Ok(_)));
        assert_eq!(count(&node, 200).await, Outcome::Host(HostCode::Exhausted));
        // A new machine gets the current fuel.
        create(&node, "later", &counts_millions()).await;
        assert_eq!(node.machine("later").unwrap().input_fuel, input_fuel);
        node.shutdown().await;
    }
}

/// Creates a guest whose commands take 188 MiB of memory.
fn takes_memory() -> Vec<u8> {
    let apply = "(if (local.get $case) (then
        (if (i32.eq (memory.grow (i32.const 3000)) (i32.const -1)) (then unreachable))))
        (call $ok)";
    stored(&guest_text("", apply, "(call $ok)"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_keeps_its_memory_limit_whatever_the_settings_are_now() {
    let directory = tempfile::tempdir().unwrap();
    let open = async |memory_bytes_max| {
        Node::open(NodeConfig { memory_bytes_max, ..config(&directory) }).await.unwrap()
    };
    let node = open(256 << 20).await;
    create(&node, "large", &takes_memory()).await;
    node.shutdown().await;
    drop(node);

    let node = open(128 << 20).await;
    create(&node, "small", &takes_memory()).await;
    for (name, expected) in
        [("large", Outcome::Ok(Bytes::new())), ("small", Outcome::Host(HostCode::Trapped))]
    {
        assert_eq!(node.apply(name, Bytes::from_static(b"x")).await.unwrap().outcome, expected, "{name}");
    }
    let limits = ["large", "small"].map(|name| node.machine(name).unwrap().memory_bytes_max);
    assert_eq!(limits, [256 << 20, 128 << 20]);
    node.shutdown().await;
}
