//! Histories, rollbacks of the code and of the state, guards, and confirmations.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use statehouse::{Client, Error, KeySpan, Outcome, SessionOptions, WatchSpec};
use tokio::runtime::Runtime;

use super::variants::{self, Variant};
use super::{push_copy, run};
use crate::harness::cluster::{ThreeNodes, lead, wait_for_replicas};
use crate::harness::process::{Done, Node, assert_has, component, directory, json_lines, run_with};
use crate::harness::wait::Wait;
use crate::users::{add, enable, join, run_as};

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);

fn apply(node: &Node, machine: &str, command: &str) -> Done {
    run_with(&mut node.command(["apply", machine, "-", "--timeout", "120"]), command.as_bytes())
}

fn history(node: &Node, machine: &str) -> Value {
    run(node, &format!("machine history {machine} --json")).json()
}

/// One field of each entry of a machine's history.
fn column(node: &Node, machine: &str, field: &str) -> Value {
    let history = history(node, machine);
    history["history"].as_array().expect("a list").iter().map(|entry| entry[field].clone()).collect()
}

fn wait_alarm(node: &Node, machine: &str) -> Value {
    WAIT.until_some(&format!("the guard of {machine} has fired"), || {
        Some(history(node, machine)["versions"]["alarm"].take()).filter(Value::is_object)
    })
}

#[test]
fn a_guard_returns_to_the_previous_code_and_raises_an_alarm_until_it_is_confirmed() {
    let node = Node::temporary(&[]);
    let faulty = variants::write(node.directory(), Variant::RareCrash);
    run(&node, &format!("machine create t --module {}", component("tariff"))).ok();
    run(&node, "call t open account=ann email=a@b").ok();
    run(&node, "call t open account=bob email=b@b").ok();
    run(&node, "machine rollback t").failed(1, &["no previous module"]);
    run(&node, "machine rollback t --state --yes").failed(1, &["no kept state"]);

    let upgrade = format!("machine upgrade t --module {faulty}");
    run(&node, &format!("{upgrade} --keep 31d")).failed(2, &["31d", "0 to 30d"]);
    run(&node, &format!("{upgrade} --guard 0s")).failed(2, &["1ms to 30d"]);
    run(&node, &format!("{upgrade} --guard-crashes 2")).failed(2, &["--guard"]);
    let upgraded = run(&node, &format!("{upgrade} --guard 10m"));
    upgraded.ok();
    assert_has(&upgraded.stderr, &["machine rollback t`", "rollback t --state`", "after 3 crashes"]);
    run(&node, "call t deposit account=ann amount=70").ok();
    for _ in 0..2 {
        run(&node, "call t close account=bob").failed(1, &["not implemented"]);
    }
    assert_has(run(&node, "machine show t").ok(), &["\nprevious  ", "1 command since", "2 of 3 crashes"]);
    run(&node, "call t close account=bob").failed(1, &["not implemented"]);
    assert_eq!(wait_alarm(&node, "t")["failed"], false);
    run(&node, "call t close account=bob").ok();
    assert_eq!(run(&node, "call t balance account=ann").ok(), "70");

    assert_eq!(column(&node, "t", "cause"), json!(["creation", "upgrade", "rollback by guard"]));
    let labels = ["tariff.component.wasm", "tariff-rarecrash.wasm", "tariff.component.wasm"];
    assert_eq!(column(&node, "t", "label"), json!(labels));
    assert_has(run(&node, "machine show t").ok(), &["alarm     the guard rolled back", "\nkept      "]);
    for command in ["status", "doctor"] {
        assert_has(run(&node, command).text(), &["the guard of t returned", "machine confirm t"]);
    }
    assert_has(&node.page("/metrics").1, &["statehouse_machine_guard_alarm{machine=\"t\"} 1\n"]);

    let keys = "changed accounts \"ann\"\n  deleted accounts \"bob\"";
    assert_has(run(&node, "machine rollback t --state --dry-run").ok(), &[keys]);
    run(&node, &upgrade).failed(1, &["this module fired its guard", "--force"]);
    run(&node, "machine confirm t").ok();
    assert!(!run(&node, "status").ok().contains("guard"));
    let gauges = ["guard_alarm{machine=\"t\"} 0\n", "kept_state_bytes{machine=\"t\"} 0\n"];
    assert_has(&node.page("/metrics").1, &gauges);
    run(&node, "machine rollback t --state --yes").failed(1, &["no kept state"]);
}

