//! Measures machines in each guest language: the counter that `statehouse module new --world stored`
//! generates, and the key-value machine with values of 256 bytes.
//!
//! `cargo bench --profile release --bench guests -- [NAME...]`: `kv` or languages, by default all. Languages
//! whose tools are missing are skipped with a message; `tests/guests/install` installs the tools. Each
//! machine has its own node, a separate process on this computer.
//!
//! The name `typed` compares a transfer in `guests/bank` with the same transfer in plain bytes, in memory.

#[path = "process/mod.rs"]
mod process;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use process::{Node, apply, median, program};
use statehouse::client::Client;
use statehouse::id::Digest;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use statehouse::machine::batch::Operation;
use statehouse::machine::outcome::Outcome;
use statehouse::messages::Consistency;
use statehouse::trial::{Host, Inspected, START_MS, engine};
use statehouse::wasm::{Codegen, Compiler};

/// The node's allocator, so that measurements in memory pay what a node pays.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const LANGUAGES: [&str; 7] = ["rust", "c", "zig", "go", "js", "ts", "python"];
/// The number of inputs in a batch.
const BATCH: usize = 100;
/// The number of batches that are measured in memory.
const BATCHES: usize = 100;
/// The number of inputs that are measured one by one, after the first.
const WARM: usize = 200;
/// How long the node is under load.
const LOADED: Duration = Duration::from_secs(4);
/// The number of machines that are created to measure the memory of one.
const MACHINES: usize = 20;
/// Timeout for requests to the node; longer than the compilation of any component.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

/// The number of pairs of batches in which a typed transfer is compared with a plain one.
const PAIRS: usize = 2_000;
/// The number of accounts between which money is transferred.
const ACCOUNTS: usize = 1_000;

/// A machine to measure.
struct Subject {
    name: String,
    component: Bytes,
    /// The configuration for its creation.
    configuration: &'static str,
    /// Returns the command with a number.
    command: fn(u64) -> Bytes,
    query: Bytes,
}

fn put(number: u64) -> Bytes {
    let key = format!("key{:05}", number % 10_000).into_bytes();
    PutRequest { key, value: vec![b'v'; 256], ..Default::default() }.to_envelope().into()
}

fn kv() -> Subject {
    let component = Bytes::from_static(include_bytes!("../guests/kv/kv.component.wasm"));
    let query = statehouse::kv::messages::StatusRequest::default().to_envelope().into();
    Subject { name: "kv (rust)".into(), component, configuration: "", command: put, query }
}

/// Generates and builds a project in `language`.
fn counter(language: &str, parent: &Path) -> Result<Subject, String> {
    let run = |arguments: &[&str], directory: &Path| {
        let mut command = program();
        command.arg("module").args(arguments).current_dir(directory).env("PATH", path());
        // The settings of this build do not apply to the project.
        for name in ["CARGO_TARGET_DIR", "RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS", "RUSTC", "RUSTC_WRAPPER"] {
            command.env_remove(name);
        }
        let output = command.output().expect("the program starts");
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        }
    };
    run(&["new", language, "--lang", language, "--world", "stored"], parent)?;
    let project = parent.join(language);
    run(&["build"], &project)?;
    let component = std::fs::read(project.join(format!("{language}.component.wasm")));
    Ok(Subject {
        name: language.into(),
        component: component.expect("the component was built").into(),
        configuration: "0",
        command: |_| Bytes::from_static(b"1"),
        query: Bytes::new(),
    })
}

/// `PATH` with the tools that `tests/guests/install` installs.
fn path() -> std::ffi::OsString {
    let home = std::env::var_os("HOME").map(PathBuf::from).expect("a home");
    let tools =
        std::env::var_os("STATEHOUSE_TOOLS").map_or(home.join(".cache/statehouse-tools"), PathBuf::from);
    let ours = ["py/bin", "js/node_modules/.bin"].map(|folder| tools.join("guests").join(folder));
    let path = std::env::var_os("PATH").expect("a path");
    std::env::join_paths(ours.into_iter().chain(std::env::split_paths(&path)))
        .expect("no directory contains a colon")
}

