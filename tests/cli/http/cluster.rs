//! The HTTP API of several nodes: idempotency keys and event streams through failover and restart.

use serde_json::json;

use super::wire::{Events, Reply, send};
use super::{BANK, DEPOSIT, WAIT, get, post};
use crate::harness::process::{Node, component, directory, program};
use crate::operations::start;

const TRANSFER: &str = r#"{"source": "A", "target": "B", "amount": 3}"#;

/// Repeats a request while its problem says so.
#[track_caller]
pub(super) fn retried(mut request: impl FnMut() -> Reply) -> Reply {
    WAIT.until_some("a final answer", || {
        Some(request()).filter(|reply| !reply.text().contains("\"retry\":true"))
    })
}

#[test]
fn keys_and_streams_continue_at_other_nodes_and_after_a_restart() {
    let root = directory();
    let a = start(root.path(), "a", &["--bootstrap", "--no-machine"]);
    let [b, c] = ["b", "c"].map(|name| start(root.path(), name, &["--join", &a.client]));
    a.run(["machine", "create", "bank", "--module", &component("bank")]).ok();
    WAIT.until("the first node leads three replicas", || {
        let is_led = a.run(["member", "transfer-leader", "--machine", "bank", "--to", "a"]).code == 0;
        let followers = a.run(["machine", "show", "bank", "--json"]).text().matches("\"follower\"").count();
        is_led && followers == 2
    });
    let transfer =
        |node: &Node, body: &str| retried(|| post(node, "transfer", &["idempotency-key: 4711"], body));
    let path = format!("{BANK}/-/events?from=2");
    retried(|| post(&b, "deposit", &["idempotency-key: 1"], DEPOSIT)).ok();
    let first = transfer(&a, TRANSFER);
    let is_first = |reply: Reply| {
        assert_eq!(
            (reply.ok(), &reply.headers["statehouse-index"]),
            ("\"7\"", &first.headers["statehouse-index"])
        );
    };
    is_first(transfer(&b, r#"{"amount":"3","target":"B","source":"A"}"#));
    transfer(&c, &TRANSFER.replace('3', "4")).problem(422, "KEY_REUSED", &["4711"]);

    // The stream is cut between the two events of the transfer.
    let mut before = Events::open(&a.http, &path, &[]);
    assert_eq!(before.event()["event"], json!({ "changed": { "account": "A", "balance": "10" } }));
    let half = before.event();
    a.kill();
    is_first(transfer(&c, TRANSFER));
    let mut after = Events::open(&c.http, &path, &[&format!("last-event-id: {}", before.id)]);
    let other = after.event();
    assert!(other["revision"] == half["revision"] && other["key"] != half["key"], "{half} {other}");
    retried(|| post(&b, "deposit", &["idempotency-key: 2"], DEPOSIT)).ok();
    assert_eq!(after.event()["event"]["changed"]["balance"], "17");

    // A node without a majority sends its clients elsewhere.
    b.kill();
    assert_eq!(after.ends_with("UNAVAILABLE")["retry"], true);
    let a = start(root.path(), "a", &["--join", &c.client]);
    is_first(transfer(&a, TRANSFER));
    assert_eq!(retried(|| get(&a, "balance?account=B", &[])).ok(), "\"3\"");
}

#[test]
fn every_development_node_serves_a_machine_also_without_a_replica() {
    let root = directory();
    let mut dev = program();
    dev.args(["dev", "--json", "--nodes", "3", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let nodes = Node::start(dev.current_dir(root.path()));
    nodes.run(["machine", "create", "bank", "--module", &component("bank"), "--replicas", "1"]).ok();
    assert_eq!(nodes.http_addresses.len(), 3);
    for (address, balance) in nodes.http_addresses.iter().zip(["10", "20", "30"]) {
        retried(|| send(address, &format!("GET {BANK}/balance?account=A"), &[], "")).ok();
        let mut events = Events::open(address, &format!("{BANK}/-/events?key=A"), &[]);
        let key = format!("idempotency-key: {balance}");
        assert_eq!(
            retried(|| send(address, &format!("POST {BANK}/deposit"), &[&key], DEPOSIT)).json(),
            balance
        );
        assert_eq!(events.event()["event"]["changed"]["balance"], balance);
    }
}