#[test]
fn the_kept_state_outlasts_a_repeated_upgrade_and_the_upgrade_after_a_rollback() {
    let node = Node::temporary(&[]).with_machine("t", &component("tariff"));
    run(&node, "call t open account=ann email=a@b").ok();
    let faulty = variants::write(node.directory(), Variant::DroppedField);
    let upgrade = format!("machine upgrade t --module {faulty} --guard 10m");
    run(&node, &upgrade).ok();
    let first = history(&node, "t");
    assert_has(&run(&node, &upgrade).stderr, &["was already done"]);
    assert_eq!(history(&node, "t"), first);

    run(&node, "machine rollback t").ok();
    assert_has(&run(&node, &upgrade).stderr, &["before the earlier upgrade"]);
    assert_has(run(&node, "machine rollback t --state --dry-run").ok(), &["also the later upgrades"]);
    run(&node, "machine rollback t --state --yes").ok();
    assert_eq!(run(&node, "call t email account=ann").ok(), "a@b");

    run(&node, &upgrade).ok();
    let next = run(&node, &format!("machine upgrade t --module {}", component("tariff")));
    assert_has(&next.stderr, &["is no longer kept"]);
}

#[test]
fn a_rollback_of_the_code_keeps_the_state_and_can_be_repeated_through_a_node_without_a_replica() {
    let directory = directory();
    let first = Node::serve(&directory.path().join("a"), &[]);
    let smaller = variants::write(directory.path(), Variant::RemovedFunction);
    run(&first, &format!("machine create t --module {smaller} --replicas 1")).ok();
    let node = Node::start(&mut join(&first, &directory.path().join("b")));
    let second = run(&node, &format!("module push {}", component("tariff"))).ok().to_owned();
    let third = variants::write(directory.path(), Variant::Rounding);
    run(&node, &format!("machine upgrade t --module {second} --keep 0")).ok();
    run(&node, "machine rollback t --state --yes").failed(1, &["no kept state"]);
    let upgraded = run(&node, &format!("machine upgrade t --module {third} --json")).json();
    assert_eq!(upgraded["versions"]["previous_module"], *second);
    run(&node, "call t open account=ann email=a@b").ok();
    run(&node, "call t deposit account=ann amount=1000").ok();
    assert_eq!(run(&node, "call t charge account=ann amount=100").ok(), "2");

    let index = &upgraded["versions"]["last_index"];
    run(&node, "machine rollback t --index 1").failed(1, &[&format!("is at index {index}")]);
    for _ in 0..2 {
        let done = run(&node, &format!("machine rollback t --index {index}"));
        assert_has(done.ok(), &[&format!("t runs {second}"), "--state` can still return"]);
    }
    assert_eq!(run(&node, "call t charge account=ann amount=100").ok(), "1");
    assert_eq!(run(&node, "machine show t --json").json()["module"], *second);

    let further = run(&node, "machine rollback t");
    further.ok();
    assert_has(&further.stderr, &["goes further back", "warning: the rollback breaks clients", "close"]);
    run(&node, &format!("machine rollback t --index {index}")).failed(1, &["was not rolled back"]);
    assert_eq!(
        column(&node, "t", "cause"),
        json!(["creation", "upgrade", "upgrade", "rollback", "rollback"])
    );

    // The kept state has outlasted both rollbacks, and brings its own module back.
    let done = run(&node, "machine rollback t --state --yes --json").json();
    assert_eq!((&done["module"], &done["lost_commands"]), (&json!(second), &json!(4)));
    assert_eq!(run(&node, "call t balance account=ann").ok(), "null");
}

