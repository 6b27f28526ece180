//! Batches: many calls in one request, each with the answer that it would have alone.

use serde_json::{Value, json};

use super::wire::{Connection, Reply};
use super::{BANK, DEPOSIT, get, post, with_bank};
use crate::harness::process::{Node, component, json_lines};
use crate::users::{add, enable};

/// A call of a batch. `line` has the fields besides the path and the length.
pub fn call(path: &str, mut line: Value, body: &str) -> String {
    (line["path"], line["length"]) = (path.into(), body.len().into());
    format!("{line}\n{body}\n")
}

/// Sends a batch, and returns its answers one by one: the number of the call, and its reply.
fn start(node: &Node, headers: &[&str], calls: &[String]) -> impl Iterator<Item = (u64, Reply)> + use<> {
    let mut connection = Connection::open(&node.http);
    connection.send(&format!("POST {BANK}/-/batch"), headers, calls.concat()).ok();
    std::iter::from_fn(move || connection.chunk()).flat_map(|chunk| {
        let lines: Vec<&str> = str::from_utf8(&chunk).unwrap().lines().collect();
        let answer = |pair: &[&str]| {
            let line: Value = serde_json::from_str(pair[0]).unwrap();
            assert_eq!(line["length"], pair[1].len());
            let index = line["Statehouse-Index"].as_str().map(|index| ("statehouse-index", index));
            let headers = index.into_iter().chain([("content-type", "application/problem+json")]);
            let headers = headers.map(|(name, value)| (name.into(), value.into())).collect();
            let status = line["status"].as_u64().unwrap().try_into().unwrap();
            (line["call"].as_u64().unwrap(), Reply { status, headers, body: pair[1].into() })
        };
        lines.chunks(2).map(answer).collect::<Vec<_>>()
    })
}

/// Sends a batch, and returns the replies in the order of the calls.
pub fn send<const N: usize>(node: &Node, headers: &[&str], calls: &[String; N]) -> [Reply; N] {
    let mut answers: Vec<_> = start(node, headers, calls).collect();
    answers.sort_by_key(|(call, _)| *call);
    answers.into_iter().map(|(_, reply)| reply).collect::<Vec<_>>().try_into().unwrap()
}

#[test]
fn each_call_has_its_own_outcome_and_is_applied_once() {
    let node = with_bank("command_bytes_max = 4096");
    let session = post(&node, "-/sessions", &[], r#"{"ttl-ms": 600000}"#).json()["id"].take();
    let calls = [
        call("deposit", json!({ "Idempotency-Key": "ä 1" }), DEPOSIT),
        call("deposit", json!({ "Statehouse-Session": session, "Statehouse-Number": "1" }), DEPOSIT),
        call("transfer", json!({}), r#"{"source": "B", "target": "C", "amount": 1}"#),
        call("rob", json!({}), ""),
        call("-/apply", json!({}), &"x".repeat(4097)),
        call("balance?_consistency=lease", json!({}), r#"{"account": "B"}"#),
    ];
    let first = send(&node, &[], &calls);
    let [by_key, by_number, refused, unknown, large, balance] = send(&node, &[], &calls);
    assert_eq!((by_key.ok(), by_number.ok(), balance.ok()), (first[0].ok(), first[1].ok(), "null"));
    assert!(refused.problem(422, "REFUSED", &["transfer"])["error"].is_object());
    unknown.problem(404, "NOT_FOUND", &["rob"]);
    large.problem(413, "TOO_LARGE", &["4097", "4096"]);
    let alone = post(&node, "deposit", &["idempotency-key: ä 1"], DEPOSIT);
    assert_eq!(alone.headers["statehouse-index"], by_key.headers["statehouse-index"]);
    assert_eq!(get(&node, "balance?account=A", &[]).ok(), "\"20\"");
}

#[test]
fn a_waiting_call_holds_back_no_other() {
    let node = with_bank("");
    let index: u64 = post(&node, "deposit", &[], DEPOSIT).headers["statehouse-index"].parse().unwrap();
    let later = format!("balance?_consistency=local&_min_index={}", index + 10);
    let calls = [call(&later, json!({}), r#"{"account": "A"}"#), call("deposit", json!({}), DEPOSIT)];
    let mut answers = start(&node, &[], &calls).map(|(call, reply)| (call, reply.status));
    assert_eq!(answers.next(), Some((1, 200)));
    for _ in 0..10 {
        post(&node, "deposit", &[], DEPOSIT).ok();
    }
    assert_eq!(answers.collect::<Vec<_>>(), [(0, 200)]);
}

#[test]
fn a_refused_batch_starts_no_call() {
    let node = with_bank("");
    let deposit = call("deposit", json!({}), DEPOSIT);
    post(&node, "-/batch", &[], &format!("{deposit}{DEPOSIT}\n")).problem(400, "INVALID", &["call 1"]);
    post(&node, "-/batch", &[], &deposit.repeat(257)).problem(413, "TOO_LARGE", &["256"]);
    post(&node, "-/batch", &["content-length: 4194305"], "").problem(413, "TOO_LARGE", &["4194304"]);
    post(&node, "-/batch", &["idempotency-key: 1"], &deposit).problem(400, "INVALID", &["idempotency-key"]);
    post(&node, "-/batch", &["origin: https://other.example"], &deposit).problem(
        403,
        "PERMISSION_DENIED",
        &[],
    );
    assert_eq!(get(&node, "balance?account=A", &[]).ok(), "null");
}

#[test]
fn each_call_needs_its_right_and_has_its_line_in_the_audit_log() {
    let node = Node::audited(&[]).with_machine("bank", &component("bank"));
    let root = enable(&node);
    let [ann, bob, eve] = [("ann", "command", "bank"), ("bob", "query", "bank"), ("eve", "command", "other")]
        .map(|(user, right, machine)| add(&node, &root, user, &[&[right, "--machine", machine]]))
        .map(|token| format!("authorization: Bearer {token}"));
    let calls = [call("deposit", json!({}), DEPOSIT), call("balance", json!({}), r#"{"account": "A"}"#)];
    post(&node, "-/batch", &[], &calls.concat()).problem(401, "UNAUTHENTICATED", &[]);
    post(&node, "-/batch", &[&eve], &calls.concat()).problem(403, "PERMISSION_DENIED", &["use the machine"]);
    assert_eq!(send(&node, &[&ann], &calls).map(|reply| reply.status), [200, 403]);
    let [denied, balance] = send(&node, &[&bob], &calls);
    denied.problem(403, "PERMISSION_DENIED", &["bob"]);
    assert_eq!(balance.ok(), "\"10\"");

    let lines = json_lines(&node.audit_log()).into_iter();
    let words =
        |line: Value| ["user", "method", "outcome"].map(|name| line[name].as_str().unwrap()).join(" ");
    let mut written: Vec<String> =
        lines.filter(|line| line["machine"] == "bank" && line["user"].is_string()).map(words).collect();
    written.sort();
    let expected = [
        "ann statehouse.v1.Commands/Apply Ok",
        "ann statehouse.v1.Commands/Query PermissionDenied",
        "bob statehouse.v1.Commands/Apply PermissionDenied",
        "eve statehouse.v1.Commands/ApplyStream PermissionDenied",
    ];
    assert_eq!(written.iter().filter(|line| !line.starts_with("root")).collect::<Vec<_>>(), expected);
}
