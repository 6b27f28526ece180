//! What web pages and clients without a user cannot do to a node.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Instant;

use tonic::Code;

use super::provider::{Shop, send_as};
use super::{TIMEOUT, call, channel, enable, run_as};
use crate::harness::process::{Node, directory, run_with};

const PUT: &str = r#"{"key":"YQ==","value":"MQ=="}"#;

/// Sends a request with curl, and returns the head and the body of the response.
fn curl(address: &str, path: &str, options: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-si", "--noproxy", "*", "--max-time", "60", &format!("http://{address}{path}")]);
    run_with(curl.args(options), b"").ok().to_owned()
}

#[test]
fn the_gateway_refuses_foreign_origins_and_hosts() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let post = |path: &str, header: &str| curl(&node.etcd[0], path, &["-d", PUT, "-H", header]);
    for (path, header, remedy) in [
        ("/v3/kv/put", "origin: https://other.example", "--etcd-origins"),
        ("/v3/kv/put", "origin: null", "--etcd-origins"),
        ("/v3/kv/put", "host: other.example:2379", "--insecure"),
        ("/v3/kv/put", "x-forwarded-for: 192.0.2.7", "through a proxy"),
        // A page can also send the bytes of a gRPC message, with another content type.
        ("/etcdserverpb.KV/Put", "origin: https://other.example", "--etcd-origins"),
    ] {
        let response = post(path, header);
        assert!(response.starts_with("HTTP/1.1 403") && response.contains(remedy), "{response}");
        assert!(!response.contains("access-control"), "{response}");
    }
    let options = ["--http2-prior-knowledge", "-d", "", "-H", "origin: https://other.example"];
    let response = curl(&node.client, "/statehouse.v1.Commands/Apply", &options);
    assert!(response.starts_with("HTTP/2 403"), "{response}");
    node.run(["kv", "get", "a"]).failed(1, &[]);

    for header in ["host: localhost:2379", "x: y"] {
        let response = post("/v3/kv/put", header);
        assert!(response.starts_with("HTTP/1.1 200") && !response.contains("access-control"), "{response}");
    }
    let probe = curl(&node.etcd[0], "/health", &["-H", "host: balancer.example"]);
    assert!(probe.starts_with("HTTP/1.1 200"), "{probe}");
}

#[test]
fn the_gateway_serves_configured_origins_and_hosts() {
    let directory = directory();
    let sites = ["--etcd-origins", "https://App.example/", "--hosts", "etcd.example"];
    let listen = ["--etcd", "127.0.0.1:0", "--etcd-advertise", "http://a.localdomain:2379"];
    let node = Node::serve(directory.path(), &[&sites[..], &listen, &["--insecure"]].concat());
    let send = |options: &[&str]| curl(&node.etcd[0], "/v3/kv/put", options);
    for request in [["-d", PUT], ["-X", "OPTIONS"]] {
        let response = send(&[request, ["-H", "origin: https://app.example"]].concat());
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        assert!(response.contains("access-control-allow-origin: https://app.example\r\n"), "{response}");
        assert!(send(&[request, ["-H", "origin: http://app.example"]].concat()).starts_with("HTTP/1.1 403"));
    }
    for host in ["host: etcd.example:2379", "host: a.localdomain:2379", "host: etcd.default.svc:2379"] {
        assert!(send(&["-d", PUT, "-H", host]).starts_with("HTTP/1.1 200"), "{host}");
    }
    assert!(send(&["-d", PUT, "-H", "host: other.example"]).contains("--hosts"));
}

#[tokio::test]
async fn strangers_cannot_fill_the_audit_log() {
    let node = Node::audited(&["--etcd", "127.0.0.1:0"]);
    let root = enable(&node);
    run_as(&node, &root, &["user", "add", "former", "--no-password"]).ok();
    let former = run_as(&node, &root, &["token", "create", "former"]).ok().to_owned();
    run_as(&node, &root, &["user", "remove", "former"]).ok();
    let (client, etcd) = (channel(&node.client).await, channel(&node.etcd[0]).await);
    let lines = || node.audit_log().lines().count();
    let (before, began) = (lines(), Instant::now());
    for _ in 0..100 {
        for (channel, path) in
            [(&client, "/statehouse.v1.Users/Login"), (&etcd, "/etcdserverpb.Auth/Authenticate")]
        {
            // A number in place of the user's name.
            let mut grpc = tonic::client::Grpc::new(channel.clone());
            grpc.ready().await.unwrap();
            let codec = tonic_prost::ProstCodec::<u64, ()>::default();
            grpc.unary(tonic::Request::new(7), path.parse().unwrap(), codec).await.unwrap_err();
        }
        let refused = call(&client, "/statehouse.v1.Commands/Apply", Some(&former)).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated);
    }
    let (written, allowed) = (lines() - before, 10 * (began.elapsed().as_secs() as usize + 2));
    assert!((1..=allowed).contains(&written), "{written} lines, of at most {allowed}");
    run_as(&node, &root, &["role", "add", "noted"]).ok();
    assert!(node.audit_log().contains("noted"));
}

#[test]
fn idle_connections_do_not_block_health_checks() {
    let node = Node::configured("[limits]\nhttp_connections_max = 100\n", &[]);
    let mut idle: Vec<TcpStream> = (0..150).map(|_| TcpStream::connect(&node.http).unwrap()).collect();
    for unfinished in &mut idle[100..] {
        unfinished.write_all(b"GET /healthz HTTP/1.1\r\n").unwrap();
    }
    assert_eq!(node.page("/healthz").0, 200);
    idle[0].set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0, "the oldest connection is closed");
}

#[test]
fn a_stranger_gets_no_advice_to_create_a_missing_machine() {
    let shop = Shop::on(Node::temporary(&["--public", "127.0.0.1:0"]));
    for (role, token) in [("visitor", String::new()), ("customer", shop.provider.token(1, "ann"))] {
        shop.run(&format!("role grant {role} call --machine later --function *")).ok();
        for request in ["GET /v1/machines/later/list", "POST /v1/machines/later/add"] {
            let problem = send_as(&shop.node.public, &token, request, &[], "").problem(404, "NOT_FOUND", &[]);
            assert_eq!(problem["detail"], r#"no machine is called "later""#);
        }
    }
    shop.run("call later list").failed(1, &["machine create"]);
}
