//! `statehouse machine upgrade`: switches a machine to another module, and names the ways back.

use std::ffi::OsString;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use serde_json::json;

use super::index_build::{announcement, with_progress};
use super::rollback;
use super::{machine_json, resolve};
use crate::cli::application::MachineSpec;
use crate::cli::input::duration;
use crate::cli::users::lost_grants::RolesBefore;
use crate::cli::{Global, output, payload, table, typed};
use crate::client::Client;
use crate::error::Error;
use crate::id::LogTime;
use crate::json::bytes_json;
use crate::machine::versions::KEEP_MS_MAX;
use crate::messages::{MachineInfo, VersionStatus};
use crate::proto::v1;
use crate::toolchain::terminal::progress::Progress;

const STEP: &str = "upgrading the machine, once its replicas have compiled the module";

/// Switch a machine to another module, keeping its state, leases, sessions and history
#[derive(Debug, Args)]
#[command(
    after_help = "Every replica switches at the same index of the log. The new component receives the \
        argument as an input; if it refuses or fails, the machine keeps its present module and state. Prints \
        the new component's answer. A repetition with the same module and argument changes nothing. \
        `machine rollback` undoes an upgrade.\n\nExamples:\n  \
        statehouse machine upgrade notes --module notes2.component.wasm\n  \
        statehouse machine upgrade bank --module bank2.component.wasm --guard 10m --keep 7d\n  \
        statehouse machine upgrade orders --module orders2.component.wasm --argument 'currency=EUR'"
)]
pub struct UpgradeCommand {
    /// Name of the machine
    name: String,
    /// The module to run: its digest, a file to push first, or `builtin:kv`
    #[arg(long, value_name = "DIGEST|FILE|builtin:kv")]
    module: String,
    /// An argument for the new component, such as instructions for a migration; for a typed machine, the
    /// arguments of `upgrade` as a JSON object or as NAME=VALUE words
    #[arg(long, value_name = "TEXT|@FILE|-", allow_negative_numbers = true)]
    argument: Option<OsString>,
    /// Upgrade even if the module would break clients, or has just fired a guard
    #[arg(long)]
    force: bool,
    /// Upgrade even if that loses or hides rows, values, timers or replies
    #[arg(long)]
    accept_data_loss: bool,
    /// Do not wait until the rows are converted. With --force, also switch before the indexes are built:
    /// calls that need them then wait instead
    #[arg(long)]
    no_wait: bool,
    /// How long the former state is kept for `machine rollback --state`: 24h by default, at most 30d; 0 keeps
    /// nothing
    #[arg(long, value_name = "DURATION", value_parser = keep_ms)]
    keep: Option<u64>,
    /// Return to the previous module if the new one crashes too often within this time, at most 30d
    #[arg(long, value_name = "DURATION", value_parser = guard_ms)]
    guard: Option<u64>,
    /// The number of crashes at which the guard returns: 3 by default
    #[arg(long, value_name = "N", requires = "guard", value_parser = clap::value_parser!(u32).range(1..))]
    guard_crashes: Option<u32>,
}

