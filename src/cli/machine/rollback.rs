//! `statehouse machine history`, `rollback` and `confirm`: the ways back from an upgrade.

use std::io::{self, IsTerminal};

use anyhow::Context;
use clap::Subcommand;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::external_effects;
use super::index_build::with_progress;
use super::replay::counted;
use crate::access::PartKind;
use crate::cli::input::confirmation::confirm;
use crate::cli::users::lost_grants::RolesBefore;
use crate::cli::{Global, output};
use crate::client::Client;
use crate::error::Error;
use crate::id::LogTime;
use crate::json::bytes_json;
use crate::machine::versions::Cause;
use crate::messages::{
    AlarmStatus, ExternalEffects, HistoryEntry, LostKey, LostKeys, RollbackPreview, VersionStatus,
};
use crate::proto::v1;
use crate::tables::{Description, row_key_text};
use crate::toolchain::terminal::progress::Progress;

/// The subcommands of `machine` that follow an upgrade.
#[derive(Debug, Subcommand)]
pub enum VersionCommand {
    /// List the modules that a machine has run, with its kept state and its guard
    #[command(after_help = "Shows the last 100 upgrades and rollbacks, oldest first.\n\n\
            Examples:\n  statehouse machine history bank")]
    History {
        /// Name of the machine
        name: String,
    },
    /// Return a machine to its previous module, and with --state to the state before the upgrade
    #[command(after_help = "Without --state, nothing is lost: the previous module continues on the present \
            state, and receives no input. A second one goes further back, unless it has the same --index.\n\n\
            --state discards all that the machine has done since its state was kept: at the last upgrade, or \
            at an earlier one that went wrong. It first shows the loss, and asks. Sessions end, watches must \
            start again, and the outbox is paused.\n\nExamples:\n  \
            statehouse machine rollback bank\n  \
            statehouse machine rollback bank --state --dry-run --limit 1000\n  \
            statehouse machine rollback bank --state --yes --index 812")]
    Rollback(RollbackOptions),
    /// Accept a machine as it is: end its guard, clear the alarm, and discard the kept state
    #[command(after_help = "Afterwards `machine rollback` can return only to the previous code.\n\n\
            Examples:\n  statehouse machine confirm bank")]
    Confirm {
        /// Name of the machine
        name: String,
    },
}

/// The arguments of `machine rollback`.
#[derive(Debug, clap::Args)]
pub struct RollbackOptions {
    /// Name of the machine
    name: String,
    /// Also return to the state that is kept from before an upgrade
    #[arg(long)]
    state: bool,
    /// Return to the previous code even if it loses or hides rows, values, timers or replies
    #[arg(long, conflicts_with = "state")]
    accept_data_loss: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Show the effects, and change nothing; exits with 1 if the rollback would be refused
    #[arg(long, conflicts_with = "index")]
    dry_run: bool,
    /// The most keys to list
    #[arg(
        long,
        value_name = "N",
        default_value_t = 20,
        requires = "state",
        value_parser = clap::value_parser!(u32).range(0..=1_000)
    )]
    limit: u32,
    /// Roll back only if the last change in `machine history` has this index. A repetition of the command
    /// then succeeds without an effect
    #[arg(long, value_name = "INDEX", value_parser = clap::value_parser!(u64).range(1..))]
    index: Option<u64>,
}

impl VersionCommand {
    pub async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        match self {
            VersionCommand::History { name } => history(global, client.machine_history(&name).await?),
            VersionCommand::Rollback(options) => options.run(global, client).await,
            VersionCommand::Confirm { name } => {
                client.confirm_upgrade(&name).await?;
                let text = format!("{name} has no guard, alarm or kept state any more");
                global.print(json!({ "confirmed": name }), text)
            }
        }
    }
}

fn history(global: &Global, response: v1::MachineHistoryResponse) -> anyhow::Result<()> {
    let status = response.versions.unwrap_or_default();
    if global.json {
        let entry_json = |entry: &HistoryEntry| {
            json!({
                "index": (entry.index > 0).then_some(entry.index),
                "time": time(entry.time_ms),
                "user": (!entry.user.is_empty()).then_some(&entry.user),
                "module": entry.module,
                "label": entry.label,
                "cause": entry.cause,
            })
        };
        let entries: Vec<Value> = response.entries.iter().map(entry_json).collect();
        return Ok(output::json(&json!({ "history": entries, "versions": status_json(&status) }))?);
    }
    let row = |entry: &HistoryEntry| {
        let index = if entry.index > 0 { entry.index.to_string() } else { String::new() };
        let [cause, user, label] =
            [&entry.cause, &entry.user, &entry.label].map(|text| output::printable(text.as_bytes()));
        vec![index, time(entry.time_ms), cause, user, short(&entry.module).into(), label]
    };
    output::table_of(&["INDEX", "TIME", "CAUSE", "USER", "MODULE", "LABEL"], &response.entries, row)?;
    let lines = show_lines(Some(&status));
    if !lines.is_empty() {
        output::line(format_args!("\n{}", lines.join("\n")))?;
    }
    Ok(())
}

