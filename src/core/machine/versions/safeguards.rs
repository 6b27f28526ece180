//! The safeguards of the last upgrade: the state that is kept from before it, and its guard.

use prost::Message;

use super::decode;
use super::index_build::{IndexBuild, IndexWork};
use super::tripwire::Tripwire;
use crate::error::Fault;
use crate::machine::clock_step::ClockStep;
use crate::machine::overlay::{Overlay, Write};
use crate::machine::prefixes;
use crate::machine::view::{Table, View};

const KEY: &[u8] = prefixes::SAFEGUARDS;

/// The state before an upgrade, which exists as the undo rows of one generation.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeptState {
    /// The index of the upgrade.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The time of the upgrade.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    #[prost(uint64, tag = "3")]
    pub until_ms: u64,
    /// The digest of the module that wrote the state.
    #[prost(bytes = "vec", tag = "4")]
    pub module: Vec<u8>,
    /// The commands that have succeeded since, including timers and messages.
    #[prost(uint64, tag = "5")]
    pub commands: u64,
    /// The keys of the guest's store whose value differs from the kept one.
    #[prost(uint64, tag = "6")]
    pub rows: u64,
    /// The bytes of all undo rows.
    #[prost(uint64, tag = "7")]
    pub bytes: u64,
    #[prost(uint64, tag = "8")]
    pub generation: u64,
    /// The number of leases in the state, and of sessions among them.
    #[prost(uint64, tag = "9")]
    pub leases: u64,
    #[prost(uint64, tag = "10")]
    pub sessions: u64,
    /// The prefixes of index entries in the state that its module does not know.
    #[prost(bytes = "vec", repeated, tag = "11")]
    pub foreign_entries: Vec<Vec<u8>>,
    /// How far the machine's time has jumped since. The state's rows lack these jumps. From cluster version
    /// 11 on.
    #[prost(sint64, tag = "12")]
    pub shift_ms: i64,
}

/// Counts the crashes after an upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Guard {
    #[prost(uint64, tag = "1")]
    pub until_ms: u64,
    /// The number of crashes at which the machine returns to its previous module.
    #[prost(uint32, tag = "2")]
    pub crashes_max: u32,
    #[prost(uint32, tag = "3")]
    pub crashes: u32,
}

impl Guard {
    pub fn has_fired(&self) -> bool {
        self.crashes >= self.crashes_max
    }
}

/// The record of a guard that has fired.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GuardAlarm {
    /// The index of its rollback.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// The digest of the module that crashed.
    #[prost(bytes = "vec", tag = "3")]
    pub module: Vec<u8>,
    #[prost(uint32, tag = "4")]
    pub crashes: u32,
    /// Whether the rollback failed, so that the machine still runs that module.
    #[prost(bool, tag = "5")]
    pub has_failed: bool,
    /// Until this time, the leader tries a failed rollback again. From cluster version 10 on.
    #[prost(uint64, optional, tag = "6")]
    pub retry_until_ms: Option<u64>,
}

/// A rollback of the state that is under way.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Restoration {
    #[prost(message, required, tag = "1")]
    pub kept: KeptState,
    /// The next undo row is not before this key.
    #[prost(bytes = "vec", tag = "2")]
    pub next: Vec<u8>,
    #[prost(bool, tag = "3")]
    pub is_kv: bool,
    /// The index at which the last row was restored, if the rows must still be rewound. From cluster version
    /// 11 on.
    #[prost(uint64, optional, tag = "4")]
    pub restored_at: Option<u64>,
}

/// All that protects a machine after its last upgrade.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Safeguards {
    #[prost(message, optional, tag = "1")]
    pub(super) kept: Option<KeptState>,
    #[prost(message, optional, tag = "2")]
    pub(super) guard: Option<Guard>,
    /// Stays until the next change of the module, or until an operator confirms it.
    #[prost(message, optional, tag = "3")]
    pub alarm: Option<GuardAlarm>,
    #[prost(message, optional, tag = "4")]
    pub(super) restoration: Option<Restoration>,
    /// The undo rows of all generations up to this one are discarded.
    #[prost(uint64, tag = "5")]
    pub(super) discarded: u64,
    /// The key at which their deletion goes on. `None` if all are deleted.
    #[prost(bytes = "vec", optional, tag = "6")]
    pub(super) delete_from: Option<Vec<u8>>,
    /// The unconverted rows that the guard has counted, or that had failed before its upgrade.
    #[prost(uint32, tag = "12")]
    pub(super) unconverted_rows: u32,
    /// Set while the data is checked for the next change of the module.
    #[prost(message, optional, tag = "13")]
    pub(in crate::machine) tripwire: Option<Tripwire>,
    /// The end users whose crashes the guard has seen.
    #[prost(fixed64, repeated, tag = "14")]
    pub(super) culprits: Vec<u64>,
    #[prost(message, optional, boxed, tag = "15")]
    pub indexes: Option<Box<IndexWork>>,
    /// Whether the sharing of instances began under the present module. A rollback then ends the sharing,
    /// which nobody has chosen for the former module. From cluster version 12 on.
    #[prost(bool, tag = "16")]
    pub(in crate::machine) is_sharing_new: bool,
}

impl Safeguards {
    pub fn read(view: &dyn View) -> Result<Safeguards, Fault> {
        decode(view.get(Table::Leases, KEY)?)
    }

    pub(in crate::machine) fn of_batch(overlay: &Overlay) -> Result<Safeguards, Fault> {
        decode(overlay.get(Table::Leases, KEY)?)
    }

    /// The safeguards after a batch, if it has changed them.
    pub(super) fn written_by(writes: &[Write]) -> Option<Result<Safeguards, Fault>> {
        let found = writes.binary_search_by(|write| (write.table, &*write.key).cmp(&(Table::Leases, KEY)));
        Some(decode(writes[found.ok()?].value.as_ref()))
    }

