//! `statehouse machine`: creates, changes, inspects and deletes machines.
//!
//! # Layout
//! - `upgrade`, `rollback`: change the module; `rehearse`, `replay`: try a module on the machine's inputs
//! - `index_build`: shows the indexes that such a change builds
//! - `delete`: deletes a machine; `external_effects`: prints how that or a rollback affects others
//! - `rows`: exports and imports rows; `explain`: prints why a replica halted
//! - `logs`: prints lines and crashes; `figures`: prints the figures by function; `rewind`: sets the time
//!   back

pub(super) mod delete;
pub(super) mod explain;
pub(super) mod external_effects;
mod figures;
mod index_build;
mod logs;
pub(super) mod rehearse;
pub(super) mod replay;
mod rewind;
pub(super) mod rollback;
pub(super) mod rows;
pub(super) mod upgrade;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use serde_json::{Value, json};

use self::delete::DeleteCommand;
use self::logs::LogsCommand;
use self::rehearse::RehearseCommand;
use self::replay::ReplayCommand;
use self::rollback::VersionCommand;
use self::upgrade::UpgradeCommand;
use super::balance::ReplicasCommand;
use super::settings::{self, Assignment};
use super::{AlreadyPrinted, Global, Usage, module, outbox, output, payload, typed};
use crate::catalog::{REPLICAS_DEFAULT, REPLICAS_MAX};
use crate::client::Client;
use crate::config::ETCD_MACHINE;
use crate::error::Error;
use crate::id::{Digest, NodeId, Revision};
use crate::kv::Call;
use crate::kv::messages::RangeRequest;
use crate::messages::calls::GetFiguresResponse;
use crate::messages::{Consistency, MachineInfo, MemberInfo, ReplicaInfo, ReplicaReport, VerifiedReplica};
use crate::proto::v1;
use crate::toolchain::terminal::progress::Progress;

/// The label of the built-in key-value module.
pub const BUILTIN_KV: &str = "builtin:kv";

/// Create, change, inspect and delete machines
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
        statehouse machine create notes --module notes.component.wasm\n  \
        statehouse machine list")]
