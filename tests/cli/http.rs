//! The HTTP API at one node: calls, errors, bytes, leases, sessions, events and limits.

mod access;
mod batch;
mod callers;
mod cluster;
mod compression;
mod console;
mod dev_login;
mod http2;
mod live;
mod repetitions;
mod sockets;
mod tables;
mod turns;
pub mod wire;

use std::io::{Read, Write};
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use self::wire::{Connection, Events, Reply, send};
use crate::harness::process::{Node, component, run_with, write_file};
use crate::harness::wait::Wait;

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(100);

const BANK: &str = "/v1/machines/bank";
const DEPOSIT: &str = r#"{"account": "A", "amount": 10}"#;

/// Starts a node with the machine `bank`, and these lines of `[limits]`.
fn with_bank(limits: &str) -> Node {
    Node::configured(&format!("[limits]\n{limits}\n"), &[]).with_machine("bank", &component("bank"))
}

fn bearer(token: &str) -> String {
    format!("authorization: Bearer {token}")
}

fn post(node: &Node, path: &str, headers: &[&str], body: &str) -> Reply {
    send(&node.http, &format!("POST {BANK}/{path}"), headers, body)
}

fn get(node: &Node, path: &str, headers: &[&str]) -> Reply {
    send(&node.http, &format!("GET {BANK}/{path}"), headers, "")
}

