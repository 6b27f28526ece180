//! The record of a node that follows another cluster as its standby, or once did.
//!
//! Promises: the stored record names a consistent cut. The logs have all its entries durably, and none beyond
//! it is committed. Nothing changes the cut once a promotion has begun.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::id::GroupId;
use crate::storage::directory::Directory;

/// The problem of a standby that was started without `--follow`.
pub const NO_LOCATION: &str = "it follows no location: start it with --follow";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyPhase {
    #[default]
    Following,
    /// Some logs may have the mark of the fork.
    Promoting,
    Promoted,
}

/// Part of the format of the data directory.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct StandbyRecord {
    pub phase: StandbyPhase,
    /// The cluster that is followed, and its location.
    pub cluster: u64,
    pub location: String,
    /// The id of the backup whose machines and rules the standby has. Empty until the first is restored, and
    /// while the standby starts over.
    pub backup: String,
    /// A hash of that backup's users.
    pub users_hash: String,
    /// By the group in that cluster.
    pub machines: BTreeMap<u64, FollowedMachine>,
    /// The cut has all commands that were acknowledged before this time. 0 if none is known.
    pub complete_ms: u64,
    /// Describes a hash that has differed from the archived one. The standby follows no further then.
    pub divergence: Option<String>,
    /// Whether the node was promoted, and has yet to write the fence for the other cluster.
    #[serde(default)]
    pub owes_fence: bool,
}

/// What a node does with a location, besides following and backing up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LocationUse {
    /// It looks for a fence in its own location.
    Watching,
    /// At its start, it expects the backups that its own location has had.
    Returning,
    /// It writes the fence into the location that it follows, or probes whether it could.
    Fencing,
    /// As a standby, it probes its own location.
    Backups,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct FollowedMachine {
    /// Its group here.
    pub group: u64,
    /// Its index in the cut.
    pub index: u64,
}

/// The state of a standby, for operators.
pub struct StandbyReport {
    pub record: Arc<StandbyRecord>,
    pub complete_ms: Option<u64>,
    pub lag_ms: Option<u64>,
    pub problem: Option<String>,
}

/// Whether this node is a standby, and how far it has come.
#[derive(Default)]
pub struct Following {
    is_standby: AtomicBool,
    record: ArcSwapOption<StandbyRecord>,
    /// The number of the last change that was begun, and of the last that was stored. Locked during a change.
    begun: AtomicU64,
    stored: Mutex<u64>,
    /// Ahead of the record's time while the other cluster is idle.
    pub complete_ms: AtomicU64,
    /// Why the last attempt to follow has failed.
    pub problem: Mutex<Option<String>>,
    /// The uses of locations whose last attempt has failed, each with its problem.
    location_problems: Mutex<BTreeMap<LocationUse, String>>,
}

impl Following {
    pub fn load(directory: &Directory) -> Result<Following, Error> {
        let following = Following::default();
        if let Some(line) = directory.read_standby()? {
            let record = serde_json::from_str(&line).map_err(|why| {
                Error::Damaged(format!("cannot read {}/standby: {why}", directory.root().display()))
            })?;
            following.publish(record);
            *following.problem.lock() = Some(NO_LOCATION.into());
        }
        Ok(following)
    }

    fn publish(&self, record: StandbyRecord) {
        self.complete_ms.fetch_max(record.complete_ms, Ordering::Relaxed);
        let is_standby = record.phase != StandbyPhase::Promoted;
        self.record.store(Some(Arc::new(record)));
        self.is_standby.store(is_standby, Ordering::Release);
    }

    /// Refuses changes already before a new standby has its record.
    pub fn expect_record(&self) {
        if self.record().is_none() {
            self.is_standby.store(true, Ordering::Release);
        }
    }

    pub fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Acquire)
    }

    /// Fails on a standby that has no whole cut.
    pub fn check_restored(&self) -> Result<(), Error> {
        if self.is_standby() && self.record().is_none_or(|record| record.backup.is_empty()) {
            let why = "the standby has not restored a backup yet: see `statehouse doctor`";
            return Err(Error::FailedPrecondition(why.into()));
        }
        Ok(())
    }

    /// Records the result of an attempt to use a location, and logs a new problem.
    pub fn note_location(&self, location_use: LocationUse, problem: Option<String>) {
        let mut problems = self.location_problems.lock();
        let Some(problem) = problem else { return drop(problems.remove(&location_use)) };
        if problems.insert(location_use, problem.clone()).is_none() {
            tracing::warn!("{problem}");
        }
    }

    pub fn location_problem(&self, location_use: LocationUse) -> Option<String> {
        self.location_problems.lock().get(&location_use).cloned()
    }

    /// `None` if the node has never been a standby.
    pub fn record(&self) -> Option<Arc<StandbyRecord>> {
        self.record.load_full()
    }

    /// The number of the next change. One whose caller has gone away must not overtake a later one.
    pub fn begin_change(&self) -> u64 {
        self.begun.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Changes the record durably, if it is in this phase. Blocks.
    pub fn change(
        &self,
        directory: &Directory,
        (number, phase): (u64, StandbyPhase),
        change: impl FnOnce(&mut StandbyRecord),
    ) -> Result<(), Error> {
        let mut stored = self.stored.lock();
        let mut record = self.record().as_deref().cloned().unwrap_or_default();
        if record.phase != phase || number < *stored {
            return Err(Error::Unavailable("the standby is being promoted: try again".into()));
        }
        *stored = number;
        change(&mut record);
        record.complete_ms = record.complete_ms.max(self.complete_ms.load(Ordering::Relaxed));
        directory.write_standby(&serde_json::to_string(&record).expect("its keys are numbers"))?;
        self.publish(record);
        Ok(())
    }

    /// `None` if the node has never been a standby.
    pub fn report(&self, now_ms: u64) -> Option<StandbyReport> {
        let record = self.record()?;
        let complete_ms = self.complete_ms.load(Ordering::Relaxed);
        let complete_ms = (complete_ms > 0 && !record.backup.is_empty()).then_some(complete_ms);
        let problem = match record.phase {
            StandbyPhase::Following => record.divergence.clone().or_else(|| self.problem.lock().clone()),
            StandbyPhase::Promoting => {
                Some("its promotion is unfinished: run `statehouse cluster promote`".into())
            }
            StandbyPhase::Promoted => None,
        };
        let lag_ms = complete_ms.filter(|_| self.is_standby()).map(|time_ms| now_ms.saturating_sub(time_ms));
        Some(StandbyReport { record, complete_ms, lag_ms, problem })
    }

    /// Fails on a standby, where no machine has a leader.
    pub fn check_led(&self, group: GroupId) -> Result<(), Error> {
        if group == GroupId::CATALOG { Ok(()) } else { self.check_changeable() }
    }

    /// Fails on a standby.
    pub fn check_changeable(&self) -> Result<(), Error> {
        if !self.is_standby() {
            return Ok(());
        }
        Err(Error::FailedPrecondition(
            "this node is a standby, which serves only live queries, watches and reads with the consistency \
             `local`: use the cluster that it follows, or run `statehouse cluster promote`"
                .into(),
        ))
    }
}