pub enum Machine {
    /// Create a machine that runs a module
    #[command(after_help = format!("A new cluster has the machine `kv` already; creating it again changes \
            nothing as long as it is empty.\n\n{}\n\nExamples:\n  statehouse machine create settings \
            --module builtin:kv\n  statehouse machine create notes --module notes.component.wasm --init \
            @notes.conf\n  statehouse machine create kv --module builtin:kv --set leases_max=5000 --set \
            history_age=1h\n  statehouse machine create orders \\\n    --module \
            2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae", payload::HELP))]
    Create(CreateCommand),
    /// Change settings of a machine: its limits, how much history is kept
    #[command(after_help = "leases_max: the most leases that may exist at the same time\n\
            sessions_max: the most sessions that may be open at the same time\n\
            session_window: commands of a session that may be unacknowledged\n\
            history_revisions: the most revisions whose events are kept for watchers\n\
            history_age: how long events are kept for watchers\n\
            history_bytes: the most bytes of events that are kept for watchers\n\
            command_rate: the most commands of clients a second\n\
            watches_max: the most watches of the machine that one node serves\n\
            state_bytes_max: the most bytes of keys and values, for a machine of the world `stored`\n\
            idempotency_ttl: how long idempotency keys are kept\n\
            idempotency_bytes: the most bytes of a user's idempotency keys and their answers\n\
            input_fuel: the work of one input, about one for each instruction\n\
            input_write_bytes: the most bytes of keys and values that one input writes\n\
            outbox_bytes: the most bytes of timers, messages and webhooks that wait or have failed\n\
            delivery_attempts: the attempts after which a timer or webhook is kept as failed\n\
            memory_bytes: the most memory of an instance, which holds the state of a resident machine\n\n\
            Examples:\n  \
            statehouse machine set kv leases_max=5000 history_age=1h\n  \
            statehouse machine set kv history_bytes=64MiB session_window=default")]
    Set {
        /// Name of the machine
        name: String,
        /// The settings; `default` resets one
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = settings::assignment)]
        set: Vec<Assignment>,
    },
    /// Let the commands of a batch share one instance of a stored machine, which is faster and less safe
    #[command(
        after_help = "By default, globals are reset after each call, so none can carry one caller's data to \
            another. Give that up only for code that keeps nothing in globals, and that passes `module check \
            --share-instances`. `machine show` says whether it is on.\n\n\
            Examples:\n  statehouse machine share-instances votes on\n  \
            statehouse machine share-instances votes off"
    )]
    ShareInstances {
        /// Name of the machine
        name: String,
        /// Whether they share instances
        #[arg(value_parser = ["on", "off"])]
        state: String,
    },
    /// Give a machine a new secret seed for its random numbers
    #[command(
        after_help = "Use it if the seed may have leaked with a backup, or if the machine has none, so \
            that its numbers can be predicted. New machines have one.\n\nExamples:\n  \
            statehouse machine seed-random lottery"
    )]
    SeedRandom {
        /// Name of the machine
        name: String,
    },
    Replicas(ReplicasCommand),
    Rehearse(RehearseCommand),
    Upgrade(UpgradeCommand),
    #[command(flatten)]
    Versions(VersionCommand),
    Replay(ReplayCommand),
    Rewind(rewind::RewindCommand),
    /// List all machines
    #[command(after_help = "Examples:\n  \
            statehouse machine list\n  \
            statehouse machine list --json | jq -r '.[].name'")]
    List,
    /// Show one machine, with its replicas and the figures of its functions
    #[command(after_help = "Examples:\n  statehouse machine show notes")]
    Show {
        /// Name of the machine
        name: String,
    },
    Logs(LogsCommand),
    /// Show the functions and types of a typed machine in WIT, with its tables and tasks as comments
    #[command(after_help = "Examples:\n  statehouse machine describe bank\n  \
            statehouse machine describe bank --json | jq -r '.commands[].name'")]
    Describe {
        /// Name of the machine
        name: String,
    },
    /// Compare a machine's replicas with each other, and check the checksums on their disks
    #[command(
        after_help = "The leader writes its state hash to the log, and each replica compares its own at that \
            index. A replica that differs halts and serves no reads. Waits for replicas that still compile \
            the module. Exits with 1 unless all are in lockstep.\n\nExamples:\n  \
            statehouse machine verify notes"
    )]
    Verify {
        /// Name of the machine
        name: String,
        /// Only compare the hashes, which takes no longer for a large machine
        #[arg(long)]
        quick: bool,
    },
    /// Replace a replica's state with the leader's
    #[command(
        after_help = "For a replica that halted because its state differs from the others, or any other \
            follower. It keeps its log and its vote, and serves nothing until it has the new state. If \
            replicas differ, the leader's hash needs a majority.\n\nExamples:\n  statehouse machine reseed \
            notes --node node-3\n  statehouse machine reseed notes --node node-1 --break-tie"
    )]
    Reseed {
        /// Name of the machine
        name: String,
        /// The name or id of the replica's node
        #[arg(long, value_name = "NODE")]
        node: String,
        /// Decide a tie between hashes against this replica, even if it leads; its state is lost for good
        #[arg(long)]
        break_tie: bool,
    },
    /// Show why a replica halted, and where it diverged from the others
    #[command(
        after_help = "Prints the first index whose effects differ from the leader's, and the differences: \
            outcomes, written keys, events, the clock. Values are shown by their lengths and \
            digests.\n\nExamples:\n  statehouse machine explain notes --node node-3"
    )]
    Explain {
        /// Name of the machine
        name: String,
        /// The name or id of the replica's node
        #[arg(long, value_name = "NODE")]
        node: String,
    },
    /// Print the rows of a stored machine as JSON lines
    #[command(
        after_help = "The first line describes the machine. Leases, sessions, the outbox with its timers, \
            events and settings, except the limits of an input, are left out: `statehouse backup` has them. \
            Warns if the outbox has entries.\n\nExamples:\n  \
            statehouse machine export notes > notes.jsonl"
    )]
    Export {
        /// Name of the machine
        name: String,
        /// Leave out the last line, by which an import detects a cut
        #[arg(long)]
        no_trailer: bool,
    },
    /// Create a machine from the output of `machine export`; the cluster must have its module
    #[command(after_help = "Examples:\n  statehouse machine import copy notes.jsonl")]
    Import {
        /// Name of the new machine
        name: String,
        /// The file, or - for standard input
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
        /// Give the rows to this module instead of the exported one, unchanged and without an upgrade
        #[arg(long, value_name = "DIGEST|FILE")]
        module: Option<String>,
    },
    Delete(DeleteCommand),
}

