//! Measures rehearsals and upgrades of a large machine on three nodes with synced disks, with the guest
//! `tariff`. Each row has 1,000 random characters.
//!
//! Four clients send 1,000 commands a second for random rows. Each round has three periods:
//! - nothing else happens;
//! - a module that the nodes have not compiled yet is rehearsed with `--follow`;
//! - the machine is upgraded to that module, and keeps its former state.
//!
//! At the end, the state is rolled back.
//!
//! `cargo bench --profile release --bench upgrades -- [ROWS] [SECONDS] [ROUNDS]`: a million rows, 10 seconds
//! and 5 rounds by default.

#[path = "process/mod.rs"]
mod process;

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::future::join_all;
use process::{Cluster, apply, numbers, random_bytes, report};
use statehouse::client::Client;

const TARIFF: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/tariff/tariff.component.wasm");
const LOADERS: usize = 200;
const CLIENTS: u64 = 4;
const PACE: Duration = Duration::from_millis(4);

fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = process::program();
    command.args(["--endpoints", cluster.nodes[0].address(), "--timeout", "300"]).args(line.split(' '));
    command
}

/// Runs a command on a thread of its own, and returns how long it took, in seconds.
async fn run(cluster: &Cluster, line: &str) -> f64 {
    let (mut command, begun) = (command(cluster, line), Instant::now());
    let done = tokio::task::spawn_blocking(move || command.output()).await.expect("no panic");
    assert!(done.as_ref().is_ok_and(|done| done.status.success()), "{done:?}");
    begun.elapsed().as_secs_f64()
}

async fn load(client: &Client, rows: usize) {
    let open = async |first: usize| {
        for row in (first..rows).step_by(LOADERS) {
            let email = BASE64_STANDARD.encode(random_bytes(&row.to_be_bytes(), 750));
            apply(client, "bank", format!(r#"{{"open":{{"account":"{row}","email":"{email}"}}}}"#)).await;
        }
    };
    join_all((0..LOADERS).map(open)).await;
}

/// For each command, the seconds from the start until it was sent, and its latency in milliseconds. The
/// slowest is last.
struct Latencies(Vec<(f64, f64)>);

impl Latencies {
    fn p99_ms(&self) -> f64 {
        self.0[self.0.len() * 99 / 100].1
    }

    /// The longest latency of the commands that were sent in the first seconds.
    fn longest_ms(&self, seconds: f64) -> f64 {
        self.0.iter().rfind(|(sent_s, _)| *sent_s <= seconds).expect("a command was sent").1
    }
}

/// Sends commands for a time.
async fn send_commands(client: &Client, rows: usize, time: Duration) -> Latencies {
    let deposit = async |_| {
        let (begun, mut latencies, mut pace) = (Instant::now(), Vec::new(), tokio::time::interval(PACE));
        while begun.elapsed() < time {
            pace.tick().await;
            let (row, sent) = (getrandom::u32().expect("a random number") as usize % rows, Instant::now());
            apply(client, "bank", format!(r#"{{"deposit":{{"account":"{row}","amount":1}}}}"#)).await;
            latencies.push(((sent - begun).as_secs_f64(), sent.elapsed().as_secs_f64() * 1_000.0));
        }
        latencies
    };
    let mut latencies = join_all((0..CLIENTS).map(deposit)).await.concat();
    latencies.sort_by(|a, b| a.1.total_cmp(&b.1));
    Latencies(latencies)
}

/// Returns the seconds until a rehearsal prints its first line, and the number of inputs that it compares.
fn rehearse(mut command: Command) -> (f64, f64) {
    let begun = Instant::now();
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("the program starts");
    let (mut output, mut text) = (BufReader::new(child.stdout.take().expect("piped")), String::new());
    output.read_line(&mut text).expect("text");
    let first_line = begun.elapsed().as_secs_f64();
    output.read_to_string(&mut text).expect("text");
    assert!(child.wait().expect("the program ends").success() && !text.contains("skipped"), "{text}");
    let inputs = text.split("Inputs: ").nth(1).and_then(|rest| rest.split(' ').next());
    (first_line, inputs.expect("a count").replace(',', "").parse().expect("a number"))
}

/// Writes the component with a custom section that gives it a digest of its own.
fn write_module(directory: &Path, number: u8) -> String {
    let (path, bytes) = (directory.join(format!("{number}.wasm")), std::fs::read(TARIFF).expect("committed"));
    std::fs::write(&path, [&bytes[..], b"\0\x06\x04copy", &[number]].concat()).expect("writable");
    path.display().to_string()
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let [rows, seconds, rounds] = numbers([1_000_000, 10, 5]).map(|number| number as usize);
    let (time, directory) = (Duration::from_secs(seconds as u64), tempfile::tempdir().expect("a directory"));
    let cluster = Cluster::start(directory.path()).await;
    let client = cluster.nodes[0].client();
    run(&cluster, &format!("machine create bank --module {TARIFF}")).await;
    load(&client, rows).await;
    // Compactions end, and the recent inputs become those of the measured load.
    send_commands(&client, rows, time * 6).await;

    let mut results = Vec::new();
    for round in 0..rounds {
        let module = write_module(directory.path(), round as u8);
        let alone = send_commands(&client, rows, time).await;
        let line = format!("machine rehearse bank --module {module} --follow --for {seconds}s");
        let rehearsal = command(&cluster, &line);
        let rehearsal = tokio::task::spawn_blocking(|| rehearse(rehearsal));
        let beside = send_commands(&client, rows, time).await;
        let (first_line, inputs) = rehearsal.await.expect("no panic");
        let line = format!("machine upgrade bank --module {module}");
        let (upgraded, took) = tokio::join!(send_commands(&client, rows, time), run(&cluster, &line));
        assert!(took < time.as_secs_f64(), "the upgrade took {took} s, longer than the load");
        let p99 = [&alone, &beside, &upgraded].map(Latencies::p99_ms);
        let longest = [alone.longest_ms(f64::MAX), upgraded.longest_ms(f64::MAX), upgraded.longest_ms(took)];
        results.push([&[first_line, inputs][..], &p99, &longest].concat());
    }
    let names = [
        "first line of a rehearsal, s",
        "inputs that it compared",
        "99th percentile, ms",
        "the same beside a rehearsal",
        "the same with an upgrade and its kept state",
        "longest command, ms",
        "the same with an upgrade",
        "the same until `machine upgrade` has returned",
    ];
    for (column, name) in names.into_iter().enumerate() {
        report(name, results.iter().map(|result| result[column]).collect());
    }
    let took = run(&cluster, "machine rollback bank --state --yes").await;
    println!("rollback of the state after {seconds} s of commands: {took:.1} s");
}
