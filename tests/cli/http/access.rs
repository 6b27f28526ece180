//! Which computers, pages and users the HTTP API serves, and what the audit log says of them.

use serde_json::{Value, json};

use super::wire::{Events, send};
use super::{BANK, DEPOSIT, bearer, get, post, with_bank};
use crate::harness::process::{Node, component, json_lines, run_with};
use crate::users::{add, enable, run_as};

const EVENTS: &str = "/v1/machines/bank/-/events";

#[test]
fn without_users_only_the_own_computer_and_configured_pages_are_served() {
    let node =
        Node::audited(&["--http-origins", "https://app.example"]).with_machine("bank", &component("bank"));
    for (header, part) in [
        ("origin: https://other.example", "--http-origins"),
        ("origin: null", "--http-origins"),
        ("sec-fetch-site: cross-site", "another site"),
        ("host: other.example", "--insecure"),
        ("x-forwarded-for: 192.0.2.7", "through a proxy"),
    ] {
        let preflight = send(&node.http, &format!("OPTIONS {BANK}/deposit"), &[header], "");
        for reply in
            [post(&node, "deposit", &[header], DEPOSIT), get(&node, "-/events", &[header]), preflight]
        {
            reply.problem(403, "PERMISSION_DENIED", &[part]);
            assert!(!reply.headers.contains_key("access-control-allow-origin"));
        }
    }
    let line = r#""method":"v1/machines/bank/deposit","outcome":"PermissionDenied""#;
    assert!(node.audit_log().contains(line));

    let page = ["origin: https://app.example", "sec-fetch-site: cross-site"];
    let preflight = send(&node.http, &format!("OPTIONS {BANK}/deposit"), &page, "");
    assert!(
        preflight.status == 204
            && preflight.headers["access-control-allow-headers"].contains("idempotency-key")
    );
    let asking = [page[0], "access-control-request-headers: baggage,sentry-trace"];
    let allowed = send(&node.http, &format!("OPTIONS {BANK}/deposit"), &asking, "");
    assert!(allowed.headers["access-control-allow-headers"].ends_with(", baggage,sentry-trace"));
    let (answer, error) = (post(&node, "deposit", &page, DEPOSIT), post(&node, "rob", &page, ""));
    assert_eq!(answer.ok(), "\"10\"");
    assert!(answer.headers["access-control-expose-headers"].contains("statehouse-index"));
    for reply in [preflight, answer, error] {
        assert_eq!(reply.headers["access-control-allow-origin"], "https://app.example");
    }
    post(&node, "deposit", &["origin: http://localhost"], DEPOSIT).ok();

    // A client from elsewhere is served only while there are users.
    let root = enable(&node);
    let events = Events::open(&node.http, EVENTS, &[&bearer(&root), "host: other.example"]);
    run_as(&node, &root, &["auth", "disable"]).ok();
    post(&node, "deposit", &[], DEPOSIT).ok();
    events.ends_with("PERMISSION_DENIED");
}

#[test]
fn an_insecure_node_serves_other_computers_under_its_own_names() {
    let node =
        Node::temporary(&["--insecure", "--hosts", "api.example"]).with_machine("bank", &component("bank"));
    for header in ["x-forwarded-for: 192.0.2.7", "host: 192.0.2.1:7072", "host: api.example"] {
        post(&node, "deposit", &[header], DEPOSIT).ok();
    }
    get(&node, "balance?account=A", &["host: other.example"]).problem(403, "PERMISSION_DENIED", &["--hosts"]);
    post(&node, "deposit", &["origin: https://other.example"], DEPOSIT).problem(
        403,
        "PERMISSION_DENIED",
        &[],
    );
    for (host, status) in [("host: api.example", 200), ("host: other.example", 403)] {
        let console = ["statehouse-console: 1", "content-type: application/json", host];
        assert_eq!(send(&node.http, "POST /console/api/Machines/List", &console, "{}").status, status);
    }
}