impl Machine {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        match self {
            Machine::Create(command) => {
                show(global, &command.run(&client).await?, &Names::of(&client).await?)
            }
            Machine::Set { name, set } => {
                let change = settings::settings(&set);
                let changed = client.configure_machine(&name, change).await?;
                show(global, &changed, &Names::of(&client).await?)
            }
            Machine::ShareInstances { name, state } => {
                let index = client.share_instances(&name, state == "on").await?;
                let text = format!("the sharing of instances of {name} is {state} after index {index}");
                let result = json!({ "machine": name, "shares_instances": state == "on", "index": index });
                global.print(result, text)
            }
            Machine::SeedRandom { name } => {
                let index = client.seed_random(&name).await?;
                let text = format!("{name} has a new secret seed after index {index}");
                global.print(json!({ "machine": name, "index": index }), text)
            }
            Machine::Replicas(command) => command.run(global, &client).await,
            Machine::Rehearse(command) => command.run(global, &client).await,
            Machine::Upgrade(command) => command.run(global, &client).await,
            Machine::Replay(command) => command.run(global, &client).await,
            Machine::Versions(command) => command.run(global, &client).await,
            Machine::List => list(global, &client.machines().await?, &Names::of(&client).await?),
            Machine::Show { name } => {
                let machine = client.machine_message(&name).await?;
                let (replicas, figures) = tokio::join!(client.replicas(&name), figures::read(&client, &name));
                show_whole(global, machine, &replicas?, figures?.as_ref(), &Names::of(&client).await?)
            }
            Machine::Logs(command) => command.run(global, &client).await,
            Machine::Describe { name } => describe(global, &client, &name).await,
            Machine::Verify { name, quick } => verify(global, &client, &name, quick).await,
            Machine::Rewind(command) => command.run(global, &client).await,
            Machine::Reseed { name, node, break_tie } => {
                let index = match break_tie {
                    true => client.break_tie(&name, &node).await?,
                    false => client.reseed_machine(&name, &node).await?,
                };
                let text = format!("the replica on {node} serves again, from index {index} on");
                global.print(json!({ "reseeded": name, "node": node, "applied_index": index.0 }), text)
            }
            Machine::Explain { name, node } => {
                let explanation = client.explain_machine(&name, &node).await?;
                explain::show(global, &explanation, &Names::of(&client).await?)
            }
            Machine::Export { name, no_trailer } => rows::export(&client, &name, !no_trailer).await,
            Machine::Import { name, file, module } => {
                rows::import(&client, &name, &file, module.as_deref(), global.json).await?;
                Box::pin(Machine::Show { name }.run(global)).await
            }
            Machine::Delete(command) => command.run(global, &client).await,
        }
    }
}

