//! The thread of one rehearsal: migrates the present state and tries queries and waiting inputs on it, then
//! compares the recent batches and the new ones.
//!
//! The copies of a machine pin a view of the database, and keep their writes in memory. To bound both, a
//! rehearsal that follows the log regularly starts again from the present state.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::RehearsalState;
use crate::error::Error;
use crate::id::{GroupId, Index};
use crate::machine::batch::Batch;
use crate::machine::guest::World;
use crate::machine::resident::History as _;
use crate::machine::versions::{History, rolling_back};
use crate::node::replica::context::NodeContext;
use crate::node::replica::handover::StandingIn;
use crate::node::replica::machine::Machine;
use crate::node::replica::recent::{EmptyEnds, Past};
use crate::node::replica::registry::Registry;
use crate::node::replica::replay_source::ReplaySource;
use crate::node::rpc::{HandoverAnswer, HandoverQuery, HandoverWay};
use crate::trial::shadow::rehearsal::edits::{client_commands, has_edits, may_have_inputs};
use crate::trial::shadow::rehearsal::report::{MigrationReport, RehearsalReport, RehearsalStage};
use crate::trial::shadow::rehearsal::{Candidate, ModuleComparison, StateAt, replaces_machine};

/// The memory for the writes of both copies.
const KEPT_BYTES_MAX: usize = 128 << 20;
/// How long the copies of a stored machine are used while the log is followed.
const VIEW_AGE_MS_MAX: u64 = 60_000;
/// The longest time for which the recent batches are compared.
const RECENT_MS_MAX: u64 = 300_000;
/// The most states from which the recent batches are compared. Each costs a migration.
const STARTS_MAX: usize = 4;
/// The age and the lag of copies may grow by this multiple of the time that their migration took.
const MIGRATION_FACTOR: u64 = 3;
/// The longest time for which queries and waiting inputs are tried.
const UNLOGGED_MS_MAX: u64 = 120_000;
/// A rehearsal that is this far behind the log skips to the present.
const LAG_MS_MAX: u64 = 10_000;
/// The bytes of the log that are read at once.
const READ_BYTES: usize = 256 << 10;
/// The pause when the log has nothing new.
const IDLE_PAUSE: Duration = Duration::from_millis(50);
/// The least time between two reports of the same stage.
const REPORT_INTERVAL_MS: u64 = 250;

/// One rehearsal.
pub(super) struct RehearsalJob {
    pub context: Arc<NodeContext>,
    pub registry: Arc<Registry>,
    pub group: GroupId,
    pub state: Arc<RehearsalState>,
    pub candidate: Candidate,
    pub follow: bool,
    pub report: RehearsalReport,
}

/// A comparison with its position in the log.
struct Copies {
    comparison: ModuleComparison,
    index: Index,
    /// When they were made, and when a report was last published, on the node's monotonic clock.
    began_ms: u64,
    reported_ms: u64,
    /// The time that is added to the limits of their age and their lag.
    grace_ms: u64,
}

impl RehearsalJob {
    /// Blocks until the rehearsal is done or stopped.
    pub(super) fn run(mut self) -> Result<(), Error> {
        if let Some(copies) = self.migrate_and_compare()?.filter(|_| self.follow && !self.is_stopped()) {
            self.enter(RehearsalStage::Following);
            self.follow_log(copies)?;
        } else if self.is_stopped() {
            self.report.interruption.get_or_insert("it was stopped before the last recent command".into());
        }
        self.enter(RehearsalStage::Done);
        Ok(())
    }

