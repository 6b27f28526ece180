//! Machines that ask for the user of a request.

use crate::harness::process::{Node, directory, write_file};
use crate::text::{component_of, guest_text};
use crate::users::{add, enable, join, run_as};

/// Creates a guest that answers with the user; `$tell` returns the text at 200, if there is one. A query that
/// is not empty returns the creator.
fn guest() -> Vec<u8> {
    let items = r#"
        (import "statehouse:machine/identity@0.1.0" "user" (func $user (param i32)))
        (import "statehouse:machine/store@0.1.0" "set" (func $set (param i32 i32 i32 i32)))
        (import "statehouse:machine/store@0.1.0" "get" (func $get (param i32 i32 i32)))
        (data (i32.const 32) "c")
        (func $tell (result i32)
            (if (i32.eqz (i32.load8_u (i32.const 200))) (then (return (call $ok))))
            (call $answer (i32.load (i32.const 204)) (i32.load (i32.const 208))))"#;
    let apply = "(call $user (i32.const 200))
        (if (i32.and (i32.eqz (local.get $case)) (i32.load8_u (i32.const 200))) (then
            (call $set (i32.const 32) (i32.const 1) (i32.load (i32.const 204)) (i32.load (i32.const 208)))))
        (call $tell)";
    let query = "(if (local.get $length)
            (then (call $get (i32.const 32) (i32.const 1) (i32.const 200)))
            (else (call $user (i32.const 200))))
        (call $tell)";
    component_of(&guest_text(items, apply, query), &[], "stored-extended")
}

#[test]
fn a_machine_knows_the_user_of_each_request_on_every_node() {
    let directory = directory();
    let module = write_file(directory.path(), "guest.wasm", guest());
    let data = ["a", "b"].map(|name| directory.path().join(name));
    let first = Node::serve(&data[0], &["--name", "a"]);
    let open = first.run(["machine", "create", "open", "--module", &module, "--json"]).json();
    let module = open["module"].as_str().expect("its digest");
    assert_eq!(first.run(["apply", "open", ""]).ok(), "", "there are no users yet");

    let root = enable(&first);
    let second = Node::start(join(&first, &data[1]).env("STATEHOUSE_TOKEN", &root));
    let ann = add(&first, &root, "ann", &[&["manage", "command", "query", "--machine", "owned"]]);
    run_as(&first, &ann, &["machine", "create", "owned", "--module", module]).ok();
    for (node, token, user) in [(&first, &ann, "ann"), (&second, &ann, "ann"), (&second, &root, "root")] {
        assert_eq!(run_as(node, token, &["apply", "owned", "any"]).ok(), user);
        assert_eq!(run_as(node, token, &["query", "owned", ""]).ok(), user);
        assert_eq!(run_as(node, token, &["query", "owned", "creator"]).ok(), "ann");
    }
    let upgraded = run_as(&first, &root, &["machine", "upgrade", "open", "--module", module, "--json"]);
    assert_eq!(upgraded.json()["answer"], "root");
    run_as(&first, &root, &["machine", "verify", "owned"]).ok();
}