/// Creates a machine in memory, without a node.
fn in_memory(component: &Bytes, configuration: &'static str) -> Host {
    let inspected = Inspected::of(component, &Compiler::InProcess).expect("the component is valid");
    let engine = engine(Codegen::Optimised).expect("an engine");
    let module = inspected.load(&engine, &Compiler::InProcess).expect("the component loads");
    let mut host = Host::of_module(&module, inspected.digest, START_MS);
    host.create(configuration.into()).expect("the machine is created");
    host
}

/// Applies the batch with a number. Returns the microseconds for each of its commands.
fn batch_us(host: &mut Host, batch: usize, command: impl Fn(usize) -> Bytes) -> f64 {
    let commands: Vec<Operation> =
        (batch * BATCH..).take(BATCH).map(command).map(Operation::command).collect();
    let begun = Instant::now();
    let done = host.submit(commands).expect("the batch is applied");
    let took_us = begun.elapsed().as_secs_f64() * 1e6 / BATCH as f64;
    assert!(done.outcomes.iter().all(|at| matches!(at.outcome, Outcome::Ok(_))), "{done:?}");
    took_us
}

/// Measures one input of a batch in memory. Returns microseconds.
fn in_memory_us(subject: &Subject) -> f64 {
    let mut host = in_memory(&subject.component, subject.configuration);
    let command = |number| (subject.command)(number as u64);
    median((0..BATCHES).map(|batch| batch_us(&mut host, batch, command)).collect())
}

