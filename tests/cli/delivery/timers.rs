//! Timers across failover, restart, upgrade and restore, and crashes that no client sees.

use super::*;
use crate::harness::process::LoggedProcess;

#[test]
fn timers_fire_once_and_never_early_while_leaders_are_killed() {
    let mut three = three_nodes(&["a"]);
    apply(three.node(0), "a", "note start");
    let start_ms = time_of(&log(three.node(0), "a")[0]);
    apply(three.node(0), "a", &format!("spread 600 10 {}", start_ms + 500));
    wait_rows(three.node(0), "a", 20);
    three.kill(0);
    let fired = log(three.node(1), "a").len();
    // The new leader must wake without any command.
    wait_rows(three.node(1), "a", (fired + 20).min(601));
    (1..3).for_each(|number| three.kill(number));
    three.restart_all(0..3);
    wait_drained(three.node(2), "a");
    let lateness: Vec<i64> = log(three.node(2), "a")[1..].iter().map(|row| row.parse().unwrap()).collect();
    assert_eq!(lateness.len(), 600);
    assert!(lateness.iter().all(|late_ms| *late_ms >= 0), "{lateness:?}");

    // The group falls asleep after five idle seconds.
    apply(three.node(2), "a", "after 7000 note woken");
    let listed = wait_outbox(three.node(2), "a", &[("timers", 1)]);
    wait_drained(three.node(2), "a");
    assert!(log(three.node(2), "a")[601].starts_with("woken timer=601 "), "{listed}");
    wait_for_replicas(three.node(2), "a");
}

#[test]
fn crashes_that_no_client_sees_are_reported_and_their_timers_kept() {
    let data = directory();
    let node = Node::serve(data.path(), &[]);
    create(&node, "a");
    node.run(["machine", "set", "a", "delivery_attempts=2"]).ok();
    apply(&node, "a", "break");
    apply(&node, "a", "lease 1");
    WAIT.until("the crash is shown", || node.run(["machine", "show", "a"]).ok().contains("lease-ended"));
    assert!(node.run(["doctor"]).text().contains("lease-ended"));

    let id = apply(&node, "a", "after 0 fragile note released");
    assert!(wait_outbox(&node, "a", &[("failed", 1)]).to_string().contains("the command crashed"));
    let metrics = node.page("/metrics").1;
    // Two attempts of the timer, the lease, and the sessions of three commands.
    for name in ["traps_total", "unattended_crashes_total"] {
        assert!(metrics.contains(&format!("statehouse_machine_{name}{{machine=\"a\"}} 6\n")), "{metrics}");
    }
    let stderr = node.stop();
    assert!(stderr.contains("an input without a client crashed"), "{stderr}");

    let node = Node::serve(data.path(), &[]);
    node.run(["machine", "upgrade", "a", "--module", &component("courier")]).ok();
    apply(&node, "a", "mend");
    node.run(["outbox", "retry", "a", &id]).ok();
    wait_drained(&node, "a");
    assert!(matches!(&log(&node, "a")[..], [row] if row.starts_with("released timer=1 ")));
}

#[test]
fn a_restored_copy_does_nothing_until_it_is_resumed() {
    let (node, backups) = (one_node(&["a", "b"]), directory());
    let location = backups.path().to_str().unwrap();
    let timer = apply(&node, "a", "every 50 send b add 1");
    wait_outbox(&node, "a", &[("timers", 1)]);
    node.run(["backup", location]).ok();
    assert_eq!(apply(&node, "a", &format!("cancel {timer}")), "true");
    wait_drained(&node, "a");
    let count = ask(&node, "b", "count");

    let copied = node.run(["restore", location, "--machine", "a", "--as", "copy"]);
    assert!(copied.code == 0 && copied.stderr.contains("wait in the copy copy run again"), "{copied:?}");
    node.run(["restore", location, "--machine", "a", "--as", "moved", "--keep-history"]).ok();
    // A timer of a running machine measures several intervals.
    apply(&node, "a", "after 500 note passed");
    wait_rows(&node, "a", 1);
    assert_eq!(ask(&node, "b", "count"), count);
    node.run(["restore", location, "--machine", "b", "--as", "unused"]).ok();
    assert_eq!(wait_outbox(&node, "unused", &[])["paused"], true, "its module can send");
    for name in ["copy", "moved"] {
        assert_eq!(wait_outbox(&node, name, &[("timers", 1)])["paused"], true);
    }
    node.run(["outbox", "resume", "copy"]).ok();
    WAIT.until("the copy sends", || ask(&node, "b", "count") != count);
}

#[test]
fn a_node_that_starts_with_a_clock_far_ahead_can_be_stopped_before_a_timer_fires() {
    let root = directory();
    let data = root.path().join("data");
    let node = Node::serve(&data, &[]);
    create(&node, "a");
    apply(&node, "a", "after 86400000 note woken");
    node.stop();

    let mut command = serve_command(&data);
    command.env("LD_PRELOAD", clock_library(root.path())).env("CLOCK_SHIFT_S", (365 * 86_400).to_string());
    let ahead = LoggedProcess::spawn(&mut command, directory());
    WAIT.until("the node warns", || ahead.output().contains("stop the node within 10 s"));
    std::thread::sleep(Duration::from_secs(2));
    drop(ahead);

    let node = Node::serve(&data, &[]);
    wait_outbox(&node, "a", &[("timers", 1)]);
    assert!(log(&node, "a").iter().all(|row| !row.starts_with("woken")));
}