#[test]
fn a_rollback_of_the_state_shows_its_loss_and_forks_keys_leases_sessions_and_watches() {
    let (directory, runtime) = (directory(), Runtime::new().unwrap());
    let node = Node::serve(&directory.path().join("data"), &[]);
    for line in [
        "machine create kv --module builtin:kv",
        "lease grant --ttl 1h --id 7",
        "kv put changed old",
        "kv put leased old --lease 7",
        "kv put same old",
        "machine upgrade kv --module builtin:kv",
        "kv put changed new",
        "lease revoke 7",
        "lease grant --ttl 1h --id 8",
        "kv put added\x1b new --lease 8",
    ] {
        run(&node, line).ok();
    }
    let client = runtime.block_on(Client::connect([&node.client])).unwrap();
    let session = runtime.block_on(client.open_session("kv", Duration::from_secs(600))).unwrap().session;
    let mut watch = runtime.block_on(client.watch("kv", WatchSpec::of(KeySpan::Key("same".into())))).unwrap();
    let revision = || run(&node, "machine show kv --json").json()["replica"]["revision"].as_u64().unwrap();
    let revision_before = revision();

    let keys = "1 added, 1 changed, 1 deleted\n  added   added\\u{1b}\n  changed changed\n  deleted leased\n";
    run(&node, "machine rollback kv --state").failed(1, &["2 commands", keys, "give --yes"]);
    assert_has(run(&node, "machine rollback kv --state --dry-run --limit 1").ok(), &["and 2 more"]);
    assert_eq!(run(&node, "kv get changed").ok(), "new");
    assert_has(
        run(&node, "machine rollback kv --state --yes").ok(),
        &["2 commands lost", "sessions have ended"],
    );

    assert_eq!(run(&node, "kv get a --prefix --count").ok(), "0");
    for key in ["changed", "leased", "same"] {
        assert_eq!(run(&node, &format!("kv get {key}")).ok(), "old");
    }
    assert!(revision() > revision_before);
    let ended = runtime.block_on(async { tokio::time::timeout(Duration::from_secs(60), watch.next()).await });
    assert!(matches!(ended, Ok(Err(Error::Compacted { .. }))), "{ended:?}");
    run(&node, &format!("lease show {session}")).failed(1, &[]);
    run(&node, "lease show 8").failed(1, &[]);
    run(&node, "lease renew 7").ok();
    run(&node, "lease revoke 7").ok();
    assert_eq!(run(&node, "kv get l --prefix --count").ok(), "0");
}

#[test]
fn a_kept_state_outlasts_a_restart_and_a_restore_and_brings_its_timers_back_until_it_expires() {
    let directory = directory();
    let (data, backups) = (directory.path().join("data"), directory.path().join("backups"));
    let node = Node::serve(&data, &[]);
    run(&node, &format!("machine create a --module {}", component("courier"))).ok();
    run(&node, &format!("machine create r --module {} --init 40", component("counter"))).ok();
    run(&node, "outbox pause a").ok();
    let timer = apply(&node, "a", "after 1 add 40").ok().to_owned();
    for (machine, guest, command) in [("a", "courier", "add 2"), ("r", "counter", "2")] {
        let module = push_copy(&node, directory.path(), guest);
        run(&node, &format!("machine upgrade {machine} --module {module}")).ok();
        apply(&node, machine, command).ok();
    }
    assert_eq!(apply(&node, "a", &format!("cancel {timer}")).ok(), "true");
    run(&node, "outbox resume a").ok();
    run(&node, &format!("backup {}", backups.display())).ok();
    node.kill();

    let node = Node::serve(&data, &[]);
    let restored = Node::serve(&directory.path().join("restored"), &[]);
    run(&restored, &format!("restore {} --keep-history", backups.display())).ok();
    for node in [&node, &restored] {
        assert_eq!(run(node, "query r sum").ok(), "42");
        assert_has(run(node, "machine rollback r --state --yes").ok(), &["1 command lost"]);
        assert_eq!(run(node, "query r sum").ok(), "40");
        assert_has(run(node, "machine rollback a --state --yes").ok(), &["statehouse outbox resume a"]);
        assert_eq!(run(node, "query a count").ok(), "0");
        run(node, "outbox resume a").ok();
        WAIT.until("the timer has fired", || run(node, "query a count").ok() == "40");
    }

    run(&node, &format!("machine upgrade a --module {} --keep 300ms", component("courier"))).ok();
    apply(&node, "a", "add 1").ok();
    WAIT.until("the kept state has expired", || history(&node, "a")["versions"]["kept_state"].is_null());
    run(&node, "machine rollback a --state --yes").failed(1, &["no kept state"]);
    assert_eq!(run(&node, "query a count").ok(), "41");
}

