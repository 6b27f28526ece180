//! Keeps the runs that have reached something rare, so that later runs can continue from there.
//!
//! A function that needs four earlier steps hardly ever succeeds in a run from new machines. But each of
//! those steps is likely enough once the one before it is given.
//!
//! Components have no counters for their branches. So a *milestone* is what can be seen from outside: a kind
//! of step, that kind after another on the same subject, or a kind of refusal.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::Value;

use super::arguments::weighted;
use super::relations::CallerChooser;
use super::script::{ScriptCall, ScriptStep, StepAction};
use super::world::{SimulatedWorld, Story};
use crate::interface::{DefinitionKind, Type};
use crate::trial::check::Rng;

/// A script with more steps beyond the set-up is not kept: each continuation plays it again.
const SCRIPT_STEPS_MAX: usize = 60;
/// Refusals may quote their arguments, and so seem to be of ever new kinds.
const REFUSALS_MAX: usize = 6;
/// A kind of change is not rare at all if it makes up one in eight.
const COMMON_BITS: u32 = 3;

struct Milestone {
    /// The shortest script that has reached it, and the kinds of that script's changes.
    script: Rc<[ScriptStep]>,
    kinds: BTreeSet<String>,
    /// Rises each time that it is reached or continued.
    visits: usize,
}

#[derive(Default)]
pub struct Corpus {
    setup_steps: usize,
    milestones: BTreeMap<String, Milestone>,
    /// How often each kind of change was generated.
    counts: BTreeMap<String, usize>,
    /// The kinds of refusal, for each function.
    refusals: BTreeMap<String, BTreeSet<String>>,
    /// The kinds of the present run's changes, by their labels.
    kinds: BTreeMap<usize, String>,
}

impl Corpus {
    pub fn new(setup_steps: usize) -> Corpus {
        Corpus { setup_steps, ..Corpus::default() }
    }

    pub fn begin_run(&mut self) {
        self.kinds.clear();
    }

    pub fn milestone_count(&self) -> usize {
        self.milestones.len()
    }

    /// The script of a milestone, most likely of one with few visits and with rare changes.
    pub fn choose(&mut self, random: &mut Rng) -> Option<Rc<[ScriptStep]>> {
        let (counts, total) = (&self.counts, self.counts.values().sum::<usize>());
        let options = self.milestones.values_mut().map(|it| {
            let bits = it.kinds.iter().filter_map(|kind| (total / counts.get(kind)?).checked_ilog2());
            let rarity = bits.map(|bits| bits.saturating_sub(COMMON_BITS)).sum::<u32>() as usize;
            let weight = 1 + 1_000 * rarity.pow(2) / it.visits;
            (it, weight)
        });
        let milestone = weighted(random, options.collect())?;
        milestone.visits += 1;
        Some(milestone.script.clone())
    }

    /// Takes note of a run's last step, which an earlier run has generated.
    pub fn observe_repeated(&mut self, world: &SimulatedWorld, callers: &CallerChooser) {
        if world.story.steps.last().is_some_and(|step| changes_state(&world.story, step)) {
            self.kinds.extend(kind_of_last(world, callers).map(|kind| (world.label, kind)));
        }
    }

    /// Takes note of a run's last step, which is new.
    pub fn observe(&mut self, world: &SimulatedWorld, callers: &CallerChooser) {
        let story = &world.story;
        let (Some(step), Some(kind)) = (story.steps.last(), kind_of_last(world, callers)) else { return };
        let mut names = Vec::new();
        if changes_state(story, step) {
            *self.counts.entry(kind.clone()).or_default() += 1;
            self.kinds.insert(step.label, kind.clone());
            names.extend(predecessor(story).map(|earlier| format!("{kind} after {}", subject_of(earlier))));
            names.push(kind);
        } else if story.answers.contains_key(&step.label) {
            names.push(kind);
        } else {
            let comment = story.comments.last().map_or("", String::as_str);
            let (function, refusal) = (subject_of(step), comment.replace(|c: char| !c.is_alphabetic(), ""));
            let known = self.refusals.entry(function.clone()).or_default();
            if known.contains(&refusal) || known.len() < REFUSALS_MAX {
                names.push(format!("{function} {refusal}"));
                known.insert(refusal);
            }
        }
        let labels = essential_labels(story, callers);
        if labels.is_empty() || labels.len() > self.setup_steps + SCRIPT_STEPS_MAX {
            return;
        }
        for name in names {
            let former = self.milestones.get_mut(&name);
            let visits = 1 + former.as_ref().map_or(0, |it| it.visits);
            match former.filter(|it| it.script.len() <= labels.len()) {
                Some(former) => former.visits = visits,
                None => {
                    let script =
                        story.steps.iter().filter(|it| labels.contains(&it.label)).cloned().collect();
                    let kinds = labels.iter().filter_map(|label| self.kinds.get(label).cloned()).collect();
                    self.milestones.insert(name, Milestone { script, kinds, visits });
                }
            }
        }
    }
}

