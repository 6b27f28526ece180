//! Requests to services with ways of their own: no idempotency keys, signs for retries, OAuth.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::receiver::{Receiver, response};
use super::requests::{allow, assert_replies, create_requester, start};
use super::*;
use crate::harness::process::assert_has;
use crate::upgrades::run;

const ONCE: &str = "--idempotency-keys=false";

#[test]
fn a_post_is_sent_once_unless_its_service_heeds_keys() {
    let (node, service) = start(&[]);
    let by_default =
        ["destination", "set", "api", &service.url, "--machine=a", "--allow=POST /", "--allow=PUT /"];
    assert_eq!(node.run(by_default).stderr, "");
    allow(&node, "busy", &service.url, &[ONCE, "--retry=429,500"]);
    assert_replies(
        &node,
        &[
            ("api POST =500,201", "unknown 500 500"),
            ("api POST =torn,201", "unknown 0"),
            ("api POST =429,201", "refused 429 429"),
            ("api POST =201", "answered 201"),
            ("api PUT =503,200", "answered 200"),
            ("busy POST =429,202", "answered 202"),
            ("busy POST =500,202", "unknown 500"),
        ],
    );
    assert_eq!(service.requests().len(), 9);
    create(&node, "b");
    node.run(["destination", "set", "hook", &service.url, "--machine=b"]).ok();
    allow(&node, "hook", &service.url, &[ONCE]);
    apply(&node, "b", "call hook x");
    assert_has(&wait_rows(&node, "b", 1)[0], &["denied 0 the destination ignores idempotency keys"]);
}

#[test]
fn a_webhook_without_a_secret_is_sent_once() {
    let service = Receiver::start(|body, earlier| {
        Some(match (body, earlier) {
            ("cut", _) => String::new(),
            ("busy", 0) => response(429, "retry-after: 600\r\n", ""),
            _ => response(200, "", ""),
        })
    });
    let node = one_node(&["a"]);
    node.run(["destination", "set", "chat", &service.url, "--machine=a", "--no-secret"]).ok();
    for (done, (body, outcome)) in [("cut", "unknown"), ("whole", "answered")].into_iter().enumerate() {
        apply(&node, "a", &format!("call chat {body}"));
        assert_has(&wait_rows(&node, "a", done + 1)[done], &[outcome]);
        assert_eq!(service.with_body(body).len(), 1);
    }

    apply(&node, "a", "call chat busy");
    wait_outbox(&node, "a", &[("retrying", 1)]);
    run(&node, "outbox retry a --all").ok();
    assert_has(&wait_rows(&node, "a", 3)[2], &["answered"]);
}

#[test]
fn credentials_never_travel_to_another_computer_without_tls() {
    let node = Node::temporary(&[]);
    let set = |url| {
        node.run(["destination", "set", "api", url, "--machine=a", "--header=Authorization: Bearer key"])
    };
    let refused = set("http://api.invalid/");
    assert!(refused.code != 0 && refused.stderr.contains("https://"), "{refused:?}");
    set("https://api.invalid/").ok();
    set("http://127.0.0.1:1/").ok();
}

#[test]
fn requests_arrive_at_most_once_while_leaders_are_killed_and_each_reply_is_true() {
    const ROUNDS: usize = 2;
    const ROUND_REQUESTS: usize = 500;
    // Some are under way at each kill, and others have just been answered.
    let service = Receiver::start(|body, _| (!body.ends_with("50")).then(|| response(200, "", body)));
    let mut three = ThreeNodes::start_empty(&[]);
    create_requester(three.node(0));
    wait_for_replicas(three.node(0), "a");
    ["n1", "n2"].into_iter().for_each(|name| lead(three.node(0), "a", name));
    allow(three.node(0), "api", &service.url, &[ONCE]);
    for round in 0..ROUNDS {
        lead(three.node(round), "a", &format!("n{round}"));
        let ids = round * ROUND_REQUESTS + 1..=(round + 1) * ROUND_REQUESTS;
        apply(
            three.node(round),
            "a",
            &Vec::from_iter(ids.clone().map(|id| format!("api POST =n{id}"))).join("\n"),
        );
        let last_held = format!("n{}", ids.end() - 50);
        WAIT.every_ms(1).until("the requests are under way", || !service.with_body(&last_held).is_empty());
        three.kill(round);
        wait_rows(three.node(2), "a", *ids.end());
        three.restart(round);
    }
    let mut arrivals = HashMap::<String, usize>::new();
    service.requests().into_iter().for_each(|sent| *arrivals.entry(sent.body).or_default() += 1);
    let (rows, mut answered) = (log(three.node(2), "a"), 0);
    for row in &rows {
        let [id, status, rest] = row.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{row}") };
        match (status, arrivals.get(&format!("n{id}"))) {
            ("answered", Some(1)) if rest == format!("200 n{id}") => answered += 1,
            ("unknown", None | Some(1)) => {}
            (_, count) => panic!("it has arrived {count:?} times: {row}"),
        }
    }
    assert!(rows.len() == ROUNDS * ROUND_REQUESTS && (900..=990).contains(&answered), "{answered}");
}

