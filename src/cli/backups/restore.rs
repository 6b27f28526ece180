//! `statehouse restore`: brings a backup into a running cluster, or into a new data directory.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use clap::Args;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::backup::{cluster_id, progress, warn};
use super::corrections;
use super::keys::KeyOptions;
use super::restore_preview::preview;
use crate::backup::{self, Repository, RestoreOptions, RestorePlan, RestorePoint, Restored};
use crate::catalog;
use crate::cli::input::confirmation::confirm;
use crate::cli::users::lost_grants::RolesBefore;
use crate::cli::{Global, Usage, lifecycle, message_effects, output, serve};
use crate::messages::MessageEffects;
use crate::node::Node;
use crate::node::config::NodeConfig;
use crate::tls::ClusterAuthority;
use crate::wasm::compile::CompileLimits;

/// Restore a backup into a running cluster, or begin a new cluster from it
#[derive(Debug, Args)]
#[command(
    after_help = "Without --id, --to or --to-index, restores the newest backup and the log that was archived \
        after it. Existing machines, destinations and users are never replaced. The outbox of a restored \
        machine is paused. If messages between machines would be lost or repeated, the command says so \
        first, and asks on a terminal.\n\nExamples:\n  statehouse restore \
        /var/backups/statehouse --data-dir /var/lib/statehouse --name a\n  statehouse restore \
        s3://backups/production --machine kv --as kv-before --to 2026-12-24T18:30:00Z\n  statehouse restore \
        /var/backups/statehouse --machine list --module corrected.wasm"
)]
pub struct Restore {
    /// Where the backups are
    #[arg(value_name = "DIR|s3://BUCKET/PREFIX")]
    location: String,
    #[command(flatten)]
    key: KeyOptions,
    /// Restore a backup of this cluster, as `backup --list` names it; needed if the location has several
    #[arg(long, value_name = "CLUSTER", value_parser = cluster_id)]
    cluster: Option<u64>,
    /// Restore exactly this backup, as `backup --list` names it
    #[arg(long, value_name = "ID", group = "point")]
    id: Option<String>,
    /// Restore the state at this time, from the archived log
    #[arg(long, value_name = "TIME", group = "point", value_parser = time_ms)]
    to: Option<u64>,
    /// Restore the machine up to this index, from the archived log
    #[arg(long, value_name = "INDEX", group = "point", requires = "machine")]
    to_index: Option<u64>,
    /// Restore only this machine
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    /// Give the machine this name
    #[arg(long = "as", value_name = "NAME", requires = "machine")]
    new_name: Option<String>,
    /// Let this corrected module read the snapshot of a resident machine, and replace its module; can be
    /// repeated. With --machine, the file alone is enough
    #[arg(long = "module", value_name = "NAME=FILE")]
    modules: Vec<String>,
    /// Restore a resident machine even if it then saves much less than it has read
    #[arg(long)]
    accept_data_loss: bool,
    /// Let sessions and watches continue; only right if nothing was written after the backup
    #[arg(long)]
    keep_history: bool,
    /// Begin a new cluster in this empty directory, instead of using a running one
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Name of the new cluster's first node [default: node-1]
    #[arg(long, value_name = "NAME", requires = "data_dir", value_parser = serve::node_name)]
    name: Option<String>,
    /// Only try the resident machines, and show which messages between machines would be lost or repeated
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

fn time_ms(text: &str) -> Result<u64, String> {
    let time = text.trim().parse::<Timestamp>().ok();
    let time_ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    time_ms.ok_or_else(|| {
        "a time with its zone is expected, such as 2026-12-24T18:30:00Z or 2026-12-24T19:30:00+01:00".into()
    })
}

impl Restore {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        self.new_name.as_deref().map_or(Ok(()), catalog::check_full_name).map_err(Usage)?;
        let point = self
            .id
            .clone()
            .map(RestorePoint::Backup)
            .or(self.to.map(RestorePoint::Time))
            .or(self.to_index.map(RestorePoint::Index));
        let options = RestoreOptions {
            point: point.unwrap_or_default(),
            machine: self.machine.clone().map(|name| (name.clone(), self.new_name.clone().unwrap_or(name))),
            keep_history: self.keep_history,
            cluster: self.cluster,
        };
        let repository = self.key.apply(Repository::open(&self.location)?)?;
        repository.reading(Box::pin(self.restore(global, &repository, &options))).await?
    }

