//! Decides whether a running node restarts to salvage its state.
//!
//! A finding is first read again, and forgotten if it has passed. The node then keeps serving until the disk
//! has room, the other nodes can do without it, and each row that it cannot read has a source.

use std::sync::Arc;

use indicatif::HumanBytes;
use tokio::time::sleep;

use super::startup::{EXAMINED, old_files};
use super::{Healer, ROUND};
use crate::error::Error;
use crate::id::{ClusterVersion, GroupId, Index};
use crate::node::background;
use crate::node::replica::damage::RESTORE;
use crate::storage::damage::{DamageRecord, is_read_error, reads_nothing};
use crate::storage::scrub::Skipped;
use crate::storage::state::holes::Holes;

/// The files are read in slices of this size.
const SLICE_BYTES: u64 = 16 << 20;

/// The pause between two examinations is this many times as long as the last one.
const PAUSE_FACTOR: u64 = 20;
const PAUSE_MS_MIN: u64 = 2_000;

/// Read errors count as damage once they have lasted this long.
const READ_ERRORS_MS: u64 = 10_000;

/// A node that has run for this long begins the count of its failed starts again.
const STABLE_MS: u64 = 60_000;

/// The result of reading all files of the state.
#[derive(Default)]
struct Survey {
    problem: Option<String>,
    skipped: Vec<Skipped>,
}

impl Healer {
    /// Runs until it has stopped the node, or is dropped.
    pub(super) async fn watch_state(self: &Arc<Self>) {
        let mut found_ms = None;
        let mut bad_read = None;
        let mut is_stable = false;
        loop {
            // Also lets the answer of the scrub that has found the damage reach its client.
            sleep(ROUND).await;
            if let Some(problem) = self.context.state.take_bad_read() {
                self.note_damaged_state(problem.clone());
                bad_read = Some(problem);
            }
            if !is_stable && self.now_ms() >= STABLE_MS {
                let record = DamageRecord::of(&self.directory.state());
                let forgotten = background::blocking("tidying", move || record.forget_attempts());
                is_stable = forgotten.await.flatten().is_ok();
            }
            let Some(problem) = self.context.damage.lock().state.clone() else {
                found_ms = None;
                bad_read = None;
                continue;
            };
            let found_ms = *found_ms.get_or_insert(self.now_ms());
            match self.examine(problem, bad_read.as_deref(), found_ms).await {
                Ok(Some(problem)) => {
                    return self.context.fail(self.context.state.stop_damaged(&(problem + EXAMINED)));
                }
                Ok(None) => {}
                Err(why) => tracing::warn!(%why, "cannot examine the state's files; retrying"),
            }
        }
    }

    pub(super) fn note_damaged_state(&self, problem: String) {
        self.context.damage.lock().state.get_or_insert_with(|| {
            tracing::error!(problem, "the state database cannot be read");
            problem
        });
    }

    /// Returns the problem if the node should restart now. Otherwise returns when another look is due.
    /// `bad_read` is the last failure of the running database since the damage was `reported`.
    async fn examine(
        &self,
        reported: String,
        bad_read: Option<&str>,
        found_ms: u64,
    ) -> Result<Option<String>, Error> {
        let begun_ms = self.now_ms();
        let Survey { problem, skipped } = self.survey().await?;
        let Some(problem) = problem.or(self.beyond_survey(reported, bad_read)?) else {
            tracing::info!("the state database can be read again");
            self.context.damage.lock().clear_state();
            return Ok(None);
        };
        self.context.damage.lock().state = Some(problem.clone());
        let due_ms = |now_ms: u64| now_ms + ((now_ms - begun_ms) * PAUSE_FACTOR).max(PAUSE_MS_MIN);
        let mut next_look_ms = due_ms(self.now_ms());
        let mut has_asked = false;
        while self.now_ms() < next_look_ms {
            if !has_asked {
                let mut obstacle = self.obstacle_here(&problem, &skipped, begun_ms - found_ms)?;
                if obstacle.is_none() {
                    has_asked = true;
                    obstacle = self.missing_source(&skipped).await;
                    next_look_ms = next_look_ms.max(self.now_ms() + PAUSE_MS_MIN);
                }
                if obstacle.is_none() && self.router.is_dispensable() {
                    return Ok(Some(problem));
                }
                self.context.damage.lock().obstacle = obstacle;
            }
            sleep(ROUND).await;
        }
        Ok(None)
    }

