//! Components that are composed of others, and so have several memories.

use wasmparser::{Parser, Payload};

use crate::harness::process::{Node, directory, offline, program, run_with, write_file};
use crate::text::{component_of, guest_text_with_memory, section, stored};

const WORLDS: &str = "package test:composed;
    interface letters { capitalize: func(text: list<u8>) -> list<u8>; }
    world plug { export letters; }
    world socket {
        import statehouse:machine/types@0.1.0;
        import letters;
        export statehouse:machine/behavior@0.1.0;
    }";

const LETTERS: &str = "test:composed/letters";
const BEHAVIOR: &str = "statehouse:machine/behavior@0.1.0";

/// A component that turns the first letter of a text into a capital, in a memory of `pages`.
fn plug(pages: u32) -> Vec<u8> {
    let core = format!(
        r#"(module
            (memory (export "memory") {pages})
            (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 1024))
            (func (export "{LETTERS}#capitalize") (param $at i32) (param $length i32) (result i32)
                (i32.store8 (local.get $at) (i32.and (i32.load8_u (local.get $at)) (i32.const 0xdf)))
                (i32.store (i32.const 0) (local.get $at))
                (i32.store (i32.const 4) (local.get $length))
                (i32.const 0)))"#
    );
    component_of(&core, &[WORLDS], "plug")
}

/// A machine that answers each command and query with the result of `capitalize`.
fn socket(pages: u32) -> Vec<u8> {
    let items = format!(
        r#"(import "{LETTERS}" "capitalize" (func $capitalize (param i32 i32 i32)))
        (func $forward (param i32 i32) (result i32)
            (call $capitalize (local.get 0) (local.get 1) (i32.const 128))
            (call $answer (i32.load (i32.const 128)) (i32.load (i32.const 132))))"#
    );
    let apply = "(call $forward (i32.wrap_i64 (local.get $a)) (local.get $b))";
    let query = "(call $forward (local.get $at) (local.get $length))";
    let memory = format!("(memory (export \"memory\") {pages})");
    component_of(&guest_text_with_memory(&memory, &items, apply, query), &[WORLDS], "socket")
}

/// Composes the two as `wac plug` does: nests both, and passes the plug's export to the socket.
pub fn composed(pages: u32) -> Vec<u8> {
    const INSTANCE: u8 = 5;
    let name = |name: &str| [&[name.len() as u8], name.as_bytes()].concat();
    let socket = socket(pages);
    // The socket begins by importing the contract's types. The same bytes make them instance 0 here.
    let end_of_import = Parser::new(0).parse_all(&socket).find_map(|payload| match payload.unwrap() {
        Payload::ComponentImportSection(imports) => Some(imports.range().end),
        _ => None,
    });
    let mut whole = socket[..end_of_import.unwrap()].to_vec();
    section(&mut whole, 4, &plug(pages));
    section(&mut whole, 4, &socket);
    // Instance 1 is the plug, and 2 its export.
    section(&mut whole, 5, &[1, 0, 0, 0]);
    section(&mut whole, 6, &[&[1, INSTANCE, 0, 1], &name(LETTERS)[..]].concat());
    // Instance 3 is the socket, and 4 its export.
    let types = name("statehouse:machine/types@0.1.0");
    let arguments = [&types[..], &[INSTANCE, 0], &name(LETTERS), &[INSTANCE, 2]].concat();
    section(&mut whole, 5, &[&[1, 0, 1, 2], &arguments[..]].concat());
    section(&mut whole, 6, &[&[1, INSTANCE, 0, 3], &name(BEHAVIOR)[..]].concat());
    section(&mut whole, 11, &[&[1, 0], &name(BEHAVIOR)[..], &[INSTANCE, 4, 0]].concat());
    whole
}

#[test]
fn a_composed_component_runs_on_a_node_and_in_memory() {
    let directory = directory();
    let file = write_file(directory.path(), "composed.wasm", composed(2));
    let settings = write_file(directory.path(), "node.toml", "[guests]\ninstances_max = 16\n");
    let start = || Node::serve(&directory.path().join("data"), &["--config", &settings]);
    let node = start();
    // If idle instances counted only once, those of these machines would take all 16 memories.
    for name in ["a", "b", "c", "d", "e", "f"] {
        node.run(["machine", "create", name, "--module", &file]).ok();
        assert_eq!(node.run(["apply", name, "command"]).ok(), "Command");
        assert_eq!(node.run(["query", name, "query"]).ok(), "Query");
    }
    node.kill();
    assert_eq!(start().run(["apply", "a", "again"]).ok(), "Again");

    let run = run_with(program().args(["module", "run", &file]), b"apply word\n");
    assert!(run.ok().contains("Word"), "{run:?}");
    offline(&["module", "check", &file, "--count", "20"]).ok();
}

#[test]
fn memories_share_one_limit_and_a_core_module_has_only_one() {
    let node = Node::configured("[guests]\nmemory_bytes_max = 1048576\n", &[]);
    let push =
        |bytes: &[u8]| node.run(["module", "push", &write_file(node.directory(), "guest.wasm", bytes)]);
    push(&composed(8)).ok();
    push(&composed(9)).failed(1, &["memories together", "1048576 bytes", "guests.memory_bytes_max"]);
    let two = "(memory (export \"memory\") 2) (memory 1)";
    let core = guest_text_with_memory(two, "", "(call $ok)", "(call $ok)");
    push(&stored(&core)).failed(1, &["multi-memory", "give each core module one memory"]);
}
