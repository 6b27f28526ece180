//! The thread of one rehearsal: migrates the present state and tries queries and waiting inputs on it, then
//! compares the recent batches and the new ones.
//!
//! The copies of a machine pin a view of the database, and keep their writes in memory. To bound both, a
//! rehearsal that follows the log regularly starts again from the present state.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::RehearsalState;
use crate::error::Error;
use crate::id::{GroupId, Index};
use crate::machine::batch::Batch;
use crate::machine::guest::World;
use crate::machine::versions::{History, rolling_back};
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::Machine;
use crate::node::replica::recent::Past;
use crate::node::replica::registry::Registry;
use crate::trial::shadow::rehearsal::report::{RehearsalReport, RehearsalStage};
use crate::trial::shadow::rehearsal::{Candidate, ModuleComparison, StateAt, replaces_machine};

/// The memory for the writes of both copies.
const KEPT_BYTES_MAX: usize = 128 << 20;
/// How long the copies of a stored machine are used while the log is followed.
const VIEW_AGE_MS_MAX: u64 = 60_000;
/// The longest time for which the recent batches are compared.
const RECENT_MS_MAX: u64 = 300_000;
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
        let present = self.present_state()?;
        let change = &self.candidate.change;
        self.report.data_losses = change.search(&*present.view, &|| self.is_stopped())?;
        self.report.data_losses.extend(change.index_obstacle().map(str::to_owned));
        let time_ms = self.context.cluster_clock.wall_ms();
        let (migration, comparison) = self.candidate.upgrade(present, time_ms)?;
        self.report.migration = Some(migration);
        let Some(comparison) = comparison else { return Ok(None) };
        self.enter(RehearsalStage::Recent);
        let (mut report, end_ms) = (self.report.clone(), self.now_ms() + UNLOGGED_MS_MAX);
        let is_over = || self.is_stopped() || self.now_ms() > end_ms;
        comparison.try_unlogged(&self.candidate, time_ms, &is_over, &mut report)?;
        self.report = report;

        let (oldest, batches) = self.past()?;
        let history = self.history()?;
        let replaced = batches.iter().rposition(|(index, batch)| replaces_machine(*index, batch, &history));
        let count = replaced.map_or(0, |position| position + 1);
        let (start, batches) = self.candidate.advance(oldest, batches, count, &|| self.is_stopped())?;
        let Some(mut copies) = self.copy(start)? else { return Ok(None) };
        for (index, batch) in &batches {
            let is_late = self.now_ms() - copies.began_ms > RECENT_MS_MAX;
            if is_late || copies.comparison.kept_bytes() > KEPT_BYTES_MAX || self.is_stopped() {
                break;
            }
            self.compare(&mut copies, *index, batch)?;
        }
        if !self.follow {
            self.report.skipped_entries = batches.last().map_or(0, |(last, _)| last.0 - copies.index.0);
        }
        Ok(Some(copies))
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
            let is_late = batches.last().is_some_and(|(_, batch)| batch.time_ms + LAG_MS_MAX < now_ms);
            let is_behind = is_lost || is_late || is_full(&copies);
            let until = next.as_ref().map_or(end, |next| next.applied.index.min(end));
            for (index, batch) in batches.iter().filter(|(index, _)| !is_behind && *index <= until) {
                if replaces_machine(*index, batch, &history) {
                    self.report.interruption = Some(format!("the machine was replaced at index {index}"));
                    return Ok(());
                }
                if self.is_stopped() {
                    return Ok(());
                }
                self.compare(&mut copies, *index, batch)?;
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
        let is_old = self.now_ms() - copies.began_ms > VIEW_AGE_MS_MAX;
        is_old && self.candidate.world == World::Stored || copies.comparison.kept_bytes() > KEPT_BYTES_MAX / 2
    }

    /// Makes two copies of a state, and upgrades one. If that is not possible, the report says why.
    fn copy(&mut self, state: StateAt) -> Result<Option<Copies>, Error> {
        let (index, time_ms) = (state.applied.index, state.applied.time.0);
        if state.applied.module.is_none_or(|module| module.to_string() != self.report.present_module) {
            self.report.interruption = Some(format!("the machine was replaced at or before index {index}"));
            return Ok(None);
        }
        let (migration, comparison) = self.candidate.upgrade(state, time_ms)?;
        if comparison.is_none() {
            let why = migration.failure.unwrap_or_default();
            self.report.interruption =
                Some(format!("the upgrade fails for the state at index {index}: {why}"));
        }
        let now_ms = self.now_ms();
        Ok(comparison.map(|comparison| Copies { comparison, index, began_ms: now_ms, reported_ms: 0 }))
    }

    fn compare(&mut self, copies: &mut Copies, index: Index, batch: &Batch) -> Result<(), Error> {
        copies.comparison.apply(index, batch, &mut self.report)?;
        copies.index = index;
        self.publish_if_due(copies);
        Ok(())
    }

    fn present_state(&self) -> Result<StateAt, Error> {
        let state = match self.candidate.world {
            World::Stored => {
                let read_state = self.machine()?.serving()?.replica.read_state();
                StateAt { applied: read_state.applied, view: read_state.view.clone(), saved: None }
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
