//! Runs nodes as separate processes, for benches that load them over the network. If `STATEHOUSE_TLS` is set,
//! the cluster is closed, with TLS and users; with `STATEHOUSE_USERS`, it has only users.
//!
//! Also has what these benches share: their arguments, their commands and their reports.
#![allow(dead_code, reason = "each bench uses a part of it")]

#[path = "../../tests/harness/mod.rs"]
mod harness;

use std::io::Write;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use statehouse::client::Client;
use statehouse::machine::outcome::Outcome;
use statehouse::tls::TlsFiles;

/// The program to measure: this build, unless `STATEHOUSE_PROGRAM` names another one.
pub fn program() -> Command {
    let program = std::env::var("STATEHOUSE_PROGRAM");
    Command::new(program.as_deref().unwrap_or(env!("CARGO_BIN_EXE_statehouse")))
}

/// A node under load. It is killed when this is dropped.
pub struct Node {
    node: harness::process::Node,
    /// For nodes with users: logging in for each connection would count as load.
    pub token: Option<String>,
    /// The files with which clients connect.
    pub tls: TlsFiles,
}

/// Whether the cluster is closed: it has TLS and users.
fn is_secure() -> bool {
    std::env::var_os("STATEHOUSE_TLS").is_some()
}

/// Whether the nodes check requests by users and roles.
fn has_users() -> bool {
    std::env::var_os("STATEHOUSE_USERS").is_some()
}

fn found(data_dir: &Path, is_closed: bool) {
    // Fails for a node that restarts.
    harness::process::finish(program().args(["init", "--data-dir"]).arg(data_dir));
    if is_closed {
        harness::process::finish(program().args(["cluster", "close", "--data-dir"]).arg(data_dir)).ok();
    }
}

/// The password of the first user.
const PASSWORD: &str = "for benches only";

impl Node {
    /// Starts a single node on `data_dir`, with a kv machine, and waits until it is ready.
    pub fn start(data_dir: &Path) -> Node {
        let mut command = program();
        match is_secure() {
            true => {
                found(data_dir, true);
                command.args(["serve", "--peer", "127.0.0.1:0"])
            }
            false => command.arg("dev"),
        };
        command.args(["--json", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0", "--data-dir"]);
        let mut node = Node::spawn(command.arg(data_dir), data_dir, is_secure());
        if has_users() && !is_secure() {
            node.with_password("auth enable");
            node.token = Some(node.with_password("login root"));
        }
        node
    }

    /// Runs a command against this node. It must succeed.
    pub fn run(&self, arguments: &[&str]) {
        let mut command = program();
        command.args(["--endpoints", self.address()]).args(arguments);
        let done = command.envs(self.token.iter().map(|token| ("STATEHOUSE_TOKEN", token))).output();
        assert!(done.as_ref().is_ok_and(|done| done.status.success()), "{done:?}");
    }

    /// Runs a command that asks for a password, and returns what it prints.
    fn with_password(&self, command: &str) -> String {
        let mut program = program();
        program.args(["--endpoints", self.address()]).args(command.split(' '));
        let piped = program.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = piped.spawn().expect("the program starts");
        writeln!(child.stdin.take().expect("piped"), "{PASSWORD}").expect("the program reads");
        let output = child.wait_with_output().expect("the program ends");
        assert!(output.status.success(), "{command}");
        String::from_utf8(output.stdout).expect("text").trim().to_owned()
    }

    /// Starts a node of a cluster: one that joins the node with the client address `join`, or without it the
    /// first.
    pub fn serve(data_dir: &Path, number: usize, join: Option<&str>) -> Node {
        Node::serve_as(data_dir, number, join, is_secure())
    }

    fn serve_as(data_dir: &Path, number: usize, join: Option<&str>, is_closed: bool) -> Node {
        let mut command = program();
        command.args(["serve", "--json", "--client", "127.0.0.1:0", "--peer", "127.0.0.1:0"]);
        command.args(["--name", &format!("bench-{number}"), "--data-dir"]).arg(data_dir);
        match join {
            Some(address) => command.args(["--join", address]),
            None => {
                found(data_dir, is_closed);
                command.args(["--bootstrap", "--no-machine"])
            }
        };
        if is_closed && join.is_some() {
            command.arg("--token-file").arg(data_dir.with_file_name("1").join("admin-token"));
        }
        Node::spawn(&mut command, data_dir, is_closed)
    }

    fn spawn(command: &mut Command, data_dir: &Path, is_closed: bool) -> Node {
        let node = harness::process::Node::start_with_stderr(command, Stdio::null());
        let authorities = if is_closed { vec![data_dir.join("tls/ca.pem")] } else { Vec::new() };
        let token =
            std::fs::read_to_string(data_dir.join("admin-token")).ok().map(|token| token.trim().to_owned());
        Node { node, token, tls: TlsFiles { authorities, ..TlsFiles::default() } }
    }

    /// The value of a metric without labels.
    pub fn metric(&self, name: &str) -> u64 {
        let (page, prefix) = (self.node.page("/metrics").1, format!("statehouse_{name} "));
        page.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()).expect(name)
    }

    /// The address of the HTTP port; empty without one.
    pub fn http(&self) -> &str {
        &self.node.http
    }

    /// The node's client address.
    pub fn address(&self) -> &str {
        &self.node.client
    }

    /// A client of the node.
    pub fn client(&self) -> Client {
        let client = Client::secure([self.address()], self.tls.clone()).expect("an address");
        match &self.token {
            Some(token) => client.with_token(token).expect("a token"),
            None => client,
        }
    }

    /// The processor time that the node has used so far, in microseconds.
    pub fn cpu_us(&self) -> u64 {
        self.node.process.cpu_us()
    }

    /// The node's resident memory.
    pub fn memory_bytes(&self) -> u64 {
        harness::process::memory_bytes(self.node.process.0.id(), "VmRSS")
    }
}

/// The processor time that some nodes have used so far, in microseconds.
pub fn cpu_us(nodes: &[Node]) -> u64 {
    nodes.iter().map(Node::cpu_us).sum()
}

const NODES: usize = 3;

/// Timeout for starting a cluster.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Three nodes with a kv machine, which the first node leads.
pub struct Cluster {
    pub nodes: Vec<Node>,
}

impl Cluster {
    pub async fn start(directory: &Path) -> Cluster {
        Cluster::start_as(directory, is_secure()).await
    }

