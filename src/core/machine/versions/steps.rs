//! The operations that roll a machine back, and the bookkeeping of each batch after an upgrade.

use prost::Message;

use super::culprits::Culprit;
use super::effects::Effects;
use super::failures::CrashedQueries;
use super::history::{Cause, History, ModuleChange, digest};
use super::index_build::{BuildStep, IndexBuild};
use super::safeguards::{Guard, GuardAlarm, Restoration, Safeguards};
use super::tripwire::{CheckedUpgrade, Tripwire};
use super::undo;
use crate::error::Fault;
use crate::id::{ClusterVersion, Digest};
use crate::machine::aging::TimeGap;
use crate::machine::apply::{Abort, BatchRun, done};
use crate::machine::batch::{Act, Operation};
use crate::machine::clock_step::ClockStep;
use crate::machine::erasure::ErasureStep;
use crate::machine::isolation::InstanceRule;
use crate::machine::lease;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::random::SeededCreate;
use crate::machine::resident::Replacement;
use crate::machine::view::View;

/// An operation that follows an upgrade, or changes how the module runs.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VersionStep {
    #[prost(oneof = "VersionAct", tags = "1, 2, 3, 4, 5, 6, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22")]
    pub step: Option<VersionAct>,
}

/// The kinds of [`VersionStep`].
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum VersionAct {
    /// Returns to an earlier module, which receives no input. It is always alone in its batch.
    #[prost(message, tag = "1")]
    Rollback(Rollback),
    /// Ends the guard, clears its alarm, and discards the kept state.
    #[prost(message, tag = "2")]
    Confirm(()),
    /// Restores or deletes a bounded number of undo rows, and deletes leftovers of indexes.
    #[prost(message, tag = "3")]
    Continue(()),
    /// Creates the machine with a secret seed, which its first input uses already. From cluster version 9 on.
    #[prost(message, tag = "4")]
    Create(Box<SeededCreate>),
    /// Sets the secret seed. It is always alone in its batch. From cluster version 9 on.
    #[prost(bytes = "vec", tag = "5")]
    Seed(Vec<u8>),
    /// Turns isolation on or off. Only the logs of cluster versions 9 to 11 have it.
    #[prost(bool, tag = "6")]
    Isolate(bool),
    /// Has the guard count queries that crashed at one replica. From cluster version 9 on.
    #[prost(message, tag = "12")]
    CrashedQueries(CrashedQueries),
    /// Sets the tripwire, in place of any other. It is always alone in its batch. From cluster version 9 on.
    #[prost(message, tag = "13")]
    Tripwire(Tripwire),
    /// Upgrades a stored machine. It is always alone in its batch. From cluster version 9 on.
    #[prost(message, tag = "14")]
    Upgrade(Box<CheckedUpgrade>),
    /// Moves the machine's time. It is always alone in its batch. From cluster version 10 on.
    #[prost(message, tag = "15")]
    StepClock(ClockStep),
    /// Begins a build of indexes, in place of any other. Like the next two, it is always alone in its batch,
    /// and exists from cluster version 10 on.
    #[prost(message, tag = "16")]
    BeginBuild(Box<IndexBuild>),
    #[prost(message, tag = "17")]
    Build(Box<BuildStep>),
    /// Ends the build with this id, and has its entries deleted.
    #[prost(uint64, tag = "18")]
    AbandonBuild(u64),
    /// Removes a bounded part of the host's data of an end user. From cluster version 10 on.
    #[prost(message, tag = "19")]
    Erase(Box<ErasureStep>),
    /// Precedes the first batch of a term that begins later than its leader can account for. It is always
    /// alone in its batch. From cluster version 11 on.
    #[prost(message, tag = "20")]
    Gap(TimeGap),
    /// Replaces the module of a resident machine with a corrected one, which receives no input. It is always
    /// alone in its batch. From cluster version 11 on.
    #[prost(message, tag = "21")]
    Replace(Box<Replacement>),
    /// Sets whether all inputs of a batch share an instance. From cluster version 11 on.
    #[prost(bool, tag = "22")]
    ShareInstances(bool),
}

