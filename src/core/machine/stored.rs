//! Applies the batches of a stored machine, each in the component that it needs.

use std::sync::Arc;

use super::apply::{self, Applied, BatchError};
use super::batch::{AppliedState, Batch};
use super::guest::{Components, Guest, Nobody};
use super::plan::{BatchPlan, Plans};
use super::resident::Halt;
use super::verdicts::RETRY_BUDGET_FACTOR;
use super::versions::{UndoIndex, UndoMemory};
use super::view::View;
use crate::id::{Digest, Index};

/// Applies a stored machine's batches.
pub struct Stored {
    components: Box<dyn Components>,
    /// The component that the last batch ran in.
    present: Option<(Digest, Box<dyn Guest>)>,
    /// What is known of batches that are not applied yet.
    plans: Plans,
    undo_index: UndoIndex,
}

impl Stored {
    /// A machine whose component is loaded when first needed.
    pub fn new(components: Box<dyn Components>) -> Stored {
        Stored { components, present: None, plans: Plans::default(), undo_index: UndoIndex::default() }
    }

    /// Lets the index of its undo rows take the memory of a node.
    pub fn with_undo_memory(self, memory: Arc<UndoMemory>) -> Stored {
        Stored { undo_index: UndoIndex::new(memory), ..self }
    }

    /// Applies the batch at `index`.
    pub fn apply(
        &mut self,
        applied_state: &AppliedState,
        index: Index,
        batch: &Batch,
        view: Arc<dyn View>,
    ) -> Result<Applied, Halt> {
        if !batch.has_agreed_endings() {
            return self.apply_alone(applied_state, index, batch, view);
        }
        let plan = self.plans.of(index);
        let mut nobody = Nobody;
        let parts = match batch.component(applied_state) {
            Some(module) => self.component(module)?,
            None => (&mut nobody as &mut dyn Guest, &mut self.undo_index),
        };
        let result = apply::run_stored(applied_state, index, (batch, true), view, parts, &plan);
        self.accept(index, result)
    }

    /// Runs a batch that may never be committed, and records nothing of it. Returns `None` if its component
    /// is not loaded, or if it follows the rules of an older cluster version.
    pub fn speculate(
        &mut self,
        applied_state: &AppliedState,
        index: Index,
        batch: &Batch,
        view: Arc<dyn View>,
    ) -> Option<Result<Applied, BatchError>> {
        let (module, guest) = self.present.as_mut()?;
        (batch.has_agreed_endings() && batch.component(applied_state) == Some(*module)).then(|| {
            let parts = (guest.as_mut() as &mut dyn Guest, &mut self.undo_index);
            apply::run_stored(applied_state, index, (batch, true), view, parts, &self.plans.of(index))
        })
    }

    /// Takes the result of a run as that of the committed batch at `index`.
    pub fn accept(&mut self, index: Index, result: Result<Applied, BatchError>) -> Result<Applied, Halt> {
        result.map_err(|error| match error {
            BatchError::Fault(fault) => Halt::Fault(fault),
            BatchError::Overran { offset, overrun } => {
                self.plans.overran(index, offset, overrun);
                Halt::NeedsVerdict { offset }
            }
            BatchError::Died { .. } => unreachable!("a stored machine has no resident instance"),
        })
    }

    /// Applies the batch at `index`, and decides without the log that an input ran out of fuel or stack.
    pub fn apply_alone(
        &mut self,
        applied_state: &AppliedState,
        index: Index,
        batch: &Batch,
        view: Arc<dyn View>,
    ) -> Result<Applied, Halt> {
        let guest: &mut dyn Guest = match batch.component(applied_state) {
            Some(module) => self.component(module)?.0,
            None => &mut Nobody,
        };
        Ok(apply::stored(applied_state, index, batch, view, guest)?)
    }

    /// Like [`apply_alone`](Self::apply_alone), but first retries with a larger budget, as a leader does.
    pub fn apply_retrying(
        &mut self,
        applied_state: &AppliedState,
        index: Index,
        batch: &Batch,
        view: Arc<dyn View>,
    ) -> Result<Applied, Halt> {
        match (self.apply(applied_state, index, batch, view.clone()), batch.component(applied_state)) {
            (Err(Halt::NeedsVerdict { .. }), Some(module)) => {
                self.plans.clear();
                let plan = BatchPlan { budget_factor: RETRY_BUDGET_FACTOR, ..BatchPlan::default() };
                let result = apply::run_stored(
                    applied_state,
                    index,
                    (batch, false),
                    view,
                    self.component(module)?,
                    &plan,
                );
                self.accept(index, result)
            }
            (result, _) => result,
        }
    }

