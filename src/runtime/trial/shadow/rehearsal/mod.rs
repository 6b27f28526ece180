//! Rehearses an upgrade: migrates a copy of a machine, and compares what two modules do with the same
//! batches.
//!
//! Promises: a report has a bounded size, and is a function of the state, the modules and the batches. The
//! migration does not shift the ids and revisions that later batches refer to. Must never read a clock.
//!
//! # Layout
//! - `migration`: upgrades a shadow, and runs the timers that the upgrade sets; `passes`: their progress
//! - `indexes`: builds the new indexes first; `conversions`: the changes of rows that a version declares
//! - `edits`: the writes of `statehouse table`, which are not compared
//! - `inputs`: compares the records of a batch; `values`: compares two values, field by field
//! - `queries`: compares the answers to queries; `waiting`: tries timers, replies and ends of leases early
//! - `rows`: has the new module read stored rows, and compares rows as it reads them
//! - `invariants`: runs the machine's invariants on both copies
//! - `report`: the findings, as `machine rehearse --json` prints them

mod conversions;
pub mod edits;
mod indexes;
mod inputs;
pub mod invariants;
mod migration;
mod passes;
mod queries;
pub mod report;
mod rows;
mod values;
mod waiting;

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

pub use self::indexes::ReadRowsAt;
pub use self::queries::QuerySample;
use self::report::{MigrationReport, RehearsalReport, RowProgress};
use super::Shadow;
use super::spill::SpillSpace;
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, Digest, Index};
use crate::machine::batch::{Act, AppliedState, Batch, Operation};
use crate::machine::guest::{Components, World};
use crate::machine::outcome::Outcome;
use crate::machine::versions::History;
use crate::machine::view::{Table, View};
use crate::tables::compare::{Schema, SchemaChange};
use crate::tables::{Description, INDEX_NOT_READY_CODE, PROGRESS_KEY};

/// The upgrade to rehearse.
pub struct Candidate {
    pub world: World,
    pub components: Box<dyn Fn() -> Box<dyn Components> + Send>,
    pub module: Digest,
    pub argument: Bytes,
    /// The user that would upgrade; empty if there is none.
    pub user: String,
    /// Whether commands are calls of named functions.
    pub is_typed: bool,
    /// The interfaces and descriptions of both modules.
    pub change: SchemaChange,
    /// Has the new module read rows. `None` if the leader would not build its indexes before the upgrade.
    pub read_rows: Option<Box<ReadRowsAt>>,
    /// Queries that clients have sent.
    pub queries: Vec<QuerySample>,
    pub invariants: invariants::RehearsedInvariants,
    pub spill_space: SpillSpace,
}

/// Receives the progress of a migration after each step, and may stop it.
pub type Observer<'a> = dyn Fn(RowProgress) -> ControlFlow<()> + 'a;

/// A machine's state at one index.
#[derive(Clone)]
pub struct StateAt {
    pub applied: AppliedState,
    pub view: Arc<dyn View>,
    /// The state that a resident guest has saved.
    pub saved: Option<Bytes>,
}

/// Two copies of a machine, of which one was upgraded.
pub struct ModuleComparison {
    present: Shadow,
    upgraded: Shadow,
    is_typed: bool,
    /// The tables of the new module.
    description: Option<Arc<Description>>,
}

impl Candidate {
    fn shadow(&self, state: StateAt) -> Shadow {
        Shadow::new(self.world, (self.components)(), state.applied, state.view, state.saved)
    }

    /// Whether a copy is rolling back, building an index, or converting rows that the new
    /// module cannot read. It would then differ from the upgraded copy for that reason alone.
    fn is_unsettled(&self, shadow: &Shadow) -> Result<bool, Fault> {
        let drops_version = |(name, _): &(String, u64)| {
            let oldest = |schema: &Schema| {
                Some(schema.description.as_ref()?.stored_table(name)?.versions.first()?.version)
            };
            oldest(&self.change.present).is_some_and(|version| Some(version) < oldest(&self.change.next))
        };
        Ok(shadow.applied().is_rolling_back
            || !passes::indexing(&*shadow.view())?.is_empty()
            || passes::converting(&*shadow.view())?.iter().any(drops_version))
    }