impl UpgradeCommand {
    pub async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        let argument = payload::read(self.argument.as_deref().unwrap_or_default(), false)?;
        let (name, module) = (self.name.clone(), resolve(client, &self.module).await?);
        let interface = typed::module_interface(client, &name, &module).await?;
        let hook = interface.as_ref().and_then(|interface| interface.upgrade.as_ref());
        let argument = typed::hook_input(hook, "--argument", argument)?;
        // Only for the notices. The upgrade reports a machine that is missing or forbidden.
        let before = client.machine_message(&name).await.ok();
        let is_paused =
            before.as_ref().and_then(|machine| machine.outbox.as_ref()).is_some_and(|outbox| outbox.paused);
        let is_other = before.as_ref().is_none_or(|machine| machine.module != module);
        let tables = self.compare(client, &module, self.accept_data_loss && is_other).await?;
        let may_migrate = tables.is_some() && interface.is_some();
        let tables = tables.unwrap_or_default();
        let mut build = self.index_build(client, &module, &tables).await?;
        let is_immediate = self.skips_build() && build.before.len() + build.afterwards.len() > 0;
        if is_immediate {
            build.afterwards.append(&mut build.before);
        }
        if !global.json {
            self.warnings(&tables, &build).into_iter().for_each(output::notice);
        }
        let before = before.and_then(|machine| machine.versions);
        let v1::UpgradeMachineResponse { machine, answer } =
            self.send(client, &module, argument, is_immediate).await?;
        let mut machine = machine.ok_or_else(|| Error::Unknown("an answer without a machine".into()))?;
        let versions = machine.versions.take();
        let machine = MachineInfo::try_from(machine)?;
        if is_paused {
            output::notice(pause_warning(&machine.name, self.guard.is_some()));
        }
        if global.json {
            output::json(&json!({
                "machine": machine_json(&machine),
                "answer": bytes_json(&answer),
                "versions": versions.as_ref().map(rollback::status_json),
                "outbox_paused": is_paused,
                "data_losses": tables.data_losses,
                "index_builds": build.afterwards,
                "guard_limits": self.guard.map(|_| guard_limits(&tables)),
            }))?;
            return self.finish(client, &machine, &tables, may_migrate).await;
        }
        output::line(format_args!("{} runs {}", machine.name, machine.module))?;
        let is_empty = answer.is_empty() || (interface.is_some() && answer == "null");
        if !is_empty {
            output::line(output::printable(&answer))?;
        }
        // Scripts read the answer from standard output.
        if let Some(versions) = &versions {
            before.iter().flat_map(|before| changes(before, versions)).for_each(output::notice);
            ways_back(&machine.name, versions, &tables).into_iter().for_each(output::notice);
        }
        self.finish(client, &machine, &tables, may_migrate).await
    }

    /// The upgrade of an application's machine to an uploaded module.
    pub fn of(spec: &MachineSpec, module: &str, force: bool, accept_data_loss: bool) -> UpgradeCommand {
        UpgradeCommand {
            name: spec.name.clone(),
            module: module.into(),
            argument: None,
            force,
            accept_data_loss,
            no_wait: false,
            keep: spec.keep_ms,
            guard: spec.guard_ms,
            guard_crashes: spec.guard_crashes,
        }
    }

    /// Upgrades the machine only if it runs the module `expected`. Returns the ways back.
    pub async fn replace(
        &self,
        client: &Client,
        expected: &str,
        argument: Bytes,
        is_typed: bool,
    ) -> anyhow::Result<Vec<String>> {
        let tables = self.compare(client, &self.module, false).await?.unwrap_or_default();
        let request = v1::UpgradeFromRequest {
            upgrade: Some(self.request(self.module.clone(), argument)),
            expected_module: expected.into(),
            accept_data_loss: self.accept_data_loss,
        };
        let upgraded = with_progress(client, (&self.name, &self.module), STEP, client.upgrade_from(request));
        let mut machine = upgraded.await?.machine.context("an answer without a machine")?;
        let versions = machine.versions.take();
        self.finish(client, &MachineInfo::try_from(machine)?, &tables, is_typed).await?;
        Ok(versions.map(|versions| ways_back(&self.name, &versions, &tables)).unwrap_or_default())
    }

    async fn send(
        &self,
        client: &Client,
        module: &str,
        argument: Bytes,
        is_immediate: bool,
    ) -> Result<v1::UpgradeMachineResponse, Error> {
        let (request, accept_data_loss) = (self.request(module.into(), argument), self.accept_data_loss);
        let upgrade = async {
            match is_immediate {
                true => {
                    client
                        .upgrade_at_once(v1::UpgradeAtOnceRequest {
                            upgrade: Some(request),
                            accept_data_loss,
                        })
                        .await
                }
                false => client.send_upgrade(request, accept_data_loss).await,
            }
        };
        // Only for a return, because the audit log has a denial for each user who may not list the roles.
        let history = client.machine_history(&self.name).await.unwrap_or_default();
        let has_run = history.entries.iter().any(|entry| entry.module == module);
        let roles = if has_run { RolesBefore::read(client).await } else { RolesBefore::default() };
        let upgraded = with_progress(client, (&self.name, module), STEP, upgrade).await;
        roles.lost_grants(client, &[&self.name]).await.into_iter().for_each(output::notice);
        upgraded
    }

    fn request(&self, module: String, argument: Bytes) -> v1::UpgradeMachineRequest {
        v1::UpgradeMachineRequest {
            name: self.name.clone(),
            module,
            argument,
            force: self.force,
            keep_ms: self.keep,
            guard_ms: self.guard.unwrap_or_default(),
            guard_crashes: self.guard_crashes.unwrap_or_default(),
        }
    }

    pub async fn compare(
        &self,
        client: &Client,
        module: &str,
        check_data: bool,
    ) -> Result<Option<v1::CompareTablesResponse>, Error> {
        let _progress = Progress::start("checking the machine's tables");
        let (name, module) = (self.name.clone(), module.to_owned());
        let request = v1::CompareTablesRequest { name, module, check_data, rollback: false };
        client.compare_tables(request).await
    }

    /// Whether the user has accepted that calls wait for the indexes.
    fn skips_build(&self) -> bool {
        self.no_wait && self.force
    }

    /// The indexes that are built before the upgrade, and after it.
    pub async fn index_build(
        &self,
        client: &Client,
        module: &str,
        tables: &v1::CompareTablesResponse,
    ) -> Result<v1::DescribeIndexBuildResponse, Error> {
        if !tables.has_indexes || !tables.index_builds.is_empty() {
            return Ok(v1::DescribeIndexBuildResponse {
                afterwards: tables.index_builds.clone(),
                ..Default::default()
            });
        }
        let _progress =
            Progress::start("planning the indexes: the leader compiles the module, and tries each row");
        client.describe_index_build(&self.name, module, !self.skips_build()).await
    }

    /// The warnings that come before the upgrade.
    pub fn warnings(
        &self,
        tables: &v1::CompareTablesResponse,
        build: &v1::DescribeIndexBuildResponse,
    ) -> Vec<String> {
        let mut lines = rollback::listed("warning: the upgrade loses or hides data:", &tables.data_losses);
        lines.extend(announcement(build));
        if !tables.index_builds.is_empty() {
            lines.push(
                "To avoid that for a new index or count, add it plain and unused; use it, or make it unique, \
                 in the next upgrade. A new version of a table rebuilds its indexes, but a default or \
                 `formerly` does not"
                    .into(),
            );
        }
        if self.guard.is_some() {
            let heading = "the guard, which rolls back if the new module crashes, has limits:";
            lines.extend(rollback::listed(heading, &guard_limits(tables)));
        }
        lines
    }

    /// Fails unless the upgraded machine can use all its data and indexes.
    async fn finish(
        &self,
        client: &Client,
        machine: &MachineInfo,
        tables: &v1::CompareTablesResponse,
        may_migrate: bool,
    ) -> anyhow::Result<()> {
        let name = &self.name;
        // No tripwire can select the harmful writes of a module whose types are unknown.
        if tables.first_description && !self.accept_data_loss {
            let checked = self.compare(client, &machine.module.to_string(), true).await;
            let unchecked = "the upgrade is done, but the last rows were not checked";
            let losses = checked.context(unchecked)?.context(unchecked)?.data_losses;
            let heading = "the upgrade is done, but data that was written during its check does not fit:";
            anyhow::ensure!(
                losses.is_empty(),
                "{}\nUpgrade again, or see `statehouse machine rollback {name} --dry-run`",
                rollback::listed(heading, &losses).join("\n")
            );
        }
        if self.no_wait || !(tables.has_indexes || (may_migrate && lists_tables(client, name).await?)) {
            return Ok(());
        }
        let waited = table::wait(client, name, |_| true).await;
        if self.guard.is_some() {
            let history = client.machine_history(name).await;
            let status = history.context("the upgrade is done, but its guard was not checked")?.versions;
            let module = machine.module.to_string();
            anyhow::ensure!(
                status.is_none_or(|status| status.alarm.is_none() || status.module == module),
                "the guard has undone the upgrade: see `statehouse machine history {name}`"
            );
        }
        waited.context("the upgrade is done, but its tables are not in order")
    }
}

