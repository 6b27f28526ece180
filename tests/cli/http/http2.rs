//! HTTP/2 on the HTTP port: its negotiation in TLS, and many streams on one connection.

use std::process::Command;
use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;

use super::{BANK, DEPOSIT, with_bank};
use crate::authorities::Authority;
use crate::harness::process::{Node, component, directory, run_with};

#[test]
fn tls_offers_http2_with_the_checks_and_limits_of_http1() {
    let directory = directory();
    let authority = Authority::new(directory.path(), "nodes");
    let (cert, key) = authority.issue("node", &["127.0.0.1"]);
    let [ca, cert, key] = [&authority.file, &cert, &key].map(|path| path.to_str().unwrap());
    let node = Node::temporary(&["--cert", cert, "--key", key]);
    node.run(["machine", "create", "bank", "--module", &component("bank"), "--ca", ca]).ok();
    let (own, long) = (format!("origin: https://{}", node.http), format!("cookie: {}", "x".repeat(30_000)));
    for (option, version) in [("--http2", "2"), ("--http1.1", "1.1")] {
        for (header, status) in [
            (own.as_str(), 200),
            (long.as_str(), 200),
            ("origin: https://127.0.0.1", 403),
            ("host: other.example", 403),
        ] {
            let mut curl = Command::new("curl");
            curl.args(["--silent", "--noproxy", "*", "--max-time", "50", "--cacert", ca, option]);
            curl.args(["--output", "/dev/null", "--write-out", "%{http_version} %{http_code}"]);
            curl.args([
                "--header",
                header,
                "--json",
                DEPOSIT,
                &format!("https://{}{BANK}/deposit", node.http),
            ]);
            assert_eq!(run_with(&mut curl, b"").ok(), format!("{version} {status}"), "{header:.40}");
        }
    }
}

#[tokio::test]
async fn twenty_streams_and_a_command_share_a_connection_and_count_against_the_limit() {
    let node = with_bank("http_connections_max = 40");
    let socket = tokio::net::TcpStream::connect(&node.http).await.unwrap();
    let (client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let send = async |method: &str, path: &str, body: &'static str| {
        let request = Request::builder().method(method).uri(format!("http://{}{BANK}/{path}", node.http));
        let request = request.header("accept", "text/event-stream").body(()).unwrap();
        let mut client = client.clone().ready().await.unwrap();
        let (response, mut sender) = client.send_request(request, body.is_empty()).unwrap();
        if !body.is_empty() {
            sender.send_data(Bytes::from(body), true).unwrap();
        }
        response.await.unwrap()
    };
    let steps = async {
        let mut streams = Vec::new();
        for _ in 0..20 {
            streams.push(send("GET", "balance?account=A", "").await.into_body());
        }
        assert_eq!(send("GET", "balance?account=A", "").await.status(), 503);
        assert_eq!(send("POST", "deposit", DEPOSIT).await.status(), 200);
        for mut stream in streams {
            while !str::from_utf8(&stream.data().await.unwrap().unwrap()).unwrap().contains("data: \"10\"") {}
        }
        // Cancelled streams free their places, while the connection stays.
        while send("GET", "balance?account=A", "").await.status() != 200 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), steps).await.unwrap();
}
