//! A node that has no memory for a guest, although the machine's limit allows it.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, prlimit};

use crate::harness::cluster::{ThreeNodes, lead, wait_for_replicas};
use crate::harness::process::{Node, memory_bytes, write_file};
use crate::harness::wait::Wait;
use crate::text::{guest_text, stored};

/// Bytes that the node can still allocate while it is short of memory: less than the guest needs.
pub const SLACK_BYTES: u64 = 100 << 20;

/// Limits the private memory of a node's process to what it has now and `slack`, or ends the limit.
pub fn limit_memory(node: &Node, slack: Option<u64>) {
    let pid = node.pid();
    let current = slack.map(|slack| memory_bytes(node.process.0.id(), "VmData") + slack);
    prlimit(Some(pid), Resource::Data, Rlimit { current, maximum: None }).expect("our own child");
}

/// Creates a guest that takes 187 MiB for each command, and refuses the command if it does not get them.
pub fn large() -> Vec<u8> {
    let apply = "(if (local.get $case) (then
            (if (i32.eq (i32.const -1) (memory.grow (i32.const 3000))) (then
                (return (call $refuse (i32.const 1) (i32.const 0) (i32.const 0)))))))
        (call $ok)";
    stored(&guest_text("", apply, "(call $ok)"))
}

/// The error of a command that is sent only once.
pub async fn error_of(node: &Node, machine: &str) -> String {
    let client = statehouse::Client::new([&node.client]).unwrap();
    client.apply(machine, "x").await.unwrap_err().to_string()
}

#[test]
fn a_node_without_memory_for_a_command_leaves_it_to_the_others_and_catches_up() {
    let three = ThreeNodes::start();
    let module = write_file(three.directory.path(), "large.wasm", large());
    three.node(1).run(["machine", "create", "large", "--module", &module, "--timeout", "60"]).ok();
    wait_for_replicas(three.node(1), "large");
    three.node(1).run(["apply", "large", "first"]).ok();

    for short in [2, 0] {
        lead(three.node(1), "large", "n0");
        limit_memory(three.node(short), Some(SLACK_BYTES));
        three.node(1).run(["apply", "large", "second", "--timeout=60"]).ok();
        let is_served = || three.node(1).run(["apply", "large", "third"]).code == 0;
        Wait::up_to(Duration::from_secs(60)).until("the other nodes serve the machine", is_served);
        let verified = three.node(1).run(["machine", "verify", "large"]);
        assert_eq!(verified.code, 1, "a replica has halted: {verified:?}");
        let stdout = verified.text();
        assert!(
            stdout.contains("cannot allocate memory") && stdout.matches("in lockstep").count() == 2,
            "{stdout}"
        );
        limit_memory(three.node(short), None);
        wait_for_replicas(three.node(1), "large");
    }

    // If no node has the memory, all go on once they have it.
    (0..3).for_each(|number| limit_memory(three.node(number), Some(SLACK_BYTES)));
    let error = tokio::runtime::Runtime::new().unwrap().block_on(error_of(three.node(1), "large"));
    assert!(error.contains("cannot allocate memory"), "{error}");
    (0..3).for_each(|number| limit_memory(three.node(number), None));
    wait_for_replicas(three.node(1), "large");
    three.node(1).run(["apply", "large", "fifth"]).ok();
}
