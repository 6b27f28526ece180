//! `statehouse outbox`: lists, retries and drops the timers, messages and webhooks of a machine, and pauses
//! them.

mod pausing;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use anyhow::Context;
use clap::{ArgGroup, Subcommand};
use indicatif::HumanBytes;
use serde_json::{Value, json};

pub use self::pausing::paused_notices;
use super::input::confirmation::confirm;
use super::{Global, duration, output};
use crate::client::Client;
use crate::error::Error;
use crate::id::LogTime;
use crate::json::bytes_json;
use crate::machine::outbox::STEP_ENTRIES_MAX;
use crate::messages::{OutboxChange, OutboxEntry, OutboxStatus, OutboxSweep, UnattendedCrashes};
use crate::node::Repair;
use crate::proto::v1::{ChangeOutboxRequest, ListOutboxRequest};

/// The part of a payload that a table shows.
const SHOWN_BYTES_MAX: usize = 60;
/// An error names at most this many ids.
const NAMED_IDS_MAX: usize = 20;

/// List, retry, drop and pause the timers, messages and webhooks of a machine
#[derive(Debug, Subcommand)]
#[command(
    after_help = "These commands need the right `manage` on the machine; `list` also needs `query`.\n\n\
        Examples:\n  statehouse outbox list orders --failed\n  statehouse outbox retry orders --all"
)]
pub enum OutboxCommand {
    /// Show the counts, then the failed entries, then the waiting ones
    #[command(after_help = "TIME is that of the next attempt, or of the failure.\n\nExamples:\n  \
            statehouse outbox list orders\n  \
            statehouse outbox list orders --failed --json | jq '.entries[].reason'")]
    List {
        /// Name of the machine
        machine: String,
        /// Show only the failed entries
        #[arg(long, conflicts_with = "waiting")]
        failed: bool,
        /// Show only the waiting entries
        #[arg(long)]
        waiting: bool,
        /// Show at most this many entries, up to 1000000; 0 shows only the counts
        #[arg(long, value_name = "N", default_value_t = 100)]
        #[arg(value_parser = clap::value_parser!(u32).range(..=1_000_000))]
        limit: u32,
    },
    /// Try entries again at once whose last attempt failed
    #[command(group = ArgGroup::new("entries").required(true))]
    // The generated usage would put the group before the machine.
    #[command(override_usage = "statehouse outbox retry [OPTIONS] <MACHINE> <ID...|--all>")]
    #[command(after_help = "A message gets a new id, and follows those that wait. Exits with 1 if a named \
            entry was not changed.\n\nExamples:\n  statehouse outbox retry orders 7 9\n  \
            statehouse outbox retry orders --all")]
    Retry {
        /// Name of the machine
        machine: String,
        /// Ids of the entries
        #[arg(value_name = "ID", group = "entries")]
        ids: Vec<u64>,
        /// Retry all entries that have failed, or wait for another attempt
        #[arg(long, group = "entries")]
        all: bool,
    },
    /// Delete entries
    #[command(group = ArgGroup::new("entries").required(true))]
    #[command(override_usage = "statehouse outbox drop [OPTIONS] <MACHINE> <ID...|--failed|--all>")]
    #[command(after_help = "If a message or webhook has a reply, the machine receives it with the status \
            `unknown`. Exits with 1 if a named entry does not exist.\n\nExamples:\n  \
            statehouse outbox drop orders 7 9\n  statehouse outbox drop orders --failed")]
    Drop {
        /// Name of the machine
        machine: String,
        /// Ids of the entries
        #[arg(value_name = "ID", group = "entries")]
        ids: Vec<u64>,
        /// Drop all failed entries
        #[arg(long, group = "entries")]
        failed: bool,
        /// Drop all entries, also the timers that are not due yet; asks first
        #[arg(long, group = "entries")]
        all: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Stop timers and deliveries; the machine still takes commands and messages
    #[command(after_help = "Examples:\n  statehouse outbox pause orders stock")]
    Pause {
        /// Names of the machines
        #[arg(value_name = "MACHINE", required = true)]
        machines: Vec<String>,
    },
    /// Let timers fire and deliveries continue, after a pause or a restore
    #[command(group = ArgGroup::new("outboxes").required(true))]
    #[command(after_help = "Exits with 1 if an outbox was not resumed. Goes on after an error, unless many \
        machines do not answer.\n\n\
        Examples:\n  statehouse outbox resume orders stock\n  statehouse outbox resume --all")]
    Resume {
        /// Names of the machines
        #[arg(value_name = "MACHINE", group = "outboxes")]
        machines: Vec<String>,
        /// Resume every paused outbox, also those that an operator has paused; also needs the right `query`
        #[arg(long, group = "outboxes")]
        all: bool,
    },
}

impl OutboxCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        match self {
            OutboxCommand::List { machine, failed, waiting, limit } => {
                let parts = [(!waiting).then_some(true), (!failed).then_some(false)];
                Listing::read(&client, &machine, parts.into_iter().flatten(), limit).await?.print(global)
            }
            OutboxCommand::Retry { machine, ids, all } => {
                let repairer = Repairer { global, client, machine, repair: Repair::Retry };
                if all { repairer.sweep(false).await } else { repairer.named(ids).await }
            }
            OutboxCommand::Drop { machine, ids, failed, all, yes } => {
                if all && !yes {
                    confirm_drop(&client, &machine).await?;
                }
                let repairer = Repairer { global, client, machine, repair: Repair::Drop };
                if all || failed { repairer.sweep(failed).await } else { repairer.named(ids).await }
            }
            OutboxCommand::Pause { machines } => pausing::set_paused(global, &client, machines, true).await,
            OutboxCommand::Resume { all: true, .. } => pausing::resume_all(global, &client).await,
            OutboxCommand::Resume { machines, .. } => {
                pausing::set_paused(global, &client, machines, false).await
            }
        }
    }
}