fn changes_state(story: &Story, step: &ScriptStep) -> bool {
    !matches!(step.action, StepAction::Call(_)) || story.commands.contains(&step.label)
}

/// The steps that have changed the state, and the queries whose answers those use. Leaves out the changes of
/// other things of the same kind as the last step's, such as other organizations.
fn essential_labels(story: &Story, callers: &CallerChooser) -> BTreeSet<usize> {
    let mut labels = BTreeSet::new();
    let last = story.steps.last().map_or(0, |step| step.label);
    for step in story.steps.iter().rev() {
        let own =
            if let StepAction::Call(_) = step.action { Some(step.label) } else { step.action.causes().pop() };
        let is_rival = own.is_some_and(|own| callers.are_rivals(last, own));
        if (changes_state(story, step) && !is_rival) || labels.contains(&step.label) {
            labels.insert(step.label);
            labels.extend(step.action.causes());
        }
    }
    labels
}

/// The latest change before the last step that concerns the same thing: the newest one that the step names.
/// For a step that names none, the latest change.
fn predecessor(story: &Story) -> Option<&ScriptStep> {
    let (last, earlier) = story.steps.split_last()?;
    let cause = last.action.causes().into_iter().max();
    let is_related = |step: &ScriptStep| {
        cause.is_none_or(|cause| step.label == cause || step.action.causes().contains(&cause))
    };
    earlier.iter().rfind(|step| changes_state(story, step) && is_related(step))
}

/// The function or the kind of outbox entry of a step.
fn subject_of(step: &ScriptStep) -> String {
    match &step.action {
        StepAction::Call(call) => format!("{} {}", call.machine, call.function),
        StepAction::Wait(_) => "wait".into(),
        StepAction::Fire(entry) => format!("fire {}", entry.machine),
        StepAction::Deliver(entry) => format!("deliver {} {}", entry.machine, entry.target),
        StepAction::Settle(entry, how) => format!("settle {} {} {how:?}", entry.machine, entry.target),
        StepAction::Schedule(position) => format!("schedule {position}"),
        StepAction::Upgrade(machine) => format!("upgrade {machine}"),
    }
}

/// The subject of a run's last step, with the details that usually select a branch: a timer's task, a hook's
/// event, the arguments that have only a few values, and the part that the caller plays.
fn kind_of_last(world: &SimulatedWorld, callers: &CallerChooser) -> Option<String> {
    let (step, comment) = world.story.steps.last().zip(world.story.comments.last())?;
    let mut kind = subject_of(step);
    match &step.action {
        StepAction::Fire(_) => kind.extend(comment.split(':').next()),
        StepAction::Call(call) => {
            kind += &format!(" {:?} {:?}", callers.part_in(step.label), rivalry(&world.story, call));
            let interface = world.machines[call.machine].module.interface();
            let function = interface.and_then(|it| it.function(&call.function).ok());
            for (name, value) in &call.arguments {
                let parameter = function.and_then(|(_, it)| it.parameters.iter().find(|it| it.name == *name));
                if world.blueprint.users[call.user].is_hook()
                    || parameter.is_some_and(|it| is_choice(&it.ty, value))
                {
                    kind += &format!(" {value}");
                }
            }
        }
        _ => {}
    }
    Some(kind)
}

/// How many other users have had the same command accepted for the same thing, and whether the caller has
/// too, if there are any. Users who take turns, as bidders do, reach the branches that compare them.
fn rivalry(story: &Story, call: &ScriptCall) -> Option<(usize, bool)> {
    let cause = call.causes().into_iter().max()?;
    let earlier = story.steps.iter().rev().skip(1).filter(|step| story.commands.contains(&step.label));
    let mut users = BTreeSet::from_iter(earlier.filter_map(|step| match &step.action {
        StepAction::Call(it) if it.function == call.function && it.causes().contains(&cause) => Some(it.user),
        _ => None,
    }));
    let is_again = users.remove(&call.user);
    (!users.is_empty()).then_some((users.len(), is_again))
}

fn is_choice(ty: &Type, value: &Value) -> bool {
    match ty {
        Type::Bool => true,
        Type::Option(inner) => is_choice(inner, value),
        Type::Named(definition) => match definition.kind {
            DefinitionKind::Enum(_) => true,
            DefinitionKind::Variant(_) => value.is_string(),
            _ => false,
        },
        _ => false,
    }
}
