//! Chooses the steps of one run.
//!
//! Each run has its own mix of functions, delays and faults, so that some go deep into one part of the
//! application. Its pace changes from time to time: evenly mixed steps would rarely bring many calls before
//! one deadline, or many retries of one request.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use super::arguments::{ArgumentChooser, pick, weighted};
use super::blueprint::Blueprint;
use super::corpus::Corpus;
use super::relations::CallerChooser;
use super::script::{ScriptCall, ScriptStep, Settlement, StepAction, WAIT_MS_MAX};
use super::world::{SimulatedWorld, Story};
use crate::interface::FunctionKind;
use crate::machine::outbox::Kind;
use crate::trial::check::Rng;

/// Every so many runs, requests arrive but all responses and events are lost until the end. Independent
/// faults would hardly ever reach an application's third attempt.
const OUTAGE_EVERY: usize = 4;
/// In as many other runs, half of the messages and requests arrive, but their outcomes wait until the end.
const SLOW_RUN: usize = 2;
/// A run ends with up to this many steps without calls, in which later timers fire.
const CLOSING_STEPS_MAX: usize = 10;
const WAITS_MS: [u64; 8] = [1, 1_000, 1_000, 10_000, 60_000, 3_600_000, 86_400_000, 40 * 86_400_000];
/// A wait rarely passes more occurrences of a schedule than this, since each takes a step.
const BACKLOG_MAX: usize = 30;
const WEIGHTS: [usize; 3] = [1, 3, 9];
const PHASE_STEPS: [usize; 3] = [5, 10, 20];

#[derive(Clone, Copy, PartialEq)]
enum RunPace {
    /// Calls follow each other while the clock stands still.
    Busy,
    Mixed,
    /// Time passes, with few calls.
    Quiet,
}

/// A machine, and the name of one of its functions.
type FunctionId = (usize, String);

/// The lessons of the runs so far.
pub struct Experience<'a> {
    arguments: ArgumentChooser<'a>,
    callers: CallerChooser,
    pub corpus: Corpus,
    /// For each function: the commands that have preceded each of its successes.
    prerequisites: BTreeMap<FunctionId, BTreeSet<FunctionId>>,
}

impl Experience<'_> {
    pub fn new(blueprint: &Blueprint, setup_steps: usize, seed: u64) -> Experience<'_> {
        let (callers, prerequisites) = Default::default();
        let corpus = Corpus::new(setup_steps);
        Experience { arguments: ArgumentChooser::new(blueprint, seed), callers, corpus, prerequisites }
    }
}

pub struct RunPlan<'a> {
    /// The steps of the set-up, or of an earlier run.
    pub beginning: &'a [ScriptStep],
    pub is_continuation: bool,
    /// Counts the new runs, or the continuations.
    pub number: usize,
    /// The steps after the beginning, without the closing ones.
    pub length: usize,
}

