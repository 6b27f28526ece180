//! Imports a running etcd into a machine with `import-etcd`, and restores snapshots from Statehouse in etcd.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use prost::Message;
use serde_json::{Value, json};
use statehouse::bbolt::etcd::Lease;
use statehouse::bbolt::snapshot::{About, Snapshot};
use statehouse::kv::messages::{KeyValue, PutRequest, RequestOp, TxnRequest};
use statehouse::proto::etcd::etcdserverpb::raw::kv_client::KvClient;

use super::etcdctl;
use crate::harness::etcd::{Server, tool};
use crate::harness::process::{Done, Node, Process, free_ports, run_with};
use crate::harness::wait::Wait;

/// For an etcd to answer.
const WAIT: Wait = Wait::up_to(Duration::from_secs(60));

/// Runs etcdctl with `input` on standard input.
fn ctl(endpoint: &str, arguments: &[&str], input: &str) -> Done {
    run_with(etcdctl::command(endpoint).args(arguments), input.as_bytes())
}

fn json_of(endpoint: &str, arguments: &[&str]) -> Value {
    let done = ctl(endpoint, &[arguments, &["-w", "json"]].concat(), "");
    assert_eq!(done.code, 0, "{done:?}");
    done.json()
}

fn import(node: &Node, source: &str, more: &[&str]) -> Done {
    let arguments = ["import-etcd", source].into_iter().chain(more.iter().copied());
    run_with(&mut node.command(arguments), b"")
}

/// All keys with their values, as etcdctl prints them in JSON.
fn pairs(endpoint: &str) -> Vec<(Value, Value)> {
    let found = json_of(endpoint, &["get", "", "--prefix"]);
    let pairs = found["kvs"].as_array().cloned().unwrap_or_default();
    pairs.into_iter().map(|pair| (pair["key"].clone(), pair["value"].clone())).collect()
}

#[test]
#[ignore = "needs etcd and its clients: make test-clients"]
fn a_running_etcd_is_brought_with_its_keys_and_leases() {
    let etcd = Server::etcd();
    let directory = tempfile::tempdir().unwrap();
    let node = Node::serve(directory.path(), &["--etcd", "127.0.0.1:0"]);
    for some in 0..40 {
        let puts: String = (0..100)
            .map(|key| format!("put {:04} \"{}\"\n", 100 * some + key, "v".repeat(5 * key)))
            .collect();
        assert_eq!(ctl(&etcd.address, &["txn"], &format!("\n{puts}\n\n")).code, 0);
    }
    assert_eq!(ctl(&etcd.address, &["del", "1", "--prefix"], "").code, 0);
    for (key, bytes) in [("large", 900_000), ("larger", 1_000_000), ("largest", 1_500_000)] {
        assert_eq!(ctl(&etcd.address, &["put", key], &"x".repeat(bytes)).code, 0);
    }
    let mut leases = Vec::new();
    for ttl in ["3600", "60"] {
        let granted = json_of(&etcd.address, &["lease", "grant", ttl]);
        let id = granted["ID"].as_i64().unwrap();
        for place in ["z", "y", "x"] {
            let (lease, key) = (format!("--lease={id:x}"), format!("queue/{place}{ttl}"));
            assert_eq!(ctl(&etcd.address, &["put", &lease, &key, "waits"], "").code, 0);
        }
        leases.push(id);
    }
    leases.sort();

    let done = import(&node, &etcd.address, &["--json"]);
    assert_eq!(done.code, 0, "{done:?}");
    let done = done.json();
    assert_eq!((&done["keys"], &done["leases"]), (&json!(3_009), &json!(2)), "{done}");
    assert_eq!(done["keys_of_ended_leases"], json!(0));
    let there = node.run(["kv", "get", "", "--prefix", "--limit", "2000", "--json"]).json();
    assert_eq!(there["count"], json!(3_009));
    let value = |key: &str| node.run(["kv", "get", key]).ok().to_owned();
    assert_eq!(value("0399"), "v".repeat(495));
    assert_eq!(value("largest").len(), 1_500_000);
    let queue = node.run(["kv", "get", "queue/", "--prefix", "--json"]).json();
    let mut queue: Vec<(i64, String)> = queue["kvs"]
        .as_array()
        .unwrap()
        .iter()
        .map(|pair| (pair["create_revision"].as_i64().unwrap(), pair["key"].as_str().unwrap().to_owned()))
        .collect();
    queue.sort();
    let names: Vec<&str> = queue.iter().map(|(_, name)| name.as_str()).collect();
    assert_eq!(names, ["queue/z3600", "queue/y3600", "queue/x3600", "queue/z60", "queue/y60", "queue/x60"]);
    let listed = node.run(["lease", "list", "--json"]).json();
    let mut ids: Vec<i64> =
        listed.as_array().unwrap().iter().filter_map(|lease| lease["id"].as_i64()).collect();
    ids.sort();
    assert_eq!(ids, leases);

    // The same data from a snapshot file, and from the address in its other form.
    let file = directory.path().join("snapshot.db");
    let file = file.to_str().unwrap();
    assert_eq!(ctl(&etcd.address, &["snapshot", "save", file], "").code, 0);
    let of_file = import(&node, file, &["--merge", "--json"]).json();
    assert_eq!(of_file["blake3"], done["blake3"]);
    let again = import(&node, &format!("http://{}", etcd.address), &["--merge", "--json"]).json();
    assert_eq!(again["blake3"], done["blake3"]);
}

