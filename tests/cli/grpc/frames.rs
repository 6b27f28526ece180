//! HTTP/2 requests, and timings of them, that no Rust client produces at will, written frame by frame.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use statehouse::NodeConfig;
use statehouse::api::Server;
use statehouse::config::{EtcdListen, Limits, Listen};

use crate::harness::process::{Node, directory};

/// Time limit for each frame from the server.
const TIMEOUT: Duration = Duration::from_secs(60);

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes a header field as a literal that is not added to the table of headers.
fn field(name: &str, value: &str) -> Vec<u8> {
    let text = |text: &str| [&[u8::try_from(text.len()).expect("short")], text.as_bytes()].concat();
    [vec![0], text(name), text(value)].concat()
}

/// The headers that start a call.
fn call(stream: u32, path: &str, authority: &str) -> Vec<u8> {
    let fields = [
        field(":method", "POST"),
        field(":scheme", "http"),
        field(":path", path),
        field(":authority", authority),
        field("content-type", "application/grpc"),
        field("te", "trailers"),
    ];
    frame(HEADERS, END_HEADERS, stream, &fields.concat())
}

/// The only message of a call.
fn message(stream: u32, bytes: &[u8]) -> Vec<u8> {
    let length = (bytes.len() as u32).to_be_bytes();
    frame(DATA, END_STREAM, stream, &[&[0], &length[..], bytes].concat())
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

struct Connection(TcpStream);

impl Connection {
    fn open(address: &str) -> Connection {
        let mut stream = TcpStream::connect(address).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a time limit is possible");
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").expect("sent");
        stream.write_all(&frame(SETTINGS, 0, 0, b"")).expect("sent");
        Connection(stream)
    }

    fn send(&mut self, frames: &[Vec<u8>]) {
        self.0.write_all(&frames.concat()).expect("sent");
    }

    /// Reads a frame; `None` once the server has closed the connection.
    fn next(&mut self) -> Option<Frame> {
        let mut head = [0; 9];
        if self.0.read(&mut head[..1]).expect("a frame in time, and no reset") == 0 {
            return None;
        }
        self.0.read_exact(&mut head[1..]).expect("the whole header");
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.0.read_exact(&mut payload).expect("the whole frame");
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        Some(Frame { kind: head[3], flags: head[4], stream, payload })
    }

    /// Reads all frames of a server that stops, and answers its pings.
    fn rest(&mut self) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Some(next) = self.next() {
            if next.kind == PING {
                self.send(&[frame(PING, ACK, 0, &next.payload)]);
            }
            frames.push(next);
        }
        frames
    }

    /// Reads the response message of a call. Fails if the call ends without one, as a refused call does.
    fn answer(&mut self, stream: u32) -> Vec<u8> {
        loop {
            let Frame { kind, flags, stream: of, payload } = self.next().expect("the connection stays open");
            assert_ne!(kind, GOAWAY, "the server closes the connection: {}", payload.escape_ascii());
            if of == stream {
                assert_ne!(kind, RST_STREAM, "the server resets the call: {}", payload.escape_ascii());
                assert_eq!(flags & END_STREAM, 0, "the call ends without an answer");
                if kind == DATA {
                    return payload;
                }
            }
        }
    }
}

/// A read of the key `a`.
const RANGE: (&str, &[u8]) = ("/etcdserverpb.KV/Range", b"\x0a\x01a");

#[test]
fn calls_that_name_several_hosts_are_answered() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut connection = Connection::open(&node.etcd[0]);
    // What gRPC for C++ and Python, and etcd's Go client 3.5.0, send as the authority.
    let authorities = ["127.0.0.1:2379,127.0.0.2:2379", "#initially=[http://127.0.0.1:2379]", "a.b:1"];
    for (authority, stream) in authorities.iter().zip([1, 3, 5]) {
        connection.send(&[call(stream, RANGE.0, authority), message(stream, RANGE.1)]);
        assert!(connection.answer(stream).len() > 5, "{authority}");
    }
    let mut connection = Connection::open(&node.client);
    connection.send(&[call(1, "/statehouse.v1.Nodes/Status", authorities[0]), message(1, b"")]);
    assert!(connection.answer(1).len() > 5);
}

#[test]
fn many_calls_canceled_at_once_do_not_end_the_others_of_their_connection() {
    const CANCELED: u32 = 5_000;
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut connection = Connection::open(&node.etcd[0]);
    // A watch of the key `a`, which stays open.
    let watch = "/etcdserverpb.Watch/Watch";
    let create = b"\0\0\0\0\x05\x0a\x03\x0a\x01a";
    connection.send(&[call(1, watch, "a"), frame(DATA, 0, 1, create)]);
    connection.answer(1);
    let canceled = (1..=CANCELED).map(|number| {
        let stream = 2 * number + 1;
        [call(stream, RANGE.0, "a"), frame(RST_STREAM, 0, stream, &8u32.to_be_bytes())].concat()
    });
    connection.send(&canceled.collect::<Vec<_>>());
    let last = 2 * CANCELED + 3;
    connection.send(&[call(last, RANGE.0, "a"), message(last, RANGE.1)]);
    connection.answer(last);
    assert_eq!(node.run(["kv", "put", "a", "1"]).code, 0);
    assert!(connection.answer(1).len() > 5, "the watch received no event");
}

// One thread, so that the server accepts nothing before it is stopped.
#[tokio::test]
async fn a_server_that_stops_answers_connections_that_it_had_not_accepted() {
    let directory = directory();
    let config = NodeConfig { bootstrap: true, instances_max: 16, ..NodeConfig::new(directory.path(), "a") };
    let node = statehouse::Node::open(config).await.unwrap();
    let any = || "127.0.0.1:0".to_owned();
    let etcd = Some(EtcdListen { address: any(), machine: "kv".into() });
    let server = Server::bind(&Listen { client: any(), etcd, ..Listen::default() }).await.unwrap();
    let ports = [server.addresses().client, server.addresses().etcd.unwrap()];
    let clients = ports.repeat(10).into_iter().map(|address| {
        let mut connection = Connection::open(&address.to_string());
        connection.send(&[call(1, "/grpc.health.v1.Health/Check", "a"), message(1, b"")]);
        std::thread::spawn(move || (connection.rest(), TcpStream::connect(address)))
    });
    let clients = Vec::from_iter(clients);
    server.start(node.clone(), Limits::default()).unwrap().stop().await;
    for client in clients {
        let (frames, again) = client.join().unwrap();
        assert!(frames.iter().any(|frame| (frame.kind, frame.stream) == (HEADERS, 1)), "no response");
        assert_eq!(again.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }
    node.shutdown().await;
}

#[test]
fn a_node_that_stops_does_not_reset_a_client_that_still_writes() {
    let node = Node::temporary(&[]);
    let mut connection = Connection::open(&node.client);
    connection.send(&[call(1, "/statehouse.v1.Nodes/Status", "a"), message(1, b"")]);
    connection.answer(1);
    node.signal(rustix::process::Signal::TERM);
    assert!(connection.rest().iter().any(|frame| frame.kind == GOAWAY));
    // A reset would answer one write, and fail the next.
    for _ in 0..5 {
        connection.send(&[frame(WINDOW_UPDATE, 0, 0, &1u32.to_be_bytes())]);
        std::thread::sleep(Duration::from_millis(10));
    }
    // The node does not wait long for a client that never closes its end.
    assert_eq!(node.end().0, Some(0));
}
