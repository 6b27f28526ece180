//! Applies each event of a hook, and each occurrence of a schedule, once. From cluster version 10 on.
//!
//! Idempotency keys would not do: they expire before providers stop retrying, and they keep a crash as the
//! outcome, so no upgrade could repair it. Time zones are no rule of the log: the leader names each moment.
//!
//! | row of `Table::Leases` | meaning |
//! | --- | --- |
//! | `Te` id | the log time at which an event succeeded, less `To` at that time |
//! | `Tq` position | the id of an event, in the order of these times |
//! | `Tf`, `Tn` | the first and the next position of that queue |
//! | `To` | how far the machine's time has jumped since the first event; from cluster version 11 on |
//! | `Ts` user | the last occurrence of a schedule |

use bytes::Bytes;
use prost::Message;

use super::apply::{Abort, BatchRun, done};
use super::batch::Operation;
use super::outcome::{Outcome, OutcomeAt};
use super::overlay::Overlay;
use super::prefixes;
use super::view::{Table, View};
use crate::error::{Fault, REPAIR};
use crate::id::ClusterVersion;

/// How long an event is remembered at least. Stripe can resend one for 30 days.
pub const EVENT_TTL_MS: u64 = 35 * 24 * 60 * 60 * 1_000;
/// For each new event, this many expired ones are deleted.
const EXPIRY_FACTOR: u64 = 4;
/// The code with which a typed machine refuses a call that it cannot decode.
const BAD_CALL_CODE: u32 = 2;

const FRONT_ROW: &[u8] = prefixes::HOOK_FRONT;
const END_ROW: &[u8] = prefixes::HOOK_END;

/// The cause of a command that the host sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// An event of a hook. It runs until it has succeeded once.
    Event(u128),
    /// An occurrence of a schedule. It runs only if the last one is still `previous_ms`, and not early.
    Occurrence { previous_ms: u64, at_ms: u64 },
}

impl Trigger {
    /// The event that has an id at the hook with this user.
    pub fn event(user: &str, id: &str) -> Trigger {
        let hash = blake3::hash([user, id].join("\n").as_bytes());
        Trigger::Event(u128::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at])))
    }
}

/// An occurrence that has crashed until the next one was due.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FailedOccurrence {
    /// The user of the schedule.
    #[prost(string, tag = "1")]
    pub user: String,
    /// As in [`Trigger::Occurrence`].
    #[prost(uint64, tag = "2")]
    pub previous_ms: u64,
    #[prost(uint64, tag = "3")]
    pub at_ms: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub command: Bytes,
}

/// The last occurrence of the schedule with this user; 0 if there was none.
pub fn last_occurrence_ms(view: &dyn View, user: &str) -> Result<u64, Fault> {
    number(view.get(Table::Leases, &schedule_row(user))?.as_deref())
}

