//! Finds the reasons not to deploy that only the cluster knows. Changes nothing, but uploads modules.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;

use super::invariants;
use super::machines::{MachineTarget, PlannedUpgrade};
use super::plan::{DeployAction, DeployPlan, DeployStep};
use crate::cli::application::Application;
use crate::cli::machine::rehearse;
use crate::cli::{output, typed};
use crate::client::Client;
use crate::error::Error;
use crate::id::Digest;
use crate::interface::breaking_changes;
use crate::proto::v1::{DescribeMachineRequest, StartRehearsalRequest};
use crate::toolchain::terminal::progress::Progress;
use crate::trial::shadow::rehearsal::report::{
    FindingKind, MigrationReport, RehearsalFinding, RehearsalReport,
};

/// How often, and at which interval, busy nodes are asked for a rehearsal. Those of interrupted deployments
/// end within that time.
const STARTS_MAX: u32 = 60;
const START_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the open steps of a plan, and adds the findings to it. It goes on after a refusal or a failure, so
/// that one run names all.
pub async fn run(client: &Client, application: &Application, plan: &mut DeployPlan<'_>, is_json: bool) {
    let mut checker =
        StepChecker { client, application, is_json, refusals: Vec::new(), rehearsals: Vec::new() };
    let is_foreign = |step: &DeployStep| step.part.as_ref().is_some_and(|part| plan.foreign.contains(part));
    for step in plan.steps.iter_mut().filter(|step| !step.is_done && !is_foreign(step)) {
        let Err(why) = checker.check(step).await else { continue };
        let is_silent =
            matches!(why.downcast_ref(), Some(Error::Unavailable(_) | Error::DeadlineExceeded(_)));
        plan.failures.push((format!("cannot {}", step.title()), why));
        // Each further step would wait as long.
        if is_silent {
            break;
        }
    }
    plan.refusals.append(&mut checker.refusals);
    plan.rehearsals.append(&mut checker.rehearsals);
}

struct StepChecker<'a> {
    client: &'a Client,
    application: &'a Application,
    is_json: bool,
    refusals: Vec<String>,
    rehearsals: Vec<RehearsalReport>,
}

impl StepChecker<'_> {
    async fn check(&mut self, step: &mut DeployStep<'_>) -> anyhow::Result<()> {
        let StepChecker { client, application, .. } = *self;
        prepare(client, &step.action).await?;
        let DeployAction::Upgrade(upgrade) = &step.action else { return Ok(()) };
        let MachineTarget { spec, artifact, options } = upgrade.target;
        let mut refuse = |why: String| {
            self.refusals.push(format!("{}: {}", spec.name, output::printable_lines(&why)));
        };
        if let Ok(digest) = artifact.module.parse()
            && client.module(digest).await?.world != client.machine(&spec.name).await?.world
        {
            refuse("the module has another world, but a machine keeps its own: choose a new name".into());
            return Ok(());
        }
        compare(client, upgrade, &mut step.details).await?.into_iter().for_each(&mut refuse);
        if options.no_rehearsal {
            if application.invariants_of(&spec.name).any(|it| it.suits_rehearsals()) {
                step.details.push("warning: without a rehearsal, its invariants are not checked".into());
            }
            return Ok(());
        }
        let report = run_rehearsal(client, application, upgrade).await;
        let report = report.context("its rehearsal, which --no-rehearsal skips, failed")?;
        if !self.is_json && report.problems() > 0 {
            output::notice(format_args!("{}\n", rehearse::report_text(&report)));
        }
        step.details.push(summary(&report));
        let violations =
            invariants::judge(application, &report, options.accept_violations, &mut step.details);
        objections(&report, options.accept_differences).into_iter().chain(violations).for_each(refuse);
        self.rehearsals.push(report);
        Ok(())
    }
}

/// Checks the right to change a step's machine, and uploads its module. Checks the version for an issuer.
async fn prepare(client: &Client, action: &DeployAction<'_>) -> anyhow::Result<()> {
    let (name, artifact) = match action {
        DeployAction::Create(target, _) | DeployAction::Upgrade(PlannedUpgrade { target, .. }) => {
            (target.spec.name.as_str(), Some(target.artifact))
        }
        DeployAction::Configure(name, _)
        | DeployAction::Replicate(name, _)
        | DeployAction::ShareInstances(name, ..) => (*name, None),
        _ => return Ok(()),
    };
    // A question about any module needs the right `manage`, also before the machine exists.
    let request =
        DescribeMachineRequest { name: name.into(), module: Digest([0; 32]).to_string(), local: false };
    match (client.describe(request).await, artifact) {
        (Err(denied @ Error::Denied(_)), _) => Err(denied.into()),
        (_, Some(artifact)) => artifact.upload(client).await,
        (_, None) => Ok(()),
    }
}