/// The versions of etcd that must accept snapshots: the program that restores one, and the server.
const VERSIONS: [(&str, &str); 2] = [("etcdutl", "etcd"), ("etcdutl-3.6", "etcd-3.6")];

/// An etcd that runs on a restored snapshot. Dropping it kills the process.
struct Restored {
    _process: Process,
    endpoint: String,
}

impl Restored {
    /// Restores a snapshot into a new directory and starts etcd there.
    fn start((etcdutl, etcd): (&str, &str), snapshot: &Path, data: &Path, more: &[&str]) -> Restored {
        let mut restore = Command::new(tool(etcdutl));
        restore.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(data).args(more);
        let restored = run_with(&mut restore, b"");
        assert_eq!(restored.code, 0, "{etcdutl}: {restored:?}");
        let ports = free_ports(2);
        let [client, peer] = [ports[0], ports[1]].map(|port| format!("http://127.0.0.1:{port}"));
        let mut command = Command::new(tool(etcd));
        command.args(["--log-level", "fatal", "--data-dir"]).arg(data);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer]);
        let process = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
        let is_healthy = || ctl(&client, &["endpoint", "health"], "").code == 0;
        WAIT.every_ms(100).until(&format!("{etcd} answers on the restored snapshot"), is_healthy);
        Restored { _process: process, endpoint: client }
    }
}

#[test]
#[ignore = "needs etcd and its clients: make test-clients"]
fn etcd_restores_a_snapshot_that_was_written_here() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("snapshot.db");
    let mut snapshot = Snapshot::new(tempfile::tempfile().unwrap());
    for number in 0..20_000 {
        // In the order of the keys, which is not that of the revisions.
        let revision = 2 + (20_000 - number) / 3;
        let pair = KeyValue {
            key: format!("key/{number:05}").into(),
            value: vec![b'v'; if number % 1_000 == 0 { 50_000 } else { number as usize % 300 }],
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: if number % 10 == 0 { 77 } else { 0 },
            ..KeyValue::default()
        };
        snapshot.add(revision, &pair.encode_to_vec()).unwrap();
    }
    let leases = [Lease { id: 77, ttl_s: 3_600, remaining_s: 0 }];
    let about = About { revision: 9_000, index: 9, term: 2, version: "3.6.0", leases: &leases };
    snapshot.write(std::fs::File::create(&file).unwrap(), &about).unwrap();

    let utl = |arguments: &[&str]| run_with(Command::new(tool("etcdutl")).args(arguments), b"");
    let status = utl(&["snapshot", "status", file.to_str().unwrap(), "-w", "json"]);
    assert_eq!(status.code, 0, "{status:?}");
    assert_eq!((&status.json()["totalKey"], &status.json()["version"]), (&json!(20_000), &json!("3.6.0")));
    for version in VERSIONS {
        // The file lacks the checksum at the end of a saved snapshot.
        let data = directory.path().join(version.1);
        check_restored(&Restored::start(version, &file, &data, &["--skip-hash-check"]));
    }
}

