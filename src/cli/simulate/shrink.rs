//! Shortens a failing script: deletes steps and simplifies values, for as long as it has the same finding.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::{Value, json};

use super::arguments::{integer_of, is_small};
use super::blueprint::Blueprint;
use super::script::{ScriptStep, Settlement, StepAction, literal, reference};
use super::world::{self, Story};
use crate::cli::table::ProgressMeter;

/// The steps that all attempts may take together, and the steps that a call without an end counts as.
const STEPS_MAX: usize = 30_000;
const EXHAUSTION_STEPS: usize = 5_000;

pub fn run(blueprint: &Blueprint, story: Story) -> Result<Story> {
    let mut shrinker = Shrinker { blueprint, best: story, steps: 0, meter: ProgressMeter::start() };
    shrinker.attempt(|steps| drop(steps.drain(..steps.len().saturating_sub(1))))?;
    shrinker.delete_steps()?;
    loop {
        let length = shrinker.best.steps.len();
        shrinker.inline_answers()?;
        shrinker.simplify_steps()?;
        shrinker.simplify_values(false)?;
        shrinker.delete_steps()?;
        if shrinker.best.steps.len() == length {
            break;
        }
    }
    // Last, because a literal id changes its meaning when an earlier step is deleted.
    shrinker.simplify_values(true)?;
    shrinker.delete_steps()?;
    renumber(&mut shrinker.best.steps);
    Ok(shrinker.best)
}

struct Shrinker<'a> {
    blueprint: &'a Blueprint,
    best: Story,
    /// The steps of all attempts so far.
    steps: usize,
    meter: ProgressMeter,
}

impl Shrinker<'_> {
    /// Keeps a changed script if it has the same finding and is no longer, or after a deletion shorter.
    fn attempt(&mut self, change: impl FnOnce(&mut Vec<ScriptStep>)) -> Result<bool> {
        let (mut steps, length) = (self.best.steps.clone(), self.best.steps.len());
        change(&mut steps);
        let invents_event = steps.iter().any(|step| {
            matches!(&step.action, StepAction::Call(call) if self.blueprint.users[call.user].is_hook())
                && !self.best.steps.contains(step)
        });
        if invents_event || self.steps >= STEPS_MAX || steps == self.best.steps {
            return Ok(false);
        }
        self.meter.show(format!("shortening a failing script of {length} steps"));
        let story = world::play(self.blueprint, &steps)?;
        let is_exhausted = story.finding.as_ref().is_some_and(|finding| finding.is_exhausted);
        self.steps += 1 + story.steps.len() + usize::from(is_exhausted) * EXHAUSTION_STEPS;
        let [found, wanted] =
            [&story, &self.best].map(|it| it.finding.as_ref().map(|finding| &finding.title));
        let is_better = found == wanted && story.steps.len() + usize::from(steps.len() < length) <= length;
        if is_better {
            self.best = Story { skipped: Vec::new(), ..story };
        }
        Ok(is_better)
    }

    fn delete_steps(&mut self) -> Result<()> {
        let mut size = self.best.steps.len().div_ceil(2);
        while size > 0 {
            let (mut start, length) = (0, self.best.steps.len());
            while start < self.best.steps.len() {
                if !self.attempt(|steps| drop(steps.drain(start..steps.len().min(start + size))))? {
                    start += size;
                }
            }
            if size > 1 || self.best.steps.len() == length {
                size /= 2;
            }
        }
        Ok(())
    }

    /// Deletes the calls that only supply values to later ones.
    fn inline_answers(&mut self) -> Result<()> {
        for (label, answer) in self.best.answers.clone() {
            self.attempt(|steps| {
                steps.retain(|step| step.label != label);
                visit_all(steps, &mut |value| {
                    let own = reference(value).filter(|(cause, _)| *cause == label);
                    if let Some(part) = own.and_then(|(_, pointer)| answer.pointer(pointer)) {
                        *value = literal(part);
                    }
                });
            })?;
        }
        Ok(())
    }

    /// Removes faults, rounds waits, and shortens lists.
    fn simplify_steps(&mut self) -> Result<()> {
        for ScriptStep { label, action } in self.best.steps.clone() {
            let simpler = match action {
                StepAction::Settle(name, _) => vec![StepAction::Settle(name, Settlement::Normal(0))],
                StepAction::Wait(ms) => [1_000, 60_000, 3_600_000]
                    .into_iter()
                    .filter(|it| *it < ms)
                    .map(StepAction::Wait)
                    .collect(),
                StepAction::Call(mut call) => {
                    let lists = call.arguments.iter_mut().filter_map(|(_, value)| value.as_array_mut());
                    lists.for_each(|list| list.truncate(1));
                    vec![StepAction::Call(call)]
                }
                _ => continue,
            };
            for action in simpler {
                let Some(at) = self.best.steps.iter().position(|step| step.label == label) else { break };
                if self.attempt(|steps| steps[at].action = action)? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Replaces each literal or each reference, in all steps at once, with the first simpler value that keeps
    /// the finding.
    fn simplify_values(&mut self, of_references: bool) -> Result<()> {
        let mut values = Vec::new();
        visit_all(&mut self.best.steps, &mut |value| {
            values.extend((!values.contains(value)).then(|| value.clone()))
        });
        values.retain(|value| reference(value).is_some() == of_references);
        for old in values {
            let Some(resolved) = self.best.resolve(&old) else { continue };
            let simpler = match (&resolved, integer_of(&resolved)) {
                (Value::Number(_), _) => [1, 2, 3, 10, 100].map(|it| json!(it)).to_vec(),
                (Value::String(_), Some(_)) => ["1", "2", "3", "10", "100"].map(|it| json!(it)).to_vec(),
                (Value::String(_), None) => ["a", "b", "c"].map(|it| json!(it)).to_vec(),
                _ => continue,
            };
            for new in
                simpler.into_iter().chain(Some(resolved).filter(is_small)).take_while(|new| *new != old)
            {
                let mut replace = |value: &mut Value| {
                    if *value == old {
                        value.clone_from(&new);
                    }
                };
                if self.attempt(|steps| visit_all(steps, &mut replace))? {
                    break;
                }
            }
        }
        Ok(())
    }
}

fn visit_all(steps: &mut [ScriptStep], visit: &mut dyn FnMut(&mut Value)) {
    steps.iter_mut().for_each(|step| step.action.visit_values(visit));
}

/// Numbers the steps from 1.
fn renumber(steps: &mut [ScriptStep]) {
    let labels =
        BTreeMap::from_iter([0].into_iter().chain(steps.iter().map(|step| step.label)).zip(0usize..));
    for step in steps {
        step.label = labels[&step.label];
        if let StepAction::Fire(entry) | StepAction::Deliver(entry) | StepAction::Settle(entry, _) =
            &mut step.action
        {
            entry.cause = labels[&entry.cause];
        }
        step.action.visit_values(&mut |value| {
            if let Some((label, pointer)) = reference(value) {
                *value = json!(format!("${}{pointer}", labels[&label]));
            }
        });
    }
}
