//! Upgrades, rollbacks and rehearsals of a machine whose rows are converted as the guest libraries do it.

use std::time::Duration;

use super::run;
use crate::harness::process::{Node, assert_has, component, write_file};
use crate::harness::wait::Wait;
use crate::text::{component_of, guest_text, stored};

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);

/// Converts the table `t` to version 2 in two steps. Another command sets a timer, and answers with its id.
fn second_version() -> Vec<u8> {
    let items = r#"
        (import "statehouse:machine/store@0.1.0" "get" (func $get (param i32 i32 i32)))
        (import "statehouse:machine/store@0.1.0" "set" (func $set (param i32 i32 i32 i32)))
        (import "statehouse:machine/messages@0.1.0" "schedule" (func $schedule (param i32 i32 i64 i64 i32)))
        (import "statehouse:machine/messages@0.1.0" "cancel" (func $cancel (param i64) (result i32)))
        (data (i32.const 200) "{\"$migrate\":{}}")
        (data (i32.const 220) "t\00av2:7")
        (data (i32.const 240) "\00migrations")
        (data (i32.const 260) "[{\"table\":\"t\",\"version\":2,\"failed\":0,\"failures\":[]}]")
        (func $timer (param $length i32) (param $at i64)
            (call $schedule (i32.const 200) (local.get $length) (local.get $at)
                (i64.const 0) (i32.const 128)))"#;
    let apply = "
        (if (i32.eq (local.get $case) (i32.const 3)) (then
            (drop (call $cancel (i64.const 1)))
            (call $set (i32.const 240) (i32.const 11) (i32.const 260) (i32.const 52))
            (call $timer (i32.const 15) (i64.const 0))
            (return (call $ok))))
        (if (i32.ne (local.get $b) (i32.const 15)) (then
            (call $timer (i32.const 1) (i64.add (local.get $time) (i64.const 3600000)))
            (return (call $answer (i32.const 136) (i32.const 1)))))
        (call $get (i32.const 220) (i32.const 3) (i32.const 128))
        (if (i32.eqz (i32.load8_u (i32.const 128))) (then
            (call $set (i32.const 220) (i32.const 3) (i32.const 223) (i32.const 4))
            (call $timer (i32.const 15) (i64.const 0))))
        (call $ok)";
    let query = "(call $answer (i32.const 260) (i32.const 52))";
    component_of(&guest_text(items, apply, query), &[], "stored-extended")
}

/// Returns a node whose machine `m` knows no command and no version, and the files of both modules.
fn start() -> (Node, String, String) {
    let node = Node::temporary(&[]);
    let unknown = "(call $refuse (i32.const 2) (i32.const 0) (i32.const 0))";
    let apply = format!("(if (i32.eq (local.get $case) (i32.const 1)) (then (return {unknown}))) (call $ok)");
    let first = write_file(node.directory(), "1.wasm", stored(&guest_text("", &apply, unknown)));
    let second = write_file(node.directory(), "2.wasm", second_version());
    (node.with_machine("m", &first), first, second)
}

fn wait_no_step(node: &Node) {
    WAIT.until("no step waits", || !run(node, "outbox list m --waiting").ok().contains("$migrate"));
}

#[test]
fn an_upgrade_that_makes_rows_unreadable_needs_force() {
    let (node, first, second) = start();
    let upgrade = |rest: &str| run(&node, &format!("machine upgrade m --module {rest}"));
    upgrade(&second).ok();
    wait_no_step(&node);
    let history = run(&node, "machine history m");
    let preview = run(&node, "machine rollback m --dry-run");
    assert!(preview.code == 1 && preview.text().contains("cannot read the rows of version 2"), "{preview:?}");
    upgrade(&first).failed(1, &["cannot read the rows of version 2", "--force"]);
    assert_eq!(run(&node, "machine history m").ok(), history.ok());
    upgrade(&format!("{first} --force")).ok();
    // The table is abandoned now.
    upgrade(&component("courier")).ok();
    upgrade(&second).ok();
}

#[test]
fn a_rehearsal_ignores_the_steps_of_the_last_migration_and_keeps_the_ids_of_later_timers() {
    let (node, _, second) = start();
    run(&node, &format!("machine upgrade m --module {second}")).ok();
    wait_no_step(&node);
    let lines = ["", " --argument new"].map(|rest| format!("machine rehearse m --module {second}{rest}"));
    for line in &lines {
        assert_has(run(&node, line).text(), &["Inconclusive: no command"]);
    }
    run(&node, "apply m later --idempotency-key k").ok();
    for line in &lines {
        assert_has(run(&node, line).ok(), &["Inputs: 1 compared", "No problems"]);
    }
}

#[test]
fn a_paused_migration_causes_a_warning_and_ends_after_a_rollback() {
    let (node, _, second) = start();
    run(&node, "outbox pause m").ok();
    let upgraded = run(&node, &format!("machine upgrade m --module {second} --guard 1h"));
    assert_has(&upgraded.stderr, &["the outbox of m is paused", "the guard may end"]);
    run(&node, "machine rollback m").ok();
    assert_has(run(&node, "outbox list m --waiting").ok(), &["$migrate"]);
    run(&node, "outbox resume m").ok();
    wait_no_step(&node);
    assert!(!run(&node, "doctor").text().contains("outbox"));
    assert_has(&node.stop(), &["a migration has stopped"]);
}
