//! Idempotency keys in real processes: a command is applied once, also through failover, reseed and restore.

use std::time::Duration;

use futures_util::StreamExt;
use serde_json::Value;
use statehouse::client::Client;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use statehouse::machine::outcome::Outcome;
use statehouse::messages::Consistency;
use statehouse::proto::v1::apply_stream_response::Result as StreamResult;
use statehouse::proto::v1::{self, commands_client::CommandsClient};

use super::{node_with_counter, reason};
use crate::harness::cluster::{ThreeNodes, lead, wait_for_replicas};
use crate::harness::process::{Done, Node, component, directory, program, run_with};
use crate::harness::wait::SOON;
use crate::users::{add, enable, run_as};

fn send(node: &Node, machine: &str, command: &str, key: &str) -> Done {
    node.run(["apply", machine, command, "--idempotency-key", key, "--json"])
}

/// Adds 1 to the counter for each of `count` keys, eight at a time. Returns the answers in the order of the
/// keys.
async fn add_ones(client: Client, count: u64) -> Vec<Outcome> {
    let add = move |key: u64| {
        let client = client.clone();
        async move { client.apply_idempotent("sum", "1", &key.to_string()).await.unwrap().outcome }
    };
    futures_util::stream::iter(0..count).map(add).buffered(8).collect().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_is_applied_once_through_a_killed_leader_a_restart_a_reseed_and_a_restore() {
    const COUNT: u64 = 400;
    let mut three = ThreeNodes::start();
    three.create("sum", &component("counter"));
    // `sum` is a resident machine, `kv` a stored one.
    let put = PutRequest::new("k", "v").to_envelope();
    let put = ["apply", "kv", &hex::encode(put), "--hex", "--idempotency-key", "first", "--json"];
    let repeat =
        |node: &Node| -> [Value; 2] { [send(node, "sum", "1000", "first").json(), node.run(put).json()] };
    let first = repeat(three.node(1));
    let check = |node: &Node| {
        assert_eq!(repeat(node), first, "the outcome, index and revision are those of the first time");
        assert_eq!(reason(&send(node, "sum", "7", "first")), "KEY_REUSED");
        assert_eq!(node.run(["query", "sum", ""]).ok(), (1_000 + COUNT).to_string());
        assert_eq!(node.run(["kv", "get", "k", "--json"]).json()["kvs"][0]["version"], 1);
    };

    let client = Client::new(three.addresses()).unwrap().with_timeout(Duration::from_secs(120));
    let adding = tokio::spawn(add_ones(client.clone(), COUNT));
    while client.query("sum", "", Consistency::Linearizable).await.unwrap().outcome == Ok("1000".into()) {
        assert!(!adding.is_finished(), "no command was applied");
    }
    three.kill(0);
    let answers = adding.await.unwrap();
    check(three.node(2));
    three.restart(0);
    lead(three.node(1), "sum", "n0");
    check(three.node(0));
    // This leader then has only the keys that it received in a snapshot.
    for machine in ["sum", "kv"] {
        wait_for_replicas(three.node(0), machine);
        lead(three.node(0), machine, "n0");
        three.node(0).run(["machine", "reseed", machine, "--node", "n1", "--timeout", "120"]).ok();
        wait_for_replicas(three.node(0), machine);
        lead(three.node(0), machine, "n1");
    }
    check(three.node(1));
    assert_eq!(add_ones(client, COUNT).await, answers);
    wait_for_replicas(three.node(0), "sum");

    let root = directory();
    let (backups, data) = (root.path().join("backups"), root.path().join("data"));
    three.node(1).run(["backup", backups.to_str().unwrap()]).ok();
    drop(three);
    run_with(program().arg("restore").arg(&backups).arg("--data-dir").arg(&data), b"").ok();
    let restored = Node::serve(&data, &[]);
    check(&restored);
    restored.kill();
    check(&Node::serve(&data, &[]));
}

#[test]
fn users_have_separate_keys_and_limits() {
    let node = node_with_counter();
    node.run(["machine", "set", "sum", "idempotency_bytes=100"]).ok();
    let root = enable(&node);
    let [ann, bob] = ["ann", "bob"].map(|name| add(&node, &root, name, &[&["command", "--machine", "sum"]]));
    let send = |token, step, key| run_as(&node, token, &["apply", "sum", step, "--idempotency-key", key]);
    assert_eq!(send(&ann, "1", "a").ok(), "1");
    assert_eq!(send(&bob, "10", "a").ok(), "11");
    send(&ann, "10", "a").failed(1, &["\"a\"", "another command", "not applied"]);
    send(&ann, "100", "b").failed(1, &["\"ann\"", "100 bytes", "not applied", "`idempotency_bytes`"]);
    assert_eq!(send(&ann, "1", "a").ok(), "1");
    run_as(&node, &root, &["machine", "set", "sum", "idempotency_bytes=default"]).ok();
    assert_eq!(send(&ann, "100", "b").ok(), "111");
    run_as(&node, &root, &["user", "limit", "bob", "--state-bytes", "50"]).ok();
    send(&bob, "1", "b").failed(1, &["\"bob\"", "50 bytes", "--state-bytes"]);
}

#[test]
fn an_idle_machine_deletes_its_expired_keys() {
    let node = node_with_counter();
    assert_eq!(send(&node, "sum", "1", "a").json()["ok"], "1");
    let index = || node.run(["query", "sum", "", "--json"]).json()["index"].as_u64().unwrap();
    let before = index();
    node.run(["machine", "set", "sum", "idempotency_ttl=1ms"]).ok();
    SOON.until("the leader proposes the deletion", || index() > before + 1);
    // A key that was only expired would be valid again.
    node.run(["machine", "set", "sum", "idempotency_ttl=default"]).ok();
    assert_eq!(send(&node, "sum", "2", "a").json()["ok"], "3");
}

#[tokio::test]
async fn a_stream_takes_keys_and_refuses_wrong_ones() {
    let node = node_with_counter();
    let numbered = Some(v1::Numbered { session: 1, number: 1, acknowledged: 0 });
    let longest = "k".repeat(255);
    let cases = [
        (longest.clone(), None, "1"),
        (longest.clone(), None, "1"),
        (longest + "k", None, "INVALID: the idempotency key has 256 bytes, and must have 1 to 255"),
        (String::new(), None, "INVALID: the idempotency key has 0 bytes"),
        ("k".to_owned(), numbered, "INVALID: the command has both"),
    ];
    let messages =
        cases.clone().into_iter().zip(0..).map(|((key, numbered, _), id)| v1::ApplyStreamRequest {
            id,
            machine: "sum".into(),
            command: "1".into(),
            numbered,
            idempotency_key: Some(key),
            ..Default::default()
        });
    let mut commands = CommandsClient::connect(format!("http://{}", node.client)).await.unwrap();
    let answers = commands.apply_stream(futures_util::stream::iter(messages)).await.unwrap().into_inner();
    let answers: Vec<v1::ApplyStreamResponse> = answers.map(Result::unwrap).collect().await;
    assert_eq!(answers.len(), cases.len());
    for v1::ApplyStreamResponse { id, result, .. } in answers {
        let text = match result.unwrap() {
            StreamResult::Applied(v1::ApplyResponse {
                outcome: Some(v1::apply_response::Outcome::Ok(sum)),
                ..
            }) => String::from_utf8(sum.to_vec()).unwrap(),
            StreamResult::Failure(failure) => format!("{}: {}", failure.reason, failure.message),
            other => panic!("{other:?}"),
        };
        assert!(text.starts_with(cases[id as usize].2), "{id}: {text}");
    }
    assert_eq!(node.run(["query", "sum", ""]).ok(), "1");
    let reused = Client::new([&node.client]).unwrap().apply_idempotent("sum", "2", &cases[0].0).await;
    assert!(matches!(reused, Err(Error::KeyReused(_))), "{reused:?}");
}

#[test]
fn doctor_warns_before_keys_are_refused() {
    let node = node_with_counter();
    node.run(["machine", "create", "kv", "--module", "builtin:kv", "--timeout", "300"]).ok();
    for (machine, world, default) in [("kv", "stored", 16_u64 << 30), ("sum", "resident", 256 << 20)] {
        let shown = node.run(["machine", "show", machine, "--json"]).json();
        assert_eq!(shown["world"], world);
        assert_eq!(shown["settings"]["idempotency_bytes"]["value"], default);
    }
    node.run(["machine", "set", "sum", "idempotency_bytes=400"]).ok();
    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["command", "--machine", "sum"]]);
    let send = |key| run_as(&node, &ann, &["apply", "sum", "1", "--idempotency-key", key]);
    let findings = || run_as(&node, &root, &["doctor"]).text().to_owned();
    send("a").ok();
    assert!(!findings().contains("idempotency"));
    send("b").ok();
    assert!(findings().contains(r#""ann" in sum have 322 B of 400 B (`statehouse machine set"#));
    assert_eq!(send("c").ok(), "3");
    run_as(&node, &root, &["machine", "set", "sum", "idempotency_bytes=default"]).ok();
    assert!(!findings().contains("idempotency"));
    run_as(&node, &root, &["user", "limit", "ann", "--state-bytes", "500"]).ok();
    assert!(findings().contains("483 B of 500 B (`statehouse user limit"));
}
