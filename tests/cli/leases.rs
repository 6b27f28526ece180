//! Leases, and times to live of single keys.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::harness::process::{Node, wait};
use crate::harness::wait::SOON;

#[test]
fn a_key_with_a_time_to_live_goes_by_itself_and_is_deleted_in_the_log() {
    let node = Node::temporary(&[]).with_kv();
    node.run(["kv", "put", "stays", "1"]).ok();
    let begun = Instant::now();
    assert_eq!(node.run(["kv", "put", "goes", "1", "--ttl", "2s"]).ok(), "3");
    let shown = node.run(["kv", "get", "goes", "--rev", "3", "--json"]).json();
    assert!(shown["kvs"][0]["expires_at_ms"].as_u64().is_some_and(|at| at > 0), "{shown}");
    assert_eq!(node.run(["kv", "get", "stays", "--json"]).json()["kvs"][0]["expires_at_ms"], json!(null));
    SOON.until("the key is gone", || node.run(["kv", "get", "goes"]).code == 1);
    assert!(begun.elapsed() >= Duration::from_millis(1_900), "gone after {:?}", begun.elapsed());
    // The deletion gets its own revision, and history is kept.
    let revision = || node.run(["kv", "get", "", "--prefix", "--json"]).json()["revision"].clone();
    SOON.until("the deletion is in the log", || revision() == json!(4));
    assert_eq!(node.run(["kv", "get", "goes", "--rev", "3"]).ok(), "1");
    assert_eq!(node.run(["kv", "get", "", "--prefix"]).ok(), "stays\t1");
}

#[test]
fn times_that_make_no_sense_are_named() {
    let node = Node::temporary(&[]).with_kv();
    for (time, words) in [("0s", "3650d"), ("3651d", "3650d"), ("30", "30s"), ("soon", "1m30s")] {
        node.run(["kv", "put", "k", "v", "--ttl", time]).failed(2, &[time, words]);
    }
    node.run(["kv", "put", "k", "v", "--ttl", "1s", "--lease", "1"]).failed(2, &["--lease"]);
    node.run(["kv", "put", "k", "v", "--lease", "77"]).failed(1, &["lease not found"]);
    // The lease of a key's time to live cannot be used for other keys.
    node.run(["kv", "put", "k", "v", "--ttl", "1h"]).ok();
    let lease = node.run(["kv", "get", "k", "--json"]).json()["kvs"][0]["lease"].to_string();
    node.run(["kv", "put", "other", "v", "--lease", &lease]).failed(1, &["time to live", &lease]);
}

#[test]
fn an_id_is_read_as_it_is_printed_and_as_etcdctl_prints_it() {
    let node = Node::temporary(&[]).with_kv();
    let grant = |id: &str| node.run(["lease", "grant", "--ttl", "1h", "--id", id]).ok().to_owned();
    let ids = || -> Vec<i64> {
        let all = node.run(["lease", "list", "--json"]).json();
        all.as_array().expect("a list").iter().filter_map(|lease| lease["id"].as_i64()).collect()
    };
    assert_eq!((grant("10"), grant("16"), grant("-5")), ("10".into(), "16".into(), "-5".into()));
    // etcdctl prints 16 hexadecimal digits: this is lease 16, not 10.
    node.run(["lease", "revoke", "0000000000000010"]).ok();
    assert_eq!(ids(), [10, -5]);
    node.run(["kv", "put", "k", "v", "--lease", "000000000000000a"]).ok();
    assert_eq!(node.run(["kv", "get", "k", "--json"]).json()["kvs"][0]["lease"], 10);
    node.run(["kv", "put", "k", "v", "--lease", "-000000000000005"]).ok();
    assert!(node.run(["lease", "show", "-5"]).ok().ends_with("key        k"));
    node.run(["lease", "revoke", "1234567890123456"]).failed(2, &["01234567890123456", "0x1234567890123456"]);
    node.run(["lease", "revoke", "694d9b1e"]).failed(2, &["694d9b1e", "16 digits"]);
    node.run(["lease", "revoke", "-5"]).ok();
    assert_eq!(node.run(["kv", "get", "k"]).code, 1);
    assert_eq!(ids(), [10]);
}

#[test]
fn ids_that_nobody_chose_are_far_apart_and_every_id_can_be_granted_again() {
    let node = Node::temporary(&[]).with_kv();
    let grant = || node.run(["lease", "grant", "--ttl", "1h"]).ok().parse::<u64>().expect("a number");
    let (one, two) = (grant(), grant());
    assert!(one.abs_diff(two) > 1_000 && one.min(two) > 1 << 40, "{one} {two}");
    node.run(["lease", "revoke", &one.to_string()]).ok();
    let again = one.to_string();
    assert_eq!(node.run(["lease", "grant", "--id", &again]).ok(), again);
    node.run(["lease", "grant", "--id", &again]).failed(1, &[&again, "already"]);

    // The machine numbers the leases of its keys' times to live. Deleting the key frees the id.
    node.run(["kv", "put", "k", "v", "--ttl", "1h"]).ok();
    let own = node.run(["kv", "get", "k", "--json"]).json()["kvs"][0]["lease"].to_string();
    node.run(["lease", "grant", "--id", &own]).failed(1, &["already"]);
    node.run(["kv", "del", "k"]).ok();
    assert_eq!(node.run(["lease", "grant", "--id", &own]).ok(), own);
}