/// A transfer of `guests/bank`, or a deposit if the source is empty.
fn typed_command(source: &str, target: &str, amount: i64) -> Bytes {
    if source.is_empty() {
        return format!(r#"{{"deposit":{{"account":"{target}","amount":"{amount}"}}}}"#).into();
    }
    format!(r#"{{"transfer":{{"source":"{source}","target":"{target}","amount":"{amount}"}}}}"#).into()
}

/// The same command for `guests/plain-bank`.
fn plain_command(source: &str, target: &str, amount: i64) -> Bytes {
    [&amount.to_be_bytes()[..], &[source.len() as u8], source.as_bytes(), target.as_bytes()].concat().into()
}

/// Runs batches of typed and plain transfers in turn, so that changes in the computer's speed affect both.
fn compare_transfers() {
    let account = |number: usize| format!("user{:04}", number % ACCOUNTS);
    let components: [&[u8]; 2] = [
        include_bytes!("../guests/bank/bank.component.wasm"),
        include_bytes!("../guests/plain-bank/plain-bank.component.wasm"),
    ];
    let mut hosts = components.map(|component| in_memory(&Bytes::from_static(component), ""));
    let commands = [typed_command, plain_command];
    for (host, command) in hosts.iter_mut().zip(commands) {
        for batch in 0..ACCOUNTS / BATCH {
            batch_us(host, batch, |number| command("", &account(number), 1_000_000));
        }
    }
    let mut took_us = [Vec::new(), Vec::new()];
    for pair in 0..PAIRS {
        for side in [pair % 2, 1 - pair % 2] {
            let transfer = |number| commands[side](&account(number), &account(number * 7 + 1), 30);
            took_us[side].push(batch_us(&mut hosts[side], pair, transfer));
        }
    }
    let extra_us = median(took_us[0].iter().zip(&took_us[1]).map(|(typed, plain)| typed - plain).collect());
    let [typed_us, plain_us] = took_us.map(median);
    println!(
        "transfer   typed {typed_us:.2} us, plain bytes {plain_us:.2} us | {extra_us:.2} us more, as the \
         median of {PAIRS} pairs of batches of {BATCH}"
    );
}

/// Puts to another machine until `stop` is set. Returns the longest latency of a put.
async fn use_another(client: Client, stop: Arc<AtomicBool>) -> Duration {
    let mut longest = Duration::ZERO;
    for number in 0.. {
        let begun = Instant::now();
        client.apply("kv", put(number)).await.expect("applied");
        longest = longest.max(begun.elapsed());
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
    longest
}

/// Keeps a hundred inputs in flight on one stream. Returns the inputs a second, and the node's processor time
/// for each in microseconds.
async fn load(node: &Node, client: &Client, subject: &Subject) -> (f64, f64) {
    let (sender, mut answers) = client.apply_stream().await.expect("a stream");
    let (before_us, begun) = (node.cpu_us(), Instant::now());
    let (mut sent, mut answered) = (0, 0);
    while begun.elapsed() < LOADED || answered < sent {
        while sent - answered < BATCH as u64 && begun.elapsed() < LOADED {
            sender.send(sent, "measured", (subject.command)(sent)).await.expect("sent");
            sent += 1;
        }
        let (_, result) =
            answers.next().await.expect("the stream continues").expect("each input has a response");
        assert!(matches!(result.expect("the input succeeds").outcome, Outcome::Ok(_)));
        answered += 1;
    }
    let rate = answered as f64 / begun.elapsed().as_secs_f64();
    (rate, (node.cpu_us() - before_us) as f64 / answered as f64)
}

/// Measures how much memory of the node a machine of this module takes after one command and one query.
async fn memory_bytes(node: &Node, client: &Client, digest: Digest, subject: &Subject) -> u64 {
    let before = node.memory_bytes();
    for number in 0..MACHINES {
        let name = format!("m{number}");
        client.create_machine(&name, &digest.to_string(), subject.configuration).await.expect("created");
        apply(client, &name, (subject.command)(0)).await;
        let fresh = Consistency::Linearizable;
        client.query(&name, subject.query.clone(), fresh).await.expect("answered").outcome.expect("ok");
    }
    node.memory_bytes().saturating_sub(before) / MACHINES as u64
}

async fn measure(subject: &Subject) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Node::start(directory.path());
    let client = node.client().with_timeout(REQUEST_TIMEOUT);
    let stop = Arc::new(AtomicBool::new(false));
    let other = tokio::spawn(use_another(node.client(), stop.clone()));

    let begun = Instant::now();
    let pushed = client.push_module(&subject.name, subject.component.clone(), |_| {}).await;
    let digest = pushed.expect("pushed").digest;
    let compiled = begun.elapsed();
    let created = client.create_machine("measured", &digest.to_string(), subject.configuration).await;
    created.expect("created");
    let asked = Instant::now();
    apply(&client, "measured", (subject.command)(0)).await;
    let (first, answered) = (asked.elapsed(), begun.elapsed());
    stop.store(true, Ordering::Relaxed);
    let longest = other.await.expect("the other client does not panic");

    let mut warm = Vec::new();
    for number in 0..WARM {
        let begun = Instant::now();
        apply(&client, "measured", (subject.command)(number as u64)).await;
        warm.push(begun.elapsed().as_secs_f64() * 1e3);
    }
    let (rate, cpu_us) = load(&node, &client, subject).await;
    let memory = memory_bytes(&node, &client, digest, subject).await;
    let in_memory_us = in_memory_us(subject);
    println!(
        "{:<10} {:>9} bytes | compiled {:>6.2} s, answers after {:>6.2} s, others waited {:>4.0} ms | first \
         {:>5.1} ms, warm {:>5.2} ms | {rate:>7.0}/s, {cpu_us:>6.1} us of CPU, {in_memory_us:>6.1} us in \
         memory | {:>5.2} MiB a machine",
        subject.name,
        subject.component.len(),
        compiled.as_secs_f64(),
        answered.as_secs_f64(),
        longest.as_secs_f64() * 1e3,
        first.as_secs_f64() * 1e3,
        median(warm),
        memory as f64 / f64::from(1 << 20),
    );
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let wanted: Vec<String> =
        std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|wanted| wanted == name);
    if is_wanted("typed") {
        compare_transfers();
    }
    if is_wanted("kv") {
        measure(&kv()).await;
    }
    let projects = tempfile::tempdir().expect("a temporary directory");
    for language in LANGUAGES.into_iter().filter(|language| is_wanted(language)) {
        match counter(language, projects.path()) {
            Ok(subject) => measure(&subject).await,
            Err(why) => println!("{language}: left out: {why}"),
        }
    }
}
