//! `statehouse machine rehearse`: tries a module on a copy of a machine, and prints the findings.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use indicatif::HumanCount;
use serde_json::json;

use crate::cli::input::duration;
use crate::cli::signals::Signals;
use crate::cli::table::ProgressMeter;
use crate::cli::{AlreadyPrinted, Global, machine, output, payload, typed};
use crate::client::Client;
use crate::proto::v1::{RehearsalId, RehearsalProgress, StartRehearsalRequest};
use crate::time::Clock;
use crate::toolchain::terminal::progress::Progress;
use crate::trial::shadow::rehearsal::report::{
    FindingKind, Findings, FunctionCost, MigrationReport, RehearsalFinding, RehearsalReport, RehearsalStage,
    TriedCalls,
};

/// The longest value of `--for`: 30 days.
const FOLLOW_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;

/// Try a module on a copy of a machine's state, commands, queries and timers, and report what would change
#[derive(Args, Debug)]
#[command(
    after_help = "Changes nothing and delivers nothing. Exits with 1 if the module would break clients, \
    crash, lose or change data, answer differently, or take three times the fuel, and also if there was no \
    command to try. Needs the rights `manage` and `query` on the machine.\n\nExamples:\n  \
    statehouse machine rehearse bank --module bank2.wasm\n  \
    statehouse machine rehearse bank --module bank2.wasm --follow --for 10m"
)]
pub struct RehearseCommand {
    /// Name of the machine
    name: String,
    /// The module to try: its digest, a file to push first, or `builtin:kv`
    #[arg(long, value_name = "DIGEST|FILE|builtin:kv")]
    module: String,
    /// The argument of the upgrade, as for `machine upgrade`
    #[arg(long, value_name = "TEXT|@FILE|-", allow_negative_numbers = true)]
    argument: Option<OsString>,
    /// Go on with new commands until Ctrl-C
    #[arg(long)]
    follow: bool,
    /// Stop following after this time, such as 10m
    #[arg(long = "for", value_name = "DURATION", requires = "follow", value_parser = follow_time)]
    follow_for: Option<Duration>,
}

fn follow_time(text: &str) -> Result<Duration, String> {
    match duration::milliseconds(text)? {
        ms @ 1..=FOLLOW_MS_MAX => Ok(Duration::from_millis(ms)),
        _ => Err(format!("a time of {text}: it may be 1ms to 30d")),
    }
}

impl RehearseCommand {
    pub async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        let argument = payload::read(self.argument.as_deref().unwrap_or_default(), false)?;
        let module = machine::resolve(client, &self.module).await?;
        let interface = typed::module_interface(client, &self.name, &module).await?;
        let hook = interface.as_ref().and_then(|interface| interface.upgrade.as_ref());
        let argument = typed::hook_input(hook, "--argument", argument)?;
        let request =
            StartRehearsalRequest { machine: self.name.clone(), module, argument, follow: self.follow };
        let id = client.start_rehearsal(request).await?;

        let mut printer = ReportPrinter { is_json: global.json, ..ReportPrinter::default() };
        let report = self.watch(client, &id, &mut printer).await;
        if report.is_err() {
            // Frees the node at once. If this fails too, the rehearsal expires.
            drop(client.stop_rehearsal(&id).await);
        }
        let report = report?;
        let has_passed =
            report.problems() == 0 && report.interruption.is_none() && report.why_inconclusive().is_none();
        if global.json {
            let mut whole = serde_json::to_value(&report)?;
            (whole["problems"], whole["passed"]) = (json!(report.problems()), json!(has_passed));
            whole["inconclusive"] = json!(report.why_inconclusive());
            whole["not_tried"] = json!(not_tried(&report));
            output::json(&whole)?;
        } else {
            printer.update(&report)?;
            output::line(ending(&report, self.follow).join("\n"))?;
        }
        if has_passed { Ok(()) } else { Err(AlreadyPrinted.into()) }
    }

    /// Polls the rehearsal until it is done, its time is over, or a signal arrives. Returns the last report.
    async fn watch(
        &self,
        client: &Client,
        id: &RehearsalId,
        printer: &mut ReportPrinter,
    ) -> anyhow::Result<RehearsalReport> {
        let (mut signals, mut seen, mut deadline) = (Signals::catch()?, 0, None);
        let mut meter =
            RehearsalMeter::after(Progress::start("compiling the module, and migrating a copy of the state"));
        let clock = Clock::start();
        let elapsed = || Duration::from_nanos(clock.elapsed_ns());
        while deadline.is_none_or(|deadline| elapsed() < deadline) {
            let progress = tokio::select! {
                progress = client.poll_rehearsal(id, seen) => progress?,
                _ = signals.next() => break,
            };
            seen = progress.sequence;
            let report = decode(&progress)?;
            drop(meter.waiting.take_if(|_| report.migration.is_some()));
            meter.show(&report);
            match report.stage {
                RehearsalStage::Done => return Ok(report),
                RehearsalStage::Following => {
                    deadline = deadline.or(self.follow_for.map(|time| elapsed().saturating_add(time)));
                }
                RehearsalStage::Migration | RehearsalStage::Recent => {}
            }
            printer.update(&report)?;
        }
        let mut report = decode(&client.stop_rehearsal(id).await?)?;
        if matches!(report.stage, RehearsalStage::Migration | RehearsalStage::Recent) {
            report.interruption = Some("it was stopped before the last recent command".into());
        }
        Ok(report)
    }
}

