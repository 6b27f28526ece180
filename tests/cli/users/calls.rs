//! The right `call`: what it allows, and that no method or route gives its holders anything else.

use prost_reflect::DescriptorPool;
use serde_json::json;
use statehouse::{Client, Consistency, Error, KeySpan, WatchSpec};
use tonic::Code;

use super::provider::{Shop, ask, send_as};
use super::{OPEN, TIMEOUT, call, run_as};
use crate::harness::process::{Node, channel};

/// Methods that answer a request without a machine, or put their errors into their answers.
const CHECKED_SINGLY: [&str; 5] = [
    "/statehouse.v1.Commands/ApplyStream",
    "/statehouse.v1.Commands/QueryStream",
    "/statehouse.v1.Leases/KeepAlive",
    "/statehouse.v1.Nodes/Status",
    "/statehouse.v1.Watches/Watch",
];

/// The token of a user of the cluster who has the role of end users.
fn clerk(shop: &Shop) -> String {
    shop.run("user add clerk --role customer --no-password").ok();
    shop.run("token create clerk").ok().to_owned()
}

/// Sends every method of both gRPC ports, also through the console. Returns those that were not refused.
async fn answered_methods(node: &Node, token: &str) -> Vec<String> {
    let (mut answered, mut in_console) = (Vec::new(), 0);
    for (address, descriptors) in [
        (&node.client, statehouse::proto::DESCRIPTORS),
        (&node.client, tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET),
        (&node.etcd[0], statehouse::proto::etcd::DESCRIPTORS),
    ] {
        let (channel, pool) = (channel(address).await, DescriptorPool::decode(descriptors).unwrap());
        for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
            let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
            if OPEN.contains(&&*path) || CHECKED_SINGLY.contains(&&*path) {
                continue;
            }
            let called = call(&channel, &path, Some(token).filter(|token| !token.is_empty()));
            match tokio::time::timeout(TIMEOUT, called).await.unwrap() {
                Err(status) if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) => {}
                Err(status) if status.message() == "etcdserver: user name is empty" => {}
                other => answered.push(format!("{path}: {other:?}")),
            }
            let route = format!("POST /console/api/{}/{}", method.parent_service().name(), method.name());
            match send_as(&node.http, token, &route, &["statehouse-console: 1"], "{}").status {
                401 | 403 => in_console += 1,
                404 => {}
                status => answered.push(format!("{route}: {status}")),
            }
        }
    }
    assert!(in_console > 20, "only {in_console} methods of the console were found");
    answered
}

