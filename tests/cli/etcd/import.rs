//! `statehouse import-etcd`: imports the keys and leases of an etcd snapshot, and refuses anything else.

use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use prost::Message;
use serde_json::{Value, json};
use statehouse::Client;
use statehouse::bbolt::etcd::{EtcdFile, Lease};
use statehouse::bbolt::snapshot::{About, Snapshot};
use statehouse::kv::Call;
use statehouse::kv::messages::{KeyValue, PutRequest, RequestOp, TxnRequest};
use statehouse::proto::etcd::etcdserverpb::SnapshotRequest;
use statehouse::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::harness::cluster::{ports, serve};
use crate::harness::process::{Done, Node, Process, channel, component, directory, run_with, write_file};
use crate::harness::wait::SOON;
use crate::repetitions::proxy::interrupt;

/// A snapshot of etcd 3.7.3. The script `make` beside it shows its content.
fn snapshot() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/etcd/fixtures/snapshot-3.7.3.db")
}

fn import(node: &Node, source: &Path, more: &[&str]) -> Done {
    let source = source.to_str().expect("paths of tests are text");
    let arguments = ["import-etcd", source].into_iter().chain(more.iter().copied());
    run_with(&mut node.command(arguments), b"")
}

/// The key-value pairs of a machine that have a prefix, with all their metadata.
fn pairs(node: &Node, prefix: &str) -> Vec<Value> {
    let found = node.run(["kv", "get", prefix, "--prefix", "--json"]).json();
    found["kvs"].as_array().expect("a list").clone()
}

#[test]
fn keys_and_leases_of_a_snapshot_are_in_the_machine_and_say_so() {
    let node = Node::temporary(&[]).with_kv();
    let done = import(&node, &snapshot(), &["--json"]).json();
    assert_eq!(
        (&done["keys"], &done["leases"], &done["etcd_revision"]),
        (&json!(128), &json!(2), &json!(16))
    );
    assert_eq!(done["blake3"].as_str().map(str::len), Some(64), "{done}");
    assert_eq!((&done["keys_without_their_lease"], &done["other_keys_of_machine"]), (&json!(0), &json!(0)));
    let first = pairs(&node, "").iter().filter_map(|pair| pair["create_revision"].as_i64()).min().unwrap();
    assert!(first > 16, "fencing tokens keep rising");
    assert_eq!(done["machine_revision"], json!(first + 127), "no key was written twice");
    node.run(["kv", "get", "colour", "--rev", "16"]).failed(1, &["compacted"]);

    assert_eq!(node.run(["kv", "get", "colour"]).ok(), "blue", "the last version");
    assert_eq!(node.run(["kv", "get", "again"]).ok(), "2", "deleted and put again");
    assert_eq!(node.run(["kv", "get", "gone"]).code, 1, "deleted");
    assert_eq!(node.run(["kv", "get", "after"]).ok(), "compaction", "put after a compaction");
    assert_eq!(node.run(["kv", "get", "many/037"]).ok(), "value 037", "of a transaction");
    assert_eq!(node.run(["kv", "get", "long"]).ok(), "x".repeat(20_000), "a value that spans several pages");
    let odd = pairs(&node, "bytes");
    assert_eq!((odd.len(), &odd[0]["value"]), (1, &json!("a")));

    let locks = pairs(&node, "lock/");
    let of = |name: &str, field: &str| {
        let found = locks.iter().find(|pair| pair["key"] == name).expect("the key exists");
        found[field].as_i64().expect("a number")
    };
    assert_eq!(of("lock/a", "lease"), of("lock/b", "lease"), "one lease for both");
    assert!(
        of("lock/b", "create_revision") < of("lock/a", "create_revision"),
        "b was first: it has the lock"
    );
    let leases = node.run(["lease", "list", "--json"]).json();
    let ids: Vec<i64> =
        leases.as_array().expect("a list").iter().filter_map(|lease| lease["id"].as_i64()).collect();
    assert!(ids.len() == 2 && ids.contains(&of("lock/a", "lease")), "{leases}");
    assert!(
        leases.as_array().is_some_and(|all| all.iter().any(|lease| lease["ttl_ms"] == 3_600_000)),
        "{leases}"
    );

    // A second import needs `--merge`, and changes nothing without it.
    import(&node, &snapshot(), &[]).failed(1, &["128 keys and 2 leases already", "--merge"]);
    node.run(["kv", "put", "colour", "red"]).ok();
    node.run(["kv", "put", "other", "stays"]).ok();
    let again = import(&node, &snapshot(), &["--merge", "--json"]).json();
    assert_eq!((&again["blake3"], &again["other_keys_of_machine"]), (&done["blake3"], &json!(1)));
    assert_eq!(node.run(["kv", "get", "colour"]).ok(), "blue");
    assert_eq!(node.run(["kv", "get", "other"]).ok(), "stays");
    let merged = import(&node, &snapshot(), &["--merge"]);
    assert!(merged.ok().contains("128 keys and 2 leases of revision 16"), "{merged:?}");
    assert!(merged.stderr.contains("1 other keys"), "{merged:?}");
    // The end of an imported lease deletes its keys.
    let lease = of("lock/a", "lease").to_string();
    node.run(["lease", "revoke", &lease]).ok();
    SOON.until("the keys of the lease are gone", || pairs(&node, "lock/").is_empty());
    // Another import restores the lease and its keys.
    assert_eq!(import(&node, &snapshot(), &["--merge", "--json"]).json()["blake3"], done["blake3"]);
    assert_eq!(pairs(&node, "lock/").len(), 2);
}

