//! Rehearses an upgrade: migrates a copy of a machine, and compares what two modules do with the same
//! batches.
//!
//! Promises: a report has a bounded size, and is a function of the state, the modules and the batches. The
//! migration does not shift the ids and revisions that later batches refer to. Must never read a clock.
//!
//! # Layout
//! - `migration`: upgrades a shadow, and runs the timers that the upgrade sets
//! - `inputs`: compares the records of a batch; `values`: compares two values, field by field
//! - `report`: the findings, as `machine rehearse --json` prints them

mod inputs;
mod migration;
pub(crate) mod report;
mod values;

use std::sync::Arc;

use bytes::Bytes;

use self::report::{MigrationReport, RehearsalReport};
use super::shadow::Shadow;
use crate::error::Error;
use crate::id::{ClusterVersion, Digest, Index};
use crate::machine::batch::{Act, AppliedState, Batch};
use crate::machine::guest::{Components, World};
use crate::machine::versions::History;
use crate::machine::view::View;

/// The upgrade to rehearse.
pub(crate) struct Candidate {
    pub world: World,
    pub components: Box<dyn Fn() -> Box<dyn Components> + Send>,
    pub module: Digest,
    pub argument: Bytes,
    /// The user that would upgrade; empty if there is none.
    pub user: String,
    /// Whether commands are calls of named functions.
    pub is_typed: bool,
}

/// A machine's state at one index.
#[derive(Clone)]
pub(crate) struct StateAt {
    pub applied: AppliedState,
    pub view: Arc<dyn View>,
    /// The state that a resident guest has saved.
    pub saved: Option<Bytes>,
}

/// Two copies of a machine, of which one was upgraded.
pub(crate) struct ModuleComparison {
    present: Shadow,
    upgraded: Shadow,
    is_typed: bool,
}

impl Candidate {
    fn shadow(&self, state: StateAt) -> Shadow {
        Shadow::new(self.world, (self.components)(), state.applied, state.view, state.saved)
    }

    /// Applies the first `count` batches to `state`, and more until no rollback is under way. Returns the
    /// state there and the other batches.
    pub(crate) fn advance(
        &self,
        state: StateAt,
        mut batches: Vec<(Index, Batch)>,
        count: usize,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(StateAt, Vec<(Index, Batch)>), Error> {
        let (mut shadow, mut applied) = (self.shadow(state), 0);
        for (index, batch) in &batches {
            if applied >= count && !shadow.applied().is_rolling_back {
                break;
            }
            if is_stopped() {
                return Err(Error::Unavailable("the rehearsal was stopped before it began".into()));
            }
            shadow.apply(*index, batch)?;
            applied += 1;
        }
        let state = StateAt { saved: shadow.save()?, applied: *shadow.applied(), view: shadow.view() };
        Ok((state, batches.split_off(applied)))
    }

    /// Upgrades a copy of `state` at `time_ms`. There is no comparison if the upgrade fails.
    pub(crate) fn upgrade(
        &self,
        state: StateAt,
        time_ms: u64,
    ) -> Result<(MigrationReport, Option<ModuleComparison>), Error> {
        let (report, upgraded) = migration::run(self, &state, time_ms)?;
        let compare =
            |upgraded| ModuleComparison { present: self.shadow(state), upgraded, is_typed: self.is_typed };
        Ok((report, upgraded.map(compare)))
    }
}

impl ModuleComparison {
    /// Applies a batch to both copies, and adds the differences to the report. The batch must not
    /// [replace the machine](replaces_machine).
    pub(crate) fn apply(
        &mut self,
        index: Index,
        batch: &Batch,
        report: &mut RehearsalReport,
    ) -> Result<(), Error> {
        // This change of the module has failed.
        if batch.upgrade().is_some() {
            return Ok(());
        }
        let before = inputs::Run { batch: self.present.apply(index, batch)?, view: self.present.view() };
        let after = inputs::Run { batch: self.upgraded.apply(index, batch)?, view: self.upgraded.view() };
        Ok(inputs::compare(&before, &after, self.is_typed, report)?)
    }

    /// The approximate memory of the writes of both copies.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.present.kept_bytes() + self.upgraded.kept_bytes()
    }
}

/// Whether a batch has created the machine, changed its module, or forked its history. `history` is from a
/// later state.
pub(crate) fn replaces_machine(index: Index, batch: &Batch, history: &History) -> bool {
    let is_recorded = || history.changes.iter().any(|change| change.index == index.0);
    match batch.upgrade() {
        Some(_) => batch.version < ClusterVersion::ROLLBACKS.0 || is_recorded(),
        None => batch.operations.iter().any(|op| op.creation().is_some() || op.act == Some(Act::Fork(()))),
    }
}
