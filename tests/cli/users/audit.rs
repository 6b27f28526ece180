//! The audit log of a node.

use serde_json::{Value, json};
use statehouse::client::Client;
use statehouse::kv::messages::{PutRequest, RangeRequest, Request, RequestOp, TxnRequest};
use statehouse::messages::{KeySpan, WatchSpec};

use crate::etcd::kv_client;
use crate::harness::process::{Node, directory, json_lines, run_with, serve_command};
use crate::users::{PASSWORD, run_as};

/// The lines of a log, without their times and addresses.
fn lines(text: &str) -> Vec<Value> {
    let mut lines = json_lines(text);
    for line in &mut lines {
        let fields = line.as_object_mut().expect("an object");
        assert!(fields.remove("time").is_some_and(|time| time.as_str().expect("text").ends_with('Z')));
        assert_eq!(fields.remove("address"), Some("127.0.0.1".into()));
    }
    lines
}

#[test]
fn the_log_records_changes_and_denials_with_their_users() {
    let node = Node::audited(&[]).with_kv();
    node.run(["kv", "put", "a", "secret"]).ok();
    node.run(["kv", "get", "a"]).ok();
    node.run(["apply", "kv", "no request"]).failed(1, &[]);
    run_with(&mut node.command(["auth", "enable"]), PASSWORD.as_bytes()).ok();
    run_with(&mut node.command(["login", "root"]), b"a wrong one").failed(1, &[]);
    let token = run_with(&mut node.command(["login", "root"]), PASSWORD.as_bytes()).ok().to_owned();
    let as_root = |arguments: &[&str]| run_as(&node, &token, arguments).ok().to_owned();
    as_root(&["role", "add", "r"]);
    as_root(&["role", "grant", "r", "read", "--prefix", "b"]);
    as_root(&["user", "add", "ann", "--role", "r", "--no-password"]);
    let ann = as_root(&["token", "create", "ann"]);
    node.run(["kv", "get", "a"]).failed(1, &[]);
    run_as(&node, &ann, &["kv", "get", "a"]).failed(1, &[]);
    run_as(&node, &ann, &["kv", "get", "b"]).failed(1, &[]);
    as_root(&["machine", "delete", "kv", "--yes"]);

    let text = node.audit_log();
    assert!(!text.contains("secret") && !text.contains("horse") && !text.contains("\"a\""), "{text}");
    let mut written = lines(&text);
    assert!(written[0]["details"].take().as_str().expect("text").starts_with("the module "));
    let users = "statehouse.v1.Users/Change";
    let by_root =
        |details: &str| json!({ "user": "root", "method": users, "details": details, "outcome": "Ok" });
    let login =
        |outcome: &str| json!({ "user": "root", "method": "statehouse.v1.Users/Login", "outcome": outcome });
    let machine = |method: &str, outcome: &str| {
        let method = format!("statehouse.v1.{method}");
        json!({ "method": method, "machine": "kv", "outcome": outcome })
    };
    let as_user = |user: &str, mut line: Value| {
        line["user"] = user.into();
        line
    };
    let mut created = machine("Machines/Create", "Ok");
    created["details"] = Value::Null;
    let enabled = "enable users, with \"root\" as administrator";
    let issued = "a token for the user \"ann\"";
    let expected = [
        created,
        machine("Commands/Apply", "Ok"),
        machine("Sessions/Open", "Ok"),
        machine("Commands/Apply", "Refused"),
        machine("Sessions/Close", "Ok"),
        json!({ "method": users, "details": enabled, "outcome": "Ok" }),
        login("Unauthenticated"),
        login("Ok"),
        by_root("add the role \"r\""),
        by_root("change the role \"r\": +read(kv)"),
        by_root("add the user \"ann\" with the roles [\"r\"]"),
        json!({
            "user": "root", "method": "statehouse.v1.Users/IssueToken", "details": issued, "outcome": "Ok"
        }),
        json!({ "method": "statehouse.v1.Commands/Query", "outcome": "Unauthenticated" }),
        as_user("ann", machine("Commands/Query", "PermissionDenied")),
        as_user("root", machine("Machines/Delete", "Ok")),
    ];
    assert_eq!(written, expected, "{written:#?}");
}

#[tokio::test]
async fn reads_and_keys_are_written_if_they_are_asked_for() {
    let directory = directory();
    let log = directory.path().join("audit.log");
    let text = format!("[audit]\nfile = {:?}\nreads = true\nfile_bytes_max = 1_048_576\n", log);
    let node = Node::configured(&text, &["--audit-keys", "--etcd", "127.0.0.1:0"]);
    let logged = || lines(&std::fs::read_to_string(&log).expect("the node has written it"));
    let begun = logged().len();

    let mut etcd = kv_client(&node).await;
    etcd.put(PutRequest::new("a", "v")).await.expect("put");
    let range = RangeRequest { key: b"a".into(), range_end: b"c".into(), ..RangeRequest::default() };
    etcd.range(range.clone()).await.expect("read");
    let steps = [RequestOp::put("b", "v"), RequestOp { request: Some(Request::RequestRange(range)) }];
    etcd.txn(TxnRequest::default().then(steps)).await.expect("done");

    let client = Client::new([&node.client]).expect("an address");
    let spec = WatchSpec::of(KeySpan::Key(b"w".to_vec().into()));
    let watch = client.watch("kv", spec).await.expect("a watch");
    let (sender, mut answers) = client.apply_stream().await.expect("a stream");
    for id in 0..2 {
        sender.send(id, "kv", b"no request".to_vec()).await.expect("sent");
        let (_, applied) = answers.next().await.expect("the stream continues").expect("an answer");
        applied.expect("applied");
    }
    drop((sender, answers));
    drop(watch);

    let written = logged();
    let line = |method: &str, keys: Value| {
        let mut line = json!({ "method": method, "machine": "kv", "outcome": "Ok" });
        line["keys"] = keys;
        line
    };
    let refused =
        json!({ "method": "statehouse.v1.Commands/ApplyStream", "machine": "kv", "outcome": "Refused" });
    let span = json!({ "from": "a", "to": "c" });
    let expected = [
        line("etcdserverpb.KV/Put", json!(["a"])),
        line("etcdserverpb.KV/Range", json!([span])),
        line("etcdserverpb.KV/Txn", json!(["b", span])),
        line("statehouse.v1.Watches/Watch", json!(["w"])),
        refused.clone(),
        refused,
    ];
    assert_eq!(written[begun..], expected, "{written:#?}");
}

#[test]
fn a_log_that_cannot_be_written_is_named_before_the_node_starts() {
    let directory = directory();
    let run = |flags: &[&str]| run_with(serve_command(&directory.path().join("data")).args(flags), b"");
    run(&["--audit-log", "/nowhere/audit.log"]).failed(1, &["/nowhere/audit.log", "No such file"]);
    run(&["--audit-reads"]).failed(2, &["--audit-log FILE"]);
}