#[test]
fn rights_come_first_and_every_change_is_in_the_audit_log() {
    let node = Node::audited(&[]).with_machine("bank", &component("bank"));
    let root = enable(&node);
    let [ann, bob, eve] = [("ann", "command", "bank"), ("bob", "query", "bank"), ("eve", "command", "other")]
        .map(|(user, right, machine)| bearer(&add(&node, &root, user, &[&[right, "--machine", machine]])));
    for request in
        ["POST rob", "POST deposit", "GET openapi.json", "GET -/interface", "GET -/events", "POST -/apply"]
    {
        for machine in ["bank", "none"] {
            let request = request.replace(' ', &format!(" /v1/machines/{machine}/"));
            let anonymous = send(&node.http, &request, &[], "");
            anonymous.problem(401, "UNAUTHENTICATED", &["Authorization: Bearer"]);
            assert_eq!(anonymous.headers["www-authenticate"], "Bearer");
            send(&node.http, &request, &[&eve], "").problem(403, "PERMISSION_DENIED", &["use the machine"]);
        }
    }
    post(&node, "deposit", &[&ann], DEPOSIT).ok();
    post(&node, "deposit", &[&ann], r#"{"account": "A", "amount": 0}"#).problem(422, "REFUSED", &[]);
    for path in ["deposit", "-/apply", "-/leases", "-/sessions"] {
        post(&node, path, &[&bob], r#"{"ttl-ms": 1000}"#).problem(403, "PERMISSION_DENIED", &["bob"]);
    }
    get(&node, "-/events", &[&bob]).problem(403, "PERMISSION_DENIED", &["watch"]);
    get(&node, "balance?account=A", &[&ann]).problem(403, "PERMISSION_DENIED", &["query"]);
    assert_eq!(post(&node, "balance", &[&bob], r#"{"account": "A"}"#).ok(), "\"10\"");

    let text = node.audit_log();
    let lines = json_lines(&text);
    let of = |user: &str| -> Vec<String> {
        let own = lines.iter().filter(|line| line["user"] == user && line["machine"] == "bank");
        let words = |line: &Value| {
            ["method", "details", "outcome"].map(|name| line[name].as_str().unwrap_or("-")).join(" ")
        };
        own.map(|line| words(line).replace("statehouse.v1.", "")).collect()
    };
    let expected = [
        "Commands/Apply the function deposit Ok",
        "Commands/Apply the function deposit Refused",
        "Commands/Query the function balance PermissionDenied",
    ];
    assert_eq!(of("ann"), expected);
    assert_eq!(of("bob").len(), 5, "a query by POST is a read: {text}");
    assert_eq!(of("bob")[4], "Watches/Watch - PermissionDenied");
}

#[test]
fn keys_sessions_and_limits_belong_to_their_user() {
    let node = with_bank("");
    let root = enable(&node);
    let [ann, bob] =
        ["ann", "bob"].map(|user| bearer(&add(&node, &root, user, &[&["command", "--machine", "bank"]])));
    let deposit = |user: &str| post(&node, "deposit", &[user, "idempotency-key: 1"], DEPOSIT);
    assert_eq!([deposit(&ann).ok(), deposit(&bob).ok(), deposit(&ann).ok()], ["\"10\"", "\"20\"", "\"10\""]);

    let session = post(&node, "-/sessions", &[&ann], r#"{"ttl-ms": 600000}"#).json()["id"].take();
    let session = session.as_str().unwrap();
    let headers = [&bob, &format!("statehouse-session: {session}"), "statehouse-number: 1"];
    post(&node, "deposit", &headers, DEPOSIT).problem(403, "PERMISSION_DENIED", &["another user"]);
    for kind in ["sessions", "leases"] {
        let request = format!("DELETE {BANK}/-/{kind}/{session}");
        send(&node.http, &request, &[&bob], "").problem(403, "PERMISSION_DENIED", &["another user"]);
    }

    run_as(&node, &root, &["user", "limit", "ann", "--command-rate", "1"]).ok();
    let limited = (0..50).map(|_| post(&node, "deposit", &[&ann], DEPOSIT)).find(|reply| reply.status != 200);
    limited.expect("the rate is limited").problem(429, "LIMIT_REACHED", &["ann"]);
    post(&node, "deposit", &[&bob], DEPOSIT).ok();
}

#[test]
fn a_login_gives_a_token_and_a_stream_ends_with_its_token_or_its_right() {
    let node = with_bank("");
    let login = |password: &str| {
        send(&node.http, "POST /v1/login", &[], json!({ "user": "root", "password": password }).to_string())
    };
    login("correct horse").problem(409, "FAILED_PRECONDITION", &["no users"]);
    let anonymous = Events::open(&node.http, EVENTS, &[]);
    run_with(&mut node.command(["auth", "enable"]), b"correct horse").ok();
    anonymous.ends_with("UNAUTHENTICATED");
    login("a wrong one").problem(401, "UNAUTHENTICATED", &["password"]);
    let issued = login("correct horse").json();
    assert!(issued["expires-ms"].as_str().unwrap().parse::<u64>().unwrap() > 1_700_000_000_000);
    let root = issued["token"].as_str().unwrap();

    let ann = add(&node, root, "ann", &[&["watch", "--machine", "bank"]]);
    let lasting = Events::open(&node.http, EVENTS, &[&bearer(&ann)]);
    let brief = run_as(&node, root, &["token", "create", "ann", "--expires", "5s"]);
    Events::open(&node.http, EVENTS, &[&bearer(brief.ok())]).ends_with("UNAUTHENTICATED");
    run_as(&node, root, &["role", "revoke", "ann", "watch", "--machine", "bank"]).ok();
    lasting.ends_with("PERMISSION_DENIED");
}
