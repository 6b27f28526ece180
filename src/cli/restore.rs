//! `statehouse restore`: brings a backup into a running cluster, or into a new data directory.

use std::path::{Path, PathBuf};

use ::time::OffsetDateTime;
use ::time::format_description::well_known::Rfc3339;
use clap::Args;
use serde_json::{Value, json};

use super::backup::{cluster_id, progress, warn};
use super::{Global, Usage, lifecycle, output, serve};
use crate::backup::{self, Repository, RestoreOptions, RestorePoint, Restored};
use crate::catalog;
use crate::node::Node;
use crate::node::config::{CompileIn, NodeConfig};
use crate::wasm::compile::CompileLimits;

/// Restore a backup into a running cluster, or begin a new cluster from it
#[derive(Debug, Args)]
#[command(
    after_help = "Without --id, --to or --to-index, restores the newest backup and the log that was archived \
        after it. Existing machines, destinations and users are never replaced. The outbox of a restored \
        machine is paused.\n\nExamples:\n  statehouse restore \
        /var/backups/statehouse --data-dir /var/lib/statehouse --name a\n  statehouse restore \
        s3://backups/production --machine kv --as kv-before --to 2026-12-24T18:30:00Z"
)]
pub struct Restore {
    /// Where the backups are
    #[arg(value_name = "DIR|s3://BUCKET/PREFIX")]
    location: String,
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
    /// Let sessions and watches continue; only right if nothing was written after the backup
    #[arg(long)]
    keep_history: bool,
    /// Begin a new cluster in this empty directory, instead of using a running one
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Name of the new cluster's first node [default: node-1]
    #[arg(long, value_name = "NAME", requires = "data_dir", value_parser = serve::node_name)]
    name: Option<String>,
}

fn time_ms(text: &str) -> Result<u64, String> {
    let time = OffsetDateTime::parse(text.trim(), &Rfc3339).ok();
    let time_ms = time.and_then(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok());
    time_ms.ok_or_else(|| {
        "a time with its zone is expected, such as 2026-12-24T18:30:00Z or 2026-12-24T19:30:00+01:00".into()
    })
}

impl Restore {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        self.new_name.as_deref().map_or(Ok(()), catalog::check_name).map_err(Usage)?;
        let point = self
            .id
            .map(RestorePoint::Backup)
            .or(self.to.map(RestorePoint::Time))
            .or(self.to_index.map(RestorePoint::Index));
        let options = RestoreOptions {
            point: point.unwrap_or_default(),
            machine: self.machine.map(|name| (name.clone(), self.new_name.unwrap_or(name))),
            keep_history: self.keep_history,
            cluster: self.cluster,
        };
        let repository = Repository::open(&self.location)?;
        let Some(data_dir) = self.data_dir else {
            let restored =
                backup::restore(&global.client()?, &repository, &options, &progress(global)).await?;
            return print(global, &repository, &restored);
        };
        // Before the directory is created.
        options.select(&repository, &repository.inventory().await?)?;
        let name = self.name.as_deref().unwrap_or(lifecycle::NODE_NAME);
        let node = new_node(&data_dir, name).await?;
        let restored =
            node.all_or_nothing(backup::restore(&node, &repository, &options, &progress(global))).await;
        node.shutdown().await;
        print(global, &repository, &restored?)?;
        if !global.json {
            lifecycle::explain_how_to_start(&std::path::absolute(&data_dir)?, name);
        }
        Ok(())
    }
}

/// Begins a cluster of one node without sockets.
async fn new_node(data_dir: &Path, name: &str) -> anyhow::Result<Node> {
    if data_dir.join("identity").exists() {
        let text = format!("{} has the data of a node: give an empty directory", data_dir.display());
        return Err(Usage(text).into());
    }
    lifecycle::prepare_for(data_dir)?;
    let compile_in = CompileIn::Process(lifecycle::THIS_PROGRAM.into());
    let mut config = NodeConfig { bootstrap: true, compile_in, ..NodeConfig::new(data_dir, name) };
    // The highest values that the former cluster can have had.
    config.limits.module_bytes_max = 1 << 30;
    config.compile_seconds_max = CompileLimits::HIGHEST.seconds_max;
    config.compile_memory_bytes_max = CompileLimits::HIGHEST.memory_bytes_max;
    Ok(Node::open(config).await?)
}

fn print(global: &Global, repository: &Repository, restored: &Restored) -> anyhow::Result<()> {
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
    super::outbox::paused_notices(&paused, " is paused").into_iter().try_for_each(output::line)?;
    warn(warnings);
    Ok(())
}