    /// The problem that lasts even if a survey reads all rows.
    fn beyond_survey(&self, reported: String, bad_read: Option<&str>) -> Result<Option<String>, Error> {
        let state = &self.context.state;
        if state.runs_damaged() {
            return Ok(Some(reported));
        }

        // Only the running database reads a file's filter.
        let Some(problem) = bad_read.filter(|problem| !is_read_error(problem)) else { return Ok(None) };
        Ok((!state.has_replaced_file_of(problem)?).then(|| problem.to_owned()))
    }

    async fn survey(&self) -> Result<Survey, Error> {
        let mut survey = Survey::default();
        let mut scrub = self.context.state.scrub(None);
        while !scrub.is_done() {
            drop(self.lifecycle.enter()?);
            let advance = move || {
                match scrub.advance(SLICE_BYTES) {
                    Err(Error::Damaged(problem)) => {
                        if let Some(skipped) = scrub.skip_damage()? {
                            survey.problem.get_or_insert(problem);
                            survey.skipped.push(skipped);
                        }
                    }
                    advanced => advanced?,
                }
                Ok::<_, Error>((scrub, survey))
            };
            (scrub, survey) = background::run_at_normal_priority("scrub", advance).await??;
        }
        Ok(survey)
    }

    /// The reason against a restart that this node knows without asking others.
    fn obstacle_here(
        &self,
        problem: &str,
        skipped: &[Skipped],
        lasted_ms: u64,
    ) -> Result<Option<String>, Error> {
        if is_read_error(problem) && (lasted_ms < READ_ERRORS_MS || reads_nothing(&self.directory.state())) {
            return Ok(Some("the error may pass, so the node reads its files again. See to the disk".into()));
        }
        let has_version = self.catalog.load().version() >= ClusterVersion::CHECKED_COPIES;
        if let bytes @ 1.. = self.context.state.bytes_missing_for_salvage(skipped, old_files(has_version))? {
            let bytes = HumanBytes(bytes);
            return Ok(Some(format!("the node heals once {bytes} more are free on its disk")));
        }
        let wait = "the node restarts and heals once the other nodes can do without it";
        Ok((!self.router.is_dispensable()).then(|| wait.into()))
    }

    /// Names a machine that a salvage would stop for good on this node.
    async fn missing_source(&self, skipped: &[Skipped]) -> Option<String> {
        for replica in self.registry.replicas() {
            let holes = self.context.state.foreseen_holes(replica.group, skipped);
            // A halted replica serves nothing as it is, and a salvage keeps its rows.
            if holes.list.is_empty() || replica.is_damaged() || self.has_source(replica.group, holes).await {
                continue;
            }
            let catalog = self.catalog.load();
            let name = catalog.machine_of(replica.group).map_or("the catalog", |record| &record.name);
            return Some(format!(
                "no other replica that serves can read those rows of {name}, so the node goes on serving the \
                 readable rows. Start the nodes that are down. If there are none, {RESTORE}"
            ));
        }
        None
    }

    async fn has_source(&self, group: GroupId, holes: Holes) -> bool {
        if self.is_stored(group) && holes.of_head().is_none() {
            let donors = self.find_donors(group, Index(0)).await;
            let serving = Vec::from_iter(donors.pinned.iter().filter(|donor| donor.is_serving));
            if self.can_fill(&serving, group, holes).await {
                return true;
            }
        }
        self.is_whole_elsewhere(group).await
    }
}