#[test]
fn a_bare_database_is_brought_as_well() {
    let node = Node::temporary(&[]).with_kv();
    let bytes = std::fs::read(snapshot()).expect("the fixture");
    let bare = write_file(node.directory(), "db", &bytes[..bytes.len() - 32]);
    let done = import(&node, bare.as_ref(), &["--json"]).json();
    assert_eq!(done["keys"], json!(128));
}

#[test]
fn an_unusable_source_is_named_and_nothing_is_written() {
    let node = Node::temporary(&[]).with_kv();
    let bytes = std::fs::read(snapshot()).expect("the fixture");
    let file = |name: &str, bytes: &[u8]| PathBuf::from(write_file(node.directory(), name, bytes));
    let mut damaged = bytes.clone();
    damaged[bytes.len() / 2] ^= 1;
    import(&node, &file("flipped", &damaged), &[]).failed(1, &["flipped", "checksum is wrong"]);
    let mut other_end = bytes.clone();
    other_end[bytes.len() - 1] ^= 1;
    import(&node, &file("end", &other_end), &[]).failed(1, &["checksum is wrong"]);
    import(&node, &file("cut", &bytes[..bytes.len() / 2]), &[]).failed(1, &["page", "the file ends"]);
    import(&node, &file("text", b"colour=green"), &[]).failed(1, &["text", "not an etcd database"]);
    import(&node, &file("empty", b""), &[]).failed(1, &["not an etcd database"]);
    import(&node, node.directory(), &[]).failed(1, &["not a file", "member/snap/db"]);
    import(&node, Path::new("no-such-file"), &[]).failed(1, &["no file no-such-file", "HOST:PORT"]);
    import(&node, Path::new("127.0.0.1:1"), &[]).failed(1, &["no etcd answers at 127.0.0.1:1"]);
    import(&node, Path::new("http://nonsense"), &[]).failed(2, &["nonsense", "host:port"]);
    import(&node, Path::new("https://127.0.0.1:1"), &[]).failed(1, &["no etcd answers at 127.0.0.1:1"]);
    // The node's own client port serves gRPC, but not etcd's API.
    import(&node, Path::new(&node.client), &[]).failed(1, &["no etcd of version 3"]);
    import(&node, &snapshot(), &["--machine", "nowhere"]).failed(1, &["nowhere"]);
    node.run(["machine", "create", "notes", "--module", &component("notes")]).ok();
    import(&node, &snapshot(), &["--machine", "notes"]).failed(1, &["notes", "builtin:kv"]);
    assert_eq!(pairs(&node, "").len(), 0, "nothing was written");
}

