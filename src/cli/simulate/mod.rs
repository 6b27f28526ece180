//! `statehouse simulate`: searches for an application's bugs, with its real components in memory.
//!
//! Promises: the output is a function of the components, the application's file and the seed. Only what a
//! cluster can do happens to timers, messages, webhooks and requests. Must never open a socket.
//!
//! # Layout
//! - `blueprint`: builds and loads the application; `callers`: its users and their rights
//! - `script`: steps, and their text
//! - `world`: takes steps; `deliveries`: those for outboxes; `invariants`: the checks after each
//! - `bindings`: hooks and schedules; `requests`: attempts at other services; `stand_ins`: those services
//! - `search`: divides the steps into runs; `corpus`: the runs that are worth continuing; `explore`: chooses
//!   the steps of one
//! - `arguments`: chooses the arguments of calls; `relations`: their users
//! - `shrink`: shortens a failing script; `coverage`: counts calls, and lists the parts that were not reached

mod arguments;
mod bindings;
mod blueprint;
mod callers;
mod corpus;
mod coverage;
mod deliveries;
mod explore;
mod invariants;
mod relations;
mod requests;
mod script;
mod search;
mod shrink;
mod stand_ins;
mod world;

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, value_parser};
use serde_json::{Value, json};

use self::blueprint::Blueprint;
use self::world::Story;
use super::application::MachineOptions;
use super::{AlreadyPrinted, Global, Usage, atomic_file, output};
use crate::id::Digest;

/// The folder of an application that receives the scripts of findings.
const FINDINGS: &str = "findings";

