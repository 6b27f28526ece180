//! Tries whether another module can take over the state of a resident machine, in separate instances.
//!
//! An ordinary upgrade relies on the present module's `save`, so that module must first prove a snapshot. If
//! it cannot, the other module may stand in for it, which needs the same result for every command since the
//! last snapshot. Each answer says which of the two modules is at fault.

use std::io::Cursor;

use bytes::Bytes;

use super::context::NodeContext;
use super::machine::{OpenMachine, QueryExecutor, ResidentQueries, halt_error};
use super::replay_source::ReplaySource;
use super::snapshot_findings::{Finding, brief};
use super::snapshot_trial::{self, Flaw, TrialError};
use crate::error::Error;
use crate::id::Digest;
use crate::machine::batch::AppliedState;
use crate::machine::guest::{Components, Guest, Unready};
use crate::machine::resident::{Halt, History, Probes, Replacement, Resident, RoundTrip, Saved, Sink};
use crate::machine::view::MemoryView;
use crate::node::module_cache::components::MachineComponents;
use crate::node::rpc::{HandoverAnswer, HandoverWay};

/// One state of a machine, and the module that is to take it over.
struct Trial<'a> {
    resident: &'a ResidentQueries,
    history: ReplaySource<'a>,
    applied: AppliedState,
    /// Puts the other module in place of the present one and its stand-ins.
    replacement: Replacement,
}

/// A snapshot in memory, where an upgrade has it too.
struct Written {
    rows: MemoryView,
    state: Bytes,
    probes: Probes,
}

impl OpenMachine {
    /// Tries to hand the state to `module`. The answer is empty for a stored machine. Blocks for as long as
    /// the guests take.
    pub(in crate::node) fn try_handover(
        &self,
        context: &NodeContext,
        module: Digest,
        way: HandoverWay,
    ) -> Result<HandoverAnswer, Error> {
        let QueryExecutor::Resident(resident) = &self.queries else { return Ok(HandoverAnswer::default()) };
        // A save that finishes meanwhile would delete the list of failed inputs that a replay must skip.
        let _no_save_meanwhile = resident.saving();
        let installs = self.replica.installs();
        let applied = self.replica.read_state().applied;
        let Some(present) = applied.module else { return Ok(HandoverAnswer::default()) };
        let history = ReplaySource::of(context, self.replica.group);
        let pending = history.stand_ins()?.split_off(&applied.index.next()).into_values();
        let replaced = pending.filter_map(|earlier| earlier.module()).chain([present]);
        let trial = Trial { resident, history, applied, replacement: Replacement::new(module, replaced) };
        let known = match self.replica.snapshot_findings.about(present) {
            Some(Finding::Failure(why) | Finding::Unrestorable(why)) => Some(why),
            Some(Finding::Oddity(_)) | None => None,
        };
        let answer = match (way, known) {
            (HandoverWay::OnlyStandIn, known) => {
                let flaw = known.unwrap_or_else(|| "it fails on another replica".into());
                trial.stand_in(&flaw).map(|tried| tried.unwrap_or_else(refused))
            }
            // A function that has run out of time would take as long again.
            (HandoverWay::StandInFirst, Some(flaw)) => match trial.stand_in(&flaw) {
                Ok(Err(_)) => trial.run(HandoverWay::BytesFirst),
                tried => tried.map(Result::unwrap_or_default),
            },
            (way, _) => trial.run(way),
        };
        if installs.has_changed().unwrap_or(true) || context.incoming.lock().contains(&self.replica.group) {
            let text = "a snapshot is replacing the machine's state on this node: try again";
            return Err(Error::Unavailable(text.into()));
        }
        answer
    }
}

/// Separates the flaws of modules from the errors of this node.
fn judged<T>(result: Result<T, TrialError>) -> Result<Result<T, Flaw>, Error> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(TrialError::Guest(flaw)) => Ok(Err(flaw)),
        Err(TrialError::Host(why)) => Err(why),
    }
}