#[derive(Debug, Args)]
pub struct CreateCommand {
    /// Name of the machine
    name: String,
    /// The module to run: its digest, a file to push first, or `builtin:kv`
    #[arg(long, value_name = "DIGEST|FILE|builtin:kv")]
    module: String,
    /// The configuration that the guest receives at its creation; for a typed machine, the arguments of
    /// `init` as a JSON object or as NAME=VALUE words
    #[arg(long, value_name = "TEXT|@FILE|-", allow_negative_numbers = true)]
    init: Option<OsString>,
    /// Number of replicas; reached once the cluster has as many nodes
    #[arg(
        long,
        value_name = "N",
        default_value_t = REPLICAS_DEFAULT,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICAS_MAX))
    )]
    replicas: u32,
    /// Set a limit instead of using its default; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = settings::assignment)]
    set: Vec<Assignment>,
}

impl CreateCommand {
    async fn run(self, client: &Client) -> anyhow::Result<MachineInfo> {
        let name = &self.name;
        let configuration = payload::read(self.init.as_deref().unwrap_or_default(), false)?;
        let module = resolve(client, &self.module).await?;
        let init = typed::module_interface(client, name, &module).await?.and_then(|found| found.init);
        let configuration = typed::hook_input(init.as_ref(), "--init", configuration)?;
        let is_like_first = name == ETCD_MACHINE && module == BUILTIN_KV && configuration.is_empty();
        let settings = (!self.set.is_empty()).then(|| settings::settings(&self.set));
        let progress = Progress::start("creating the machine, once its replicas have compiled the module");
        let created = client.create_settled(name, &module, configuration, self.replicas, settings).await;
        drop(progress);
        match created {
            Err(Error::AlreadyExists(_)) if is_like_first && self.is_first_machine(client).await? => {
                match settings {
                    Some(settings) => Ok(client.configure_machine(name, settings).await?),
                    None => Ok(client.machine(name).await?),
                }
            }
            created => Ok(created?),
        }
    }

    /// Whether the existing machine is that of a new cluster and still empty. Older scripts create it
    /// themselves, because clusters used to begin without one.
    async fn is_first_machine(&self, client: &Client) -> Result<bool, Error> {
        let found = client.machine(&self.name).await?;
        if found.replicas_wanted != self.replicas || client.module(found.module).await?.label != BUILTIN_KV {
            return Ok(false);
        }
        let nothing = RangeRequest { key: vec![0], ..RangeRequest::default() };
        let asked = client.query(&self.name, nothing.to_envelope(), Consistency::Linearizable).await?;
        Ok(asked.revision == Revision::FIRST)
    }
}

async fn describe(global: &Global, client: &Client, name: &str) -> anyhow::Result<()> {
    let description = typed::description(client, name).await?;
    let interface = match typed::interface(client, name, false).await {
        // Tables can be described without an interface.
        Err(why)
            if description.is_some()
                && matches!(why.downcast_ref::<Error>(), Some(Error::FailedPrecondition(_))) =>
        {
            None
        }
        interface => Some(interface?),
    };
    typed::print_description(global, interface.as_ref(), description.as_ref())
}

/// Has the replicas read their checksums, and adds the problems to `replicas`.
async fn scrub(client: &Client, name: &str, replicas: &mut [VerifiedReplica]) -> Result<(), Error> {
    let _progress = Progress::start("reading the checksums on the disks");
    let mut problems = client.scrub_machine(name).await?.problems;
    for replica in replicas.iter_mut().filter(|replica| replica.standing.is_ok()) {
        if let Some(problem) = problems.remove(&replica.node.0) {
            replica.standing = Err(problem);
        }
    }
    Ok(())
}

