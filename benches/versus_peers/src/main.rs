//! Compares an uploaded machine with a Lua function in Valkey and a stored function in PostgreSQL. All run
//! the same bank transfers from one generator, in turn. An answer means that the transfer is synced, and with
//! three nodes that another node has it too. At the end, every balance is checked.

mod bank;
mod cluster;
mod load;
mod postgres;
mod process;
mod report;

mod valkey;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};

use crate::bank::{Bank, Operation, Server};
use crate::cluster::{Cluster, Guest};
use crate::load::{Load, Shape};
use crate::postgres::Postgres;
use crate::process::{Processes, resident_mib};
use crate::valkey::Valkey;

/// Time for transfers before the first row, in which servers allocate files and fill caches.
const WARM_UP: Duration = Duration::from_secs(3);

const ONE_CLIENT: Shape = Shape::Calls { clients: 1, tasks: 1 };
const MANY_CLIENTS: Shape = Shape::Calls { clients: 100, tasks: 1 };
const SOME_TASKS: Shape = Shape::Calls { clients: 10, tasks: 10 };
const MANY_TASKS: Shape = Shape::Calls { clients: 1, tasks: 100 };
const PIPELINED: Shape = Shape::Pipelined { clients: 10, depth: 256 };

/// The rows: a name, the operation, and the shapes of the load on Statehouse and on its peers.
const ROWS: [(&str, Operation, Shape, Shape); 12] = [
    ("transfers, one client", Operation::Transfer, ONE_CLIENT, ONE_CLIENT),
    ("transfers, 100 clients", Operation::Transfer, MANY_CLIENTS, MANY_CLIENTS),
    ("transfers, 2,560 in flight", Operation::Transfer, PIPELINED, PIPELINED),
    (
        "transfers, our 10 clients of 10 tasks, their 100 clients",
        Operation::Transfer,
        SOME_TASKS,
        MANY_CLIENTS,
    ),
    ("transfers, our client of 100 tasks, their 100 clients", Operation::Transfer, MANY_TASKS, MANY_CLIENTS),
    ("transfers, 100 tasks of a client", Operation::Transfer, MANY_TASKS, MANY_TASKS),
    ("hot transfers, 100 clients", Operation::HotTransfer, MANY_CLIENTS, MANY_CLIENTS),
    ("hot transfers, 2,560 in flight", Operation::HotTransfer, PIPELINED, PIPELINED),
    ("queries, one client", Operation::Balance, ONE_CLIENT, ONE_CLIENT),
    ("queries, 100 clients", Operation::Balance, MANY_CLIENTS, MANY_CLIENTS),
    ("queries, our client of 100 tasks, their 100 clients", Operation::Balance, MANY_TASKS, MANY_CLIENTS),
    ("queries, 2,560 in flight", Operation::Balance, PIPELINED, PIPELINED),
];

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Peer {
    Valkey,
    Postgresql,
    None,
}

/// Prints the rates of each row, with their ratios to the first server of the row.
#[derive(Parser)]
struct Options {
    /// Optimized builds of `statehouse`; several are compared with each other
    #[arg(required = true)]
    programs: Vec<PathBuf>,
    /// The servers to compare with
    #[arg(long, value_delimiter = ',', default_value = "valkey,postgresql")]
    peers: Vec<Peer>,
    /// The sizes of the clusters
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    nodes: Vec<usize>,
    /// Only the rows whose names contain this text; may be repeated
    #[arg(long)]
    rows: Vec<String>,
    /// Also run the typed bank in these languages, such as rust,go,ts,python, or its components (`.wasm`)
    #[arg(long, value_delimiter = ',')]
    typed: Vec<String>,
    /// Leave out the bank without types
    #[arg(long, requires = "typed")]
    typed_only: bool,
    /// Also spread the accounts over these numbers of machines, such as 10,1000
    #[arg(long, value_delimiter = ',')]
    machines: Vec<usize>,
    /// Also run the last bank with idempotency keys, after storing this many. Its ratio is to that bank
    #[arg(long)]
    keys: Option<usize>,
    /// Also send the transfers of one Valkey node with `valkey-benchmark`, as a check of this generator
    #[arg(long)]
    valkey_benchmark: bool,
    /// How many times each server runs each row
    #[arg(long, default_value = "5")]
    rounds: std::num::NonZeroUsize,
    /// The length of a run. In shorter ones, flushes and compactions may happen during another server's turn
    #[arg(long, default_value = "10", value_parser = seconds)]
    seconds: Duration,
}

fn seconds(text: &str) -> Result<Duration> {
    let seconds = text.parse()?;
    ensure!((0.1..=86_400.0).contains(&seconds), "choose from 0.1 to 86400");
    Ok(Duration::from_secs_f64(seconds))
}

/// A column of the table.
struct Subject {
    name: String,
    bank: Bank,
}

