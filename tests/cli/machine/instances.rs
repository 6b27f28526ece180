//! The globals and the random numbers of a machine's instances.

use crate::harness::process::{Node, assert_has, directory, program, run_with, write_file};
use crate::harness::wait::SOON;
use crate::text::{guest_text, stored};
use crate::users::{add, enable, join, run_as};

const DICE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/bad/randomness/randomness.component.wasm");
const SIDES: &str = "4294967295";

/// A guest whose queries answer with the number of queries that their instance has run.
fn counting_guest(section: &str) -> Vec<u8> {
    let query = "(global.set $count (i32.add (global.get $count) (i32.const 1)))
        (i32.store8 (i32.const 128) (global.get $count))
        (call $answer (i32.const 128) (i32.const 1))";
    stored(&guest_text(&format!("(global $count (mut i32) (i32.const 48)) {section}"), "(call $ok)", query))
}

#[test]
fn a_query_remembers_no_earlier_state_and_an_isolated_one_remembers_nothing() {
    let node = Node::temporary(&[]);
    for (name, section) in [("plain", ""), ("checking", r#"(@custom "statehouse:checks-caches" "")"#)] {
        let module = write_file(node.directory(), "guest.wasm", counting_guest(section));
        node.run(["machine", "create", name, "--module", &module]).ok();
    }
    let is_reused = |name| {
        node.run(["apply", name, "write"]).ok();
        node.run(["query", name, ""]).ok() != "1"
    };
    assert!(!(0..4).any(|_| is_reused("plain")));
    SOON.until("an instance outlives a write", || is_reused("checking"));

    for _ in 0..2 {
        node.run(["machine", "isolate", "checking", "on"]).ok();
        assert!((0..3).all(|_| node.run(["query", "checking", ""]).ok() == "1"));
    }
    assert_has(node.run(["machine", "show", "checking"]).ok(), &["isolated"]);
    node.run(["machine", "isolate", "checking", "off"]).ok();
    SOON.until("an instance outlives a write again", || is_reused("checking"));
}

#[test]
fn a_machine_has_one_rule_for_its_instances() {
    let node = Node::temporary(&[]).with_machine("m", DICE);
    for (rule, state, expected) in [
        ("share-instances", "on", [true, false]),
        ("isolate", "off", [true, false]),
        ("isolate", "on", [false, true]),
        ("share-instances", "off", [false, true]),
        ("isolate", "off", [false, false]),
    ] {
        node.run(["machine", rule, "m", state]).ok();
        let shown = node.run(["machine", "show", "m"]);
        let has_line = |word| shown.ok().lines().any(|line| line.starts_with(word));
        assert_eq!(["shared ", "isolated "].map(has_line), expected, "after {rule} {state}");
    }
}

#[test]
fn clusters_draw_different_numbers_and_replicas_the_same() {
    let place = directory();
    let [first, other] = ["a", "x"].map(|name| Node::serve(&place.path().join(name), &["--name", name]));
    let throws = [&first, &other].map(|node| {
        node.run(["machine", "create", "dice", "--module", DICE]).ok();
        node.run(["apply", "dice", SIDES]).ok().to_owned()
    });
    assert_ne!(throws[0], throws[1]);

    let root = enable(&first);
    let second = Node::start(join(&first, &place.path().join("b")).env("STATEHOUSE_TOKEN", &root));
    run_as(&first, &root, &["machine", "create", "shared", "--module", DICE]).ok();
    let ann = add(&first, &root, "ann", &[&["command", "query", "--machine", "shared"]]);
    for change in [
        &["machine", "seed-random", "shared"][..],
        &["machine", "share-instances", "shared", "on"],
        &["machine", "isolate", "shared", "on"],
    ] {
        run_as(&first, &ann, change).failed(1, &["manage"]);
        run_as(&second, &root, change).ok();
        let thrown = run_as(&first, &ann, &["apply", "shared", SIDES]);
        assert_eq!(run_as(&second, &ann, &["query", "shared", ""]).ok(), thrown.ok());
    }
    run_as(&first, &root, &["machine", "verify", "shared"]).ok();
}

#[test]
fn restored_and_imported_machines_have_a_seed_and_replays_repeat_their_numbers() {
    let node = Node::temporary(&[]);
    let path = |name| node.directory().join(name).display().to_string();
    node.run(["machine", "create", "dice", "--module", DICE]).ok();
    let thrown = node.run(["apply", "dice", SIDES]);
    node.run(["machine", "replay", "dice", "--output", &path("throw.jsonl")]).ok();
    let script = format!("replay {}\nquery last\n= {}\n", path("throw.jsonl"), thrown.ok());
    run_with(program().args(["module", "run", DICE]), script.as_bytes()).ok();

    node.run(["backup", &path("backups")]).ok();
    let throws = ["one", "two"].map(|name| {
        node.run(["restore", &path("backups"), "--machine", "dice", "--as", name]).ok();
        node.run(["apply", name, SIDES]).ok().to_owned()
    });
    assert_ne!(throws[0], throws[1], "a restored machine repeats the numbers of a lost history");
    let rows = write_file(node.directory(), "rows.jsonl", node.run(["machine", "export", "dice"]).stdout);
    // In two clusters, the imports have the same name, group and index, and differ only in their seeds.
    let throws = [(); 2].map(|()| {
        let other = Node::temporary(&[]);
        other.run(["module", "push", DICE]).ok();
        other.run(["machine", "import", "imported", &rows]).ok();
        other.run(["apply", "imported", SIDES]).ok().to_owned()
    });
    assert_ne!(throws[0], throws[1], "two imports of one file draw the same numbers");
    node.run(["machine", "import", "imported", &rows]).ok();
    let report = node.run(["doctor"]);
    assert!(!report.text().contains("seed-random"), "{report:?}");
}