    /// Migrates the present state, and compares the recent batches. Returns the copies unless the rehearsal
    /// cannot go on.
    fn migrate_and_compare(&mut self) -> Result<Option<Copies>, Error> {
        let handover = self.try_handover()?;
        if let Some(refusal) = handover.refusal {
            let index = self.machine()?.serving()?.replica.read_state().applied.index.0;
            let failure = Some(refusal);
            self.report.migration = Some(MigrationReport { index, failure, ..MigrationReport::default() });
            return Ok(None);
        }
        let present = self.present_state()?;
        let change = &self.candidate.change;
        self.report.data_losses = change.search(&*present.view, &|| self.is_stopped())?;
        self.report.data_losses.extend(change.index_obstacle().map(str::to_owned));
        self.report.data_losses.extend(handover.loss);
        let time_ms = self.context.cluster_clock.wall_ms();
        let (migration, comparison) = self.upgrade(present, time_ms)?;
        self.report.migration = Some(migration);
        let Some(mut comparison) = comparison else { return Ok(None) };
        self.enter(RehearsalStage::Recent);
        self.check_invariants(&mut comparison, false)?;
        let (mut report, end_ms) = (self.report.clone(), self.now_ms() + UNLOGGED_MS_MAX);
        let is_over = || self.is_stopped() || self.now_ms() > end_ms;
        comparison.try_unlogged(&self.candidate, time_ms, &is_over, &mut report)?;
        self.report = report;

        match self.compare_recent()? {
            None if self.follow && self.report.interruption.is_none() && !self.is_stopped() => {
                self.copy(self.present_state()?)
            }
            None => Ok(None),
            Some(mut copies) => self.check_invariants(&mut copies.comparison, true).map(|()| Some(copies)),
        }
    }

    /// Tests whether the new module gets the whole state of a resident machine. Where the upgrade would let
    /// it stand in for the present module, the copies do so too.
    fn try_handover(&mut self) -> Result<HandoverAnswer, Error> {
        let machine = self.machine()?;
        let open = machine.serving()?;
        let query = HandoverQuery::new(self.candidate.module, HandoverWay::StandInFirst);
        let query = HandoverQuery { argument: Some(self.candidate.argument.clone()), ..query };
        let mut answer = open.try_handover(&self.context, &query)?;
        let noted = ReplaySource::of(&self.context, self.group).stand_ins()?.into_values();
        let replacements = Vec::from_iter(noted.chain(answer.replacement.take()));
        if !replacements.is_empty() {
            let components = StandingIn { components: open.components.clone(), replacements };
            self.candidate.components = Box::new(move || Box::new(components.clone()));
        }
        Ok(answer)
    }

    fn check_invariants(
        &mut self,
        comparison: &mut ModuleComparison,
        is_after_commands: bool,
    ) -> Result<(), Error> {
        let time_ms = self.context.cluster_clock.wall_ms();
        let results = comparison
            .check_invariants(&self.candidate, is_after_commands, time_ms, &|| self.is_stopped())?;
        self.report.invariants.extend(results);
        Ok(())
    }

    /// Compares the batches since the last change of the module. Where the tables were being changed, it
    /// starts again from a later state. Returns the copies if they are fit for further batches.
    fn compare_recent(&mut self) -> Result<Option<Copies>, Error> {
        let ((mut state, mut batches), history) = (self.past()?, self.history()?);
        let replaced = batches.iter().rposition(|(index, batch)| replaces_machine(*index, batch, &history));
        let mut count = replaced.map_or(0, |position| position + 1);
        let commands =
            |batches: &[(Index, Batch)]| batches.iter().map(|own| client_commands(&own.1)).sum::<u64>();
        let mut outdated = commands(&batches[count..]);
        for _ in 0..if self.has_migration_failed() { 1 } else { STARTS_MAX } {
            let Some(idle) = batches[count..].iter().position(|own| may_have_inputs(&own.1)) else { break };
            (state, batches) = self.candidate.advance(state, batches, count + idle, &|| self.is_stopped())?;
            if batches.is_empty() || self.is_replaced(&state) {
                break;
            }
            let after_edits = batches.iter().rposition(|own| has_edits(&own.1)).map(|position| position + 1);
            let Some(mut copies) = self.copy_if_sound(state.clone())? else {
                if self.is_stopped() {
                    break;
                }
                count = after_edits.unwrap_or(batches.len().div_ceil(2));
                continue;
            };
            let Some(spoiling) = self.compare_until_spoiled(&mut copies, &batches)? else {
                self.report.outdated_commands = outdated - commands(&batches);
                return Ok(Some(copies));
            };
            outdated -= commands(&batches[..spoiling]);
            count = after_edits.unwrap_or(0).max(spoiling + 1);
        }
        self.report.outdated_commands = outdated;
        Ok(None)
    }