/// Requests a snapshot from a node through etcd's API: the file that `etcdctl snapshot save` would store.
async fn snapshot_of(node: &Node) -> Vec<u8> {
    let mut client = MaintenanceClient::new(channel(&node.etcd[0]).await);
    let mut parts = client.snapshot(SnapshotRequest {}).await.expect("a snapshot").into_inner();
    let mut file = Vec::new();
    while let Some(part) = parts.message().await.expect("the whole snapshot") {
        file.extend_from_slice(&part.blob);
    }
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_for_etcd_has_a_lease_for_each_key_that_ends() {
    const KEYS: u32 = 12_000;
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    node.run(["lease", "grant", "--ttl", "1h", "--id", "7"]).ok();
    let client = Client::connect([&node.client]).await.expect("the node answers");
    for some in (0..KEYS).collect::<Vec<_>>().chunks(100) {
        let puts = some.iter().map(|number| PutRequest::new(format!("k/{number}"), "").with_lease(7));
        let txn = TxnRequest::default().then(puts.map(RequestOp::from));
        client.apply("kv", txn.to_envelope()).await.expect("put");
    }
    node.run(["kv", "put", "own", "1", "--ttl", "1h"]).ok();
    node.run(["kv", "put", "stays", "1"]).ok();
    // The lease has more keys than the machine deletes at once: later writes delete the rest.
    node.run(["lease", "revoke", "7"]).ok();
    let file = EtcdFile::open(snapshot_of(&node).await).expect("a database of etcd");
    let keys = file.index(|_| ()).expect("keys").keys;
    let leases = file.leases().expect("leases");
    let remaining = |id: i64| leases.iter().find(|lease| lease.id == id).map(|lease| lease.remaining_s);
    assert!(keys.len() > 1_000, "{} keys: the machine has already deleted those of the lease", keys.len());
    for (key, living) in &keys {
        let ends_in = remaining(living.lease);
        match &**key {
            b"stays" => assert_eq!(living.lease, 0),
            b"own" => assert!(ends_in.is_some_and(|seconds| seconds > 3_000), "{ends_in:?}"),
            key => assert_eq!((living.lease, ends_in), (7, Some(1)), "{}", key.escape_ascii()),
        }
    }
}

/// The number of keys in [`large`]: enough that an import takes a while.
const KEYS: i64 = 30_000;

/// Writes a snapshot of [`KEYS`] keys and a lease. Returns its path.
fn large(directory: &Path) -> String {
    let mut snapshot = Snapshot::new(tempfile::tempfile().expect("a file"));
    for number in 0..KEYS {
        let (key, created) = (format!("{number:05}"), KEYS + 1 - number);
        let pair = KeyValue {
            key: key.into(),
            value: vec![b'v'; 500],
            create_revision: created,
            mod_revision: created,
            version: 1,
            lease: if number % 100 == 0 { 7 } else { 0 },
            ..KeyValue::default()
        };
        snapshot.add(created, &pair.encode_to_vec()).expect("added");
    }
    let leases = [Lease { id: 7, ttl_s: 3_600, remaining_s: 0 }];
    let about = About { revision: KEYS + 1, index: 1, term: 1, version: "3.7.0", leases: &leases };
    let file = directory.join("large.db");
    snapshot.write(std::fs::File::create(&file).expect("a file"), &about).expect("written");
    file.to_str().expect("paths of tests are text").to_owned()
}

/// The number of keys in the machine, without reading them all.
fn counted(node: &Node) -> i64 {
    let found = node.run(["kv", "get", "", "--prefix", "--limit", "1", "--json"]);
    found.json()["count"].as_i64().unwrap_or_default()
}

/// Starts an import, and waits until some of its keys are in the machine.
fn begin_importing(node: &Node, source: &str) -> JoinHandle<Done> {
    let mut command = node.command(["import-etcd", source, "--json"]);
    let importing = std::thread::spawn(move || run_with(&mut command, b""));
    SOON.until("some keys are imported", || counted(node) > 0);
    importing
}

#[test]
fn an_import_that_somebody_writes_into_says_so_and_fails() {
    let node = Node::temporary(&[]).with_kv();
    let importing = begin_importing(&node, &large(node.directory()));
    node.run(["kv", "put", "zz", "of somebody else"]).ok();
    assert!(!importing.is_finished(), "the import ended before the write: raise `KEYS`");
    let done = importing.join().expect("no panic");
    done.failed(
        1,
        &["the machine has the key", "zz", "and etcd has not", "written to the machine meanwhile"],
    );
}

#[test]
fn an_import_outlives_a_node_that_is_killed_under_it() {
    let directory = directory();
    let ports = [ports()];
    let node = Node::start(&mut serve(directory.path(), 0, &ports));
    node.run(["machine", "create", "kv", "--module", "builtin:kv", "--timeout", "300"]).ok();
    let importing = begin_importing(&node, &large(directory.path()));
    node.kill();
    assert!(!importing.is_finished(), "the import ended before the node was killed: raise `KEYS`");
    let node = Node::start(&mut serve(directory.path(), 0, &ports));
    let done = importing.join().expect("no panic");
    assert_eq!(done.code, 0, "{done:?}");
    assert_eq!((&done.json()["keys"], &done.json()["leases"]), (&json!(KEYS), &json!(1)));
    assert_eq!(counted(&node), KEYS);
}

#[test]
fn an_import_that_was_killed_after_any_request_is_finished_by_a_merge() {
    let node = Node::temporary(&[]).with_kv();
    let whole = import(&node, &snapshot(), &["--json"]).json();
    let last = (1..100).find(|response| {
        let machine = format!("m{response}");
        node.run(["machine", "create", &machine, "--module", "builtin:kv"]).ok();
        let mut command = node.command(["import-etcd", "--machine", &machine]);
        let was_killed = interrupt(command.arg(snapshot()), &node.client, *response);
        let merged = import(&node, &snapshot(), &["--machine", &machine, "--merge", "--json"]).json();
        assert_eq!((&merged["blake3"], &merged["other_keys_of_machine"]), (&whole["blake3"], &json!(0)));
        !was_killed
    });
    assert!(last > Some(3), "{last:?}");
}

#[test]
fn an_import_that_was_killed_amid_its_keys_is_finished_in_order_by_a_merge() {
    let node = Node::temporary(&[]).with_kv();
    let source = large(node.directory());
    let importing = Process::spawn(&mut node.command(["import-etcd", &source]));
    SOON.until("some keys are imported", || counted(&node) > 0);
    drop(importing);
    import(&node, source.as_ref(), &[]).failed(1, &["--merge"]);
    import(&node, source.as_ref(), &["--merge"]).ok();
    let keys = node.run(["kv", "get", "", "--prefix", "--keys-only", "--json"]).json();
    let created = keys["kvs"].as_array().unwrap().iter().map(|it| it["create_revision"].as_i64().unwrap());
    assert_eq!(created.len() as i64, KEYS);
    assert!(created.rev().is_sorted());
}