/// False for a module without a description, and in a cluster whose version has no commands for tables.
pub async fn lists_tables(client: &Client, name: &str) -> anyhow::Result<bool> {
    match client.list_tables(name, false).await {
        Err(Error::FailedPrecondition(_)) => Ok(false),
        listed => listed.map(|_| true).context("the upgrade is done, but its tables were not checked"),
    }
}

fn guard_limits(tables: &v1::CompareTablesResponse) -> Vec<String> {
    match tables.indexes_differ {
        true => {
            vec!["it can only raise an alarm: change indexes and counts in an upgrade of their own".into()]
        }
        false => tables.guard_limits.clone(),
    }
}

pub fn pause_warning(name: &str, has_guard: bool) -> String {
    let guard = if has_guard { ", and the guard may end without having seen them" } else { "" };
    format!(
        "warning: the outbox of {name} is paused, so migrations and timers do not run{guard}: run \
         `statehouse outbox resume {name}`"
    )
}

/// Says whether an upgrade was a repetition, and whether it has discarded a kept state.
fn changes(before: &VersionStatus, after: &VersionStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if before.last_index == after.last_index {
        lines.push(format!("this upgrade was already done at index {}", after.last_index));
    }
    let kept_index = |status: &VersionStatus| status.kept_state.as_ref().map(|kept| kept.index);
    if let Some(index) = kept_index(before).filter(|index| Some(*index) != kept_index(after)) {
        lines.push(format!("the state from before index {index} is no longer kept"));
    }
    lines
}

