//! Webhooks to receivers that fail, hang, redirect and answer twice.

use std::collections::BTreeSet;

use standardwebhooks::Webhook;

use super::receiver::{Receiver, response};
use super::*;

/// Sets a destination for the machine `a`, and returns the verifier of its signatures.
fn set_destination(node: &Node, name: &str, url: &str, options: &[&str]) -> Webhook {
    let done = run_with(node.command(["destination", "set", name, url, "--machine", "a"]).args(options), b"");
    Webhook::new(done.ok().split_whitespace().find(|word| word.starts_with("whsec_")).unwrap()).unwrap()
}

fn unreliable(body: &str, earlier: usize) -> Option<String> {
    Some(match (body, earlier) {
        ("fails", 0) => response(500, "", ""),
        ("closes", 0) => String::new(),
        ("hangs", 0) => return None,
        ("busy", 0) => response(429, "retry-after: 3\r\n", ""),
        ("twice", _) => response(200, "", "first") + &response(200, "", "second"),
        ("moved", _) => response(307, "location: /elsewhere\r\n", "moved"),
        ("declined", _) => response(402, "", "no funds"),
        ("large", _) => response(200, "", &"x".repeat(1 << 20)),
        _ => response(201, "", body),
    })
}

#[test]
fn each_webhook_ends_once_whatever_its_receiver_does() {
    let (node, receiver) = (one_node(&["a", "stranger"]), Receiver::start(unreliable));
    let options = ["--timeout", "3s", "--header", "Authorization: Bearer key"];
    let verifier = set_destination(&node, "pay", &receiver.url, &options);
    let large = format!("answered 200 {}", "x".repeat(64 << 10));
    let cases = [
        ("pay fails", "answered 201 fails"),
        ("pay closes", "answered 201 closes"),
        ("pay hangs", "answered 201 hangs"),
        ("pay busy", "answered 201 busy"),
        ("pay twice", "answered 200 first"),
        ("pay moved", "refused 307 moved"),
        ("pay declined", "refused 402 no funds"),
        ("pay large", &large),
        ("nowhere x", "unknown-receiver 0 no destination is called \"nowhere\""),
    ];
    let call = |(call, outcome)| format!("reply {} {outcome}", apply(&node, "a", &format!("call {call}")));
    let expected = cases.map(call);
    apply(&node, "stranger", "call pay x");
    wait_drained(&node, "a");
    let mut replies = log(&node, "a");
    replies.sort();
    assert_eq!(replies, expected);
    assert!(wait_rows(&node, "stranger", 1)[0].starts_with("reply 1 denied"));

    let requests = receiver.requests();
    for request in &requests {
        verifier.verify(request.body.as_bytes(), &request.headers).unwrap();
        assert!(verifier.verify(b"forged", &request.headers).is_err());
        assert_eq!(request.path, "/hook");
        assert_eq!(request.headers["authorization"], "Bearer key");
        assert_eq!(request.headers["content-type"], "application/json");
        assert_eq!(request.headers["idempotency-key"], request.headers["webhook-id"]);
    }
    let keys = BTreeSet::from_iter(requests.iter().map(|request| &request.headers["webhook-id"]));
    assert_eq!(keys.len(), 8, "each webhook has one key, and the stranger's was not sent");
    let pause = |body| receiver.with_body(body)[1].arrived - receiver.with_body(body)[0].arrived;
    assert!(pause("busy").as_millis() >= 2_990 && pause("fails").as_millis() >= 990);
}

