//! `statehouse deploy`: makes a cluster match an application's sources and its file.
//!
//! It reads the cluster, builds, plans, checks, and then takes the steps. It does not record its progress, so
//! a run after an interruption simply plans the steps that are left.
//!
//! Promises: one run names all refusals, before the first step. Before each step and after the last, the plan
//! is made again from the cluster; a step that the first plan did not have shows another's change, and ends
//! the deployment.
//!
//! # Layout
//! - `artifact`: builds modules, and recognizes those of the same sources
//! - `plan`: the steps, and their output; `machines`, `access`: read the cluster, and plan their part
//! - `bindings`: plans hooks, schedules, routes and reserved functions
//! - `site_folder`: reads a page; `site_links`: the files that it names; `site`: compares and publishes it
//! - `limits`: checks a plan against the cluster's limits
//! - `checks`: uploads modules, and checks and rehearses upgrades
//! - `ownership`: the application's record, and the parts of others; `records`: `statehouse application`
//! - `invariants`: judges their results in a rehearsal
//! - `overwrites`: covers the time between a reading and the next step

pub(super) mod access;
mod artifact;
pub(super) mod bindings;
mod checks;
mod invariants;
mod limits;
mod machines;
mod overwrites;
mod ownership;
mod plan;
pub(super) mod records;
mod site;
mod site_folder;
mod site_links;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::future;
use serde_json::json;

use self::access::{AccessPlanner, AccessState, NeedsAdministrator, Unlisted};
use self::artifact::Artifact;
use self::bindings::BindingPlanner;
use self::machines::{DeployedMachine, MachineTarget};
use self::overwrites::OverwriteTimer;
use self::ownership::Ownership;
use self::plan::{DeployAction, DeployPlan, DeployStep};
use self::site::DeployedSite;
use self::site_folder::SiteFolder;
use super::application::{Application, FileUse, MachineOptions};
use super::generate::GeneratedClient;
use super::{Global, Usage, output};
use crate::access::{ApplicationList, PartKind};
use crate::client::Client;
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::time::Clock;

/// How often, and at which interval, a node is asked again if it does not show a finished step yet.
const LOOKS_MAX: u32 = 300;
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Build an application, and create or upgrade its machines and the other parts of its file
#[derive(Debug, Args)]
#[command(
    after_help = "The folder has a project, or a statehouse.toml that lists several. Every upgrade is \
        checked and rehearsed before anything changes, and then guarded. With unchanged sources nothing \
        changes. After an interruption, run it again.\n\n\
        Examples:\n  \
        statehouse deploy\n  \
        statehouse deploy shop --dry-run\n  \
        statehouse deploy bank --env staging --accept-differences"
)]
pub struct Deploy {
    /// The folder of the project or application
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// Deploy the environment that the file describes under `[env.NAME]`
    #[arg(long, value_name = "NAME")]
    env: Option<String>,
    #[command(flatten)]
    machine: MachineOptions,
    /// Print the plan and run its checks, for which modules are uploaded, but take no step
    #[arg(long)]
    dry_run: bool,
    /// Upgrade even if the rehearsal finds other answers, rows, events or costs
    #[arg(long)]
    accept_differences: bool,
    /// Upgrade even if the rehearsal finds new violations of invariants, or cannot check them
    #[arg(long)]
    accept_violations: bool,
    /// Deploy even if that loses or hides rows, values, timers or replies, or a renamed machine starts empty
    #[arg(long)]
    accept_data_loss: bool,
    /// Upgrade even if a module would break clients
    #[arg(long)]
    force: bool,
    /// Do not rehearse, and so check no rows, differences or invariants; interfaces and tables are still
    /// checked
    #[arg(long)]
    no_rehearsal: bool,
    /// Deploy this build even if its sources run already, or were rolled back
    #[arg(long)]
    redeploy: bool,
    /// How to treat rights that the file does not list [default: refuse to deploy]
    #[arg(long, value_name = "ACTION")]
    unlisted: Option<Unlisted>,
    /// Also change machines, roles, issuers and destinations that other applications use
    #[arg(long)]
    change_shared: bool,
    /// Give existing destinations and hooks the file's secrets at once, without a rotation
    #[arg(long, conflicts_with = "machines_only")]
    replace_secrets: bool,
    /// Confirm that an issuer's users stay the same people, despite another provider or user claim
    #[arg(long, conflicts_with = "machines_only")]
    same_users: bool,
    /// Leave out roles, issuers, destinations, hooks, schedules, routes and the site, which need an
    /// administrator
    #[arg(long, conflicts_with = "unlisted")]
    machines_only: bool,
    /// Deploy roles to a cluster without users, in which callers without a token may do everything
    #[arg(long)]
    without_users: bool,
}

