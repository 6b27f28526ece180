//! The settings `input_fuel` and `input_write_bytes`: on nodes, in backups and exports, and in memory.

use std::path::Path;

use serde_json::json;

use crate::harness::cluster::{ThreeNodes, lead, wait_for_replicas};
use crate::harness::process::{Node, directory, offline, program, run_with, write_file};
use crate::text::{guest_text, stored};

/// Writes a guest whose command `burn` takes about 20,000,000 of fuel, and `write` writes 20 MiB. `loop`
/// never ends.
pub fn guest(directory: &Path) -> String {
    let items = r#"
        (import "statehouse:machine/store@0.1.0" "set" (func $set (param i32 i32 i32 i32)))
        (func $burn (local $n i32)
            (loop (br_if 0 (i32.lt_u (local.tee $n (i32.add (local.get $n) (i32.const 1)))
                (i32.const 3000000)))))
        (func $write (local $n i32)
            (drop (memory.grow (i32.const 16)))
            (loop (call $set (i32.const 0) (i32.const 1) (i32.const 0) (i32.const 1048575))
                (br_if 0 (i32.lt_u (local.tee $n (i32.add (local.get $n) (i32.const 1))) (i32.const 20)))))"#;
    let apply = "(local.set $c (i32.load8_u (i32.wrap_i64 (local.get $a))))
        (if (i32.eq (local.get $c) (i32.const 98)) (then (call $burn)))
        (if (i32.eq (local.get $c) (i32.const 119)) (then (call $write)))
        (if (i32.eq (local.get $c) (i32.const 108)) (then (loop (br 0))))
        (call $ok)";
    write_file(directory, "guest.wasm", stored(&guest_text(items, apply, "(call $ok)")))
}

#[test]
fn instructions_that_call_the_engine_cost_more_fuel_than_others() {
    let (node, directory) = (Node::temporary(&[]), directory());
    let instructions = ["i32.eqz (i32.const 0)", "ref.func $ok", "memory.grow (i32.const 0)"];
    let codes = instructions.map(|instruction| {
        // With the second attempt, a command has twelve units for each turn. The loop itself takes seven.
        let apply = format!(
            "(local.set $c (i32.mul (local.get $case) (i32.const 200000)))
             (loop (drop ({instruction}))
                (br_if 0 (i32.gt_s (local.tee $c (i32.sub (local.get $c) (i32.const 1))) (i32.const 0))))
             (call $ok)"
        );
        let guest = stored(&guest_text("(elem declare func $ok)", &apply, "(call $ok)"));
        let (name, module) = (&instruction[..3], write_file(directory.path(), "guest.wasm", guest));
        node.run(["machine", "create", name, "--module", &module]).ok();
        node.run(["machine", "set", name, "input_fuel=1200000"]).ok();
        node.run(["apply", name, "turn"]).code
    });
    assert_eq!(codes, [0, 1, 1]);
}

#[test]
fn raised_limits_survive_a_crash_an_export_and_a_backup() {
    let directory = directory();
    let path = |name: &str| directory.path().join(name).to_str().expect("text").to_owned();
    std::fs::write(path("node.toml"), "[guests]\ninput_fuel = 2000000\n").expect("writable");
    let start = || Node::serve(&directory.path().join("data"), &["--config", &path("node.toml")]);
    let node = start();
    let created = node.run(["machine", "create", "m", "--module", &guest(directory.path())]);
    assert!(created.ok().contains("input_fuel        2000000 (default)"), "{created:?}");
    node.run(["apply", "m", "burn"]).failed(1, &["2000000 of fuel", "machine set NAME input_fuel="]);
    node.run(["machine", "set", "m", "input_fuel=100000000"]).ok();
    node.run(["apply", "m", "burn"]).ok();
    node.run(["apply", "m", "write"]).failed(1, &["at most 16777216", "machine set NAME input_write_bytes="]);
    node.run(["machine", "set", "m", "input_write_bytes=20MiB"]).ok();
    node.run(["apply", "m", "write"]).ok();
    node.kill();

    let node = start();
    let has_limits = |node: &Node, name: &str| {
        let shown = node.run(["machine", "show", name, "--json"]).json();
        assert_eq!(shown["input_fuel"], 100_000_000, "{shown}");
        assert_eq!(shown["settings"]["input_write_bytes"], json!({ "value": 20 << 20, "default": false }));
        node.run(["apply", name, "burn"]).ok();
        node.run(["apply", name, "write"]).ok();
    };
    has_limits(&node, "m");
    let exported = node.run(["machine", "export", "m"]);
    run_with(&mut node.command(["machine", "import", "copy", "-"]), exported.ok().as_bytes()).ok();
    has_limits(&node, "copy");
    node.run(["backup", &path("backups")]).ok();
    node.run(["machine", "delete", "m", "--yes"]).ok();
    node.run(["restore", &path("backups"), "--machine", "m"]).ok();
    has_limits(&node, "m");

    let reset = node.run(["machine", "set", "m", "input_fuel=default", "--json"]).json();
    assert_eq!(reset["settings"]["input_fuel"], json!({ "value": 2_000_000, "default": true }));
    node.run(["apply", "m", "burn"]).failed(1, &["2000000 of fuel"]);
}

#[test]
fn replicas_agree_on_the_limits_and_keep_their_leader_through_a_long_input() {
    let (three, directory) = (ThreeNodes::start(), directory());
    let (module, node) = (guest(directory.path()), three.node(1));
    node.run(["machine", "create", "m", "--module", &module, "--set", "input_write_bytes=32MiB"]).ok();
    wait_for_replicas(node, "m");
    lead(node, "m", "n0");
    node.run(["apply", "m", "write"]).ok();
    let set = node.run(["machine", "set", "m", "input_fuel=1100000000", "--json"]).json();
    // At the leader, because a forwarded command waits only for a minute.
    three.node(0).run(["apply", "m", "loop", "--timeout", "5m"]).failed(1, &["1100000000 of fuel"]);
    let shown = node.run(["machine", "show", "m", "--json"]).json();
    assert_eq!(shown["replica"]["term"], set["replica"]["term"]);

    lead(node, "m", "n2");
    node.run(["apply", "m", "write"]).ok();
    node.run(["machine", "verify", "m"]).ok();
}

#[test]
fn a_machine_in_memory_takes_the_same_limits() {
    let directory = directory();
    let file = guest(directory.path());
    let run = |setting: &str, line: &str| {
        run_with(program().args(["module", "run", &file, "--set", setting]), line.as_bytes())
    };
    run("input_fuel=1000000", "apply burn").failed(1, &["1000000 of fuel", "input_fuel="]);
    run("input_write_bytes=19MiB", "apply write").failed(1, &["at most 19922944"]);
    run("input_write_bytes=20MiB", "apply write").ok();
    run("input_write_bytes=2GiB", "").failed(2, &["16MiB to 1GiB"]);
    run("leases_max=1", "").failed(2, &["input_fuel, input_write_bytes"]);

    let commands = write_file(directory.path(), "commands.txt", "burn\n");
    let check = |setting: &str| {
        let checked =
            offline(&["module", "check", &file, "--set", setting, "--json", "--commands", &commands]);
        checked.ok().contains("\"exhausted\":1")
    };
    assert_eq!((check("input_fuel=1000000"), check("input_fuel=default")), (true, false));
}
