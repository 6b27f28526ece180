//! `statehouse backup`: takes, lists, verifies and deletes backups. Also the options of `serve` that schedule
//! them.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{ArgGroup, Args, value_parser};
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};
use statehouse_internal_server::config::ARCHIVE_EVERY_MS;

use super::keys::{self, KeyOptions};
use super::verify::verify;
use crate::backup::{self, Period, Repository, SaveOptions, Schedule, ScheduleEvent, Summary};
use crate::cli::input::confirmation::confirm;
use crate::cli::input::duration;
use crate::cli::signals::Signals;
use crate::cli::{Global, Usage, lifecycle, output};
use crate::config::BackupSettings;
use crate::messages::backup::Manifest;
use crate::time;

/// Back up a running cluster: machines, modules, leases, sessions, settings and users
#[derive(Debug, Args)]
#[command(after_help = "Each backup stores only the data that earlier ones lack. S3 is configured by \
        AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL. With `serve --backup`, \
        the nodes take backups themselves.\n\nExamples:\n  statehouse backup /var/backups/statehouse\n  \
        statehouse backup s3://backups/production --key-file backup.key --keep 7\n  statehouse backup \
        /var/backups/statehouse --every 1h --keep 48 --archive-log\n  statehouse backup \
        /var/backups/statehouse --list\n  statehouse backup /var/backups/statehouse --delete \
        20261224T183000.000Z\n  statehouse backup /var/backups/statehouse --machine kv")]
#[command(group = ArgGroup::new("instead").conflicts_with_all(["machine", "keep", "every"]))]
#[command(group = ArgGroup::new("deletion").args(["delete", "delete_cluster"]))]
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
    /// List the backups and the times that can be restored instead
    #[arg(long, group = "instead")]
    list: bool,
    /// Check the checksums of all backups, and start their resident machines, instead
    #[arg(long, group = "instead")]
    verify: bool,
    /// Delete this backup instead, as --list names it
    #[arg(long, value_name = "ID", group = "instead")]
    delete: Option<String>,
    /// Delete all backups of this cluster instead, as --list names it
    #[arg(long, value_name = "CLUSTER", group = "instead", value_parser = cluster_id)]
    delete_cluster: Option<u64>,
    /// Let the key in this file open the encrypted backups too, instead
    #[arg(long, value_name = "FILE", group = "instead", requires = "key")]
    add_key: Option<PathBuf>,
    /// Remove the key with this id instead, as --list names it; give a key that stays
    #[arg(long, value_name = "ID", group = "instead", requires = "key", value_parser = keys::key_id)]
    remove_key: Option<String>,
    #[command(flatten)]
    key: KeyOptions,
    /// Begin a location in S3 without a key; every reader of the bucket then has all data and secrets
    #[arg(long, conflicts_with = "key")]
    unencrypted: bool,
    /// Do not ask before deleting
    #[arg(long, short, requires = "deletion")]
    yes: bool,
}

pub fn cluster_id(text: &str) -> Result<u64, String> {
    let id = u64::from_str_radix(text.trim(), 16);
    id.map_err(|_| "16 hexadecimal digits are expected, as `statehouse backup --list` shows them".into())
}

fn archive_interval_ms(text: &str) -> Result<u64, String> {
    Some(duration::milliseconds(text)?)
        .filter(|every_ms| ARCHIVE_EVERY_MS.contains(every_ms))
        .ok_or_else(|| "a time from 100ms to 5s is expected".into())
}

fn interval_ms(text: &str) -> Result<u64, String> {
    let is_in_range = |ms: &u64| (1_000..=365 * 86_400_000).contains(ms);
    Some(duration::milliseconds(text)?)
        .filter(is_in_range)
        .ok_or_else(|| "an interval from 1s to 365d is expected".into())
}

impl Backup {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let open = || self.key.apply(Repository::open(&self.location)?);
        if self.list {
            return list(global, &open()?).await;
        }
        if self.verify {
            return verify(global, &open()?).await;
        }
        lifecycle::keep_files_private();
        if self.delete.is_some() || self.delete_cluster.is_some() {
            return self.delete(global, &open()?).await;
        }
        if let Some(file) = &self.add_key {
            return keys::add(global, &open()?, file.clone()).await;
        }
        if let Some(id) = &self.remove_key {
            return keys::remove(global, &open()?, id).await;
        }