/// One run, with its mix.
pub struct Explorer<'a, 'b> {
    world: SimulatedWorld<'a>,
    experience: &'a mut Experience<'b>,
    random: Rng,
    function_weights: BTreeMap<(usize, &'a str), usize>,
    delivery_weight: usize,
    timer_weight: usize,
    clock_weight: usize,
    /// One webhook in this many goes wrong. Messages do so less often.
    fault_one_in: usize,
    has_outage: bool,
    has_slow_replies: bool,
    is_continuation: bool,
    pace: RunPace,
    /// The steps until the pace changes.
    phase_steps: usize,
    /// Each function's refusals since the last accepted command.
    refusals: BTreeMap<(usize, &'a str), usize>,
}

impl<'a, 'b> Explorer<'a, 'b> {
    pub fn new(
        world: SimulatedWorld<'a>,
        experience: &'a mut Experience<'b>,
        plan: &RunPlan,
        seed: u64,
    ) -> Self {
        experience.arguments.begin_run();
        experience.callers.begin_run();
        experience.corpus.begin_run();
        let mut random = Rng::of(seed);
        let [delivery_weight, timer_weight, clock_weight] =
            [8, 6, 1].map(|it| it * pick(&mut random, &WEIGHTS));
        let fault_one_in = *pick(&mut random, &[2, 3, 10]);
        let (pace, phase_steps) = match plan.is_continuation && !random.one_in(4) {
            // Deadlines would soon end the rare state.
            true => (RunPace::Busy, plan.length),
            false => (
                *pick(&mut random, &[RunPace::Busy, RunPace::Busy, RunPace::Mixed]),
                *pick(&mut random, &PHASE_STEPS),
            ),
        };
        Explorer {
            pace,
            phase_steps,
            refusals: BTreeMap::new(),
            world,
            experience,
            random,
            function_weights: BTreeMap::new(),
            delivery_weight,
            timer_weight,
            clock_weight,
            fault_one_in,
            has_outage: plan.number.is_multiple_of(OUTAGE_EVERY),
            has_slow_replies: plan.number % OUTAGE_EVERY == SLOW_RUN,
            is_continuation: plan.is_continuation,
        }
    }

    /// Takes the steps of the run. `show` gets the number of all runs' steps.
    pub fn run(mut self, plan: &RunPlan, show: &mut dyn FnMut(usize)) -> Result<Story> {
        self.repeat(plan.beginning)?;
        // Continuations are short, and would otherwise spend much of their time on closing.
        let closing_steps =
            if !plan.is_continuation || self.random.one_in(3) { CLOSING_STEPS_MAX } else { 0 };
        for position in 0..plan.length + closing_steps {
            let is_closing = position >= plan.length;
            let is_over = is_closing && self.world.machines.iter().all(|it| it.waiting.is_empty());
            if is_over || self.world.story.finding.is_some() {
                break;
            }
            match self.world.next_upgrade().filter(|_| position >= plan.length / 2 && self.random.one_in(2)) {
                Some(upgrade) => self.world.add(upgrade)?,
                None => self.step(is_closing)?,
            }
            show(self.world.coverage.steps);
        }
        // Deadlines have passed, so other calls can take the things that late replies still expect.
        for call in self.experience.arguments.accepted.iter().take(closing_steps) {
            if self.has_slow_replies && self.world.story.finding.is_none() {
                self.world.add(StepAction::Call(call.clone()))?;
            }
        }
        self.world.finish()
    }

    fn repeat(&mut self, steps: &[ScriptStep]) -> Result<()> {
        for step in steps {
            self.world.repeat(step)?;
            if let StepAction::Call(call) = &step.action {
                self.learn(call);
            }
            self.experience.corpus.observe_repeated(&self.world, &self.experience.callers);
        }
        // Without the steps that were left out, random ids may differ, and so may the state.
        self.world.check_invariants()
    }

    fn learn(&mut self, call: &ScriptCall) {
        let interface = self.world.machines[call.machine].module.interface();
        if let Some((kind, function)) = interface.and_then(|it| it.function(&call.function).ok()) {
            self.experience.arguments.learn(&self.world, kind, function, call);
            self.experience.callers.learn(&self.world, call);
        }
    }

    fn step(&mut self, is_closing: bool) -> Result<()> {
        if self.phase_steps == 0 {
            let others =
                [RunPace::Busy, RunPace::Mixed, RunPace::Quiet].into_iter().filter(|it| *it != self.pace);
            self.pace = *pick(&mut self.random, &Vec::from_iter(others));
            self.phase_steps = *pick(&mut self.random, &PHASE_STEPS);
        }
        self.phase_steps -= 1;
        let (call_weight, clock_weight) = match self.pace {
            _ if is_closing => (0, self.clock_weight),
            RunPace::Busy => (50, 0),
            RunPace::Mixed => (30, self.clock_weight),
            RunPace::Quiet => (2, 2 * self.clock_weight),
        };
        // `None` stands for a call.
        let mut options = vec![(None, call_weight), (Some(self.later()), clock_weight)];
        options.extend(self.due_timer().map(|action| (Some(action), self.timer_weight)));
        options.extend(self.world.next_occurrence(self.world.now_ms).map(|it| (Some(it), self.timer_weight)));
        options.extend(self.delivery().map(|action| (Some(action), self.delivery_weight)));
        let taken = self.world.story.steps.len();
        match weighted(&mut self.random, options).flatten() {
            Some(action) => self.world.add(action)?,
            None => self.call()?,
        }
        if self.world.story.steps.len() > taken {
            self.experience.corpus.observe(&self.world, &self.experience.callers);
        }
        Ok(())
    }

    /// The weight of a function for the next call. `done` has the commands that this run has had accepted.
    fn weight_of(
        &mut self,
        (machine, name): (usize, &'a str),
        kind: FunctionKind,
        done: &BTreeSet<FunctionId>,
    ) -> usize {
        let (blueprint, coverage) = (self.world.blueprint, &self.world.coverage);
        let mix = *self.function_weights.entry((machine, name)).or_insert_with(|| {
            let factor = match kind {
                _ if blueprint.callers(machine, kind, name).is_empty() => 0,
                FunctionKind::Command if blueprint.is_stand_in(machine) => 2,
                FunctionKind::Command => 8,
                FunctionKind::Query => 1,
            };
            factor * pick(&mut self.random, &WEIGHTS)
        });
        let readiness = match self.experience.prerequisites.get(&(machine, name.to_owned())) {
            None => 4,
            // Such a function begins something new, which would distract from the rare state.
            Some(needed) if needed.is_empty() && self.is_continuation => 4,
            Some(needed) if needed.is_subset(done) => 12,
            Some(_) => 1,
        };
        // Once the state has data, functions with preconditions get more attempts, until it keeps refusing
        // them.
        let demand = match (kind, coverage.refused_percent(machine, name)) {
            (FunctionKind::Command, _) if self.is_continuation => {
                1 + 1_000 / (15 + coverage.successes(machine, name))
            }
            _ if self.experience.callers.last_user.is_none() => 5,
            (FunctionKind::Command, percent) => 5 + percent.min(50),
            (FunctionKind::Query, percent) => 5 + percent.saturating_sub(60),
        };
        let refusals = self.refusals.get(&(machine, name)).unwrap_or(&0);
        (mix * readiness * demand).div_ceil(1 + refusals.pow(2))
    }

    fn call(&mut self) -> Result<()> {
        let accepted = self.experience.arguments.accepted.iter();
        let done = BTreeSet::from_iter(accepted.map(|it| (it.machine, it.function.clone())));
        let mut options = Vec::new();
        for machine in 0..self.world.machines.len() {
            let interface = self.world.machines[machine].module.interface();
            for (kind, function) in interface.into_iter().flat_map(|it| it.functions()) {
                options.push((
                    (machine, kind, function),
                    self.weight_of((machine, &function.name), kind, &done),
                ));
            }
        }
        let Some((machine, kind, function)) = weighted(&mut self.random, options) else {
            let action = self.later();
            return self.world.add(action);
        };
        let callers = self.world.blueprint.callers(machine, kind, &function.name);
        let is_event = callers.iter().all(|user| self.world.blueprint.users[*user].is_hook());
        let arguments = self.experience.arguments.choose(is_event, machine, function, self.world.now_ms);
        let mut call = ScriptCall { user: 0, machine, function: function.name.clone(), arguments };
        call.user = self.experience.callers.choose(&mut self.random, &call, &callers);
        self.world.add(StepAction::Call(call.clone()))?;
        self.experience.callers.count(&self.world, &call);
        self.learn(&call);
        if !self.world.story.answers.contains_key(&self.world.label) {
            *self.refusals.entry((machine, &function.name)).or_default() += 1;
            return Ok(());
        }
        let needed = self.experience.prerequisites.entry((machine, function.name.clone()));
        needed.or_insert_with(|| done.clone()).retain(|it| done.contains(it));
        if kind == FunctionKind::Command && !self.world.blueprint.is_stand_in(machine) {
            self.refusals.clear();
        }
        Ok(())
    }

    /// Moves the clock: often to the next timer, or just before it.
    fn later(&mut self) -> StepAction {
        let now_ms = self.world.now_ms;
        let timer =
            self.world.next_timers().filter(|it| it.entry.due_ms > now_ms).min_by_key(|it| it.entry.due_ms);
        let choice = self.random.below(6);
        let wait_ms = match timer.filter(|_| choice < 4) {
            Some(timer) => (timer.entry.due_ms - now_ms - u64::from(choice == 3)).clamp(1, WAIT_MS_MAX),
            None => *pick(&mut self.random, &WAITS_MS),
        };
        let is_costly = self.world.has_backlog(BACKLOG_MAX, now_ms + wait_ms) && !self.random.one_in(100);
        match (self.world.next_occurrence(u64::MAX), timer) {
            (Some(occurrence), _) if is_costly || self.random.one_in(4) => occurrence,
            (_, Some(timer)) if choice < 2 => StepAction::Fire(timer.name.clone()),
            _ => StepAction::Wait(wait_ms),
        }
    }

    fn due_timer(&mut self) -> Option<StepAction> {
        let due = self.world.next_timers().filter(|it| it.entry.due_ms <= self.world.now_ms);
        weighted(&mut self.random, due.map(|it| (StepAction::Fire(it.name.clone()), 1)).collect())
    }

    fn delivery(&mut self) -> Option<StepAction> {
        let deliveries =
            self.world.next_sent(true).chain(self.world.late_requests()).map(|it| ((it, true), 1));
        let options = deliveries.chain(self.world.next_sent(false).map(|it| ((it, false), 2))).collect();
        let (sent, is_delivery) = weighted(&mut self.random, options)?;
        if self.has_outage && self.world.hook_of(sent).is_some() {
            return self.world.next_occurrence(u64::MAX);
        }
        if self.has_outage && sent.entry.request.is_some() && !is_delivery {
            return Some(match sent.attempts == 0 && self.world.may_arrive(sent) {
                true => StepAction::Deliver(sent.name.clone()),
                false => StepAction::Settle(sent.name.clone(), Settlement::Unknown),
            });
        }
        if self.has_slow_replies && sent.name.cause.is_multiple_of(2) {
            let may_arrive =
                sent.attempts == 0 && self.world.may_arrive(sent) && self.world.hook_of(sent).is_none();
            return may_arrive.then(|| StepAction::Deliver(sent.name.clone()));
        }
        if is_delivery || self.world.hook_of(sent).is_some() {
            return Some(StepAction::Deliver(sent.name.clone()));
        }
        let rarity = if sent.entry.kind() == Kind::Webhook { 1 } else { 4 };
        let settlement = match sent.faults() {
            faults @ [_, ..] if self.random.one_in(self.fault_one_in * rarity) => {
                *pick(&mut self.random, faults)
            }
            _ => Settlement::Normal(self.random.below(self.world.responses(&sent.entry).len().max(1))),
        };
        Some(StepAction::Settle(sent.name.clone(), settlement))
    }
}
