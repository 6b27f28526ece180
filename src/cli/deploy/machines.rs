//! Compares an application's machines with those of a cluster.

use anyhow::Context;
use bytes::Bytes;

use super::Deploy;
use super::artifact::Artifact;
use super::plan::{DeployAction, DeployPlan};
use crate::catalog::REPLICAS_DEFAULT;
use crate::cli::application::{Application, MachineSpec, allows_call};
use crate::cli::machine::BUILTIN_KV;
use crate::cli::machine::rollback::{alarm_text, short};
use crate::cli::machine::upgrade::{self, UpgradeCommand};
use crate::cli::settings::{self, Assignment};
use crate::cli::{duration, output, table};
use crate::client::Client;
use crate::error::Error;
use crate::id::LogTime;
use crate::interface::{Function, FunctionKind};
use crate::machine::settings::{Setting, Settings};
use crate::messages::{HistoryEntry, MachineInfo, VersionStatus};
use crate::toolchain::terminal::progress::Progress;

/// A machine as the cluster has it.
pub struct DeployedMachine {
    info: MachineInfo,
    settings: Settings,
    status: VersionStatus,
    history: Vec<HistoryEntry>,
    is_paused: bool,
}

impl DeployedMachine {
    /// `None` if there is no such machine. Waits for one that is being created.
    pub async fn read(client: &Client, name: &str) -> anyhow::Result<Option<DeployedMachine>> {
        let history = match client.machine_history(name).await {
            Err(Error::NotFound(_)) => return Ok(None),
            history => history?,
        };
        let machine = client.machine_message(name).await?;
        let is_paused = machine.outbox.as_ref().is_some_and(|outbox| outbox.paused);
        let info = MachineInfo::try_from(machine)?;
        let settings = info.settings.with_context(|| format!("no replica of {name} reports its settings"))?;
        let (status, history) = (history.versions.unwrap_or_default(), history.entries);
        Ok(Some(DeployedMachine { info, settings, status, history, is_paused }))
    }

    pub fn shares_instances(&self) -> bool {
        self.status.shares_instances
    }

    pub fn is_kv(&self) -> bool {
        self.history.last().is_some_and(|entry| entry.label == BUILTIN_KV)
    }
}

/// Sets the sharing. Fails, and ends the sharing again, if a guard has returned since `last_index`.
pub async fn share_instances(
    client: &Client,
    name: &str,
    is_on: bool,
    last_index: u64,
) -> anyhow::Result<()> {
    client.share_instances(name, is_on).await?;
    let alarm = client.machine_history(name).await?.versions.and_then(|status| status.alarm);
    if let Some(alarm) = alarm.filter(|alarm| is_on && alarm.index > last_index && !alarm.failed) {
        client.share_instances(name, false).await?;
        anyhow::bail!("{name}: {}. Deploy a corrected version", alarm_text(&alarm));
    }
    Ok(())
}

/// A machine of the application, with its module.
#[derive(Clone, Copy)]
pub struct MachineTarget<'a> {
    pub spec: &'a MachineSpec,
    pub artifact: &'a Artifact,
    pub options: &'a Deploy,
}

pub struct PlannedUpgrade<'a> {
    pub target: MachineTarget<'a>,
    pub argument: Bytes,
    /// The digest of the module that it replaces.
    pub present: String,
    /// Whether the node would refuse the module for its guard's alarm.
    has_alarm: bool,
    /// The index of the last entry in the machine's history.
    last_change: u64,
}

impl PlannedUpgrade<'_> {
    pub fn command(&self) -> UpgradeCommand {
        let MachineTarget { spec, artifact, options } = self.target;
        UpgradeCommand::of(spec, &artifact.module, options.force || self.has_alarm, options.accept_data_loss)
    }

    /// After a failure: whether the machine runs the new module, and a clause that says so. `None` if the
    /// upgrade was not applied.
    pub async fn effect(&self, client: &Client) -> Option<(bool, String)> {
        let (name, artifact) = (&self.target.spec.name, self.target.artifact);
        let Ok(history) = client.machine_history(name).await else {
            return Some((
                false,
                format!("{name} may run the new version: see `statehouse machine history {name}`"),
            ));
        };
        history
            .entries
            .iter()
            .find(|entry| entry.index > self.last_change && artifact.is_module_of(entry))?;
        let last = history.entries.last()?;
        Some(match artifact.is_module_of(last) {
            true => (true, format!("{name} runs the new version")),
            false => (
                false,
                format!("{name} ran the new version until the {} at index {}", last.cause, last.index),
            ),
        })
    }

    pub async fn apply(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        let is_typed = self.target.artifact.interface.is_some();
        self.command().replace(client, &self.present, self.argument.clone(), is_typed).await
    }
}

