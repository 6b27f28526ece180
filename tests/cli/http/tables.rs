//! Everyday types in arguments, and the refusals of indexes.

use serde_json::json;

use super::{BANK, batch, get, post};
use crate::harness::process::{Node, component, json_lines, run_with, write_file};

const LOT: &str =
    r#"{"lot":{"title":"a","seller":"b","code":"c","price":1.50,"ends":"2027-01-01T10:00:00Z","open":true}}"#;

/// Starts a node whose machine `bank` is a guest without types that was given the interface `wit`.
fn with_interface(guest: &str, wit: &str) -> Node {
    let node = Node::temporary(&[]);
    let wit = write_file(node.directory(), "interface.wit", format!("package a:b; {wit}"));
    let module = write_file(node.directory(), "typed.wasm", "");
    node.run(["module", "embed", &component(guest), "--interface", &wit, "--out", &module]).ok();
    node.with_machine("bank", &module)
}

#[test]
fn a_machine_gets_the_canonical_form_of_everyday_types() {
    let wit = "interface queries { type statehouse-timestamp = string; type statehouse-decimal = string; \
        find: func(at: option<statehouse-timestamp>, price: statehouse-decimal) -> u8; }";
    let node = with_interface("notes", wit);
    // The guest answers only to exactly these bytes.
    post(&node, "-/apply", &[], r#"{"find":{"at":"2027-01-01T09:00:00Z","price":"-1.50"}}=7"#).ok();
    for time in ["T10:00:00%2B01:00", "T10:00:00+01:00", "+10:00:00+01:00", "+09:00:00.000z"] {
        assert_eq!(get(&node, &format!("find?at=2027-01-01{time}&price=-1.50"), &[]).ok(), "7");
    }
    assert_eq!(node.run(["call", "bank", "find", "2027-01-01T08:00:00-01:00", "-1.50"]).ok(), "7");
    get(&node, "find?at=2027-01-01+09:00:00&price=1", &[]).problem(400, "INVALID", &["at:", "offset"]);
    node.run(["call", "bank", "find", "price=1,50"]).failed(2, &["price: expected decimal", "1,50"]);
    let description = get(&node, "openapi.json", &[]).json();
    let parameters = &description["paths"][format!("{BANK}/find")]["get"]["parameters"];
    assert_eq!([0, 1].map(|at| parameters[at]["schema"]["format"].clone()), ["date-time", "decimal"]);
}

#[test]
fn a_machine_without_indexes_keeps_its_own_meaning_of_code_3() {
    let node = with_interface("courier", "interface commands { add: func(); }");
    assert_eq!(post(&node, "add", &[], "").problem(422, "REFUSED", &[])["code"], 3);
}

fn with_unfinished_index() -> Node {
    let node = Node::temporary(&[]).with_machine("bank", &component("plain-lots"));
    // The unreadable row 1 of `lots` keeps the indexes from becoming complete.
    node.run(["call", "bank", "raw-put", "bG90cwAAAAAAAAAAAQ==", "e30="]).ok();
    node.run(["machine", "upgrade", "bank", "--module", &component("lots"), "--no-wait", "--force"]).ok();
    node.run(["table", "list", "bank", "--wait"]).failed(1, &["1 failed"]);
    node
}

fn finish_index(node: &Node) {
    node.run(["call", "bank", "remove", "1"]).ok();
    node.run(["table", "reindex", "bank", "lots"]).ok();
    node.run(["table", "list", "bank", "--wait"]).ok();
}

#[test]
fn calls_wait_for_an_unfinished_index_and_for_the_rate() {
    let node = with_unfinished_index();
    let other = LOT.replace("\"c\"", "\"d\"");
    let calls = [
        &["by-code", "x"][..],
        &["add", "--arguments", LOT],
        &["add", "--arguments", &other, "--idempotency-key", "k"],
    ];
    std::thread::scope(|scope| {
        for call in calls {
            let mut command = node.command([&["call", "bank", "--timeout", "2m"], call].concat());
            scope.spawn(move || _ = run_with(&mut command, b"").ok());
        }
        // Meanwhile the others are refused too.
        node.run(["call", "bank", "add", "--arguments", LOT, "--timeout", "5s"])
            .failed(1, &["code 4", "table list bank --wait"]);
        finish_index(&node);
    });
    assert_eq!(get(&node, "count", &[]).ok(), "\"2\"");
    node.run(["machine", "set", "bank", "command_rate=1"]).ok();
    (0..3).for_each(|_| _ = node.run(["call", "bank", "remove", "99"]).ok());
}

#[test]
fn an_unfinished_index_and_a_duplicate_have_their_own_reasons() {
    let node = with_unfinished_index();
    let key = ["idempotency-key: a"];
    let session = post(&node, "-/sessions", &[], r#"{"ttl-ms":"600000"}"#).json();
    let session = format!("statehouse-session: {}", session["id"].as_str().unwrap());
    for (reply, retry) in [
        (get(&node, "by-code?code=c", &[]), true),
        (post(&node, "add", &key, LOT), true),
        // The same number would get the stored refusal again.
        (post(&node, "add", &[&session, "statehouse-number: 1"], LOT), false),
    ] {
        let problem = reply.problem(409, "INDEX_NOT_READY", &["lots by code"]);
        assert_eq!(json!([problem["code"], problem["applied"], problem["retry"]]), json!([4, "no", retry]));
        assert_eq!(json!([reply.headers["retry-after"], problem["retry-after"]]), json!(["1", "1"]));
    }
    finish_index(&node);
    post(&node, "add", &key, LOT).ok();

    let [batched] = batch::send(&node, &[], &[batch::call("add", json!({ "Idempotency-Key": "b" }), LOT)]);
    for reply in [batched, post(&node, "add", &["idempotency-key: b"], LOT)] {
        assert_eq!(reply.problem(409, "DUPLICATE", &["a row with this code"])["code"], 3);
    }
    let refused = node.run(["call", "bank", "add", "--arguments", LOT, "--json"]);
    assert_eq!(json_lines(refused.text())[0]["reason"], "DUPLICATE");
    assert_eq!(get(&node, "count", &[]).ok(), "\"1\"");
}
