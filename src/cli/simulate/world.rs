//! The machines of one run, with one clock. Takes steps, and records them until the first finding.
//!
//! A machine that still runs its former module has no findings: the upgrade may be their mend.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use bytes::Bytes;
use serde_json::Value;

use super::blueprint::{Blueprint, SimulatedModule};
use super::coverage::CallCoverage;
use super::deliveries::WaitingEntry;
use super::script::{self, EntryName, ScriptCall, ScriptStep, StepAction};
use crate::cli::output;
use crate::interface::{Function, FunctionKind};
use crate::machine::apply::Note;
use crate::machine::batch::Operation;
use crate::machine::call::LogLevel;
use crate::machine::outcome::{HostCode, Outcome};
use crate::trial::{Done, Host, START_MS, outcome_of};

/// The most steps that are added to make one step possible, or to make the application idle.
const ADDED_STEPS_MAX: usize = 500;
/// The most lines that a finding quotes of a crash.
const TRACE_LINES_MAX: usize = 16;

pub struct SimulationFinding {
    /// Equal titles count as the same fault.
    pub title: String,
    pub details: Vec<String>,
    /// Whether a call has used up its fuel, which makes each repetition slow.
    pub is_exhausted: bool,
}

/// The record of a run.
#[derive(Default)]
pub struct Story {
    pub steps: Vec<ScriptStep>,
    /// The result of each step.
    pub comments: Vec<String>,
    /// The answers of accepted calls, by their labels.
    pub answers: BTreeMap<usize, Value>,
    /// The labels of the accepted commands.
    pub commands: BTreeSet<usize>,
    pub finding: Option<SimulationFinding>,
    /// The steps that were not possible.
    pub skipped: Vec<usize>,
    /// The first of them that does not fit its machine's interface, with the reason.
    pub misfit: Option<(usize, String)>,
    /// Whether invariants could not be checked at the end, because the application was not idle.
    pub is_unchecked: bool,
}

impl Story {
    pub fn has_passed(&self) -> bool {
        self.finding.is_none() && !self.is_unchecked
    }

    /// The steps that were refused, each with its comment.
    pub fn refusals(&self) -> impl Iterator<Item = (&ScriptStep, &String)> {
        self.steps.iter().zip(&self.comments).filter(|(_, comment)| comment.starts_with("refused"))
    }

    /// Replaces the references in an argument. `None` if an answer lacks one.
    pub fn resolve(&self, argument: &Value) -> Option<Value> {
        let (mut value, mut is_complete) = (argument.clone(), true);
        script::visit_leaves(&mut value, &mut |leaf| {
            if let Some((label, pointer)) = script::reference(leaf) {
                match self.answers.get(&label).and_then(|answer| answer.pointer(pointer)) {
                    Some(found) => *leaf = found.clone(),
                    None => is_complete = false,
                }
            } else if let Value::String(text) = leaf
                && text.starts_with("$$")
            {
                text.remove(0);
            }
        });
        is_complete.then_some(value)
    }
}

pub struct RunningMachine<'a> {
    pub host: Host,
    pub module: &'a SimulatedModule,
    pub is_former: bool,
    /// Its timers, messages and webhooks, by their ids.
    pub waiting: BTreeMap<u64, WaitingEntry>,
    /// Counts the changes of its state and of the clock.
    pub changes: u64,
}

pub struct SimulatedWorld<'a> {
    pub blueprint: &'a Blueprint,
    pub machines: Vec<RunningMachine<'a>>,
    pub now_ms: u64,
    /// The label of the present step, and the highest one that is in use.
    pub label: usize,
    last_label: usize,
    /// The last ordinal of each name that has the ordinal 0.
    pub ordinals: BTreeMap<EntryName, usize>,
    /// The bodies that have taken effect at each stand-in, in that order.
    pub received: BTreeMap<String, Vec<Bytes>>,
    /// The idempotency keys that each destination has seen, and the ids that each hook's user has accepted.
    pub known_keys: BTreeSet<(String, String)>,
    /// The requests that ended as `unknown` before they arrived, each with the last time at which it can.
    pub abandoned: BTreeMap<EntryName, (u64, WaitingEntry)>,
    /// For each invariant: the changes of its inputs at its last check.
    pub checked: Vec<Option<u64>>,
    /// The next occurrence of each schedule.
    pub occurrences_ms: Vec<Option<u64>>,
    /// The events of hooks that have succeeded: their users and arguments.
    applied_events: BTreeSet<(usize, String)>,
    /// The typed error of the last call.
    pub last_error: Option<Value>,
    /// Whether the present step was checked in an earlier run.
    is_repeating: bool,
    pub story: Story,
    pub coverage: &'a mut CallCoverage,
}

