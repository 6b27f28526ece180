//! Faults of a running node: full and damaged disks, and guests that delay its shutdown. Checks how the
//! process ends, what it logs, and that no acknowledged write is lost.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use statehouse::client::Client;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::kv::messages::{PutRequest, RangeRequest};
use statehouse::machine::outcome::Outcome;

use super::text::attacker;
use crate::harness::process::{
    Done, Node, assert_has, component, directory, run_with, serve_arguments, serve_command, write_file,
};
use crate::harness::small_disk::SmallDisk;
use crate::harness::wait::SOON;

/// The size of a value: large enough to fill a small disk quickly.
const VALUE_BYTES: usize = 60_000;

/// A value that does not compress, different for each number.
pub fn value(number: usize) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut value);
    value
}

/// The command that puts the [`value`] of a number.
pub fn put(number: usize) -> Vec<u8> {
    PutRequest::new(format!("k{number}"), value(number)).to_envelope()
}

/// Puts values until the node fails. Returns the number of acknowledged puts and the error.
async fn put_until_it_fails(node: &Node) -> (usize, Error) {
    let client = Client::new([&node.client]).expect("an address");
    for number in 0..10_000 {
        match client.apply("kv", put(number)).await {
            Ok(applied) => assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}"),
            Err(error) => return (number, error),
        }
    }
    panic!("10,000 puts did not fill the disk");
}

/// Reads the first `count` values until a read fails, and checks that no answer is wrong.
async fn check_values(node: &Node, count: usize) -> Result<(), Error> {
    let client = Client::new([&node.client]).expect("an address");
    for number in 0..count {
        let get = RangeRequest { key: format!("k{number}").into_bytes(), ..Default::default() };
        let answered = client.query("kv", get.to_envelope(), Default::default()).await?;
        let found = RangeRequest::answer(&answered.outcome.expect("no refusal")).expect("an answer");
        assert_eq!(found.kvs.len(), 1, "k{number} is gone, one of {count} acknowledged keys");
        assert!(found.kvs[0].value == value(number), "k{number} has another value");
    }
    Ok(())
}

/// Creates a data directory with a machine `kv`, and stops its node.
fn prepare(data: &Path) {
    Node::serve(data, &[]).with_kv().stop();
}

