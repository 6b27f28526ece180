//! Runs the invariants whose inputs have changed.

use anyhow::Result;
use bytes::Bytes;
use serde::de::IgnoredAny;

use super::blueprint::{SimulatedMachine, split_machine};
use super::world::{SimulatedWorld, outcome_text};
use crate::cli::application::invariants::InvariantSpec;
use crate::cli::{Usage, typed};
use crate::interface::{Function, FunctionKind, json_string};
use crate::machine::outcome::Outcome;
use crate::tables::INDEX_NOT_READY_CODE;
use crate::trial::invariant::{examples, violations};

/// The parts of an invariant that depend on the interfaces.
pub struct Invariant {
    query: Function,
    /// In the order of the arguments in the file.
    pub sources: Vec<ArgumentSource>,
}

pub enum ArgumentSource {
    Query {
        machine: usize,
        function: String,
        request: Vec<u8>,
    },
    /// The bodies that have taken effect at a destination.
    Received(String),
}

impl Invariant {
    pub fn new(spec: &InvariantSpec, machines: &[SimulatedMachine]) -> Result<Invariant, Usage> {
        let source = |text: &str| {
            if !text.contains(char::is_whitespace) {
                return Ok(ArgumentSource::Received(text.into()));
            }
            let (machine, call) = split_machine(machines, text)?;
            match typed::read_call(machines[machine].interface()?, call)? {
                (FunctionKind::Query, query, request) => {
                    Ok(ArgumentSource::Query { machine, function: query.name.clone(), request })
                }
                (FunctionKind::Command, ..) => Err(format!("`{text}` is a command: name a query")),
            }
        };
        let query = spec.check(machines[spec.machine].module.interface())?.clone();
        let sources = spec.arguments.iter().map(|(_, text)| source(text).map_err(|why| spec.error(why)));
        Ok(Invariant { query, sources: sources.collect::<Result<_, _>>()? })
    }
}

impl SimulatedWorld<'_> {
    pub fn check_invariants(&mut self) -> Result<()> {
        let (blueprint, is_idle) = (self.blueprint, self.unfinished().is_none());
        for (position, (spec, invariant)) in
            blueprint.application.invariants.iter().zip(&blueprint.invariants).enumerate()
        {
            let changes = self.changes_of(spec, invariant);
            if self.story.finding.is_none()
                && changes > self.checked[position]
                && (is_idle || !spec.needs_idle)
            {
                self.checked[position] = changes;
                self.check(spec, invariant)?;
                if self.label > 0 {
                    self.coverage.checked.insert(position);
                }
            }
        }
        Ok(())
    }

    /// Ends this run's checks of the invariants that a machine's former module reports as violated itself.
    pub fn excuse_former_violations(&mut self, machine: usize) -> Result<()> {
        let (interface, is_idle) = (self.machines[machine].module.interface(), self.unfinished().is_none());
        for (position, spec) in self.blueprint.application.invariants.iter().enumerate() {
            if spec.machine == machine
                && (is_idle || !spec.needs_idle)
                && let Ok(query) = spec.check(interface)
                && let Ok(request) = query.encode_arguments(b"{}")
                && let Some(answer) = self.answer(machine, &spec.query, &request)?
                && violations(&answer).is_ok_and(|found| !found.is_empty())
            {
                self.checked[position] = Some(u64::MAX);
            }
        }
        Ok(())
    }

    /// A number that rises whenever an invariant's answer may change. `None` while it awaits an upgrade.
    fn changes_of(&self, spec: &InvariantSpec, invariant: &Invariant) -> Option<u64> {
        let of_machine = |at: usize| (!self.machines[at].is_former).then_some(self.machines[at].changes);
        let of_sources = invariant.sources.iter().map(|source| match source {
            ArgumentSource::Query { machine, .. } => of_machine(*machine),
            ArgumentSource::Received(target) => Some(self.received.get(target).map_or(0, Vec::len) as u64),
        });
        of_sources.chain([of_machine(spec.machine)]).sum()
    }

    fn check(&mut self, spec: &InvariantSpec, invariant: &Invariant) -> Result<()> {
        let mut members = Vec::new();
        for ((parameter, _), source) in spec.arguments.iter().zip(&invariant.sources) {
            let json = match source {
                ArgumentSource::Query { machine, function, request } => {
                    let Some(answer) = self.answer(*machine, function, request)? else { return Ok(()) };
                    as_json(&answer)
                }
                ArgumentSource::Received(target) => {
                    let bodies = self.received.get(target).into_iter().flatten();
                    format!("[{}]", Vec::from_iter(bodies.map(|body| as_json(body))).join(","))
                }
            };
            members.push(format!("{}:{json}", json_string(parameter)));
        }
        let request = invariant.query.encode_arguments(format!("{{{}}}", members.join(",")).as_bytes());
        let request = request.map_err(|why| {
            spec.error(format_args!("{why}: give each parameter of `{}` the type of its source", spec.query))
        })?;
        let Some(answer) = self.answer(spec.machine, &spec.query, &request)? else { return Ok(()) };
        let found = violations(&answer).map_err(|why| spec.error(why))?;
        if !found.is_empty() {
            self.report(spec.machine, &spec.query, "is violated", examples(&found));
        }
        Ok(())
    }

    /// Runs a query that must succeed, unless it needs an index that is still being built.
    fn answer(&mut self, machine: usize, function: &str, request: &[u8]) -> Result<Option<Bytes>> {
        match self.query(machine, self.blueprint.deployer(), function, request)? {
            Outcome::Ok(answer) => return Ok(Some(answer)),
            Outcome::Refused(refusal) if refusal.code == INDEX_NOT_READY_CODE => {}
            outcome => self.report(machine, function, "gives no answer", vec![outcome_text(&outcome)]),
        }
        Ok(None)
    }
}

/// Bytes that are not JSON become a string.
fn as_json(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    if serde_json::from_str::<IgnoredAny>(&text).is_ok() { text.into_owned() } else { json_string(&text) }
}
