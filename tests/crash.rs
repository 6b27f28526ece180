//! A node that is killed at random moments under load keeps every acknowledged command.
//!
//! The test program runs itself as the node to be killed. This child prints each put that the node has
//! acknowledged. The parent records these lines, and kills the child.

mod harness;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use bytes::Bytes;
use harness::in_process::{get, put};
use statehouse::machine::outcome::Outcome;
use statehouse::messages::Consistency;
use statehouse::node::Node;
use statehouse::node::config::NodeConfig;

/// How often the node is killed.
const CYCLES: u64 = 100;

/// Puts in flight at a time in the child.
const WRITERS: u64 = 16;

/// Environment variable with the data directory of the child.
const DIRECTORY: &str = "STATEHOUSE_CRASH_TEST_DIRECTORY";

#[test]
fn every_acknowledged_command_survives_a_hundred_kills() {
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        return child(Path::new(&directory));
    }
    let directory = tempfile::tempdir().unwrap();
    let mut acknowledged: BTreeMap<u64, u64> = BTreeMap::new();
    let mut kills_under_load = 0;
    for cycle in 0..CYCLES {
        let before = acknowledged.values().sum::<u64>();
        run_and_kill(directory.path(), cycle, &mut acknowledged);
        kills_under_load += u64::from(acknowledged.values().sum::<u64>() > before);
    }
    assert!(kills_under_load > CYCLES / 2, "only {kills_under_load} of {CYCLES} kills hit a node under load");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(check(directory.path(), &acknowledged));
}

/// Runs the child until some commands are acknowledged, kills it, and records what it acknowledged.
fn run_and_kill(directory: &Path, cycle: u64, acknowledged: &mut BTreeMap<u64, u64>) {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "every_acknowledged_command_survives_a_hundred_kills", "--nocapture"])
        .env(DIRECTORY, directory)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The number of acknowledgements before the kill varies, so that kills hit every state, also a start
    // without any.
    let wanted = cycle * 37 % 400;
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut note = |line: &str| {
        if let Some((writer, number)) = line.strip_prefix("acknowledged ").and_then(|l| l.split_once(' ')) {
            let (writer, number) = (writer.parse().unwrap(), number.parse().unwrap());
            assert!(acknowledged.insert(writer, number).is_none_or(|before| before < number));
        }
    };
    for _ in 0..wanted {
        match lines.next() {
            Some(line) => note(&line.unwrap()),
            None => panic!("the child of cycle {cycle} ended by itself: {:?}", child.wait()),
        }
    }
    child.kill().unwrap();
    child.wait().unwrap();
    // Lines that the child wrote before it died count as well, except for the last one, which may be
    // incomplete.
    let rest: Vec<String> = lines.map_while(Result::ok).collect();
    rest.iter().take(rest.len().saturating_sub(1)).for_each(|line| note(line));
}

/// Runs the node and its writers. Each writer puts 1, 2, 3 ... into its own key, and continues from the value
/// that it finds.
fn child(directory: &Path) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let node = open(directory).await;
        let writers = (0..WRITERS).map(|writer| tokio::spawn(write(node.clone(), writer)));
        futures_util::future::try_join_all(writers).await.unwrap();
    });
}

async fn write(node: Node, writer: u64) {
    let mut number = read(&node, writer).await;
    loop {
        number += 1;
        let applied = node.apply("kv", put(&format!("writer-{writer}"), &number.to_string())).await.unwrap();
        assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}");
        let mut out = std::io::stdout().lock();
        writeln!(out, "acknowledged {writer} {number}").and_then(|()| out.flush()).unwrap();
    }
}

async fn read(node: &Node, writer: u64) -> u64 {
    let value = get(node, "kv", &format!("writer-{writer}"), Consistency::Linearizable).await;
    value.map_or(0, |value| value.parse().unwrap())
}

async fn open(directory: &Path) -> Node {
    // Flushes often, so that kills also hit flushes and truncations of the log.
    let config =
        NodeConfig { bootstrap: true, flush_bytes: 20_000, ..NodeConfig::new(directory, "crash-test") };
    let node = Node::open(config).await.unwrap();
    if node.machine("kv").is_err() {
        let kv = node.builtin("kv").await.unwrap();
        node.create_machine("kv", kv, Bytes::new()).await.unwrap();
    }
    node
}

async fn check(directory: &Path, acknowledged: &BTreeMap<u64, u64>) {
    let node = open(directory).await;
    assert!(acknowledged.len() as u64 == WRITERS, "some writers were never acknowledged: {acknowledged:?}");
    for (&writer, &number) in acknowledged {
        let found = read(&node, writer).await;
        assert!(found >= number, "writer {writer}: {number} was acknowledged, but the key has {found}");
    }
    node.shutdown().await;
}