#[test]
fn curl_calls_functions_and_gets_typed_answers_and_errors() {
    let node = with_bank("");
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--noproxy", "*", "--max-time", "50"]);
    curl.args(["--json", r#"{"account":"Ä &","amount":50}"#]);
    assert_eq!(run_with(curl.arg(format!("{}{BANK}/deposit", node.http)), b"").ok(), "\"50\"");

    let moved = post(&node, "transfer", &[], r#"{"amount": "30", "target": "B", "source": "Ä &"}"#);
    assert_eq!((moved.ok(), &*moved.headers["content-type"]), ("\"20\"", "application/json"));
    assert_eq!(moved.headers["statehouse-revision"], "3");
    let local = format!("_consistency=local&_min_index={}", moved.headers["statehouse-index"]);
    assert_eq!(get(&node, &format!("balance?account=%C3%84+%26&{local}"), &[]).ok(), "\"20\"");
    assert_eq!(post(&node, "balance?_consistency=lease", &[], r#"{"account": "B"}"#).ok(), "\"30\"");
    assert_eq!(get(&node, "balance?account=nobody", &[]).ok(), "null");

    let refused = post(&node, "transfer", &[], r#"{"source": "B", "target": "C", "amount": 31}"#);
    let problem = refused.problem(422, "REFUSED", &["transfer"]);
    assert_eq!((&problem["code"], &problem["error"]), (&json!(1), &json!({ "too-little": "30" })));
    assert_eq!((&problem["applied"], &problem["retry"]), (&json!("no"), &json!(false)));

    assert!(get(&node, "-/interface", &[]).ok().contains("transfer: func("));
    let description = get(&node, "openapi.json", &[]).json();
    let transfer = &description["paths"][format!("{BANK}/transfer")];
    assert!(transfer["get"].is_null() && transfer["post"]["description"].is_string(), "{transfer}");
    assert!(transfer["post"]["responses"]["422"].to_string().contains("#/components/schemas/failure"));
    assert!(
        description["paths"][format!("{BANK}/-/live")]["post"].to_string().contains("schemas/LiveMessage")
    );
}

#[test]
fn bad_requests_are_explained_and_change_nothing() {
    let node = with_bank("command_bytes_max = 4096");
    let deep = format!(r#"{{"account": {}}}"#, "[".repeat(1_000));
    for (path, body, parts) in [
        ("deposit", r#"{"account": "A", "amount": true}"#, &["amount", "s64", "true"][..]),
        ("deposit", r#"{"account": "A", "amount": 9223372036854775808}"#, &["9223372036854775808"]),
        ("deposit", r#"{"account": "A", "amount": 1, "amount": 2}"#, &["duplicate", "amount"]),
        ("deposit", r#"{"account": "A", "amount": 1, "note": 2}"#, &["note"]),
        ("deposit", "", &["account"]),
        ("deposit", &deep, &["64"]),
        ("deposit?amount=1", DEPOSIT, &["\"amount\"", "body"]),
        ("balance?_consistency=eventual", "", &["eventual", "linearizable"]),
        ("balance?_min_index=1", "", &["_consistency=local"]),
        ("-/leases", r#"{"ttl": 1}"#, &["ttl-ms"]),
    ] {
        post(&node, path, &[], body).problem(400, "INVALID", parts);
    }
    for (headers, part) in [
        (&["x-idempotency-key: a"][..], "send `Idempotency-Key`"),
        (&["idempotency_key: a"], "send `Idempotency-Key`"),
        (&["statehouse_session: 1", "statehouse_number: 1"], "send `Statehouse-Session`"),
        (&["if-match: \"7\""], "If-Match"),
        (&["idempotency-key: \"\""], "255"),
        (&["idempotency-key: a", "idempotency-key: b"], "twice"),
        (&["idempotency-key: "], "255"),
        (&["statehouse-number: 1"], "Statehouse-Session"),
        (&["statehouse-session: 1", "statehouse-number: 1", "idempotency-key: a"], "only one"),
    ] {
        post(&node, "deposit", headers, DEPOSIT).problem(400, "INVALID", &[part]);
    }
    post(&node, "deposit", &["content-encoding: gzip"], DEPOSIT).problem(415, "INVALID", &["gzip"]);
    for path in ["balance?account=A", "-/events"] {
        send(&node.http, &format!("GET {BANK}/{path}"), &[], DEPOSIT).problem(400, "INVALID", &["no body"]);
    }
    let almost = format!(r#"{{"account":"{}","amount":1}}"#, "a".repeat(4_070));
    post(&node, "deposit", &[], &almost).problem(413, "TOO_LARGE", &["4095 bytes grows to 4109", "4096"]);
    get(&node, "balance?account=A&account=B", &[]).problem(400, "INVALID", &["duplicate"]);
    post(&node, "rob", &[], "").problem(404, "NOT_FOUND", &["rob", "deposit", "balance"]);
    send(&node.http, "POST /v1/machines/shop/buy", &[], "").problem(404, "NOT_FOUND", &["shop"]);
    let by_get = get(&node, "deposit?account=A&amount=1", &[]);
    by_get.problem(405, "INVALID", &["a command", "GET"]);
    assert_eq!(by_get.headers["allow"], "POST");
    for (function, allowed) in [("deposit", "POST"), ("balance", "GET, HEAD, POST")] {
        let by_put = send(&node.http, &format!("PUT {BANK}/{function}"), &[], DEPOSIT);
        assert_eq!((by_put.status, &*by_put.headers["allow"]), (405, allowed));
    }

    // The node answers without waiting for the body, and also a client that sends all of it first.
    post(&node, "deposit", &["content-length: 5000000000"], "").problem(
        413,
        "TOO_LARGE",
        &["5000000000", "4096"],
    );
    let mut connection = Connection::open(&node.http);
    connection.send(&format!("POST {BANK}/deposit"), &[], vec![b' '; 8 << 20]).problem(413, "TOO_LARGE", &[]);
    let chunk = format!("1001\r\n{}\r\n", " ".repeat(4_097));
    post(&node, "deposit", &["transfer-encoding: chunked"], &chunk).problem(413, "TOO_LARGE", &["at least"]);
    assert_eq!(connection.send(&format!("GET {BANK}/balance?account=A"), &[], "").ok(), "null");
    assert!(node.page("/metrics").1.contains("client_errors_total{code=\"NotFound\"} 2\n"));
}

#[test]
fn head_encoded_paths_and_rate_limits_follow_the_conventions_of_http() {
    let node = with_bank("");
    assert_eq!(send(&node.http, "POST /v1/machines/b%61nk/dep%6Fsit", &[], DEPOSIT).ok(), "\"10\"");
    assert_eq!(send(&node.http, &format!("GET {BANK}/balance?account=A"), &[], "{}").ok(), "\"10\"");
    for (path, status, header) in [
        ("balance?account=A", 200, "content-length: 4\r"),
        ("openapi.json", 200, "application/json"),
        ("-/events", 200, "text/event-stream"),
        ("deposit?account=A&amount=1", 405, "allow: POST"),
    ] {
        let (mut connection, mut text) = (Connection::open(&node.http), String::new());
        connection.write(&format!("HEAD {BANK}/{path}"), &["connection: close"], b"");
        connection.0.read_to_string(&mut text).unwrap();
        assert!(text.starts_with(&format!("HTTP/1.1 {status}")) && text.contains(header), "{text}");
        assert_eq!(text.split_once("\r\n\r\n").unwrap().1, "");
    }

    node.run(["machine", "set", "bank", "command_rate=1", "leases_max=1"]).ok();
    let limited = |path: &str, body: &str| {
        WAIT.until_some("the limit is reached", || {
            let mut clients = [(); 4].map(|()| Connection::open(&node.http));
            clients.iter_mut().for_each(|it| it.write(&format!("POST {BANK}/{path}"), &[], body.as_bytes()));
            clients.iter_mut().map(Connection::read).find(|reply| reply.status == 429)
        })
    };
    let passing = limited("deposit", DEPOSIT);
    assert_eq!(passing.problem(429, "LIMIT_REACHED", &["command_rate"])["retry-after"], "1");
    assert_eq!(passing.headers["retry-after"], "1");
    assert!(!limited("-/leases", r#"{"ttl-ms": 600000}"#).headers.contains_key("retry-after"));
}

#[test]
fn any_machine_takes_bytes() {
    let node = Node::temporary(&[]).with_machine("notes", &component("notes"));
    let attacker = write_file(node.directory(), "attacker.wasm", crate::text::attacker());
    node.run(["machine", "create", "attacker", "--module", &attacker]).ok();
    let call = |path: &str, body: &[u8]| send(&node.http, &format!("POST /v1/machines/{path}"), &[], body);
    let mut events = Events::open(&node.http, "/v1/machines/notes/-/events?key=%FF", &[]);
    assert_eq!(call("notes/-/apply", b"\xff=\x00\xfe").body, b"\x00\xfe");
    let note = call("notes/-/query?_consistency=local", b"\xff");
    assert_eq!((&*note.body, &*note.headers["content-type"]), (&b"\x00\xfe"[..], "application/octet-stream"));
    let event = events.event();
    assert_eq!((&event["key-base64"], &event["value"]), (&json!("/w=="), &json!("AP4=")));

    // The codes 1 and 2 have no meaning without types.
    let problem = call("notes/-/apply", b"1").problem(422, "REFUSED", &["NAME=TEXT"]);
    assert_eq!((&problem["code"], problem.get("error")), (&json!(1), None));
    assert_eq!(call("notes/-/query", b"a").problem(422, "REFUSED", &["no such note"])["code"], 2);
    call("notes/read", b"").problem(409, "FAILED_PRECONDITION", &["no types", "/-/apply"]);
    for path in ["attacker/-/apply", "attacker/-/query"] {
        let problem = call(path, b"trap").problem(500, "GUEST_FAILED", &[]);
        assert_eq!((&problem["applied"], &problem["retry"]), (&json!("no"), &json!(false)));
    }
    let description = send(&node.http, "GET /v1/machines/notes/openapi.json", &[], "").json();
    assert!(description["paths"]["/v1/machines/notes/-/apply"]["post"].is_object());
}

#[test]
fn sessions_and_leases_are_opened_renewed_and_ended() {
    let node = with_bank("");
    let delete = |path: &str| send(&node.http, &format!("DELETE {BANK}/-/{path}"), &[], "");
    let opened = post(&node, "-/sessions", &[], r#"{"ttl-ms": "600000"}"#).json();
    let (id, window) = (opened["id"].as_str().unwrap(), opened["window"].as_str().unwrap());
    let deposit = |number: u64, acknowledged: u64| {
        let headers = [
            format!("statehouse-session: {id}"),
            format!("statehouse-number: {number}"),
            format!("statehouse-acknowledged: {acknowledged}"),
        ];
        post(&node, "deposit", &headers.each_ref().map(String::as_str), DEPOSIT)
    };
    assert_eq!([deposit(1, 0).ok(), deposit(1, 0).ok(), deposit(2, 1).ok()], ["\"10\"", "\"10\"", "\"20\""]);
    deposit(1, 0).problem(409, "NUMBER_PASSED", &[]);
    deposit(window.parse::<u64>().unwrap() + 3, 1).problem(409, "NUMBER_AHEAD", &[]);
    assert!(post(&node, &format!("-/leases/{id}/renew"), &[], "").json()["ttl-ms"].is_string());
    assert_eq!(delete(&format!("sessions/{id}")).status, 204);
    assert_eq!(deposit(3, 2).problem(409, "SESSION_EXPIRED", &[id])["applied"], "unknown");

    let ttl = r#"{"ttl-ms": 600000}"#;
    post(&node, "-/leases", &["idempotency-key: a"], ttl).problem(400, "INVALID", &["only commands"]);
    post(&node, "-/leases", &["statehouse-number: 1"], ttl).problem(400, "INVALID", &["only commands"]);
    let granted = post(&node, "-/leases", &[], ttl).json();
    let lease = format!("leases/{}", granted["id"].as_str().unwrap());
    post(&node, &format!("-/{lease}/renew"), &[], "{}").ok();
    assert_eq!(delete(&lease).status, 204);
    post(&node, &format!("-/{lease}/renew"), &[], "").problem(404, "NOT_FOUND", &["has ended"]);
    delete(&lease).problem(404, "NOT_FOUND", &[]);
}

#[test]
fn a_quiet_stream_has_heartbeats_and_its_id_moves_on() {
    let node = with_bank("");
    let mut events = Events::open(&node.http, &format!("{BANK}/-/events?prefix=B"), &[]);
    assert!(events.id.starts_with("2.0"), "{}", events.id);
    post(&node, "deposit", &[], DEPOSIT).ok();
    assert!(events.block().unwrap().contains_key(""));
    WAIT.until("the id is past the deposit", || {
        assert!(!events.block().unwrap().contains_key("data"));
        events.id.starts_with("3.0")
    });
    for (query, header, part) in [
        ("key=a&prefix=a", "accept: */*", "not both"),
        ("form=1", "accept: */*", "\"form\""),
        ("_machine=x", "accept: */*", "Statehouse-Machine"),
        ("from=99", "accept: */*", "future"),
        ("", "last-event-id: 7", "Last-Event-ID"),
    ] {
        get(&node, &format!("-/events?{query}"), &[header]).problem(400, "INVALID", &[part]);
    }
}

#[test]
fn health_checks_and_calls_are_answered_at_the_limits() {
    let node = with_bank("http_connections_max = 20\nread_wait_ms = 600000");
    let path = format!("{BANK}/-/events");
    let mut streams: Vec<Events> = (0..10).map(|_| Events::open(&node.http, &path, &[])).collect();
    let problem = get(&node, "-/events", &[]).problem(503, "OVERLOADED", &["10 event streams"]);
    assert_eq!(problem["retry"], true);
    let mut idle: Vec<Connection> = (0..40).map(|_| Connection::open(&node.http)).collect();
    post(&node, "deposit", &[], DEPOSIT).ok();
    assert_eq!(idle[0].0.read(&mut [0]).unwrap(), 0, "the oldest idle connection is closed");
    assert!(streams.iter_mut().all(|stream| stream.event()["key"] == "A"));

    let wait = format!("GET {BANK}/balance?account=A&_consistency=local&_min_index=1000");
    let mut waiting = Vec::new();
    let full = WAIT.until_some("calls are refused", || {
        waiting.push(Connection::open(&node.http));
        waiting.last_mut().unwrap().write(&wait, &[], b"");
        Some(get(&node, "balance?account=A", &[])).filter(|reply| reply.status != 200)
    });
    full.problem(503, "OVERLOADED", &["18 calls and event streams", "limits.http_connections_max"]);
    for _ in 0..30 {
        idle.push(Connection::open(&node.http));
        assert_eq!((node.page("/healthz").0, node.page("/readyz").0), (200, 200));
    }
    drop(waiting);
    WAIT.until("calls end with their clients", || post(&node, "deposit", &[], DEPOSIT).status == 200);
    assert!(streams.iter_mut().all(|stream| stream.event()["event"]["changed"]["balance"] == "20"));
}

#[test]
fn health_checks_are_answered_while_many_clients_keep_their_connections() {
    let node = with_bank("");
    let mut clients: Vec<Connection> = (0..110).map(|_| Connection::open(&node.http)).collect();
    for _ in 0..3 {
        for client in &mut clients {
            client.write(&format!("POST {BANK}/deposit"), &[], DEPOSIT.as_bytes());
        }
        assert_eq!((node.page("/healthz").0, node.page("/readyz").0), (200, 200));
        assert!(clients.iter_mut().all(|client| client.read().status == 200));
    }
    assert_eq!(get(&node, "balance?account=A", &[]).ok(), "\"3300\"");
}

#[test]
fn a_node_that_stops_answers_its_calls_and_ends_its_streams() {
    let node = with_bank("stop_wait_ms = 60000");
    let events = Events::open(&node.http, &format!("{BANK}/-/events?key=B"), &[]);
    let (mut begun, _idle) = (Connection::open(&node.http), Connection::open(&node.http));
    let length = format!("content-length: {}", DEPOSIT.len());
    assert_eq!(
        begun.send(&format!("POST {BANK}/deposit"), &[&length, "expect: 100-continue"], "").status,
        100
    );
    node.signal(Signal::TERM);
    let problem = events.ends_with("UNAVAILABLE");
    assert_eq!((&problem["retry"], &problem["applied"]), (&json!(true), &json!("no")));
    begun.0.get_mut().write_all(DEPOSIT.as_bytes()).unwrap();
    assert_eq!(begun.read().ok(), "\"10\"");
    let (code, log) = node.end();
    assert!(code == Some(0) && !log.contains("WARN"), "{log}");
}
