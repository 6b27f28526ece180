//! Measures a cluster of three nodes with synced disks and many machines of the guest `courier`.
//!
//! `cargo bench --profile release --bench machines -- many [MACHINES] [CREATORS]` creates 100,000 machines
//! with 100 concurrent requests by default. It reports the rate of creation, the cost of idle machines, and
//! the time to fail over, to restart, to back up and to restore.
//!
//! `cargo bench --profile release --bench machines -- neighbours [SECONDS] [ROUNDS]` sends 100 commands a
//! second to a quiet machine on one node: alone, and in turn beside eight machines that burn fuel, flood, do
//! both, or write large values. The percentiles are those of all rounds together.

#[path = "process/mod.rs"]
mod process;

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use process::{Cluster, Node, report};
use statehouse::tls::TlsFiles;
use statehouse::{Client, Error, Outcome};

const COURIER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/courier/courier.component.wasm");
const NEIGHBOURS: usize = 8;
/// The machines that are used after a failure. After a pause, ten times as many are.
const SAMPLES: usize = 200;

/// Runs a command, and returns its output and its seconds.
fn run(node: &Node, arguments: &[&str]) -> (String, f64) {
    let begun = Instant::now();
    let done = process::program().args(["--endpoints", node.address()]).args(arguments).output();
    let done = done.expect("the program starts");
    assert!(done.status.success(), "{done:?}");
    (String::from_utf8(done.stdout).expect("text").trim().to_owned(), begun.elapsed().as_secs_f64())
}

/// Applies a command, and returns its milliseconds.
async fn apply(client: &Client, machine: &str, command: &str) -> f64 {
    let begun = Instant::now();
    match client.apply(machine, command.to_owned()).await {
        Ok(applied) => assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}"),
        Err(why) => assert!(matches!(why, Error::Overloaded(_)) && machine != "quiet", "{why}"),
    }
    begun.elapsed().as_secs_f64() * 1_000.0
}

/// The median and the 99th percentile.
fn percentiles(mut values: Vec<f64>) -> [f64; 2] {
    values.sort_by(f64::total_cmp);
    [50, 99].map(|percent| values[values.len() * percent / 100])
}

async fn create(client: &Client, module: &str, count: usize, creators: usize) {
    let tenth = count / 10;
    let mut rates = Vec::new();
    for first in (0..count).step_by(tenth) {
        let begun = Instant::now();
        let create = async |creator| {
            for number in (first + creator..first + tenth).step_by(creators) {
                let name = format!("m{number}");
                // A node that is silent for a second leaves the outcome of a forwarded request unknown.
                let mut created = client.create_machine(&name, module, "").await;
                if let Err(why @ Error::Unknown(_)) = &created {
                    println!("creating {name} again: {why}");
                    created = client.create_machine(&name, module, "").await;
                }
                assert!(matches!(created, Ok(_) | Err(Error::AlreadyExists(_))), "{created:?}");
            }
        };
        join_all((0..creators).map(create)).await;
        rates.push((tenth as f64 / begun.elapsed().as_secs_f64()).round());
    }
    println!("created a second, by tenths: {rates:?}");
}

/// Sends a command to each machine in turn, and returns the milliseconds of each.
async fn apply_in_turn(client: &Client, machines: impl Iterator<Item = String>) -> Vec<f64> {
    let mut answers = Vec::new();
    for machine in machines {
        answers.push(apply(client, &machine, "add 1").await);
    }
    answers
}

fn report_backups(node: &Node, directory: &Path) {
    let [location, restored] = ["backups", "restored"].map(|name| directory.join(name).display().to_string());
    for name in ["first backup", "second backup"] {
        println!("{name}: {:.0} s", run(node, &["backup", &location]).1);
    }
    println!("restore: {:.0} s", run(node, &["restore", &location, "--data-dir", &restored]).1);
}

async fn report_idle(nodes: &[Node]) {
    let cpu_us = || nodes.iter().map(Node::cpu_us).sum::<u64>();
    let mut percents = Vec::new();
    // With 100,000 machines, each has one turn in this time.
    for _ in 0..10 {
        let before = cpu_us();
        tokio::time::sleep(Duration::from_secs(10)).await;
        percents.push((cpu_us() - before) as f64 / 100_000.0);
    }
    // The balancer's rounds are rare, so the median would miss them.
    println!("all idle nodes, mean % of a core: {:.1}", percents.iter().sum::<f64>() / percents.len() as f64);
    report("the same in periods of 10 s", percents);
    report("memory of a node, MiB", nodes.iter().map(|node| (node.memory_bytes() >> 20) as f64).collect());
}

