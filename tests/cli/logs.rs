//! `statehouse machine logs`, and the figures by function, on real nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::cluster::{ThreeNodes, lead, ports, serve};
use crate::harness::compiler;
use crate::harness::process::{
    LoggedProcess, Node, assert_has, component, directory, json_lines, write_file,
};
use crate::harness::wait::Wait;
use crate::text::{guest_text, stored};
use crate::users::{add, enable, run_as};

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(100);

fn logs(node: &Node, machine: &str) -> Vec<Value> {
    json_lines(node.run(["machine", "logs", machine, "--json"]).ok())
}

/// These members of each object, as words.
fn columns(objects: &[Value], names: &[&str]) -> Vec<String> {
    let word = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let line = |object: &Value| Vec::from_iter(names.iter().map(|name| word(&object[*name]))).join(" ");
    objects.iter().map(line).collect()
}

/// Without the ends of the sessions that `statehouse call` opens.
fn figures(node: &Node, machine: &str) -> Vec<String> {
    let shown = node.run(["machine", "show", machine, "--json"]).json();
    let mut functions = shown["figures"]["functions"].as_array().unwrap().clone();
    functions.retain(|function| function["kind"] != "lease-end");
    assert!(functions.iter().all(|it| it["fuel"] != 0 && it["time_ns"] != 0), "{functions:?}");
    columns(&functions, &["function", "kind", "calls", "refusals", "crashes"])
}