/// Says how an upgrade can be undone, and until when.
fn ways_back(name: &str, status: &VersionStatus, tables: &v1::CompareTablesResponse) -> Vec<String> {
    let mut lines = Vec::new();
    if !status.previous_module.is_empty() && !tables.indexes_differ {
        let previous = rollback::short(&status.previous_module);
        lines.push(match tables.guard_limits.is_empty() {
            true => format!("`statehouse machine rollback {name}` returns to the code of {previous}"),
            false => format!(
                "`statehouse machine rollback {name}` is refused once there is data that the code of \
                 {previous} does not know, such as a converted row: --dry-run checks that"
            ),
        });
    }
    lines.push(match &status.kept_state {
        Some(kept) if kept.index != status.last_index => format!(
            "`statehouse machine rollback {name} --state` still returns to the code and state before the \
             earlier upgrade at index {}, until {}",
            kept.index,
            output::time(LogTime(kept.until_ms))
        ),
        Some(kept) => format!(
            "`statehouse machine rollback {name} --state` returns to the former code and state until {}",
            output::time(LogTime(kept.until_ms))
        ),
        None => "the former state is not kept".into(),
    });
    lines.extend(status.guard.map(|guard| match status.previous_module.is_empty() {
        true => "warning: the guard can only raise an alarm, because there is no previous module".into(),
        false if tables.indexes_differ => format!(
            "until {}, the guard raises an alarm after {}",
            output::time(LogTime(guard.until_ms)),
            rollback::crashes(guard.crashes_max)
        ),
        false => format!(
            "until {}, the guard returns to the previous code after {}{}",
            output::time(LogTime(guard.until_ms)),
            rollback::crashes(guard.crashes_max),
            if tables.guard_limits.is_empty() { "" } else { ", but only if that loses no data" }
        ),
    }));
    lines.extend(status.alarm.as_ref().map(|alarm| format!("warning: {}", rollback::alarm_text(alarm))));
    lines
}

pub fn keep_ms(text: &str) -> Result<u64, String> {
    match if text == "0" { 0 } else { duration::milliseconds(text)? } {
        ms @ 0..=KEEP_MS_MAX => Ok(ms),
        _ => Err(format!("a state cannot be kept for {text}: the time may be 0 to 30d")),
    }
}

pub fn guard_ms(text: &str) -> Result<u64, String> {
    match duration::milliseconds(text)? {
        ms @ 1..=KEEP_MS_MAX => Ok(ms),
        _ => Err(format!("a guard of {text}: it may last 1ms to 30d")),
    }
}