/// The parameters of [`VersionAct::Rollback`]. The outcome is `Invalid` if they no longer fit the machine.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Rollback {
    /// The digest of the module to return to. A guard whose module is gone leaves it empty, and fails.
    #[prost(bytes = "vec", tag = "1")]
    pub module: Vec<u8>,
    /// The index of the last change of the module, so that a repetition does not go further back.
    #[prost(uint64, tag = "2")]
    pub last_index: u64,
    /// Whether to return to the kept state too. The answer is then its [`KeptState`](super::KeptState).
    #[prost(bool, tag = "3")]
    pub with_state: bool,
    /// Whether the module is `builtin:kv`, which is compacted at a fork.
    #[prost(bool, tag = "4")]
    pub is_kv: bool,
    #[prost(bool, tag = "5")]
    pub by_guard: bool,
    /// The index of the tripwire that must still be there; 0 for none. From cluster version 9 on.
    #[prost(uint64, tag = "6")]
    pub tripwire: u64,
    /// For a guard that fails: whether it tries again until its time is over. From cluster version 10 on.
    #[prost(bool, tag = "7")]
    pub retries: bool,
    /// The build of indexes that must be complete; 0 for none. From cluster version 10 on.
    #[prost(uint64, tag = "8")]
    pub build: u64,
}

impl From<VersionAct> for Operation {
    fn from(step: VersionAct) -> Operation {
        Act::Version(VersionStep { step: Some(step) }).into()
    }
}

impl Rollback {
    pub fn module(&self) -> Option<Digest> {
        digest(&self.module)
    }

    /// Whether it fits the machine in `view` at this time.
    pub(in crate::machine) fn is_due(&self, view: &dyn View, now_ms: u64) -> Result<bool, Fault> {
        Ok(self.fits(&History::read(view)?, &Safeguards::read(view)?, now_ms))
    }

    fn fits(&self, history: &History, safeguards: &Safeguards, now_ms: u64) -> bool {
        let target = match self.with_state {
            true => safeguards.kept_at(now_ms).and_then(|kept| digest(&kept.module)),
            false => history.previous(),
        };
        let is_guard_due = safeguards.has_guard_fired() || safeguards.may_guard_retry(now_ms);
        self.last_index == history.last_index()
            && !safeguards.is_rolling_back()
            && safeguards.has_tripwire(self.tripwire)
            && safeguards.has_built(self.build)
            && (!self.by_guard || is_guard_due && !self.with_state)
            && (target.is_some() && target == self.module() || self.by_guard && self.module.is_empty())
    }
}

/// The inputs of a batch that the safeguards count.
#[derive(Clone, Copy, Default)]
pub(in crate::machine) struct Tally {
    pub commands: u64,
    pub crashes: u32,
    /// The cause of the current input, while there is a guard.
    pub culprit: Culprit,
}

