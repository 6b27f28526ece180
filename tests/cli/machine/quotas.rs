//! Limits on the commands, watches, leases and state of machines and users.

use std::time::Duration;

use futures_util::future::join_all;
use statehouse::client::Client;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use statehouse::messages::{KeySpan, WatchSpec};
use statehouse::proto::etcd::etcdserverpb::LeaseGrantRequest;
use statehouse::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use statehouse::proto::etcd::v3lockpb::LockRequest;
use statehouse::proto::etcd::v3lockpb::lock_client::LockClient;
use tonic::Code;

use crate::etcd::{kv_client, with_metadata};
use crate::harness::process::{Node, channel, component, directory, run_with};
use crate::users::{add, enable, join, run_as};

fn put() -> PutRequest {
    PutRequest::new("k", "v")
}

/// Puts 100 times at once. Returns the errors.
async fn put_often(client: &Client, machine: &str) -> Vec<Error> {
    let puts = (0..100).map(|_| client.apply(machine, put().to_envelope()));
    join_all(puts).await.into_iter().filter_map(Result::err).collect()
}

fn check(errors: &[Error], parts: &[&str]) {
    assert!(!errors.is_empty());
    for error in errors {
        let Error::LimitReached(text) = error else { panic!("{error:?}") };
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }
}

/// Opens a watch beside one that is open, and then again after that one has ended.
async fn watch_twice(client: &Client, machine: &str, parts: &[&str]) {
    let watch = || client.watch(machine, WatchSpec::of(KeySpan::Key(b"k".to_vec().into())));
    let first = watch().await.expect("a watch");
    check(&[watch().await.err().expect("one too many")], parts);
    drop(first);
    // The node learns soon that the first one has ended.
    while watch().await.is_err() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_machine_over_its_limits_names_them_and_others_answer() {
    let node = Node::temporary(&[]);
    let limited = ["--set", "command_rate=5", "--set", "watches_max=1"];
    run_with(node.command(["machine", "create", "kv", "--module", "builtin:kv"]).args(limited), b"").ok();
    node.run(["machine", "create", "free", "--module", "builtin:kv"]).ok();
    let client = Client::new([&node.client]).expect("an address");

    check(&put_often(&client, "kv").await, &["\"kv\"", "5 commands a second", "`command_rate`"]);
    assert!(put_often(&client, "free").await.is_empty());
    watch_twice(&client, "kv", &["\"kv\"", "the limit is 1", "`watches_max`"]).await;

    node.run(["machine", "set", "kv", "command_rate=default", "watches_max=2"]).ok();
    assert!(put_often(&client, "kv").await.is_empty());
    let shown = node.run(["machine", "show", "kv", "--json"]).json();
    assert_eq!(shown["settings"]["watches_max"]["value"], 2);
}

#[tokio::test]
async fn a_user_over_a_limit_is_refused_and_others_are_served() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let root = enable(&node);
    let as_root = |arguments: &[&str]| run_as(&node, &root, arguments);
    let token = add(&node, &root, "ann", &[&["command", "watch"]]);
    as_root(&["user", "limit", "ann", "--command-rate", "5"]).ok();
    as_root(&["user", "limit", "ann", "--watches", "1"]).ok();
    as_root(&["user", "limit", "ann"]).failed(2, &["--command-rate", "--watches"]);
    as_root(&["user", "limit", "bob", "--watches", "1"]).failed(1, &["no user \"bob\""]);
    let users = as_root(&["user", "list", "--json"]).json();
    assert_eq!((&users[0]["command_rate"], &users[0]["watches_max"]), (&5.into(), &1.into()));

    let client = Client::new([&node.client]).expect("an address");
    let (ann, root) = (client.clone().with_token(&token), client.with_token(&root));
    let (ann, root) = (ann.expect("a token"), root.expect("a token"));
    let parts = ["\"ann\"", "5 commands a second", "statehouse user limit"];
    check(&put_often(&ann, "kv").await, &parts);
    assert!(put_often(&root, "kv").await.is_empty());
    watch_twice(&ann, "kv", &["\"ann\"", "the limit is 1", "statehouse user limit"]).await;

    let etcd = kv_client(&node).await;
    let puts = (0..100).map(|_| {
        let (mut etcd, request) = (etcd.clone(), with_metadata(put(), "token", &token));
        async move { etcd.put(request).await }
    });
    let refusal = join_all(puts).await.into_iter().find_map(Result::err).expect("too many");
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().contains("5 commands a second"), "{refusal:?}");

    as_root(&["user", "limit", "ann", "--command-rate", "0"]).ok();
    assert!(put_often(&ann, "kv").await.is_empty());
}