/// Search for an application's bugs in memory, with generated calls, delays and failures
#[derive(Debug, Args)]
#[command(after_help = "Needs no node. Exits with 1 if a function crashes, a task fails or an invariant of \
        statehouse.toml is broken, and writes a short script of that into the folder `findings`. Also exits \
        with 1 if a function never succeeded.\n\n\
        Examples:\n  \
        statehouse simulate\n  \
        statehouse simulate shop --seed 7 --steps 100000\n  \
        statehouse simulate shop --from shop-1.2\n  \
        statehouse simulate --replay findings/*")]
pub struct Simulate {
    /// The folder of the project or application
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// Decides all choices: the same seed gives the same output
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// The least number of calls, deliveries and movements of the clock; up to six times as many while they
    /// reach new situations
    #[arg(long, value_name = "N", default_value_t = 5_000, value_parser = value_parser!(u32).range(1..))]
    steps: u32,
    /// Begin with an earlier version, and upgrade in the middle: its folder, or a single machine's component
    #[arg(long, value_name = "OLD")]
    from: Option<PathBuf>,
    /// Play these scripts instead of generating steps
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["seed", "steps"])]
    replay: Vec<PathBuf>,
    #[command(flatten)]
    machine: MachineOptions,
}

impl Simulate {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let blueprint = Blueprint::build(&self.directory, self.from.as_deref(), &self.machine.read()?)?;
        let has_passed = match self.replay.is_empty() {
            true => self.search(&blueprint, global)?,
            false => self.replay(&blueprint, global)?,
        };
        if has_passed { Ok(()) } else { Err(AlreadyPrinted.into()) }
    }

    fn search(&self, blueprint: &Blueprint, global: &Global) -> anyhow::Result<bool> {
        let (coverage, failed) = search::run(blueprint, self.seed, self.steps as usize)?;
        let story = failed.map(|story| shrink::run(blueprint, story)).transpose()?;
        let (gaps, run) =
            (coverage.gaps(blueprint), format!("{} steps with seed {}", coverage.steps, self.seed));
        let has_passed = story.is_none() && gaps.is_empty();
        let mut report = json!({
            "passed": has_passed, "seed": self.seed, "steps": coverage.steps, "finding": null,
            "functions": coverage.to_json(blueprint), "not_reached": gaps, "notes": blueprint.notes,
        });
        let mut lines = vec![String::new()];
        let mut saved = Ok(());
        if let Some(story) = &story {
            let script = match story.steps.is_empty() {
                // An empty script would be refused after the mend.
                true => "1 wait 1ms  # the fault comes before the first step\n".into(),
                false => script::lines(blueprint, story).join("\n") + "\n",
            };
            let name = format!("{:.8}.txt", Digest::of(script.as_bytes()).to_string());
            let file = self.directory.join(FINDINGS).join(name);
            saved = atomic_file::replace(&file, script.as_bytes())
                .with_context(|| format!("cannot write {}", file.display()));
            report["finding"] = story_json(blueprint, story, &file);
            lines.extend([format!("Found after {run}:\n"), story_text(blueprint, story)]);
            lines.push(format!("\nTo play it again, add: --replay {}", file.display()));
        } else if has_passed {
            lines.push(format!("No problems in {run}."));
        } else {
            lines.push(format!("Inconclusive after {run}:"));
            lines.extend(gaps.iter().map(|gap| format!("  {gap}")));
            lines.push(
                "Give more --steps, or add `examples`, `users`, `setup` or `exclude` to `[simulate]`.".into(),
            );
        }
        lines.extend(blueprint.notes.iter().map(|note| format!("Note: {note}.")));
        let printed = if global.json { Ok(()) } else { coverage.print(blueprint) };
        let printed = printed.and_then(|()| global.print(report, lines.join("\n")));
        saved?;
        // A closed pipe must not turn a finding into a success.
        if has_passed { printed.map(|()| true) } else { Ok(false) }
    }

    fn replay(&self, blueprint: &Blueprint, global: &Global) -> anyhow::Result<bool> {
        let (mut has_passed, mut reports, mut texts) = (true, Vec::new(), Vec::new());
        for file in &self.replay {
            let (story, name) = (world::play(blueprint, &script::read(blueprint, file)?)?, file.display());
            if let Some((label, why)) = &story.misfit {
                return Err(
                    Usage(format!("{name}: step {label}: {why}; correct the script, or delete it")).into()
                );
            }
            if story.steps.is_empty() && story.finding.is_none() {
                let why = "none of its steps can happen, or it has none, so it checks nothing";
                return Err(Usage(format!("{name}: {why}; correct the script, or delete it")).into());
            }
            has_passed &= story.has_passed();
            reports.push(story_json(blueprint, &story, file));
            texts.push(match story.finding {
                Some(_) => format!("{name} fails:\n\n{}\n", story_text(blueprint, &story)),
                None if story.has_passed() => format!("{name} passes"),
                None => {
                    format!("{name} is inconclusive: the application never became idle for its invariants")
                }
            });
            let refused = story.refusals().filter(|_| story.has_passed());
            texts.extend(refused.map(|(step, why)| {
                format!("  step {} is {:.200}", step.label, output::printable(why.as_bytes()))
            }));
            texts.extend(story.skipped.iter().map(|label| format!("  step {label} can no longer happen")));
        }
        let printed = global.print(json!({ "passed": has_passed, "replays": reports }), texts.join("\n"));
        if has_passed { printed.map(|()| true) } else { Ok(false) }
    }
}

fn story_text(blueprint: &Blueprint, story: &Story) -> String {
    let mut lines = Vec::from_iter(script::lines(blueprint, story).iter().map(|line| format!("  {line}")));
    if let Some(finding) = &story.finding {
        lines.push(format!("\n{}:", finding.title));
        let details = finding.details.iter().flat_map(|text| text.lines());
        lines.extend(
            details.map(|line| format!("  {}", output::printable(line.replace('\t', "  ").as_bytes()))),
        );
    }
    lines.join("\n")
}

fn story_json(blueprint: &Blueprint, story: &Story, file: &Path) -> Value {
    json!({
        "file": file.display().to_string(),
        "passed": story.has_passed(),
        "script": script::lines(blueprint, story),
        "refused": Vec::from_iter(story.refusals().map(|(step, _)| step.label)),
        "skipped": story.skipped,
        "title": story.finding.as_ref().map(|finding| &finding.title),
        "details": story.finding.as_ref().map(|finding| &finding.details),
    })
}
