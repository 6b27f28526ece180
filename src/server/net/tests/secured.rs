//! Connections between nodes with TLS.

use std::path::PathBuf;

use super::*;
use crate::net::TlsEnds;
use crate::net::socket::Socket;
use crate::net::stream::PeerStream;
use crate::tls::testing::Authority;
use crate::tls::{TlsClient, TlsFiles, TlsServer};

/// A node with a certificate from `authority` for the loopback address.
fn secured(node: NodeId, authority: &Authority) -> NetConfig {
    certified(node, authority.issue(&format!("node-{node}"), &["127.0.0.1"]), authority)
}

/// A node with this certificate, which trusts one authority.
fn certified(node: NodeId, (certificate, key): (PathBuf, PathBuf), trusted: &Authority) -> NetConfig {
    let authorities = vec![trusted.file.clone()];
    let tls = TlsFiles { certificate: Some(certificate), key: Some(key), authorities };
    NetConfig { tls: Some(tls), ..config(node) }
}

#[tokio::test]
async fn data_that_arrives_with_the_end_of_the_handshake_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let files = secured(ONE, &Authority::new(directory.path(), "nodes")).tls.unwrap();
    let ends = TlsEnds {
        client: TlsClient::for_peers(files.clone(), Vec::new()).unwrap(),
        server: TlsServer::for_peers(files, Vec::new()).unwrap(),
        is_optional: false,
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    // On one thread, the accepting end reads only after both writes.
    let connect = async {
        let stream = PeerStream::connect(&address, Some(&ends)).await.unwrap();
        stream.try_write(b"hello").unwrap();
        stream
    };
    let accept = async { PeerStream::accept(listener.accept().await.unwrap().0, Some(&ends)).await.unwrap() };
    let (_connected, accepted) = tokio::join!(connect, accept);
    let read = tokio::time::timeout(Duration::from_secs(10), Socket::new(accepted, 0).raw(5)).await;
    assert_eq!(read.unwrap().unwrap(), b"hello");
}

#[test]
fn messages_requests_and_files_travel_through_tls() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let nodes = Authority::new(directory.path(), "nodes");
        let [(_one, one_net), (two, two_net)] = pair(secured(ONE, &nodes), secured(TWO, &nodes)).await;
        connected(&one_net, TWO).await;
        connected(&two_net, ONE).await;
        // More than a socket takes at once, in both directions.
        one_net.send((0..30).map(|_| append(TWO, 20, 50_000)).collect());
        let received = two.wait_for_messages(30).await;
        let entries = received.iter().flat_map(|(.., message)| entries_of(message));
        assert_eq!(entries.map(|entry| entry.data.len()).sum::<usize>(), 30_000_000);
        for _ in 0..50 {
            let answer = one_net.ask(TWO, "large".into(), DEADLINE).await.unwrap();
            assert_eq!(answer.len(), 200_000);
        }
        let file = Bytes::from((0..5_000_000_u32).map(|at| (at % 251) as u8).collect::<Vec<u8>>());
        *two.file.lock() = Some(file.clone());
        let name = FileId::Snapshot { group: GroupId(1), index: Index(1) };
        let mut download = one_net.fetch(TWO, name, 0).await.unwrap();
        let mut fetched = Vec::new();
        while let Some(piece) = download.next().await.unwrap() {
            fetched.extend_from_slice(&piece);
        }
        assert!(fetched == file, "{} bytes", fetched.len());
    });
}

#[test]
fn only_nodes_with_a_certificate_of_the_cluster_connect() {
    run(async {
        let directory = tempfile::tempdir().unwrap();
        let [nodes, others] = ["nodes", "others"].map(|name| Authority::new(directory.path(), name));
        let (host, member) = start(secured(ONE, &nodes)).await;
        let reach = |config| {
            let address = member.advertised().to_owned();
            async move { start(config).await.1.check_reachable(ONE, &address).await }
        };
        reach(secured(TWO, &nodes)).await.unwrap();
        let admitted = host.seen.lock().ages.len();
        for (config, words) in [
            (config(TWO), "this one does not: give this one --join"),
            (secured(TWO, &others), "not trusted here"),
        ] {
            let why = reach(config).await.unwrap_err().to_string();
            assert!(why.contains(words), "{why}");
        }
        // It trusts the member, but the member does not trust it.
        let foreign = certified(TWO, others.issue("foreign", &["127.0.0.1"]), &nodes);
        let why = reach(foreign).await.unwrap_err().to_string();
        assert!(why.contains("rejects this side's certificate"), "{why}");
        assert_eq!(host.seen.lock().ages.len(), admitted, "a stranger was looked at");
        // The connecting node checks the name of the other one.
        let (_, named) = start(certified(TWO, nodes.issue("else", &["else.example.com"]), &nodes)).await;
        let (_, asking) = start(secured(ONE, &nodes)).await;
        let why = asking.check_reachable(TWO, named.advertised()).await.unwrap_err().to_string();
        assert!(why.contains("not for 127.0.0.1, but for else.example.com"), "{why}");
        // A node with TLS and one without.
        let (_, plain) = start(config(TWO)).await;
        let why = asking.check_reachable(TWO, plain.advertised()).await.unwrap_err().to_string();
        assert!(why.contains("does it use TLS for nodes"), "{why}");
    });
}