/// Puts values of 1 KiB until the machine refuses one. Returns their number.
fn fill(node: &Node, machine: &str) -> usize {
    let value = "v".repeat(1_024);
    for number in 0..1_000 {
        let done = node.run(["kv", "--machine", machine, "put", &format!("key{number}"), &value]);
        if done.code != 0 {
            done.failed(
                1,
                &[&format!("{machine:?}"), "65536 bytes", "compact the history", "`state_bytes_max`"],
            );
            return number;
        }
    }
    panic!("the machine has no limit");
}

#[test]
fn a_machine_with_a_full_state_takes_deletions_and_goes_on_after_a_compaction() {
    let node = Node::temporary(&[]).with_kv();
    node.run(["kv", "put", "before", "the limit"]).ok();
    node.run(["machine", "set", "kv", "state_bytes_max=64KiB"]).ok();
    let puts = fill(&node, "kv");
    assert!((50..64).contains(&puts), "{puts} puts of 1 KiB");
    let shown = node.run(["machine", "show", "kv", "--json"]).json();
    let bytes = shown["replica"]["state_bytes"].as_u64().expect("the size");
    assert!((60_000..=65_536).contains(&bytes), "{bytes}");
    assert!(node.run(["machine", "show", "kv"]).ok().contains("\nstate     "), "the size is shown");

    // Machines without the limit have room.
    node.run(["machine", "create", "free", "--module", "builtin:kv"]).ok();
    node.run(["kv", "--machine", "free", "put", "large", &"v".repeat(100_000)]).ok();

    // A deletion is kept in the history until a compaction.
    let deleted = node.run(["kv", "del", "key", "--prefix", "--json"]).json();
    assert_eq!(deleted["deleted"], puts);
    node.run(["kv", "put", "key", &"v".repeat(1_024)]).failed(1, &["over its limit"]);
    let revision = deleted["revision"].to_string();
    node.run(["kv", "compact", &revision]).ok();
    assert_eq!(fill(&node, "kv"), puts);

    node.run(["machine", "set", "kv", "state_bytes_max=default"]).ok();
    node.run(["kv", "put", "large", &"v".repeat(100_000)]).ok();
    let counter = component("counter");
    let create = ["machine", "create", "sum", "--module", &counter, "--set", "state_bytes_max=64KiB"];
    node.run(create).failed(1, &["`state_bytes_max`", "`stored`", "memory"]);
}