    /// Returns the position of the batch that has spoiled the copies, if one has.
    fn compare_until_spoiled(
        &mut self,
        copies: &mut Copies,
        batches: &[(Index, Batch)],
    ) -> Result<Option<usize>, Error> {
        for (position, (index, batch)) in batches.iter().enumerate() {
            let is_late = self.now_ms() - copies.began_ms > RECENT_MS_MAX;
            if is_late || copies.comparison.kept_bytes() > KEPT_BYTES_MAX || self.is_stopped() {
                break;
            }
            if !self.compare(copies, *index, batch)? {
                return Ok(Some(position));
            }
        }
        if !self.follow {
            self.report.skipped_entries = batches.last().map_or(0, |(last, _)| last.0 - copies.index.0);
        }
        Ok(None)
    }

    /// Compares new batches until the rehearsal is stopped or cannot go on.
    fn follow_log(&mut self, mut copies: Copies) -> Result<(), Error> {
        // The state from which to start again, as soon as the copies have reached it.
        let mut next: Option<StateAt> = None;
        while !self.is_stopped() {
            let machine = self.machine()?;
            let open = machine.serving()?;
            let (batches, end, is_lost) = match open.batches_after(&self.context, copies.index, READ_BYTES) {
                Ok((batches, end)) => (batches, end, false),
                Err(Error::NotFound(_)) => (Vec::new(), copies.index, true),
                Err(why) => return Err(why),
            };
            let (now_ms, history) = (open.replica.read_state().applied.time.0, self.history()?);
            drop(machine);
            let is_full = |copies: &Copies| copies.comparison.kept_bytes() > KEPT_BYTES_MAX;
            let lag_ms_max = LAG_MS_MAX + copies.grace_ms;
            let is_late = batches.last().is_some_and(|(_, batch)| batch.time_ms + lag_ms_max < now_ms);
            let mut is_behind = is_lost || is_late || is_full(&copies);
            let until = next.as_ref().map_or(end, |next| next.applied.index.min(end));
            for (index, batch) in batches.iter().filter(|(index, _)| *index <= until) {
                if is_behind {
                    break;
                }
                if replaces_machine(*index, batch, &history) {
                    self.report.interruption = Some(format!("the machine was replaced at index {index}"));
                    return Ok(());
                }
                if self.is_stopped() {
                    return Ok(());
                }
                is_behind = !self.compare(&mut copies, *index, batch)?;
            }
            if is_behind {
                let present = self.present_state()?;
                self.report.skipped_entries += present.applied.index.0.saturating_sub(copies.index.0);
                (copies.index, next) = (present.applied.index, Some(present));
            } else {
                copies.index = copies.index.max(until);
            }
            if let Some(state) = next.take_if(|next| next.applied.index <= copies.index) {
                drop(copies);
                let Some(fresh) = self.copy(state)? else { return Ok(()) };
                copies = fresh;
            } else if next.is_none() && self.is_worn(&copies) {
                next = Some(self.present_state()?);
            } else if batches.is_empty() {
                std::thread::sleep(IDLE_PAUSE);
            }
            self.publish_if_due(&mut copies);
        }
        Ok(())
    }

    /// Whether the copies should be replaced soon. Those of a resident machine pin no view.
    fn is_worn(&self, copies: &Copies) -> bool {
        let is_old = self.now_ms() - copies.began_ms > VIEW_AGE_MS_MAX + copies.grace_ms;
        is_old && self.candidate.world == World::Stored || copies.comparison.kept_bytes() > KEPT_BYTES_MAX / 2
    }

    /// Makes two copies of a state, and upgrades one. If that is not possible, the report says why.
    fn copy(&mut self, state: StateAt) -> Result<Option<Copies>, Error> {
        let index = state.applied.index;
        if self.is_replaced(&state) {
            return Ok(None);
        }
        let (migration, copies) = self.upgraded_copies(state)?;
        if let Some(why) = migration.failure.filter(|_| copies.is_none()) {
            self.report.interruption =
                Some(format!("the upgrade fails for the state at index {index}: {why}"));
        }
        Ok(copies)
    }

    /// The same for an earlier state, unless it has faults that were mended since.
    fn copy_if_sound(&self, state: StateAt) -> Result<Option<Copies>, Error> {
        let losses = self.candidate.change.search(&*state.view, &|| self.is_stopped())?;
        if losses.len() > self.report.data_losses.len() {
            return Ok(None);
        }
        let (migration, copies) = self.upgraded_copies(state)?;
        Ok(copies.filter(|_| !migration.has_failed() || self.has_migration_failed()))
    }

