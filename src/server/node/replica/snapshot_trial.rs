//! The steps by which a node proves a snapshot of a resident machine, and the flaws that they find.

use std::fmt;
use std::io::Write;

use super::machine::halt_error;
use crate::error::{Error, Fault};
use crate::machine::batch::AppliedState;
use crate::machine::resident::{Halt, History, Probes, Replayed, Resident, RoundTrip, Saved};

/// Why a module cannot be trusted with its state.
pub enum Flaw {
    /// The last snapshot and the log do not give the machine's state.
    Unrestorable(String),
    SaveFails(String),
    /// `restore` fails, or drops data. The saved bytes may be whole.
    RestoreFails(String),
    /// The restored state is another one, by the fault of either function.
    Differs(String),
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Flaw::Unrestorable(why) => {
                write!(f, "the last snapshot and the log do not give the state: {why}")
            }
            Flaw::SaveFails(why) => write!(f, "`save` fails: {why}"),
            Flaw::RestoreFails(why) | Flaw::Differs(why) => f.write_str(why),
        }
    }
}

pub enum TrialError {
    Guest(Flaw),
    /// It says nothing about the module.
    Host(Error),
}

impl From<Fault> for TrialError {
    fn from(fault: Fault) -> TrialError {
        TrialError::Host(fault.into())
    }
}

fn blame(halt: Halt, flaw: impl FnOnce(String) -> Flaw) -> TrialError {
    match halt {
        Halt::CannotRestore(why) | Halt::CannotSave(why) => TrialError::Guest(flaw(why)),
        halt => TrialError::Host(halt_error(halt)),
    }
}

/// Rebuilds an instance with the machine's state.
pub fn reach(
    executor: &mut Resident,
    applied: &AppliedState,
    history: &dyn History,
) -> Result<Replayed, TrialError> {
    executor.reach(applied, history).map_err(|halt| blame(halt, Flaw::Unrestorable))
}

pub fn save(
    executor: &mut Resident,
    at: Replayed,
    sink: Box<dyn Write + Send>,
) -> Result<Probes, TrialError> {
    executor.save(at, sink).map_err(|halt| blame(halt, Flaw::SaveFails))
}

/// Fails unless the snapshot counts.
pub fn prove(executor: &mut Resident, saved: Saved, probes: &Probes) -> Result<RoundTrip, TrialError> {
    let failed = |why| Flaw::RestoreFails(format!("`restore` fails: {why}"));
    let round_trip = executor.prove(saved, probes).map_err(|halt| blame(halt, failed))?;
    match round_trip.loss() {
        None => Ok(round_trip),
        Some(loss) if round_trip.blames_restore() => Err(TrialError::Guest(Flaw::RestoreFails(loss))),
        Some(loss) => Err(TrialError::Guest(Flaw::Differs(loss))),
    }
}