#[tokio::test]
async fn a_users_leases_are_limited_on_both_apis_and_after_a_restart() {
    const HOUR: Duration = Duration::from_secs(3_600);
    const LIMIT: &str = "\"ann\" may have 2 leases and sessions in \"kv\"";
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let root = enable(&node);
    let token = add(&node, &root, "ann", &[&["command", "--machine", "*"]]);
    run_as(&node, &root, &["user", "limit", "ann", "--leases", "2"]).ok();
    run_as(&node, &root, &["machine", "create", "other", "--module", "builtin:kv"]).ok();
    let client = |node: &Node, token| Client::new([&node.client]).unwrap().with_token(token).unwrap();
    let lease = client(&node, &token).grant_lease("kv", HOUR, None).await.unwrap();
    client(&node, &token).open_session("kv", HOUR).await.unwrap();

    let node = node.kill_and_restart(&["--etcd", "127.0.0.1:0"]);
    let (ann, administrator) = (client(&node, &token), client(&node, &root));
    let expiring = PutRequest { ttl_ms: Some(60_000), ..put() };
    let errors = [
        ann.grant_lease("kv", HOUR, None).await.unwrap_err(),
        ann.open_session("kv", HOUR).await.unwrap_err(),
        ann.apply("kv", expiring.to_envelope()).await.unwrap_err(),
    ];
    check(&errors, &[LIMIT, "--leases"]);
    let mut etcd = LeaseClient::new(channel(&node.etcd[0]).await);
    let grant = || with_metadata(LeaseGrantRequest { ttl: 3_600, id: 0 }, "token", &token);
    let refusal = etcd.lease_grant(grant()).await.unwrap_err();
    assert!(refusal.code() == Code::ResourceExhausted && refusal.message().contains(LIMIT), "{refusal:?}");
    let lock = with_metadata(LockRequest { name: "lock".into(), lease: 0 }, "token", &token);
    let refusal = LockClient::new(channel(&node.etcd[0]).await).lock(lock).await.unwrap_err();
    assert!(refusal.message().contains(LIMIT), "{refusal:?}");

    ann.grant_lease("other", HOUR, None).await.expect("each machine has its own count");
    administrator.grant_lease("kv", HOUR, None).await.expect("others have no limit");
    administrator.revoke_lease("kv", lease).await.unwrap();
    etcd.lease_grant(grant()).await.expect("one lease has ended");
    etcd.lease_grant(grant()).await.unwrap_err();
    run_as(&node, &root, &["user", "limit", "ann", "--leases", "0"]).ok();
    etcd.lease_grant(grant()).await.expect("the limit is removed");
}

#[tokio::test]
async fn a_users_state_is_limited_on_all_nodes_until_a_compaction() {
    const LIMIT: &str = "\"ann\" may have 4096 bytes of state in \"kv\"";
    let directory = directory();
    let first = Node::serve(&directory.path().join("a"), &["--etcd", "127.0.0.1:0"]);
    let root = enable(&first);
    let second = Node::start(join(&first, &directory.path().join("b")).env("STATEHOUSE_TOKEN", &root));
    let token = add(&first, &root, "ann", &[&["command", "query", "manage", "--machine", "*"]]);
    let as_root = |arguments: &[&str]| run_as(&first, &root, arguments);
    let limit = |size| as_root(&["user", "limit", "ann", "--state-bytes", size]);
    limit("much").failed(2, &["--state-bytes", "64MiB"]);
    limit("4KiB").ok();
    assert_eq!(as_root(&["user", "list", "--json"]).json()[0]["state_bytes_max"], 4_096);

    let value = "v".repeat(1_024);
    let put_at = |node, key| run_as(node, &token, &["kv", "put", key, &value]);
    let fill = || {
        for (node, key) in [(&first, "key1"), (&second, "key2"), (&first, "key2")] {
            put_at(node, key).ok();
        }
        for node in [&first, &second] {
            put_at(node, "key3").failed(1, &[LIMIT, "--state-bytes"]);
        }
    };
    fill();
    let request = with_metadata(PutRequest { value: value.clone().into(), ..put() }, "token", &token);
    let refusal = kv_client(&first).await.put(request).await.unwrap_err();
    assert!(refusal.code() == Code::ResourceExhausted && refusal.message().contains(LIMIT), "{refusal:?}");
    as_root(&["kv", "put", "large", &value.repeat(10)]).ok();

    // Deleted keys count for their writer, even if another user deletes them.
    let deleted = as_root(&["kv", "del", "key", "--prefix", "--json"]).json();
    put_at(&second, "key3").failed(1, &[LIMIT]);
    as_root(&["kv", "compact", &deleted["revision"].to_string()]).ok();
    run_as(&second, &token, &["kv", "del", "large"]).ok();
    fill();

    // A user far above the limit can delete, and can change the catalog.
    limit("1").ok();
    assert_eq!(run_as(&second, &token, &["kv", "del", "key", "--prefix", "--json"]).json()["deleted"], 2);
    run_as(&second, &token, &["machine", "create", "own", "--module", "builtin:kv"]).ok();
    limit("0").ok();
    put_at(&second, "key3").ok();
    as_root(&["machine", "verify", "kv"]).ok();
}
