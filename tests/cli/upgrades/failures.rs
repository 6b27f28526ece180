//! Failures that are not crashes of commands: of queries, migrations, waiting inputs and snapshots.
//!
//! `guests/notes` writes any row, so it stands for a module whose rows the next one cannot read.

use std::time::Duration;

use serde_json::{Value, json};

use super::variants::{self, Variant};
use super::{push_copy, run};
use crate::harness::cluster::ThreeNodes;
use crate::harness::process::{Done, Node, assert_has, component, run_with, write_file};
use crate::harness::wait::Wait;
use crate::text::{guest_text, resident};

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);

fn apply(node: &Node, command: &str) -> Done {
    run_with(&mut node.command(["apply", "m", "-"]), command.as_bytes())
}

fn rehearse(node: &Node, module: &str) -> Done {
    run(node, &format!("machine rehearse m --module {module} --timeout 300"))
}

/// Waits until `doctor` reports a check, and returns its text.
fn wait_problem(node: &Node, check: &str) -> String {
    WAIT.until_some(check, || {
        let report: Value = serde_json::from_str(run(node, "doctor --json").text()).ok()?;
        let found = report["problems"].as_array()?.iter().find(|problem| problem["check"] == check)?;
        Some(format!("{}: {}", found["node"].as_str()?, found["problem"].as_str()?))
    })
}

#[test]
fn crashed_queries_of_all_replicas_reach_the_rehearsal_the_doctor_and_the_guard() {
    let (three, courier) = (ThreeNodes::start_empty(&[]), component("courier"));
    three.create("m", &component("notes"));
    let leader = three.node(0);
    apply(leader, "counter=short").ok();
    run(leader, "query m count").failed(1, &["no such note"]);
    assert_has(rehearse(leader, &courier).text(), &["! (queries): 1 call would crash", "has 8 bytes"]);

    run(leader, &format!("machine upgrade m --module {courier} --guard 1h --timeout 300")).ok();
    let crash = |number| run(three.node(number), "query m count --timeout 300").failed(1, &["trapped"]);
    crash(1);
    crash(2);
    WAIT.until("both have counted", || run(leader, "machine show m").ok().contains("2 of 3 crashes"));
    assert_has(&wait_problem(leader, "query_crashes"), &["n1: a query of m crashed"]);
    crash(0);
    assert_has(
        &wait_problem(leader, "guard_fired"),
        &["(crashes: 3)", "Do not run `statehouse machine confirm"],
    );
    assert_eq!(run(three.node(1), "query m counter").ok(), "short");
    WAIT.until("the crashes are of a former module", || !run(leader, "doctor").text().contains("a query"));
}

