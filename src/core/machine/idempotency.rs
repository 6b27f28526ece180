//! Idempotency keys: a command with a key is applied once, and its repetitions get its first outcome.
//!
//! Each user has separate keys, and a separate limit on their bytes, so that no user can take the room of
//! another. A repetition has the bytes of the first command or, from cluster version 9 on, its fingerprint.
//!
//! A key expires when its first use is older than the setting `idempotency_ttl`, by elapsed time. Commands
//! with keys delete more expired keys than they add, which keeps pace with any load; the leader proposes
//! [`Act::ExpireKeys`](super::batch::Act::ExpireKeys) for the rest.
//!
//! A fork keeps the keys: they describe exactly the commands that the restored state contains.
//!
//! # Layout
//! - `key`: the spellings of a key; `rows`: its stored form; `answers`: drops the old answers of strangers
//! - `field`: the forms in which an operation carries a key
//! - `claims`: tells the uses of a key in two organizations apart

mod answers;
pub mod claims;
pub mod field;
pub mod key;
pub mod rows;

use self::field::KeyField;
use self::key::IdempotencyKey;
use self::rows::{KeyRecord, KeyRows, OpenEntry};
use super::apply::{Abort, BatchRun, done};
use super::batch::Operation;
use super::outcome::{HostCode, Outcome, OutcomeAt};
use super::principal::{CallerKind, Principal};
use super::quota::Quota;
use super::settings::{DEFAULTS, Settings};
use super::view::View;
use crate::error::Fault;
use crate::id::ClusterVersion;

/// One [`Act::ExpireKeys`](super::batch::Act::ExpireKeys) ends after this many keys.
pub(super) const EXPIRY_STEP_KEYS: usize = 2_000;
/// The bytes that a key counts besides its answer.
pub const KEY_OVERHEAD_BYTES: u64 = 160;
/// The default of `idempotency_bytes` in a stored machine, from cluster version 9 on: a day of 500 commands a
/// second, with answers of over 200 bytes.
pub const STORED_BYTES_DEFAULT: u64 = 16 << 30;
/// Of that default, a stranger's large answers take one in this many parts.
const DEFAULT_ANSWER_PARTS: u64 = STORED_BYTES_DEFAULT / DEFAULTS.idempotency_bytes;

/// The log time from which a machine has keys to delete. `None` if it has no keys.
pub fn next_expiry_ms(view: &dyn View, settings: &Settings) -> Result<Option<u64>, Fault> {
    Ok(rows::oldest_ms(view)?.map(|used_ms| used_ms.saturating_add(settings.in_force().idempotency_ttl_ms)))
}

/// The limits on the keys of one user.
#[derive(Clone, Copy, Debug)]
pub struct KeyLimits {
    /// The bytes of keys and answers from which the user gets no further key.
    pub bytes_max: u64,
    /// The bytes of large answers from which the oldest are dropped. `None` if all answers are kept.
    answer_bytes_max: Option<u64>,
}

impl KeyLimits {
    /// The limits for the user of an operation. Strangers get the [large default](STORED_BYTES_DEFAULT) only
    /// if their answers cannot use it up, and while the disks have room.
    pub fn of(
        operation: &Operation,
        settings: &Settings,
        version: ClusterVersion,
        has_large_default: bool,
    ) -> KeyLimits {
        let (principal, quota) = (Principal::of(&operation.user), Quota::of(operation));
        let drops_answers = principal.is_stranger() && version >= ClusterVersion::STRANGER_ROOM;
        let may_grow = !principal.is_stranger() || drops_answers && !quota.is_frozen();
        let (bytes, answer_parts) = match settings.idempotency_bytes {
            None if has_large_default && may_grow => (STORED_BYTES_DEFAULT, DEFAULT_ANSWER_PARTS),
            set => (set.unwrap_or(DEFAULTS.idempotency_bytes), 2),
        };
        let bytes = bytes.div_ceil(if principal.kind == CallerKind::EndUser { 10 } else { 1 });
        let state_bytes_max = quota.state_bytes_max.filter(|_| !drops_answers);
        KeyLimits {
            bytes_max: bytes.min(state_bytes_max.unwrap_or(u64::MAX)),
            answer_bytes_max: drops_answers.then_some(bytes / answer_parts),
        }
    }
}

