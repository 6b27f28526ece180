//! Tries whether another module can take over the state of a resident machine, in separate instances.
//!
//! An ordinary upgrade relies on the present module's `save`, so that module must first prove a snapshot. If
//! it cannot, the other module may stand in for it, which needs the same result for every command since the
//! last snapshot. Each answer says which of the two modules is at fault.

use std::collections::BTreeMap;
use std::io::Cursor;

use bytes::Bytes;

use super::context::NodeContext;
use super::machine::{OpenMachine, QueryExecutor, ResidentQueries, halt_error};
use super::recent_queries::{QueriedState, RecentQueries};
use super::replay_source::ReplaySource;
use super::snapshot_findings::{Finding, brief};
use super::snapshot_trial::{self, Flaw, TrialError};
use crate::error::{Error, Fault};
use crate::id::{Digest, Index};
use crate::machine::batch::{AppliedState, Batch, Upgrade};
use crate::machine::failed_inputs::FailedInputs;
use crate::machine::guest::{Components, Guest, Unready};
use crate::machine::resident::image::Image;
use crate::machine::resident::{
    Halt, History, Probes, Replacement, Replayed, Resident, RoundTrip, Saved, Sink,
};
use crate::machine::view::MemoryView;
use crate::node::module_cache::components::MachineComponents;
use crate::node::rpc::{HandoverAnswer, HandoverQuery, HandoverWay};

/// One state of a machine, and the module that is to take it over.
struct Trial<'a> {
    resident: &'a ResidentQueries,
    queries: &'a RecentQueries,
    history: ReplaySource<'a>,
    applied: AppliedState,
    /// Puts the other module in place of the present one and its stand-ins.
    replacement: Replacement,
    /// The index of the last snapshot.
    saved_index: Index,
    /// `None` for a rollback, which has no input.
    upgrade: Option<Upgrade>,
    /// Whether the caller may read the machine's data.
    shows_data: bool,
}

/// A snapshot in memory, where an upgrade has it too.
struct Written {
    applied: AppliedState,
    rows: MemoryView,
    state: Bytes,
    probes: Probes,
}

impl Written {
    fn snapshot(&self) -> Saved {
        let state = Box::new(Cursor::new(self.state.clone()));
        Saved { head: self.applied, rows: self.rows.clone(), state, image: Image::default() }
    }
}

/// No batch follows the snapshot.
impl History for Written {
    fn saved(&self) -> Result<Option<Saved>, Fault> {
        Ok(Some(self.snapshot()))
    }

    fn batches(&self, _: Index, _: Index) -> Result<Vec<(Index, Batch)>, Fault> {
        Ok(Vec::new())
    }

    fn settled(&self, _: Index) -> Result<BTreeMap<Index, FailedInputs>, Fault> {
        Ok(BTreeMap::new())
    }
}

