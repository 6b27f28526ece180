//! Restores of one machine: the messages that they announce as lost or repeated, and the modules that they
//! bring along.

use serde_json::Value;

use super::archive::archiver;
use super::cuts::{balances, bank, open_account, send};
use super::*;
use crate::harness::process::{assert_has, write_file};

/// Each pair as `SENDER>RECEIVER LOST+BEFORE REPEATED+BEFORE`.
fn pairs(result: &Value) -> Vec<String> {
    assert_eq!(result["messages"]["unchecked"], serde_json::json!([]));
    let text = |pair: &Value| {
        assert_eq!(pair["exact"], true);
        let [sender, receiver] = ["sender", "receiver"].map(|field| pair[field].as_str().unwrap());
        let [lost, repeated] =
            ["lost", "repeated"].map(|it| format!("{}+{}", pair[it], pair[format!("{it}_before")]));
        format!("{sender}>{receiver} {lost} {repeated}")
    };
    result["messages"]["pairs"].as_array().unwrap().iter().map(text).collect()
}

/// Replaces a machine by its backup. Returns the pairs, which a dry run must have announced.
#[track_caller]
fn replace(node: &Node, location: &str, machine: &str) -> Vec<String> {
    let announced =
        pairs(&node.run(["restore", location, "--machine", machine, "--dry-run", "--json"]).json());
    node.run(["machine", "delete", machine, "--yes"]).ok();
    let done = node.run(["restore", location, "--machine", machine, "--json"]);
    assert_eq!(pairs(&done.json()), announced);
    assert_eq!(done.stderr.contains("warning"), !announced.is_empty(), "{}", done.stderr);
    node.run(["restore", location, "--machine", machine]).failed(1, &["already", "Nothing was restored"]);
    announced
}

#[test]
fn the_total_changes_by_the_announced_messages_also_after_an_earlier_restore() {
    let root = directory();
    let (node, location) = (bank(root.path()), path(root.path(), "backups"));
    send(&node, "a", "pay z 1");
    node.run(["backup", &location]).ok();
    for command in ["pay z 1", "ask z refuse add 1", "times 2 pay z 1"] {
        send(&node, "a", command);
    }
    send(&node, "z", "pay a 1");
    assert_has(
        node.run(["restore", &location, "--machine", "z", "--dry-run"]).ok(),
        &["3 messages from a to z will be lost", "1 message from z to a may be repeated"],
    );
    assert_eq!(replace(&node, &location, "z"), ["a>z 3+0 0+0", "z>a 0+0 1+0"]);
    assert_eq!(balances(&node, ["a", "z"]), [97, 101]);

    // This time, the archived log has some of the messages.
    let running = archiver(&node, &location);
    send(&node, "a", "times 5 pay z 1");
    running.signal(Signal::TERM);
    running.succeeds();
    send(&node, "a", "times 3 pay z 1");
    assert_eq!(replace(&node, &location, "a"), ["a>z 0+3 3+0", "z>a 0+0 0+1"]);
    assert_eq!(balances(&node, ["a", "z"]), [92, 109]);
}

#[test]
fn a_receiver_whose_first_message_is_in_the_archived_log_loses_nothing() {
    let root = directory();
    let (node, location) = (bank(root.path()), path(root.path(), "backups"));
    let running = archiver(&node, &location);
    send(&node, "a", "pay z 1");
    running.signal(Signal::TERM);
    running.succeeds();
    open_account(&node, "m");
    send(&node, "m", "pay a 1");
    assert_eq!(pairs(&node.run(["restore", &location, "--dry-run", "--json"]).json()), ["m>a 1+0 0+0"]);
}

#[test]
fn a_copy_announces_waiting_messages_that_only_the_archived_log_has() {
    let root = directory();
    let (node, location) = (bank(root.path()), path(root.path(), "backups"));
    let running = archiver(&node, &location);
    node.run(["outbox", "pause", "a"]).ok();
    node.run(["apply", "a", "times 2 pay z 1"]).ok();
    running.signal(Signal::TERM);
    running.succeeds();
    let result =
        node.run(["restore", &location, "--machine", "a", "--as", "b", "--dry-run", "--json"]).json();
    assert_eq!(result["messages"]["pairs"][0]["repeated"], 2, "{result}");
}