async fn confirm_drop(client: &Client, machine: &str) -> anyhow::Result<()> {
    let entries = client.machine_message(machine).await?.outbox.unwrap_or_default().entries();
    let question = format!("Drop all {entries} timers, messages and webhooks of {machine:?}?");
    let is_confirmed = io::stdin().is_terminal() && confirm(&question)?;
    anyhow::ensure!(is_confirmed, "nothing was dropped: confirm on a terminal, or give --yes");
    Ok(())
}

/// The first entries of an outbox.
#[derive(Default)]
struct Listing {
    status: OutboxStatus,
    entries: Vec<OutboxEntry>,
    more: bool,
}

impl Listing {
    /// Reads up to `limit` entries. Each of `parts` says whether it is that of the failed ones.
    async fn read(
        client: &Client,
        machine: &str,
        parts: impl Iterator<Item = bool>,
        limit: u32,
    ) -> Result<Listing, Error> {
        let (mut listing, mut first_status) = (Listing::default(), None);
        for failed in parts {
            let mut after = 0;
            // One more than the limit shows whether the list goes on.
            while let wanted @ 1.. = (limit + 1).saturating_sub(listing.entries.len() as u32) {
                let request = ListOutboxRequest { machine: machine.into(), failed, after, limit: wanted };
                let page = client.outbox_page(request).await?;
                let next = page.entries.last().map(|entry| entry.id).filter(|_| page.more);
                // Later counts could include an entry that has failed since the failed ones were read.
                first_status.get_or_insert(page.status.unwrap_or_default());
                listing.entries.extend(page.entries);
                let Some(next) = next else { break };
                after = next;
            }
        }
        listing.status = first_status.unwrap_or_default();
        listing.more = listing.entries.len() > limit as usize;
        listing.entries.truncate(limit as usize);
        Ok(listing)
    }

    fn print(&self, global: &Global) -> anyhow::Result<()> {
        if global.json {
            let mut listing = status_json(&self.status);
            listing["entries"] = self.entries.iter().map(entry_json).collect();
            listing["more"] = json!(self.more);
            return Ok(output::json(&listing)?);
        }
        output::line(counts(&self.status))?;
        if self.entries.is_empty() {
            return Ok(());
        }
        let heading =
            ["ID", "KIND", "TARGET", "STATE", "TIME", "INTERVAL", "ATTEMPTS", "OWNER", "REASON", "PAYLOAD"];
        output::table_of(&heading, &self.entries, row)?;
        if self.more {
            output::notice(format_args!("there are more than these {}: raise --limit", self.entries.len()));
        }
        Ok(())
    }
}

fn row(entry: &OutboxEntry) -> Vec<String> {
    let blocked = (!entry.obstacle.is_empty()).then(|| format!("blocked: {}", entry.obstacle));
    let reasons = [Some(entry.reason.clone()).filter(|reason| !reason.is_empty()), blocked];
    let reason = reasons.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let shown = &entry.payload[..entry.payload.len().min(SHOWN_BYTES_MAX)];
    let ellipsis = if (shown.len() as u64) < entry.payload_bytes { "..." } else { "" };
    vec![
        entry.id.to_string(),
        entry.kind.clone(),
        output::printable(entry.target.as_bytes()),
        if entry.failed { "failed" } else { "waiting" }.into(),
        output::time(LogTime(entry.time_ms)),
        if entry.interval_ms > 0 { duration::shown(entry.interval_ms) } else { String::new() },
        entry.attempts.to_string(),
        output::printable(entry.owner.as_bytes()),
        output::printable(reason.as_bytes()),
        output::printable(shown) + ellipsis,
    ]
}

fn entry_json(entry: &OutboxEntry) -> Value {
    let if_any = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    json!({
        "id": entry.id,
        "kind": entry.kind,
        "target": if_any(&entry.target),
        "owner": if_any(&entry.owner),
        "failed": entry.failed,
        "time": output::time(LogTime(entry.time_ms)),
        "time_ms": entry.time_ms,
        "interval_ms": entry.interval_ms,
        "attempts": entry.attempts,
        "reason": if_any(&entry.reason),
        "obstacle": if_any(&entry.obstacle),
        "payload": bytes_json(&entry.payload),
        "payload_bytes": entry.payload_bytes,
    })
}

