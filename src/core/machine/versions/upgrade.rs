//! The safeguards that an upgrade sets up, and the recognition of an upgrade that is sent again.

use bytes::Bytes;
use prost::Message;

use super::decode;
use super::effects::Effects;
use super::history::{Cause, History};
use super::safeguards::{Guard, KeptState};
use crate::error::Fault;
use crate::id::{ClusterVersion, Digest};
use crate::machine::apply::BatchRun;
use crate::machine::batch::Upgrade;
use crate::machine::outcome::Outcome;
use crate::machine::prefixes;
use crate::machine::view::Table;

const KEY: &[u8] = prefixes::LAST_UPGRADE;

/// The request and the answer of the last upgrade.
#[derive(Clone, PartialEq, Eq, Message)]
struct LastUpgrade {
    #[prost(uint64, tag = "1")]
    index: u64,
    /// Has the hash of the argument in its place.
    #[prost(message, required, tag = "2")]
    request: Upgrade,
    #[prost(bytes = "bytes", tag = "3")]
    answer: Bytes,
}

fn hashed(upgrade: &Upgrade) -> Upgrade {
    let argument = Bytes::copy_from_slice(blake3::hash(&upgrade.argument).as_bytes());
    Upgrade { argument, ..upgrade.clone() }
}

impl BatchRun<'_> {
    /// Answers an upgrade with the module and the argument of the last change, so that no migration runs
    /// twice. Returns `None` for any other upgrade.
    pub(in crate::machine) fn repeat_upgrade(&mut self, upgrade: &Upgrade) -> Result<Option<Outcome>, Fault> {
        if self.version < ClusterVersion::REPETITIONS || upgrade.module() != self.module {
            return Ok(None);
        }
        let Some(change) = History::of_batch(self.host_rows().0)?.changes.pop() else { return Ok(None) };
        let last: LastUpgrade = decode(self.host_rows().0.get(Table::Leases, KEY)?)?;
        let (request, first) = (hashed(upgrade), &last.request);
        // An operator may upgrade to the present module now and then, only to have the state kept.
        let wants_new_state =
            change.module == change.previous && self.safeguards.kept.is_none() && upgrade.keep_ms > 0;
        if last.index != change.index || first.argument != request.argument || wants_new_state {
            return Ok(None);
        }
        if let Some(code) = self.skip_failed_input() {
            return Ok(Some(Outcome::Host(code)));
        }
        if request.keep_ms != first.keep_ms {
            self.keep_longer(upgrade.keep_ms);
        }
        if (request.guard_ms, request.guard_crashes) != (first.guard_ms, first.guard_crashes) {
            self.start_guard(upgrade);
        }
        self.write_last_upgrade(&LastUpgrade { request, ..last.clone() });
        Ok(Some(Outcome::Ok(last.answer)))
    }

    /// Records an upgrade that has succeeded, and replaces the safeguards that are no longer needed.
    pub(in crate::machine) fn safeguard(
        &mut self,
        upgrade: &Upgrade,
        previous: Digest,
        answer: &Bytes,
    ) -> Result<(), Fault> {
        let has_new_rules = self.version >= ClusterVersion::REPETITIONS;
        let is_same_code = upgrade.module == previous.0;
        let is_state_needed = has_new_rules && self.is_kept_state_needed(upgrade, is_same_code)?;
        let guard = self.safeguards.guard.filter(|_| has_new_rules && is_same_code);
        self.record_change(Cause::Upgrade, &upgrade.module, previous)?;
        self.safeguards.guard = guard;
        self.start_guard(upgrade);
        match is_state_needed {
            true => self.keep_longer(upgrade.keep_ms),
            false => self.replace_kept_state(upgrade.keep_ms, previous),
        }
        if has_new_rules {
            let last = LastUpgrade { index: self.index.0, request: hashed(upgrade), answer: answer.clone() };
            self.write_last_upgrade(&last);
        }
        Ok(())
    }

    /// Whether the present state is no substitute for the kept one: code that was found faulty has written
    /// to it, or a rollback to it would not return to other code.
    fn is_kept_state_needed(&mut self, upgrade: &Upgrade, is_same_code: bool) -> Result<bool, Fault> {
        let history = History::of_batch(self.host_rows().0)?;
        let Some(kept) = &self.safeguards.kept else { return Ok(false) };
        Ok(history.changes.last().is_some_and(|last| last.cause() != Cause::Upgrade)
            || self.safeguards.alarm.is_some()
            || self.safeguards.has_guard_fired()
            || is_same_code && kept.module != upgrade.module)
    }

    /// Keeps the kept state for at least this time from now. Zero discards it.
    fn keep_longer(&mut self, keep_ms: u64) {
        if keep_ms == 0 {
            self.safeguards.discard_state();
        } else if let Some(kept) = &mut self.safeguards.kept {
            kept.until_ms = kept.until_ms.max(self.time_ms.saturating_add(keep_ms));
        }
    }

    fn replace_kept_state(&mut self, keep_ms: u64, previous: Digest) {
        self.safeguards.discard_state();
        self.safeguards.kept = (keep_ms > 0).then(|| KeptState {
            index: self.index.0,
            time_ms: self.time_ms,
            until_ms: self.time_ms.saturating_add(keep_ms),
            module: previous.0.to_vec(),
            generation: self.safeguards.discarded + 1,
            leases: self.before.leases.live,
            sessions: self.before.leases.sessions,
            ..KeptState::default()
        });
        if keep_ms > 0 && self.version >= ClusterVersion::REPETITIONS {
            Effects::begin(self.index.0, self.host_rows().0);
        }
    }

    /// Starts the guard that an upgrade asks for, unless one has fired and waits for its rollback.
    fn start_guard(&mut self, upgrade: &Upgrade) {
        if upgrade.guard_ms > 0 && !self.safeguards.has_guard_fired() {
            self.safeguards.culprits.clear();
            self.safeguards.guard = Some(Guard {
                until_ms: self.time_ms.saturating_add(upgrade.guard_ms),
                crashes_max: upgrade.guard_crashes.max(1),
                ..Guard::default()
            });
        }
    }

    fn write_last_upgrade(&mut self, last: &LastUpgrade) {
        self.host_rows().0.put(Table::Leases, KEY.to_vec(), Some(last.encode_to_vec().into()));
    }
}
