//! `statehouse backup`: takes, lists and verifies backups. Also the options of `serve` that schedule them.

use std::time::Duration;

use clap::{Args, value_parser};
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};

use super::input::duration;
use super::{Global, Usage, lifecycle, output};
use crate::backup::messages::Manifest;
use crate::backup::{self, Repository, SaveOptions, Schedule, ScheduleEvent, Summary};
use crate::config::BackupSettings;
use crate::time;

/// Back up a running cluster: machines, modules, leases, sessions, settings and users
#[derive(Debug, Args)]
#[command(after_help = "Each backup stores only the data that earlier ones lack. S3 is configured by \
        AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL. With `serve --backup`, \
        the nodes take backups themselves.\n\nExamples:\n  statehouse backup /var/backups/statehouse\n  \
        statehouse backup s3://backups/production --machine kv --keep 7\n  statehouse backup \
        /var/backups/statehouse --every 1h --keep 48 --archive-log\n  statehouse backup \
        /var/backups/statehouse --list")]
pub struct Backup {
    /// Where the backups are
    #[arg(value_name = "DIR|s3://BUCKET/PREFIX")]
    location: String,
    /// Back up only this machine
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    /// Afterwards, delete all but this many backups of the cluster, or of the machine
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=10_000))]
    keep: Option<u32>,
    /// Keep running, and take a backup at this interval
    #[arg(long, value_name = "TIME", value_parser = interval_ms)]
    every: Option<u64>,
    /// Also archive the log, so that any moment can be restored
    #[arg(long, requires = "every")]
    archive_log: bool,
    /// List the backups instead
    #[arg(long, conflicts_with_all = ["machine", "keep", "every", "verify"])]
    list: bool,
    /// Read all backups and check their checksums instead
    #[arg(long, conflicts_with_all = ["machine", "keep", "every"])]
    verify: bool,
}

fn interval_ms(text: &str) -> Result<u64, String> {
    let is_in_range = |ms: &u64| (1_000..=365 * 86_400_000).contains(ms);
    Some(duration::milliseconds(text)?)
        .filter(is_in_range)
        .ok_or_else(|| "an interval from 1s to 365d is expected".into())
}

impl Backup {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        if self.list {
            return list(global, &Repository::open(&self.location)?.backups().await?);
        }
        if self.verify {
            return verify(global, &self.location).await;
        }
        lifecycle::keep_files_private();
        let (client, repository) = (global.client()?, Repository::create(&self.location)?);
        let options = SaveOptions { machine: self.machine, keep: self.keep.map(|keep| keep as usize) };
        let Some(every_ms) = self.every else {
            let summary = backup::save(&client, &repository, &options, &progress(global)).await?;
            print(global, &summary)?;
            return Ok(summary.manifest.check_complete()?);
        };
        let schedule =
            Schedule { options, every: Duration::from_millis(every_ms), archive_log: self.archive_log };
        let report = |event: ScheduleEvent| match event {
            ScheduleEvent::StandingBy => output::tell("another program takes these backups; standing by"),
            ScheduleEvent::Resumed(last) => output::tell(format_args!("the last backup is {}", last.id())),
            // Backups continue if nobody reads the output.
            ScheduleEvent::Saved(summary) => drop(print(global, summary)),
            ScheduleEvent::Failed(why) => tracing::error!(%why, "a backup failed; retrying"),
        };
        match schedule.run(&client, &repository, time::seed(), &report).await {}
    }
}

/// Shows on a terminal what is being copied, until the returned function is dropped.
pub fn progress(global: &Global) -> impl Fn(&str, u64) + Sync {
    let style = ProgressStyle::with_template("{msg}: {bytes} so far, {bytes_per_sec}")
        .expect("the template is valid");
    let bar = if global.json { ProgressBar::hidden() } else { ProgressBar::no_length() };
    let bar = bar.with_style(style).with_finish(ProgressFinish::AndClear);
    move |name, bytes| {
        bar.set_message(output::printable(name.as_bytes()));
        bar.inc(bytes);
    }
}