#[test]
fn a_restore_or_a_rollback_does_not_send_a_request_again() {
    let ((node, service), backups) = (start(&[ONCE]), directory());
    let location = backups.path().to_str().unwrap();
    let resume = |node: &Node| {
        run(node, "outbox resume a").ok();
        wait_rows(node, "a", 1).remove(0)
    };
    run(&node, "outbox pause a").ok();
    apply(&node, "a", "api POST");
    node.run(["backup", location]).ok();
    let bytes = [std::fs::read(component("requester")).unwrap(), vec![0, 2, 1, b'x']].concat();
    let module = write_file(node.directory(), "other.wasm", bytes);
    node.run(["machine", "upgrade", "a", "--module", &module, "--timeout", "600"]).ok();
    assert_has(&resume(&node), &["1 answered"]);
    run(&node, "machine rollback a --state --yes").ok();
    assert_has(&resume(&node), &["1 unknown 0 the request is not sent again"]);

    let other = Node::temporary(&[]);
    other.run(["restore", location]).ok();
    assert_has(&resume(&other), &["1 unknown 0 the request is not sent again"]);
    assert_eq!(service.requests().len(), 1);
    assert_replies(&other, &[("api POST", "answered 200")]);
}

#[test]
fn a_service_decides_about_retries_and_its_last_response_is_kept() {
    let service = Receiver::start(|body, earlier| {
        Some(match (body, earlier) {
            ("stripe", 0) => response(409, "stripe-should-retry: true\r\n", ""),
            ("final", _) => response(500, "x-should-retry: false\r\n", "broken"),
            ("github", 0) => response(403, "retry-after: 0\r\n", ""),
            ("wide", _) => response(201, &"a: b\r\n".repeat(110), ""),
            ("quota", _) => response(429, "retry-after: 3600\r\n", "insufficient_quota"),
            _ => response(200, "", ""),
        })
    });
    let (node, _) = start(&[]);
    allow(&node, "api", &service.url, &[]);
    assert_replies(
        &node,
        &[
            ("api POST =stripe", "answered 200"),
            ("api POST =final", "unknown 500 x-should-retry=false broken"),
            ("api POST =github", "answered 200"),
            ("api POST =wide", "answered 201"),
        ],
    );
    assert_eq!(service.requests().len(), 6);
    apply(&node, "a", "api POST =quota");
    wait_outbox(&node, "a", &[("retrying", 1)]);
    apply(&node, "a", "cancel 5");
    assert_has(
        &wait_rows(&node, "a", 5)[4],
        &["5 refused 429 retry-after=3600", "cancelled", "insufficient_quota"],
    );
    assert_has(run(&node, "doctor").text(), &["the destination api is paused"]);
    assert_has(&node.page("/metrics").1, &["destination_paused{destination=\"api\"} 1"]);
}