#[test]
fn rollbacks_need_the_right_to_manage_and_keys_the_right_to_query_and_both_are_audited() {
    let node = Node::audited(&[]).with_kv();
    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["manage", "query", "--machine", "kv"]]);
    let eve = add(&node, &root, "eve", &[&["manage", "--machine", "kv"]]);
    let bob = add(&node, &root, "bob", &[&["query", "--machine", "kv"], &["manage", "--machine", "other"]]);
    let tom = add(&node, &root, "tom", &[&["manage", "query", "--machine", "other"]]);
    let run = |token: &str, line: &str| run_as(&node, token, &line.split(' ').collect::<Vec<_>>());
    run(&root, "machine upgrade kv --module builtin:kv --guard 1m").ok();
    run(&root, "kv put private value").ok();

    run(&tom, "machine history kv").failed(1, &["use the machine \"kv\""]);
    for line in ["rollback kv --state --dry-run", "rollback kv --state --yes --index 1", "confirm kv"] {
        run(&bob, &format!("machine {line}")).failed(1, &["manage the machine \"kv\""]);
    }
    run(&bob, "machine delete kv --dry-run").failed(1, &["manage the machine \"kv\""]);
    assert_has(run(&ann, "machine rollback kv --state --dry-run").ok(), &["added   private"]);
    let counted = run(&eve, "machine rollback kv --state --yes");
    counted.ok();
    assert_has(&counted.stderr, &["1 added", "needs the right `query`"]);
    assert!(!counted.stderr.contains("private"), "{counted:?}");
    run(&eve, "machine confirm kv").ok();
    let history = run(&bob, "machine history kv --json").json();
    assert_eq!([1, 2].map(|number| &history["history"][number]["user"]), ["root", "eve"]);

    let text = node.audit_log();
    let lines = json_lines(&text);
    let methods = |user: &str, outcome: &str| -> Vec<&str> {
        let lines = lines.iter().filter(|line| line["user"] == user && line["outcome"] == outcome);
        lines.filter_map(|line| line["method"].as_str()?.strip_prefix("statehouse.v1.Machines/")).collect()
    };
    assert_eq!(methods("ann", "Ok"), ["PreviewRollback"]);
    assert_eq!(methods("eve", "Ok"), ["PreviewRollback", "Rollback", "Confirm"]);
    assert_eq!(
        methods("bob", "PermissionDenied"),
        ["PreviewRollback", "Rollback", "Confirm", "PreviewDelete"]
    );
    assert_has(&text, &["guarded for 60000 ms", "keys listed: 1", "commands lost: 1"]);
}

/// Adds 1 to the counters of machines, exactly once for each acknowledgement.
struct Writers {
    stop: Arc<AtomicBool>,
    tasks: Vec<(Arc<AtomicU64>, tokio::task::JoinHandle<()>)>,
}

impl Writers {
    fn start(runtime: &Runtime, three: &ThreeNodes, commands: [(&str, &'static str); 2]) -> Writers {
        let client = runtime.block_on(Client::connect(three.addresses())).unwrap();
        let (stop, timeout) = (Arc::new(AtomicBool::new(false)), Duration::from_secs(120));
        let start = |(machine, command): (&str, &'static str)| {
            let options = SessionOptions::default().with_ttl(timeout).with_patience(timeout);
            let session = runtime.block_on(client.session(machine, options)).unwrap();
            let (stop, count) = (stop.clone(), Arc::new(AtomicU64::new(0)));
            let acknowledged = count.clone();
            let task = runtime.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    assert!(matches!(session.apply(command).await.unwrap().outcome, Outcome::Ok(_)));
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
            });
            (count, task)
        };
        Writers { tasks: commands.map(start).into(), stop }
    }