impl BatchRun<'_> {
    /// Applies the command of a trigger. A repetition succeeds with an empty answer.
    pub(super) fn triggered(&mut self, operation: &Operation, trigger: Trigger) -> Result<OutcomeAt, Abort> {
        self.close_key_entry();
        let outcome = match trigger {
            Trigger::Event(id) => {
                self.blame_event(id);
                self.run_for_unknown_caller();
                self.apply_event(operation, &id.to_be_bytes())?
            }
            Trigger::Occurrence { previous_ms, at_ms } => {
                self.apply_occurrence(operation, previous_ms, at_ms)?
            }
        };
        Ok(self.here(outcome))
    }

    /// Counts an occurrence as run. Returns false if the last one is no longer `previous_ms`.
    pub(super) fn pass_occurrence(
        &mut self,
        user: &str,
        previous_ms: u64,
        at_ms: u64,
    ) -> Result<bool, Fault> {
        let row = schedule_row(user);
        let is_next = read(self.host_rows().0, &row)? == previous_ms;
        if is_next {
            write(self.host_rows().0, &row, at_ms);
        }
        Ok(is_next)
    }

    fn apply_event(&mut self, operation: &Operation, id: &[u8]) -> Result<Outcome, Abort> {
        if self.host_rows().0.get(Table::Leases, &event_row(id))?.is_some() {
            return Ok(done());
        }
        let outcome = self.operation(operation)?;
        if matches!(outcome, Outcome::Ok(_)) {
            // The replay files of earlier versions lack the row.
            let has_shift = self.version >= ClusterVersion::ELAPSED_TIME;
            let shift_ms = if has_shift { read_shift(self.host_rows().0)? } else { 0 };
            let now_ms = self.time_ms.saturating_sub_signed(shift_ms);
            remember(self.host_rows().0, id, now_ms)?;
        }
        Ok(outcome)
    }

    fn apply_occurrence(
        &mut self,
        operation: &Operation,
        previous_ms: u64,
        at_ms: u64,
    ) -> Result<Outcome, Abort> {
        let row = schedule_row(operation.account());
        if read(self.host_rows().0, &row)? != previous_ms || at_ms > self.time_ms {
            return Ok(done());
        }
        let outcome = self.operation(operation)?;
        let has_run = match &outcome {
            Outcome::Ok(_) => true,
            Outcome::Refused(refusal) => refusal.code != BAD_CALL_CODE && !self.awaits_index(&outcome)?,
            Outcome::Host(_) => false,
        };
        if has_run {
            write(self.host_rows().0, &row, at_ms);
        }
        Ok(outcome)
    }
}

/// Adds an event, and deletes a few expired ones.
fn remember(overlay: &mut Overlay, id: &[u8], now_ms: u64) -> Result<(), Fault> {
    let (front, end) = (read(overlay, FRONT_ROW)?, read(overlay, END_ROW)?);
    for position in front..end.min(front + EXPIRY_FACTOR) {
        let oldest = event_row(&overlay.get(Table::Leases, &queue_row(position))?.ok_or_else(damaged)?);
        if read(overlay, &oldest)?.saturating_add(EVENT_TTL_MS) > now_ms {
            break;
        }
        overlay.put(Table::Leases, oldest, None);
        overlay.put(Table::Leases, queue_row(position), None);
        write(overlay, FRONT_ROW, position + 1);
    }
    write(overlay, &event_row(id), now_ms);
    overlay.put(Table::Leases, queue_row(end), Some(Bytes::copy_from_slice(id)));
    write(overlay, END_ROW, end + 1);
    Ok(())
}

/// Lets all events keep their age while the machine's time jumps.
pub(super) fn shift_events(overlay: &mut Overlay, by_ms: i64) -> Result<(), Fault> {
    if read(overlay, END_ROW)? > 0 {
        let shift_ms = read_shift(overlay)?.saturating_add(by_ms);
        write(overlay, prefixes::HOOK_SHIFT, shift_ms.cast_unsigned());
    }
    Ok(())
}

fn read_shift(overlay: &Overlay) -> Result<i64, Fault> {
    read(overlay, prefixes::HOOK_SHIFT).map(u64::cast_signed)
}

fn read(overlay: &Overlay, key: &[u8]) -> Result<u64, Fault> {
    number(overlay.get(Table::Leases, key)?.as_deref())
}

fn write(overlay: &mut Overlay, key: &[u8], value: u64) {
    overlay.put(Table::Leases, key.to_vec(), Some(Bytes::copy_from_slice(&value.to_be_bytes())));
}

fn number(row: Option<&[u8]>) -> Result<u64, Fault> {
    row.map_or(Ok(0), |row| row.try_into().map(u64::from_be_bytes).map_err(|_| damaged()))
}

fn event_row(id: &[u8]) -> Vec<u8> {
    [prefixes::HOOK_EVENT, id].concat()
}

fn queue_row(position: u64) -> Vec<u8> {
    [prefixes::HOOK_PLACE, &position.to_be_bytes()].concat()
}

fn schedule_row(user: &str) -> Vec<u8> {
    [prefixes::SCHEDULE, user.as_bytes()].concat()
}

fn damaged() -> Fault {
    Fault::new(format!("the row of a hook or a schedule is damaged. {REPAIR}"))
}
