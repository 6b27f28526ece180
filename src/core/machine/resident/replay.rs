//! Rebuilds the instance of a resident machine from a snapshot and the log, and lets it follow the log.
//!
//! Promises: a replay holds one page of the log at a time. It never begins with a state of which `restore`
//! has dropped a part.

use std::io::Write;
use std::sync::Arc;

use super::image::{self, RowSink};
use super::proof::RecentCommands;
use super::{
    BatchFailure, BudgetFactors, Halt, History, InstanceAt, Rebuilt, Replacement, Resident, Saved, alone,
    check_transfer, keep_host_rows,
};
use crate::error::Fault;
use crate::id::{ClusterVersion, Index};
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::call::CallState;
use crate::machine::failed_inputs::FailedInputs;
use crate::machine::guest::{Instance, Nobody};
use crate::machine::outcome::HostCode;
use crate::machine::plan::Overrun;
use crate::machine::verdicts::REPLAY_BUDGET_FACTOR;
use crate::machine::view::MemoryView;

/// An instance that has replayed the log up to some entry.
pub struct Replayed {
    pub(super) instance: Box<dyn Instance>,
    pub(super) applied_state: AppliedState,
    /// The host's rows that calls can read.
    pub(super) rows: MemoryView,
    /// Its stack, as a multiple of the usual one.
    pub(super) stack: u32,
    /// The last entry that was read for it, with or without a batch.
    pub(super) read_to: Index,
    /// The index of the last replacement that was known when it was made.
    pub(super) last_stand_in: Index,
    pub(super) recent: RecentCommands,
    /// Whether its history shows that all nodes can read images.
    pub(super) may_have_image: bool,
}

/// Why an instance has not reached the end of a replay. It is gone.
enum ReplayFailure {
    Halt(Halt),
    /// An input that once completed, or whose outcome is known, needs a larger stack.
    Overflowed,
    /// The log has a replacement that was unknown when the instance was made.
    Replaced,
}

impl<T: Into<Halt>> From<T> for ReplayFailure {
    fn from(halt: T) -> ReplayFailure {
        ReplayFailure::Halt(halt.into())
    }
}

impl Replayed {
    /// The last entry that it has replayed.
    pub fn index(&self) -> Index {
        self.read_to
    }

    /// The applied state after its last batch.
    pub fn applied_state(&self) -> AppliedState {
        self.applied_state
    }

    /// The host's rows after its last batch.
    pub fn rows(&self) -> &MemoryView {
        &self.rows
    }

    /// Fails unless it has computed the same as the machine, whose state is `applied_state`.
    fn check_hash(&self, applied_state: &AppliedState) -> Result<(), Halt> {
        if self.applied_state.hash == applied_state.hash {
            return Ok(());
        }
        Err(Halt::CannotRestore(format!(
            "replaying its log up to index {} gives the hash {}, but the machine has {}: its guest does not \
             compute the same from the same inputs",
            applied_state.index, self.applied_state.hash, applied_state.hash
        )))
    }

    /// Has the guest save its state. That may change its memory.
    pub(super) fn save(&mut self, sink: Box<dyn Write + Send>) -> Result<(), Halt> {
        let view = Arc::new(std::mem::take(&mut self.rows));
        let call_state = CallState::for_save(view.clone(), sink).with_limits(&self.applied_state.settings);
        let (mut call_state, ending) = self.instance.save(call_state);
        call_state.finish_save()?;
        drop(call_state);
        check_transfer(ending, Halt::CannotSave)?;
        self.rows = alone(view)?;
        Ok(())
    }
}

impl Resident {
    /// Rebuilds an instance at `up_to`, with the host's rows at that index.
    pub fn rebuild(&mut self, history: &dyn History, up_to: Index) -> Result<Rebuilt, Halt> {
        let Replayed { instance, applied_state, rows, .. } = self.rebuild_with(history, up_to, 1)?;
        Ok((instance, applied_state, rows))
    }

    /// Rebuilds an instance at `up_to`, whatever hash it has there.
    pub fn rebuild_at(&mut self, history: &dyn History, up_to: Index) -> Result<Replayed, Halt> {
        self.rebuild_with(history, up_to, 1)
    }

    /// Writes the rows for a snapshot of an instance: its image, if it has one, and the host's rows.
    pub fn write_rows(&self, at: &mut Replayed, sink: &mut RowSink) -> Result<(), Fault> {
        if let Some(module) = at.applied_state.module.filter(|_| at.may_have_image)
            && let Some(memory) = at.instance.memory()
        {
            image::write(memory, self.stand_ins.resolve(module, at.read_to), sink)?;
        }
        at.rows.rows().try_for_each(|(table, key, value)| sink(table, key, value))
    }