/// Shows how many rows a rehearsal has tried, in place of the line with which it began.
struct RehearsalMeter {
    waiting: Option<Progress>,
    rows: Option<ProgressMeter>,
}

impl RehearsalMeter {
    fn after(waiting: Progress) -> RehearsalMeter {
        RehearsalMeter { waiting: Some(waiting), rows: None }
    }

    fn show(&mut self, report: &RehearsalReport) {
        let Some(progress) = report.progress else {
            self.rows = None;
            return;
        };
        self.waiting = None;
        let purpose = if report.migration.is_some() { ", to compare its commands" } else { "" };
        let (machine, tried, total) =
            (escaped(&report.machine), HumanCount(progress.tried), count(progress.total, "row"));
        let text = format!("migrating a copy of {machine}{purpose}: {tried} of {total}");
        self.rows.get_or_insert_with(ProgressMeter::start).show(text);
    }
}

/// Waits for the last report of a rehearsal that does not follow the log.
pub async fn await_report(
    client: &Client,
    id: &RehearsalId,
    waiting: Progress,
) -> anyhow::Result<RehearsalReport> {
    let (mut seen, mut meter) = (0, RehearsalMeter::after(waiting));
    loop {
        let progress = client.poll_rehearsal(id, seen).await?;
        match decode(&progress)? {
            report if report.stage == RehearsalStage::Done => return Ok(report),
            report => meter.show(&report),
        }
        seen = progress.sequence;
    }
}

/// The whole text of such a report.
pub fn report_text(report: &RehearsalReport) -> String {
    let beginning = report.migration.iter().flat_map(|migration| beginning(report, migration));
    Vec::from_iter(beginning.chain(ending(report, false))).join("\n")
}

fn decode(progress: &RehearsalProgress) -> anyhow::Result<RehearsalReport> {
    serde_json::from_str(&progress.report).context("cannot read the report that the node sent")
}

/// Prints the parts of a report as they arrive. With `--json`, only notices are printed before the end.
#[derive(Default)]
struct ReportPrinter {
    is_json: bool,
    has_begun: bool,
    is_following: bool,
    announced: BTreeSet<(FindingKind, String)>,
    skipped_entries: u64,
}

impl ReportPrinter {
    fn update(&mut self, report: &RehearsalReport) -> std::io::Result<()> {
        if let Some(migration) = report.migration.as_ref().filter(|_| !self.has_begun && !self.is_json) {
            self.has_begun = true;
            output::line(beginning(report, migration).join("\n"))?;
        }
        if report.stage != RehearsalStage::Following {
            return Ok(());
        }
        if !std::mem::replace(&mut self.is_following, true) {
            let recent = count(report.inputs, "recent input");
            output::notice(format_args!("following the log after {recent}; Ctrl-C ends the rehearsal"));
        }
        let findings = unlogged(report)
            .map(|(_, calls)| (&calls.findings, "call"))
            .chain([(&report.findings, "command")]);
        let findings = findings.flat_map(|(findings, noun)| findings.0.iter().map(move |own| (own, noun)));
        for (finding, noun) in findings.filter(|(finding, _)| finding.is_problem) {
            if self.announced.insert((finding.kind, finding.group.clone())) {
                let text = finding_lines(finding, noun).join("\n");
                output::notice(format_args!("found: {}", text.trim_start()));
            }
        }
        if report.skipped_entries > self.skipped_entries {
            let skipped = HumanCount(report.skipped_entries - self.skipped_entries);
            output::notice(format_args!(
                "the rehearsal fell behind, and skipped {skipped} entries of the log"
            ));
            self.skipped_entries = report.skipped_entries;
        }
        Ok(())
    }
}