fn print(global: &Global, Summary { manifest, added_bytes }: &Summary) -> std::io::Result<()> {
    if global.json {
        let mut backup = backup_json(manifest);
        backup["added_bytes"] = json!(added_bytes);
        return output::json(&backup);
    }
    let (size, added) = (HumanBytes(manifest.bytes()), HumanBytes(*added_bytes));
    output::line(format_args!("backup {}: {}, {size}; {added} written", manifest.id(), scope(manifest)))
}

fn scope(backup: &Manifest) -> String {
    let incomplete = if backup.failures.is_empty() { "" } else { ", incomplete" };
    match backup.machines.len() {
        _ if !backup.only.is_empty() => format!("only {}{incomplete}", backup.only),
        1 => format!("1 machine{incomplete}"),
        count => format!("{count} machines{incomplete}"),
    }
}

fn backup_json(backup: &Manifest) -> Value {
    let machines = backup.machines.iter().map(|machine| {
        let head = machine.head().unwrap_or_default();
        let hash = head.hash.to_string();
        json!({ "name": machine.name, "index": head.index.0, "revision": head.revision.0, "hash": hash })
    });
    json!({
        "id": backup.id(),
        "time": backup::timestamp(backup.time_ms),
        "cluster": format!("{:016x}", backup.cluster),
        "bytes": backup.bytes(),
        "machines": machines.collect::<Value>(),
        "failures": backup.failures,
    })
}

fn list(global: &Global, backups: &[Manifest]) -> anyhow::Result<()> {
    let backups = backups.iter().filter(|backup| !backup.interim);
    if global.json {
        return Ok(output::json(&json!({ "backups": backups.map(backup_json).collect::<Value>() }))?);
    }
    let row = |backup: &Manifest| {
        let (time, size) = (backup::timestamp(backup.time_ms), HumanBytes(backup.bytes()).to_string());
        vec![backup.id(), time, scope(backup), size, format!("{:016x}", backup.cluster)]
    };
    Ok(output::table(&["ID", "TIME", "CONTENTS", "SIZE", "CLUSTER"], &backups.map(row).collect::<Vec<_>>())?)
}

async fn verify(global: &Global, location: &str) -> anyhow::Result<()> {
    let repository = Repository::open(location)?;
    anyhow::ensure!(!repository.backups().await?.is_empty(), "there is no backup in {location}");
    let errors: Vec<String> =
        repository.verify(&progress(global)).await?.iter().map(ToString::to_string).collect();
    anyhow::ensure!(errors.is_empty(), errors.join("\n"));
    match global.json {
        true => Ok(output::json(&json!({ "intact": true }))?),
        false => Ok(output::line("all backups are intact")?),
    }
}

/// Options of `serve` for scheduled backups.
#[derive(Clone, Debug, Default, Args)]
pub struct NodeBackups {
    /// Take backups of the cluster; of the nodes that share a location, one does so at a time
    #[arg(long, value_name = "DIR|s3://BUCKET/PREFIX", help_heading = "Backup options")]
    backup: Option<String>,
    /// Time between two backups [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = interval_ms, help_heading = "Backup options")]
    backup_every: Option<u64>,
    /// Number of backups that are kept [default: 48]
    #[arg(long, value_name = "N", help_heading = "Backup options")]
    #[arg(value_parser = value_parser!(u32).range(1..=10_000))]
    backup_keep: Option<u32>,
    /// Also archive the log, so that any moment can be restored
    #[arg(long, help_heading = "Backup options")]
    archive_log: bool,
}

impl NodeBackups {
    /// The repository and the schedule, if there are any. The options take precedence over the file.
    pub fn schedule(&self, file: &BackupSettings) -> anyhow::Result<Option<(Repository, Schedule)>> {
        let archive_log = self.archive_log || file.archive_log == Some(true);
        let Some(location) = self.backup.as_ref().or(file.to.as_ref()) else {
            if archive_log
                || self.backup_every.is_some()
                || self.backup_keep.is_some()
                || file.times != Default::default()
            {
                return Err(
                    Usage("backups need a location: give --backup, or `to` in [backup]".into()).into()
                );
            }
            return Ok(None);
        };
        let options =
            SaveOptions { machine: None, keep: Some(self.backup_keep.unwrap_or(file.times.keep) as usize) };
        let every = Duration::from_millis(self.backup_every.unwrap_or(file.times.every_ms));
        Ok(Some((Repository::create(location)?, Schedule { options, every, archive_log })))
    }
}