#[test]
fn a_row_of_another_type_fails_a_rehearsal_and_then_shows_in_metrics_and_a_bounded_log() {
    let (node, tariff) = (Node::temporary(&[]).with_machine("m", &component("notes")), component("tariff"));
    apply(&node, "accounts\0ann\0\x01=[]").ok();
    let node = node.kill_and_restart(&["--insecure"]);
    let found = ["! balance: 1 call would crash", r#"{"balance":{"account":"ann"}}"#];
    assert_has(rehearse(&node, &tariff).text(), &found);

    run(&node, &format!("machine upgrade m --module {tariff}")).ok();
    let begun = std::time::Instant::now();
    run(&node, "call m balance ann").failed(1, &["trapped"]);
    (0..20).for_each(|_| assert_has(&node.page("/v1/machines/m/balance?account=ann").1, &["trapped"]));
    let lines_max = 1 + begun.elapsed().as_secs() as usize / 10;
    assert_has(&node.page("/metrics").1, &["machine_query_traps_total{machine=\"m\"} 21\n"]);
    assert_eq!(run(&node, "doctor").code, 1);
    let log = node.stop();
    assert!((1..=lines_max).contains(&log.matches("a query crashed").count()), "{log}");
}

#[test]
fn unconverted_rows_fire_the_guard_which_returns_only_to_code_that_reads_the_rows() {
    for (row, check) in [("7", "guard_fired"), ("v2:7", "guard_failed")] {
        let node = Node::temporary(&[]).with_machine("m", &component("notes"));
        let copy = push_copy(&node, node.directory(), "notes");
        let set_failed = |rows: u32| {
            let table = json!({ "table": "t", "version": 2, "failed": rows, "failures": [] });
            apply(&node, &format!("\0migrations={}", json!({ "tables": [table] }))).ok();
        };
        set_failed(1);
        run(&node, &format!("machine upgrade m --module {copy} --guard 1h --guard-crashes 2")).ok();
        apply(&node, &format!("t\0a={row}")).ok();
        // The migration starts again. One row had failed before the upgrade.
        [0, 2].into_iter().for_each(set_failed);
        assert_has(run(&node, "machine show m").ok(), &["1 of 2 crashes"]);
        set_failed(3);

        assert_has(&wait_problem(&node, check), &["rollback m --state"]);
        assert_has(&wait_problem(&node, "unconverted_rows"), &["some rows (3)"]);
        assert_has(&node.page("/metrics").1, &["machine_unconverted_rows{machine=\"m\"} 3\n"]);
        let reason = "cannot read the rows of version 2 in the table";
        if check == "guard_failed" {
            run(&node, "machine rollback m").failed(1, &[reason]);
            run(&node, &format!("machine upgrade m --module {} --force", component("notes"))).ok();
            assert_has(&wait_problem(&node, "unreadable_rows"), &[reason]);
            assert_has(&node.stop(), &[reason]);
        } else {
            assert!(!run(&node, "doctor").text().contains(reason));
        }
    }
}

#[test]
fn a_rehearsal_tries_the_timers_replies_and_leases_of_a_paused_machine() {
    let node = Node::temporary(&[]).with_machine("m", &component("courier"));
    run(&node, "outbox pause m").ok();
    for command in ["every 3600000 add 1", "times 12 after 7200000 note late", "ask m add 1", "lease 3600000"]
    {
        apply(&node, command).ok();
    }
    let same = rehearse(&node, &component("courier"));
    let gaps =
        ["13 tried, no differences", "2 of the waiting timers", "no node remembers one", "in what was tried"];
    assert_has(same.ok(), &gaps);
    let unknown = ["! (timers): 11 outcomes would differ\n      input   add 1\n", "! (replies): 1 outcome"];
    assert_has(rehearse(&node, &component("notes")).text(), &unknown);
    assert_eq!(run(&node, "query m count").ok(), "0");
}

#[test]
fn a_rehearsal_without_commands_is_inconclusive_and_a_paused_machine_is_migrated() {
    let node = Node::temporary(&[]).with_machine("m", &component("tariff"));
    apply(&node, r#"{"open":{"unknown":1}}"#).failed(1, &["code 2"]);
    let idle = rehearse(&node, &component("tariff"));
    assert!(idle.code == 1 && !idle.text().contains("No problems"), "{idle:?}");
    assert_has(idle.text(), &["Inconclusive: no command", "call: charge, close, deposit, open, postpone"]);

    run(&node, "call m open ann a@b").ok();
    run(&node, "outbox pause m").ok();
    let paused = rehearse(&node, &variants::write(node.directory(), Variant::DroppedFieldLater));
    assert_has(paused.text(), &["and 2 timers", "! accounts: 1 row would differ", "! email: 1 outcome"]);
}

#[test]
fn failed_snapshots_and_queries_of_a_resident_machine_are_reported() {
    let node = Node::configured("[storage]\nresident_snapshot_entries = 10\n", &[]);
    let items = r#"(func (export "statehouse:machine/snapshot@0.1.0#save") (result i32) unreachable)
        (func (export "statehouse:machine/snapshot@0.1.0#restore") (result i32) unreachable)"#;
    let module =
        write_file(node.directory(), "m.wasm", resident(&guest_text(items, "(call $ok)", "unreachable")));
    let node = node.with_machine("m", &module);
    for _ in 0..10 {
        apply(&node, "1").ok();
    }
    run(&node, "query m any").failed(1, &["trapped"]);
    assert_has(&wait_problem(&node, "query_crashes"), &["a query of m"]);
    assert_has(&wait_problem(&node, "snapshots"), &["m gets no new snapshot"]);
    assert_has(&node.page("/metrics").1, &["machine_save_failed{machine=\"m\"} 1\n"]);
}
