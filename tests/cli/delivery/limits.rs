//! Timers, messages and replies under the limits of users, of batches and of guards.

use super::*;
use crate::harness::process::assert_has;
use crate::upgrades::run;
use crate::users::{add, enable, run_as};

#[test]
fn a_timer_has_the_present_limits_of_its_user() {
    let node = Node::audited(&[]);
    create(&node, "a");
    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["command", "--machine", "a"]]);
    let as_root = |line: &str| run_as(&node, &root, &Vec::from_iter(line.split(' '))).ok().to_owned();
    let as_ann = |command| run_as(&node, &ann, &["apply", "a", command]);
    as_root("user limit ann --leases 5 --state-bytes 2KiB");
    as_root("machine set a delivery_attempts=1");
    as_ann("times 6 after 3600000 note x").failed(1, &["may have 5 "]);
    as_ann("after 0 times 200 note hello").ok();
    WAIT.until("the timer fails", || as_root("outbox list a --failed").contains("a limit of its user"));
    assert_eq!(as_root("query a log"), "");

    as_root("user limit ann --state-bytes 12KiB");
    as_root("outbox retry a --all");
    WAIT.until("the timer fires", || as_root("query a log").lines().count() == 200);
    assert!(!as_root("query a log").contains("user="), "a timer has an owner, but no user");
    as_ann("times 200 note hello").failed(1, &["12288 bytes"]);
    // The session of the command is the fifth.
    as_ann("times 4 after 3600000 note x").ok();
}

#[test]
fn a_timer_that_a_limit_blocks_reaches_doctor_and_log() {
    let node = Node::audited(&[]);
    create(&node, "a");
    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["command", "--machine", "a"]]);
    let as_root = |line: &str| run_as(&node, &root, &Vec::from_iter(line.split(' ')));
    let is_reported = || as_root("doctor").text().contains("the timer 1 of a is blocked");
    as_root("user limit ann --state-bytes 10").ok();
    run_as(&node, &ann, &["apply", "a", "after 0 note hello"]).ok();
    WAIT.until("the doctor names the timer", is_reported);
    as_root("user limit ann --state-bytes 2KiB").ok();
    WAIT.until("the timer fires", || !is_reported());
    assert_has(&node.stop(), &["the timer 1 of ann is blocked: the command would exceed a limit"]);
}

#[test]
fn large_timers_that_are_due_together_all_fire_in_several_batches() {
    let node = one_node(&["a"]);
    let index = || run(&node, "apply a mend --json").json()["index"].as_u64().unwrap();
    run(&node, "outbox pause a").ok();
    apply(&node, "a", &format!("times 8 after 0 times 300 note {}", "x".repeat(15_000)));
    let before = index();
    run(&node, "outbox resume a").ok();
    wait_drained(&node, "a");
    assert!(index() >= before + 10, "each timer has a batch of its own");
}

#[test]
fn a_guard_fires_at_its_number_of_crashes_amid_many_messages() {
    let node = one_node(&["a", "b"]);
    apply(&node, "b", "break");
    node.run(["machine", "upgrade", "b", "--module", &other_courier(&node), "--guard", "1h"]).ok();
    run(&node, "outbox pause a").ok();
    apply(&node, "a", "times 10 send b fragile add 1");
    apply(&node, "a", "times 100 ask b add 1");
    run(&node, "outbox resume a").ok();
    wait_outbox(&node, "a", &[("messages", 0), ("failed", 10)]);
    assert_has(run(&node, "doctor").text(), &["(crashes: 3)"]);
    assert_eq!((ask(&node, "b", "count").as_str(), log(&node, "a").len()), ("100", 100));
}

#[test]
fn a_repeating_timer_that_is_refused_reaches_guard_metrics_doctor_and_log() {
    let node = one_node(&["a"]);
    node.run(["machine", "upgrade", "a", "--module", &other_courier(&node), "--guard", "1h"]).ok();
    apply(&node, "a", "every 50 renamed");
    WAIT.until("the guard fires", || node.page("/metrics").1.contains("guard_alarm{machine=\"a\"} 1"));
    assert_has(&node.page("/metrics").1, &["outbox_retrying{machine=\"a\"} 1"]);
    assert_has(run(&node, "doctor").text(), &["a refuses the ticks of repeating timers (1)"]);
    run(&node, "outbox drop a 1").ok();
    assert!(!run(&node, "doctor").text().contains("refuses the ticks"));
    assert_has(&node.stop(), &["the repeating timer 1 was refused with code 3: there is no such command"]);
}

#[test]
fn a_timer_whose_task_is_gone_counts_for_the_guard() {
    let (node, stock) = (one_node(&["a"]), component("stock"));
    run(&node, "outbox pause a").ok();
    apply(&node, "a", r#"times 3 after 0 {"bill":{}}"#);
    node.run(["machine", "upgrade", "a", "--module", &stock, "--guard", "1h", "--timeout", "600"]).ok();
    run(&node, "outbox resume a").ok();
    WAIT.until("the guard fires", || run(&node, "doctor").text().contains("(crashes: 3)"));
}