#[test]
fn a_lease_is_granted_renewed_shown_and_takes_its_keys_along() {
    let node = Node::temporary(&[]).with_kv();
    let id = node.run(["lease", "grant", "--ttl", "1h"]).ok().to_string();
    assert_eq!(node.run(["lease", "grant", "--ttl", "1h", "--id", "77", "--json"]).json()["id"], 77);
    node.run(["kv", "put", "a", "1", "--lease", "77"]).ok();
    node.run(["kv", "put", "b", "1", "--lease", "77"]).ok();
    node.run(["kv", "put", "c", "1", "--ttl", "1h"]).ok();

    let shown = node.run(["lease", "show", "77", "--json"]).json();
    assert_eq!((&shown["ttl_ms"], &shown["keys"]), (&json!(3_600_000), &json!(["a", "b"])));
    assert!(
        shown["remaining_ms"].as_u64().is_some_and(|ms| (3_500_000..=3_600_000).contains(&ms)),
        "{shown}"
    );
    let text = node.run(["lease", "show", "77"]);
    assert!(text.ok().contains("remaining") && text.ok().ends_with("key        b"), "{text:?}");
    let all = node.run(["lease", "list", "--json"]).json();
    let kinds: Vec<_> = all.as_array().expect("a list").iter().map(|lease| lease["kind"].clone()).collect();
    // Sorted by id: the machine numbers its own leases from 1, and a generated id is much larger.
    assert_eq!(kinds, ["machine", "client", "client"]);
    assert!(node.run(["lease", "list"]).ok().contains("machine"));

    assert!(node.run(["lease", "renew", &id, "77"]).ok().contains("3600s"));
    let renewed = node.run(["lease", "renew", &id, "5555", "--json"]);
    assert_eq!((renewed.code, &renewed.json()[1]["ttl_ms"]), (1, &json!(null)));
    node.run(["lease", "renew", "5555"]).failed(1, &["5555"]);
    // The lease of a key's time to live belongs to the machine.
    let own = all[0]["id"].to_string();
    node.run(["lease", "renew", &own]).failed(1, &[&own]);
    node.run(["lease", "revoke", &own]).failed(1, &["no lease", &own]);

    assert_eq!(node.run(["lease", "revoke", "77"]).code, 0);
    assert_eq!(node.run(["kv", "get", "", "--prefix"]).ok(), "c\t1");
    for ended in [["lease", "show", "77"], ["lease", "revoke", "77"]] {
        node.run(ended).failed(1, &["no lease 77"]);
    }
}

#[test]
fn a_lease_that_nobody_keeps_alive_ends_and_one_that_is_kept_lives() {
    let node = Node::temporary(&[]).with_kv();
    let grant = |ttl| node.run(["lease", "grant", "--ttl", ttl]).ok().to_string();
    let kept = grant("6s");
    let mut renewer = node.command(["lease", "keep-alive", &kept]);
    let mut renewer = renewer.stderr(std::process::Stdio::piped()).spawn().expect("the program starts");
    node.run(["kv", "put", "kept", "1", "--lease", &kept]).ok();
    // When this one ends, the other has outlived its time to live twice.
    let left = grant("12s");
    node.run(["kv", "put", "left", "1", "--lease", &left]).ok();
    SOON.until("the lease that is not renewed ends", || node.run(["kv", "get", "left"]).code == 1);
    assert_eq!(node.run(["kv", "get", "kept"]).ok(), "1");
    // Revoking the lease ends the command that keeps it alive.
    node.run(["lease", "revoke", &kept]).ok();
    assert_eq!(wait(&mut renewer).code(), Some(1));
    node.run(["kv", "get", "kept"]).failed(1, &["kept"]);
}

#[test]
fn invalid_leases_are_refused_with_the_valid_range() {
    let node = Node::temporary(&[]).with_kv();
    node.run(["lease", "grant", "--ttl", "0s"]).failed(2, &["0s", "1ms"]);
    node.run(["lease", "grant", "--ttl", "36501d"]).failed(2, &["36501d", "36500d"]);
    node.run(["lease", "grant", "--id", "0"]).failed(2, &["id 0"]);
    node.run(["lease", "grant", "--id", "9"]).ok();
    node.run(["lease", "grant", "--id", "9"]).failed(1, &["lease 9", "already"]);
    node.run(["lease", "grant", "--machine", "none"]).failed(1, &["none"]);
    node.run(["lease", "show", "1000", "--machine", "kv"]).failed(1, &["no lease 1000"]);
}

#[test]
fn one_lease_too_many_is_refused_with_the_limit_and_its_name() {
    let node = Node::temporary(&[]).with_kv();
    node.run(["machine", "set", "kv", "leases_max=2"]).ok();
    let first = node.run(["lease", "grant", "--ttl", "1h"]).ok().to_string();
    node.run(["lease", "grant", "--ttl", "1h"]).ok();
    node.run(["lease", "grant", "--ttl", "1h"]).failed(1, &["2 leases", "leases_max"]);
    // A key's time to live needs a lease, too.
    assert_eq!(node.run(["kv", "put", "k", "v", "--ttl", "1h"]).code, 1);
    assert_eq!(node.run(["lease", "revoke", &first]).code, 0);
    node.run(["lease", "grant", "--ttl", "1h"]).ok();
}