async fn many(directory: &Path, count: usize, creators: usize) {
    let mut nodes = Cluster::start(directory).await.nodes;
    let client = nodes[0].client().with_timeout(Duration::from_secs(300));
    let module = run(&nodes[0], &["module", "push", COURIER]).0;
    create(&client, &module, count, creators).await;
    // The nodes tidy up after a machine's last command: a minute later, and 1,000 machines a second.
    tokio::time::sleep(Duration::from_secs(60 + count as u64 / 1_000)).await;
    report_idle(&nodes).await;
    let samples = |first| (first..count).step_by(count / SAMPLES).map(|number| format!("m{number}"));
    let first_answers = apply_in_turn(&client, (3..13).flat_map(samples)).await;
    println!("first answer of an idle machine, ms: {:.1?} (median, p99)", percentiles(first_answers));
    for command in ["status", "doctor"] {
        let (text, seconds) = run(&nodes[0], &[command]);
        println!("{command}: {} lines in {seconds:.1} s", text.lines().count());
    }

    drop(nodes.pop());
    // A command that is forwarded at the moment of the failure has an unknown outcome.
    tokio::time::sleep(Duration::from_millis(100)).await;
    let answers = join_all(samples(1).map(async |machine| apply(&client, &machine, "add 1").await)).await;
    println!("answer after a node was killed, ms: {:.0?} (median, p99)", percentiles(answers));
    let begun = Instant::now();
    nodes.push(Node::serve(&directory.join("3"), 3, Some(nodes[0].address())));
    println!("restart of that node: {:.1} s", begun.elapsed().as_secs_f64());
    let restarted = nodes[2].client();
    let answers = join_all(samples(2).map(async |machine| apply(&restarted, &machine, "add 1").await)).await;
    println!("answer through it, ms: {:.0?} (median, p99)", percentiles(answers));
    // Equal states would share their chunk.
    let change = async |creator| {
        for number in (creator..count).step_by(creators) {
            apply(&client, &format!("m{number}"), &format!("add {number}")).await;
        }
    };
    join_all((0..creators).map(change)).await;
    report_backups(&nodes[0], directory);
}

/// The milliseconds of the quiet machine's commands, and the neighbours' commands a second. The neighbours
/// get these loads in turn: a number of clients, and their command.
async fn measure_quiet(node: &Node, loads: &[(usize, &str)], time: Duration) -> (Vec<f64>, f64) {
    let (is_over, count) = (Arc::new(AtomicBool::new(false)), Cell::new(0.0));
    let (address, ended) = (node.address().to_owned(), is_over.clone());
    let clients = (0..NEIGHBOURS).zip(loads.iter().cycle()).flat_map(|(number, (clients, command))| {
        std::iter::repeat_n((format!("n{number}"), command.to_string()), *clients)
    });
    let clients = Vec::from_iter(clients);
    // The neighbours' clients stand for other computers, so they must not delay the quiet client.
    let noise = std::thread::spawn(move || {
        rustix::process::nice(19).expect("a lower priority");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let noisy = Client::secure([address], TlsFiles::default()).expect("an address");
            let neighbour = async |(machine, command): (String, String)| {
                while !ended.load(Ordering::Relaxed) {
                    apply(&noisy, &machine, &command).await;
                    count.set(count.get() + 1.0);
                }
            };
            join_all(clients.into_iter().map(neighbour)).await;
        });
        count.get()
    });
    let (quiet, begun, mut latencies) = (node.client(), Instant::now(), Vec::new());
    while begun.elapsed() < time {
        tokio::time::sleep(Duration::from_millis(10)).await;
        latencies.push(apply(&quiet, "quiet", "add 1").await);
    }
    is_over.store(true, Ordering::Relaxed);
    // Without the start of the neighbours.
    (latencies.split_off(latencies.len() / 5), noise.join().expect("no panic") / time.as_secs_f64())
}

async fn neighbours(directory: &Path, time: Duration, rounds: usize) {
    let node = Node::start(directory);
    let module = run(&node, &["module", "push", COURIER]).0;
    for name in (0..NEIGHBOURS).map(|number| format!("n{number}")).chain(["quiet".into()]) {
        node.client().create_machine(&name, &module, "").await.expect("created");
    }
    let large = format!("note {}", "x".repeat(100_000));
    let (fuel, flood) = ((1, "times 20000 add 0"), (100, "add 1"));
    let loads: [(_, &[_]); _] = [
        ("alone", &[]),
        ("beside fuel", &[fuel]),
        ("beside floods", &[flood]),
        ("beside both", &[fuel, flood]),
        ("beside values of 100 kB", &[(1, large.as_str())]),
    ];
    let mut results = loads.map(|_| Vec::new());
    for _ in 0..rounds {
        for ((_, load), results) in loads.iter().zip(&mut results) {
            results.push(measure_quiet(&node, load, time).await);
        }
    }
    for ((name, _), results) in loads.iter().zip(results) {
        let (latencies, rates): (Vec<_>, Vec<_>) = results.into_iter().unzip();
        let latencies = latencies.concat();
        let (count, [median, p99]) = (latencies.len(), percentiles(latencies));
        println!("{name}: median {median:.1} ms, p99 {p99:.1} ms of {count} commands");
        report("  the neighbours' commands a second", rates);
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let arguments = Vec::from_iter(std::env::args());
    let number = |at| arguments.iter().filter_map(|argument| argument.parse::<usize>().ok()).nth(at);
    let lacks = |word| !arguments.iter().any(|argument| argument == word);
    if lacks("many") {
        let (directory, seconds) = (tempfile::tempdir().expect("a directory"), number(0).unwrap_or(3));
        neighbours(directory.path(), Duration::from_secs(seconds as u64), number(1).unwrap_or(15)).await;
    }
    if lacks("neighbours") {
        let directory = tempfile::tempdir().expect("a directory");
        many(directory.path(), number(0).unwrap_or(100_000), number(1).unwrap_or(100)).await;
    }
}
