//! Messages between machines: with kills, rights, limits, restores and endless loops.

use super::*;
use crate::users::{add, enable, run_as};

#[test]
fn payments_are_applied_once_while_both_leaders_are_killed() {
    let mut three = three_nodes(&["a", "b"]);
    // The receiver's limit spreads the deliveries over the kills.
    three.node(0).run(["machine", "set", "b", "command_rate=200"]).ok();
    apply(three.node(0), "a", "add 5000");
    apply(three.node(0), "a", "times 1200 pay b 2");
    apply(three.node(0), "a", "send b note last");
    let count = |node: &Node, machine| ask(node, machine, "count").parse::<u64>().unwrap();
    for killed in [0, 1] {
        let before = count(three.node(2), "b");
        WAIT.until("payments arrive", || count(three.node(2), "b") >= (before + 100).min(2_400));
        three.kill(killed);
        count(three.node(2), "a");
        three.restart(killed);
    }
    assert!(wait_rows(three.node(2), "b", 1)[0].starts_with("last from=a at="));
    assert_eq!(count(three.node(2), "b"), 2_400, "the last message came after all others");
    wait_drained(three.node(2), "a");
    assert_eq!((count(three.node(2), "a"), count(three.node(2), "b")), (2_600, 2_400));
    ["a", "b"].into_iter().for_each(|name| wait_for_replicas(three.node(2), name));
}

#[test]
fn every_outcome_reaches_the_sender_or_the_operator() {
    let node = one_node(&["a", "b"]);
    apply(&node, "b", "break");
    assert_eq!(node.run(["apply", "a", "refuse send b note undone"]).code, 1);
    assert!(node.run(["apply", "a", "send Stock x"]).stderr.contains("bad-name"));
    assert!(node.run(["apply", "a", "after 400000000000 x"]).stderr.contains("too-far"));
    for command in ["add 5", "add -9", "fragile add 1"] {
        apply(&node, "a", &format!("ask b {command}"));
    }
    wait_rows(&node, "a", 3);
    apply(&node, "a", "ask nobody add 1");
    let expected = [
        "reply 1 answered 0 5",
        "reply 2 refused 2 the counter would be out of range",
        "reply 3 failed 0 the command crashed",
        "reply 4 unknown-receiver 0 no machine is called \"nobody\"",
    ];
    assert_eq!(wait_rows(&node, "a", 4), expected);
    assert!(log(&node, "b").is_empty());

    let id = apply(&node, "a", "send later add 7");
    wait_outbox(&node, "a", &[("failed", 1)]);
    create(&node, "later");
    node.run(["outbox", "retry", "a", &id]).ok();
    wait_drained(&node, "a");
    assert_eq!(ask(&node, "later", "count"), "7");

    // A new machine with the sender's name counts its messages from 1 again.
    node.run(["machine", "delete", "a", "--yes"]).ok();
    create(&node, "a");
    apply(&node, "a", "ask b add 1");
    assert_eq!(wait_rows(&node, "a", 1), ["reply 1 answered 0 6"]);
    node.run(["machine", "set", "a", "outbox_bytes=1KiB"]).ok();
    assert!(node.run(["apply", "a", "times 10 send b add 1"]).stderr.contains("outbox-full"));
}

#[test]
fn a_restored_sender_repeats_nothing_and_its_new_messages_arrive() {
    let (node, backups) = (one_node(&["a", "b"]), directory());
    let location = backups.path().to_str().unwrap();
    node.run(["outbox", "pause", "a"]).ok();
    apply(&node, "a", "ask b add 1");
    node.run(["backup", location]).ok();
    node.run(["outbox", "resume", "a"]).ok();
    wait_drained(&node, "a");
    apply(&node, "a", "times 3 send b add 10");
    wait_drained(&node, "a");

    node.run(["machine", "delete", "a", "--yes"]).ok();
    node.run(["restore", location, "--machine", "a"]).ok();
    apply(&node, "a", "send b add 100");
    node.run(["outbox", "resume", "a"]).ok();
    wait_drained(&node, "a");
    assert_eq!(
        log(&node, "a"),
        ["reply 1 unknown 0 it was applied before the sender's restore, and its answer is gone"]
    );
    assert_eq!(ask(&node, "b", "count"), "131");
}

#[test]
fn a_sender_needs_the_rights_of_a_user() {
    let node = one_node(&["a", "b", "c"]);
    let root = enable(&node);
    let rows = |machine| run_as(&node, &root, &["query", machine, "log"]).ok().to_owned();
    let outcome = |sender, receiver: &str| {
        let id =
            run_as(&node, &root, &["apply", sender, &format!("ask {receiver} note hello")]).ok().to_owned();
        let reply = |row: &str| Some(row.strip_prefix(&format!("reply {id} "))?.to_owned());
        WAIT.until_some("the reply arrives", || rows(sender).lines().find_map(reply))
    };
    let denied = "denied 0 the user \"machine:a\" lacks the right `command` on the receiver";
    assert_eq!(
        [outcome("a", "b"), outcome("a", "nobody")],
        [denied; 2],
        "even for an administrator's command"
    );
    add(&node, &root, "machine:a", &[&["command", "--machine", "b"]]);
    assert_eq!([outcome("a", "b"), outcome("a", "c")], ["answered 0 hello", denied]);
    assert!(outcome("c", "b").starts_with("denied"));
    assert!(rows("b").starts_with("hello from=a user=machine:a at=") && rows("b").lines().count() == 1);
}

#[test]
fn a_long_chain_of_messages_slows_down_and_other_messages_still_arrive() {
    let node = one_node(&["a", "b", "quiet"]);
    let count = || ask(&node, "a", "count").parse::<u128>().unwrap();
    apply(&node, "a", "echo b");
    WAIT.until("the chain is long", || count() > 60);
    let (begun, before) = (std::time::Instant::now(), count());
    apply(&node, "a", "after 1500 ask quiet add 1");
    assert!(wait_rows(&node, "a", 1)[0].ends_with("answered 0 1"));
    WAIT.until("the chain goes on", || count() > before + 10);
    // Each of the two machines sends at most ten times a second.
    let (sent, allowed) = (count() - before, begun.elapsed().as_millis() / 100 + 2);
    assert!(sent <= allowed, "{sent} messages, and {allowed} are allowed");
}

#[test]
fn machines_that_message_each_other_for_ever_can_be_stopped() {
    let node = one_node(&["a", "b", "quiet"]);
    apply(&node, "a", "times 20 echo b");
    WAIT.until("they loop", || ask(&node, "a", "count").parse::<u64>().unwrap() > 200);
    apply(&node, "quiet", "after 10 ask quiet add 1");
    assert_eq!(wait_rows(&node, "quiet", 1), ["reply 2 answered 0 1"]);
    node.run(["outbox", "pause", "a"]).ok();
    // A round that was under way may still arrive, and return.
    WAIT.until("the loop has stopped", || {
        let before = ask(&node, "b", "count");
        let rows = log(&node, "quiet").len();
        apply(&node, "quiet", "after 300 note passed");
        wait_rows(&node, "quiet", rows + 1);
        ask(&node, "b", "count") == before
    });
    node.run(["outbox", "drop", "a", "--all", "--yes"]).ok();
    node.run(["outbox", "resume", "a"]).ok();
    ["a", "b"].into_iter().for_each(|name| wait_drained(&node, name));
}
