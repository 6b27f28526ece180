//! Limits the timers, messages and replies by their work and their owners, from cluster version 9 on.
//!
//! An operation names up to 1,000 entries, whatever they cost. Those that exceed the budget stay in their
//! outbox, and its leader proposes them again. Fuel differs between replicas, so it cannot count here: the
//! leader limits the time of an operation instead (`node::outbox::delivery`).

use super::entry::Entry;
use crate::id::ClusterVersion;
use crate::machine::apply::BatchRun;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::quota::Owner;

/// The bytes of commands and of their writes after which an operation runs no further command.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// A crash costs a new instance, or another run of the batch. It counts as this many bytes.
const CRASH_BYTES: usize = BATCH_BYTES_MAX / 16;

/// The work of a batch's timers, messages and replies so far.
#[derive(Default)]
pub(in crate::machine) struct DeferredWork {
    bytes: usize,
    /// Whether the current operation has run a command. Its first always runs, so that no lane starves.
    pub has_begun: bool,
    /// The limits that the current step has for owners, in place of those in their entries.
    pub owners: Vec<Owner>,
}

impl BatchRun<'_> {
    /// Whether the batch may run another timer, message or reply. None runs between the crash that fires a
    /// guard and the guard's rollback.
    pub(super) fn may_run_deferred(&self) -> bool {
        let has_room = !self.deferred.has_begun || self.deferred.bytes < BATCH_BYTES_MAX;
        self.version < ClusterVersion::DEFERRED_LIMITS
            || has_room && !self.safeguards.fires_with(self.tally.crashes)
    }

    /// Charges the next input to the owner of a timer or reply.
    pub(super) fn charge_owner_of(&mut self, entry: &Entry) {
        let stored = entry.owner.as_deref();
        let changed =
            stored.and_then(|stored| self.deferred.owners.iter().find(|owner| owner.user == stored.user));
        let changed = changed.cloned();
        self.call_state().set_owner(changed.as_ref().or(stored));
        self.blame(stored.map_or("", |owner| owner.user.as_str()));
    }

    /// Counts the command that has just ended.
    pub(super) fn count_deferred(&mut self, command_bytes: usize, outcome: &Outcome) {
        let effect_bytes = match outcome {
            Outcome::Ok(_) => self.call_state().write_bytes(),
            Outcome::Host(HostCode::Trapped | HostCode::Exhausted) => CRASH_BYTES,
            Outcome::Refused(_) | Outcome::Host(_) => 0,
        };
        self.deferred.bytes += command_bytes + effect_bytes;
        self.deferred.has_begun = true;
    }
}
