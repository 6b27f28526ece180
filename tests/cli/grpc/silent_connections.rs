//! Connections on which one side stops before the first request.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use crate::harness::cluster::{ports, serve};
use crate::harness::process::{Node, directory};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The header of a record of TLS, without its content.
const HALF_HANDSHAKE: &[u8] = b"\x16\x03\x01\x02\x00";

fn connect(address: &str, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(180))).unwrap();
    stream.write_all(bytes).unwrap();
    stream
}

#[test]
fn every_port_closes_a_connection_that_stops_early_but_not_one_between_requests() {
    let directory = directory();
    let nodes = ["plain", "secure"].map(|name| {
        let ports = [ports()];
        if name == "secure" {
            crate::harness::process::found_closed(&directory.path().join("secure/n0"));
        }
        let mut command = serve(&directory.path().join(name), 0, &ports);
        command.args(["--http", "127.0.0.1:0", "--etcd", "127.0.0.1:0"]);
        (Node::start(&mut command), ports[0].peer.to_string())
    });
    let mut used = connect(&nodes[0].0.http, b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n");
    let plain: &[&[u8]] = &[b"", b"P", &PREFACE[..18], PREFACE, b"GET / HTTP/1.1\r\n"];
    let secure: &[&[u8]] = &[b"", HALF_HANDSHAKE];
    let mut silent = Vec::new();
    for ((node, peer), openings) in nodes.iter().zip([plain, secure]) {
        for (port, address) in
            [("gRPC", &node.client), ("HTTP", &node.http), ("etcd", &node.etcd[0]), ("peer", peer)]
        {
            let address = address.trim_start_matches("https://");
            silent.extend(openings.iter().map(|bytes| (port, bytes, connect(address, bytes))));
        }
    }
    for (port, bytes, mut stream) in silent {
        let ended = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert!(
            matches!(ended, Ok(_) | Err(ErrorKind::ConnectionReset)),
            "{port} after {bytes:?}: {ended:?}"
        );
    }
    used.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").unwrap();
    let responses = std::io::read_to_string(used).unwrap();
    assert_eq!(responses.matches("200 OK").count(), 2, "{responses}");
}

#[test]
fn a_write_of_the_command_line_passes_over_a_frozen_first_endpoint() {
    // The system accepts connections for it, as for a frozen process.
    let (frozen, node) = (TcpListener::bind("127.0.0.1:0").unwrap(), Node::temporary(&[]).with_kv());
    let endpoints = format!("{},{}", frozen.local_addr().unwrap(), node.client);
    node.run(["kv", "put", "k", "v", "--endpoints", &endpoints]).ok();
    assert_eq!(node.run(["kv", "get", "k"]).ok(), "v");
}
