//! The globals and the random numbers of a machine's instances.

use futures_util::future::join_all;
use statehouse::client::Client;
use statehouse::machine::outcome::Outcome;

use crate::harness::process::{Node, assert_has, component, directory, program, run_with, write_file};
use crate::harness::wait::SOON;
use crate::text::{guest_text, stored};
use crate::users::{add, enable, join, run_as};

const DICE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/bad/randomness/randomness.component.wasm");
const SIDES: &str = "4294967295";

/// A guest whose calls answer with the number of calls that their instance has run, as a digit. A command
/// that begins with `g` grows the memory, and one with `t` traps.
fn counting_guest(section: &str) -> Vec<u8> {
    let count = "(global.set $count (i32.add (global.get $count) (i32.const 1)))
        (i32.store8 (i32.const 128) (global.get $count))
        (call $answer (i32.const 128) (i32.const 1))";
    let is = |letter: char| {
        format!("(i32.eq (i32.load8_u (i32.wrap_i64 (local.get $a))) (i32.const {}))", u32::from(letter))
    };
    let apply = format!(
        "(if {} (then (drop (memory.grow (i32.const 1))))) (if {} (then unreachable)) {count}",
        is('g'),
        is('t')
    );
    stored(&guest_text(&format!("(global $count (mut i32) (i32.const 48)) {section}"), &apply, count))
}

/// Sends many commands at once, and returns the highest answer.
fn highest_count(node: &Node, machine: &str) -> u8 {
    let answers = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new([&node.client]).unwrap();
        join_all((0..30).map(|_| client.apply(machine, "count"))).await
    });
    let digit = |outcome| match outcome {
        Outcome::Ok(answer) => answer[0] - b'0',
        other => panic!("{other:?}"),
    };
    answers.into_iter().map(|applied| digit(applied.unwrap().outcome)).max().unwrap()
}

fn create_counter(node: &Node, name: &str, section: &str) {
    let module = write_file(node.directory(), "guest.wasm", counting_guest(section));
    node.run(["machine", "create", name, "--module", &module]).ok();
}

#[test]
fn no_command_sees_the_globals_of_another_unless_the_machine_shares_its_instances() {
    let node = Node::temporary(&[]);
    create_counter(&node, "shared", "");
    create_counter(&node, "plain", "");
    node.run(["machine", "share-instances", "shared", "on"]).ok();
    let is_shown_as_shared = |name| node.run(["machine", "show", name]).ok().contains("\nshared ");
    assert_eq!(["shared", "plain"].map(is_shown_as_shared), [true, false]);

    let mut rounds = 0;
    SOON.until("commands have shared a batch in three rounds", || {
        assert_eq!(highest_count(&node, "plain"), 1);
        rounds += u32::from(highest_count(&node, "shared") > 1);
        rounds == 3
    });

    node.run(["machine", "share-instances", "shared", "off"]).ok();
    assert!(!is_shown_as_shared("shared"));
    assert_eq!(highest_count(&node, "shared"), 1);
}

#[test]
fn a_query_keeps_its_globals_only_in_a_sharing_machine_that_checks_its_caches() {
    let node = Node::temporary(&[]);
    create_counter(&node, "plain", "");
    create_counter(&node, "checking", r#"(@custom "statehouse:checks-caches" "")"#);
    let is_reused = |name| (0..4).any(|_| node.run(["query", name, ""]).ok() != "1");
    assert_eq!(["plain", "checking"].map(is_reused), [false, false]);

    for name in ["plain", "checking"] {
        node.run(["machine", "share-instances", name, "on"]).ok();
    }
    SOON.until("an instance serves two queries", || is_reused("checking"));
    assert!(!is_reused("plain"));

    node.run(["machine", "share-instances", "checking", "off"]).ok();
    assert!(!is_reused("checking"));
}

#[test]
fn replicas_with_and_without_rewinding_agree_and_count_their_instances() {
    let place = directory();
    let first = Node::serve(&place.path().join("a"), &["--name", "a"]);
    let file = write_file(place.path(), "fresh.toml", "[guests]\nrewind = 0\n");
    let second = Node::start(join(&first, &place.path().join("b")).args(["--config", &file]));
    let module = write_file(place.path(), "guest.wasm", counting_guest(""));
    first.run(["machine", "create", "m", "--module", &module, "--replicas", "2"]).ok();
    let replica = |node: &Node| node.run(["machine", "show", "m", "--json"]).json()["replica"].take();
    SOON.until("both nodes have a replica", || replica(&second)["applied_index"].as_u64() > Some(0));

    assert_eq!(first.run(["apply", "m", "grow"]).ok(), "1");
    assert_eq!(first.run(["apply", "m", "trap"]).code, 1);
    assert_eq!(highest_count(&first, "m"), 1);
    first.run(["machine", "verify", "m"]).ok();

    SOON.until("the instances are counted", || replica(&first)["rewinds"].as_u64() >= Some(30));
    // A leader may run a batch twice, once ahead of its commit.
    assert_eq!(
        Vec::from_iter(replica(&first)["fresh_instances"].as_object().unwrap().keys()),
        ["growth", "trap"]
    );
    assert_has(first.run(["machine", "show", "m"]).ok(), &["\ninstances ", " rewound, ", " fresh (growth "]);
    assert_eq!(replica(&second)["rewinds"], 0);
    assert!(replica(&second)["fresh_instances"]["node"].as_u64() > Some(0));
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
    for change in [&["machine", "seed-random", "shared"][..], &["machine", "share-instances", "shared", "on"]]
    {
        run_as(&first, &ann, change).failed(1, &["manage"]);
        run_as(&second, &root, change).ok();
        let thrown = run_as(&first, &ann, &["apply", "shared", SIDES]);
        assert_eq!(run_as(&second, &ann, &["query", "shared", ""]).ok(), thrown.ok());
    }
    run_as(&first, &root, &["machine", "verify", "shared"]).ok();
}

#[test]
fn queries_of_one_state_draw_different_numbers() {
    let node = Node::temporary(&[]).with_machine("m", &component("rooms"));
    let [first, second] = [(); 2].map(|()| node.run(["call", "m", "dice"]));
    assert_ne!(first.ok(), second.ok());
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