/// Compares the interfaces and tables. Returns the reasons to refuse, and adds warnings to `details`.
async fn compare(
    client: &Client,
    upgrade: &PlannedUpgrade<'_>,
    details: &mut Vec<String>,
) -> anyhow::Result<Vec<String>> {
    let (MachineTarget { spec, artifact, options }, command) = (upgrade.target, upgrade.command());
    let mut refusals = Vec::new();
    let present = typed::module_interface(client, &spec.name, &upgrade.present).await?;
    for change in present.iter().flat_map(|present| breaking_changes(present, artifact.interface.as_ref())) {
        match options.force {
            true => details.push(format!("warning: this breaks clients: {change}")),
            false => refusals.push(format!("this would break clients, which --force accepts: {change}")),
        }
    }
    let mut tables = command
        .compare(client, &artifact.module, true)
        .await?
        .context("the check of its tables needs the right to change the machine")?;
    if !options.accept_data_loss {
        let losses = tables.data_losses.drain(..);
        refusals.extend(
            losses.map(|loss| {
                format!("this would lose or hide data, which --accept-data-loss accepts: {loss}")
            }),
        );
    }
    let build = command.index_build(client, &artifact.module, &tables).await?;
    details.extend(command.warnings(&tables, &build));
    Ok(refusals)
}

async fn run_rehearsal(
    client: &Client,
    application: &Application,
    upgrade: &PlannedUpgrade<'_>,
) -> anyhow::Result<RehearsalReport> {
    let (machine, module) = (upgrade.target.spec.name.clone(), upgrade.target.artifact.module.clone());
    let progress = Progress::start(format!("rehearsing the upgrade of {machine}"));
    let queries = invariants::to_rehearse(application, &machine);
    let request =
        StartRehearsalRequest { machine, module, argument: upgrade.argument.clone(), follow: false };
    let mut starts = 1;
    loop {
        match client.start_rehearsal_with(request.clone(), queries.clone()).await {
            Err(Error::LimitReached(_)) if starts < STARTS_MAX => starts += 1,
            started => return rehearse::await_report(client, &started?, progress).await,
        }
        tokio::time::sleep(START_INTERVAL).await;
    }
}

/// The reasons to refuse an upgrade after its rehearsal. Interfaces and tables were judged before.
fn objections(report: &RehearsalReport, accepts_differences: bool) -> Vec<String> {
    const REMEDY: &str = "Correct the module, or mend the rows with `statehouse table put` or `delete`";
    const SKIP: &str = "give --no-rehearsal, which skips all checks of rehearsals, for all machines";
    let calls = report.queries.iter().chain(&report.waiting).map(|calls| &calls.findings);
    let all = report.migration.iter().map(|it| &it.findings).chain(calls).chain([&report.findings]);
    let findings = Vec::from_iter(all.flat_map(|findings| &findings.0).filter(|it| it.is_problem));
    let of_kind = |kind| findings.iter().filter(move |it| it.kind == kind);
    let mut reasons = Vec::new();
    // A query that reads such a row reports it again.
    let mut tables = BTreeSet::new();
    let unreadable = of_kind(FindingKind::Unreadable).filter(|it| tables.insert(&it.group));
    for RehearsalFinding { group, count, examples, .. } in unreadable {
        let rows = examples
            .iter()
            .filter_map(|row| Some(format!("\n  row {}: {}", row.key.as_ref()?, row.after.as_ref()?)));
        let rows = String::from_iter(rows);
        reasons.push(format!("the new module cannot read {count} of the rows of `{group}`:{rows}\n{REMEDY}"));
    }
    // Rows that cannot be read are the cause of such a failure.
    if reasons.is_empty()
        && let Some(MigrationReport { failure: Some(why), rows, .. }) = &report.migration
    {
        let remedy = if rows.total > 0 { format!(". {REMEDY}") } else { String::new() };
        reasons.push(format!("the migration fails in the rehearsal: {why}{remedy}"));
    }
    if report.migration.as_ref().is_some_and(MigrationReport::has_failed) {
        reasons.push(
            "some checks, such as those of invariants, have to wait until its migration succeeds".into(),
        );
    }
    for function in BTreeSet::from_iter(of_kind(FindingKind::Crash).map(|it| &it.group)) {
        reasons.push(format!(
            "`{function}` fails in the rehearsal, with the present settings. Correct it, or {SKIP}"
        ));
    }
    if let Some(why) = &report.interruption {
        reasons.push(format!("the rehearsal ended early: {why}. Try again, or {SKIP}"));
    }
    let differs = findings.iter().any(|it| !matches!(it.kind, FindingKind::Crash | FindingKind::Unreadable))
        || report.costs.iter().any(|cost| cost.is_problem());
    if differs && !accepts_differences {
        reasons.push(
            "the rehearsal has found differences. If you intend them, give --accept-differences".into(),
        );
    }
    reasons
}

fn summary(report: &RehearsalReport) -> String {
    let (inputs, queries) = (report.inputs, report.queries.as_ref().map_or(0, |calls| calls.tried));
    // The advice after the first sentence is for `machine rehearse`.
    let doubt = report.why_inconclusive().and_then(|why| why.split(". ").next());
    let doubt = doubt.map(|why| format!("; inconclusive, because {why}")).unwrap_or_default();
    let rows = match &report.migration {
        Some(migration) if migration.is_partial => "; the migration was tried only in part".into(),
        Some(MigrationReport { rows, .. }) if rows.total > 0 => {
            format!("; {} of {} rows tried", rows.tried, rows.total)
        }
        _ => String::new(),
    };
    format!("rehearsed: inputs {inputs}, queries {queries}, problems {}{rows}{doubt}", report.problems())
}