/// The modules, the interface and the migration.
fn beginning(report: &RehearsalReport, migration: &MigrationReport) -> Vec<String> {
    let [module, present] = [&report.module, &report.present_module].map(|own| own.get(..12).unwrap_or(own));
    let (machine, node) = (escaped(&report.machine), escaped(&report.node));
    let mut lines = vec![format!("Rehearsing {module} instead of {present} on a copy of {machine} ({node})")];
    if !report.breaking_changes.is_empty() {
        lines.push("\nInterface: would break clients".into());
        lines.extend(report.breaking_changes.iter().map(|change| format!("  ! {}", escaped(change))));
    }
    if !report.data_losses.is_empty() {
        lines.push("\nTables and tasks: would lose or hide data".into());
        lines.extend(report.data_losses.iter().map(|loss| format!("  ! {}", escaped(loss))));
    }
    let (keys, fuel) = (count(migration.changed_keys, "key"), HumanCount(migration.fuel));
    let timers = match migration.timers {
        0 => String::new(),
        timers => format!(" and {}", count(timers, "timer")),
    };
    lines.push(match &migration.failure {
        Some(why) => format!("\nMigration: fails\n  ! {}", escaped(why)),
        None => format!("\nMigration: changes {keys}, with {fuel} fuel{timers}"),
    });
    if migration.rows.total > 0 {
        let (tried, total) = (HumanCount(migration.rows.tried), count(migration.rows.total, "row"));
        lines.push(format!("    conversions and indexes were tried on {tried} of {total}"));
    }
    lines.extend(findings_lines(&migration.findings, "command"));
    lines
}

/// The commands, their costs, and the verdict.
fn ending(report: &RehearsalReport, has_followed: bool) -> Vec<String> {
    let mut lines = Vec::from_iter(unlogged(report).flat_map(|(title, calls)| call_lines(title, calls)));
    let has_failed = report.migration.as_ref().is_none_or(|migration| migration.failure.is_some());
    if report.inputs > 0 {
        let (inputs, first, last) = (HumanCount(report.inputs), report.first_index, report.last_index);
        let summary = if report.findings.0.is_empty() { ", no differences" } else { "" };
        lines.push(format!("\nInputs: {inputs} compared, from index {first} to {last}{summary}"));
        lines.extend(findings_lines(&report.findings, "command"));
    } else if !has_failed && report.interruption.is_none() && report.outdated_commands == 0 {
        lines.push(match has_followed {
            true => "\nInputs: none arrived".into(),
            false => {
                "\nInputs: none to compare. A node remembers only recent ones, and none from before its \
                start or the\nlast upgrade. `--follow` compares new commands as they arrive."
                    .into()
            }
        });
    }
    if report.known_crashes > 0 {
        lines.push(format!("    {} crashed with both modules", count(report.known_crashes, "command")));
    }
    lines.extend(cost_lines(&report.costs));
    let gaps = not_tried(report);
    if !gaps.is_empty() {
        lines.push("\nNot tried:".into());
        lines.extend(gaps.iter().map(|gap| format!("    {}", escaped(gap))));
    }
    if let Some(why) = &report.interruption {
        lines.push(format!("\nThe rehearsal ended early: {}", escaped(why)));
    }
    match (report.problems() as u64, report.why_inconclusive()) {
        (0, _) if report.interruption.is_some() => {}
        (0, Some(why)) => lines.push(format!("\nInconclusive: {why}.")),
        (0, None) if gaps.is_empty() => lines.push("\nNo problems found.".into()),
        (0, None) => lines.push("\nNo problems in what was tried.".into()),
        (problems, _) => lines.push(format!("\n{} found, marked with `!`.", count(problems, "problem"))),
    }
    lines
}

/// The calls that were tried besides those of the log, with their titles.
fn unlogged(report: &RehearsalReport) -> impl Iterator<Item = (&'static str, &TriedCalls)> {
    let parts = [("Queries", &report.queries), ("Waiting timers, replies and leases", &report.waiting)];
    parts.into_iter().filter_map(|(title, calls)| Some((title, calls.as_ref().filter(|own| own.tried > 0)?)))
}

fn call_lines(title: &str, calls: &TriedCalls) -> Vec<String> {
    let summary = if calls.findings.0.is_empty() { ", no differences" } else { "" };
    let mut lines = vec![format!("\n{title}: {} tried{summary}", HumanCount(calls.tried))];
    lines.extend(findings_lines(&calls.findings, "call"));
    if calls.known_crashes > 0 {
        lines.push(format!("    {} crashed with both modules", count(calls.known_crashes, "call")));
    }
    lines
}