    async fn restore(
        &self,
        global: &Global,
        repository: &Repository,
        options: &RestoreOptions,
    ) -> anyhow::Result<()> {
        self.data_dir.as_deref().map_or(Ok(()), check_unused)?;
        let mut plan = RestorePlan::new(repository, options).await?;
        plan.authenticate(&progress(global)).await?;
        plan.accepts_data_loss = self.accept_data_loss;
        corrections::add(&mut plan, &self.modules, options.machine.as_ref()).await?;
        let mut running = None;
        if self.data_dir.is_none() {
            let client = global.client()?;
            let present = backup::describe(&client).await?;
            // A dry run comes before the deletion of the machines that are to be replaced.
            if !self.dry_run {
                plan.check_fits(&present)?;
            }
            running = Some((client, present));
        }
        corrections::check_needed(&mut plan, &progress(global)).await?;
        let effects = preview(&mut plan, running.as_ref(), &progress(global)).await?;
        if self.dry_run {
            return print_preview(global, &plan, &effects);
        }
        self.announce(&effects).await?;
        if let Some((client, _)) = &running {
            let roles = RolesBefore::read(client).await;
            let restored = plan.restore(client, &progress(global)).await;
            let names = Vec::from_iter(plan.machines.iter().map(|machine| machine.saved.name.as_str()));
            warn(&roles.lost_grants(client, &names).await);
            print(global, repository, &restored?, &effects)?;
        } else if let Some(data_dir) = &self.data_dir {
            let name = self.name.as_deref().unwrap_or(lifecycle::NODE_NAME);
            let node = new_node(data_dir, name).await?;
            let restored = node.all_or_nothing(plan.restore(&node, &progress(global))).await;
            node.shutdown().await;
            print(global, repository, &restored?, &effects)?;
            if !global.json {
                lifecycle::explain_how_to_start(&std::path::absolute(data_dir)?, name);
            }
        }
        Ok(())
    }

    /// Names the messages that will be lost or repeated. Scripts go on without a question.
    async fn announce(&self, effects: &MessageEffects) -> anyhow::Result<()> {
        let lines = message_effects::lines(effects);
        warn(&lines);
        if !lines.is_empty() && !self.yes && std::io::stdin().is_terminal() {
            // On another thread, so that the mark which keeps pruning away is renewed.
            let is_confirmed = tokio::task::spawn_blocking(|| confirm("Restore nevertheless?")).await??;
            anyhow::ensure!(is_confirmed, "nothing was restored");
        }
        Ok(())
    }
}

fn check_unused(data_dir: &Path) -> Result<(), Usage> {
    let problem = if data_dir.join("unfinished").exists() {
        "has the data of a restore or recovery that did not finish: empty it, or give an empty directory"
    } else if data_dir.join("identity").exists() {
        "has the data of a node: give an empty directory"
    } else {
        return Ok(());
    };
    Err(Usage(format!("{} {problem}", data_dir.display())))
}

/// Begins a cluster of one node without sockets, for a restore.
pub async fn new_node(data_dir: &Path, name: &str) -> anyhow::Result<Node> {
    check_unused(data_dir)?;
    lifecycle::prepare_for(data_dir)?;
    let compile_in = lifecycle::compile_in()?;
    let mut config = NodeConfig { bootstrap: true, compile_in, ..NodeConfig::new(data_dir, name) };
    // The highest values that the former cluster can have had.
    config.limits.module_bytes_max = 1 << 30;
    config.compile_seconds_max = CompileLimits::HIGHEST.seconds_max;
    config.compile_memory_bytes_max = CompileLimits::HIGHEST.memory_bytes_max;
    let node = Node::open_for_restore(config).await?;
    // Backups do not have the former cluster's authority.
    ClusterAuthority::of(data_dir).create_if_missing()?;
    Ok(node)
}

fn print_preview(global: &Global, plan: &RestorePlan, effects: &MessageEffects) -> anyhow::Result<()> {
    warn(&plan.warnings);
    let (id, mut lines) = (plan.backup.id(), message_effects::lines(effects));
    if lines.is_empty() {
        lines.push("no message between machines will be lost or repeated".into());
    }
    global.print(
        json!({ "backup": id, "messages": message_effects::as_json(effects), "warnings": plan.warnings }),
        format_args!("in a restore from backup {id}:\n{}", lines.join("\n")),
    )
}

fn print(
    global: &Global,
    repository: &Repository,
    restored: &Restored,
    effects: &MessageEffects,
) -> anyhow::Result<()> {
    let Restored { backup, cluster, machines, users, destinations, warnings } = restored;
    let paused = Vec::from_iter(machines.iter().filter(|it| it.outbox_paused).map(|machine| &machine.name));
    let (cluster, location) = (format!("{cluster:016x}"), repository.location());
    let machines =
        machines.iter().map(|machine| (&machine.name, machine.index, backup::timestamp(machine.time_ms)));
    if global.json {
        let machines: Value = machines
            .map(|(name, index, time)| json!({ "name": name, "index": index, "time": time }))
            .collect();
        warn(warnings);
        return Ok(output::json(&json!({
            "backup": backup,
            "cluster": cluster,
            "location": location,
            "machines": machines,
            "users": users,
            "destinations": destinations,
            "paused_outboxes": paused,
            "messages": message_effects::as_json(effects),
            "warnings": warnings,
        }))?);
    }
    output::line(format_args!("restored from backup {backup} of the cluster {cluster} in {location}"))?;
    let rows: Vec<_> =
        machines.map(|(name, index, time)| vec![name.clone(), index.to_string(), time]).collect();
    output::table(&["MACHINE", "INDEX", "LAST CHANGE"], &rows)?;
    if *users > 0 {
        output::line(format_args!(
            "users: {users}; their passwords and certificates work, but they need new tokens"
        ))?;
    }
    if *destinations > 0 {
        output::line(format_args!("destinations: {destinations}, with their secrets"))?;
    }
    crate::cli::outbox::paused_notices(&paused, " is paused").into_iter().try_for_each(output::line)?;
    warn(warnings);
    Ok(())
}