fn main() -> Result<()> {
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut guests = Vec::from_iter((!options.typed_only).then(Guest::plain));
    for language in &options.typed {
        guests.push(Guest::typed(&options.programs[0], language)?);
    }
    for &nodes in &options.nodes {
        // Dropped after the subjects, which stops the servers.
        let mut servers = Vec::new();
        let mut subjects = runtime.block_on(start(&options, nodes, &guests, &mut servers))?;
        for subject in &mut subjects {
            runtime.block_on(subject.bank.open_accounts())?;
            let load = Load { operation: Operation::Transfer, shape: MANY_CLIENTS, time: WARM_UP };
            load.run(&mut subject.bank)?;
            if let Some(keys) = options.keys.filter(|_| subject.bank.has_keys()) {
                store_keys(&mut subject.bank, keys)?;
            }
        }
        measure(&options, nodes, &mut subjects)?;
        for subject in &subjects {
            runtime.block_on(subject.bank.check_balances())?;
        }
        println!("\nAll balances are correct.");
    }
    Ok(())
}

async fn start(
    options: &Options,
    nodes: usize,
    guests: &[Guest],
    servers: &mut Vec<Processes>,
) -> Result<Vec<Subject>> {
    let mut subjects = Vec::new();
    if options.peers.contains(&Peer::Valkey) {
        let (valkey, processes) = Valkey::start(nodes).await?;
        subjects.push(Subject { name: "Valkey".into(), bank: Bank::new(valkey.into(), processes.ids()) });
        servers.push(processes);
    }
    if options.peers.contains(&Peer::Postgresql) {
        let (postgres, processes) = Postgres::start(nodes).await?;
        let bank = Bank::new(postgres.into(), processes.ids());
        subjects.push(Subject { name: "PostgreSQL".into(), bank });
        servers.push(processes);
    }
    let spread = options.machines.iter().map(|&machines| (&guests[0], machines, false));
    let mut variants = Vec::from_iter(guests.iter().map(|guest| (guest, 1, false)).chain(spread));
    let keyed = options.keys.and(variants.last()).map(|&(guest, machines, _)| (guest, machines, true));
    variants.extend(keyed);
    for program in &options.programs {
        // Each has a cluster of its own, so that many machines do not slow a single one down.
        for &(guest, machines, has_keys) in &variants {
            let (mut cluster, processes) = Cluster::start(program, nodes, guest, machines).await?;
            cluster.has_keys = has_keys;
            let mut name = program.file_name().unwrap_or_default().display().to_string();
            name.extend(guest.language.as_ref().map(|language| format!(", typed {language}")));
            name.extend((machines > 1).then(|| format!(", {machines} machines")));
            name.extend(has_keys.then_some(", keys"));
            subjects.push(Subject { name, bank: Bank::new(cluster.into(), processes.ids()) });
            servers.push(processes);
        }
    }
    Ok(subjects)
}

/// Sends at least this many transfers with keys, and prints the first node's memory on the way.
fn store_keys(bank: &mut Bank, keys: usize) -> Result<()> {
    let load = Load { operation: Operation::Transfer, shape: PIPELINED, time: Duration::from_secs(10) };
    let mut stored = 0;
    while stored < keys {
        stored += load.run(bank)?.requests;
        println!("{stored} keys: {} MiB", resident_mib(bank.process_ids[0])?);
    }
    Ok(())
}

fn measure(options: &Options, nodes: usize, subjects: &mut [Subject]) -> Result<()> {
    let is_wanted = |name: &str| options.rows.is_empty() || options.rows.iter().any(|row| name.contains(row));
    for (name, operation, ours, theirs) in ROWS.into_iter().filter(|(name, ..)| is_wanted(name)) {
        let mut runs = vec![Vec::new(); subjects.len()];
        let is_checked = options.valkey_benchmark && nodes == 1 && matches!(operation, Operation::Transfer);
        let mut checks = Vec::new();
        for _ in 0..options.rounds.get() {
            for (subject, runs) in subjects.iter_mut().zip(&mut runs) {
                let shape = if subject.bank.is_statehouse() { ours } else { theirs };
                let load = Load { operation, shape, time: options.seconds };
                let run = load.run(&mut subject.bank)?;
                runs.push(run);
                if is_checked && let Server::Valkey(valkey) = &subject.bank.server {
                    checks.push(valkey.benchmark(shape, run.requests)?);
                }
            }
        }
        println!("\n{nodes} node(s), {name}");
        for (at, subject) in subjects.iter().enumerate() {
            let reference = if subject.bank.has_keys() { at - 1 } else { 0 };
            println!("  {:<32} {}", subject.name, report::line(&runs[at], &runs[reference]));
        }
        if !checks.is_empty() {
            println!("  {:<32} {}", "Valkey, by valkey-benchmark", report::rates(&checks, &runs[0]));
        }
    }
    Ok(())
}