/// The parts of the machine about which the report says nothing.
fn not_tried(report: &RehearsalReport) -> Vec<String> {
    let mut gaps: Vec<String> = Vec::new();
    if report.migration.as_ref().is_some_and(|migration| migration.is_partial) {
        gaps.push("the migration's further timers, so it may change more".into());
    }
    match report.queries.as_ref().map(|calls| (calls.tried, calls.untried)) {
        None => gaps.push("queries".into()),
        Some((0, 0)) => gaps.push("queries: the module declares none, and no node remembers one".into()),
        Some((_, 0)) => {}
        Some((_, untried)) => gaps.push(format!("{} of queries", count(untried, "further call"))),
    }
    match report.waiting.as_ref().map(|calls| calls.untried) {
        None => gaps.push("waiting timers, replies and leases".into()),
        Some(0) => {}
        Some(untried) => {
            gaps.push(format!("{} of the waiting timers, replies and leases", HumanCount(untried)))
        }
    }
    if !report.untried_commands.is_empty() {
        let names = Vec::from_iter(report.untried_commands.iter().map(String::as_str));
        gaps.push(format!("commands without a recent call: {}", names.join(", ")));
    }
    if report.outdated_commands > 0 {
        let commands = count(report.outdated_commands, "recent command");
        gaps.push(format!("{commands} from before the end of an import, repair, migration or index build"));
    }
    if report.skipped_entries > 0 {
        let skipped = HumanCount(report.skipped_entries);
        gaps.push(format!(
            "{skipped} entries of the log, which were skipped because the rehearsal fell behind"
        ));
    }
    gaps
}

fn findings_lines(findings: &Findings, call: &str) -> Vec<String> {
    findings.0.iter().flat_map(|finding| finding_lines(finding, call)).collect()
}

/// A line for the finding, and for a problem its first example. `call` is the noun for its inputs.
fn finding_lines(finding: &RehearsalFinding, call: &str) -> Vec<String> {
    let (mark, group) = (if finding.is_problem { '!' } else { ' ' }, escaped(&finding.group));
    let mut lines = vec![format!("  {mark} {group}: {}", summary(finding, call))];
    let Some(example) = finding.examples.first().filter(|_| finding.is_problem) else { return lines };
    let mut add = |label: &str, text: &str| lines.push(format!("      {label:<8}{}", escaped(text)));
    if let Some(input) = &example.input {
        add(
            "input",
            &example.index.map_or_else(|| input.clone(), |index| format!("{input} at index {index}")),
        );
    }
    if let Some(key) = &example.key {
        add("key", key);
    }
    let [before, after] = [&example.before, &example.after].map(|own| own.as_deref().unwrap_or("(none)"));
    if finding.kind == FindingKind::Unreadable {
        add("reason", after);
    } else {
        add("before", before);
        add("after", after);
    }
    lines
}

fn summary(finding: &RehearsalFinding, call: &str) -> String {
    let (noun, verb) = match finding.kind {
        FindingKind::Crash => (call, "would crash"),
        FindingKind::Mended => (call, "would no longer crash"),
        FindingKind::Unreadable => ("row", "cannot be converted"),
        FindingKind::DeletedKey => ("key", "would be deleted"),
        FindingKind::AddedKey => ("key", "would be added"),
        FindingKind::Outcome => ("outcome", "would differ"),
        FindingKind::Key => ("row", "would differ"),
        FindingKind::Event => (call, "would emit other events"),
        FindingKind::Outbox => (call, "would send other timers, messages or webhooks"),
    };
    let sorts = [
        ("lost", &finding.lost_fields),
        ("changed", &finding.changed_fields),
        ("added", &finding.added_fields),
    ];
    let named = sorts.into_iter().filter(|(_, fields)| !fields.is_empty()).map(|(sort, fields)| {
        format!("{sort}: {}", Vec::from_iter(fields.iter().map(|field| escaped(field))).join(", "))
    });
    let fields = match Vec::from_iter(named).join("; ") {
        none if none.is_empty() && !finding.is_problem && verb == "would differ" => {
            " (only the version)".into()
        }
        none if none.is_empty() => none,
        named => format!(" ({named})"),
    };
    format!("{} {verb}{fields}", count(finding.count, noun))
}

/// A table of the mean fuel of each function.
fn cost_lines(costs: &[FunctionCost]) -> Vec<String> {
    let costs = Vec::from_iter(costs.iter().filter(|cost| cost.fuel_before > 0));
    let Some(width) = costs.iter().map(|cost| escaped(&cost.function).chars().count()).max() else {
        return Vec::new();
    };
    let (title, width) = ("Fuel per call", width.max(10));
    let mut lines = vec![format!("\n{title:<0$}{1:>9}{2:>14}{3:>14}", width + 4, "calls", "before", "after")];
    lines.extend(costs.into_iter().map(|cost| {
        let (mark, function) = (if cost.is_problem() { '!' } else { ' ' }, escaped(&cost.function));
        let mean = |fuel: u64| fuel / cost.calls.max(1);
        let [calls, before, after] = [cost.calls, mean(cost.fuel_before), mean(cost.fuel_after)]
            .map(|own| HumanCount(own).to_string());
        let factor = cost.fuel_after as f64 / cost.fuel_before as f64;
        format!("  {mark} {function:<width$}{calls:>9}{before:>14}{after:>14}  {factor:.1}x")
    }));
    lines
}

fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", HumanCount(number), if number == 1 { "" } else { "s" })
}

fn escaped(text: &str) -> String {
    output::printable(text.as_bytes())
}