    /// Applies the first `count` batches to `state`, and more while it is unsettled. Returns the state there
    /// and the other batches.
    pub fn advance(
        &self,
        state: StateAt,
        mut batches: Vec<(Index, Batch)>,
        count: usize,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(StateAt, Vec<(Index, Batch)>), Error> {
        let (mut shadow, mut applied) = (self.shadow(state), 0);
        for (index, batch) in &batches {
            if applied >= count && !self.is_unsettled(&shadow)? {
                break;
            }
            if is_stopped() {
                return Err(Error::Unavailable("the rehearsal was stopped before it began".into()));
            }
            shadow.apply(*index, batch)?;
            shadow.spill_if_large(&self.spill_space)?;
            applied += 1;
        }
        let state = StateAt { saved: shadow.save()?, applied: *shadow.applied(), view: shadow.view() };
        Ok((state, batches.split_off(applied)))
    }

    /// Upgrades a copy of `state` at `time_ms`. There is no comparison if the upgrade fails or is stopped.
    pub fn upgrade(
        &self,
        state: StateAt,
        time_ms: u64,
        observe: &Observer,
    ) -> Result<(MigrationReport, Option<ModuleComparison>), Error> {
        let (report, upgraded) = migration::run(self, &state, time_ms, observe)?;
        let compare = |upgraded| ModuleComparison {
            present: self.shadow(state),
            upgraded,
            is_typed: self.is_typed,
            description: self.change.next.description.clone(),
        };
        Ok((report, upgraded.map(compare)))
    }
}

impl ModuleComparison {
    /// Applies a batch to both copies, and adds the differences to the report. The batch must not
    /// [replace the machine](replaces_machine).
    ///
    /// Returns false, and reports nothing, if an operator's edit or an unfinished index has made the copies
    /// differ. That spoils them for further batches.
    pub fn apply(
        &mut self,
        index: Index,
        batch: &Batch,
        report: &mut RehearsalReport,
    ) -> Result<bool, Error> {
        // This change of the module has failed.
        if batch.upgrade().is_some() {
            return Ok(true);
        }
        let before = inputs::Run { batch: self.present.apply(index, batch)?, view: self.present.view() };
        // Other entries must get the same ids in the copy that does not run the present module's migration.
        let [early, late] = migration::ids_of_steps(&before.batch.inputs, &self.present, &self.upgraded)?;
        migration::skip_ids(&mut self.upgraded, early)?;
        let done = self.upgraded.apply(index, &edits::unconditional(batch))?;
        migration::skip_ids(&mut self.upgraded, late)?;
        let after = inputs::Run { batch: done, view: self.upgraded.view() };
        let mut are_alike = edits::are_alike(batch, [&before, &after], self.description.as_deref())?;
        for (copy, run) in [(&self.present, &before), (&self.upgraded, &after)] {
            for record in &run.batch.inputs {
                are_alike &= !awaits_index(copy, &record.outcome)?;
            }
        }
        if are_alike {
            inputs::compare(&before, &after, self.is_typed, self.description.as_deref(), report)?;
        }
        Ok(are_alike)
    }

    /// Tries the calls that the log does not have: queries, and the inputs that wait for their time. That
    /// spoils the copies for further batches.
    pub fn try_unlogged(
        self,
        candidate: &Candidate,
        time_ms: u64,
        is_over: &dyn Fn() -> bool,
        report: &mut RehearsalReport,
    ) -> Result<(), Error> {
        let queries = report.queries.insert(queries::compare(&self, candidate, time_ms, is_over)?);
        rows::read_samples(&self, time_ms, is_over, queries)?;
        report.waiting = Some(waiting::compare(self, time_ms, is_over)?);
        Ok(())
    }

    /// The approximate memory of the writes of both copies.
    pub fn kept_bytes(&self) -> usize {
        self.present.kept_bytes() + self.upgraded.kept_bytes()
    }
}

/// Whether a copy has refused a call because an index or a count is not complete.
fn awaits_index(copy: &Shadow, outcome: &Outcome) -> Result<bool, Fault> {
    Ok(matches!(outcome, Outcome::Refused(refusal) if refusal.code == INDEX_NOT_READY_CODE)
        && copy.view().get(Table::Store, PROGRESS_KEY)?.is_some())
}

/// Whether a batch has created the machine, changed its module, or forked its history. `history` is from a
/// later state.
pub fn replaces_machine(index: Index, batch: &Batch, history: &History) -> bool {
    let is_recorded = || history.changes.iter().any(|change| change.index == index.0);
    match batch.upgrade() {
        Some(_) => batch.version < ClusterVersion::ROLLBACKS.0 || is_recorded(),
        None => batch.operations.iter().any(|op| op.creation().is_some() || op.act == Some(Act::Fork(()))),
    }
}

/// The first letters of a command or query, which in most encodings name its function.
pub fn first_word(call: &[u8]) -> &[u8] {
    let mut words = call[..call.len().min(64)].split(|byte| !byte.is_ascii_alphabetic() && *byte != b'-');
    words.find(|word| !word.is_empty()).unwrap_or_default()
}

/// A batch that only a rehearsal applies.
fn batch_of(operation: Operation, time_ms: u64) -> Batch {
    Batch { time_ms, operations: vec![operation], begins_term: false, version: ClusterVersion::NEWEST.0 }
}