/// The parts of a cluster that an application concerns.
struct ClusterView {
    /// In the order of the application's machines.
    machines: Vec<Option<DeployedMachine>>,
    access: Option<AccessState>,
    records: ApplicationList,
    site: DeployedSite,
}

/// A deployment whose builds are done.
struct Deployment<'a> {
    options: &'a Deploy,
    client: &'a Client,
    application: &'a Application,
    targets: Vec<MachineTarget<'a>>,
    clients: Vec<GeneratedClient>,
    site: Option<SiteFolder>,
    ownership: Ownership<'a>,
    /// The id of the cluster.
    cluster: String,
    version: ClusterVersion,
    endpoints: &'a [String],
    /// Whether it compares roles, issuers and destinations.
    has_access: bool,
    has_chosen_name: bool,
}

impl Deploy {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        self.run_with(global, None).await
    }

    /// With a `denial`, it only looks for further refusals.
    async fn run_with(self, global: &Global, denial: Option<Error>) -> anyhow::Result<()> {
        let purpose = if self.machines_only { FileUse::MachinesOnly } else { FileUse::Deployment };
        let overrides = self.machine.read()?;
        let application = Application::read(&self.directory, purpose, &overrides, self.env.as_deref())?;
        let site = SiteFolder::read(&application.bindings)?;
        let application = &application.with_site_machine();
        let endpoints = endpoints_of(application, global)?;
        let client = &Global { endpoints: endpoints.to_vec(), ..global.clone() }.client()?;
        super::status::check_served(&client.status().await?)?;
        // Before the builds, so that a faster deployment of newer sources is noticed, and not replaced.
        let view = match self.read_cluster(client, application).await {
            Err(why) if why.is::<NeedsAdministrator>() => {
                let rest = Deploy { machines_only: true, ..self };
                return Box::pin(rest.run_with(global, Some(why.downcast()?))).await;
            }
            view => view?,
        };
        let artifacts = Artifact::build_all(client, &application.machines, self.redeploy).await?;
        let targets = application.machines.iter().zip(&artifacts);
        let targets =
            Vec::from_iter(targets.map(|(spec, artifact)| MachineTarget { spec, artifact, options: &self }));
        let (mut interfaces, mut clients) = (Vec::new(), Vec::new());
        for MachineTarget { spec, artifact, .. } in &targets {
            interfaces.push((spec.name.as_str(), artifact.interface.as_ref()));
            clients.extend(spec.generate_clients(artifact.interface.as_ref())?);
        }
        application.access.check_functions(&interfaces)?;
        application.bindings.check_commands(&interfaces)?;
        application.invariants.iter().try_for_each(|it| it.check(interfaces[it.machine].1).map(drop))?;

        let ownership = Ownership::read(client, application, &artifacts, &view.records.applications).await?;
        let deployment = Deployment {
            options: &self,
            client,
            application,
            targets,
            clients,
            site,
            ownership,
            cluster: format!("{:016x}", view.records.cluster),
            version: client.status().await?.cluster_version,
            endpoints,
            has_access: view.access.is_some(),
            has_chosen_name: overrides.name.is_some(),
        };
        let mut plan = deployment.plan(&view, self.unlisted)?;
        plan.failures.extend(denial.map(|why| (NeedsAdministrator.to_string(), why.into())));
        if self.unlisted.is_none() && !plan.refusals.is_empty() {
            let mut further = deployment.plan(&view, Some(Unlisted::Revoke))?.refusals;
            further.retain(|it| !plan.refusals.contains(it));
            plan.refusals.extend(further.iter().map(|it| format!("with `--unlisted revoke`: {it}")));
        }
        let result = deployment.carry_out(&mut plan, global.json).await;
        if global.json {
            let mut report = plan.to_json(self.dry_run, result.is_ok());
            report["application"] = json!(deployment.ownership.name);
            report["cluster"] = json!({ "id": deployment.cluster, "endpoints": endpoints });
            plan::print(report)?;
        }
        result
    }

    async fn read_cluster(&self, client: &Client, application: &Application) -> anyhow::Result<ClusterView> {
        let machines = application.machines.iter().map(|spec| DeployedMachine::read(client, &spec.name));
        let machines = future::try_join_all(machines).await?;
        let records = client.applications().await?;
        let access =
            if self.machines_only { None } else { AccessState::read(client, application, &records).await? };
        let site = DeployedSite::read(client, application, &machines, &records, self.redeploy).await?;
        Ok(ClusterView { machines, access, records, site })
    }
}

