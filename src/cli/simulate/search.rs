//! Divides the steps of a simulation into runs.
//!
//! It makes many short runs, which keep invariants cheap and scripts short. Some begin with new machines. The
//! others continue an earlier run from the point at which that reached something rare.

use anyhow::Result;

use super::arguments::pick;
use super::blueprint::Blueprint;
use super::coverage::CallCoverage;
use super::explore::{Experience, Explorer, RunPlan};
use super::script::{self, ScriptStep, StepAction};
use super::world::{SimulatedWorld, Story};
use crate::cli::table::ProgressMeter;
use crate::cli::{Usage, output};
use crate::trial::check::Rng;

const RUN_STEPS: [usize; 6] = [12, 20, 30, 40, 60, 100];
const CONTINUATION_STEPS: [usize; 4] = [6, 10, 15, 25];
/// Every so many new runs, one is long enough to fill pages and reach limits.
const LONG_RUN_EVERY: usize = 50;
const LONG_RUN_STEPS: usize = 400;
/// The share of the steps that new runs get.
const NEW_PERCENT: usize = 40;
/// A search goes on while the last half of its steps has reached a new milestone, up to this many times its
/// steps. So a larger application gets a longer search.
const EXTENSION_MAX: usize = 6;

/// Takes at least `steps` steps, unless a run fails. Returns that run.
pub fn run(blueprint: &Blueprint, seed: u64, steps: usize) -> Result<(CallCoverage, Option<Story>)> {
    let (mut coverage, mut meter, mut random) =
        (CallCoverage::default(), ProgressMeter::start(), Rng::of(seed));
    let setup = play_setup(blueprint, &mut coverage)?;
    if setup.finding.is_some() {
        return Ok((coverage, Some(setup)));
    }
    coverage.steps = 0;
    let mut experience = Experience::new(blueprint, setup.steps.len(), random.number());
    let (mut new_runs, mut continuations, mut new_steps, mut goal) = (0usize, 0, 0, steps);
    while coverage.steps < goal {
        let continues = 100 * new_steps > NEW_PERCENT * coverage.steps;
        let earlier = if continues { experience.corpus.choose(&mut random) } else { None };
        let number = if earlier.is_some() { &mut continuations } else { &mut new_runs };
        *number += 1;
        let length = match earlier {
            Some(_) => *pick(&mut random, &CONTINUATION_STEPS),
            None if number.is_multiple_of(LONG_RUN_EVERY) => LONG_RUN_STEPS,
            None => *pick(&mut random, &RUN_STEPS),
        };
        let plan = RunPlan {
            beginning: earlier.as_deref().unwrap_or(&setup.steps),
            is_continuation: earlier.is_some(),
            number: *number,
            length: length.min(goal - coverage.steps),
        };
        let (steps_before, milestones) = (coverage.steps, experience.corpus.milestone_count());
        let world = SimulatedWorld::create(blueprint, &mut coverage)?;
        let mut show = |taken: usize| meter.show(format!("simulated {} of {goal} steps", taken.min(goal)));
        let story = Explorer::new(world, &mut experience, &plan, random.number()).run(&plan, &mut show)?;
        if story.finding.is_some() {
            return Ok((coverage, Some(story)));
        }
        if earlier.is_none() {
            new_steps += coverage.steps - steps_before;
        }
        if experience.corpus.milestone_count() > milestones {
            goal = (2 * coverage.steps).clamp(goal, EXTENSION_MAX * steps);
        }
    }
    Ok((coverage, None))
}

/// Plays the application's set-up, if it has one. Fails if one of its steps does not do what it says.
fn play_setup(blueprint: &Blueprint, coverage: &mut CallCoverage) -> Result<Story> {
    let Some(file) = &blueprint.application.simulation.setup else { return Ok(Story::default()) };
    let mut world = SimulatedWorld::create(blueprint, coverage)?;
    world.play(&script::read(blueprint, file)?)?;
    let story = world.story;
    let is_refused = |step: &ScriptStep| {
        matches!(step.action, StepAction::Call(_)) && !story.answers.contains_key(&step.label)
    };
    let refused = story.steps.iter().zip(&story.comments).find(|(step, _)| is_refused(step));
    let problem = refused
        .map(|(step, why)| format!("step {} is {:.200}", step.label, output::printable(why.as_bytes())))
        .or_else(|| story.misfit.as_ref().map(|(label, why)| format!("step {label}: {why}")))
        .or_else(|| story.skipped.first().map(|label| format!("step {label} cannot happen")))
        .or_else(|| story.steps.is_empty().then(|| "it has no steps".into()));
    match problem.filter(|_| story.finding.is_none()) {
        Some(why) => Err(Usage(format!("{}: {why}; correct the set-up", file.display())).into()),
        None => Ok(story),
    }
}