/// Fills the disk, and checks that the node stops with exit code 1 and the reason. Returns the number of
/// acknowledged puts, which must survive a restart with more space.
async fn fill(node: Node, words: &[&str]) -> usize {
    let (acknowledged, error) = put_until_it_fails(&node).await;
    assert!(acknowledged > 3, "the disk was full at put {acknowledged}: the test shows nothing");
    assert!(matches!(error, Error::Unknown(_) | Error::Fault(_)), "{error:?}");
    let (code, stderr) = node.end();
    assert_eq!(code, Some(1), "{stderr}");
    assert_has(&stderr, &[words, &["everything it acknowledged is on disk"]].concat());
    acknowledged
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_files_may_not_grow_stops_and_has_everything_afterwards() {
    let directory = directory();
    prepare(directory.path());
    // Makes writes fail without root's rights: no file may be larger than 2 MiB.
    let node = serve_limited(directory.path(), "ulimit -f 4096; trap '' XFSZ");
    let acknowledged = fill(node, &["File too large", "log database"]).await;
    let node = Node::serve(directory.path(), &[]);
    check_values(&node, acknowledged).await.expect("answered");
}

/// Starts a node from a shell that first runs the commands in `limit`.
fn serve_limited(data: &Path, limit: &str) -> Node {
    let mut command = Command::new("sh");
    let limited = format!("{limit}; exec \"$0\" \"$@\"");
    command.args(["-c", &limited, env!("CARGO_BIN_EXE_statehouse")]);
    serve_arguments(&mut command, data);
    Node::start(&mut command)
}

fn connect(node: &Node, connections: usize) -> Vec<TcpStream> {
    (0..connections).map(|_| TcpStream::connect(&node.client).expect("the node listens")).collect()
}

#[test]
fn a_shell_that_allows_few_open_files_does_not_keep_clients_out() {
    let directory = directory();
    let node = serve_limited(directory.path(), "ulimit -Sn 128");
    let _connections = connect(&node, 256);
    node.run(["status"]).ok();
}

#[test]
fn clients_that_take_every_connection_do_not_end_the_node() {
    let directory = directory();
    let node = serve_limited(directory.path(), "ulimit -n 300");
    let connections = connect(&node, 400);
    node.run(["status", "--timeout", "1"]).failed(1, &[&node.client]);
    assert_eq!(node.page("/healthz"), (200, "ok\n".into()));
    drop(connections);
    node.run(["status"]).ok();
    let stderr = node.stop();
    assert_eq!(stderr.matches("the limit of 150 connections").count(), 1, "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "mounts a file system: make test-disks"]
async fn a_node_without_a_reserve_stops_on_a_full_disk_and_loses_nothing() {
    let directory = directory();
    let data = directory.path().join("disk");
    let disk = SmallDisk::mount(&data, "12m");
    prepare(&data);
    let settings = "[storage]\ndisk_free_bytes_min = 0\ndisk_reserve_bytes = 0\n";
    let node = Node::serve(&data, &["--config", &write_file(directory.path(), "config.toml", settings)]);
    let acknowledged = fill(node, &["No space left on device"]).await;
    // While the disk is full, the node does not start, and prints the reason.
    let done = run_with(&mut serve_command(&data), b"");
    assert!(done.code == 1 && done.stderr.contains("No space left on device"), "{done:?}");
    disk.resize("100m");
    let node = Node::serve(&data, &[]);
    check_values(&node, acknowledged).await.expect("answered");
    node.run(["kv", "put", "after", "all"]).ok();
    drop(node);
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn a_node_on_a_nearly_full_disk_spends_nothing_that_it_does_not_need() {
    let directory = directory();
    let data = directory.path().join("disk");
    let _disk = SmallDisk::mount(&data, "48m");
    prepare(&data);
    let node = Node::serve(&data, &[]);
    // More bytes and more time than a node waits for until it preallocates its log's files, which would not
    // fit.
    run_with(&mut node.command(["kv", "put", "large", "-"]), &vec![b'x'; 256 << 10]).ok();
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(3) {
        node.run(["kv", "put", "key", "value"]).ok();
        std::thread::sleep(Duration::from_millis(50));
    }
    node.stop();
}

/// Flips a byte of the tenth value of [`filled`], in each file in `directory` that contains it: a file of the
/// log may also contain zeros or data from its earlier use, and its content moves when it is retired.
fn flip_a_byte(directory: &Path) {
    let value = value(9);
    let mut flipped = 0;
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("readable").path();
        let content = fs::read(&path).unwrap_or_default();
        // Files of the log split data into blocks of 32 KiB: at least one of these ranges is not split.
        let finder = |at: usize| content.windows(64).position(|window| *window == value[at..at + 64]);
        if let Some(at) = [10_000, 20_000, 30_000].into_iter().find_map(finder) {
            let file = fs::OpenOptions::new().write(true).open(&path).expect("a file");
            file.write_all_at(&[content[at] ^ 0x10], at as u64).expect("writable");
            flipped += 1;
        }
    }
    assert!(flipped > 0, "nothing was damaged");
}

/// Starts a node, and puts 20 values.
async fn filled(data: &Path) -> Node {
    let node = Node::serve(data, &[]).with_kv();
    let client = Client::new([&node.client]).expect("an address");
    for number in 0..20 {
        client.apply("kv", put(number)).await.expect("applied");
    }
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_byte_in_the_state_is_never_an_answer_and_fails_its_queries_by_name() {
    let directory = directory();
    let node = filled(directory.path()).await;
    node.stop();
    flip_a_byte(&directory.path().join("state"));
    let node = Node::start(&mut serve_command(directory.path()));
    let error = check_values(&node, 20).await.expect_err("the flipped byte was not noticed").to_string();
    assert!(error.contains("Corruption") && error.contains(".sst"), "{error}");
    let stderr = node.stop();
    assert!(!stderr.contains("starting again"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_byte_in_the_log_is_reported_at_the_start() {
    let directory = directory();
    // A node that stops cleanly has little left in its log.
    filled(directory.path()).await.kill();
    flip_a_byte(&directory.path().join("log"));
    run_with(&mut serve_command(directory.path()), b"").failed(1, &["log database", "damaged", "backup"]);
}

#[test]
fn a_data_directory_of_a_newer_format_is_left_alone() {
    let directory = directory();
    prepare(directory.path());
    let path = directory.path().join("identity");
    let text = fs::read_to_string(&path).expect("an identity");
    let line = text.lines().next().expect("a line").replace("\"format\":", "\"format\":9");
    assert!(!text.starts_with(&line), "there was no format to change");
    let newer = format!("{line}\nblake3 {}\n", blake3::hash(line.as_bytes()).to_hex());
    fs::write(&path, &newer).expect("writable");
    run_with(&mut serve_command(directory.path()), b"").failed(1, &["format 9", "newer version"]);
    assert_eq!(fs::read_to_string(&path).expect("an identity"), newer);
}

/// Starts a node with a machine `attacker` whose guest may loop for minutes, and a client whose command makes
/// it loop.
fn looping(directory: &Path, stop_wait_ms: u32, fuel: u64) -> (Node, std::thread::JoinHandle<Done>) {
    let text = format!(
        "[limits]\nstop_wait_ms = {stop_wait_ms}\n[guests]\ninput_fuel = {fuel}\nquery_fuel = 1_000_000"
    );
    let node = Node::serve(&directory.join("data"), &["--config", &write_file(directory, "s.toml", text)]);
    let node = node.with_machine("attacker", &write_file(directory, "attacker.wasm", attacker()));
    let mut apply = node.command(["apply", "attacker", "loop"]);
    let client = std::thread::spawn(move || run_with(&mut apply, b""));
    SOON.until("the command arrives", || node.page("/metrics").1.contains("statehouse_commands_total 1\n"));
    (node, client)
}

#[test]
fn a_stopping_node_does_not_wait_for_a_guest_longer_than_configured() {
    let directory = directory();
    // Fuel for several seconds, which the next start burns again.
    let (node, client) = looping(directory.path(), 700, 300_000_000_000);
    let begun = Instant::now();
    node.signal(Signal::TERM);
    let (code, stderr) = node.end();
    let took = begun.elapsed();
    assert_eq!(code, Some(0), "{stderr}");
    assert!(took > Duration::from_millis(600), "the node did not wait at all: {took:?}");
    assert!(took < Duration::from_secs(10), "the node waited for {took:?}: {stderr}");
    assert!(stderr.contains("interrupting guest code"), "{stderr}");
    let done = client.join().expect("a client");
    assert!(done.code == 1 && done.stdout.is_empty(), "the client reported success: {done:?}");
    // The command is in the log, and the machine keeps its fuel limit: after the next start the guest loops
    // again, and the node serves other machines.
    let node = Node::serve(&directory.path().join("data"), &[]);
    let shown = node.run(["machine", "show", "attacker"]);
    let engine = node.run(["--json", "status"]).json()["engine"].clone();
    assert!(shown.ok().contains("300000000000 for each input"), "{shown:?}");
    assert!(shown.ok().contains(engine.as_str().expect("text")), "{shown:?}");
    let shown = node.run(["--json", "machine", "show", "attacker"]).json();
    assert!(shown["input_fuel"] == 300_000_000_000_u64 && shown["engine"] == engine, "{shown}");
    node.run(["machine", "create", "n", "--module", &component("notes")]).ok();
}

#[test]
fn a_second_signal_ends_the_node_at_once() {
    let directory = directory();
    let (node, client) = looping(directory.path(), 600_000, 1_000_000_000_000);
    node.signal(Signal::TERM);
    let query = ["query", "attacker", "x", "--consistency", "local", "--timeout", "5s"];
    SOON.until("the node has begun to stop", || node.run(query).code != 0);
    node.signal(Signal::INT);
    let (code, stderr) = node.end();
    assert_eq!(code, Some(130), "{stderr}");
    assert_eq!(client.join().expect("a client").code, 1);
}

#[test]
fn a_module_that_takes_too_long_to_compile_is_refused_with_the_limit() {
    let node = Node::configured("[guests]\ncompile_seconds_max = 1\n", &[]);
    let bomb = write_file(node.directory(), "bomb.wasm", super::text::slow_component(4, 50_000));
    node.run(["module", "push", &bomb]).failed(1, &["more than 1 s", "compile_seconds_max"]);
    node.run(["machine", "create", "n", "--module", &component("notes")]).ok();
    let modules = fs::read_dir(node.directory().join("data/modules")).expect("a directory");
    assert_eq!(modules.count(), 2, "notes, and `compiled`");
}

#[test]
fn a_node_whose_standard_error_nobody_reads_serves_on() {
    let directory = directory();
    let (nobody, pipe) = std::io::pipe().expect("a pipe");
    drop(nobody);
    let node = Node::start_with_stderr(&mut serve_command(&directory.path().join("data")), pipe.into());
    let node = node.with_machine("attacker", &write_file(directory.path(), "attacker.wasm", attacker()));
    // Each trap writes a line to the node's log, from the thread that applies commands.
    for _ in 0..5 {
        node.run(["apply", "attacker", "trap"]).failed(1, &["trapped"]);
    }
    node.run(["apply", "attacker", "x"]).ok();
    node.stop();
}