#[test]
fn a_message_that_waits_again_fails_only_if_it_was_not_applied() {
    let root = directory();
    let (node, location) = (bank(root.path()), path(root.path(), "backups"));
    node.run(["outbox", "pause", "a"]).ok();
    let ids =
        ["send z add 10", "send z add 200", "pay z 1"].map(|it| node.run(["apply", "a", it]).ok().to_owned());
    node.run(["backup", &location]).ok();
    node.run(["outbox", "drop", "a", &ids[1]]).ok();
    assert_eq!(balances(&node, ["a", "z"]), [99, 111]);
    send(&node, "a", "ask z refuse add 1");

    assert!(replace(&node, &location, "a").is_empty());
    assert_eq!(balances(&node, ["a", "z"]), [99, 111]);
    assert_eq!(node.run(["outbox", "list", "a", "--json"]).json()["failed"], 1);
    node.run(["outbox", "retry", "a", "--all"]).ok();
    assert_eq!(balances(&node, ["a", "z"]), [99, 311]);
}

#[test]
fn a_restored_message_waits_for_its_receiver_and_a_refunded_one_is_announced() {
    let root = directory();
    let node = bank(root.path());
    let [sender, receiver] = ["sender", "receiver"].map(|name| path(root.path(), name));
    node.run(["outbox", "pause", "a"]).ok();
    node.run(["apply", "a", "pay z 1"]).ok();
    node.run(["backup", &sender, "--machine", "a"]).ok();
    assert_eq!(balances(&node, ["a", "z"]), [99, 101]);
    node.run(["backup", &receiver, "--machine", "z"]).ok();
    let restore_sender_alone = || {
        for machine in ["z", "a"] {
            node.run(["machine", "delete", machine, "--yes"]).ok();
        }
        let done = node.run(["restore", &sender]);
        done.ok();
        assert_has(&done.stderr, &["1 of the waiting messages of \"a\"", "do not exist: \"z\""]);
    };
    restore_sender_alone();
    node.run(["outbox", "resume", "a"]).ok();
    WAIT.until("the lane is blocked", || node.run(["outbox", "list", "a"]).ok().contains("outbox drop a 1"));
    assert!(pairs(&node.run(["restore", &receiver, "--json"]).json()).is_empty());
    assert_eq!(balances(&node, ["a", "z"]), [99, 101]);

    // Another machine of the receiver's name does not understand the message, so the sender refunds it.
    restore_sender_alone();
    node.run(["machine", "create", "z", "--module", &component("counter"), "--timeout", "600"]).ok();
    assert_eq!(balances(&node, ["a"]), [100]);
    assert_eq!(replace(&node, &receiver, "z"), ["a>z 0+0 1+0"]);
    assert_eq!(balances(&node, ["a", "z"]), [100, 101]);
}

#[test]
fn the_backup_of_one_machine_can_be_rolled_back_in_a_new_cluster() {
    let root = directory();
    let (node, location) = (with_counter(root.path(), "a", &[]), path(root.path(), "backups"));
    // A custom section gives the same code another digest.
    let variant = [std::fs::read(component("counter")).unwrap(), vec![0, 2, 1, b'x']].concat();
    node.run(["apply", "sum", "1"]).ok();
    node.run(["machine", "upgrade", "sum", "--module", &write_file(root.path(), "next.wasm", variant)]).ok();
    node.run(["apply", "sum", "10"]).ok();
    node.run(["backup", &location, "--machine", "sum"]).ok();

    let restore =
        ["restore", &location, "--machine", "sum", "--name", "b", "--data-dir", &path(root.path(), "b")];
    offline(&restore).ok();
    offline(&restore).failed(2, &["has the data of a node"]);
    let new = start(root.path(), "b", &[]);
    new.run(["machine", "rollback", "sum", "--state", "--yes"]).ok();
    assert_eq!(new.run(["apply", "sum", "0"]).ok(), "1");
}