    /// Starts a cluster that is closed or open, whatever the environment says.
    pub async fn start_as(directory: &Path, is_closed: bool) -> Cluster {
        let mut nodes: Vec<Node> = Vec::new();
        for number in 1..=NODES {
            let join = nodes.first().map(|first| first.address().to_owned());
            nodes.push(Node::serve_as(
                &directory.join(number.to_string()),
                number,
                join.as_deref(),
                is_closed,
            ));
        }
        let cluster = Cluster { nodes };
        let client = cluster.nodes[0].client();
        // Compilation runs at low priority. On a busy computer it may take longer than the nodes wait for
        // each other, but the machine is created nevertheless.
        let long_client = client.clone().with_timeout(START_TIMEOUT * 5);
        if let Err(why) = long_client.create_machine("kv", "builtin:kv", "").await {
            println!("{why}");
        }
        let begun = Instant::now();
        loop {
            // Fails until the node has caught up.
            let led = client.transfer_leader(Some("kv"), "bench-1").await;
            let replica = client.machine("kv").await.expect("the machine exists").replica;
            let own = client.status().await.expect("the node answers").node;
            if led.is_ok() && replica.is_some_and(|replica| replica.leader == Some(own)) {
                return cluster;
            }
            assert!(
                begun.elapsed() < START_TIMEOUT,
                "the first node does not lead after {START_TIMEOUT:?}: {led:?}"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// The numbers on the command line, with the defaults of those that are missing.
pub fn numbers<const N: usize>(defaults: [u64; N]) -> [u64; N] {
    let mut given = std::env::args().filter_map(|argument| argument.parse::<u64>().ok());
    defaults.map(|default| given.next().unwrap_or(default))
}

/// Bytes that do not compress.
pub fn random_bytes(seed: &[u8], length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(seed).finalize_xof().fill(&mut bytes);
    bytes
}

/// Applies a command, which the machine must accept.
pub async fn apply(client: &Client, machine: &str, command: impl Into<Bytes>) {
    let outcome = client.apply(machine, command).await.expect("applied").outcome;
    assert!(matches!(outcome, Outcome::Ok(_)), "{outcome:?}");
}

/// Sends `put` of each number to the kv machine on one stream, with `under_way` of them in flight.
pub async fn fill(client: &Client, numbers: Range<u64>, under_way: u64, put: impl Fn(u64) -> Bytes) {
    let (sender, mut answers) = client.apply_stream().await.expect("a stream");
    let (mut sent, end) = (numbers.start, numbers.end);
    for answered in numbers {
        while sent < end && sent - answered < under_way {
            sender.send(sent, "kv", put(sent)).await.expect("sent");
            sent += 1;
        }
        let (_, result) = answers.next().await.expect("the stream continues").expect("an answer");
        assert!(matches!(result.expect("the put succeeds").outcome, Outcome::Ok(_)));
    }
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Prints the median and the range of some values.
pub fn report(name: &str, mut values: Vec<f64>) {
    values.sort_by(f64::total_cmp);
    let (least, median, most) = (values[0], values[values.len() / 2], values[values.len() - 1]);
    println!("{name:<46} {median:>9.1} ({least:.1} to {most:.1})");
}
