//! Requests to ordinary APIs, with the guest `requester`.

use std::net::{Ipv4Addr, SocketAddr};

use statehouse::trial::check::Rng;
use tokio::net::TcpSocket;

use super::receiver::{Receiver, response};
use super::*;
use crate::harness::process::{assert_has, program};
use crate::upgrades::run;

/// A body lists the responses to its attempts, with commas. The last one repeats.
fn scripted(body: &str, earlier: usize) -> Option<String> {
    let words = Vec::from_iter(body.split(','));
    Some(match words[earlier.min(words.len() - 1)] {
        "hang" => return None,
        "pause" => response(429, "retry-after: 600\r\n", ""),
        "later" => response(408, "retry-after: 600\r\n", ""),
        "full" => response(200, "", "0123456789"),
        "long" => response(200, "", "0123456swordfish"),
        "torn" => response(200, "", "0123456789").replace("56789", ""),
        "wide" => response(200, &format!("wide: {}\r\n", "x".repeat(20_000)), ""),
        "quote" => response(201, "Seen: swordfish\r\nseen: b\r\nset-cookie: session=1\r\n", "swordfish"),
        "refuse" => response(401, "", "swordfish and marlin-2 are unknown"),
        word => response(word.parse().unwrap_or(200), "", word),
    })
}

pub fn create_requester(node: &Node) {
    node.run(["machine", "create", "a", "--module", &component("requester"), "--timeout", "600"]).ok();
}

/// Sets a destination whose service heeds idempotency keys, unless the options say otherwise.
pub fn allow(node: &Node, name: &str, url: &str, options: &[&str]) {
    let is_stated = options.iter().any(|option| option.starts_with("--idempotency-keys"));
    let options = [options, if is_stated { &[] } else { &["--idempotency-keys=true"] }].concat();
    let set = ["destination", "set", name, url, "--machine", "*", "--timeout", "5m", "--allow", "POST /"];
    assert_eq!(run_with(node.command(set).args(options), b"").ok(), "");
}

/// A node with the requester `a`, and the destination `api`.
pub fn start(options: &[&str]) -> (Node, Receiver) {
    let (node, service) = (Node::temporary(&[]), Receiver::start(scripted));
    create_requester(&node);
    allow(&node, "api", &service.url, options);
    (node, service)
}

/// Sends requests together, and checks how the rows of their replies begin.
#[track_caller]
pub fn assert_replies(node: &Node, cases: &[(&str, &str)]) {
    let earlier = log(node, "a").len();
    apply(node, "a", &Vec::from_iter(cases.iter().map(|case| case.0)).join("\n"));
    for (row, (line, expected)) in wait_rows(node, "a", earlier + cases.len())[earlier..].iter().zip(cases) {
        assert!(row.split_once(' ').unwrap().1.starts_with(expected), "{line}: {row}");
    }
}