    /// Writes the row if it has changed. It is deleted once nothing is left to keep or to do.
    pub(super) fn write(&self, overlay: &mut Overlay) -> Result<(), Fault> {
        let is_needed = *self != Safeguards { discarded: self.discarded, ..Safeguards::default() };
        let row = is_needed.then(|| self.encode_to_vec().into());
        if overlay.get(Table::Leases, KEY)? != row {
            overlay.put(Table::Leases, KEY.to_vec(), row);
        }
        Ok(())
    }

    /// The state to which the machine can return at this time.
    pub fn kept_at(&self, now_ms: u64) -> Option<&KeptState> {
        self.kept.as_ref().filter(|kept| now_ms < kept.until_ms)
    }

    /// The guard at this time. One that has fired stays until its rollback is applied.
    pub fn guard_at(&self, now_ms: u64) -> Option<&Guard> {
        self.guard.as_ref().filter(|guard| now_ms < guard.until_ms || guard.has_fired())
    }

    /// Whether the leader must propose the guard's rollback.
    pub fn has_guard_fired(&self) -> bool {
        self.guard.is_some_and(|guard| guard.has_fired())
    }

    /// Whether the guard has failed to return, and may still try again at this time.
    pub fn may_guard_retry(&self, now_ms: u64) -> bool {
        self.retry_until_ms().is_some_and(|until_ms| now_ms < until_ms)
    }

    fn retry_until_ms(&self) -> Option<u64> {
        self.alarm.as_ref()?.retry_until_ms
    }

    /// The time from which the leader has work: a step, or another attempt of the guard.
    pub fn next_task_ms(&self) -> Option<u64> {
        if self.retry_until_ms().is_some() { Some(0) } else { self.next_step_ms() }
    }

    /// Whether the guard has fired, or does so with these further crashes.
    pub(in crate::machine) fn fires_with(&self, crashes: u32) -> bool {
        self.guard.is_some_and(|guard| guard.crashes.saturating_add(crashes) >= guard.crashes_max)
    }

    /// The time from which the leader must propose a step; 0 for at once.
    pub fn next_step_ms(&self) -> Option<u64> {
        let has_work = self.has_guard_fired() || self.restoration.is_some() || self.delete_from.is_some();
        let ends_ms = self.kept.iter().map(|kept| kept.until_ms).chain(self.retry_until_ms());
        let ends_ms = ends_ms.chain(self.indexes.as_ref().and_then(|work| work.next_step_ms()));
        if has_work { Some(0) } else { ends_ms.min() }
    }

    pub fn is_rolling_back(&self) -> bool {
        self.restoration.is_some()
    }

    /// Whether the tripwire that was set at `index` is still there. True for 0, which stands for none.
    pub(super) fn has_tripwire(&self, index: u64) -> bool {
        index == 0 || self.tripwire.as_ref().is_some_and(|tripwire| tripwire.index == index)
    }

    pub fn build(&self) -> Option<&IndexBuild> {
        self.indexes.as_ref()?.build.as_ref()
    }

    /// Whether the build `id` has caught up with all rows. True for 0, which stands for none.
    pub(super) fn has_built(&self, id: u64) -> bool {
        id == 0 || self.build().is_some_and(|build| build.id == id && build.is_complete())
    }

    pub(super) fn abandon_build_if(&mut self, condition: impl FnOnce(&mut IndexBuild) -> bool) {
        if let Some(work) = &mut self.indexes {
            work.abandon_if(condition);
        }
    }

    /// Drops the tripwire, the build, the guard and the kept state if their time is over.
    pub(in crate::machine) fn expire(&mut self, now_ms: u64) {
        self.tripwire.take_if(|tripwire| tripwire.until_ms <= now_ms);
        self.abandon_build_if(|build| build.until_ms <= now_ms);
        self.guard = self.guard_at(now_ms).copied();
        if let Some(alarm) = &mut self.alarm {
            alarm.retry_until_ms.take_if(|until_ms| *until_ms <= now_ms);
        }
        if self.kept_at(now_ms).is_none() {
            self.discard_state();
        }
    }

    /// Drops all that is over at `now_ms`, and the work that is simply done again after a rewind.
    pub(in crate::machine) fn prepare_rewind(&mut self, now_ms: u64) {
        self.expire(now_ms);
        self.tripwire = None;
        self.abandon_build_if(|_| true);
    }

    /// Lets the kept state and the guard keep their remaining time while the machine's time jumps.
    pub(in crate::machine) fn shift(&mut self, step: &ClockStep) {
        let restored = self.restoration.as_mut().map(|restoration| &mut restoration.kept);
        for kept in self.kept.iter_mut().chain(restored) {
            kept.until_ms = step.shift(kept.until_ms);
            kept.shift_ms = kept.shift_ms.saturating_add(step.by_ms());
        }
        self.guard = self.guard.map(|guard| Guard { until_ms: step.shift(guard.until_ms), ..guard });
        if let Some(alarm) = &mut self.alarm {
            alarm.retry_until_ms = alarm.retry_until_ms.map(|until_ms| step.shift(until_ms));
        }
    }

    /// Gives up the kept state. Later steps delete its rows.
    pub(in crate::machine) fn discard_state(&mut self) {
        if let Some(kept) = self.kept.take() {
            self.discarded = kept.generation;
            self.delete_from.get_or_insert_default();
        }
    }
}

/// Whether a batch has left work for which the leader must propose a step at once.
pub fn wants_step(writes: &[Write]) -> bool {
    matches!(Safeguards::written_by(writes), Some(Ok(after)) if after.next_step_ms() == Some(0))
}