impl OpenMachine {
    /// Tries to hand the state to another module. The answer is empty for a stored machine. Blocks for as
    /// long as the guests take.
    pub(in crate::node) fn try_handover(
        &self,
        context: &NodeContext,
        query: &HandoverQuery,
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
        let module: Digest =
            query.module.parse().map_err(|_| Error::Invalid("a query has no module".into()))?;
        let upgrade = |argument| Upgrade { module: module.0.to_vec(), argument, ..Upgrade::default() };
        let trial = Trial {
            resident,
            queries: &self.replica.recent_queries,
            history,
            applied,
            replacement: Replacement::new(module, replaced),
            saved_index: context.snapshots.latest(self.replica.group)?.unwrap_or_default(),
            upgrade: query.argument.clone().map(upgrade),
            shows_data: query.shows_data,
        };
        let known = match self.replica.snapshot_findings.about(present) {
            Some(Finding::Failure(why) | Finding::Unrestorable(why)) => Some(why),
            Some(Finding::Oddity(_)) | None => None,
        };
        let answer = match (query.way(), known) {
            _ if let Some(index) = query.state_at => trial.state_at(Index(index)),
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
        self.replica.check_not_replaced(&installs, context)?;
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
        let written = written.map(|written| Written { probes: Probes::default(), ..written });
        let is_readable = written.map_or(Ok(false), |written| self.takes_over(&written))?;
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

    /// Whether the other module restores the bytes of a faulty one, and accepts the upgrade. After a refusal,
    /// the faulty module would have to restore them itself.
    fn takes_over(&self, written: &Written) -> Result<bool, Error> {
        if judged(self.prove(&mut self.other(), written))?.is_err() {
            return Ok(false);
        }
        let accepts = |upgrade| self.other().accepts_upgrade(written.snapshot(), upgrade).map_err(halt_error);
        self.upgrade.clone().map_or(Ok(true), accepts)
    }

    fn try_upgrade(&self, written: &Written, trailer_bytes: u64) -> Result<HandoverAnswer, Error> {
        match self.other().try_handover(written.snapshot(), trailer_bytes) {
            Ok(loss) => {
                let loss = match loss {
                    Some(loss) => Some(format!("in the other component, {loss}")),
                    None if self.upgrade.is_some() => self.compare_queries(written)?,
                    // A rollback leaves a module that has failed, so its answers decide nothing.
                    None => None,
                };
                Ok(HandoverAnswer { loss, ..HandoverAnswer::default() })
            }
            Err(Halt::CannotRestore(why)) => {
                Ok(refused(format!("the other component cannot restore the state: {why}")))
            }
            Err(halt) => Err(halt_error(halt)),
        }
    }

    /// Looks for state that the present module's `save` and `restore` lose in spite of their proof.
    fn compare_queries(&self, written: &Written) -> Result<Option<String>, Error> {
        let running = QueriedState { reader: self.resident.aside(), history: &self.history };
        let restored = QueriedState { reader: self.resident.aside(), history: written };
        self.queries
            .first_difference(&written.applied, running, restored, self.shows_data)
            .map_err(halt_error)
    }

    /// Rebuilds the state with the other module, which must then prove a snapshot of its own. `flaw` is that
    /// of the present module. The inner error explains why the other one cannot stand in.
    fn stand_in(&self, flaw: &str) -> Result<Result<HandoverAnswer, String>, Error> {
        let mut other = self.other();
        let proved = self.write(&mut other).and_then(|written| self.prove(&mut other, &written));
        if let Err(obstacle) = judged(proved)? {
            return Ok(Err(neither(flaw, &obstacle)));
        }
        // The hash covers only the commands after the snapshot, and there may be none.
        let loss = other.round_trip(&self.history).map_err(halt_error)?.loss();
        Ok(Ok(HandoverAnswer {
            loss: loss.map(|loss| format!("in the other component, {loss}")),
            flaw: Some(flaw.to_owned()),
            replacement: Some(self.replacement.clone()),
            saved_index: self.saved_index.0,
            ..HandoverAnswer::default()
        }))
    }

    /// Finds the hash of the state that the other module has at `index`, if this replica can rebuild that.
    fn state_at(&self, index: Index) -> Result<HandoverAnswer, Error> {
        if !(self.saved_index..=self.applied.index).contains(&index) {
            return Ok(HandoverAnswer::default());
        }
        let mut other = self.other();
        let at = other.rebuild_at(&self.history, index).map_err(halt_error)?;
        let state_hash = write(&mut other, at).and_then(|written| {
            let is_stable = self.prove(&mut other, &written)?.is_stable;
            Ok(is_stable.then(|| blake3::hash(&written.state).as_bytes().to_vec()))
        });
        Ok(HandoverAnswer { state_hash: judged(state_hash)?.unwrap_or(None), ..HandoverAnswer::default() })
    }

    fn other(&self) -> Resident {
        let mut executor = self.resident.executor();
        executor.assume(self.replacement.clone());
        executor
    }

    fn write(&self, executor: &mut Resident) -> Result<Written, TrialError> {
        let at = snapshot_trial::reach(executor, &self.applied, &self.history)?;
        write(executor, at)
    }

    fn prove(&self, executor: &mut Resident, written: &Written) -> Result<RoundTrip, TrialError> {
        snapshot_trial::prove(executor, written.snapshot(), &written.probes)
    }
}

fn write(executor: &mut Resident, at: Replayed) -> Result<Written, TrialError> {
    let applied = AppliedState { index: at.index(), ..at.applied_state() };
    let rows = at.rows().clone();
    let sink = Sink::default();
    let probes = snapshot_trial::save(executor, at, Box::new(sink.clone()))?;
    Ok(Written { applied, rows, state: sink.take(), probes })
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