/// A header's value was masked within a number, and the reply had invalid JSON with the status `answered`.
#[test]
fn only_declared_secrets_are_masked_and_never_in_silence() {
    let (node, service) = start(&["--header=X-Account: 4815162"]);
    let file = write_file(node.directory(), "headers", "X-Auth-User: 4815162\n");
    allow(&node, "declared", &service.url, &["--header=X-Auth-User: 4815162", "--mask=x-auth-user"]);
    allow(&node, "implied", &service.url, &["--headers-file", &file]);
    assert_replies(
        &node,
        &[
            ("api POST =total:148151629", "answered 200 total:148151629"),
            ("declared POST =total:148151629", "answered 200 statehouse-masked=x-auth-user total:1*******9"),
            ("implied POST =total:148151629", "unknown 200 statehouse-masked=x-auth-user"),
        ],
    );
    assert_has(run(&node, "doctor").text(), &["responses of the destination implied", "`mask`"]);
}

#[test]
fn an_error_that_quotes_a_literal_header_or_parameter_is_masked() {
    let (node, service) = start(&[]);
    allow(&node, "api", &format!("{}/?token=marlin-2", service.url), &["--header=X-Api-Key: swordfish"]);
    apply(&node, "a", "api POST =refuse");
    let reply = wait_rows(&node, "a", 1).remove(0);
    assert!(reply.contains(" 401 ") && !reply.contains("swordfish") && !reply.contains("marlin"), "{reply}");
}

#[test]
fn a_destination_can_allow_slashes_and_ranges() {
    let (node, service) = start(&["--allow=GET /projects/*", "--encoded-slashes", "--allow-header=Range"]);
    let cases =
        [("api GET /projects /acme/app +range=bytes=0-1", "answered"), ("api GET /projects /a/..", "denied")];
    assert_replies(&node, &cases);
    let [sent] = service.requests().try_into().unwrap();
    assert!(sent.path == "/hook/projects/acme%2Fapp" && sent.headers["range"] == "bytes=0-1", "{sent:?}");
}

#[test]
fn a_compressed_body_is_decoded_within_the_limit() {
    let ((node, _), listener) = (start(&[]), TcpListener::bind("127.0.0.1:0").unwrap());
    allow(
        &node,
        "api",
        &format!("http://{}/", listener.local_addr().unwrap()),
        &["--allow=GET /", "--response-bytes=8"],
    );
    let service = std::thread::spawn(move || {
        for text in ["plain".into(), "x".repeat(10 << 20)] {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(text.as_bytes()).unwrap();
            let (body, (mut stream, _)) = (encoder.finish().unwrap(), listener.accept().unwrap());
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            let head = format!(
                "HTTP/1.1 200 X\r\nconnection: close\r\ncontent-encoding: gzip\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            stream.write_all(&[head.as_bytes(), &body].concat()).unwrap();
        }
    });
    assert_replies(&node, &[("api GET", "answered 200 plain")]);
    assert_replies(&node, &[("api GET", "unknown 200 cut xxxxxxxx")]);
    service.join().unwrap();
}

#[test]
fn a_token_of_oauth_is_fetched_once_renewed_after_401_and_never_shown() {
    let tokens = Receiver::start(|_, earlier| {
        Some(response(200, "", &format!(r#"{{"access_token":"opaque-{earlier}"}}"#)))
    });
    let (node, service) = start(&[]);
    let secret = write_file(node.directory(), "secret", "s e/cret\r\n");
    let client = ["--oauth-token-url", &tokens.url, "--oauth-client-id=shop", "--oauth-secret-file", &secret];
    allow(&node, "api", &service.url, &[&client[..], &["--oauth-parameter=scope=a b"]].concat());
    assert_replies(&node, &[("api POST", "answered 200")].repeat(20));
    assert_replies(&node, &[("api POST =401,opaque-1", "answered 200 statehouse-masked=oauth ********")]);
    let sent = Vec::from_iter(service.requests().into_iter().map(|it| it.headers["authorization"].clone()));
    assert_eq!(sent[19..], ["Bearer opaque-0", "Bearer opaque-0", "Bearer opaque-1"]);
    let [fetch, _] = tokens.requests().try_into().unwrap();
    assert_eq!(fetch.body, "grant_type=client_credentials&scope=a%20b");
    assert_eq!(fetch.headers["authorization"], "Basic c2hvcDpzJTIwZSUyRmNyZXQ=");
    assert!(!run(&node, "destination list --json").ok().contains("e/cret"));
}