    /// Has all later rebuilds use a corrected module, to try it before it is in the log.
    pub fn assume(&mut self, replacement: Replacement) {
        self.stand_ins.extend([(Index(u64::MAX), replacement)].into());
    }

    /// Rebuilds an instance with the machine's state.
    pub fn reach(&mut self, applied_state: &AppliedState, history: &dyn History) -> Result<Replayed, Halt> {
        self.rebuild_as(applied_state, history, 1)
    }

    /// Rebuilds the instance at the machine's index with at least `stack` times the usual stack, and checks
    /// that the hash is the same.
    pub(super) fn rebuild_as(
        &mut self,
        applied_state: &AppliedState,
        history: &dyn History,
        stack: u32,
    ) -> Result<Replayed, Halt> {
        let replayed = self.rebuild_with(history, applied_state.index, stack)?;
        replayed.check_hash(applied_state)?;
        Ok(replayed)
    }

    /// Rebuilds an instance with `stack` times the usual stack, or with more if an input of the log needs it.
    ///
    /// Such an instance stays in use until the machine is rebuilt from a later snapshot. Until then, it
    /// completes inputs for which the usual stack is too small, without a decision in the log.
    pub(super) fn rebuild_with(
        &mut self,
        history: &dyn History,
        up_to: Index,
        mut stack: u32,
    ) -> Result<Replayed, Halt> {
        self.stand_ins.extend(history.stand_ins()?);
        loop {
            let restored = self.restore(history, BudgetFactors { fuel: REPLAY_BUDGET_FACTOR, stack })?;
            match self.replay(restored, history, up_to, REPLAY_BUDGET_FACTOR) {
                Ok(replayed) => return Ok(replayed),
                Err(ReplayFailure::Halt(halt)) => return Err(halt),
                Err(ReplayFailure::Replaced) => {}
                Err(ReplayFailure::Overflowed) if stack < REPLAY_BUDGET_FACTOR => {
                    stack = REPLAY_BUDGET_FACTOR
                }
                Err(ReplayFailure::Overflowed) => {
                    let why = "an input of its log overflows even the largest stack on this node";
                    return Err(Halt::CannotRestore(why.into()));
                }
            }
        }
    }

    /// Replays the log up to `up_to` in an instance. `None` if only a rebuild can get there: the instance
    /// died or is past that index, or the log no longer reaches back to it.
    pub(super) fn feed(
        &mut self,
        at: Replayed,
        history: &dyn History,
        up_to: Index,
    ) -> Result<Option<Replayed>, Halt> {
        if at.applied_state.index > up_to {
            return Ok(None);
        }
        match self.replay(at, history, up_to, 1) {
            Err(ReplayFailure::Halt(lacks @ Halt::Lacks(_))) => Err(lacks),
            replayed => Ok(replayed.ok()),
        }
    }

    /// Gives each input `fuel` times the usual budget.
    fn replay(
        &mut self,
        mut at: Replayed,
        history: &dyn History,
        up_to: Index,
        fuel: u32,
    ) -> Result<Replayed, ReplayFailure> {
        at.read_to = at.read_to.min(up_to);
        let mut settled = history.settled(at.read_to)?;
        at.instance.scale_budget(fuel);
        while at.read_to < up_to {
            let (batches, end) = history.page(at.read_to, up_to)?;
            for (index, batch) in batches {
                self.stand_ins.note(index, &batch);
                if batch.replacement().is_some() && index > at.last_stand_in {
                    return Err(ReplayFailure::Replaced);
                }
                let failed = settled.remove(&index).unwrap_or_default();
                at = self.advance(at, index, &batch, &failed, fuel).map_err(|why| unexpected(index, why))?;
                if failed.is_empty() {
                    at.recent.note(&batch);
                }
            }
            at.read_to = end;
        }
        at.instance.scale_budget(1);
        Ok(at)
    }