    fn wait_progress(&self) {
        for (count, task) in &self.tasks {
            let goal = count.load(Ordering::Relaxed) + 5;
            WAIT.until("commands are acknowledged", || {
                count.load(Ordering::Relaxed) >= goal || task.is_finished()
            });
        }
    }

    /// Returns the number of acknowledged commands of each machine.
    fn stop(self, runtime: &Runtime) -> Vec<u64> {
        self.stop.store(true, Ordering::Relaxed);
        let finished = self.tasks.into_iter().map(|(count, task)| {
            runtime.block_on(task).unwrap();
            count.load(Ordering::Relaxed)
        });
        finished.collect()
    }
}

#[test]
fn guards_and_rollbacks_keep_stored_and_resident_replicas_equal_when_the_leader_is_killed() {
    let (runtime, mut three) = (Runtime::new().unwrap(), ThreeNodes::start_empty(&[]));
    let (machines, first) = (["stored", "resident"], three.node(0));
    for (machine, guest) in machines.into_iter().zip(["courier", "counter"]) {
        run(first, &format!("machine create {machine} --module {} --timeout 300", component(guest))).ok();
        wait_for_replicas(first, machine);
        apply(first, machine, if guest == "courier" { "add 1000" } else { "1000" }).ok();
        let module = push_copy(first, three.directory.path(), guest);
        run(first, &format!("machine upgrade {machine} --module {module} --guard 10m --guard-crashes 1"))
            .ok();
        ["n1", "n2", "n0"].into_iter().for_each(|to| lead(first, machine, to));
    }
    // More rows than one step of a rollback restores.
    apply(first, "stored", "times 5000 note filler").ok();
    apply(first, "stored", "break").ok();
    run(first, "machine set resident input_fuel=1000000").ok();
    let count = |node: &Node, machine: &str| -> u64 {
        run(node, &format!("query {machine} count --timeout 120")).ok().parse().unwrap()
    };

    let writers = Writers::start(&runtime, &three, [("stored", "add 1"), ("resident", "1")]);
    writers.wait_progress();
    apply(first, "resident", &"0".repeat(500_000)).failed(1, &["budget"]);
    apply(first, "stored", "fragile add 1").failed(1, &["trapped"]);
    three.kill(0);
    for machine in machines {
        assert_eq!(wait_alarm(three.node(1), machine)["failed"], false);
    }
    writers.wait_progress();
    for (machine, acknowledged) in machines.into_iter().zip(writers.stop(&runtime)) {
        assert_eq!(count(three.node(1), machine), 1_000 + acknowledged, "{machine}");
    }
    three.restart(0);
    for machine in machines {
        wait_for_replicas(three.node(0), machine);
        lead(three.node(0), machine, "n1");
    }

    // The leader dies as soon as one of the rollbacks is in its log.
    let leader = three.take(1);
    std::thread::scope(|scope| {
        let node = three.node(0);
        for machine in machines {
            let line = format!("machine rollback {machine} --state --yes --timeout 120");
            scope.spawn(move || assert_has(run(node, &line).ok(), &["state from before the upgrade"]));
        }
        let has_begun = || history(&leader, "stored")["versions"]["kept_state"].is_null();
        WAIT.every_ms(1).until("the rollback has begun", has_begun);
        leader.kill();
    });
    three.restart(1);
    for machine in machines {
        wait_for_replicas(three.node(1), machine);
        assert_eq!(count(three.node(1), machine), 1_000, "{machine}");
        let causes = json!(["creation", "upgrade", "rollback by guard", "rollback with state"]);
        assert_eq!(column(three.node(1), machine, "cause"), causes);
    }
    assert_eq!(run(three.node(1), "query stored log").ok(), "");
}