    fn has_migration_failed(&self) -> bool {
        self.report.migration.as_ref().is_some_and(MigrationReport::has_failed)
    }

    /// Whether a state is of another module than the present one. The report then says so.
    fn is_replaced(&mut self, state: &StateAt) -> bool {
        let (index, module) = (state.applied.index, state.applied.module);
        let is_replaced = module.is_none_or(|module| module.to_string() != self.report.present_module);
        if is_replaced {
            self.report.interruption = Some(format!("the machine was replaced at or before index {index}"));
        }
        is_replaced
    }

    fn upgraded_copies(&self, state: StateAt) -> Result<(MigrationReport, Option<Copies>), Error> {
        let (index, time_ms, start_ms) = (state.applied.index, state.applied.time.0, self.now_ms());
        let (migration, comparison) = self.upgrade(state, time_ms)?;
        let (began_ms, grace_ms) = (self.now_ms(), (self.now_ms() - start_ms) * MIGRATION_FACTOR);
        Ok((
            migration,
            comparison.map(|comparison| Copies { comparison, index, began_ms, reported_ms: 0, grace_ms }),
        ))
    }

    /// Upgrades a copy of a state, and publishes the progress meanwhile.
    fn upgrade(
        &self,
        state: StateAt,
        time_ms: u64,
    ) -> Result<(MigrationReport, Option<ModuleComparison>), Error> {
        let reported_ms = Cell::new(self.now_ms());
        self.candidate.upgrade(state, time_ms, &|progress| {
            if self.now_ms() >= reported_ms.get() + REPORT_INTERVAL_MS {
                reported_ms.set(self.now_ms());
                self.state.publish(&RehearsalReport { progress: Some(progress), ..self.report.clone() });
            }
            if self.is_stopped() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
    }

    /// Returns false if the batch has spoiled the copies.
    fn compare(&mut self, copies: &mut Copies, index: Index, batch: &Batch) -> Result<bool, Error> {
        let is_compared = copies.comparison.apply(index, batch, &mut self.report)?;
        if is_compared {
            copies.index = index;
        }
        self.publish_if_due(copies);
        Ok(is_compared)
    }

    fn present_state(&self) -> Result<StateAt, Error> {
        let state = match self.candidate.world {
            World::Stored => {
                let read_state = self.machine()?.serving()?.replica.read_state();
                StateAt {
                    applied: read_state.applied,
                    view: EmptyEnds::over(read_state.view.clone()),
                    saved: None,
                }
            }
            World::Resident => {
                let (oldest, batches) = self.past()?;
                self.candidate.advance(oldest, batches, usize::MAX, &|| self.is_stopped())?.0
            }
        };
        if state.applied.is_rolling_back { Err(rolling_back()) } else { Ok(state) }
    }

    /// The oldest state that the replica has, and the batches since.
    fn past(&self) -> Result<(StateAt, Vec<(Index, Batch)>), Error> {
        let Past { applied, view, saved, batches } = self.machine()?.serving()?.past(&self.context, None)?;
        Ok((StateAt { applied, view, saved }, batches))
    }

    fn history(&self) -> Result<History, Error> {
        Ok(History::read(&*self.machine()?.serving()?.replica.read_state().view)?)
    }

    fn machine(&self) -> Result<Arc<Machine>, Error> {
        let found = self.registry.by_group(self.group).filter(|machine| machine.open.is_ok());
        found.ok_or_else(|| {
            let RehearsalReport { machine, node, .. } = &self.report;
            Error::NotFound(format!("the rehearsal has ended: {node} no longer has a replica of {machine:?}"))
        })
    }

    fn enter(&mut self, stage: RehearsalStage) {
        self.report.stage = stage;
        self.state.publish(&self.report);
    }

    fn publish_if_due(&self, copies: &mut Copies) {
        if self.now_ms() >= copies.reported_ms + REPORT_INTERVAL_MS {
            copies.reported_ms = self.now_ms();
            self.state.publish(&self.report);
        }
    }

    fn is_stopped(&self) -> bool {
        self.state.is_stopped.load(Ordering::Relaxed)
    }

    fn now_ms(&self) -> u64 {
        self.context.clock.now().monotonic_ms
    }
}
