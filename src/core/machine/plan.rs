//! Batch plans: which inputs of a batch the log has declared failed, and with how much fuel and stack the
//! others run.
//!
//! Engines differ in the fuel and the stack that an input takes, so a replica never decides alone that an
//! input ran out of either. [`verdicts`](super::verdicts) reads the decisions in the log, and stores them
//! here until the batch is applied.

use std::collections::BTreeMap;

use super::apply::{Applied, Note};
use super::outcome::HostCode;
use crate::id::Index;
use crate::machine::failed_inputs::FailedInputs;

/// How the inputs of one batch run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchPlan {
    /// Inputs that are skipped, with their outcomes.
    pub failed: FailedInputs,
    /// Each of the others has this many times the usual fuel and stack.
    pub budget_factor: u32,
    /// Whether each input of a stored machine runs in a fresh instance from the start.
    pub one_by_one: bool,
}

impl Default for BatchPlan {
    fn default() -> BatchPlan {
        BatchPlan { failed: FailedInputs::new(), budget_factor: 1, one_by_one: false }
    }
}

/// An input that ran out of fuel or stack on this replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overrun {
    /// Its outcome, if the log declares it failed.
    pub code: HostCode,
    /// The reason, for this node's log.
    pub why: String,
}

/// The plans of the batches that are not applied yet.
#[derive(Debug, Default)]
pub struct Plans {
    by_index: BTreeMap<Index, BatchPlan>,
    overruns: BTreeMap<(Index, u32), Overrun>,
}

impl Plans {
    /// The plan of the batch at `index`.
    pub fn of(&self, index: Index) -> BatchPlan {
        self.by_index.get(&index).cloned().unwrap_or_default()
    }

    /// Marks an input as failed. The others have their usual budget again: one that needs more is ambiguous,
    /// too.
    pub fn fail(&mut self, index: Index, offset: u32, code: HostCode) {
        let plan = self.by_index.entry(index).or_default();
        plan.failed.insert(offset, code);
        plan.budget_factor = 1;
    }

    /// Has the batch run with another budget. `one_by_one` adds to what is known of it.
    pub fn retry(&mut self, index: Index, budget_factor: u32, one_by_one: bool) {
        let plan = self.by_index.entry(index).or_default();
        plan.budget_factor = budget_factor;
        plan.one_by_one |= one_by_one;
    }

    /// Records that an input ran out of fuel or stack.
    pub fn overran(&mut self, index: Index, offset: u32, overrun: Overrun) {
        self.overruns.insert((index, offset), overrun);
    }

    /// The outcome of an input that ran out of fuel or stack, if the log declares it failed.
    pub fn code_of(&self, index: Index, offset: u32) -> HostCode {
        self.overruns.get(&(index, offset)).map_or(HostCode::Exhausted, |overrun| overrun.code)
    }

    /// Forgets the plans up to the batch that was applied, and adds what this replica knows of the reasons
    /// why its inputs failed.
    pub fn applied(&mut self, index: Index, applied: &mut Applied) {
        if self.by_index.is_empty() && self.overruns.is_empty() {
            return;
        }
        let failed = self.of(index).failed;
        for (&(at, offset), overrun) in &self.overruns {
            if at == index && failed.contains_key(&offset) {
                applied.notes.push(Note::Ended(offset, overrun.why.clone()));
            }
        }
        applied.notes.sort_by_key(|note| match note {
            Note::Line(offset, _) | Note::Ended(offset, _) | Note::Unattended(offset, ..) => *offset,
        });
        self.by_index = self.by_index.split_off(&index.next());
        self.overruns = self.overruns.split_off(&(index.next(), 0));
    }

    /// Forgets all plans, because a snapshot replaced the machine's state.
    pub fn clear(&mut self) {
        *self = Plans::default();
    }
}