impl RollbackOptions {
    async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        let (name, with_state) = (&self.name, self.state);
        let history = client.machine_history(name).await?;
        let last_index = history.versions.as_ref().map_or(0, |status| status.last_index);
        match self.index {
            // Nothing more can be lost: the node reports this rollback as done already, or refuses it.
            Some(index) if index != last_index => return self.roll_back(global, client, index, None).await,
            None if !self.dry_run => self.check_repetition(&history)?,
            _ => {}
        }
        let request = v1::PreviewRollbackRequest { name: name.clone(), with_state, limit: self.limit };
        let preview = client.preview_rollback(&request).await?;
        let losses = self.data_losses(client, &preview).await?;
        let lost =
            listed("warning: the rollback loses or hides data, and needs --accept-data-loss:", &losses);
        // Only for the names of keys, which can also be guessed.
        let description = if with_state { client.table_description(name).await.ok().flatten() } else { None };
        let description = description.and_then(|json| Description::parse(&json).ok());
        let effects = preview_lines(name, &preview, with_state, description.as_ref());
        if self.dry_run {
            let json = json!({ "preview": preview_json(&preview, with_state), "data_losses": losses });
            global.print(json, [effects, lost].concat().join("\n"))?;
            anyhow::ensure!(
                losses.is_empty() || self.accept_data_loss,
                "the rollback would be refused, because it loses or hides data: change or delete that data, \
                 or give --accept-data-loss"
            );
            return self.check_repetition(&history);
        }
        let asks = with_state && !self.yes;
        let is_terminal = io::stdin().is_terminal();
        if !global.json || (asks && is_terminal) {
            let lines = if with_state { effects } else { [warnings(&preview), lost].concat() };
            lines.into_iter().for_each(output::notice);
        }
        if asks {
            let is_confirmed = is_terminal && confirm(&format!("Discard these changes of {name:?}?"))?;
            anyhow::ensure!(is_confirmed, "nothing was rolled back: confirm on a terminal, or give --yes");
        }
        self.roll_back(global, client, last_index, Some(&preview)).await
    }

    /// The losses of a rollback of the code, unless the node will refuse the rollback and name them.
    async fn data_losses(&self, client: &Client, preview: &RollbackPreview) -> Result<Vec<String>, Error> {
        if self.state || !(self.dry_run || self.accept_data_loss) {
            return Ok(Vec::new());
        }
        let (name, module) = (self.name.clone(), preview.module.clone());
        let request = v1::CompareTablesRequest { name, module, check_data: true, rollback: true };
        match client.compare_tables(request).await {
            // The rollback itself has no limit on the rows that it checks.
            Err(Error::TooLarge(why)) if !self.dry_run => Ok(vec![format!("the losses are unknown: {why}")]),
            compared => Ok(compared?.unwrap_or_default().data_losses),
        }
    }

    /// Refuses a rollback that is done already, and announces one that goes further back.
    fn check_repetition(&self, history: &v1::MachineHistoryResponse) -> anyhow::Result<()> {
        let ([.., undone, last], Some(status)) = (&history.entries[..], &history.versions) else {
            return Ok(());
        };
        let remedy = match self.state {
            true if last.cause == Cause::StateRollback.name() => {
                let repeat = self.command_line(undone.index);
                format!("it has no kept state left; {repeat} waits for that rollback, and shows its effects")
            }
            false if last.cause != Cause::Upgrade.name() => match short(&status.previous_module) {
                "" => "it has no previous module left".to_owned(),
                module if last.cause == Cause::Guard.name() => {
                    format!("{} goes further back, to {module}", self.command_line(last.index))
                }
                _ if self.dry_run => return Ok(()),
                module => {
                    output::notice(format!(
                        "warning: {name} was already rolled back at index {}, and now goes further back, to \
                         {module}. `statehouse machine upgrade {name} --module {}` returns; a script that \
                         may retry gives --index",
                        last.index,
                        short(&last.module),
                        name = self.name
                    ));
                    return Ok(());
                }
            },
            _ => return Ok(()),
        };
        Err(Error::FailedPrecondition(format!(
            "the machine {:?} was already rolled back at index {}, {}, so nothing was changed: {remedy}",
            self.name,
            last.index,
            time(last.time_ms)
        ))
        .into())
    }

    /// The command that undoes the change at this index.
    fn command_line(&self, index: u64) -> String {
        let state_option = if self.state { " --state" } else { "" };
        let loss_option = if self.accept_data_loss { " --accept-data-loss" } else { "" };
        format!("`statehouse machine rollback {}{state_option}{loss_option} --index {index}`", self.name)
    }

    async fn roll_back(
        &self,
        global: &Global,
        client: &Client,
        last_index: u64,
        preview: Option<&RollbackPreview>,
    ) -> anyhow::Result<()> {
        let (name, with_state) = (&self.name, self.state);
        let repeat = self.command_line(last_index);
        let step = "rolling the machine back, once its replicas have compiled the module";
        let roles = RolesBefore::read(client).await;
        let request = v1::RollbackMachineRequest { name: name.clone(), with_state, last_index };
        let (module, rollback) = (
            preview.map_or("", |preview| &preview.module),
            client.roll_back_machine(&request, self.accept_data_loss),
        );
        let done = match with_progress(client, (name, module), step, rollback).await {
            Err(why) if why.may_have_been_applied() => {
                return Err(why)
                    .context(format!("the rollback may have been done; {repeat} repeats it safely"));
            }
            done => done?,
        };
        let progress = Progress::start("waiting until the rollback has finished");
        let unfinished =
            || format!("the rollback is in the log, and finishes by itself; {repeat} waits for it");
        let status = client.wait_rolled_back(name).await.with_context(unfinished)?;
        let mut report = RollbackReport {
            json: json!({
                "name": name,
                "module": done.module,
                "index": done.index,
                "repeated": preview.is_none(),
                "versions": status_json(&status),
                "preview": preview.map(|preview| preview_json(preview, with_state)),
            }),
            lines: vec![format!("{name} runs {} from index {} on", done.module, done.index)],
        };
        if with_state {
            let outbox = client.machine_message(name).await.with_context(unfinished)?.outbox;
            report.add_loss(done.lost_commands);
            report.add_effects(client.describe_rollback(name).await, preview);
            report.add_outbox(name, outbox.is_some_and(|outbox| outbox.paused));
        } else if let Some(kept) = &status.kept_state {
            report.lines.push(format!(
                "its state is unchanged; `statehouse machine rollback {name} --state` can still return to \
                 the one before index {} until {}",
                kept.index,
                time(kept.until_ms)
            ));
        }
        report.lines.extend(roles.lost_grants(client, &[name]).await);
        drop(progress);
        site_notice(client, name).await.into_iter().for_each(output::notice);
        global.print(report.json, report.lines.join("\n"))
    }
}

