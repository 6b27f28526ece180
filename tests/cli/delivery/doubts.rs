//! A webhook that may have arrived ends as `unknown`, whatever its last attempt finds.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

use super::receiver::{Receiver, response};
use super::*;
use crate::upgrades::run;

/// Takes the first request with each body, and refuses the repetitions.
fn forgetful(body: &str, earlier: usize) -> Option<String> {
    Some(match (body, earlier) {
        ("declined", _) => response(402, "", "no funds"),
        ("done", _) => response(303, "location: /receipt\r\n", ""),
        (_, 1..) => response(404, "", "no route"),
        _ if body.starts_with("hangs") => return None,
        _ if body.contains("charge") => String::new(),
        _ => response(200, "", ""),
    })
}

#[track_caller]
fn assert_unknown(row: &str, reason: &str) {
    assert!(row.contains(" unknown 0 ") && row.contains(reason), "{row}");
}

#[test]
fn the_checkout_refunds_a_charge_whose_repetition_is_refused() {
    let (node, service) = (Node::temporary(&[]), Receiver::start(forgetful));
    for name in ["stock", "checkout"] {
        node.run(["machine", "create", name, "--module", &component(name), "--timeout", "600"]).ok();
    }
    open(&node, "payments", &service.url, "checkout");
    run(&node, "call stock add tea 10").ok();
    run(&node, "call checkout place order-1 tea 3 1200").ok();
    WAIT.until("the order ends", || run(&node, "call checkout state order-1").ok() == "cancelled");
    wait_outbox(&node, "checkout", &[("webhooks", 0), ("failed", 0)]);
    let refunds = Vec::from_iter(service.requests().iter().map(|request| request.body.contains("refund")));
    assert_eq!(refunds, [false, false, true]);
}

#[test]
fn an_attempt_of_a_killed_node_stays_in_doubt() {
    let (data, receiver) = (directory(), Receiver::start(forgetful));
    let node = Node::serve(data.path(), &[]);
    create(&node, "a");
    for name in ["kept", "closed", "removed"] {
        open(&node, name, &receiver.url, "a");
        apply(&node, "a", &format!("call {name} hangs-{name}"));
    }
    WAIT.until("the requests arrive", || receiver.requests().len() == 3);
    open(&node, "closed", &receiver.url, "other");
    run(&node, "destination remove removed").ok();
    node.kill();

    let node = Node::serve(data.path(), &[]);
    let mut rows = wait_rows(&node, "a", 3);
    rows.sort();
    for (row, reason) in rows.iter().zip(["no route", "is not open", "no destination"]) {
        assert_unknown(row, reason);
    }
    apply(&node, "a", "call kept declined");
    assert_eq!(wait_rows(&node, "a", 4)[3], "reply 4 refused 402 no funds");
}

#[test]
fn an_attempt_of_a_former_leader_stays_in_doubt() {
    let (mut three, receiver) = (three_nodes(&["a"]), Receiver::start(forgetful));
    open(three.node(0), "pay", &receiver.url, "a");
    apply(three.node(0), "a", "call pay hangs");
    WAIT.until("the request arrives", || !receiver.requests().is_empty());
    three.kill(0);
    assert_unknown(&wait_rows(three.node(1), "a", 1)[0], "404");
}

#[test]
fn a_webhook_that_a_rollback_or_a_restore_brings_back_is_in_doubt() {
    let (node, receiver, backups) = (one_node(&["a"]), Receiver::start(forgetful), directory());
    let location = backups.path().to_str().unwrap();
    let resume = |machine| {
        node.run(["outbox", "resume", machine]).ok();
        wait_rows(&node, machine, 1).remove(0)
    };
    open(&node, "pay", &receiver.url, "*");
    run(&node, "outbox pause a").ok();
    apply(&node, "a", "call pay x");
    node.run(["backup", location]).ok();
    node.run(["machine", "upgrade", "a", "--module", &other_courier(&node), "--timeout", "600"]).ok();
    assert!(resume("a").starts_with("reply 1 answered"));
    run(&node, "machine rollback a --state --yes").ok();
    assert_unknown(&resume("a"), "404");
    for option in ["--dry-run", "--as=copy"] {
        let done = node.run(["restore", location, "--machine", "a", option]);
        done.ok();
        let parts = ["webhooks to \"pay\"", "are forgotten", "will be sent again"];
        assert!(parts.iter().all(|part| done.stderr.contains(part)), "{}", done.stderr);
    }
    assert_unknown(&resume("copy"), "404");
}

#[test]
fn a_failed_connection_leaves_no_doubt_and_a_redirect_to_a_result_does() {
    let (node, receiver) = (one_node(&["a"]), Receiver::start(forgetful));
    // It keeps its port, and refuses connections.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    open(&node, "pay", &format!("http://{}/", socket.local_addr().unwrap()), "a");
    apply(&node, "a", "call pay declined");
    wait_outbox(&node, "a", &[("retrying", 1)]);
    open(&node, "pay", &receiver.url, "a");
    assert_eq!(wait_rows(&node, "a", 1), ["reply 1 refused 402 no funds"]);
    apply(&node, "a", "call pay done");
    assert_unknown(&wait_rows(&node, "a", 2)[1], "303");
}