impl Trial<'_> {
    fn run(&self, way: HandoverWay) -> Result<HandoverAnswer, Error> {
        let mut present = self.resident.executor();
        let (written, flaw) = match judged(self.write(&mut present))? {
            Ok(written) => match judged(self.prove(&mut present, &written))? {
                Ok(round_trip) => return self.try_upgrade(&written, round_trip.unread_bytes),
                Err(flaw) => (Some(written), flaw),
            },
            Err(flaw) => (None, flaw),
        };
        // The other module may answer differently, so it gets no probes.
        let is_readable = match written.map(|written| Written { probes: Probes::default(), ..written }) {
            Some(written) => judged(self.prove(&mut self.other(), &written))?.is_ok(),
            None => false,
        };
        let are_bytes_whole = is_readable && matches!(flaw, Flaw::RestoreFails(_));
        if are_bytes_whole && way == HandoverWay::BytesFirst {
            return Ok(HandoverAnswer::default());
        }
        Ok(match self.stand_in(&flaw.to_string())? {
            Ok(answer) => answer,
            Err(_) if are_bytes_whole => HandoverAnswer::default(),
            Err(why) if is_readable => HandoverAnswer { loss: Some(why), ..HandoverAnswer::default() },
            Err(why) => refused(why),
        })
    }

    fn try_upgrade(&self, written: &Written, trailer_bytes: u64) -> Result<HandoverAnswer, Error> {
        match self.other().try_handover(self.saved(written), &written.probes, trailer_bytes) {
            Ok(loss) => {
                let loss = loss.map(|loss| format!("in the other component, {loss}"));
                Ok(HandoverAnswer { loss, ..HandoverAnswer::default() })
            }
            Err(Halt::CannotRestore(why)) => {
                Ok(refused(format!("the other component cannot restore the state: {why}")))
            }
            Err(halt) => Err(halt_error(halt)),
        }
    }

    /// Rebuilds the state with the other module, which must then prove a snapshot of its own. `flaw` is that
    /// of the present module. The inner error explains why the other one cannot stand in.
    fn stand_in(&self, flaw: &str) -> Result<Result<HandoverAnswer, String>, Error> {
        let mut other = self.other();
        let proved = self.write(&mut other).and_then(|written| self.prove(&mut other, &written));
        Ok(match judged(proved)? {
            Ok(_) => Ok(HandoverAnswer {
                flaw: Some(flaw.to_owned()),
                replacement: Some(self.replacement.clone()),
                ..HandoverAnswer::default()
            }),
            Err(obstacle) => Err(neither(flaw, &obstacle)),
        })
    }

    fn other(&self) -> Resident {
        let mut executor = self.resident.executor();
        executor.assume(self.replacement.clone());
        executor
    }

    fn write(&self, executor: &mut Resident) -> Result<Written, TrialError> {
        let at = snapshot_trial::reach(executor, &self.applied, &self.history)?;
        let rows = at.rows().clone();
        let sink = Sink::default();
        let probes = snapshot_trial::save(executor, at, Box::new(sink.clone()))?;
        Ok(Written { rows, state: sink.take(), probes })
    }

    fn prove(&self, executor: &mut Resident, written: &Written) -> Result<RoundTrip, TrialError> {
        snapshot_trial::prove(executor, self.saved(written), &written.probes)
    }

    fn saved(&self, written: &Written) -> Saved {
        let state = Box::new(Cursor::new(written.state.clone()));
        Saved { head: self.applied, rows: written.rows.clone(), state }
    }
}

fn refused(why: String) -> HandoverAnswer {
    HandoverAnswer { refusal: Some(why), ..HandoverAnswer::default() }
}

/// Explains that the present module has a flaw, and why the other one cannot stand in for it.
fn neither(flaw: &str, obstacle: &Flaw) -> String {
    let remedy = match obstacle {
        Flaw::Unrestorable(_) => {
            "It must read the present format, and give the same results for the commands since the last \
             snapshot: correct only `save` and `restore` first, and change the rest in a second upgrade"
        }
        _ => "Correct its `save` and `restore`, and try them with `statehouse module check`",
    };
    format!(
        "the present component cannot save its state and restore it ({}), and the other component cannot \
         stand in for it ({}). {remedy}",
        brief(flaw),
        brief(&obstacle.to_string())
    )
}

/// Loads corrected modules in place of those that they replace.
#[derive(Clone)]
pub struct StandingIn {
    pub components: MachineComponents,
    pub replacements: Vec<Replacement>,
}

impl Components for StandingIn {
    fn component(&mut self, module: Digest) -> Result<Box<dyn Guest>, Unready> {
        self.components.component(self.replacements.iter().fold(module, |module, it| it.in_place_of(module)))
    }
}
