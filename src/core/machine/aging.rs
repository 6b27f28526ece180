//! Lets a machine's data age by elapsed time. From cluster version 11 on.
//!
//! The log's time is a date, so it jumps when clocks do: by a [`ClockStep`], or by a [`TimeGap`] at the start
//! of a term. Nobody can tell a night of sleep from a wrong time server, and no later correction brings a
//! deleted key back. So a jump ages nothing. Each kind of data records how far the time has jumped:
//!
//! | data | record |
//! | --- | --- |
//! | idempotency keys, events of hooks | an offset of their queue |
//! | the kept state, a guard | a later or an earlier end |
//! | the history | [`HistoryShifts`] |
//!
//! The price is that data also does not age while no node runs.

use prost::Message;

use super::apply::BatchRun;
use super::batch::{Act, Batch, Operation};
use super::clock_step::ClockStep;
use super::versions::{VersionAct, VersionStep};
use super::view::{Table, View};
use super::{prefixes, triggers};
use crate::error::{Fault, REPAIR};
use crate::id::{ClusterVersion, Revision};

/// With more jumps in the history, its two oldest parts count as one.
const HISTORY_PARTS_MAX: usize = 16;

/// The parameters of [`VersionAct::Gap`]: a time before a term that no monotonic clock has measured.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct TimeGap {
    /// The log time up to which the leader has seen time pass. The gap ends at the batch's timestamp.
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
}

impl From<TimeGap> for Operation {
    fn from(gap: TimeGap) -> Operation {
        VersionAct::Gap(gap).into()
    }
}

/// How far the machine's time has jumped since each part of its history, from the oldest part to the newest.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HistoryShifts {
    #[prost(message, repeated, tag = "1")]
    parts: Vec<HistoryPart>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct HistoryPart {
    /// The first revision after the part.
    #[prost(uint64, tag = "1")]
    end: u64,
    #[prost(sint64, tag = "2")]
    shift_ms: i64,
}

impl HistoryShifts {
    pub(super) fn read(view: &dyn View) -> Result<HistoryShifts, Fault> {
        let row = view.get(Table::Leases, prefixes::HISTORY_SHIFTS)?.unwrap_or_default();
        HistoryShifts::decode(&*row)
            .map_err(|_| Fault::new(format!("the row of a machine's jumps in time is damaged. {REPAIR}")))
    }

    /// The time from which the age of an event counts, if it has this revision and timestamp.
    pub(super) fn shifted_ms(&self, revision: Revision, time_ms: u64) -> u64 {
        let part = self.parts.iter().find(|part| revision.0 < part.end);
        time_ms.saturating_add_signed(part.map_or(0, |part| part.shift_ms))
    }

    /// Adds a jump of a machine that has the events from `first` up to, not including, `end`.
    pub(super) fn add(&mut self, first: Revision, end: Revision, by_ms: i64) {
        if self.parts.last().is_none_or(|last| last.end < end.0) {
            self.parts.push(HistoryPart { end: end.0, shift_ms: 0 });
        }
        self.parts.retain(|part| part.end > first.0);
        self.parts.iter_mut().for_each(|part| part.shift_ms = part.shift_ms.saturating_add(by_ms));
        if self.parts.len() > HISTORY_PARTS_MAX {
            // The larger shift makes no event older.
            let oldest = self.parts.remove(0);
            self.parts[0].shift_ms = self.parts[0].shift_ms.max(oldest.shift_ms);
        }
    }
}

impl BatchRun<'_> {
    /// Lets all data keep its age if the batch jumps forward. It does so even if its operation is then
    /// refused, because the machine takes its timestamp in any case.
    pub(super) fn skip_jump(&mut self, batch: &Batch) -> Result<(), Fault> {
        let [Operation { act: Some(Act::Version(VersionStep { step: Some(act) })), .. }] =
            &batch.operations[..]
        else {
            return Ok(());
        };
        let from_ms = match act {
            VersionAct::Gap(gap) => gap.from_ms,
            VersionAct::StepClock(step) if self.version >= ClusterVersion::ELAPSED_TIME => step.from_ms,
            _ => return Ok(()),
        };
        let from_ms = from_ms.max(self.before.time.0);
        if self.time_ms <= from_ms {
            return Ok(());
        }
        self.keep_ages(&ClockStep { from_ms, to_ms: self.time_ms, may_rewind: false })
    }

    /// Lets all data keep its age during a jump in either direction.
    pub(super) fn keep_ages(&mut self, step: &ClockStep) -> Result<(), Fault> {
        self.safeguards.shift(step);
        // A rollback is replacing these rows, and shifts them when it ends.
        if !self.safeguards.is_rolling_back() {
            self.shift_deduplication(step.by_ms())?;
        }
        if self.before.event_bytes == 0 {
            return Ok(());
        }
        // The batch has written nothing to this row.
        let before = HistoryShifts::read(self.host_rows().0.base())?;
        let mut shifts = before.clone();
        shifts.add(self.history_first, self.revision.next(), step.by_ms());
        if shifts != before {
            let row = (!shifts.parts.is_empty()).then(|| shifts.encode_to_vec().into());
            self.host_rows().0.put(Table::Leases, prefixes::HISTORY_SHIFTS.to_vec(), row);
        }
        Ok(())
    }

    /// Lets the idempotency keys and the events of hooks keep their age during a jump.
    pub(super) fn shift_deduplication(&mut self, by_ms: i64) -> Result<(), Fault> {
        self.keys().shift(by_ms)?;
        triggers::shift_events(self.host_rows().0, by_ms)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_event_gets_older_by_jumps_and_the_latest_keep_their_exact_age(
            jumps in proptest::collection::vec((0..3_u64, -1_000..1_000_i64), 1..50),
        ) {
            const TIME_MS: u64 = 1_000_000;
            let mut shifts = HistoryShifts::default();
            let mut exact_ms = Vec::new();
            for (events, by_ms) in jumps {
                exact_ms.extend((0..events).map(|_| TIME_MS));
                exact_ms.iter_mut().for_each(|time_ms| *time_ms = time_ms.saturating_add_signed(by_ms));
                shifts.add(Revision(0), Revision(exact_ms.len() as u64), by_ms);
            }
            prop_assert!(shifts.parts.len() <= HISTORY_PARTS_MAX);
            for (revision, time_ms) in exact_ms.iter().enumerate() {
                let shifted_ms = shifts.shifted_ms(Revision(revision as u64), TIME_MS);
                let is_recent = exact_ms.len() - revision < HISTORY_PARTS_MAX;
                prop_assert!(shifted_ms == *time_ms || shifted_ms > *time_ms && !is_recent);
            }
        }
    }
}