/// Points out the site of the machine's application, if the user may see its record.
async fn site_notice(client: &Client, machine: &str) -> Option<String> {
    let (records, machine) =
        (client.applications().await.ok()?.applications, PartKind::Machine.named(machine));
    let mut parts = records.iter().filter(|it| it.parts.contains(&machine)).flat_map(|it| &it.parts);
    let site = &parts.find(|part| part.kind() == PartKind::Site)?.name;
    Some(format!(
        "warning: the site {site} keeps its present pages: deploy the former sources to return those too"
    ))
}

/// The result of a rollback, in both forms.
struct RollbackReport {
    json: Value,
    lines: Vec<String>,
}

impl RollbackReport {
    fn add_loss(&mut self, commands: Option<u64>) {
        self.json["lost_commands"] = json!(commands);
        let lost = commands.map(|count| format!("; {} lost", counted(count, "command"))).unwrap_or_default();
        self.lines.push(format!("it has its state from before the upgrade{lost}"));
        self.lines.push("its sessions have ended, and its watchers must read the state again".into());
    }

    fn add_effects(&mut self, effects: Result<ExternalEffects, Error>, preview: Option<&RollbackPreview>) {
        match effects {
            Ok(mut effects) => {
                if let Some(expected) = preview.and_then(|preview| preview.effects.as_ref()) {
                    external_effects::attribute(&mut effects, expected);
                }
                self.json["effects"] = external_effects::as_json(&effects);
                self.lines.extend(external_effects::lines(&effects));
                if preview.is_none() {
                    self.lines.extend(external_effects::total_lines(&effects));
                }
            }
            Err(why) => {
                self.json["effects_unknown"] = json!(why.to_string());
                self.lines.push(format!("its effects on timers, messages and webhooks are unknown: {why}"));
            }
        }
    }