/// Checks the methods that holders of `call` reach, with requests about their machine.
async fn check_grpc(node: &Node, token: &str, lease: u64) {
    let client = Client::new([&node.client]).unwrap();
    let client = if token.is_empty() { client } else { client.with_token(token).unwrap() };
    let status = client.status().await.unwrap();
    assert!(status.name.is_empty() && status.version.is_empty() && status.modules == 0, "{status:?}");
    let (queries, mut answers) = client.query_stream().await.unwrap();
    queries.send(1, "app", r#"{"notes":{}}"#, Consistency::Linearizable).await.unwrap();
    let mut errors = vec![
        answers.next().await.unwrap().unwrap().1.err(),
        client.watch("app", WatchSpec::of(KeySpan::all())).await.err(),
        client.close_session("app", lease).await.err(),
        client.modules().await.err(),
        client.members().await.err(),
        client.machine("app").await.err(),
        client.interface("kv").await.err(),
        client.query("app", r#"{"$describe":{}}"#, Consistency::Linearizable).await.err(),
    ];
    for command in
        ["bytes", r#"{"refuse":{}}"#, r#"{"sign-in":{},"refuse":{}}"#, r#"{"sign-in":{}}{"refuse":{}}"#]
    {
        errors.push(client.apply("app", command).await.err());
    }
    assert!(
        errors.iter().all(|why| matches!(why, Some(Error::Denied(_) | Error::Unauthenticated(_)))),
        "{errors:#?}"
    );
    for command in [r#"{"whoami":{}}"#, r#"{"sign-in":{"more":1}}"#] {
        assert!(matches!(client.apply("app", command).await, Err(Error::Invalid(_))), "{command}");
    }
    let applied = client.apply("app", r#" { "sign\u002din" : { } } "#).await.unwrap();
    assert!(matches!(applied.outcome, statehouse::Outcome::Ok(_)), "{applied:?}");
}

fn check_routes(node: &Node, token: &str, lease: u64) {
    let refusal = if token.is_empty() { 401 } else { 403 };
    for (request, body) in [
        ("POST refuse", ""),
        ("GET notes", ""),
        ("POST -/apply", r#"{"sign-in":{}}"#),
        ("POST -/query", r#"{"whoami":{}}"#),
        ("GET -/events", ""),
        ("POST -/leases", r#"{"ttl-ms":10000}"#),
        (format!("DELETE -/leases/{lease}").as_str(), ""),
    ] {
        assert_eq!(ask(node, token, request, body).status, refusal, "{request}");
    }
    for request in [format!("POST -/leases/{lease}/renew"), format!("DELETE -/sessions/{lease}")] {
        assert_eq!(ask(node, token, &request, "").status, 403, "{request}");
    }
    for request in ["GET /metrics", "GET /v1/machines/kv/openapi.json", "GET /v1/machines/absent/whoami"] {
        assert_eq!(send_as(&node.http, token, request, &[], "").status, refusal, "{request}");
    }
    let live = send_as(&node.http, token, "GET /v1/machines/app/notes", &["accept: text/event-stream"], "");
    assert_eq!(live.status, refusal);
    for path in ["kv/range", "cluster/member/list", "maintenance/status"] {
        let body = if path == "kv/range" { r#"{"key":"YQ=="}"# } else { "{}" };
        let reply = send_as(&node.etcd[0], token, &format!("POST /v3/{path}"), &[], body);
        let cause = if token.is_empty() { "user name is empty" } else { "permission denied" };
        assert!(reply.text().contains(cause), "{path}: {}", reply.text());
    }
    for request in ["GET whoami", "GET -/interface", "GET openapi.json"] {
        ask(node, token, request, "").ok();
    }
}

#[tokio::test]
async fn no_method_or_route_gives_more_than_the_granted_functions() {
    let shop = Shop::on(Node::temporary(&["--etcd", "127.0.0.1:0"]).with_kv());
    let (node, ann) = (&shop.node, shop.provider.token(1, "ann"));
    let granted = ask(node, &shop.root, "POST -/leases", r#"{"ttl-ms":3600000}"#).json();
    let lease = granted["id"].as_str().unwrap().parse().unwrap();
    for token in [ann.as_str(), ""] {
        assert_eq!(answered_methods(node, token).await, [""; 0]);
    }
    for token in [ann, String::new(), clerk(&shop)] {
        check_grpc(node, &token, lease).await;
        check_routes(node, &token, lease);
    }
}

#[test]
fn callers_have_their_own_data_and_sessions_and_see_no_stacks() {
    let shop = Shop::on(Node::temporary(&[]));
    let (node, bob) = (&shop.node, shop.provider.token(1, "bob"));
    for token in [shop.provider.token(1, "ann"), clerk(&shop)] {
        run_as(node, &token, &["call", "app", "note", "mine"]).ok();
        run_as(node, &token, &["call", "app", "note", "mine", "--idempotency-key", "1"]).ok();
        assert_eq!(ask(node, &token, "GET my-note", "").json(), "mine");
        assert_eq!(ask(node, &bob, "GET my-note", "").json(), json!(null));

        let opened = ask(node, &token, "POST -/sessions", r#"{"ttl-ms":600000}"#).json();
        let id = opened["id"].as_str().unwrap();
        let (renew, close) = (format!("POST -/leases/{id}/renew"), format!("DELETE -/sessions/{id}"));
        let statuses = |token: &str| [&renew, &close].map(|request| ask(node, token, request, "").status);
        assert_eq!([statuses(&bob), statuses(""), statuses(&token)], [[403, 403], [403, 403], [200, 204]]);
        assert_eq!(statuses(&token), [404, 404]);

        for function in ["crash", "crash-query"] {
            let shown = |token: &str| {
                let reply = ask(node, token, &format!("POST {function}"), "");
                reply.problem(500, "GUEST_FAILED", &[]);
                let texts = [reply.text().to_owned(), run_as(node, token, &["call", "app", function]).stderr];
                texts.map(|text| text.contains("on purpose") || text.contains("wasm"))
            };
            assert_eq!([shown(&shop.root), shown(&token)], [[true; 2], [false; 2]], "{function}");
        }
    }
    ask(node, "", "POST -/sessions", r#"{"ttl-ms":10000}"#).problem(
        403,
        "PERMISSION_DENIED",
        &["idempotency key"],
    );
    assert!(node.run(["call", "app", "sign-in"]).ok().contains("visitor"));
    shop.run("role revoke customer call --machine app --function my-note").ok();
    ask(node, &bob, "GET my-note", "").problem(403, "PERMISSION_DENIED", &["shop:bob", "my-note"]);
    shop.run("role grant customer call --machine a* --function *").ok();
    assert_eq!(ask(node, &bob, "GET notes", "").json(), 2);
    run_as(node, &bob, &["query", "app", r#"{"$tables":{}}"#]).failed(1, &["unknown function"]);
}
