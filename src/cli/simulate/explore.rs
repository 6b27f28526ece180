//! Chooses the steps of a simulation.
//!
//! It makes many short runs from new machines, which keep invariants cheap and scripts short. Each run
//! has its own mix of functions, delays and faults, so that some go deep into one part of the application.
//! Its pace changes from time to time: evenly mixed steps would rarely bring many calls before one deadline,
//! or many retries of one request.

use std::collections::BTreeMap;

use anyhow::Result;

use super::arguments::{ArgumentChooser, pick, weighted};
use super::blueprint::Blueprint;
use super::coverage::CallCoverage;
use super::script::{ScriptCall, Settlement, StepAction, WAIT_MS_MAX};
use super::world::{SimulatedWorld, Story};
use crate::cli::table::ProgressMeter;
use crate::interface::FunctionKind;
use crate::machine::outbox::Kind;
use crate::trial::check::Rng;

const RUN_STEPS: [usize; 6] = [12, 20, 30, 40, 60, 100];
/// Every so many runs, one is long enough to fill pages and reach limits.
const LONG_RUN_EVERY: usize = 50;
const LONG_RUN_STEPS: usize = 400;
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

/// Takes at least `steps` steps, unless a run fails. Returns that run.
pub fn run(blueprint: &Blueprint, seed: u64, steps: usize) -> Result<(CallCoverage, Option<Story>)> {
    let (mut coverage, mut meter, mut random) =
        (CallCoverage::default(), ProgressMeter::start(), Rng::of(seed));
    let (mut chooser, mut runs) = (ArgumentChooser::new(blueprint, random.number()), 0usize);
    while coverage.steps < steps {
        runs += 1;
        let length =
            if runs.is_multiple_of(LONG_RUN_EVERY) { LONG_RUN_STEPS } else { *pick(&mut random, &RUN_STEPS) };
        let length = length.min(steps - coverage.steps);
        chooser.begin_run();
        let mut explorer = Explorer::new(SimulatedWorld::create(blueprint, &mut coverage)?, random.number());
        explorer.has_outage = runs.is_multiple_of(OUTAGE_EVERY);
        explorer.has_slow_replies = runs % OUTAGE_EVERY == SLOW_RUN;
        for position in 0..length + CLOSING_STEPS_MAX {
            let is_closing = position >= length;
            let is_over = is_closing && explorer.world.machines.iter().all(|it| it.waiting.is_empty());
            if is_over || explorer.world.story.finding.is_some() {
                break;
            }
            match explorer
                .world
                .next_upgrade()
                .filter(|_| position >= length / 2 && explorer.random.one_in(2))
            {
                Some(upgrade) => explorer.world.add(upgrade)?,
                None => explorer.step(&mut chooser, is_closing)?,
            }
            meter.show(format!("simulated {} of {steps} steps", explorer.world.coverage.steps.min(steps)));
        }
        // Deadlines have passed, so other calls can take the things that late replies still expect.
        for call in chooser.accepted.iter().take(CLOSING_STEPS_MAX) {
            if explorer.has_slow_replies && explorer.world.story.finding.is_none() {
                explorer.world.add(StepAction::Call(call.clone()))?;
            }
        }
        let story = explorer.world.finish()?;
        if story.finding.is_some() {
            return Ok((coverage, Some(story)));
        }
    }
    Ok((coverage, None))
}

/// One run, with its mix.
struct Explorer<'a> {
    world: SimulatedWorld<'a>,
    random: Rng,
    function_weights: BTreeMap<(usize, &'a str), usize>,
    delivery_weight: usize,
    timer_weight: usize,
    clock_weight: usize,
    /// One webhook in this many goes wrong. Messages do so less often.
    fault_one_in: usize,
    has_outage: bool,
    has_slow_replies: bool,
    /// The user of the last accepted command, who may be the only one with access to its row.
    last_user: Option<usize>,

    pace: RunPace,
    /// The steps until the pace changes.
    phase_steps: usize,
    /// Each function's refusals since the last accepted command.
    refusals: BTreeMap<(usize, &'a str), usize>,
}

impl<'a> Explorer<'a> {
    fn new(world: SimulatedWorld<'a>, seed: u64) -> Explorer<'a> {
        let mut random = Rng::of(seed);
        let [delivery_weight, timer_weight, clock_weight] =
            [8, 6, 1].map(|it| it * pick(&mut random, &WEIGHTS));
        let fault_one_in = *pick(&mut random, &[2, 3, 10]);
        Explorer {
            pace: *pick(&mut random, &[RunPace::Busy, RunPace::Busy, RunPace::Mixed]),
            phase_steps: *pick(&mut random, &PHASE_STEPS),
            refusals: BTreeMap::new(),
            world,
            random,
            function_weights: BTreeMap::new(),
            delivery_weight,
            timer_weight,
            clock_weight,
            fault_one_in,
            has_outage: false,
            has_slow_replies: false,
            last_user: None,
        }
    }

    fn step(&mut self, chooser: &mut ArgumentChooser, is_closing: bool) -> Result<()> {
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
        match weighted(&mut self.random, options).flatten() {
            Some(action) => self.world.add(action),
            None => self.call(chooser),
        }
    }

    fn call(&mut self, chooser: &mut ArgumentChooser) -> Result<()> {
        let mut options = Vec::new();
        for (position, machine) in self.world.machines.iter().enumerate() {
            for (kind, function) in machine.module.interface().into_iter().flat_map(|it| it.functions()) {
                let weight = self.function_weights.entry((position, &function.name)).or_insert_with(|| {
                    let has_callers =
                        !self.world.blueprint.callers(position, kind, &function.name).is_empty();
                    let factor = match kind {
                        FunctionKind::Command if self.world.blueprint.is_stand_in(position) => 2,
                        FunctionKind::Command => 8,
                        FunctionKind::Query => 1,
                    };
                    usize::from(has_callers) * factor * pick(&mut self.random, &WEIGHTS)
                });
                // Once the state has data, functions with preconditions get more attempts, until it keeps
                // refusing them.
                let difficulty = match self.world.coverage.refused_percent(position, &function.name) {
                    _ if self.last_user.is_none() => 0,
                    percent if kind == FunctionKind::Command => percent.min(50),
                    percent => percent.saturating_sub(60),
                };
                let refusals = self.refusals.get(&(position, &function.name)).unwrap_or(&0);
                options.push((
                    (position, kind, function),
                    (*weight * (5 + difficulty)).div_ceil(1 + refusals.pow(2)),
                ));
            }
        }
        let Some((machine, kind, function)) = weighted(&mut self.random, options) else {
            let action = self.later();
            return self.world.add(action);
        };
        let callers = self.world.blueprint.callers(machine, kind, &function.name);
        let same = self.last_user.filter(|user| callers.contains(user) && self.random.one_in(4));
        let user = same.unwrap_or_else(|| *pick(&mut self.random, &callers));
        let arguments = chooser.choose(user, machine, function, self.world.now_ms);
        let call = ScriptCall { user, machine, function: function.name.clone(), arguments };
        self.world.add(StepAction::Call(call.clone()))?;
        chooser.learn(&self.world, kind, function, &call);
        if !self.world.story.answers.contains_key(&self.world.label) {
            *self.refusals.entry((machine, &function.name)).or_default() += 1;
        } else if kind == FunctionKind::Command && !self.world.blueprint.is_stand_in(machine) {
            self.refusals.clear();
            self.last_user = Some(user);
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
