//! Machines that describe themselves: interfaces in components, at uploads, through upgrades and in the
//! shell.
//!
//! These tests give interfaces to `guests/notes`. It knows nothing of types, so it shows the bytes that it
//! gets.

use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use crate::harness::process::{Done, Node, component, directory, offline, run_with, write_file};
use crate::users::{add, enable, join, run_as};

const FIRST: &str = "\
/// Keeps notes.
package example:notes;

interface commands {
  /// Keeps a note.
  keep: func(size: u64, text: string);
}

interface queries {
  find: func(name: string) -> string;
}

interface hooks {
  init: func(size: u64, text: string);
}";

const SECOND: &str = "\
package example:notes;

interface hooks {
  upgrade: func(loudly: bool);
}";

fn embed(input: &str, interface: &str, out: &str) -> Done {
    offline(&["module", "embed", input, "--interface", interface, "--out", out])
}

/// Writes `guests/notes` with an interface to the file `name`, and returns its path.
fn notes_with(directory: &TempDir, name: &str, wit: &str) -> String {
    let out = directory.path().join(name).to_str().unwrap().to_owned();
    embed(&component("notes"), &write_file(directory.path(), "interface.wit", wit), &out).ok();
    out
}

/// Starts a node with the machine `notes`, which has the interface [`FIRST`]. Also returns the module's file.
fn node_with_notes(directory: &TempDir) -> (Node, String) {
    let node = Node::serve(&directory.path().join("data"), &[]);
    let first = notes_with(directory, "first.wasm", FIRST);
    node.run(["machine", "create", "notes", "--module", &first, "--replicas", "1", "--init", "1 text=x=y"])
        .ok();
    (node, first)
}

