//! Rehearsals: the faults that they catch, the live log, resident machines, and rights.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use super::variants::{self, Variant};
use super::{push_copy, run};
use crate::harness::process::{LoggedProcess, Node, assert_has, component, directory, wait};
use crate::harness::wait::Wait;
use crate::users::{add, enable, join, run_as};

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);

/// Creates the machine `t` with three accounts, of which one is closed.
fn create_tariff(node: &Node) {
    run(node, &format!("machine create t --module {} --replicas 1", component("tariff"))).ok();
    for name in ["ann", "bob", "eve"] {
        run(node, &format!("call t open {name} {name}@example.com")).ok();
    }
    for line in ["deposit ann 500", "charge ann 100", "close eve"] {
        run(node, &format!("call t {line}")).ok();
    }
}

/// Starts a rehearsal of `t`, and waits until it follows the log.
fn follow(node: &Node, module: &str) -> LoggedProcess {
    let mut command = node.command(["machine", "rehearse", "t", "--follow", "--module", module]);
    let mut rehearsal = LoggedProcess::spawn(&mut command, directory());
    wait_for_output(&mut rehearsal, "following the log");
    rehearsal
}

fn wait_for_output(rehearsal: &mut LoggedProcess, text: &str) {
    WAIT.until(text, || {
        rehearsal.assert_runs("the rehearsal");
        rehearsal.output().contains(text)
    });
}

#[test]
fn planted_faults_are_caught_a_good_version_passes_and_the_machine_does_not_change() {
    let node = Node::temporary(&[]);
    create_tariff(&node);
    let position = || {
        let replica = run(&node, "machine show t --json").json()["replica"].take();
        (replica["applied_index"].as_u64().unwrap(), replica["state_hash"].as_str().unwrap().to_owned())
    };
    let rehearse = |variant| {
        let module = variants::write(node.directory(), variant);
        run(&node, &format!("machine rehearse t --module {module}"))
    };
    let before = position();

    let lost = "! accounts: 2 rows would differ (lost: email)\n      key     accounts \"ann\"\n";
    let faults: [(Variant, &[&str]); 6] = [
        (Variant::RareCrash, &["! close: 1 command would crash", "is not implemented", "1 problem found"]),
        (Variant::Rounding, &["! charge: 1 outcome would differ", "(changed: balance)", "other events"]),
        (Variant::DroppedField, &[lost]),
        (Variant::DroppedFieldLater, &["and 2 timers", lost]),
        (Variant::Costly, &["no differences", "\n  ! charge ", "1 problem found"]),
        (Variant::RemovedFunction, &["would break clients\n  ! ", "close", "1 problem found"]),
    ];
    for (variant, parts) in faults {
        let done = rehearse(variant);
        assert_eq!(done.code, 1, "{variant:?}: {done:?}");
        assert_has(done.text(), parts);
    }
    assert_has(rehearse(Variant::Good).ok(), &["(added: currency)", "call: postpone\n\nNo problems in"]);
    assert_eq!(position(), before);

    run(&node, &format!("machine rehearse t --module {}", component("counter"))).failed(1, &["its world"]);
    run(&node, &format!("machine rehearse none --module {}", component("tariff"))).failed(1, &["none"]);
    run(&node, "machine rehearse t --module builtin:kv --for 1s").failed(2, &["--follow"]);
}

#[test]
fn a_rehearsal_follows_commands_and_timers_until_it_is_stopped_or_the_machine_is_upgraded() {
    let node = Node::temporary(&[]);
    run(&node, &format!("machine create t --module {}", component("tariff"))).ok();
    let [rounding, good] =
        [Variant::Rounding, Variant::Good].map(|variant| variants::write(node.directory(), variant));
    let (mut faulty, mut passing) = (follow(&node, &rounding), follow(&node, &good));
    run(&node, &format!("machine rehearse t --module {good}")).failed(1, &["2 rehearsals", "the limit"]);

    for line in ["open ann ann@example.com", "deposit ann 500", "postpone ann 100 1"] {
        run(&node, &format!("call t {line}")).ok();
    }
    wait_for_output(&mut faulty, "found: ! charge");
    assert_eq!(run(&node, "call t balance ann").ok(), "399", "the timer fires once, with the live module");
    faulty.process.signal(Signal::INT);
    assert_eq!(wait(&mut faulty.process.0).code(), Some(1));
    assert_has(&faulty.output(), &["(changed: balance)", "problems found"]);

    let timed = run(&node, &format!("machine rehearse t --module {good} --follow --for 100ms --json")).json();
    assert_eq!((&timed["passed"], &timed["skipped_entries"]), (&true.into(), &0.into()));
    run(&node, &format!("machine upgrade t --module {good}")).ok();
    assert_eq!(wait(&mut passing.process.0).code(), Some(1));
    assert_has(&passing.output(), &["ended early: the machine was replaced at"]);
}

#[test]
fn a_resident_machine_is_rehearsed_from_its_saved_state_also_after_a_restart() {
    let directory = directory();
    let data = directory.path().join("data");
    let node = Node::serve(&data, &[]);
    run(&node, &format!("machine create r --module {} --init 40", component("counter"))).ok();
    run(&node, "apply r 1").ok();
    let copy = push_copy(&node, directory.path(), "counter");
    node.stop();

    let node = Node::serve(&data, &[]);
    assert_eq!(run(&node, "apply r 1").ok(), "42");
    let report = run(&node, &format!("machine rehearse r --module {copy} --json")).json();
    assert!(report["passed"] == true && report["inputs"].as_u64() > Some(0), "{report}");
    assert_eq!(run(&node, "query r sum").ok(), "42");
    let with_query = run(&node, &format!("machine rehearse r --module {copy}"));
    assert_has(with_query.ok(), &["Queries: 1 tried, no differences", "No problems found."]);
}

#[test]
fn a_rehearsal_needs_rights_is_audited_and_runs_on_a_node_with_a_replica() {
    let directory = directory();
    let log = directory.path().join("audit.log");
    let first = Node::serve(&directory.path().join("a"), &["--name", "a"]);
    create_tariff(&first);
    let module = push_copy(&first, directory.path(), "tariff");
    let root = enable(&first);
    let mut second = join(&first, &directory.path().join("b"));
    let second = Node::start(second.arg("--audit-log").arg(&log).env("STATEHOUSE_TOKEN", &root));
    let rehearse = |name: &str, rights: &[&[&str]]| {
        let token = add(&first, &root, name, rights);
        run_as(&second, &token, &["machine", "rehearse", "t", "--module", &module])
    };
    rehearse("bob", &[&["query", "--machine", "t"]]).failed(1, &["manage the machine \"t\""]);
    rehearse("eve", &[&["manage", "--machine", "t"], &["query", "--machine", "other"]])
        .failed(1, &["query the machine \"t\""]);
    let allowed = rehearse("ann", &[&["manage", "query", "--machine", "t"]]);
    assert_has(allowed.ok(), &["a copy of t (a)", "no differences"]);

    let text = std::fs::read_to_string(&log).unwrap();
    let lines = text.lines().filter(|line| line.contains("Rehearsals/Start"));
    let lines = lines.map(|line| serde_json::from_str::<Value>(line).unwrap());
    let seen = Vec::from_iter(lines.map(|line| format!("{} {}", line["user"], line["outcome"])));
    assert_eq!(seen, [r#""bob" "PermissionDenied""#, r#""eve" "PermissionDenied""#, r#""ann" "Ok""#]);
}