async fn verify(global: &Global, client: &Client, name: &str, is_quick: bool) -> anyhow::Result<()> {
    let progress = Progress::start("waiting for the replicas, which may be compiling the module");
    let mut verified = client.verify_machine(name).await?;
    drop(progress);
    let names = Names::of(client).await?;
    if !is_quick {
        scrub(client, name, &mut verified.replicas).await?;
    }
    if global.json {
        let replica = |replica: &VerifiedReplica| {
            let (index, hash) = replica.standing.clone().ok().unzip();
            json!({
                "node": replica.node.to_string(),
                "name": names.name(replica.node),
                "applied_index": index.map(|index| index.0),
                "state_hash": hash.map(|hash| hash.to_string()),
                "failure": replica.standing.as_ref().err(),
            })
        };
        let replicas: Vec<Value> = verified.replicas.iter().map(replica).collect();
        output::json(&json!({ "index": verified.index.0, "replicas": replicas }))?;
    } else {
        let row = |replica: &VerifiedReplica| match &replica.standing {
            Ok((index, hash)) => {
                let hash = hash.to_string()[..16].to_owned();
                vec![names.name(replica.node), "in lockstep".into(), index.to_string(), hash]
            }
            Err(why) => {
                let why = output::printable(why.as_bytes());
                vec![names.name(replica.node), why, String::new(), String::new()]
            }
        };
        output::table_of(&["NODE", "STATE", "INDEX", "HASH"], &verified.replicas, row)?;
    }
    let all = verified.replicas.iter().all(|replica| replica.standing.is_ok());
    if all { Ok(()) } else { Err(AlreadyPrinted.into()) }
}

/// The names of the nodes.
pub struct Names(BTreeMap<NodeId, MemberInfo>);

impl Names {
    pub fn new(members: impl IntoIterator<Item = MemberInfo>) -> Names {
        Names(members.into_iter().map(|member| (member.node, member)).collect())
    }

    pub async fn of(client: &Client) -> Result<Names, Error> {
        Ok(Names::new(client.members().await?.1))
    }

    /// Returns a node's name, or its id if it was removed.
    pub fn name(&self, node: NodeId) -> String {
        self.0.get(&node).map_or_else(|| node.to_string(), |member| member.name.clone())
    }

    /// Whether the answering node can reach this one.
    fn is_reachable(&self, node: &NodeId) -> bool {
        self.0.get(node).is_some_and(|member| member.reachable)
    }
}

/// Resolves `--module`: pushes a file, or completes a shortened digest, and returns the digest.
pub async fn resolve(client: &Client, module: &str) -> anyhow::Result<String> {
    if module.starts_with("builtin:") || module.parse::<Digest>().is_ok() {
        return Ok(module.to_string());
    }
    let file = Path::new(module);
    if file.exists() {
        return Ok(module::push(client, file).await?.digest.to_string());
    }
    let Ok(prefix) = module.parse::<module::DigestPrefix>() else {
        let text = format!(
            "--module {module:?} is neither a file, nor a digest (12 to 64 hexadecimal digits), nor \
             `builtin:kv`"
        );
        return Err(Usage(text).into());
    };
    Ok(prefix.complete(client).await?.to_string())
}

/// Describes the state of the node's own replica.
fn state(machine: &MachineInfo, names: &Names) -> String {
    let own = machine.replica.as_ref();
    let reached = machine.replicas.iter().filter(|node| names.is_reachable(node)).count();
    let has_leader = own.and_then(|own| own.leader).is_some_and(|leader| names.is_reachable(&leader));
    match own.map(|own| &own.halted) {
        Some(Some(why)) => format!("halted: {}", output::printable(why.as_bytes())),
        _ if 2 * reached <= machine.replicas.len() && !has_leader => "no majority".into(),
        Some(None) => "serving".into(),
        None => "elsewhere".into(),
    }
}

