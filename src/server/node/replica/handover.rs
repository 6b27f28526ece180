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
use crate::node::rpc::HandoverAnswer;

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
        only_stand_in: bool,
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
        // A function that has run out of time would take as long again.
        let known = match self.replica.snapshot_findings.about(present) {
            Some(Finding::Failure(why) | Finding::Unrestorable(why)) => Some(why),
            _ => only_stand_in.then(|| "it fails on another replica".to_owned()),
        };
        let answer = trial.run(known, only_stand_in);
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
    /// `known` is a flaw of the present module that an earlier attempt has found.
    fn run(&self, known: Option<String>, only_stand_in: bool) -> Result<HandoverAnswer, Error> {
        let mut obstacle = None;
        if let Some(flaw) = known {
            match self.try_stand_in()? {
                Ok(()) => return Ok(self.standing_in(flaw)),
                Err(why) if only_stand_in => return Ok(refused(neither(&flaw, &why))),
                Err(why) => obstacle = Some(why),
            }
        }
        let mut present = self.resident.executor();
        let (written, flaw) = match judged(self.write(&mut present))? {
            Ok(written) => match judged(self.prove(&mut present, &written))? {
                Ok(round_trip) => return self.try_upgrade(&written, round_trip.unread_bytes),
                Err(flaw) => (Some(written), flaw),
            },
            Err(flaw) => (None, flaw),
        };
        let obstacle = match obstacle.map_or_else(|| self.try_stand_in(), |why| Ok(Err(why)))? {
            Ok(()) => return Ok(self.standing_in(flaw.to_string())),
            Err(why) => why,
        };
        let neither = neither(&flaw.to_string(), &obstacle);
        let Some(written) = written else { return Ok(refused(neither)) };
        // The other module behaves differently. It can still read the bytes of a `save` that is not in doubt.
        let unprobed = Written { probes: Probes::default(), ..written };
        Ok(match (judged(self.prove(&mut self.other(), &unprobed))?, flaw) {
            (Ok(_), Flaw::RestoreFails(_)) => HandoverAnswer::default(),
            (Ok(_), _) => HandoverAnswer { loss: Some(neither), ..HandoverAnswer::default() },
            (Err(_), _) => refused(neither),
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

    /// Rebuilds the state with the other module, which must then prove a snapshot of its own.
    fn try_stand_in(&self) -> Result<Result<(), Flaw>, Error> {
        let mut other = self.other();
        judged(self.write(&mut other).and_then(|written| self.prove(&mut other, &written)).map(drop))
    }

    fn standing_in(&self, flaw: String) -> HandoverAnswer {
        let replacement = Some(self.replacement.clone());
        HandoverAnswer { flaw: Some(flaw), replacement, ..HandoverAnswer::default() }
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