    /// Applies one batch.
    pub(super) fn advance(
        &mut self,
        mut at: Replayed,
        index: Index,
        batch: &Batch,
        failed: &FailedInputs,
        fuel: u32,
    ) -> Result<Replayed, BatchFailure> {
        let view = Arc::new(at.rows);
        let budget = BudgetFactors { fuel, stack: at.stack };
        let standing = InstanceAt { instance: at.instance, applied_state: &at.applied_state, budget };
        let (applied, instance) = self.step(standing, index, batch, view.clone(), failed)?;
        at.instance = instance;
        at.rows = alone(view)?;
        at.applied_state = applied.head;
        at.may_have_image |= batch.version >= ClusterVersion::IMAGES.0;
        keep_host_rows(&mut at.rows, applied);
        Ok(at)
    }

    /// Restores the last snapshot in an instance with this budget. A slower node must be able to restore what
    /// another one restored in time.
    fn restore(&mut self, history: &dyn History, budget: BudgetFactors) -> Result<Replayed, Halt> {
        loop {
            let Some(saved) = history.saved()? else {
                let state = AppliedState::default();
                return Ok(self.begin(Box::new(Nobody), state, MemoryView::default(), budget));
            };
            if self.has_usable_image(&saved) {
                return self.load_image(saved, budget);
            }
            let index = saved.head.index;
            // A corrected module has had its own trial, in which an operator may have accepted a shorter
            // save.
            let is_unproved = self.stand_ins.last() <= index && history.is_unproved(index);
            let (restored, reading) = self.restore_from(saved, budget)?;
            let has_read_all = reading.unread_bytes == 0;
            if has_read_all && !is_unproved || self.checked_snapshot == Some(index) {
                return Ok(restored);
            }
            let loss = match self.save_again(restored, reading) {
                Ok((round_trip, _)) if is_unproved => round_trip.loss(),
                Ok((round_trip, _)) => round_trip.dropped_end(),
                // A faulty `save` is no sign of a loss.
                Err(Halt::CannotRestore(_)) if has_read_all => None,
                Err(halt) => return Err(halt),
            };
            if let Some(loss) = loss {
                return Err(Halt::CannotRestore(loss));
            }
            self.checked_snapshot = Some(index);
        }
    }

    /// Whether a snapshot has the memory of the module that would restore it.
    pub(super) fn has_usable_image(&self, saved: &Saved) -> bool {
        saved
            .head
            .module
            .is_some_and(|module| saved.image.is_of(self.stand_ins.resolve(module, saved.head.index)))
    }

    pub(super) fn load_image(&mut self, saved: Saved, budget: BudgetFactors) -> Result<Replayed, Halt> {
        let Saved { head, rows, mut state, image } = saved;
        // The checksum of the whole snapshot is at its end.
        let rest = std::io::copy(&mut state, &mut std::io::sink());
        rest.map_err(|e| Fault::new(format!("cannot read a snapshot: {e}")))?;

        let mut instance = self.instance_of(&head, budget)?;
        let lacks_images = || Halt::Unfit("its snapshot has an image, which its instance cannot take".into());
        image.load(instance.memory().ok_or_else(lacks_images)?)?;
        Ok(Replayed { may_have_image: true, ..self.begin(instance, head, rows, budget) })
    }

    /// A fresh instance for a snapshot with this applied state.
    pub(super) fn instance_of(
        &mut self,
        applied_state: &AppliedState,
        budget: BudgetFactors,
    ) -> Result<Box<dyn Instance>, Halt> {
        match applied_state.module {
            Some(module) => self.made(module, applied_state.index, budget),
            None => Ok(Box::new(Nobody)),
        }
    }

    /// Wraps an instance whose state is `applied_state`.
    pub(super) fn begin(
        &self,
        instance: Box<dyn Instance>,
        applied_state: AppliedState,
        rows: MemoryView,
        budget: BudgetFactors,
    ) -> Replayed {
        Replayed {
            instance,
            applied_state,
            rows,
            stack: budget.stack,
            read_to: applied_state.index,
            last_stand_in: self.stand_ins.last(),
            recent: RecentCommands::default(),
            may_have_image: false,
        }
    }
}

/// Explains the failure of a batch that had succeeded when it was first applied.
fn unexpected(index: Index, failure: BatchFailure) -> ReplayFailure {
    match failure {
        BatchFailure::Halt(halt) => halt.into(),
        BatchFailure::Overran { overrun: Overrun { code: HostCode::Trapped, .. }, .. } => {
            ReplayFailure::Overflowed
        }
        BatchFailure::Died { offset, why, .. }
        | BatchFailure::Overran { offset, overrun: Overrun { why, .. } } => {
            let problem = "which succeeded when it was first applied, failed in a replay";
            Halt::CannotRestore(format!("input {offset} of batch {index}, {problem}: {why}")).into()
        }
    }
}
