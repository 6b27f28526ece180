//! Replays: recorded on a node, and played by `module run`, whose scripts can also upgrade.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::{Value, json};

use super::variants::{self, Variant};
use crate::harness::process::{
    Done, Node, assert_has, component, directory, finish, program, run_with, write_file,
};
use crate::users::{add, enable, join, run_as};

fn path(directory: &Path, name: impl AsRef<Path>) -> String {
    directory.join(name).to_str().expect("text").to_owned()
}

/// Runs `module run` with a script.
fn run(arguments: &[&str], script: &str) -> Done {
    run_with(program().args(["module", "run"]).args(arguments), script.as_bytes())
}

/// Calls a function of the machine `shop`, and returns the index of its batch.
fn call(node: &Node, line: &str) -> String {
    let done = run_with(node.command(["call", "shop", "--json"]).args(line.split(' ')), b"");
    done.json()["index"].to_string()
}

#[track_caller]
fn assert_fails(done: &Done, parts: &[&str]) {
    assert_eq!(done.code, 1, "{done:?}");
    assert_has(done.text(), parts);
}

#[test]
fn a_crash_in_production_fails_until_the_module_is_mended() {
    let directory = directory();
    let [crashing, mended, rounding] = [Variant::RareCrash, Variant::First, Variant::Rounding]
        .map(|each| variants::write(directory.path(), each));
    let file = path(directory.path(), "crash.jsonl");
    let node = Node::serve(&directory.path().join("data"), &[]);
    node.run(["machine", "create", "shop", "--module", &crashing]).ok();
    node.run(["machine", "replay", "shop", "--crash", "-o", &file]).failed(1, &["no crash"]);
    assert!(!Path::new(&file).exists());
    call(&node, "open ann ann@example.com");
    call(&node, "open bob bob@example.com");
    let first = call(&node, "deposit ann 500");
    let last = call(&node, "charge ann 100");
    node.run(["call", "shop", "close", "ann"]).failed(1, &["not implemented"]);

    let written = node.run(["machine", "replay", "shop", "--crash", "-o", &file, "--json"]).json();
    assert_eq!([&written["inputs"], &written["crashes"], &written["rows"]], [1, 1, 1]);
    assert_eq!(std::fs::metadata(&file).expect("written").permissions().mode() & 0o777, 0o600);
    let parts = ["in production: crashed", "closing an account is not implemented", "1 input, 1 failed"];
    assert_fails(&run(&[&crashing, "--replay", &file], ""), &parts);
    let script = "call balance ann\n= null\ncall open eve x\nadvance 1h\ncall balance eve\n= 0\n";
    let played = run(&[&mended, "--replay", &file], script);
    assert!(played.ok().contains("0 failed; 1 crashed only in production"), "{played:?}");
    let unknown = run(&[&mended, "--replay", &file], "call balance bob");
    assert!(unknown.code == 1 && unknown.stderr.contains("bob") && unknown.stderr.contains("--all-rows"));

    node.run(["machine", "replay", "shop", "--from", &first, "--to", &last, "--all-rows", "-o", &file]).ok();
    let differing = run(&[&rounding, "--replay", &file, "--json"], "");
    let failure = &differing.json()["failures"][0];
    assert_eq!((differing.code, failure["index"].to_string()), (1, last));
    assert_eq!([&failure["production"], &failure["now"]], [&json!({"ok": "\"1\""}), &json!({"ok": "\"2\""})]);
    let script = format!("! replay {file}\nreplay --no-compare {file}\ncall balance ann\n= 398\n");
    run(&[&rounding], &(script + "call balance bob\n= 0")).ok();

    node.run(["machine", "upgrade", "shop", "--module", &mended]).ok();
    node.run(["machine", "replay", "shop", "--from", &first, "-o", &file]).failed(1, &["changes at index"]);
    check_saved_files(&file, &mended);
}

/// Plays a file as editors and shells may save it.
fn check_saved_files(file: &str, module: &str) {
    let text = std::fs::read_to_string(file).expect("readable");
    let play = |bytes: &[u8]| {
        std::fs::write(file, bytes).expect("writable");
        run(&[module, "--replay", file], "")
    };
    assert!(play(format!("\u{feff}{}", text.replace('\n', "\r\n")).as_bytes()).ok().contains("3 inputs"));
    let utf16 = Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
    assert!(play(&utf16).ok().contains("3 inputs"));
    play(&text.as_bytes()[..text.len() / 2]).failed(2, &["crash.jsonl is cut off"]);
}

