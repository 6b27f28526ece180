//! Generates load over the network: puts of 256 bytes and point reads of the kv machine, as single calls and
//! on a stream, sent to the first of some nodes.

use std::time::{Duration, Instant};

use bytes::Bytes;
use statehouse::client::Client;
use statehouse::kv::Call;
use statehouse::kv::messages::{PutRequest, RangeRequest};
use statehouse::machine::outcome::Outcome;
use statehouse::messages::Consistency;

use crate::process::{Node, cpu_us};

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
/// Time for puts before the first row: a node preallocates the files of its log in its first seconds.
const WARM_UP: Duration = Duration::from_secs(3);
/// The number of clients that share a connection.
const CLIENTS_PER_CONNECTION: usize = 10;

fn key(number: u64) -> Vec<u8> {
    format!("key{:05}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % KEYS).into_bytes()
}

fn put(number: u64) -> Bytes {
    PutRequest { key: key(number), value: vec![b'v'; VALUE_BYTES], ..Default::default() }.to_envelope().into()
}

fn get(number: u64) -> Bytes {
    RangeRequest { key: key(number), ..Default::default() }.to_envelope().into()
}

/// Whether a run writes or reads.
#[derive(Clone, Copy)]
pub enum Kind {
    Put,
    Get,
}

pub async fn one(client: &Client, kind: Kind, number: u64) {
    let outcome = match kind {
        Kind::Put => client.apply("kv", put(number)).await.expect("applied").outcome,
        Kind::Get => {
            client.query("kv", get(number), Consistency::Linearizable).await.expect("answered").outcome.into()
        }
    };
    assert!(matches!(outcome, Outcome::Ok(_)), "{outcome:?}");
}

/// Runs `clients` clients, each with one request at a time. Returns the latency of each request, in
/// microseconds.
pub async fn unary(nodes: &[Node], kind: Kind, clients: usize, time: Duration) -> Vec<u32> {
    let connections: Vec<Client> =
        (0..clients.div_ceil(CLIENTS_PER_CONNECTION)).map(|_| nodes[0].client()).collect();
    // Clients keep their connections, so the handshakes are not timed.
    for client in &connections {
        one(client, kind, 0).await;
    }

    let end = Instant::now() + time;
    let tasks: Vec<_> = (0..clients)
        .map(|number| {
            let client = connections[number % connections.len()].clone();
            tokio::spawn(async move {
                let (mut took, mut at) = (Vec::new(), number as u64 * 7_919);
                while Instant::now() < end {
                    let begun = Instant::now();
                    one(&client, kind, at).await;
                    took.push(begun.elapsed().as_micros() as u32);
                    at += 1;
                }
                took
            })
        })
        .collect();
    futures_util::future::try_join_all(tasks).await.expect("a client does not panic").concat()
}

/// Keeps `under_way` requests in flight on one stream. Returns the latency of each, in microseconds.
pub async fn stream(nodes: &[Node], kind: Kind, under_way: usize, time: Duration) -> Vec<u32> {
    let client = nodes[0].client();
    one(&client, kind, 0).await;

    let mut began = vec![Instant::now(); under_way];
    let mut took = Vec::new();
    let end = Instant::now() + time;
    let mut at = 0;
    macro_rules! drive {
        ($sender:ident, $answers:ident, $send:expr) => {{
            let send = $send;
            for slot in 0..under_way {
                began[slot] = Instant::now();
                send(slot as u64, at).await;
                at += 1;
            }
            while let Some((slot, result)) = $answers.next().await.expect("the stream continues") {
                assert!(matches!(Outcome::from(result.expect("done").outcome), Outcome::Ok(_)));
                took.push(began[slot as usize].elapsed().as_micros() as u32);
                if Instant::now() >= end {
                    break;
                }
                began[slot as usize] = Instant::now();
                send(slot, at).await;
                at += 1;
            }
        }};
    }
    match kind {
        Kind::Put => {
            let (sender, mut answers) = client.apply_stream().await.expect("a stream");
            drive!(sender, answers, async |id, at| sender.send(id, "kv", put(at)).await.expect("sent"));
        }
        Kind::Get => {
            let (sender, mut answers) = client.query_stream().await.expect("a stream");
            drive!(sender, answers, async |id, at| {
                let fresh = Consistency::Linearizable;
                sender.send(id, "kv", get(at), fresh).await.expect("sent");
            });
        }
    }
    took
}

/// Prints one row of the table.
pub fn report(label: &str, nodes: &[Node], cpu_before_us: u64, time: Duration, mut took_us: Vec<u32>) {
    took_us.sort_unstable();
    let count = took_us.len();
    let at = |share: f64| f64::from(took_us[(share * (count - 1) as f64) as usize]) / 1_000.0;
    let cpu_us = (cpu_us(nodes) - cpu_before_us) as f64 / count as f64;
    println!(
        "{label:<34} {:>9.0}/s   p50 {:>7.2} ms   p99 {:>7.2} ms   servers' CPU {cpu_us:>5.1} us each",
        count as f64 / time.as_secs_f64(),
        at(0.5),
        at(0.99),
    );
}

/// Reads `[SECONDS] [WORDS]` from the command line.
pub fn arguments() -> (Duration, Option<String>) {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    let seconds = arguments.iter().find_map(|argument| argument.parse().ok()).unwrap_or(5);
    let words = arguments.into_iter().find(|argument| argument.parse::<u64>().is_err());
    (Duration::from_secs(seconds), words)
}

/// Puts for [`WARM_UP`], without measuring.
pub async fn warm_up(nodes: &[Node]) {
    let (client, begun) = (nodes[0].client(), Instant::now());
    for number in 0.. {
        one(&client, Kind::Put, number).await;
        if begun.elapsed() >= WARM_UP {
            break;
        }
    }
}

/// Measures and prints the rows that contain the words: each kind of request, with each number of clients and
/// with each number of requests in flight on one stream.
pub async fn lines(
    nodes: &[Node],
    clients: &[usize],
    under_way: &[usize],
    (time, words): (Duration, Option<&str>),
) {
    let wanted = |line: &str| words.is_none_or(|words| line.contains(words));
    for (kind, name) in [(Kind::Put, "put"), (Kind::Get, "linearizable read")] {
        for &clients in clients {
            let line = format!("{name}, calls of {clients} clients");
            if wanted(&line) {
                let before = cpu_us(nodes);
                let took = unary(nodes, kind, clients, time).await;
                report(&line, nodes, before, time, took);
            }
        }
        for &under_way in under_way {
            let line = format!("{name}, stream, {under_way} under way");
            if wanted(&line) {
                let before = cpu_us(nodes);
                let took = stream(nodes, kind, under_way, time).await;
                report(&line, nodes, before, time, took);
            }
        }
    }
}