/// The outcome that a view has for the key of an operation, whatever its command is.
pub fn outcome_in(view: &dyn View, operation: &Operation) -> Result<Option<OutcomeAt>, Fault> {
    rows::record_in(view, operation.account(), IdempotencyKey::of(operation))?
        .map(KeyRecord::first)
        .transpose()
}

impl BatchRun<'_> {
    /// Applies a command with an idempotency key once, however often it is sent.
    pub(super) fn idempotent(
        &mut self,
        operation: &Operation,
        field: KeyField,
        command: &[u8],
    ) -> Result<OutcomeAt, Abort> {
        let user = operation.account();
        let mut entry = match self.key_entry.take_if(|entry| entry.accepts(user)) {
            Some(entry) => entry,
            None => {
                self.close_key_entry();
                let is_compact = self.version >= ClusterVersion::STABLE_KEYS;
                self.keys().open(user, is_compact)?
            }
        };
        let outcome = self.apply_once(&mut entry, operation, field, command);
        self.key_entry = Some(entry);
        outcome
    }

    fn apply_once(
        &mut self,
        entry: &mut OpenEntry,
        operation: &Operation,
        field: KeyField,
        command: &[u8],
    ) -> Result<OutcomeAt, Abort> {
        let claims = field.claims().filter(|_| self.version >= ClusterVersion::TOKEN_RULES);
        // A leader may learn of the cluster's version after the node that added a fingerprint, so the key is
        // read in the same way in batches of all versions.
        let call = entry.call(field.key(), command, claims);
        if let Some(record) = self.keys().find(entry, &call)? {
            if !record.is_of(&call) {
                return Ok(self.here(Outcome::Host(HostCode::KeyReused)));
            }
            return Ok(record.first()?);
        }
        let has_large_default = entry.is_compact() && !self.is_resident();
        let limits = KeyLimits::of(operation, &self.settings, self.version, has_large_default);
        self.keys().drop_old_answers(entry, limits)?;
        if entry.user_bytes() >= limits.bytes_max {
            return Ok(self.here(Outcome::Host(HostCode::TooManyKeys)));
        }
        let outcome = self.operation(operation)?;
        let first = self.here(outcome);
        if is_final(&first.outcome) && !self.awaits_index(&first.outcome)? {
            self.keys().insert(entry, call, &first);
            if limits.answer_bytes_max.is_some() {
                self.keys().list_answer(entry, first.outcome.answer_bytes())?;
            }
        }
        Ok(first)
    }

    /// Queues the latest keys. Must precede any other kind of operation, and the end of the batch.
    pub(super) fn close_key_entry(&mut self) {
        if let Some(entry) = self.key_entry.take() {
            self.keys().close(entry);
        }
    }

    /// Applies [`Act::ExpireKeys`](super::batch::Act::ExpireKeys).
    pub(super) fn expire_keys(&mut self) -> Result<Outcome, Abort> {
        self.keys().expire(EXPIRY_STEP_KEYS)?;
        Ok(done())
    }

    pub(super) fn keys(&mut self) -> KeyRows<'_> {
        let (now_ms, ttl_ms) = (self.time_ms, self.settings.in_force().idempotency_ttl_ms);
        KeyRows { overlay: self.host_rows().0, now_ms, ttl_ms }
    }
}

/// Whether an outcome is stored with its key. A command that met a limit may be sent again when there is
/// room. A failure of the guest is final, like a refusal: the client learns from it that the command was not
/// applied, so a delayed copy must not be applied later.
fn is_final(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Ok(_) | Outcome::Refused(_) => true,
        Outcome::Host(code) => matches!(code, HostCode::Trapped | HostCode::Exhausted),
    }
}