#[test]
fn another_module_adds_its_rows_and_a_resident_machine_its_saved_state() {
    let directory = directory();
    let file = path(directory.path(), "replay.jsonl");
    let node = Node::serve(&directory.path().join("data"), &[]).with_machine("shop", &component("tariff"));
    call(&node, "open ann ann@example.com");
    let rounding = variants::write(directory.path(), Variant::Rounding);
    node.run(["machine", "upgrade", "shop", "--module", &rounding]).ok();
    let history = node.run(["machine", "history", "shop", "--json"]).json();
    let entries = history["history"].as_array().expect("a list");
    let upgrade = entries.iter().filter_map(|entry| entry["index"].as_u64()).max().expect("one").to_string();
    let migrating = variants::write(directory.path(), Variant::Good);
    node.run(["machine", "replay", "shop", "--from", &upgrade, "-o", &file]).ok();
    run(&[&migrating, "--replay", &file], "").failed(1, &["lacks the keys from", "--module"]);
    node.run(["machine", "replay", "shop", "--from", &upgrade, "--module", &migrating, "-o", &file]).ok();
    assert!(run(&[&migrating, "--replay", &file], "state").ok().contains("EUR"));

    let counter = component("counter");
    node.run(["machine", "create", "sum", "--module", &counter, "--init", "40"]).ok();
    let index = node.run(["apply", "sum", "2", "--json"]).json()["index"].to_string();
    node.run(["machine", "replay", "sum", "--from", &index, "-o", &file]).ok();
    run(&[&counter, "--replay", &file], "apply 8\n= 50\nquery\n= 50").ok();
    run(&[&migrating, "--replay", &file], "").failed(1, &["of a resident machine"]);
}

#[test]
fn a_replay_needs_rights_is_audited_and_comes_from_a_replica_that_has_it() {
    let directory = directory();
    let [log, file] = ["audit.log", "replay.jsonl"].map(|name| path(directory.path(), name));
    let first = Node::serve(&directory.path().join("a"), &["--name", "a"]).with_kv();
    first.run(["machine", "create", "notes", "--module", &component("notes"), "--replicas", "1"]).ok();
    first.run(["apply", "notes", "a=1"]).ok();
    let root = enable(&first);
    let mut second = join(&first, &directory.path().join("b"));
    let second = Node::start(second.args(["--audit-log", &log]).env("STATEHOUSE_TOKEN", &root));
    let rights: &[&[&str]] = &[
        &["manage", "query", "--machine", "notes"],
        &["manage", "--machine", "kv"],
        &["read", "--prefix", "a"],
    ];
    let ann = add(&first, &root, "ann", rights);
    let replay = |token, machine| run_as(&second, token, &["machine", "replay", machine, "-o", &file]);
    replay(&ann, "kv").failed(1, &["query the machine \"kv\""]);
    let bob = add(&first, &root, "bob", &[&["query", "--machine", "notes"]]);
    replay(&bob, "notes").failed(1, &["manage the machine \"notes\""]);
    replay(&ann, "notes").ok();
    run(&[&component("notes"), "--replay", &file], "query a\n= 1").ok();

    let text = std::fs::read_to_string(&log).expect("the log");
    let lines = text.lines().filter(|line| line.contains("Replays/Record") && line.contains("\"Ok\""));
    let lines = Vec::from_iter(lines.map(|line| serde_json::from_str::<Value>(line).expect("JSON")));
    assert_eq!(lines.len(), 1, "{text}");
    assert_eq!([&lines[0]["user"], &lines[0]["machine"]], ["ann", "notes"]);
    assert!(lines[0]["details"].as_str().expect("text").contains("3 inputs"), "{text}");
}

#[test]
fn a_script_upgrades_to_modules_beside_it() {
    let directory = directory();
    for each in [Variant::DroppedField, Variant::RemovedFunction] {
        variants::write(directory.path(), each);
    }
    let script = "call open ann ann@example.com
        snapshot
        ! upgrade tariff-removedfunction.wasm
        upgrade \"tariff-droppedfield.wasm\"
        call email ann\n= null
        upgrade --force tariff-removedfunction.wasm
        ! call close ann
        restore
        call email ann\n= ann@example.com
        call close ann\n= 0";
    let file = write_file(directory.path(), "script.txt", script);
    let input = File::open(file).expect("readable");
    let done = finish(program().args(["module", "run", &component("tariff")]).stdin(input));
    assert!(done.code == 0 && done.stderr.contains("would break the machine's clients"), "{done:?}");

    let counter = component("counter");
    let script =
        format!("apply 2\nupgrade {counter}\napply 8\n= 50\nquery\n= 50\nupgrade {}", component("notes"));
    let resident = run(&[&counter, "--init", "40"], &script);
    assert!(resident.code == 1 && resident.stderr.contains("cannot change the world"), "{resident:?}");
}