pub fn machine_json(machine: &MachineInfo) -> Value {
    let replica = machine.replica.as_ref().map(|replica| {
        json!({
            "term": replica.term.0,
            "leader": replica.leader.map(|node| node.to_string()),
            "applied_index": replica.applied.0,
            "revision": replica.revision.0,
            "state_hash": replica.hash.to_string(),
            "halted": replica.halted,
            "state_bytes": replica.state_bytes,
            "memory_bytes": replica.memory_bytes,
            "rewinds": replica.rewinds,
            "fresh_instances": replica.fresh_instances,
        })
    });
    let settings = machine.settings.zip(machine.settings_in_force());
    json!({
        "name": machine.name,
        "module": machine.module.to_string(),
        "world": machine.world.name(),
        "created": output::time(machine.created),
        "group": machine.group.0,
        "input_fuel": machine.input_fuel,
        "engine": machine.engine,
        "memory_bytes_max": machine.memory_bytes_max,
        "replicas": machine.replicas.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "replicas_wanted": machine.replicas_wanted,
        "settings": settings.map(|(settings, in_force)| settings::as_json(&settings, &in_force)),
        "replica": replica,
    })
}

fn list(global: &Global, machines: &[MachineInfo], names: &Names) -> anyhow::Result<()> {
    if global.json {
        return Ok(output::json(&machines.iter().map(machine_json).collect())?);
    }
    table(machines, names)
}

/// Prints machines as a table, with shortened digests.
pub fn table(machines: &[MachineInfo], names: &Names) -> anyhow::Result<()> {
    let row = |machine: &MachineInfo| {
        let replica = machine.replica.as_ref();
        vec![
            machine.name.clone(),
            machine.world.name().to_string(),
            machine.module.to_string()[..12].to_string(),
            replica.and_then(|replica| replica.leader).map(|node| names.name(node)).unwrap_or_default(),
            replica.map(|replica| replica.applied.to_string()).unwrap_or_default(),
            replica.map(|replica| replica.revision.to_string()).unwrap_or_default(),
            state(machine, names),
        ]
    };
    output::table_of(&["NAME", "WORLD", "MODULE", "LEADER", "INDEX", "REVISION", "STATE"], machines, row)
}

/// Prints a machine with its outbox, its crashes, and the log positions of its replicas.
fn show_whole(
    global: &Global,
    mut machine: v1::Machine,
    replicas: &[ReplicaReport],
    figures: Option<&GetFiguresResponse>,
    names: &Names,
) -> anyhow::Result<()> {
    let (status, crashes, versions) =
        (machine.outbox.take(), machine.crashes.take(), machine.versions.take());
    let machine = &MachineInfo::try_from(machine)?;
    if global.json {
        let mut whole = machine_json(machine);
        if let Some(status) = &status {
            whole["outbox"] = outbox::status_json(status);
        }
        if let Some(crashes) = &crashes {
            whole["crashes"] = outbox::crashes_json(crashes);
        }
        if let Some(versions) = &versions {
            whole["versions"] = rollback::status_json(versions);
        }
        whole["figures"] = figures.map(figures::to_json).into();
        whole["replica_logs"] = replicas.iter().map(|replica| replica_json(replica, names)).collect();
        return Ok(output::json(&whole)?);
    }
    show(global, machine, names)?;
    let mut lines = rollback::show_lines(versions.as_ref());
    lines.extend(machine.replica.as_ref().and_then(instances_line));
    lines.extend(outbox::show_lines(status.as_ref(), crashes.as_ref()));
    lines.extend(figures.and_then(figures::core_line));
    if !lines.is_empty() {
        output::line(format_args!("\n{}", lines.join("\n")))?;
    }
    output::line("")?;
    let last = replicas.iter().filter_map(|replica| Some(replica.log.as_ref().ok()?.last)).max();
    let row = |replica: &ReplicaReport| {
        let name = names.name(replica.node);
        match &replica.log {
            Err(why) => {
                let why = output::printable(why.as_bytes());
                vec![name, String::new(), String::new(), String::new(), String::new(), why]
            }
            Ok(log) => {
                let state = match &log.halted {
                    Some(why) => format!("halted: {}", output::printable(why.as_bytes())),
                    None if log.asleep => "asleep".into(),
                    None => "awake".into(),
                };
                let lag = last.unwrap_or_default().saturating_sub(log.applied);
                let numbers = [log.applied, lag, log.last - log.start].map(|number| number.to_string());
                [name, log.role.clone()].into_iter().chain(numbers).chain([state]).collect()
            }
        }
    };
    output::table_of(&["NODE", "ROLE", "INDEX", "LAG", "LOG", "STATE"], replicas, row)?;
    figures.map_or(Ok(()), figures::show)
}