#[test]
fn a_request_has_its_parts_and_the_credentials_of_its_destination() {
    let (node, service) = start(&[]);
    let options =
        ["--allow=DELETE /items/*/", "--allow-header=If-Match", "--header=Authorization: Bearer swordfish"];
    allow(&node, "api", &format!("{}/?key=1", service.url), &options);
    assert_replies(
        &node,
        &[("api DELETE /items /a␣b?é / ?q=x&y=z +if-match=7 +Idempotency-Key=k", "answered 200")],
    );
    let sent = service.requests().remove(0);
    assert_eq!([sent.method, sent.path], ["DELETE", "/hook/items/a%20b%3F%C3%A9/?key=1&q=x%26y%3Dz"]);
    let values = ["authorization", "if-match", "idempotency-key", "webhook-signature", "content-type"]
        .map(|name| String::from_iter(sent.headers.get_all(name).iter().map(|it| it.to_str().unwrap())));
    assert_eq!(values, ["Bearer swordfish", "7", "k", "", ""]);
    assert_replies(
        &node,
        &[
            ("api POST", "answered 200"),
            ("api POST =quote", "answered 201 seen=*********, b statehouse-masked=authorization *********"),
        ],
    );
    assert_has(run(&node, "destination list").ok(), &["POST /, DELETE /items/*/"]);

    let file = write_file(node.directory(), "replay", "");
    node.run(["machine", "replay", "a", "-o", &file]).ok();
    assert_has(&std::fs::read_to_string(&file).unwrap(), &[r#""response":{"headers":[["#]);
}

#[test]
fn the_outcome_says_whether_an_attempt_may_have_taken_effect() {
    let (node, service) = start(&["--response-bytes=10", "--header=Key: swordfish", "--mask=key"]);
    allow(&node, "own", &service.url, &["--retry=409"]);
    run(&node, "machine set a delivery_attempts=1").ok();
    assert_replies(
        &node,
        &[
            ("api POST =500,201", "answered 201 201"),
            ("api POST =429,422", "refused 422 422"),
            ("api POST =500,422", "unknown 422 422"),
            ("api POST =500,408,404", "unknown 404 404"),
            ("api POST =torn,404", "unknown 404 404"),
            ("api POST =409", "refused 409"),
            ("api POST =410", "refused 410"),
            ("api POST =303", "unknown 303"),
            ("own POST =409,200", "answered 200"),
            ("own POST =500", "unknown 500 500"),
            ("api POST =full", "answered 200 0123456789"),
            ("api POST =long", "unknown 200 cut statehouse-masked=key 0123456***"),
            ("api POST =wide", "unknown 200 cut"),
            ("api POST =never @0", "failed 0 the deadline has passed"),
            ("none POST", "unknown-receiver 0"),
        ],
    );
    let attempts = service.with_body("500,201");
    assert_eq!(attempts[0].headers["idempotency-key"], attempts[1].headers["idempotency-key"]);
    assert!(service.with_body("never").is_empty());
    wait_drained(&node, "a");
}

#[test]
fn a_request_ends_at_its_deadline_behind_a_destination_that_hangs_pauses_or_is_down() {
    let (node, service) = start(&[]);
    // It keeps its port, and refuses connections.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    allow(&node, "down", &format!("http://{}/", socket.local_addr().unwrap()), &[]);
    allow(&node, "busy", &service.url, &[]);
    apply(&node, "a", &("api POST =hang\n".repeat(16) + "busy POST =pause\ndown POST"));
    WAIT.until("the lane is full", || service.requests().len() == 17);
    wait_outbox(&node, "a", &[("retrying", 2)]);
    let failed = "failed 0 the deadline has passed, and no attempt has arrived";
    assert_replies(&node, &[("api POST @300", failed), ("busy POST @300", failed)].repeat(200));
    assert_has(run(&node, "outbox list a --waiting").ok(), &["request", "POST / hang"]);

    // Its next attempt would be in doubt while it connects.
    run(&node, "destination remove down").ok();
    apply(&node, "a", &Vec::from_iter((1..=17).map(|id| format!("cancel {id}"))).join("\n"));
    let rows = wait_rows(&node, "a", 418);
    assert!(rows[..16].iter().all(|row| row.contains(" unknown 0 the request was cancelled")), "{rows:?}");
    assert_has(&rows[16..18].join("\n"), &["17 refused 429 retry-after=600", "18 unknown-receiver 0"]);
    assert_eq!(service.requests().len(), 17);
    assert_replies(&node, &[("api POST", "answered 200")]);
    wait_drained(&node, "a");
}

#[test]
fn a_cancelled_request_is_not_sent_again_and_its_reply_runs() {
    let (node, service) = start(&[]);
    assert_eq!(apply(&node, "a", "api POST =never\ncancel 1"), "true");
    apply(&node, "a", "api POST =500,later,200");
    WAIT.until("the second attempt is recorded", || {
        run(&node, "outbox list a --waiting").ok().contains("with 408")
    });
    assert_ne!(node.run(["apply", "a", "cancel 2\nrefuse"]).code, 0);
    run(&node, "outbox pause a").ok();
    assert_eq!([apply(&node, "a", "cancel 2"), apply(&node, "a", "cancel 2")], ["true", "false"]);
    run(&node, "outbox retry a 2").ok();
    run(&node, "outbox resume a").ok();
    let rows = wait_rows(&node, "a", 2).join("\n");
    assert_has(&rows, &["1 failed 0 the request was cancelled", "2 unknown 408 retry-after=600"]);
    assert_has(&rows, &["statehouse-ending=the request was cancelled"]);
    wait_drained(&node, "a");
    assert_eq!(service.requests().len(), 2);
}

#[test]
fn a_request_stays_in_doubt_under_a_new_leader_and_after_its_destination_has_changed() {
    let (mut three, service) = (ThreeNodes::start_empty(&[]), Receiver::start(scripted));
    let node = three.node(0);
    create_requester(node);
    wait_for_replicas(node, "a");
    ["n1", "n2", "n0"].into_iter().for_each(|name| lead(node, "a", name));
    allow(node, "api", &service.url, &["--allow=PUT /"]);
    apply(node, "a", "api POST =hang,404\napi PUT =hang\napi POST =hang,later");
    WAIT.until("the requests arrive", || service.requests().len() == 3);
    allow(node, "api", &service.url, &[]);
    three.kill(0);
    wait_outbox(three.node(1), "a", &[("retrying", 1)]);
    apply(three.node(1), "a", "cancel 3");
    let rows = wait_rows(three.node(1), "a", 3).join("\n");
    assert_has(&rows, &["1 unknown 404", "2 unknown 0 the destination does not allow", "3 unknown 408"]);
}

#[test]
fn an_overdue_request_that_a_rollback_or_a_restore_brings_back_ends_in_doubt_and_is_not_sent() {
    let ((node, service), backups) = (start(&[]), directory());
    let location = backups.path().to_str().unwrap();
    let resume = |node: &Node| {
        run(node, "outbox resume a").ok();
        wait_rows(node, "a", 1).remove(0)
    };
    run(&node, "outbox pause a").ok();
    apply(&node, "a", "api POST @0");
    node.run(["backup", location]).ok();
    let bytes = [std::fs::read(component("requester")).unwrap(), vec![0, 2, 1, b'x']].concat();
    let module = write_file(node.directory(), "other.wasm", bytes);
    node.run(["machine", "upgrade", "a", "--module", &module, "--timeout", "600"]).ok();
    assert_has(&resume(&node), &["1 failed 0 the deadline"]);
    run(&node, "machine rollback a --state --yes").ok();
    assert_has(&resume(&node), &["1 unknown 0 the deadline"]);

    let other = Node::temporary(&[]);
    other.run(["restore", location]).ok();
    assert_has(&resume(&other), &["1 unknown 0 the deadline"]);
    assert!(service.requests().is_empty());
    assert_replies(&other, &[("api POST", "answered 200")]);
}

#[test]
fn a_request_beyond_its_bounds_is_denied_by_name() {
    let (node, service) = start(&[]);
    allow(&node, "api", &format!("{}?key=1", service.url), &["--allow=GET /a/*", "--header=Token: t"]);
    open(&node, "old", &service.url, "*");
    let long = format!("api POST ?q={}", "x".repeat(17_000));
    assert_replies(
        &node,
        &[
            ("old POST", r#"denied 0 the destination does not allow "POST /""#),
            ("api PUT /a /b", r#"denied 0 the destination does not allow "PUT /a/b""#),
            ("api GET /a /", r#"denied 0 the destination does not allow "GET /a/""#),
            ("api GET /a /b /c", "denied 0 the destination does not allow"),
            ("api GET /a /..", r#"denied 0 the path segment ".." could"#),
            ("api GET /a/b", r#"denied 0 the path segment "a/b" has a slash"#),
            ("api get /a /b", r#"denied 0 "get" is no method"#),
            ("api POST +Host=x", r#"denied 0 the header "Host" is reserved"#),
            ("api POST +token=t", r#"denied 0 the header "token" is the destination's own"#),
            ("api POST +cookie=x", r#"denied 0 the header "cookie" is not allowed"#),
            ("api POST +accept=a␤b", r#"denied 0 the header "accept" has a control"#),
            ("api POST ?KEY[]=2", r#"denied 0 the parameter "KEY[]" is reserved"#),
            (long.as_str(), "denied 0 the request has 0 headers, and 17013 bytes"),
        ],
    );
    create(&node, "b");
    apply(&node, "b", "call api x");
    assert_has(&wait_rows(&node, "b", 1)[0], &["denied 0 the destination takes only requests"]);
    assert!(service.requests().is_empty());

    node.run(["destination", "set", "old", &service.url, "--machine=b", "--no-secret"]).ok();
    apply(&node, "b", "call old x");
    assert_eq!(wait_rows(&node, "b", 2)[1], "reply 2 answered 200 x");
    assert!(!service.requests()[0].headers.contains_key("webhook-signature"));
}

fn percent_decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap());
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(part[2..].bytes())),
            None => bytes.extend(format!("%{part}").bytes()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
fn generated_requests_arrive_unchanged_within_their_bounds_or_not_at_all() {
    const COUNT: usize = 600;
    let pieces = Vec::from_iter("a b é . .. / \\ %2e %2F % ? # ; @ : & * ␣ ␤ ".split(' '));
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = Rng::of(seed);
    let mut text = || String::from_iter((0..=rng.below(2)).map(|_| pieces[rng.below(pieces.len())]));
    let cases = Vec::from_iter((0..COUNT).map(|_| [text(), text(), text(), text()]));
    let lines = cases.iter().enumerate().map(|(at, [first, second, query, header])| {
        format!("api PUT /in /{first} /{second} ?q={query} +accept=<{header}> =n{at}")
    });
    let (node, service) = start(&["--allow=PUT /in/*/**"]);
    apply(&node, "a", &Vec::from_iter(lines).join("\n"));
    let (rows, arrived) = (wait_rows(&node, "a", COUNT), service.requests());
    assert_eq!(rows.iter().filter(|row| row.contains(" denied 0 ")).count(), COUNT - arrived.len());
    assert!((COUNT / 10..COUNT * 9 / 10).contains(&arrived.len()), "SEED={seed}: {}", arrived.len());
    for sent in arrived {
        let given = cases[sent.body[1..].parse::<usize>().unwrap()].clone();
        let [first, second, query, header] = given.map(|text| text.replace('␣', " ").replace('␤', "\n"));
        let parts = Vec::from_iter(sent.path.split(['/', '?', '&', '=', '#']).map(percent_decoded));
        assert_eq!(
            parts,
            ["", "hook", "in", first.as_str(), second.as_str(), "q", query.as_str()],
            "SEED={seed}"
        );
        assert_eq!(sent.headers["accept"].as_bytes(), format!("<{header}>").as_bytes(), "SEED={seed}");
        assert_eq!(sent.headers.len(), 6, "SEED={seed}: {sent:?}");
        // The most lenient server decodes twice, takes backslashes for slashes, and ignores parameters.
        let path = percent_decoded(&percent_decoded(sent.path.split('?').next().unwrap()));
        let names =
            Vec::from_iter(path[1..].split(['/', '\\']).map(|it| it.split(';').next().unwrap().trim()));
        let stays = names.len() == 4 && names.iter().all(|name| !["", ".", ".."].contains(name));
        assert!(stays, "SEED={seed}: {sent:?}");
    }
}

#[test]
fn a_deployment_sets_the_rules_without_a_secret_and_refuses_wrong_ones() {
    let (node, service, folder) = (Node::temporary(&[]), Receiver::start(scripted), directory());
    std::fs::copy(component("requester"), folder.path().join("a.wasm")).unwrap();
    let deploy = |rules: &str, options: &[&str]| {
        let start = "[machines.a]\nmodule = 'a.wasm'\n[destinations.api]\nmachines = ['a']";
        write_file(folder.path(), "statehouse.toml", format!("{start}\nurl = '{}'\n{rules}\n", service.url));
        run_with(node.command(["deploy"]).args(options).current_dir(folder.path()), b"")
    };
    for (rules, words) in [
        ("allow = ['/a']", "write a method and a path"),
        ("allow = ['GET /a*']", "plain text"),
        ("allow = ['GET /**/a']", "only the last segment"),
        ("allow = ['GET /..']", "another path"),
        ("retry = [409]", "need `allow`"),
        ("allow = ['GET /']\nretry = [200]", "400 to 599"),
        ("allow = ['GET /']\nresponse_bytes = '2MiB'", "1MiB"),
        ("allow = ['GET /']\nallow_headers = ['Host']", "reserved"),
        ("allow = ['GET /']\nallow_headers = ['key']\nheaders = { Key = 'x' }", "itself"),
    ] {
        deploy(rules, &[]).failed(2, &["destinations.api", words]);
    }
    let rules = "allow = ['GET /a/*', 'PUT /']\nallow_headers = ['x']\nresponse_bytes = 4\nretry = [409]";
    deploy(rules, &[]).ok();
    assert_eq!(deploy(rules, &["--json"]).json()["steps"], serde_json::json!([]));
    assert_replies(&node, &[("api PUT +x=1 =409,full", "unknown 200 cut 0123")]);
    let narrower = rules.replace(", 'PUT /'", "");
    assert_has(&deploy(&narrower, &[]).stderr, &["allows `PUT /`", "--unlisted"]);
    deploy(&narrower, &["--unlisted=revoke"]).ok();
    assert_replies(&node, &[("api PUT", "denied"), ("api GET /a /b", "answered")]);
}

#[test]
fn a_machine_in_memory_ends_requests_as_a_node_could() {
    let play = |script: &str| {
        run_with(program().args(["module", "run", &component("requester")]), script.as_bytes())
    };
    let script = "apply api GET /a ?b=c @500\noutbox\n\
        = 1 request api waiting 2026-01-01T00:00:00.500Z GET /a?b=c\n\
        advance 1s\nquery log\n= 1 unknown 0 the deadline has passed\n";
    play(script).ok();
    play("apply api GET\nsettle 1 --header A:b answered 201 x\nquery log\n= 1 answered 201 a=b x\n").ok();
    assert_has(&play("apply api GET /..\nsettle 1 answered\n").stderr, &["ends as `denied`"]);
    assert_has(&play("apply api GET\nsettle 1 --cut answered\n").stderr, &["never `answered`"]);
}
