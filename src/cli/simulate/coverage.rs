//! Counts the calls of each function, and lists the parts of an application that a simulation did not reach.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::blueprint::Blueprint;
use super::deliveries::UNTYPED;
use super::invariants::ArgumentSource;
use crate::cli::output;

#[derive(Clone, Default)]
struct FunctionTally {
    accepted: u64,
    refused: u64,
    last_refusal: Option<String>,
}

#[derive(Default)]
pub struct CallCoverage {
    pub steps: usize,
    calls: BTreeMap<(usize, String), FunctionTally>,
    /// The positions of the invariants that have run after a step.
    pub checked: BTreeSet<usize>,
    /// The machines whose former module has accepted an input.
    pub changed_before_upgrade: BTreeSet<usize>,
    /// The stand-ins that have received something.
    pub reached: BTreeSet<String>,
    /// The reasons why messages or webhooks could never arrive.
    pub obstacles: BTreeSet<String>,
    /// For each destination: why its last malformed request was denied.
    pub malformed: BTreeMap<String, String>,
}

struct CoverageRow<'a> {
    machine: &'a str,
    function: &'a str,
    kind: &'static str,
    is_excluded: bool,
    tally: FunctionTally,
}

impl CallCoverage {
    pub fn count(&mut self, machine: usize, function: &str, refusal: Option<String>) {
        let tally = self.calls.entry((machine, function.into())).or_default();
        match refusal {
            None => tally.accepted += 1,
            Some(_) => (tally.refused, tally.last_refusal) = (tally.refused + 1, refusal),
        }
    }

    pub fn successes(&self, machine: usize, function: &str) -> usize {
        self.calls.get(&(machine, function.into())).map_or(0, |it| it.accepted as usize)
    }

    /// The share of a function's calls that were refused.
    pub fn refused_percent(&self, machine: usize, function: &str) -> usize {
        let tally = self.calls.get(&(machine, function.into()));
        tally.map_or(0, |it| (100 * it.refused / (it.accepted + it.refused + 1)) as usize)
    }

    fn rows<'a>(&'a self, blueprint: &'a Blueprint) -> Vec<CoverageRow<'a>> {
        let mut rows = Vec::new();
        for (position, machine) in blueprint.machines.iter().enumerate() {
            let mut functions = machine.module.functions();
            functions.extend(machine.module.interface().is_none().then_some((UNTYPED, "command")));
            // A module need not describe its tasks.
            for (_, name) in self.calls.keys().filter(|(at, name)| *at == position && !name.starts_with('$'))
            {
                if functions.iter().all(|(own, _)| own != name) {
                    functions.push((name, "task"));
                }
            }
            rows.extend(functions.into_iter().map(|(function, kind)| CoverageRow {
                machine: &machine.name,
                function,
                kind: if blueprint.is_invariant(position, function) { "invariant" } else { kind },
                is_excluded: machine.excludes(function),
                tally: self.calls.get(&(position, function.into())).cloned().unwrap_or_default(),
            }));
        }
        rows
    }

    /// The reasons why a run without a finding is no success.
    pub fn gaps(&self, blueprint: &Blueprint) -> Vec<String> {
        let (rows, mut gaps) = (self.rows(blueprint), Vec::from_iter(self.obstacles.iter().cloned()));
        let unreached = self.malformed.iter().filter(|(target, _)| !self.reached.contains(*target));
        gaps.extend(unreached.map(|(_, why)| why.clone()));
        for row in rows.iter().filter(|row| row.tally.accepted == 0 && !row.is_excluded) {
            let CoverageRow { machine, function, .. } = row;
            gaps.push(match &row.tally.last_refusal {
                Some(refusal) => format!("`{machine} {function}` never succeeded; last {refusal:.200}"),
                None if *function == UNTYPED => {
                    format!("{machine} has no interface, from which calls are generated")
                }
                None if blueprint.is_of_hook(machine, function) => {
                    format!("`{machine} {function}` never ran; its hook sends only the events in `examples`")
                }
                None => format!("`{machine} {function}` never ran"),
            });
        }
        for (position, machine) in blueprint.machines.iter().enumerate() {
            let is_called = rows
                .iter()
                .any(|row| row.machine == machine.name && row.kind == "command" && !row.is_excluded);
            if is_called && machine.former.is_some() && !self.changed_before_upgrade.contains(&position) {
                gaps.push(format!(
                    "the earlier version of {} accepted no command before its upgrade",
                    machine.name
                ));
            }
        }
        for (position, spec) in blueprint.application.invariants.iter().enumerate() {
            let name = format!("`{} {}`", blueprint.machines[spec.machine].name, spec.query);
            if !self.checked.contains(&position) {
                gaps.push(format!("{name} was never checked after a change"));
            }
            for source in &blueprint.invariants[position].sources {
                if let ArgumentSource::Received(target) = source
                    && !self.reached.contains(target)
                {
                    let others = Vec::from_iter(self.reached.iter().map(String::as_str)).join(", ");
                    let others = if others.is_empty() { others } else { format!("; unlike {others}") };
                    gaps.push(format!(
                        "{name} checks the destination {target}, which received nothing{others}"
                    ));
                }
            }
        }
        if gaps.is_empty() && rows.iter().all(|row| row.tally.accepted == 0 || row.kind == "invariant") {
            gaps.push("no function ran".into());
        }
        gaps.iter().map(|gap| output::printable(gap.as_bytes())).collect()
    }

    pub fn print(&self, blueprint: &Blueprint) -> anyhow::Result<()> {
        output::table_of(
            &["MACHINE", "FUNCTION", "KIND", "ACCEPTED", "REFUSED"],
            &self.rows(blueprint),
            |row| {
                let kind = format!("{}{}", row.kind, if row.is_excluded { ", excluded" } else { "" });
                let function = output::printable(row.function.as_bytes());
                vec![
                    row.machine.into(),
                    function,
                    kind,
                    row.tally.accepted.to_string(),
                    row.tally.refused.to_string(),
                ]
            },
        )
    }

    pub fn to_json(&self, blueprint: &Blueprint) -> Value {
        Value::from_iter(self.rows(blueprint).iter().map(|row| {
            json!({
                "machine": row.machine, "function": row.function, "kind": row.kind,
                "excluded": row.is_excluded, "accepted": row.tally.accepted, "refused": row.tally.refused,
            })
        }))
    }
}
