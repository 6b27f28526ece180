//! Reports refused timers: to the guard if they show a faulty upgrade, and to operators if they repeat. A
//! repeating timer continues, so it never becomes a failed entry.

use prost::Message;

use super::entry::{Entry, Kind, Receipt, Status};
use super::is_library_step;
use crate::id::ClusterVersion;
use crate::machine::apply::BatchRun;

/// The code with which a typed machine refuses a call that it cannot decode.
const UNDECODABLE: u32 = 2;

/// How the last ticks of a repeating timer ended, apart from those that crashed.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Ticks {
    /// The first bytes of the digest of the module that ran the last tick.
    #[prost(fixed64, tag = "1")]
    pub module: u64,
    /// The ticks that were refused in a row.
    #[prost(uint32, tag = "2")]
    pub refusals: u32,
    /// Whether that module has refused all its ticks, and the tick before them was not refused.
    #[prost(bool, tag = "3")]
    pub is_regression: bool,
}

impl BatchRun<'_> {
    /// Whether a timer is the step of a migration that the present module does not have, as after a rollback
    /// of the code. The next upgrade starts the migration again.
    pub(super) fn is_obsolete_step(&self, entry: &Entry, receipt: &Receipt) -> bool {
        let is_step = entry.kind() == Kind::Timer && is_library_step(&entry.payload);
        is_step && receipt.code == UNDECODABLE && self.version >= ClusterVersion::DEFERRED_LIMITS
    }

    /// Counts a timer that does not repeat, or a reply, for the guard, if a typed machine has refused it
    /// because its task was renamed or has other parameters.
    pub(super) fn count_lost_task(&mut self, entry: &Entry, receipt: &Receipt) {
        let is_lost = receipt.code == UNDECODABLE && entry.payload.starts_with(b"{\"");
        if is_lost && self.version >= ClusterVersion::DEFERRED_LIMITS {
            self.count_crash();
        }
    }

    /// Counts and logs the tick that has just ended with `receipt`. Returns the timer's new record.
    pub(super) fn count_tick(&mut self, timer: &Entry, receipt: &Receipt) -> Option<Ticks> {
        if self.version < ClusterVersion::DEFERRED_LIMITS {
            return timer.ticks;
        }
        let module = u64::from_be_bytes(*self.module?.0.first_chunk()?);
        match receipt.status() {
            Status::Answered => return Some(Ticks { module, ..Ticks::default() }),
            Status::Refused => {}
            _ => return timer.ticks,
        }
        let last = timer.ticks.unwrap_or_default();
        let is_regression = if last.module == module { last.is_regression } else { timer.reason.is_empty() };
        // A guard must not blame a module for a timer that was refused before, or is only now and then.
        if is_regression {
            self.count_crash();
        }
        let refusals = last.refusals.saturating_add(1);
        if refusals.is_power_of_two() {
            let id = timer.id;
            self.note_warning(format!("the repeating timer {id} was {receipt} ({refusals} in a row)"));
        }
        Some(Ticks { module, refusals, is_regression })
    }
}