#[test]
fn an_interface_is_embedded_from_a_file_of_any_editor() {
    let directory = directory();
    let first = notes_with(&directory, "first.wasm", FIRST);
    let second = notes_with(&directory, "second.wasm", SECOND);
    let saved = write_file(directory.path(), "saved.wit", format!("\u{feff}{}", FIRST.replace('\n', "\r\n")));
    embed(&second, &saved, &second).ok();
    assert!(std::fs::read(&first).unwrap() == std::fs::read(&second).unwrap(), "it replaces the former one");

    let utf16: Vec<u8> = format!("\u{feff}{FIRST}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    embed(&first, &write_file(directory.path(), "wide.wit", utf16), &second).ok();
    assert!(std::fs::read(&first).unwrap() == std::fs::read(&second).unwrap(), "UTF-16 gives the same");

    let streams = write_file(directory.path(), "bad.wit", FIRST.replace("-> string", "-> stream<u8>"));
    embed(&first, &streams, &second).failed(2, &["bad.wit: line 10", "`find`", "`stream`"]);
    embed(&saved, &saved, &second).failed(1, &["saved.wit", "not a WebAssembly component"]);
}

#[test]
fn tables_are_described_by_hand_and_the_output_stays_an_interface() {
    let manual = include_str!("../../../docs/table-format.md");
    let example = manual.split("```").nth(1).unwrap().trim_start_matches("json");
    let (directory, node) = (directory(), Node::temporary(&[]));
    let module = write_file(directory.path(), "notes.wasm", std::fs::read(component("notes")).unwrap());
    let embed_tables = |json: &str| {
        offline(&["module", "embed", &module, "--tables", &write_file(directory.path(), "tables.json", json)])
    };
    offline(&["module", "describe", &module]).failed(1, &["neither an interface nor tables"]);
    embed_tables(&example.replace("u64", "int")).failed(2, &["tables.json: tables[lots].key", "`int`"]);
    embed_tables(&format!("\u{feff}{}", example.replace('\n', "\r\n"))).ok();
    let node = node.with_machine("notes", &module);
    let tables = node.run(["machine", "describe", "notes"]).ok().to_owned();
    assert!(tables.starts_with("// table lots (formerly items): key u64, counted\n"), "{tables}");

    let whole = format!("{FIRST}\n\n{tables}");
    embed(&module, &write_file(directory.path(), "described.wit", &whole), &module).ok();
    assert_eq!(offline(&["module", "describe", &module]).ok(), whole);
    let described = offline(&["module", "describe", &module, "--json"]).json();
    assert_eq!(described["wit"], format!("{FIRST}\n"));
    assert_eq!(
        (&described["tables"][0]["key"], &described["tasks"][0]["name"]),
        (&json!("u64"), &json!("close"))
    );
    // WIT forbids this character even in comments.
    embed_tables(&example.replace("items", "\u{202e}")).ok();
    let printed = write_file(directory.path(), "printed.wit", offline(&["module", "describe", &module]).ok());
    embed(&module, &printed, &module).ok();

    let invalid =
        [&std::fs::read(component("notes")).unwrap()[..], b"\0\x14\x11statehouse:tables{}"].concat();
    let invalid = write_file(directory.path(), "invalid.wasm", invalid);
    node.run(["module", "push", &invalid]).failed(1, &["statehouse:tables", "missing member `format`"]);
}

#[test]
fn an_invalid_section_is_refused_at_the_upload() {
    let node = Node::temporary(&[]);
    let with_section = |content: &[u8]| {
        let body = [b"\x14statehouse:interface", content].concat();
        let size = [body.len() as u8 | 0x80, (body.len() >> 7) as u8 | 0x80, (body.len() >> 14) as u8];
        let notes = std::fs::read(component("notes")).unwrap();
        write_file(node.directory(), "bad.wasm", [&notes[..], &[0], &size, &body].concat())
    };
    let doubling: String = (1..30).map(|n| format!("record t{n} {{ a: t{0}, b: t{0} }}", n - 1)).collect();
    for (content, why) in [
        (b"package a:b; interface commands { resource file; }".to_vec(), "`resource`"),
        (b"\0asm\x0d\0\x01\0".to_vec(), "WIT as text"),
        (vec![b' '; 1 << 20], "the limit is 262144"),
        (
            format!("package a:b; interface types {{ type t0 = u8; {doubling} }}").into_bytes(),
            "1000000 parts",
        ),
    ] {
        let module = with_section(&content);
        node.run(["module", "push", &module]).failed(1, &["statehouse:interface", why]);
        node.run(["module", "run", &module]).failed(1, &["statehouse:interface", why]);
    }
    assert_eq!(node.run(["module", "list", "--json"]).json(), json!([]));
}

#[test]
fn the_interface_follows_upgrades_also_on_a_node_without_the_module() {
    let directory = directory();
    let (node, first) = node_with_notes(&directory);
    let other = Node::start(&mut join(&node, &directory.path().join("other")));
    let describe = ["machine", "describe", "notes"];
    assert_eq!(other.run(describe).ok(), FIRST);
    let described = other.run(["machine", "describe", "notes", "--json"]).json();
    assert_eq!(described["commands"][0]["docs"], "Keeps a note.");
    assert_eq!(
        described["commands"][0]["parameters"][0],
        json!({ "name": "size", "docs": "", "type": "u64" })
    );

    let second = notes_with(&directory, "second.wasm", SECOND);
    node.run(["machine", "upgrade", "notes", "--module", &second, "--argument", "true", "--force"]).ok();
    assert_eq!(other.run(describe).ok(), SECOND);
    other.run(["call", "notes", "keep", "1", "text=a=b"]).failed(2, &["unknown function `keep`"]);
    node.run(["machine", "upgrade", "notes", "--module", &component("notes"), "--force"]).ok();
    other.run(describe).failed(1, &["has no interface", "statehouse apply"]);
    node.run(["machine", "upgrade", "notes", "--module", &first]).ok();
    assert_eq!(other.run(describe).ok(), FIRST);
    other.run(["machine", "describe", "none"]).failed(1, &["no machine is called \"none\""]);
}

#[test]
fn an_upgrade_that_would_break_clients_is_refused_with_each_change() {
    let directory = directory();
    let (node, first) = node_with_notes(&directory);
    let changed =
        FIRST.replace("size: u64, text: string);\n}\n\ninterface q", "text: string);\n}\n\ninterface q");
    let breaking = notes_with(&directory, "breaking.wasm", &changed.replace("find:", "search:"));
    let changes = ["keep.size: it was removed", "find: the function was removed"];
    let upgrade = |module: &str| node.run(["machine", "upgrade", "notes", "--module", module]);
    upgrade(&breaking).failed(1, &[changes[0], changes[1], "--force"]);
    upgrade(&component("notes")).failed(1, &["the new module has no interface"]);
    assert_eq!(node.run(["machine", "describe", "notes"]).ok(), FIRST);

    let check = |new: &str, old: &str| {
        node.run(["module", "check", new, "--against", old, "--count", "5", "--init", "1 text=x=y"])
    };
    let former = notes_with(&directory, "former.wasm", FIRST);
    check(&breaking, &former).failed(1, &changes);
    check(&former, &component("notes")).failed(2, &["no interface to compare"]);
    let extended = FIRST.replace("find: func(name: string)", "find: func(name: string, limit: option<u8>)");
    let extended = notes_with(&directory, "extended.wasm", &extended);
    let checked = check(&extended, &former);
    assert!(checked.code == 0 && checked.stderr.contains("is compatible"), "{checked:?}");
    upgrade(&extended).ok();
    upgrade(&first).failed(1, &["find.limit: it was removed"]);
}

#[test]
fn hooks_and_commands_get_checked_arguments_in_the_canonical_form() {
    let directory = directory();
    let (node, first) = node_with_notes(&directory);
    // The machine splits its input at `=`.
    assert_eq!(node.run(["query", "notes", r#"{"size":"1","text":"x"#]).ok(), "y\"}");
    node.run(["call", "notes", "keep", "--arguments", r#"{ "text": "\u0061=b", "size": 2 }"#]).ok();
    assert_eq!(node.run(["query", "notes", r#"{"keep":{"size":"2","text":"a"#]).ok(), "b\"}}");

    let create = |init| node.run(["machine", "create", "more", "--module", &first, "--init", init]);
    create("").failed(2, &["--init: missing argument `size`", "init: func(size: u64, text: string)"]);
    create(r#"{"size":-1}"#).failed(2, &["--init: size: expected u64", "found -1"]);
    create("size=3 text='two=or more'").ok();
    assert_eq!(node.run(["query", "more", r#"{"size":"3","text":"two"#]).ok(), "or more\"}");
    let second = notes_with(&directory, "second.wasm", SECOND);
    let upgrade = node.run(["machine", "upgrade", "notes", "--module", &second, "--argument", "yes"]);
    upgrade.failed(2, &["--argument: loudly: expected bool", "found yes"]);
}

#[test]
fn any_right_on_a_machine_shows_its_interface() {
    let directory = directory();
    let (node, first) = node_with_notes(&directory);
    let root = enable(&node);
    let watcher = add(&node, &root, "watcher", &[&["watch", "--machine", "notes"]]);
    let writer = add(&node, &root, "writer", &[&["command", "--machine", "notes"]]);
    let owner = add(&node, &root, "owner", &[&["manage", "--machine", "own"]]);
    let (describe, keep) = (["machine", "describe", "notes"], ["call", "notes", "keep", "1", "text=a=b"]);
    assert_eq!(run_as(&node, &watcher, &describe).ok(), FIRST);
    run_as(&node, &watcher, &keep).failed(1, &["watcher", "notes"]);
    run_as(&node, &writer, &keep).ok();
    run_as(&node, &owner, &describe).failed(1, &["owner", "notes"]);

    let digest = run_as(&node, &root, &["module", "push", &first]).ok().to_owned();
    run_as(&node, &owner, &["machine", "create", "own", "--module", &digest]).failed(2, &["`size`"]);
    let denied = run_as(&node, &watcher, &["machine", "create", "own", "--module", &digest]);
    denied.failed(1, &["watcher"]);
    assert!(!denied.stderr.contains("size"), "{denied:?}");
}

#[test]
fn bash_completes_machines_functions_and_parameters() {
    let directory = directory();
    let (node, _) = node_with_notes(&directory);
    let script = r#"source <("$0" completions bash)
        COMP_LINE="statehouse $1" COMP_POINT=$((${#1} + 11))
        read -ra COMP_WORDS <<<"${COMP_LINE}_"
        COMP_WORDS[0]=$0 COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
        _statehouse "$0" "${COMP_WORDS[-1]%_}" "${COMP_WORDS[-2]}"
        echo "${COMPREPLY[*]}""#;
    let complete = |line: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-c", script, env!("CARGO_BIN_EXE_statehouse"), line]);
        run_with(bash.env("STATEHOUSE_ENDPOINTS", &node.client), b"").ok().to_owned()
    };
    assert_eq!(complete("call "), "notes");
    assert_eq!(complete("machine describe n"), "notes");
    assert_eq!(complete("call notes "), "keep find");
    assert_eq!(complete(&format!("--endpoints {} call --json notes f", node.client)), "find");
    assert_eq!(complete("call notes keep size=1 "), "text=");
    assert_eq!(complete("call notes find --consis"), "--consistency");
    assert_eq!(complete("machine desc"), "describe");
}