fn check_restored(etcd: &Restored) {
    let all = pairs(&etcd.endpoint);
    assert_eq!(all.len(), 20_000);
    let one = json_of(&etcd.endpoint, &["get", "key/19990"]);
    assert_eq!((&one["header"]["revision"], &one["kvs"][0]["mod_revision"]), (&json!(9_000), &json!(5)));
    assert_eq!(ctl(&etcd.endpoint, &["get", "key/", "--prefix", "--rev", "100"], "").code, 1, "compacted");
    let lease = json_of(&etcd.endpoint, &["lease", "timetolive", "4d", "--keys"]);
    assert_eq!((&lease["granted-ttl"], lease["keys"].as_array().map(Vec::len)), (&json!(3_600), Some(2_000)));
    assert_eq!(ctl(&etcd.endpoint, &["lease", "revoke", "4d"], "").code, 0);
    assert_eq!(pairs(&etcd.endpoint).len(), 18_000, "the keys of the lease are deleted");
    assert_eq!(json_of(&etcd.endpoint, &["put", "new", "1"])["header"]["revision"], json!(9_002));
}

#[test]
#[ignore = "needs etcd and its clients: make test-clients"]
fn no_key_outlives_its_lease_in_an_etcd_that_was_made_of_a_snapshot() {
    const KEYS: usize = 12_000;
    let statehouse = Server::statehouse();
    ctl(&statehouse.address, &["put", "stays", "1"], "").ok();
    let lease = json_of(&statehouse.address, &["lease", "grant", "3600"])["ID"].as_u64().unwrap();
    for some in (0..KEYS).collect::<Vec<_>>().chunks(100) {
        // etcdctl's transactions do not support leases, so a gRPC client puts these keys.
        put_with_lease(&statehouse, some, lease);
    }
    let short = json_of(&statehouse.address, &["lease", "grant", "2"])["ID"].as_i64().unwrap();
    ctl(&statehouse.address, &["put", "short", "1", "--lease", &format!("{short:016x}")], "").ok();
    // The lease has more keys than the machine deletes at once: later writes delete the rest.
    assert_eq!(ctl(&statehouse.address, &["lease", "revoke", &format!("{lease:016x}")], "").code, 0);
    assert_eq!(pairs(&statehouse.address).len(), 2);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("snapshot.db");
    assert_eq!(ctl(&statehouse.address, &["snapshot", "save", file.to_str().unwrap()], "").code, 0);
    for version in VERSIONS {
        let etcd = Restored::start(version, &file, &directory.path().join(version.1), &[]);
        WAIT.every_ms(200)
            .until(&format!("{}: keys end with their lease", version.1), || pairs(&etcd.endpoint).len() <= 1);
        assert_eq!(json_of(&etcd.endpoint, &["get", "stays"])["count"], json!(1));
    }
}

/// Puts some keys with a lease, as one transaction.
fn put_with_lease(server: &Server, keys: &[usize], lease: u64) {
    let put = |key: &usize| RequestOp::from(PutRequest::new(format!("leased/{key}"), "").with_lease(lease));
    let txn = TxnRequest::default().then(keys.iter().map(put));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { KvClient::new(server.channel().await).txn(txn).await.unwrap() });
}