impl<'a> MachineTarget<'a> {
    pub fn plan(self, found: Option<&DeployedMachine>, plan: &mut DeployPlan<'a>) -> anyhow::Result<()> {
        let MachineTarget { spec, artifact, .. } = self;
        let is_shared = found.is_some_and(DeployedMachine::shares_instances);
        let change = spec.shares_instances.filter(|wanted| *wanted != is_shared);
        let plan_sharing = |is_on: bool, plan: &mut DeployPlan<'a>| {
            let last_index = found.map_or(0, |found| found.status.last_index);
            let action = DeployAction::ShareInstances(&spec.name, is_on, last_index);
            let step = plan.add("change", "sharing", &spec.name, action);
            step.replacing(is_shared).details.push(format!("share_instances = {is_on}"));
        };

        // Sharing begins after an upgrade and ends before it, since only the new module's file allows it.
        if change == Some(false) {
            plan_sharing(false, plan);
        }
        self.plan_machine(found, plan)?;
        if change == Some(true) && artifact.is_resident() {
            let name = &spec.name;
            plan.refusals
                .push(format!("{name} is resident, so it has only one instance: remove `share_instances`"));
        } else if change == Some(true) {
            plan_sharing(true, plan);
        }
        Ok(())
    }

    fn plan_machine(self, found: Option<&DeployedMachine>, plan: &mut DeployPlan<'a>) -> anyhow::Result<()> {
        let MachineTarget { spec, artifact, .. } = self;
        let Some(found) = found else {
            if artifact.interface.as_ref().is_some_and(|it| it.init.is_none()) {
                spec.init.check_empty("init")?;
            }
            let init = spec.init.input(artifact.interface.as_ref().and_then(|it| it.init.as_ref()))?;
            let step = plan.add("create", "machine", &spec.name, DeployAction::Create(self, init));
            step.details.push(format!("module {}", short(&artifact.module)));
            step.details.extend(spec.settings.iter().map(Assignment::to_string));
            return Ok(());
        };
        self.plan_settings(found.settings, plan);
        let present = found.info.replicas_wanted;
        if let Some(wanted) = spec.replicas.filter(|wanted| *wanted != present) {
            let step =
                plan.add("change", "replicas", &spec.name, DeployAction::Replicate(&spec.name, wanted));
            step.replacing(present).details.push(format!("{wanted} instead of {present}"));
        }
        self.plan_module(found, plan)
    }

    fn plan_settings(self, present: Settings, plan: &mut DeployPlan<'a>) {
        let (name, listed) = (&self.spec.name, settings::settings(&self.spec.settings));
        let (mut changes, mut details) = (Vec::new(), Vec::new());
        for setting in Setting::all() {
            let [wanted, found] = [listed, present].map(|settings| Assignment::of(setting, settings));
            if wanted != found && self.spec.settings.contains(&wanted) {
                changes.push(wanted);
                details.push(format!("{wanted} instead of {found}"));
            } else if wanted != found {
                plan.warnings.push(format!(
                    "{name} keeps {found}, which the file does not list; \"default\" resets it"
                ));
            }
        }
        if !changes.is_empty() {
            let action = DeployAction::Configure(name, Box::new(settings::settings(&changes)));
            plan.add("change", "settings", name, action).replacing(&details).details.extend(details);
        }
    }

    fn plan_module(self, found: &DeployedMachine, plan: &mut DeployPlan<'a>) -> anyhow::Result<()> {
        let MachineTarget { spec, artifact, options } = self;
        let (name, DeployedMachine { status, history, .. }) = (&spec.name, found);
        let is_same = |entry: &HistoryEntry| match options.redeploy {
            true => artifact.is_module_of(entry),
            false => artifact.has_sources_of(entry),
        };
        let last = history.last().filter(|entry| entry.module == status.module);
        if status.module == artifact.module || last.is_some_and(is_same) {
            plan.refusals.extend(status.alarm.iter().filter(|alarm| alarm.failed).map(|alarm| {
                let remedy =
                    format!("Deploy a corrected version, or run `statehouse machine confirm {name}`");
                format!("{name}: {}. {remedy}", alarm_text(alarm))
            }));
            return Ok(());
        }
        let successor = history.iter().rposition(is_same).and_then(|position| history.get(position + 1));
        if let Some(entry) =
            successor.filter(|entry| entry.cause.starts_with("rollback") && !options.redeploy)
        {
            plan.refusals.push(format!(
                "{name}: this version was undone by the {} at index {}. Correct it, or give --redeploy",
                entry.cause, entry.index
            ));
        }
        let last_run = history.iter().rposition(|entry| artifact.has_sources_of(entry));
        if let Some(entry) = last_run.and_then(|at| history.get(at + 1)).filter(|it| it.cause == "upgrade") {
            plan.warnings.push(format!(
                "{name} goes back to an older version, which the upgrade at index {} replaced at {}. Unless \
                 you intend that, deploy the newest sources",
                entry.index,
                output::time(LogTime(entry.time_ms))
            ));
        }
        if artifact.interface.as_ref().is_some_and(|it| it.upgrade.is_none()) {
            spec.argument.check_empty("upgrade")?;
        }
        let argument = spec.argument.input(artifact.interface.as_ref().and_then(|it| it.upgrade.as_ref()))?;
        let has_alarm = status.alarm.as_ref().is_some_and(|alarm| alarm.module == artifact.module);
        let last_change = history.last().map_or(0, |entry| entry.index);
        let upgrade =
            PlannedUpgrade { target: self, argument, present: status.module.clone(), has_alarm, last_change };
        let guard = spec
            .guard_ms
            .map_or("without a guard".into(), |ms| format!("guarded for {}", duration::shown(ms)));
        let step = plan.add("upgrade", "machine", name, DeployAction::Upgrade(upgrade));
        step.replacing((found.info.group, status.last_index));
        step.details.push(format!(
            "module {} instead of {}, {guard}",
            short(&artifact.module),
            short(&status.module)
        ));
        step.details.extend(found.is_paused.then(|| upgrade::pause_warning(name, spec.guard_ms.is_some())));
        Ok(())
    }

    /// Warns of the functions that the file's roles leave out, which is easy to forget after adding one.
    pub fn note_closed_functions(self, application: &Application, plan: &mut DeployPlan) {
        let machine = self.spec.name.as_str();
        let grants = application.access.roles.iter().flat_map(|role| &role.grants);
        let grants = Vec::from_iter(grants.filter(|grant| grant.is_on(machine)));
        let is_closed = |(kind, function): &(FunctionKind, &Function)| {
            !application.bindings.is_reserved(machine, &function.name)
                && !grants.iter().any(|grant| allows_call(grant, *kind, &function.name))
        };
        let functions = self.artifact.interface.iter().flat_map(|interface| interface.functions());
        let closed = Vec::from_iter(functions.filter(is_closed).map(|(_, it)| format!("`{}`", it.name)));
        // Without any grant, the machine is for administrators and other machines.
        if !grants.is_empty() && !closed.is_empty() {
            plan.warnings.push(format!(
                "no role of the file may call {} of {machine}. Add each to a role's `functions`, unless it \
                 is only for administrators or other machines",
                closed.join(", ")
            ));
        }
    }

    pub async fn create(self, client: &Client, init: Bytes) -> anyhow::Result<()> {
        let MachineSpec { name, settings, replicas, .. } = self.spec;
        let settings = (!settings.is_empty()).then(|| settings::settings(settings));
        let _progress = Progress::start("creating the machine, once its replicas have compiled the module");
        let replicas = replicas.unwrap_or(REPLICAS_DEFAULT);
        match client.create_settled(name, &self.artifact.module, init, replicas, settings).await {
            // The next plan shows whether another deployment has created the same machine.
            Ok(_) | Err(Error::AlreadyExists(_)) => Ok(()),
            Err(why) => Err(why.into()),
        }
    }

    /// Waits for indexes and conversions, which an interrupted deployment may have begun.
    pub async fn await_tables(self, client: &Client) -> anyhow::Result<()> {
        let name = &self.spec.name;
        if self.artifact.interface.is_some() && upgrade::lists_tables(client, name).await? {
            let waited = table::wait(client, name, |_| true).await;
            waited.with_context(|| format!("{name} runs this version, but its tables are not in order"))?;
        }
        Ok(())
    }
}
