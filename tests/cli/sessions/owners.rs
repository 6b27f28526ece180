//! One user against another: sessions, leases and the labels of modules.

use statehouse::kv::Call;
use statehouse::kv::messages::{PutRequest, RangeRequest};

use crate::harness::process::{Done, Node, component};
use crate::users::{add, enable, run_as};

/// A node with `kv`, and the tokens of `root`, of `ann` and of `bob`. Each of the two may write a prefix, and
/// `bob` may also query.
fn node_with_users() -> (Node, [String; 3]) {
    let node = Node::temporary(&[]).with_kv();
    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["read", "write", "--prefix", "ann/"]]);
    let bob = add(&node, &root, "bob", &[&["write", "--prefix", "bob/"], &["query", "--machine", "kv"]]);
    (node, [root, ann, bob])
}

fn send(node: &Node, token: &str, command: &[u8], session: &str, number: &str) -> Done {
    let command = hex::encode(command);
    run_as(node, token, &["apply", "kv", &command, "--hex", "--session", session, "--number", number])
}

#[test]
fn a_session_belongs_to_its_user_also_after_a_restart() {
    let (node, [root, ann, bob]) = node_with_users();
    let reader = add(&node, &root, "reader", &[&["query", "--machine", "kv"]]);
    let session = run_as(&node, &ann, &["session", "open", "--ttl", "1h"]).ok().to_owned();
    assert_eq!(run_as(&node, &bob, &["lease", "list", "--json"]).json()[0]["owner"], "ann");
    let harmless = RangeRequest { key: b"x".into(), ..RangeRequest::default() }.to_envelope();
    let put = PutRequest::new("ann/a", "1").to_envelope();

    send(&node, &reader, &harmless, &session, "1").failed(1, &["\"reader\"", "sessions"]);
    send(&node, &bob, &harmless, &session, "1").failed(1, &["belongs to another user"]);
    let first = send(&node, &ann, &put, &session, "1").ok().to_owned();
    assert_eq!(run_as(&node, &ann, &["kv", "get", "ann/a"]).ok(), "1");

    let node = node.kill_and_restart(&[]);
    for stranger in [&bob, &root] {
        send(&node, stranger, &harmless, &session, "1").failed(1, &["belongs to another user"]);
    }
    assert_eq!(send(&node, &ann, &put, &session, "1").ok(), first);
}

#[test]
fn only_its_user_or_the_right_lease_changes_a_session() {
    let (node, [root, ann, bob]) = node_with_users();
    let commander = add(&node, &root, "commander", &[&["command", "--machine", "kv"]]);
    let operator = add(&node, &root, "operator", &[&["lease", "--machine", "kv"]]);
    let open = || run_as(&node, &ann, &["session", "open", "--ttl", "1h"]).ok().to_owned();
    let (session, other) = (open(), open());
    for stranger in [&bob, &commander] {
        for [group, action] in [["session", "close"], ["lease", "revoke"], ["lease", "renew"]] {
            run_as(&node, stranger, &[group, action, &session]).failed(1, &["belongs to another user"]);
        }
        // With a key of another user attached, its owner could not renew it any more.
        run_as(&node, stranger, &["kv", "put", "bob/a", "1", "--lease", &session])
            .failed(1, &["another user"]);
    }
    // The right `command` still covers the user's own session, and all leases that are not sessions.
    let own = run_as(&node, &commander, &["session", "open", "--ttl", "1h"]).ok().to_owned();
    let lease = run_as(&node, &ann, &["lease", "grant", "--ttl", "1h"]).ok().to_owned();
    for id in [&own, &lease] {
        run_as(&node, &commander, &["lease", "renew", id]).ok();
        run_as(&node, &commander, &["kv", "put", "any", "1", "--lease", id]).ok();
    }
    run_as(&node, &operator, &["lease", "renew", &session]).ok();
    run_as(&node, &ann, &["lease", "renew", &session]).ok();
    run_as(&node, &ann, &["session", "close", &session]).ok();
    run_as(&node, &operator, &["lease", "revoke", &other]).ok();
}

#[test]
fn closing_a_session_ends_no_other_lease() {
    let (node, [_, ann, bob]) = node_with_users();
    let lease = run_as(&node, &ann, &["lease", "grant", "--ttl", "1h"]).ok().to_owned();
    run_as(&node, &ann, &["kv", "put", "ann/a", "1", "--lease", &lease]).ok();
    run_as(&node, &bob, &["session", "close", &lease]).failed(1, &["write these keys"]);
    run_as(&node, &ann, &["session", "close", &lease]).failed(1, &["is no session", "lease revoke"]);
    assert_eq!(run_as(&node, &ann, &["kv", "get", "ann/a"]).ok(), "1");
}

#[test]
fn a_lease_without_keys_is_not_open_to_every_user() {
    let (node, [root, ann, _]) = node_with_users();
    let reader = add(&node, &root, "reader", &[&["query", "--machine", "kv"]]);
    let outsider = add(&node, &root, "outsider", &[&["command", "--machine", "other"]]);
    let lease = run_as(&node, &ann, &["lease", "grant", "--ttl", "1h"]).ok().to_owned();
    for (stranger, action) in
        [(&reader, "revoke"), (&reader, "renew"), (&outsider, "revoke"), (&outsider, "show")]
    {
        run_as(&node, stranger, &["lease", action, &lease]).failed(1, &["has no role"]);
    }
    run_as(&node, &ann, &["lease", "revoke", &lease]).ok();
}

#[test]
fn a_label_does_not_decide_whether_rights_on_keys_apply() {
    let node = Node::temporary(&[]);
    let forged = node.directory().join("builtin:kv");
    std::fs::copy(component("notes"), &forged).unwrap();
    node.run(["module", "push", forged.to_str().unwrap()]).failed(1, &["\"builtin:kv\"", "reserved"]);

    // The first upload of the real component has another label.
    assert_eq!(node.run(["module", "push", &component("kv"), "--json"]).json()["label"], "builtin:kv");
    node.run(["machine", "create", "kv", "--module", "builtin:kv"]).ok();
    let ann = add(&node, &enable(&node), "ann", &[&["write", "--prefix", "ann/"]]);
    run_as(&node, &ann, &["kv", "put", "ann/a", "1"]).ok();
}
