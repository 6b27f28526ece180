//! Keeps one stranger from firing a guard.
//!
//! Each end user counts once, for all crashes of the user's commands and queries, and of the leases, timers,
//! messages and replies that those have caused. Anonymous callers never count, because anybody can also be
//! one of them.
//!
//! An event of a hook counts like an end user: its provider repeats it, and a stranger may have caused it.

use super::safeguards::Safeguards;
use crate::error::Fault;
use crate::machine::apply::BatchRun;
use crate::machine::principal::{CallerKind, Principal};
use crate::machine::quota;

/// The most end users that a guard remembers. After so many, every crash of another one counts.
pub(super) const CULPRITS_MAX: usize = 256;

/// Identifies the caller that has caused a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Culprit(pub u64);

impl Culprit {
    pub const TRUSTED: Culprit = Culprit(0);
    pub const ANONYMOUS: Culprit = Culprit(1);

    pub fn of(user: &str) -> Culprit {
        let Principal { kind, name, .. } = Principal::of(user);
        match kind {
            CallerKind::Trusted => Culprit::TRUSTED,
            CallerKind::Anonymous => Culprit::ANONYMOUS,
            CallerKind::EndUser => {
                let hash = blake3::hash(name.as_bytes());
                Culprit(u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at])).max(2))
            }
        }
    }
}

impl Safeguards {
    /// Records the culprit of a crash, and returns whether the guard counts that crash.
    pub(super) fn admit_crash(&mut self, culprit: Culprit) -> bool {
        let Some(guard) = self.guard.filter(|_| culprit != Culprit::TRUSTED) else { return true };
        if culprit == Culprit::ANONYMOUS || self.culprits.contains(&culprit.0) {
            return false;
        }
        if self.culprits.len() < CULPRITS_MAX {
            self.culprits.push(culprit.0);
        }
        self.culprits.len() > 1 || guard.crashes_max > 1
    }
}

impl BatchRun<'_> {
    /// Attributes the crashes of the next inputs to `user`.
    pub(in crate::machine) fn blame(&mut self, user: &str) {
        if self.safeguards.guard.is_some() {
            self.tally.culprit = Culprit::of(user);
        }
    }

    /// Attributes them to an event of a hook.
    pub(in crate::machine) fn blame_event(&mut self, id: u128) {
        self.tally.culprit = Culprit((id as u64).max(2));
    }

    /// Attributes them to the owner of a lease.
    pub(in crate::machine) fn blame_owner_of(&mut self, lease: u64) -> Result<(), Fault> {
        if self.safeguards.guard.is_some() {
            let owner = quota::lease_owner(self.host_rows().0, lease)?;
            self.blame(owner.as_deref().unwrap_or_default());
        }
        Ok(())
    }

    /// Counts the last input as a crash.
    pub(in crate::machine) fn count_crash(&mut self) {
        self.tally.crashes += u32::from(self.safeguards.admit_crash(self.tally.culprit));
    }
}