        let client = global.client()?;
        let mut repository = self.key.apply(Repository::create(&self.location)?)?;
        if self.unencrypted {
            repository = repository.unencrypted();
        }
        let options = SaveOptions { machine: self.machine, keep: self.keep.map(|keep| keep as usize) };
        let Some(every_ms) = self.every else {
            let summary = backup::save(&client, &repository, &options, &progress(global)).await?;
            print(global, &repository, &summary)?;
            return Ok(summary.manifest.check_complete()?);
        };
        let schedule =
            Schedule { options, every: Duration::from_millis(every_ms), archive_log: self.archive_log };
        let report = |event: ScheduleEvent| match event {
            ScheduleEvent::StandingBy => output::notice(
                "another program takes these backups; standing by. If it was killed, its lock expires within \
                 a minute",
            ),
            ScheduleEvent::Resumed(last) => output::notice(format_args!("the last backup is {}", last.id())),
            // Backups continue if nobody reads the output.
            ScheduleEvent::Saved(summary) => drop(print(global, &repository, summary)),
            ScheduleEvent::Failed(why) => tracing::error!(%why, "a backup failed; retrying"),
            ScheduleEvent::Verified(damage) => damage.iter().for_each(|why| tracing::error!("{why}")),
            ScheduleEvent::Archived(_) => {}
            ScheduleEvent::Gap { machine, after, until } => {
                tracing::warn!(machine, after, until, "the archived log has a gap")
            }
        };
        let mut signals = Signals::catch()?;
        let stop = async {
            signals.next().await;
        };
        let stopped = schedule.run_until(&client, &repository, time::seed(), &report, stop).await;
        stopped.context("the backups may lack the last changes before the stop")
    }

    async fn delete(&self, global: &Global, repository: &Repository) -> anyhow::Result<()> {
        let (inventory, location) = (repository.inventory().await?, repository.location());
        let is_named = |id: &String| self.delete.as_ref() == Some(id);
        let is_meant =
            |backup: &&Manifest| is_named(&backup.id()) || self.delete_cluster == Some(backup.cluster);
        let mut ids: Vec<String> = inventory.backups.iter().filter(is_meant).map(Manifest::id).collect();
        ids.extend(inventory.unreadable.into_iter().map(|(id, _)| id).filter(is_named));
        let (Some(first), Some(last)) = (ids.first(), ids.last()) else {
            anyhow::bail!("{location} has no such backup: see `statehouse backup {location} --list`");
        };
        let subject = match ids.len() {
            1 => format!("the backup {first}"),
            count => format!("{count} backups, from {first} to {last},"),
        };
        let question = format!("Delete {subject} in {location}? This cannot be undone.");
        let is_confirmed = self.yes || (std::io::stdin().is_terminal() && confirm(&question)?);
        anyhow::ensure!(is_confirmed, "nothing was deleted: confirm on a terminal, or give --yes");
        let warnings = Vec::from_iter(repository.delete_backups(&ids).await?);
        if global.json {
            return Ok(output::json(&json!({ "deleted": ids, "location": location, "warnings": warnings }))?);
        }
        warn(&warnings);
        Ok(output::line(format_args!("deleted {subject} in {location}"))?)
    }
}

