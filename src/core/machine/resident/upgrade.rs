//! Moves a resident machine's state to another component at an upgrade. The copy stays in memory, where both
//! components have the state anyway.

use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;

use super::image::Image;
use super::{BatchFailure, BudgetFactors, Halt, History, Reader, Resident, Saved, Sink};
use crate::id::{Digest, Index};
use crate::machine::batch::AppliedState;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, Instance};
use crate::machine::outcome::{HostCode, Refusal};
use crate::machine::plan::Overrun;
use crate::machine::settings::Settings;
use crate::machine::view::{MemoryView, View};

impl Reader {
    /// Tries the first steps of an upgrade to `module`: the present component saves the state as of `up_to`,
    /// and the new one restores it. The machine itself is not touched, and continues to run.
    ///
    /// # Errors
    /// `CannotSave` or `CannotRestore`, if the upgrade would fail at that step.
    pub fn rehearse_upgrade(
        &mut self,
        history: &dyn History,
        up_to: Index,
        module: Digest,
    ) -> Result<(), Halt> {
        let sink = Sink::default();
        let settings = self.save(history, up_to, |_, _| Ok(Box::new(sink.clone())))?.settings;
        let rows = self.at.take().map(|at| at.rows).unwrap_or_default();
        let mut upgraded = self.resident.made(module, up_to, BudgetFactors::USUAL)?;
        let transfer = StateTransfer { view: Arc::new(rows), settings, agreed: false };
        transfer.restore(upgraded.as_mut(), &sink.take()).map_err(|broken| match broken {
            BatchFailure::Died { why, .. } | BatchFailure::Overran { overrun: Overrun { why, .. }, .. } => {
                Halt::CannotRestore(why)
            }
            BatchFailure::Halt(halt) => halt,
        })
    }
}

impl Resident {
    /// Halts rather than continue after a refused upgrade with a state of which `restore` drops the end.
    pub(super) fn check_way_back(
        &mut self,
        applied_state: &AppliedState,
        state: &Bytes,
        budget: BudgetFactors,
    ) -> Result<(), Halt> {
        let state = Box::new(Cursor::new(state.clone()));
        let saved =
            Saved { head: *applied_state, rows: MemoryView::default(), state, image: Image::default() };
        let (restored, reading) = self.restore_from(saved, budget)?;
        if reading.unread_bytes == 0 {
            return Ok(());
        }
        let loss = self.save_again(restored, reading)?.0.dropped_end();
        loss.map_or(Ok(()), |loss| Err(Halt::CannotRestore(format!("after a refused upgrade: {loss}"))))
    }
}

/// The terms on which a state moves from one instance to another.
pub(super) struct StateTransfer {
    pub view: Arc<dyn View>,
    pub settings: Settings,
    /// Whether replicas agree in the log on a full stack.
    pub agreed: bool,
}

impl StateTransfer {
    /// Saves an instance's state. If it `may_keep` the instance and can undo the save, returns it too.
    pub fn save(
        &self,
        mut instance: Box<dyn Instance>,
        may_keep: bool,
    ) -> Result<(Bytes, Option<Box<dyn Instance>>), BatchFailure> {
        let memory = instance.memory().filter(|_| may_keep);
        let is_kept = memory.map(|memory| memory.checkpoint()).transpose()?.is_some();

        let sink = Sink::default();
        let call_state = CallState::for_save(self.view.clone(), Box::new(sink.clone()));
        let (_, ending) = instance.save(call_state.with_limits(&self.settings));
        check(ending, self.agreed && instance.overflowed(), "the present component cannot save its state")?;

        instance.memory().filter(|_| is_kept).map(|memory| memory.undo()).transpose()?;
        Ok((sink.take(), is_kept.then_some(instance)))
    }

    /// Restores a saved state in an instance.
    pub fn restore(&self, instance: &mut dyn Instance, state: &Bytes) -> Result<(), BatchFailure> {
        let call_state = CallState::for_restore(self.view.clone(), Box::new(Cursor::new(state.clone())));
        let (_, ending) = instance.restore(call_state.with_limits(&self.settings));
        check(ending, self.agreed && instance.overflowed(), "the other component cannot restore the state")
    }

    /// Restores the state in the component that saved it, which the machine keeps after a refused upgrade.
    pub fn go_back(&self, instance: &mut dyn Instance, state: &Bytes) -> Result<(), BatchFailure> {
        self.restore(instance, state).map_err(|broken| match broken {
            BatchFailure::Died { why, .. } | BatchFailure::Overran { overrun: Overrun { why, .. }, .. } => {
                BatchFailure::Halt(Halt::CannotRestore(format!("after a refused upgrade: {why}")))
            }
            halt => halt,
        })
    }
}

/// Makes a failed save or restore a failure of the upgrade, which is the first input of its batch.
fn check(ending: Ending, overflowed: bool, subject: &str) -> Result<(), BatchFailure> {
    let overran = |code, why| {
        let overrun = Overrun { code, why: format!("{subject}: {why}") };
        Err(BatchFailure::Overran { offset: 0, overrun })
    };
    match ending {
        Ending::Answer(_) => Ok(()),
        Ending::Exhausted(why) => overran(HostCode::Exhausted, why),
        Ending::Trapped(why) if overflowed => overran(HostCode::Trapped, why),
        Ending::Refused(Refusal { message: why, .. }) | Ending::Trapped(why) => {
            Err(BatchFailure::Died { offset: 0, code: HostCode::Trapped, why: format!("{subject}: {why}") })
        }
        Ending::Fault(fault) => Err(BatchFailure::Halt(Halt::Fault(fault))),
    }
}