/// The counts of an outbox, on one line.
fn counts(status: &OutboxStatus) -> String {
    let OutboxStatus { timers, messages, webhooks, retrying, failed, .. } = status;
    let state = if status.paused { "paused" } else { "running" };
    let (bytes, bytes_max) = (HumanBytes(status.bytes), HumanBytes(status.bytes_max));
    format!(
        "{state}: timers {timers}, messages {messages}, webhooks {webhooks}, retrying {retrying}, failed \
         {failed}; {bytes} of {bytes_max}"
    )
}

pub fn status_json(status: &OutboxStatus) -> Value {
    let obstacles = status.obstacles.iter().map(
        |obstacle| json!({ "kind": obstacle.kind, "target": obstacle.target, "reason": obstacle.reason }),
    );
    json!({
        "paused": status.paused,
        "timers": status.timers,
        "messages": status.messages,
        "webhooks": status.webhooks,
        "retrying": status.retrying,
        "failed": status.failed,
        "bytes": status.bytes,
        "bytes_max": status.bytes_max,
        "blocked": status.blocked,
        "obstacles": obstacles.collect::<Value>(),
    })
}

pub fn crashes_json(crashes: &UnattendedCrashes) -> Value {
    let UnattendedCrashes { count, kind, index, time_ms, module, .. } = crashes;
    let time = output::time(LogTime(*time_ms));
    json!({ "count": count, "kind": kind, "index": index, "time": time, "module": module })
}

/// The lines of `machine show` about an outbox and about crashes. Empty if there is nothing to report.
pub fn show_lines(status: Option<&OutboxStatus>, crashes: Option<&UnattendedCrashes>) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(status) = status.filter(|status| status.paused || status.entries() > 0) {
        lines.push(format!("outbox    {}", counts(status)));
        for obstacle in &status.obstacles {
            let blocked = format!("blocked   {}: {}", obstacle.lane(), obstacle.reason);
            lines.push(output::printable(blocked.as_bytes()));
        }
    }
    if let Some(UnattendedCrashes { count, kind, index, time_ms, .. }) = crashes {
        let time = output::time(LogTime(*time_ms));
        lines.push(format!(
            "crashes   {count} of inputs that no client sent; the last: {kind}, index {index}, {time}"
        ));
    }
    lines
}

/// Retries or drops entries of one machine.
struct Repairer<'a> {
    global: &'a Global,
    client: Client,
    machine: String,
    repair: Repair,
}

impl Repairer<'_> {
    async fn named(&self, ids: Vec<u64>) -> anyhow::Result<()> {
        let mut unchanged = BTreeSet::from_iter(ids);
        let ids = Vec::from_iter(unchanged.iter().copied());
        for part in ids.chunks(STEP_ENTRIES_MAX) {
            for id in self.send(part.to_vec(), None, ids.len() - unchanged.len()).await?.ids {
                unchanged.remove(&id);
            }
        }
        self.print(ids.len() - unchanged.len())?;
        if unchanged.is_empty() {
            return Ok(());
        }
        let mut named = Vec::from_iter(unchanged.iter().take(NAMED_IDS_MAX).map(u64::to_string)).join(", ");
        if unchanged.len() > NAMED_IDS_MAX {
            named += &format!(" and {} more", unchanged.len() - NAMED_IDS_MAX);
        }
        let entry = if self.repair == Repair::Retry { "entry whose last attempt failed" } else { "entry" };
        let machine = &self.machine;
        let text =
            format!("{machine:?} has no {entry} with the id {named}: see `statehouse outbox list {machine}`");
        Err(Error::NotFound(text).into())
    }

    async fn sweep(&self, failed_only: bool) -> anyhow::Result<()> {
        let mut next = Some(OutboxSweep { failed_only, ..OutboxSweep::default() });
        let mut count = 0;
        while next.is_some() {
            let change = self.send(Vec::new(), next, count).await?;
            (next, count) = (change.next, count + change.ids.len());
        }
        self.print(count)
    }

    /// Sends one request, after `count` entries were changed.
    async fn send(
        &self,
        ids: Vec<u64>,
        sweep: Option<OutboxSweep>,
        count: usize,
    ) -> anyhow::Result<OutboxChange> {
        let request = ChangeOutboxRequest { machine: self.machine.clone(), ids, sweep };
        let change = match self.repair {
            Repair::Retry => self.client.retry_entries(request).await,
            Repair::Drop => self.client.drop_entries(request).await,
        };
        if count == 0 {
            Ok(change?)
        } else {
            change.with_context(|| format!("stopped after {count} entries"))
        }
    }

    fn print(&self, count: usize) -> anyhow::Result<()> {
        let done = if self.repair == Repair::Retry { "retried" } else { "dropped" };
        self.global.print(json!({ done: count }), format_args!("{done} {count}"))
    }
}