/// Prints warnings to standard error.
pub fn warn(warnings: &[String]) {
    for warning in warnings {
        output::notice(format_args!("warning: {}", output::printable_lines(warning)));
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

fn print(global: &Global, repository: &Repository, summary: &Summary) -> std::io::Result<()> {
    let (Summary { manifest, added_bytes, warnings }, location) = (summary, repository.location());
    warn(warnings);
    if global.json {
        let mut backup = backup_json(manifest);
        backup["added_bytes"] = json!(added_bytes);
        backup["location"] = json!(location);
        backup["warnings"] = json!(warnings);
        return output::json(&backup);
    }
    let (size, added) = (HumanBytes(manifest.bytes()), HumanBytes(*added_bytes));
    let (id, scope) = (manifest.id(), scope(manifest));
    output::line(format_args!("backup {id}: {scope}, {size}; {added} written to {location}"))
}

fn scope(backup: &Manifest) -> String {
    let machines = match backup.machines.len() {
        _ if !backup.only.is_empty() => format!("only {}", backup.only),
        1 => "1 machine".to_owned(),
        count => format!("{count} machines"),
    };
    let interim = if backup.interim { ", interim" } else { "" };
    let incomplete = if backup.failures.is_empty() { "" } else { ", incomplete" };
    format!("{machines}{interim}{incomplete}")
}

fn backup_json(backup: &Manifest) -> Value {
    let machines = backup.machines.iter().map(|machine| {
        let head = machine.head().unwrap_or_default();
        let hash = head.hash.to_string();
        json!({ "name": machine.name, "index": head.index.0, "revision": head.revision.0, "hash": hash })
    });
    json!({
        "id": backup.id(),
        "time": backup::timestamp(backup.moment_ms()),
        "interim": backup.interim,
        "cluster": format!("{:016x}", backup.cluster),
        "bytes": backup.bytes(),
        "machines": machines.collect::<Value>(),
        "failures": backup.failures,
    })
}

async fn list(global: &Global, repository: &Repository) -> anyhow::Result<()> {
    let (inventory, mut periods) = repository.list().await?;
    let warnings: Vec<String> = inventory.errors().map(ToString::to_string).collect();
    warn(&warnings);
    let keys = repository.key_ids().await?;
    if global.json {
        return Ok(output::json(&json!({
            "location": repository.location(),
            "keys": keys,
            "given_key": repository.own_key_id(),
            "backups": inventory.backups.iter().map(backup_json).collect::<Value>(),
            "restorable": periods.iter().map(period_json).collect::<Value>(),
            "warnings": warnings,
        }))?);
    }
    let row = |backup: &Manifest| {
        let (time, size) = (backup::timestamp(backup.moment_ms()), HumanBytes(backup.bytes()).to_string());
        vec![backup.id(), time, scope(backup), size, format!("{:016x}", backup.cluster)]
    };
    output::table_of(&["ID", "TIME", "CONTENTS", "SIZE", "CLUSTER"], &inventory.backups, row)?;
    if let Some(own) = repository.own_key_id().filter(|_| !keys.is_empty()) {
        output::line(format_args!(
            "\nThe backups are encrypted. Their keys are {}; {own} was given.",
            keys.join(", ")
        ))?;
    }
    // The table above has the single moments.
    periods.retain(|period| period.from_ms < period.until_ms);
    if periods.is_empty() {
        return Ok(());
    }
    let row = |period: &Period| {
        let contents =
            if period.only.is_empty() { "all machines".into() } else { format!("only {}", period.only) };
        let [from, until] = [period.from_ms, period.until_ms].map(backup::timestamp);
        vec![from, until, contents, format!("{:016x}", period.cluster)]
    };
    output::line("\nAny moment in these periods can be restored:")?;
    output::table_of(&["FROM", "UNTIL", "CONTENTS", "CLUSTER"], &periods, row)
}

fn period_json(period: &Period) -> Value {
    json!({
        "cluster": format!("{:016x}", period.cluster),
        "machine": Some(&period.only).filter(|only| !only.is_empty()),
        "from": backup::timestamp(period.from_ms),
        "until": backup::timestamp(period.until_ms),
    })
}

/// Options of `serve` for scheduled backups.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Backup options")]
pub struct NodeBackups {
    /// Take backups of the cluster; of the nodes that share a location, one does so at a time
    #[arg(long, value_name = "DIR|s3://BUCKET/PREFIX")]
    backup: Option<String>,
    /// Time between two backups [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = interval_ms)]
    backup_every: Option<u64>,
    /// Number of backups that are kept [default: 48]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=10_000))]
    backup_keep: Option<u32>,
    /// Also archive the log, so that any moment can be restored
    #[arg(long)]
    archive_log: bool,
    /// Archive the log at this interval, from 100ms to 5s [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = archive_interval_ms)]
    archive_every: Option<u64>,
    /// Encrypt the backups with the key in this file; make one with `openssl rand -hex 32`
    #[arg(long, value_name = "FILE", conflicts_with = "backup_key_command")]
    backup_key_file: Option<PathBuf>,
    /// Encrypt the backups with the key that this command for `sh` prints
    #[arg(long, value_name = "COMMAND")]
    backup_key_command: Option<String>,
    /// Begin a location in S3 without a key; every reader of the bucket then has all data and secrets
    #[arg(long)]
    backup_unencrypted: bool,
}

impl NodeBackups {
    /// The repository and the schedule, if there are any. The options take precedence over the file.
    pub fn schedule(&self, file: &BackupSettings) -> anyhow::Result<Option<(Repository, Schedule)>> {
        if file.key_file.is_some() && file.key_command.is_some() {
            anyhow::bail!(Usage("[backup] has both `key_file` and `key_command`: leave one out".into()));
        }
        let key = keys::key_of(self.backup_key_file.as_ref(), self.backup_key_command.as_ref())
            .or_else(|| keys::key_of(file.key_file.as_ref(), file.key_command.as_ref()));
        let is_unencrypted = self.backup_unencrypted || file.unencrypted == Some(true);
        if is_unencrypted && key.is_some() {
            anyhow::bail!(Usage(
                "the backups have a key, and are also to be unencrypted: leave one out".into()
            ));
        }

        let interval_ms = self.archive_every.or(file.archive_every_ms);
        let archive_log = self.archive_log || file.archive_log == Some(true);
        let Some(location) = self.backup.as_ref().or(file.to.as_ref()) else {
            if archive_log
                || key.is_some()
                || is_unencrypted
                || interval_ms.is_some()
                || self.backup_every.is_some()
                || self.backup_keep.is_some()
                || file.times != Default::default()
            {
                anyhow::bail!(Usage("backups need a location: give --backup, or `to` in [backup]".into()));
            }
            return Ok(None);
        };
        let options =
            SaveOptions { machine: None, keep: Some(self.backup_keep.unwrap_or(file.times.keep) as usize) };
        let every = Duration::from_millis(self.backup_every.unwrap_or(file.times.every_ms));
        let mut repository = keys::with_node_key(Repository::create(location)?, key)?;
        if is_unencrypted {
            repository = repository.unencrypted();
        }
        if let Some(interval_ms) = interval_ms {
            repository = repository.with_log_interval(Duration::from_millis(interval_ms));
        }
        Ok(Some((repository, Schedule { options, every, archive_log })))
    }
}