    fn add_outbox(&mut self, name: &str, is_paused: bool) {
        self.json["outbox_paused"] = json!(is_paused);
        if is_paused {
            self.lines.push(format!(
                "its outbox is paused, because entries may have been delivered already: review `statehouse \
                 outbox list {name}`, then run `statehouse outbox resume {name}`"
            ));
        }
    }
}

/// Describes the effects that a rollback would have.
fn preview_lines(
    name: &str,
    preview: &RollbackPreview,
    with_state: bool,
    description: Option<&Description>,
) -> Vec<String> {
    let label = output::printable(preview.label.as_bytes());
    let mut lines = vec![format!("{name} would return to the module {} ({label})", short(&preview.module))];
    if let Some(kept) = preview.versions.kept_state.as_ref().filter(|_| with_state) {
        lines.push(format!(
            "and to its state before the upgrade at index {}, {}",
            kept.index,
            time(kept.time_ms)
        ));
        lines.push(format!("lost      the upgrade and {} so far", counted(kept.commands, "command")));
        if kept.index != preview.versions.last_index {
            lines.push(format!(
                "          also the later upgrades or rollbacks, up to index {}: see `statehouse machine \
                 history {name}`",
                preview.versions.last_index
            ));
        }
        match &preview.lost_keys {
            Some(lost) => lines.extend(key_lines(lost, preview.keys_withheld, description)),
            None => lines.push("keys      none to list: the machine keeps its state in its memory".into()),
        }
        match &preview.effects {
            Some(effects) => lines.extend(external_effects::lines(effects)),
            None => lines.push("warning: messages and webhooks were not counted".into()),
        }
    }
    lines.extend(warnings(preview));
    lines
}

fn key_lines(lost: &LostKeys, are_withheld: bool, description: Option<&Description>) -> Vec<String> {
    let LostKeys { added, changed, deleted, .. } = lost;
    let uncounted = if lost.more { ", and more that were not counted" } else { "" };
    let mut lines = vec![format!("keys      {added} added, {changed} changed, {deleted} deleted{uncounted}")];
    for LostKey { key, key_bytes, change, .. } in &lost.keys {
        let cut =
            if *key_bytes > key.len() as u64 { format!("... ({key_bytes} bytes)") } else { String::new() };
        let text = row_key_text(key, description).filter(|_| cut.is_empty());
        let text = text.or_else(|| reserved_key_text(key, description));
        let key = output::printable(text.as_ref().map_or(key, String::as_bytes));
        lines.push(format!("  {:7} {key}{cut}", output::printable(change.as_bytes())));
    }
    match lost.count().saturating_sub(lost.keys.len() as u64) {
        0 => {}
        _ if are_withheld => lines.push("  listing them needs the right `query` on the machine".into()),
        rest => lines.push(format!("  and {rest} more; `--limit` lists up to 1000")),
    }
    lines
}

/// Describes a key that the libraries keep besides a table's rows (docs/table-format.md).
fn reserved_key_text(key: &[u8], description: Option<&Description>) -> Option<String> {
    let mut parts = key.strip_prefix(b"\0")?.split(|byte| *byte == 0);
    let purpose = match str::from_utf8(parts.next()?).ok()? {
        "indexes" => return Some("(the progress of the indexes)".to_owned()),
        "i" => "an index entry",
        "ready" => "the mark of a complete index",
        "count" => "the row count",
        "id" => "the last generated id",
        _ => return None,
    };
    let stored_name = str::from_utf8(parts.next()?).ok()?;
    let table = description.and_then(|description| description.stored_table(stored_name));
    Some(format!("({purpose} of {})", table.map_or(stored_name, |table| table.name.as_str())))
}

fn warnings(preview: &RollbackPreview) -> Vec<String> {
    listed(
        "warning: the rollback breaks clients that rely on the present interface:",
        &preview.breaking_changes,
    )
}

/// A heading with a line for each item; nothing without items.
pub fn listed(heading: &str, items: &[String]) -> Vec<String> {
    let lines = items.iter().map(|item| format!("  {}", output::printable(item.as_bytes())));
    (!items.is_empty()).then(|| heading.to_owned()).into_iter().chain(lines).collect()
}

