//! The right `call` on the HTTP port: the functions that it allows, and everything that stays hidden.

use serde_json::json;

use super::live::{ACCEPT, answers, subscribe};
use super::sockets::Socket;
use super::wire::{Connection, Events, send};
use super::{BANK, bearer, get, post};
use crate::harness::process::{Node, assert_has, component};
use crate::users::{add, enable, run_as};

/// A part of the message of each crash.
const PANIC: &str = "on purpose";

/// Starts a node where `ann` and anonymous callers may call some functions. Returns the tokens of `root` and
/// `ann`.
fn start(limits: &[&str]) -> (Node, String, String) {
    let node = Node::configured("[limits]\nhttp_connections_max = 20\n", &[])
        .with_machine("bank", &component("visitors"));
    let root = enable(&node);
    let grant = ["call", "--machine", "bank", "--function", "note,my-note,crash,crash-query"];
    let ann = add(&node, &root, "ann", &[&grant]);
    run_as(&node, &root, &[&["auth", "anonymous", "ann"], limits].concat()).ok();
    (node, root, ann)
}

#[test]
fn the_right_to_call_opens_only_its_functions() {
    let (node, root, ann) = start(&[]);
    for (token, denied, text) in [(Some(ann.as_str()), 403, "hers"), (None, 401, "theirs")] {
        let header = token.map(bearer);
        let headers = Vec::from_iter(header.as_deref());
        post(&node, "note", &headers, &json!({ "text": text }).to_string()).ok();
        assert_eq!(get(&node, "my-note", &headers).json(), text);
        let console = [&headers[..], &["statehouse-console: 1"]].concat();
        let of_console = |method| send(&node.http, &format!("POST /console/api/{method}"), &console, "{}");
        for reply in [
            post(&node, "say", &headers, r#"{"text":""}"#),
            get(&node, "notes", &headers),
            get(&node, "notes", &[&headers[..], &[ACCEPT]].concat()),
            get(&node, "-/events", &headers),
            post(&node, "-/apply", &headers, r#"{"note":{"text":""}}"#),
            post(&node, "-/query", &headers, r#"{"my-note":{}}"#),
            post(&node, "-/leases", &headers, r#"{"ttl-ms":10000}"#),
            send(&node.http, "GET /metrics", &headers, ""),
            of_console("Members/List"),
            of_console("Modules/List"),
            of_console("Nodes/Survey"),
        ] {
            assert_eq!(reply.status, denied, "{}", reply.text());
        }
        assert!(!of_console("Nodes/Status").text().contains("node-1"));
        assert_eq!(Socket::open(&node, "-/events").ask(&json!({ "token": token }))["status"], denied);
        let calls = json!([{ "id": "a", "function": "my-note" }, { "id": "b", "function": "notes" }]);
        let first = Socket::open(&node, "-/live").ask(&json!({ "token": token, "calls": calls }));
        assert_eq!(answers(&first, "status"), json!({ "a": 200, "b": denied }));
        assert_eq!(answers(&first, "body")["a"], text);
        for (path, status) in [("my-note", 200), ("notes", denied), ("-/query", denied)] {
            let (mut batch, line) = (Connection::open(&node.http), json!({ "path": path, "length": 0 }));
            batch.send(&format!("POST {BANK}/-/batch"), &headers, format!("{line}\n")).ok();
            assert_has(str::from_utf8(&batch.chunk().unwrap()).unwrap(), &[&format!("\"status\":{status}")]);
        }
    }
    // A bad token does not make its caller anonymous.
    get(&node, "my-note", &[&bearer("a.b.c")]).problem(401, "UNAUTHENTICATED", &[]);

    let mut stream =
        Events::request(&node.http, &format!("GET {BANK}/my-note"), &[ACCEPT, &bearer(&ann)], "");
    assert_eq!(stream.event(), "hers");
    run_as(&node, &root, &["role", "revoke", "ann", "call", "--machine", "bank", "--function", "my-note"])
        .ok();
    stream.ends_with("PERMISSION_DENIED");
}

#[test]
fn the_right_to_call_shows_no_details_of_a_crash() {
    let (node, root, ann) = start(&[]);
    for (token, sees) in [(Some(root), true), (Some(ann), false), (None, false)] {
        let header = token.as_deref().map(bearer);
        let headers = Vec::from_iter(header.as_deref());
        let live = json!({ "calls": [{ "id": "a", "function": "crash-query" }] });
        let mut texts = vec![
            post(&node, "crash", &headers, "").text().to_owned(),
            get(&node, "crash-query", &headers).text().to_owned(),
            subscribe(&node, "bank", &headers, &live).event().to_string(),
        ];
        if let Some(header) = &header {
            // The repetition does not fit the interface, and gets the stored outcome.
            let session = post(&node, "-/sessions", &headers, r#"{"ttl-ms":600000}"#).json();
            let session = format!("statehouse-session: {}", session["id"].as_str().unwrap());
            let numbered = [header.as_str(), session.as_str(), "statehouse-number: 1"];
            texts.extend(
                ["", r#"{"x":1}"#].map(|body| post(&node, "crash", &numbered, body).text().to_owned()),
            );
        }
        for text in texts {
            assert!(text.contains(r#""status":500"#) && text.contains(PANIC) == sees, "{text}");
        }
    }
}

#[test]
fn too_many_subscriptions_are_refused_with_their_limit() {
    let (node, ..) = start(&["--limit", "subscriptions=2"]);
    let two =
        json!({ "calls": [{ "id": "a", "function": "my-note" }, { "id": "b", "function": "my-note" }] });
    let mut socket = Socket::open(&node, "-/live");
    for _ in 0..2 {
        assert_eq!(answers(&socket.ask(&two), "status"), json!({ "a": 200, "b": 200 }));
    }
    post(&node, "-/live", &[], &two.to_string()).problem(429, "LIMIT_REACHED", &["subscriptions", "2"]);
    get(&node, "my-note", &[ACCEPT]).problem(429, "LIMIT_REACHED", &["subscriptions", "2"]);
    assert_eq!(Socket::open(&node, "-/live").ask(&two)["problem"]["status"], 429);
    get(&node, "my-note", &[]).ok();
}

#[test]
fn anonymous_callers_leave_streams_and_memory_to_users() {
    let (node, _, ann) = start(&[]);
    let request = json!({ "calls": [{ "id": "a", "function": "my-note" }] });
    let padded = request.to_string() + &" ".repeat(256 << 10);
    post(&node, "-/live", &[], &padded).problem(413, "TOO_LARGE", &["262144"]);
    let _streams: Vec<Events> = (0..9).map(|_| subscribe(&node, "bank", &[], &request)).collect();
    get(&node, "my-note", &[ACCEPT]).problem(503, "OVERLOADED", &["event streams", "the limit is 9"]);
    post(&node, "-/live", &[&bearer(&ann)], &padded).ok();
}