#[test]
fn a_command_that_is_repeated_after_a_restore_gives_its_webhooks_the_same_keys() {
    let (root, receiver) = (directory(), Receiver::start(|_, _| Some(response(200, "", ""))));
    let location = root.path().join("backups").display().to_string();
    let first = one_node(&["a", "b"]);
    open(&first, "pay", &receiver.url, "*");
    first.run(["backup", &location]).ok();

    // Returns the keys of the commands' webhooks, which come directly, by a timer and by a message.
    let order = |node: &Node, key: &str| {
        let before = receiver.requests().len();
        let commands = ["times 2 post pay x", "after 10 post pay x", "send b post pay x"];
        for (number, command) in commands.into_iter().enumerate() {
            node.run(["apply", "a", command, "--idempotency-key", &format!("{key}-{number}")]).ok();
        }
        WAIT.until("the webhooks arrive", || receiver.requests().len() == before + 4);
        BTreeSet::from_iter(receiver.requests()[before..].iter().map(|it| it.headers["webhook-id"].clone()))
    };
    let lost = order(&first, "k2");
    assert_eq!(lost.len(), 4);
    first.kill();

    let restored = Node::temporary(&[]);
    restored.run(["restore", &location]).ok();
    for machine in ["a", "b"] {
        restored.run(["outbox", "resume", machine]).ok();
    }
    assert!(order(&restored, "k3").is_disjoint(&lost));
    assert_eq!(order(&restored, "k2"), lost);

    let unrelated = one_node(&["a", "b"]);
    open(&unrelated, "pay", &receiver.url, "*");
    assert!(order(&unrelated, "k2").is_disjoint(&lost));
}

#[test]
fn a_webhook_goes_over_https_only_to_a_trusted_certificate() {
    let root = directory();
    let identity = |_| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let [known, unknown] = std::array::from_fn(identity);
    let authorities = write_file(root.path(), "authorities.pem", known.cert.pem());
    let node = Node::start(serve_command(&root.path().join("data")).env("SSL_CERT_FILE", authorities));
    create(&node, "a");
    node.run(["machine", "set", "a", "delivery_attempts=1"]).ok();
    let [trusted, impostor] = [known, unknown].map(|identity| Receiver::start_secure(unreliable, &identity));
    let verifier = set_destination(&node, "pay", &trusted.url, &[]);
    set_destination(&node, "impostor", &impostor.url, &[]);

    apply(&node, "a", "call pay secret");
    assert_eq!(wait_rows(&node, "a", 1), ["reply 1 answered 201 secret"]);
    verifier.verify(b"secret", &trusted.requests()[0].headers).unwrap();
    apply(&node, "a", "call impostor secret");
    let listed = wait_outbox(&node, "a", &[("failed", 1)]).to_string();
    assert!(listed.contains("certificate") && impostor.requests().is_empty(), "{listed}");
}

#[test]
fn a_webhook_goes_through_the_proxy_unless_its_destination_is_local() {
    let (data, proxy, receiver) = (directory(), Receiver::start(unreliable), Receiver::start(unreliable));
    let mut command = serve_command(data.path());
    command.env("HTTP_PROXY", proxy.url.trim_end_matches("/hook")).env("NO_PROXY", "other.invalid");
    let node = Node::start(&mut command);
    create(&node, "a");
    let verifier = set_destination(&node, "remote", "http://payments.invalid/hook", &[]);
    set_destination(&node, "local", &receiver.url, &[]);

    apply(&node, "a", "call remote far");
    assert_eq!(wait_rows(&node, "a", 1), ["reply 1 answered 201 far"]);
    apply(&node, "a", "call local near");
    assert_eq!(wait_rows(&node, "a", 2)[1], "reply 2 answered 201 near");
    let [proxied] = &proxy.requests()[..] else { panic!("{:?}", proxy.requests()) };
    assert_eq!(proxied.path, "http://payments.invalid/hook");
    verifier.verify(b"far", &proxied.headers).unwrap();
}

#[test]
fn a_webhook_is_sent_again_with_its_key_when_its_leader_is_killed() {
    let (mut three, receiver) = (three_nodes(&["a"]), Receiver::start(unreliable));
    let verifier = set_destination(three.node(1), "pay", &receiver.url, &["--timeout", "5m"]);
    apply(three.node(0), "a", "call pay hangs");
    WAIT.until("the request arrives", || !receiver.requests().is_empty());
    three.kill(0);
    wait_drained(three.node(1), "a");
    assert_eq!(log(three.node(1), "a"), ["reply 1 answered 201 hangs"]);
    let requests = receiver.requests();
    assert_eq!(requests[0].headers["webhook-id"], requests[1].headers["webhook-id"]);
    verifier.verify(b"hangs", &requests[1].headers).unwrap();
}