fn preview_json(preview: &RollbackPreview, with_state: bool) -> Value {
    let key_json = |lost: &LostKey| {
        let key = bytes_json(&lost.key);
        json!({ "key": key, "bytes": lost.key_bytes, "change": lost.change })
    };
    let kept = preview.versions.kept_state.as_ref().filter(|_| with_state);
    let keys_json = |lost: &LostKeys| {
        json!({
            "added": lost.added,
            "changed": lost.changed,
            "deleted": lost.deleted,
            "more": lost.more,
            "first": (!preview.keys_withheld).then(|| lost.keys.iter().map(key_json).collect::<Vec<_>>()),
        })
    };
    json!({
        "module": preview.module,
        "label": preview.label,
        "last_index": preview.versions.last_index,
        "breaking_changes": preview.breaking_changes,
        "lost_commands": kept.map(|kept| kept.commands),
        "lost_keys": preview.lost_keys.as_ref().map(keys_json),
        "effects": preview.effects.as_ref().map(external_effects::as_json),
    })
}

/// The lines of `machine show` about the ways back from an upgrade. Empty if there are none.
pub fn show_lines(status: Option<&VersionStatus>) -> Vec<String> {
    let Some(status) = status else { return Vec::new() };
    let mut lines = Vec::new();
    if !status.previous_module.is_empty() {
        lines.push(format!("previous  {}", status.previous_module));
    }
    if let Some(kept) = &status.kept_state {
        lines.push(format!(
            "kept      the state before index {}, until {}; {} since, {}",
            kept.index,
            time(kept.until_ms),
            counted(kept.commands, "command"),
            HumanBytes(kept.bytes)
        ));
    }
    if let Some(guard) = &status.guard {
        let (until, limit) = (time(guard.until_ms), crashes(guard.crashes_max));
        lines.push(format!("guard     until {until}; {} of {limit}", guard.crashes));
    }
    if let Some(alarm) = &status.alarm {
        lines.push(format!("alarm     {}", alarm_text(alarm)));
    }
    if status.shares_instances {
        lines
            .push("shared    the commands of a batch share an instance, and see each other's globals".into());
    }
    if status.rolling_back {
        lines.push("rollback  the state is being rolled back; requests are refused meanwhile".into());
    }
    lines
}

/// Describes a guard that has fired.
pub fn alarm_text(alarm: &AlarmStatus) -> String {
    let action = if alarm.failed { "failed to roll back" } else { "rolled back" };
    let (module, count) = (short(&alarm.module), crashes(alarm.crashes));
    format!("the guard {action} {module} after {count}, at index {}, {}", alarm.index, time(alarm.time_ms))
}

pub fn status_json(status: &VersionStatus) -> Value {
    json!({
        "previous_module": (!status.previous_module.is_empty()).then_some(&status.previous_module),
        "last_index": status.last_index,
        "shares_instances": status.shares_instances,
        "kept_state": status.kept_state.as_ref().map(|kept| json!({
            "index": kept.index,
            "time": time(kept.time_ms),
            "until": time(kept.until_ms),
            "module": kept.module,
            "commands": kept.commands,
            "bytes": kept.bytes,
        })),
        "guard": status.guard.map(|guard| json!({
            "until": time(guard.until_ms),
            "crashes": guard.crashes,
            "crashes_max": guard.crashes_max,
        })),
        "alarm": status.alarm.as_ref().map(|alarm| json!({
            "index": alarm.index,
            "time": time(alarm.time_ms),
            "module": alarm.module,
            "crashes": alarm.crashes,
            "failed": alarm.failed,
        })),
        "rolling_back": status.rolling_back,
    })
}

/// The beginning of a digest, as tables show it.
pub fn short(digest: &str) -> &str {
    digest.get(..12).unwrap_or(digest)
}

pub fn crashes(count: u32) -> String {
    format!("{count} {}", if count == 1 { "crash" } else { "crashes" })
}

fn time(time_ms: u64) -> String {
    output::time(LogTime(time_ms))
}

#[cfg(test)]
mod tests {
    use super::reserved_key_text;

    #[test]
    fn reserved_keys_are_described() {
        let text = |key: &[u8]| reserved_key_text(key, None);
        assert_eq!(text(b"\0i\0users\0\xff").as_deref(), Some("(an index entry of users)"));
        assert_eq!(text(b"\0count\0users").as_deref(), Some("(the row count of users)"));
        assert_eq!(text(b"\0other\0users"), None);
    }
}