/// Plays a script. Adds the steps that must come before one of its own, and ends with an idle application.
pub fn play(blueprint: &Blueprint, steps: &[ScriptStep]) -> Result<Story> {
    let mut coverage = CallCoverage::default();
    let mut world = SimulatedWorld::create(blueprint, &mut coverage)?;
    world.play(steps)?;
    world.finish()
}

impl<'a> SimulatedWorld<'a> {
    pub fn create(blueprint: &'a Blueprint, coverage: &'a mut CallCoverage) -> Result<SimulatedWorld<'a>> {
        let mut world = SimulatedWorld {
            blueprint,
            machines: Vec::new(),
            now_ms: START_MS,
            label: 0,
            last_label: 0,
            ordinals: BTreeMap::new(),
            received: BTreeMap::new(),
            known_keys: BTreeSet::new(),
            abandoned: BTreeMap::new(),
            checked: vec![None; blueprint.invariants.len()],
            occurrences_ms: vec![None; blueprint.schedules.len()],
            applied_events: BTreeSet::new(),
            last_error: None,
            is_repeating: false,
            story: Story::default(),
            coverage,
        };
        for (position, machine) in blueprint.machines.iter().enumerate() {
            let module = machine.former.as_ref().map_or(&machine.module, |(former, _)| former);
            let mut host = Host::named(&machine.name, &module.trial);
            let creation =
                Operation::create_settled(module.trial.digest, machine.init.clone(), Some(machine.settings));
            let done = host.submit(vec![Operation { user: blueprint.deployer().into(), ..creation }])?;
            world.machines.push(RunningMachine {
                host,
                module,
                is_former: false,
                waiting: BTreeMap::new(),
                changes: 0,
            });
            world.require(position, "init", &done)?;
            world.machines[position].is_former = machine.former.is_some();
            if machine.former.is_none() {
                world.start_schedules(position);
            }
        }
        world.check_invariants()?;
        Ok(world)
    }

    /// Takes the steps of a script, and those that must come before them.
    pub fn play(&mut self, steps: &[ScriptStep]) -> Result<()> {
        self.last_label = steps.iter().map(|step| step.label).max().unwrap_or(0);
        for step in steps {
            self.add_steps(|world| world.predecessor(&step.action))?;
            if self.story.finding.is_none() {
                self.take(step.clone())?;
            }
        }
        Ok(())
    }

    /// Takes a step of an earlier run again. Neither counts it nor runs the invariants.
    pub fn repeat(&mut self, step: &ScriptStep) -> Result<()> {
        let counted = std::mem::take(self.coverage);
        (self.last_label, self.is_repeating) = (self.last_label.max(step.label), true);
        let taken = self.take(step.clone());
        (*self.coverage, self.is_repeating) = (counted, false);
        taken
    }

    /// Takes a new step.
    pub fn add(&mut self, action: StepAction) -> Result<()> {
        self.last_label += 1;
        self.take(ScriptStep { label: self.last_label, action })
    }

    fn add_steps(&mut self, next: impl Fn(&Self) -> Option<StepAction>) -> Result<()> {
        for _ in 0..ADDED_STEPS_MAX {
            let Some(action) = next(self).filter(|_| self.story.finding.is_none()) else { break };
            self.add(action)?;
        }
        Ok(())
    }

    /// Completes the upgrades and all that is under way, without further faults.
    pub fn finish(mut self) -> Result<Story> {
        self.add_steps(|world| world.next_upgrade().or_else(|| world.unfinished()))?;
        let needs_idle = self.blueprint.application.invariants.iter().any(|it| it.needs_idle);
        self.story.is_unchecked = needs_idle && self.unfinished().is_some();
        Ok(self.story)
    }

    /// Machines are upgraded in the order of the file, as by `deploy`.
    pub fn next_upgrade(&self) -> Option<StepAction> {
        self.machines.iter().position(|machine| machine.is_former).map(StepAction::Upgrade)
    }

    fn take(&mut self, step: ScriptStep) -> Result<()> {
        (self.label, self.last_error) = (step.label, None);
        self.coverage.steps += 1;
        let comment = match &step.action {
            action if self.predecessor(action).is_some() => None,
            StepAction::Call(call) => self.call(call)?,
            StepAction::Wait(ms) => self.move_clock(self.now_ms + ms).map(|()| Some(String::new()))?,
            StepAction::Fire(name) => self.fire(name)?,
            StepAction::Deliver(name) => self.deliver(name)?,
            StepAction::Settle(name, settlement) => self.settle(name, *settlement)?,
            StepAction::Schedule(position) => self.run_occurrence(*position)?,
            StepAction::Upgrade(machine) => self.upgrade(*machine)?,
        };
        let Some(comment) = comment else {
            self.story.skipped.push(step.label);
            return Ok(());
        };
        self.story.steps.push(step);
        self.story.comments.push(comment);
        if self.is_repeating { Ok(()) } else { self.check_invariants() }
    }

    /// Like the other kinds of step, this returns its comment, or `None` if it is not possible.
    fn call(&mut self, call: &ScriptCall) -> Result<Option<String>> {
        let (machine, name) = (call.machine, call.function.as_str());
        let Some(arguments) = self.story.resolve(&Value::from_iter(call.arguments.clone())) else {
            if let Some(why) = self.impossible_reference(call) {
                self.story.misfit.get_or_insert((self.label, why));
            }
            return Ok(None);
        };
        let interface = self.machines[machine]
            .module
            .interface()
            .ok_or_else(|| "the machine has no interface".to_owned());
        let encoded = interface.and_then(|interface| {
            let (kind, function) = interface.function(name)?;
            Ok((kind, function.encode_arguments(arguments.to_string().as_bytes())?))
        });
        let event = self.blueprint.users[call.user].is_hook().then(|| (call.user, arguments.to_string()));
        if event.as_ref().is_some_and(|event| self.applied_events.contains(event)) {
            return Ok(None);
        }
        let user = self.blueprint.users[call.user].principal.as_str();
        let outcome = match encoded {
            Ok((kind, _)) if !self.blueprint.permits(call.user, machine, kind, name) => {
                let user = &self.blueprint.users[call.user].name;
                return Ok(Some(format!("refused: no role of {user} may call `{name}`")));
            }
            Ok((FunctionKind::Query, request)) => self.query(machine, user, name, &request)?,
            Ok((FunctionKind::Command, request)) => {
                let outcome = self.command(machine, user, name, request)?;
                self.story.commands.extend(matches!(outcome, Outcome::Ok(_)).then_some(self.label));
                outcome
            }
            Err(why) => {
                self.story.misfit.get_or_insert((self.label, why));
                return Ok(None);
            }
        };
        match &outcome {
            Outcome::Ok(answer) => {
                self.applied_events.extend(event);
                self.story.answers.insert(self.label, serde_json::from_slice(answer).unwrap_or_default());
            }
            Outcome::Refused(refusal) => self.last_error = serde_json::from_str(&refusal.message).ok(),
            Outcome::Host(_) => {}
        }
        Ok(Some(outcome_text(&outcome)))
    }

    /// Describes a reference to a part that no answer of its step's function can have.
    fn impossible_reference(&self, call: &ScriptCall) -> Option<String> {
        let mut found = None;
        script::visit_leaves(&mut Value::from_iter(call.arguments.clone()), &mut |leaf| {
            if let Some((label, pointer)) = script::reference(leaf)
                && let Some(step) = self.story.steps.iter().find(|step| step.label == label)
                && let StepAction::Call(ScriptCall { machine, function, .. }) = &step.action
                && let Some(interface) = self.machines[*machine].module.interface()
                && let Ok((_, Function { answer, .. })) = interface.function(function)
                && !answer.as_ref().is_some_and(|ty| script::can_have(ty, pointer))
            {
                found = Some(format!("no answer of `{function}` has the part {leaf}"));
            }
        });
        found
    }

    pub fn command(
        &mut self,
        machine: usize,
        user: &str,
        function: &str,
        request: Vec<u8>,
    ) -> Result<Outcome> {
        let host = &mut self.machines[machine].host;
        host.set_user(user);
        let done = host.apply(request.into())?;
        self.count(machine, function, &done.last().outcome);
        self.after_batch(machine, function, &done)?;
        Ok(done.last().outcome.clone())
    }

    pub fn query(&mut self, machine: usize, user: &str, function: &str, request: &[u8]) -> Result<Outcome> {
        let host = &mut self.machines[machine].host;
        host.set_user(user);
        let (ending, lines) = host.ask(host.head().index.0, request)?;
        let (outcome, reason) = outcome_of(&ending)?;
        self.count(machine, function, &outcome);
        if let Outcome::Host(code) = outcome {
            let notes =
                lines.into_iter().map(|line| Note::Line(0, line)).chain(reason.map(|it| Note::Ended(0, it)));
            self.report_crash(machine, function, code, &Vec::from_iter(notes));
        }
        Ok(outcome)
    }

    fn upgrade(&mut self, position: usize) -> Result<Option<String>> {
        let (planned, user) = (&self.blueprint.machines[position], self.blueprint.deployer());
        let Some((_, argument)) = planned.former.as_ref().filter(|_| self.machines[position].is_former)
        else {
            return Ok(None);
        };
        self.excuse_former_violations(position)?;
        let machine = &mut self.machines[position];
        machine.host.set_user(user);
        let done = machine.host.upgrade(&planned.module.trial, argument.clone())?;
        (machine.module, machine.is_former) = (&planned.module, false);
        self.start_schedules(position);
        self.require(position, "upgrade", &done)?;
        Ok(Some(String::new()))
    }

    pub fn move_clock(&mut self, until_ms: u64) -> Result<()> {
        if until_ms <= self.now_ms {
            return Ok(());
        }
        self.now_ms = until_ms;
        for machine in 0..self.machines.len() {
            self.machines[machine].changes += 1;
            for (_, done) in self.machines[machine].host.skip_to(until_ms)? {
                self.after_batch(machine, "lease-ended", &done)?;
            }
        }
        Ok(())
    }

    /// Like [`after_batch`](Self::after_batch), for a hook that must not refuse.
    fn require(&mut self, machine: usize, hook: &str, done: &Done) -> Result<()> {
        self.after_batch(machine, hook, done)?;
        if !done.is_ok() {
            self.report(machine, hook, "fails", vec![outcome_text(&done.last().outcome)]);
        }
        Ok(())
    }

    /// Reports a batch's crash, and reads the entries that it has made.
    pub fn after_batch(&mut self, machine: usize, function: &str, done: &Done) -> Result<()> {
        let unattended = done.notes.iter().find_map(|note| match note {
            Note::Unattended(_, _, code) => Some(code),
            _ => None,
        });
        if let (Outcome::Host(code @ (HostCode::Trapped | HostCode::Exhausted)), _) | (_, Some(code)) =
            (&done.last().outcome, unattended)
        {
            self.report_crash(machine, function, *code, &done.notes);
        }
        if done.is_ok() {
            self.machines[machine].changes += 1;
            self.read_outbox(machine)?;
            if self.machines[machine].is_former {
                self.coverage.changed_before_upgrade.insert(machine);
            }
        }
        Ok(())
    }

    pub fn count(&mut self, machine: usize, function: &str, outcome: &Outcome) {
        if !self.machines[machine].is_former {
            let refusal = (!matches!(outcome, Outcome::Ok(_))).then(|| outcome_text(outcome));
            self.coverage.count(machine, function, refusal);
        }
    }

    /// Records a finding about a function.
    pub fn report(&mut self, machine: usize, function: &str, verb: &str, details: Vec<String>) {
        let (name, function) =
            (&self.blueprint.machines[machine].name, output::printable(function.as_bytes()));
        self.record(machine, format!("`{name} {function}` {verb}"), details);
    }

    /// Records a machine's finding, unless the run has one.
    pub fn record(&mut self, machine: usize, title: String, details: Vec<String>) {
        if !self.machines[machine].is_former {
            self.story.finding.get_or_insert(SimulationFinding { title, details, is_exhausted: false });
        }
    }

    /// The libraries log the author's lines as an error. The host's own trace is for guests that log none.
    fn report_crash(&mut self, machine: usize, function: &str, code: HostCode, notes: &[Note]) {
        let (is_exhausted, mut logged, mut reasons) = (code == HostCode::Exhausted, Vec::new(), Vec::new());
        for note in notes {
            match note {
                Note::Line(_, line) if line.level == LogLevel::Error => logged.push(line.message.clone()),
                Note::Ended(_, why) => reasons.extend(why.lines().take(TRACE_LINES_MAX).map(str::to_owned)),
                _ => {}
            }
        }
        let verb = if is_exhausted { "runs out of fuel or stack" } else { "crashes" };
        self.report(
            machine,
            function,
            verb,
            if is_exhausted || logged.is_empty() { reasons } else { logged },
        );
        if let Some(finding) = &mut self.story.finding {
            finding.is_exhausted |= is_exhausted;
        }
    }
}

pub fn outcome_text(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Ok(answer) if answer == "null" => String::new(),
        Outcome::Ok(answer) => String::from_utf8_lossy(answer).into_owned(),
        Outcome::Refused(refusal) => format!("refused: {}", refusal.message),
        Outcome::Host(HostCode::Trapped | HostCode::Exhausted) => "crashed".into(),
        Outcome::Host(code) => output::host_code(*code).1.into(),
    }
}