impl BatchRun<'_> {
    /// Adds a change to the history, and ends the guard of the module before it.
    pub(super) fn record_change(
        &mut self,
        cause: Cause,
        module: &[u8],
        previous: Digest,
    ) -> Result<(), Fault> {
        let version = self.version;
        let names_state = cause == Cause::StateRollback && version >= ClusterVersion::REPETITIONS;
        let change = ModuleChange {
            index: self.index.0,
            time_ms: self.time_ms,
            user: self.call_state().user().unwrap_or_default().to_owned(),
            module: module.to_vec(),
            previous: previous.0.to_vec(),
            cause: cause as i32,
            fallback: Vec::new(),
            kept_index: self.safeguards.kept.as_ref().filter(|_| names_state).map(|kept| kept.index),
        };
        let (overlay, _) = self.host_rows();
        History::of_batch(overlay)?.record(change, version, overlay);
        (self.safeguards.guard, self.safeguards.alarm, self.safeguards.tripwire) = (None, None, None);
        self.safeguards.is_sharing_new &= module == previous.0;
        if let Some(work) = &mut self.safeguards.indexes {
            work.forget_entries();
        }
        Ok(())
    }

    /// Applies [`Act::Version`] to a machine that runs `module`.
    pub(in crate::machine) fn version_step(
        &mut self,
        module: Digest,
        step: &VersionStep,
    ) -> Result<Outcome, Abort> {
        match &step.step {
            Some(VersionAct::Rollback(rollback)) if self.is_alone => {
                return Ok(self.roll_back(module, rollback)?);
            }
            Some(VersionAct::Confirm(())) => {
                self.safeguards.discard_state();
                (self.safeguards.guard, self.safeguards.alarm) = (None, None);
            }
            Some(VersionAct::Continue(())) => match self.safeguards.restoration.take() {
                Some(restoration) => self.restore_rows(restoration)?,
                None => {
                    self.delete_rows()?;
                    self.sweep_leftovers()?;
                }
            },
            Some(VersionAct::CrashedQueries(crashed)) => return Ok(self.count_crashed_queries(crashed)?),
            Some(VersionAct::Tripwire(tripwire)) => return Ok(self.set_tripwire(tripwire)),
            Some(VersionAct::Upgrade(checked)) => return self.upgrade_checked(module, checked),
            Some(VersionAct::StepClock(step)) => return Ok(self.step_clock(step)?),
            // It has taken effect at the start of the batch.
            Some(VersionAct::Gap(_)) => {}
            Some(VersionAct::BeginBuild(build)) => return Ok(self.begin_build(build)),
            Some(VersionAct::Build(step)) => return Ok(self.continue_build(step)?),
            Some(VersionAct::AbandonBuild(id)) => self.safeguards.abandon_build_if(|build| build.id == *id),
            Some(VersionAct::Erase(step)) => return Ok(self.erase(step)?),
            Some(VersionAct::Replace(replacement)) => return Ok(self.replace(module, replacement)?),
            Some(VersionAct::Seed(seed)) => return Ok(self.set_seed(seed)),
            Some(VersionAct::Isolate(is_on)) => {
                return Ok(self.switch_rule(InstanceRule::Isolated, *is_on)?);
            }
            Some(VersionAct::ShareInstances(is_on)) => {
                return Ok(self.switch_rule(InstanceRule::Shared, *is_on)?);
            }
            Some(VersionAct::Rollback(_) | VersionAct::Create(_)) | None => {
                return Ok(Outcome::Host(HostCode::Invalid));
            }
        }
        Ok(done())
    }

    /// Records a corrected module in place of `present`. The caller has rebuilt the instance with it.
    fn replace(&mut self, present: Digest, replacement: &Replacement) -> Result<Outcome, Fault> {
        let fits = self.is_alone && self.is_resident() && replacement.replaces(present);
        let Some(module) = replacement.module().filter(|_| fits) else {
            return Ok(Outcome::Host(HostCode::Invalid));
        };
        self.record_change(Cause::Upgrade, &module.0, present)?;
        self.module = Some(module);
        Ok(done())
    }

    /// Switches from the module `present` to an earlier one. For a resident machine, the caller has already
    /// put an instance of that module in place, or marked the first input as failed.
    fn roll_back(&mut self, present: Digest, rollback: &Rollback) -> Result<Outcome, Fault> {
        if !rollback.fits(&History::of_batch(self.host_rows().0)?, &self.safeguards, self.time_ms) {
            return Ok(Outcome::Host(HostCode::Invalid));
        }
        let failure = self.skip_failed_input().or(rollback.module.is_empty().then_some(HostCode::Invalid));
        let guard = self.safeguards.guard.take_if(|_| rollback.by_guard);
        let former = self.safeguards.alarm.take_if(|_| rollback.by_guard);
        let fired = guard.filter(Guard::has_fired).map(|guard| (guard.crashes, Some(guard.until_ms)));
        let fired = fired.or(former.map(|alarm| (alarm.crashes, alarm.retry_until_ms)));
        if failure.is_none() {
            let cause = match rollback {
                Rollback { by_guard: true, .. } => Cause::Guard,
                Rollback { with_state: true, .. } => Cause::StateRollback,
                _ => Cause::Rollback,
            };
            if self.safeguards.is_sharing_new {
                self.switch_rule(InstanceRule::Shared, false)?;
            }
            self.switch_with_build(rollback.build, |run| {
                run.record_change(cause, &rollback.module, present).map(|()| done())
            })?;
            self.module = rollback.module();
        }
        if let Some((crashes, until_ms)) = fired {
            let (index, time_ms, module) = (self.index.0, self.time_ms, present.0.to_vec());
            let has_failed = failure.is_some();
            let retry_until_ms = until_ms.filter(|_| has_failed && rollback.retries);
            self.safeguards.alarm =
                Some(GuardAlarm { index, time_ms, module, crashes, has_failed, retry_until_ms });
        }
        if let Some(code) = failure {
            return Ok(Outcome::Host(code));
        }
        let Some(kept) = self.safeguards.kept.take_if(|_| rollback.with_state) else { return Ok(done()) };
        let answer = kept.encode_to_vec().into();
        self.safeguards.indexes.get_or_insert_default().discard(&kept.foreign_entries);
        self.safeguards.restoration =
            Some(Restoration { kept, is_kv: rollback.is_kv, ..Restoration::default() });
        Ok(Outcome::Ok(answer))
    }

    /// Restores the next rows. After the last, the machine forks as after the restore of a backup.
    fn restore_rows(&mut self, restoration: Restoration) -> Result<(), Abort> {
        let version = self.version;
        let shift_ms = restoration.kept.shift_ms;
        if restoration.restored_at.is_none() {
            let next = undo::restore(self.host_rows().0, &restoration.kept, &restoration.next, version)?;
            if let Some(next) = next {
                self.safeguards.restoration = Some(Restoration { next, ..restoration });
                return Ok(());
            }
        }
        if shift_ms < 0 {
            // The state is from the future. A rewind reads only the rows that earlier batches have written.
            if restoration.restored_at.is_none_or(|index| index == self.index.0) {
                self.safeguards.restoration =
                    Some(Restoration { restored_at: Some(self.index.0), ..restoration });
                return Ok(());
            }
            let from_ms = self.time_ms.saturating_add(shift_ms.unsigned_abs());
            let step = ClockStep { from_ms, to_ms: self.time_ms, may_rewind: true };
            lease::shift_all(self.host_rows().0, |time_ms| step.shift(time_ms))?;
            self.rewind_outbox(&step)?;
        }
        if shift_ms != 0 {
            self.shift_deduplication(shift_ms)?;
        }
        let (_, leases) = self.host_rows();
        (leases.live, leases.sessions) = (restoration.kept.leases, restoration.kept.sessions);
        self.safeguards.discarded = restoration.kept.generation;
        self.resume_replaced_state()?;
        self.fork()?;
        if restoration.is_kv {
            self.compact_kv()?;
        }
        Ok(())
    }

    fn delete_rows(&mut self) -> Result<(), Fault> {
        if let Some(from) = self.safeguards.delete_from.take() {
            let last = self.safeguards.discarded;
            self.safeguards.delete_from = undo::delete(self.host_rows().0, last, &from)?;
        }
        Ok(())
    }

    /// Ends a batch: counts its inputs, and keeps the former values of the rows that it has written.
    pub(in crate::machine) fn write_safeguards(&mut self, is_switch: bool) -> Result<(), Fault> {
        self.count_unconverted_rows(is_switch)?;
        let (mut safeguards, tally) = (std::mem::take(&mut self.safeguards), self.tally);
        if let Some(tripwire) = &safeguards.tripwire
            && tripwire.is_tripped_by(self.host_rows().0)?
        {
            safeguards.tripwire = None;
        }
        if let Some(work) = &mut safeguards.indexes {
            work.list_changes(self.host_rows().0)?;
        }
        safeguards.indexes.take_if(|work| work.next_step_ms().is_none());
        // The crash of a migration is not one of the guarded module.
        if let Some(guard) = safeguards.guard.as_mut().filter(|_| !is_switch) {
            guard.crashes = guard.crashes.saturating_add(tally.crashes);
        }
        if safeguards.guard.is_none() {
            safeguards.culprits.clear();
        }
        if let Some(kept) = &mut safeguards.kept {
            kept.commands += tally.commands;
            if self.version >= ClusterVersion::REPETITIONS {
                Effects::count_webhooks(self.host_rows().0, kept)?;
            }
            let hash = self.before.hash;
            let (overlay, index) = self.rows_and_undo_index();
            undo::record(overlay, kept, index.open(kept.generation, hash))?;
        }
        safeguards.write(self.host_rows().0)?;
        self.safeguards = safeguards;
        Ok(())
    }
}