fn calls_metric(node: &Node, function: &str) -> u64 {
    let start = format!("statehouse_function_calls_total{{machine=\"hall\",function=\"{function}\"");
    let page = node.page("/metrics").1;
    let lines = page.lines().filter(|line| line.starts_with(&start));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

#[test]
fn each_line_and_call_appears_once_at_any_node_through_a_failover_and_a_restart() {
    let mut three = ThreeNodes::start_empty(&["--http", "127.0.0.1:0"]);
    three.create("hall", &component("visitors"));
    let mut follow = three.node(0).command(["machine", "logs", "hall", "--follow", "--json"]);
    let follower =
        LoggedProcess::spawn(follow.args(["--endpoints", &three.addresses().join(",")]), directory());
    let mut expected = Vec::new();
    let mut call = |node: &Node, function: &str| {
        let text = format!("line-{}", expected.len());
        node.run(["call", "hall", function, &text, "--timeout=120"]).ok();
        WAIT.until("the follower has the line", || follower.read("stdout").contains(&text));
        expected.push(format!("{function} {text}"));
    };
    let printed = |mut records: Vec<Value>| {
        records.retain(|record| record["level"] != "gap");
        columns(&records, &["function", "text"])
    };
    for node in three.running() {
        call(node, "say");
        call(node, "echo");
    }
    lead(three.node(0), "hall", "n1");
    call(three.node(0), "say");
    lead(three.node(0), "hall", "n0");
    for node in three.running() {
        WAIT.until("all are counted", || figures(node, "hall") == ["echo query 3 0 0", "say command 4 0 0"]);
    }
    let in_metrics = |function| three.running().map(|node| calls_metric(node, function)).sum::<u64>();
    assert_eq!((in_metrics("echo"), in_metrics("say")), (3, 4));

    three.kill(0);
    call(three.node(1), "say");
    three.restart(0);
    call(three.node(0), "say");
    call(three.node(0), "echo");
    assert!(calls_metric(three.node(0), "say") <= 1, "a replay was counted");
    let followed = follower.read("stdout");
    assert_eq!(printed(json_lines(&followed)), expected);
    assert_has(&followed, &["n0 does not answer", "n0 has restarted"]);
    // Only the query that the killed node had run is gone.
    expected.remove(1);
    for node in three.running() {
        WAIT.until("the log is whole", || printed(logs(node, "hall")) == expected);
        WAIT.until("all are counted", || figures(node, "hall") == ["echo query 3 0 0", "say command 6 0 0"]);
    }

    let module = component("visitors");
    three
        .node(1)
        .run(["machine", "create", "lone", "--module", &module, "--replicas=1", "--timeout=120"])
        .ok();
    three.node(1).run(["call", "lone", "say", "alone"]).ok();
    three.running().for_each(|node| assert_eq!(printed(logs(node, "lone")), ["say alone"]));
}

#[test]
fn a_replica_that_still_compiles_leaves_no_gap() {
    let (files, ports) = (directory(), [ports(), ports(), ports()]);
    let endless = write_file(files.path(), "compile", "#!/bin/sh\nwhile [ -e \"$0\" ]; do sleep 1; done\n");
    fs::set_permissions(&endless, fs::Permissions::from_mode(0o755)).unwrap();
    let three = ThreeNodes::start_with(move |root, number| {
        let mut command = serve(root, number, &ports);
        command.envs((number == 2).then_some((compiler::VARIABLE, &endless)));
        command
    });
    let node = three.node(0);
    node.run(["machine", "create", "hall", "--module", &component("visitors"), "--timeout=120"]).ok();
    node.run(["call", "hall", "say", "early", "--timeout=120"]).ok();
    // On a busy computer, a node may answer too late.
    WAIT.until("the log has no gap", || columns(&logs(node, "hall"), &["text"]) == ["early"]);
}

#[test]
fn records_name_their_calls_need_rights_and_stay_text() {
    let node = Node::temporary(&[]).with_machine("hall", &component("visitors"));
    for name in ["invented", "another"] {
        assert_eq!(
            node.run(["apply", "hall", &json!({ name: {} }).to_string(), "--idempotency-key", name]).code,
            1
        );
    }
    assert_eq!(figures(&node, "hall"), ["null command 2 2 0"]);
    assert_eq!((calls_metric(&node, "_other"), calls_metric(&node, "invented")), (2, 0));

    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["command", "query", "--machine", "hall"]]);
    let bob = add(&node, &root, "bob", &[&["manage", "--machine", "hall"]]);
    let run = |token: &str, line: &str| run_as(&node, token, &Vec::from_iter(line.split(' ')));
    let say = r#"apply hall {"say":{"text":"\u001b[2J\nforged"}} --json --idempotency-key k"#;
    let [index, _] = [(); 2].map(|()| run(&ann, say).json()["index"].clone());
    for function in ["crash", "crash-query", "refuse"] {
        assert_eq!(run(&ann, &format!("call hall {function}")).code, 1);
    }
    assert_has(&run(&ann, "machine logs hall").stderr, &["manage the machine"]);
    assert_has(&run(&bob, "machine logs hall").stderr, &["query the machine"]);
    assert_has(run(&bob, "machine show hall").ok(), &["MEAN FUEL", "crash-query", "(unnamed)"]);

    let records = json_lines(run(&root, "machine logs hall --json").ok());
    let expected = ["info command say ann", "crash command crash ann", "crash query crash-query ann"];
    assert_eq!(columns(&records, &["level", "kind", "function", "user"]), expected);
    let text = run(&root, "machine logs hall").ok().to_owned();
    assert_has(&text, &[&format!("command say index={index} user=\"ann\": "), "[2J\n    forged"]);
    assert!(!text.contains('\u{1b}') && text.matches("visitors/src/lib.rs:").count() == 2, "{text}");
    assert_eq!(json_lines(run(&root, "machine logs hall --json --tail 1").ok()), records[2..]);
}

/// Prints its request. After `many` it prints long lines up to the limit, and after `loop` it never ends.
fn printing_guest() -> Vec<u8> {
    let items = r#"(import "statehouse:machine/log@0.1.0" "write" (func $log (param i32 i32 i32)))
        (func $run (param $at i32) (param $length i32) (result i32) (local $lines i32)
            (call $log (i32.const 1) (local.get $at) (local.get $length))
            (if (i32.eq (i32.load8_u (local.get $at)) (i32.const 108)) (then (loop (br 0))))
            (if (i32.eq (i32.load8_u (local.get $at)) (i32.const 109)) (then (loop
                (memory.fill (i32.const 70000) (i32.const 120) (i32.const 4096))
                (call $log (i32.const 1) (i32.const 70000) (i32.const 4096))
                (local.set $lines (i32.add (local.get $lines) (i32.const 1)))
                (br_if 0 (i32.lt_u (local.get $lines) (i32.const 63))))))
            (call $ok))"#;
    let apply = "(if (i32.eqz (local.get $case)) (then (return (call $ok))))
        (call $run (i32.wrap_i64 (local.get $a)) (local.get $b))";
    stored(&guest_text(items, apply, "(call $run (local.get $at) (local.get $length))"))
}