#[test]
fn a_destination_that_hangs_delays_no_other_and_failures_wait_for_the_operator() {
    let (silent, receiver) = (Receiver::start(|_, _| None), Receiver::start(unreliable));
    let node = one_node(&["a"]);
    node.run(["machine", "set", "a", "delivery_attempts=1"]).ok();
    set_destination(&node, "silent", &silent.url, &["--timeout", "5m"]);
    set_destination(&node, "pay", &format!("{}?token=hidden", receiver.url), &[]);
    apply(&node, "a", "times 500 post silent x");
    let id = apply(&node, "a", "call pay closes");
    let listed = wait_outbox(&node, "a", &[("failed", 1), ("webhooks", 500)]).to_string();
    assert!(listed.contains("the request failed") && !listed.contains("hidden"), "{listed}");
    assert!(silent.requests().len() <= 16);

    node.run(["outbox", "retry", "a", &id]).ok();
    assert_eq!(wait_rows(&node, "a", 1), [format!("reply {id} answered 201 closes")]);
    let requests = receiver.requests();
    assert_eq!(requests[0].headers["webhook-id"], requests[1].headers["webhook-id"]);
    let id = apply(&node, "a", "call silent y");
    node.run(["outbox", "drop", "a", &id]).ok();
    assert_eq!(wait_rows(&node, "a", 2)[1], format!("reply {id} unknown 0 an operator dropped it"));
    assert!(!node.stop().contains("hidden"));
}

#[test]
fn the_example_of_the_manual_takes_orders() {
    let page = include_str!("../../../docs/messages.md");
    let respond = |body: &str, _| Some(response(if body.contains("order-1") { 200 } else { 402 }, "", ""));
    let (node, service) = (Node::temporary(&[]), Receiver::start(respond));
    let (_, session) = page.split_once("```console\n$ ").unwrap();
    let session =
        session.split_once("\n```").unwrap().0.replace("https://pay.example.com/hook", &service.url);
    for step in session.split("\n$ ") {
        let (line, expected) = step.split_once('\n').unwrap_or((step, ""));
        let run =
            || run_with(node.command(line.split(' ').skip(1)).current_dir(env!("CARGO_MANIFEST_DIR")), b"");
        WAIT.until_ok(line, || {
            let done = run();
            if done.ok() == expected || expected.is_empty() { Ok(()) } else { Err(done.ok().to_owned()) }
        });
    }
    for (order, count) in [("declined", "2"), ("too-large", "8")] {
        node.run(["call", "checkout", "place", order, "tea", count, "100"]).ok();
        WAIT.until("the order ends", || node.run(["call", "checkout", "state", order]).ok() == "cancelled");
    }
    wait_outbox(&node, "checkout", &[("messages", 0), ("failed", 0)]);
    assert_eq!(node.run(["call", "stock", "available", "tea"]).ok(), "7");
    assert_eq!(service.requests().len(), 2);
}

#[test]
fn a_webhook_keeps_its_id_across_a_rewind() {
    let (root, receiver) = (directory(), Receiver::start(|_, _| Some(response(500, "", ""))));
    let library = crate::operations::shared_library(root.path(), "stepped_clock");
    let shift = write_file(root.path(), "shift", [0; 7_200]);
    let mut serve = serve_command(&root.path().join("data"));
    let node = Node::start(serve.env("LD_PRELOAD", library).env("CLOCK_SHIFT_FILE", &shift));
    create(&node, "a");
    set_destination(&node, "pay", &receiver.url, &[]);
    apply(&node, "a", "call pay order");
    wait_outbox(&node, "a", &[("retrying", 1)]);

    std::fs::write(&shift, []).unwrap();
    let rewind = || node.run(["machine", "rewind", "a"]);
    WAIT.until("the step is noticed", || rewind().stderr.contains("have just jumped"));
    WAIT.until("the step has lasted", || rewind().code == 2);
    rewind().failed(2, &["goes back by 2 hours"]);
    node.run(["machine", "rewind", "a", "--yes"]).ok();
    // The next attempt may have begun before the rewind.
    let attempts = receiver.requests().len() + 2;
    WAIT.until("the webhook is repeated", || receiver.requests().len() >= attempts);
    let ids = BTreeSet::from_iter(receiver.requests().iter().map(|it| it.headers["webhook-id"].clone()));
    assert_eq!(ids.len(), 1, "{ids:?}");
}