    /// The plans of the batches that are not applied yet.
    pub fn plans(&mut self) -> &mut Plans {
        &mut self.plans
    }

    /// Gets the next batch's instance ready. It is used if that batch runs in the same component.
    pub fn prepare(&mut self) {
        if let Some((_, guest)) = &mut self.present {
            guest.prepare();
        }
    }

    /// Rewinds or drops the last batch's instance, without creating another one.
    pub fn release(&mut self) {
        if let Some((_, guest)) = &mut self.present {
            guest.release();
        }
    }

    /// Drops the component with its instances. The next batch loads it again.
    pub fn unload(&mut self) {
        self.present = None;
    }

    /// Frees the index of its undo rows. The next batches build it again.
    pub fn forget_undo_index(&mut self) {
        self.undo_index.clear();
    }

    /// The component, which is loaded if necessary, and the index of undo rows.
    fn component(&mut self, module: Digest) -> Result<(&mut dyn Guest, &mut UndoIndex), Halt> {
        if self.present.as_ref().is_none_or(|(present, _)| *present != module) {
            self.present = Some((module, self.components.component(module)?));
        }
        let (_, guest) = self.present.as_mut().expect("the component was just loaded");
        Ok((guest.as_mut(), &mut self.undo_index))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::id::ClusterVersion;
    use crate::machine::batch::Operation;
    use crate::machine::outcome::{HostCode, Outcome};
    use crate::machine::scripted_guest::ScriptedGuest;
    use crate::machine::view::MemoryView;

    const INDEX: Index = Index(2);

    /// A machine whose inputs have a budget of 100.
    fn machine() -> (Stored, AppliedState) {
        let mut stored = Stored::new(Box::new(ScriptedGuest::default()));
        let create = Operation::create(Digest([1; 32]), Bytes::new());
        let batch = Batch { time_ms: 1, operations: vec![create], ..Batch::default() };
        let created =
            stored.apply(&AppliedState::default(), Index(1), &batch, Arc::new(MemoryView::default()));
        (stored, created.expect("it is created").head)
    }

    /// Applies these inputs, and returns the outcomes; otherwise the offset of the input that needs a
    /// decision.
    fn apply(
        machine: &mut (Stored, AppliedState),
        version: ClusterVersion,
        inputs: &[&str],
    ) -> Result<String, u32> {
        let mut batch = Batch::of_commands(2, inputs.iter().map(|input| Bytes::from(input.to_string())));
        batch.version = version.0;
        let (stored, applied_state) = machine;
        match stored.apply(applied_state, INDEX, &batch, Arc::new(MemoryView::default())) {
            Ok(applied) => {
                let word = |outcome: &Outcome| match outcome {
                    Outcome::Ok(answer) => String::from_utf8_lossy(answer).into_owned(),
                    other => format!("{other:?}"),
                };
                let words: Vec<String> = applied.outcomes.iter().map(|at| word(&at.outcome)).collect();
                Ok(words.join(" "))
            }
            Err(Halt::NeedsVerdict { offset }) => Err(offset),
            Err(halt) => panic!("{halt:?}"),
        }
    }

    #[test]
    fn an_input_that_runs_out_waits_for_a_decision_and_not_in_the_first_cluster_version() {
        let inputs = ["answer a", "burn 150", "answer b"];
        let mut machine = machine();
        let alone = apply(&mut machine, ClusterVersion::FIRST, &inputs);
        assert_eq!(alone.unwrap(), "a Host(Exhausted) b");
        assert_eq!(apply(&mut machine, ClusterVersion::AGREED_ENDINGS, &inputs), Err(1));
        machine.0.plans().retry(INDEX, 2, false);
        assert_eq!(apply(&mut machine, ClusterVersion::AGREED_ENDINGS, &inputs).unwrap(), "a  b");
        machine.0.plans().fail(INDEX, 1, HostCode::Trapped);
        let failed = apply(&mut machine, ClusterVersion::AGREED_ENDINGS, &inputs);
        assert_eq!(failed.unwrap(), "a Host(Trapped) b");
    }

    /// An input must not fail for what others of its batch left in the instance.
    #[test]
    fn with_a_larger_budget_a_batch_is_also_tried_input_by_input() {
        let inputs = ["calls", "calls", "loop"];
        let mut machine = machine();
        machine.0.plans().retry(INDEX, 2, false);
        assert_eq!(apply(&mut machine, ClusterVersion::AGREED_ENDINGS, &inputs), Err(2));
        machine.0.plans().fail(INDEX, 2, HostCode::Exhausted);
        let failed = apply(&mut machine, ClusterVersion::AGREED_ENDINGS, &inputs);
        assert_eq!(failed.unwrap(), "1 1 Host(Exhausted)", "each has a fresh instance");
    }
}