#[test]
fn calls_that_run_out_of_fuel_keep_their_lines_and_lost_lines_leave_a_gap() {
    let place = directory();
    let (data, module) =
        (place.path().join("data"), write_file(place.path(), "guest.wasm", printing_guest()));
    let node = Node::serve(&data, &["--log=error"]).with_machine("m", &module);
    node.run(["machine", "set", "m", "input_fuel=10000000"]).ok();
    // Without the key, the guest would also loop at the end of the command's session.
    assert_eq!(node.run(["apply", "m", "loop", "--timeout=120", "--idempotency-key=k"]).code, 1);
    assert_eq!(node.run(["query", "m", "loop", "--timeout=120"]).code, 1);
    let expected = ["info command", "crash command", "info query", "crash query"];
    assert_eq!(columns(&logs(&node, "m"), &["level", "kind"]), expected);
    assert_eq!(figures(&node, "m"), ["null command 1 0 1", "null query 1 0 1"]);

    for verb in ["apply", "query"].repeat(5) {
        node.run([verb, "m", "many"]).ok();
    }
    let text = node.run(["machine", "logs", "m"]).ok().to_owned();
    assert!((3 << 19..2 << 20).contains(&text.len()), "{} bytes", text.len());
    let gaps = ["are lost: the buffer was full", "its full buffer dropped", "a call may print 64 lines"];
    assert_has(node.run(["machine", "logs", "m", "--tail=1"]).ok(), &gaps);

    node.stop();
    let node = Node::serve(&data, &[]);
    assert_has(node.run(["machine", "logs", "m"]).ok(), &["gap: any lines from index 1 to", "restarted"]);
}

#[test]
fn timers_have_their_names_and_messages_their_crashes() {
    let node = Node::temporary(&[]).with_machine("courier", &component("courier"));
    let node = node.with_machine("shop", &component("lots"));
    node.run(["call", "shop", "close-after", "none", "0"]).ok();
    WAIT.until("the timer is counted", || figures(&node, "shop")[0].starts_with("close timer 1 "));
    for command in ["break", "after 0 fragile add 1", "send courier fragile add 1"] {
        node.run(["apply", "courier", command]).ok();
    }
    for crash in ["crash timer", "crash message"] {
        WAIT.until(crash, || {
            columns(&logs(&node, "courier"), &["level", "kind"]).contains(&crash.to_owned())
        });
    }
}

#[test]
fn the_run_for_each_first_live_answer_appears_once() {
    let node = Node::temporary(&[]).with_machine("hall", &component("visitors"));
    let _subscribers = [(); 2].map(|()| {
        let mut watch = node.command(["call", "--watch", "hall", "echo", "hello"]);
        let subscriber = LoggedProcess::spawn(&mut watch, directory());
        WAIT.until("the answer has come", || subscriber.read("stdout").contains("hello"));
        subscriber
    });
    assert_eq!(columns(&logs(&node, "hall"), &["kind", "function", "text"]), ["live echo hello"; 2]);
    assert_eq!(figures(&node, "hall"), ["echo live 2 0 0"]);
}

#[test]
fn a_restart_leaves_a_gap_even_before_the_first_line_of_a_query() {
    let mut three = ThreeNodes::start_empty(&[]);
    three.create("hall", &component("visitors"));
    three.node(0).run(["call", "hall", "say", "hello", "--timeout=120"]).ok();
    let has_all = || logs(three.node(0), "hall").iter().all(|record| record["level"] != "gap");
    WAIT.until("all replicas answer", has_all);
    let mut follow = three.node(0).command(["machine", "logs", "hall", "--follow"]);
    let follower = LoggedProcess::spawn(&mut follow, directory());
    WAIT.until("the follower has begun", || follower.read("stdout").contains("hello"));
    three.kill(1);
    three.restart(1);
    WAIT.until("the gap is reported", || follower.read("stdout").contains("n1 has restarted"));
}