/// The line of `machine show` about the used instances on the answering node, if it has had any.
fn instances_line(replica: &ReplicaInfo) -> Option<String> {
    let fresh: u64 = replica.fresh_instances.values().sum();
    let reasons = replica.fresh_instances.iter().map(|(reason, count)| format!("{reason} {count}"));
    let line = format!("instances {} rewound, {fresh} fresh", replica.rewinds);
    if fresh > 0 {
        return Some(format!("{line} ({})", Vec::from_iter(reasons).join(", ")));
    }
    (replica.rewinds > 0).then_some(line)
}

fn replica_json(replica: &ReplicaReport, names: &Names) -> Value {
    let mut object = json!({
        "node": replica.node.to_string(),
        "name": names.name(replica.node),
        "failure": replica.log.as_ref().err(),
    });
    if let Ok(log) = &replica.log {
        object["term"] = json!(log.term);
        object["role"] = json!(log.role);
        object["log_start"] = json!(log.start);
        object["log_last"] = json!(log.last);
        object["committed_index"] = json!(log.committed);
        object["applied_index"] = json!(log.applied);
        object["asleep"] = json!(log.asleep);
        object["halted"] = json!(log.halted);
    }
    object
}

fn show(global: &Global, machine: &MachineInfo, names: &Names) -> anyhow::Result<()> {
    if global.json {
        return Ok(output::json(&machine_json(machine))?);
    }
    output::line(format_args!("name      {}", machine.name))?;
    output::line(format_args!("module    {}", machine.module))?;
    output::line(format_args!("world     {}", machine.world.name()))?;
    output::line(format_args!("created   {}", output::time(machine.created)))?;
    output::line(format_args!("group     {}", machine.group))?;
    output::line(format_args!("fuel      {} for each input", machine.input_fuel))?;
    let taken = machine.replica.as_ref().and_then(|replica| replica.memory_bytes);
    let taken = taken.map(|bytes| format!("{} taken, ", HumanBytes(bytes))).unwrap_or_default();
    output::line(format_args!("memory    {taken}{} at most", HumanBytes(machine.memory_bytes_max)))?;
    output::line(format_args!("engine    {}", machine.engine))?;
    if let Some(bytes) = machine.replica.as_ref().and_then(|replica| replica.state_bytes) {
        output::line(format_args!("state     {}", HumanBytes(bytes)))?;
    }
    let nodes: Vec<String> = machine.replicas.iter().map(|node| names.name(*node)).collect();
    let (there, wanted) = (nodes.len(), machine.replicas_wanted);
    let more = if (there as u32) < wanted { format!(" ({wanted} wanted)") } else { String::new() };
    output::line(format_args!("replicas  {}{more}", nodes.join(", ")))?;
    output::line(format_args!("state     {}", state(machine, names)))?;
    if let Some(replica) = &machine.replica {
        let leader = replica.leader.map_or("none".into(), |node| names.name(node));
        output::line(format_args!("leader    {leader}"))?;
        output::line(format_args!("term      {}", replica.term))?;
        output::line(format_args!("index     {}", replica.applied))?;
        output::line(format_args!("revision  {}", replica.revision))?;
        output::line(format_args!("hash      {}", replica.hash))?;
    }
    if let Some((settings, in_force)) = machine.settings.zip(machine.settings_in_force()) {
        output::line("")?;
        settings::show(&settings, &in_force)?;
    }
    Ok(())
}