/// The nodes to deploy to. An environment that names its cluster is never deployed to another.
fn endpoints_of<'a>(application: &'a Application, global: &'a Global) -> Result<&'a [String], Usage> {
    let Some(environment) = application.environment.as_ref().filter(|it| !it.endpoints.is_empty()) else {
        return Ok(&global.endpoints);
    };
    match global.endpoints.iter().find(|it| !environment.endpoints.contains(it)) {
        _ if !global.has_endpoints => Ok(&environment.endpoints),
        None => Ok(&global.endpoints),
        Some(other) => Err(Usage(format!(
            "the environment {} is at {}, not at {other}: leave out --endpoints and STATEHOUSE_ENDPOINTS, \
             and check that your token is for that cluster",
            environment.name,
            environment.endpoints.join(",")
        ))),
    }
}

impl Deployment<'_> {
    /// Orders the steps so that each finds those that it needs: code uses destinations and other machines,
    /// and a grant names functions.
    fn plan(&self, view: &ClusterView, unlisted: Option<Unlisted>) -> anyhow::Result<DeployPlan<'_>> {
        let (mut plan, options, application) = (DeployPlan::default(), self.options, self.application);
        let (ownership, records) = (&self.ownership, &view.records.applications);
        let planner = view.access.as_ref().map(|state| AccessPlanner {
            state,
            application,
            ownership,
            records,
            unlisted,
        });
        if let Some(access) = &planner {
            if !options.replace_secrets {
                access.state.check_secrets(application, &mut plan);
            }
            access.plan_destinations(&mut plan);
        }
        let mut machines = Vec::from_iter(self.targets.iter().zip(&view.machines));
        machines.sort_by_key(|(_, found)| found.is_some());
        for (target, found) in machines {
            let planned = plan.steps.len();
            target.plan(found.as_ref(), &mut plan)?;
            let is_new_code =
                |it: &DeployStep| matches!(it.action, DeployAction::Create(..) | DeployAction::Upgrade(_));
            if plan.steps[planned..].iter().any(is_new_code) {
                target.note_closed_functions(application, &mut plan);
            }
            if let Some(access) = &planner {
                access.note_shared_instance(target, found.as_ref(), &mut plan);
            }
        }
        if let Some(access) = &planner {
            access.state.check_users(application, options.without_users, &mut plan);
            access.plan_roles(&mut plan);
            access.plan_issuers(options.same_users, &mut plan);
            access.plan_deletions(&mut plan);
        } else {
            self.note_uncompared(&mut plan);
        }
        self.plan_bindings(view, unlisted, &mut plan);
        ownership.note_machines(self.has_chosen_name || options.accept_data_loss, &mut plan);
        ownership.check(records, view.access.as_ref(), options.change_shared, &mut plan);
        for client in self.clients.iter().filter(|client| !client.is_current) {
            let name = client.directory.display().to_string();
            let mut machines = application.machines.iter().filter(|it| it.has_shared_clients());
            let owner = machines.find(|it| it.clients.iter().any(|(_, folder)| *folder == client.directory));
            let detail = owner.map(|machine| {
                let (plain, full) = (machine.name_in_clients(), &machine.name);
                format!("it calls {plain}; away from the site's hosts, give it the machine {full}")
            });
            plan.add("write", "client", &name, DeployAction::WriteClient(client)).details.extend(detail);
        }
        // New code must never run under a right that the file has dropped.
        plan.steps.sort_by_key(|step| !step.is_revocation());
        limits::check(
            application,
            &ownership.widest_record(),
            &view.records,
            view.access.as_ref(),
            &mut plan,
        );
        Ok(plan)
    }

    fn plan_bindings<'p>(
        &'p self,
        view: &ClusterView,
        unlisted: Option<Unlisted>,
        plan: &mut DeployPlan<'p>,
    ) {
        let Deployment { application, options, ownership, .. } = self;
        let (list, replaces_secrets) = (&view.records, options.replace_secrets);
        let planner = BindingPlanner { application, ownership, list, unlisted, replaces_secrets };
        if view.access.is_some() {
            planner.plan_bindings(plan);
            planner.plan_releases(plan);
            if let Some(folder) = &self.site {
                view.site.plan(folder, list, plan);
            }
            limits::check_version(self.version, plan);
            plan.warnings.extend_from_slice(&application.bindings.warnings);
        } else {
            planner.note_uncompared(options.machines_only, plan);
        }
        for (target, _) in self.targets.iter().zip(&view.machines).filter(|(_, found)| found.is_some()) {
            planner.plan_reservation(&target.spec.name, plan);
            planner.note_leftovers(&target.spec.name, target.artifact.interface.as_ref(), plan);
        }
    }

    /// Reports the roles, issuers and destinations of a deployment that cannot read them.
    fn note_uncompared(&self, plan: &mut DeployPlan) {
        if !self.application.access.is_empty() {
            plan.warnings.push("roles, issuers and destinations were not compared with the file".into());
        }
        for part in self.ownership.dropped().iter().filter(|part| part.kind() != PartKind::Machine) {
            let text = format!("the {part} has left the file, but stays until an administrator deploys");
            match self.options.machines_only || self.options.unlisted == Some(Unlisted::Keep) {
                true => plan.warnings.push(text),
                false => plan.refusals.push(format!("{text}. --machines-only accepts that")),
            }
        }
    }

    /// Names the application and its cluster. Without steps, scripts find only the result in the output.
    fn print_heading(&self, has_steps: bool) -> anyhow::Result<()> {
        let line = format!(
            "application {} in the cluster {} at {}",
            self.ownership.name,
            self.cluster,
            self.endpoints.join(",")
        );
        if has_steps {
            return plan::print(line);
        }
        output::notice(line);
        Ok(())
    }

    /// Changes the record. A deployer need not manage the unchanged machines.
    async fn record(
        &self,
        change: impl Future<Output = Result<(), Error>>,
        plan: &mut DeployPlan<'_>,
        is_json: bool,
    ) -> anyhow::Result<()> {
        let result = change.await;
        let Err(Error::Denied(why)) = result else {
            let stopped = format!("the deployment stopped {}, and can be run again", plan.progress());
            return result.context("cannot record the application").context(stopped);
        };
        let warning = format!("the application's machines were not recorded: {why}");
        if !is_json {
            output::notice(format_args!("warning: {warning}"));
        }
        plan.warnings.push(warning);
        Ok(())
    }

    /// Says how far the deployment has come. An upgrade can fail after it has taken effect.
    async fn describe_failure(&self, plan: &mut DeployPlan<'_>, position: usize) -> String {
        let step = &mut plan.steps[position];
        let effect = match &step.action {
            DeployAction::Upgrade(upgrade) => upgrade.effect(self.client).await,
            _ => None,
        };
        let Some((is_running, clause)) = effect else {
            let title = step.title();
            return format!(
                "the deployment stopped {}, and can be run again: cannot {title}",
                plan.progress()
            );
        };
        step.is_done = is_running;
        format!("{clause}. The deployment stopped in step {} of {}", position + 1, plan.steps.len())
    }

    async fn carry_out(&self, plan: &mut DeployPlan<'_>, is_json: bool) -> anyhow::Result<()> {
        let report = |line: &str| if is_json { Ok(()) } else { plan::print(line) };
        if plan.refusals.is_empty() && plan.failures.is_empty() {
            self.confirm(plan).await?;
        }
        checks::run(self.client, self.application, plan, is_json).await;
        if !is_json {
            self.print_heading(!plan.steps.is_empty())?;
            plan.print()?;
        }
        plan.check()?;
        if self.options.dry_run {
            return report(if plan.steps.is_empty() {
                "nothing to change"
            } else {
                "a dry run: nothing was changed"
            });
        }
        self.record(self.ownership.record_listed(self.client, self.has_access), plan, is_json).await?;
        bindings::reserve_for_new_machines(self.client, self.application, plan).await?;
        let mut timer = OverwriteTimer::default();
        let mut since_reading = self.confirm(plan).await?;
        while let Some(position) = plan.steps.iter().position(|step| !step.is_done) {
            let title = plan.steps[position].title();
            let notes = match plan.steps[position].action.apply(self.client).await {
                Ok(notes) => notes,
                Err(why) => return Err(why.context(self.describe_failure(plan, position).await)),
            };
            let step = &mut plan.steps[position];
            step.is_done = true;
            let warning = match step.action.can_overwrite() {
                true => timer.record(&step.subject(), since_reading),
                false => None,
            };
            if !is_json {
                output::notice(format_args!("done: {title}"));
                notes.iter().for_each(|note| output::notice(format_args!("  {note}")));
                warning.iter().for_each(|text| output::notice(format_args!("  warning: {text}")));
            }
            step.details.extend(notes);
            plan.warnings.extend(warning);
            since_reading = self.confirm(plan).await?;
        }
        for target in &self.targets {
            target.await_tables(self.client).await?;
        }
        timer.wait().await;
        // A guard may have fired meanwhile, or another deployment may have overwritten a step.
        self.confirm(plan).await?;
        let has_withdrawn = self.has_access && self.options.unlisted != Some(Unlisted::Keep);
        self.record(self.ownership.forget_dropped(self.client, has_withdrawn), plan, is_json).await?;
        report(if plan.steps.is_empty() { "nothing to change" } else { "deployed" })
    }

    /// Fails unless the cluster needs only the plan's open steps. Marks those that it no longer needs.
    /// Returns a clock that started before the last reading.
    async fn confirm(&self, plan: &mut DeployPlan<'_>) -> anyhow::Result<Clock> {
        let stopped = format!("the deployment stopped {}", plan.progress());
        for _ in 0..LOOKS_MAX {
            let since_reading = Clock::start();
            let view = self.options.read_cluster(self.client, self.application).await;
            let view = view.with_context(|| format!("{stopped}, and can be run again"))?;
            let fresh = self.plan(&view, self.options.unlisted)?;
            ensure!(fresh.refusals.is_empty(), "{stopped}:\n  {}", fresh.refusals.join("\n  "));
            if let Some(step) = fresh.steps.iter().find(|step| !plan.has(step)) {
                bail!(
                    "{stopped}, because another deployment or an operator has changed the {} meanwhile. \
                     Check that your sources are the newest, and run it again",
                    step.subject()
                );
            }
            let mut of_cluster =
                plan.steps.iter().filter(|it| !matches!(it.action, DeployAction::WriteClient(_)));
            if !of_cluster.any(|step| step.is_done && fresh.has(step)) {
                plan.steps.iter_mut().for_each(|step| step.is_done |= !fresh.has(step));
                return Ok(since_reading);
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        bail!(
            "{stopped}, because a step was undone, or the node does not show it: see `statehouse deploy \
             --dry-run`"
        )
    }
}
