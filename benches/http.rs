//! Compares the rate of the HTTP API with that of the Rust client: 100 clients send the typed bank's
//! `transfer` to one node with a synced disk.
//!
//! Each HTTP client keeps a connection of its own; ten gRPC clients share one, as in the other benches. The
//! node is a separate process, and shares this computer with the clients. `cargo bench --profile release
//! --bench http -- [SECONDS] [PAIRS]`: the time for each run, 5 seconds by default, and the number of pairs
//! of runs, 7 by default. `STATEHOUSE_PROGRAM` names another build to measure.

#[path = "process/mod.rs"]
mod process;

use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use bytes::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use process::{Node, apply};
use statehouse::client::Client;
use tokio::net::TcpStream;

const CLIENTS: usize = 100;
const GRPC_CONNECTIONS: usize = 10;
const BANK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/bank/bank.component.wasm");

/// One client, with the transfer that it repeats.
enum Sender {
    Grpc { client: Client, command: Bytes },
    Http { connection: SendRequest<Body>, arguments: Bytes, authorization: Option<String> },
}

impl Sender {
    async fn send(&mut self) {
        match self {
            Sender::Grpc { client, command } => apply(client, "bank", command.clone()).await,
            Sender::Http { connection, arguments, authorization } => {
                let mut request = Request::post("/v1/machines/bank/transfer")
                    .header(header::HOST, "localhost")
                    .header(header::CONTENT_TYPE, "application/json");
                if let Some(authorization) = authorization {
                    request = request.header(header::AUTHORIZATION, &**authorization);
                }
                let request = request.body(arguments.clone().into()).expect("a request");
                connection.ready().await.expect("the connection is kept");
                let (head, body) = connection.send_request(request).await.expect("a response").into_parts();
                let answer = to_bytes(Body::new(body), usize::MAX).await.expect("a body");
                assert_eq!(head.status, StatusCode::OK, "{answer:?}");
            }
        }
    }
}

fn arguments(client: usize) -> String {
    format!(r#"{{"source":"account-{client}","target":"account-{}","amount":"1"}}"#, (client + 1) % CLIENTS)
}

fn grpc_senders(node: &Node) -> Vec<Sender> {
    let connections: Vec<Client> = (0..GRPC_CONNECTIONS).map(|_| node.client()).collect();
    let sender = |number: usize| Sender::Grpc {
        client: connections[number % connections.len()].clone(),
        command: format!(r#"{{"transfer":{}}}"#, arguments(number)).into(),
    };
    (0..CLIENTS).map(sender).collect()
}

async fn http_senders(node: &Node) -> Vec<Sender> {
    let mut senders = Vec::new();
    for number in 0..CLIENTS {
        let stream = TcpStream::connect(node.http()).await.expect("the HTTP port");
        stream.set_nodelay(true).expect("a socket");
        let (connection, driver) = handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
        tokio::spawn(driver);
        let authorization = node.token.as_ref().map(|token| format!("Bearer {token}"));
        senders.push(Sender::Http { connection, arguments: arguments(number).into(), authorization });
    }
    senders
}

/// The result of one run.
struct Run {
    a_second: f64,
    /// The node's processor time for each call.
    cpu_us: f64,
}

async fn run(node: &Node, senders: Vec<Sender>, time: Duration) -> Run {
    let (begun, cpu_before_us) = (Instant::now(), node.cpu_us());
    let repeat = |mut sender: Sender| {
        tokio::spawn(async move {
            let mut calls = 0_u32;
            while begun.elapsed() < time {
                sender.send().await;
                calls += 1;
            }
            f64::from(calls)
        })
    };
    let counts = futures_util::future::try_join_all(senders.into_iter().map(repeat)).await;
    let calls: f64 = counts.expect("no client panics").iter().sum();
    let cpu_us = (node.cpu_us() - cpu_before_us) as f64 / calls;
    Run { a_second: calls / begun.elapsed().as_secs_f64(), cpu_us }
}

async fn create_bank(node: &Node) {
    node.run(&["machine", "create", "bank", "--module", BANK]);
    let client = node.client();
    for number in 0..CLIENTS {
        let deposit = format!(r#"{{"deposit":{{"account":"account-{number}","amount":"1000000000"}}}}"#);
        apply(&client, "bank", deposit).await;
    }
}

/// Prints the median and the range.
fn report(label: &str, decimals: usize, values: impl Iterator<Item = f64>) {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    let median = f64::midpoint(values[last / 2], values[last.div_ceil(2)]);
    println!("{label:<28} {median:>9.decimals$}   ({:.decimals$} to {:.decimals$})", values[0], values[last]);
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    assert!(std::env::var_os("STATEHOUSE_TLS").is_none(), "this bench has no TLS: unset STATEHOUSE_TLS");
    let words = std::env::args().skip(1).filter(|word| word != "--bench");
    let mut numbers = words.map(|word| word.parse::<u64>().ok().filter(|number| *number > 0));
    let mut number = |default| numbers.next().unwrap_or(Some(default)).expect("usage: [SECONDS] [PAIRS]");
    let (time, count) = (Duration::from_secs(number(5)), number(7));
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Node::start(directory.path());
    create_bank(&node).await;
    // A node preallocates the files of its log in its first seconds.
    run(&node, grpc_senders(&node), time).await;
    let mut pairs = Vec::new();
    for pair in 0..count {
        let grpc = async || run(&node, grpc_senders(&node), time).await;
        let http = async || run(&node, http_senders(&node).await, time).await;
        // Each goes first in turn, so that a growing history favors neither.
        let (grpc, http) = if pair % 2 == 0 {
            (grpc().await, http().await)
        } else {
            let http = http().await;
            (grpc().await, http)
        };
        println!("pair {}: gRPC {:.0}/s, HTTP {:.0}/s", pair + 1, grpc.a_second, http.a_second);
        pairs.push((grpc, http));
    }
    report("gRPC, calls a second", 0, pairs.iter().map(|(grpc, _)| grpc.a_second));
    report("HTTP, calls a second", 0, pairs.iter().map(|(_, http)| http.a_second));
    report("gRPC, node's CPU us a call", 1, pairs.iter().map(|(grpc, _)| grpc.cpu_us));
    report("HTTP, node's CPU us a call", 1, pairs.iter().map(|(_, http)| http.cpu_us));
    report("HTTP's rate over gRPC's", 2, pairs.iter().map(|(grpc, http)| http.a_second / grpc.a_second));
}
