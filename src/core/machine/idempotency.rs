//! Idempotency keys: a command with a key is applied once, and its repetitions get its first outcome.
//!
//! The rows are in `Table::Leases`, which snapshots of resident machines include. A machine without keys has
//! none of them.
//!
//! | row | meaning |
//! | --- | --- |
//! | `i` id | the record of a key: the hash of its command, and the first outcome |
//! | `q` position | an entry of the queue, which has all keys in the order of their first use |
//! | `c` | both ends of the queue |
//! | `b` name | the bytes that the keys of a user take |
//!
//! The id is the hash of the user and the key, so each user has separate keys. Each also has a separate limit
//! on bytes, so that no user can take the room of another.
//!
//! A key expires when its first use is older than the setting `idempotency_ttl`. The log's clock never goes
//! back, so the expired keys are at the front of the queue. Each command with a key deletes a few of them,
//! which keeps pace with any load; the leader proposes [`Act::ExpireKeys`](super::batch::Act::ExpireKeys) for
//! the rest. No step scans rows, because deleted rows slow a scan on disk until they are compacted.
//!
//! A repetition has the bytes of the first command or, from cluster version 9 on, its fingerprint.
//!
//! A fork keeps the keys: they describe exactly the commands that the restored state contains.

pub mod key;

use bytes::Bytes;
use prost::Message;

use self::key::IdempotencyKey;
use super::apply::{Abort, BatchRun, done};
use super::batch::Operation;
use super::outcome::{HostCode, Outcome, OutcomeAt, OutcomeRow};
use super::overlay::Overlay;
use super::principal::{CallerKind, Principal};
use super::settings::{InForce, Settings};
use super::view::{Span, Table, View};
use crate::error::{Fault, REPAIR};
use crate::id::ClusterVersion;

/// The most entries of the queue that one [`Act::ExpireKeys`](super::batch::Act::ExpireKeys) visits.
pub(super) const EXPIRY_STEP_ENTRIES: usize = 2_000;
/// The most entries that a command with a key visits: more than the one that it adds.
const COMMAND_STEP_ENTRIES: usize = 2;
/// The bytes that a key counts besides its answer. Its two rows take about as many.
pub const KEY_OVERHEAD_BYTES: u64 = 160;

/// The records of all keys.
pub(super) const RECORD_ROWS: Span = Span { start: b"i", end: Some(b"j") };
const QUEUE_KEY: &[u8] = b"c";

/// The stored form of a key.
#[derive(Clone, PartialEq, Message)]
pub(super) struct KeyRecord {
    /// The blake3 hash of the command.
    #[prost(bytes = "vec", tag = "1")]
    pub command_hash: Vec<u8>,
    /// The log time of the first use.
    #[prost(uint64, tag = "2")]
    pub used_ms: u64,
    /// The position of its entry in the queue.
    #[prost(uint64, tag = "3")]
    pub position: u64,
    #[prost(message, required, tag = "4")]
    pub outcome: OutcomeRow,
    /// The fingerprint of a typed call. From cluster version 9 on.
    #[prost(bytes = "vec", optional, tag = "5")]
    pub fingerprint: Option<Vec<u8>>,
}

/// An entry of the queue. It has all that is needed to delete a key without reading the answer.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct QueueEntry {
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub used_ms: u64,
    #[prost(string, tag = "3")]
    pub user: String,
    /// The bytes that the key counts for its user.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
}

/// The ends of the queue. A position between them has no entry if its key was used again after it expired.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct KeyQueue {
    #[prost(uint64, tag = "1")]
    pub front: u64,
    /// The position of the next entry.
    #[prost(uint64, tag = "2")]
    pub end: u64,
    /// No key in the queue was first used before this time.
    #[prost(uint64, tag = "3")]
    pub oldest_ms: u64,
}

/// The log time from which a machine has keys to delete. `None` if it has no keys.
pub fn next_expiry_ms(view: &dyn View, settings: &Settings) -> Result<Option<u64>, Fault> {
    let queue: Option<KeyQueue> = view.get(Table::Leases, QUEUE_KEY)?.map(|row| decode(&*row)).transpose()?;
    Ok(queue.map(|queue| queue.oldest_ms.saturating_add(settings.in_force().idempotency_ttl_ms)))
}

/// The bytes of keys from which the user of an operation gets no further key.
pub fn bytes_max(settings: &InForce, operation: &Operation) -> u64 {
    let parts = if Principal::of(&operation.user).kind == CallerKind::EndUser { 10 } else { 1 };
    let state_bytes_max = operation.quota.as_deref().and_then(|quota| quota.state_bytes_max);
    settings.idempotency_bytes.div_ceil(parts).min(state_bytes_max.unwrap_or(u64::MAX))
}

/// The outcome that a view has for the key of an operation, whatever its command is.
pub fn outcome_in(view: &dyn View, operation: &Operation) -> Result<Option<OutcomeAt>, Fault> {
    let key = IdempotencyKey::of(operation);
    for text in [key.text, key.other_spelling().as_str()] {
        if let Some(row) = view.get(Table::Leases, &record_key(&id_of(operation.account(), text)))? {
            let record: KeyRecord = decode(&*row)?;
            return record.outcome.outcome().map(Some).ok_or_else(damaged);
        }
    }
    Ok(None)
}

impl BatchRun<'_> {
    /// Applies a command with an idempotency key once, however often it is sent.
    pub(super) fn idempotent(&mut self, operation: &Operation, command: &[u8]) -> Result<OutcomeAt, Abort> {
        let user = operation.account();
        // A leader may learn of the cluster's version after the node that added a fingerprint, so the key is
        // read in the same way in batches of all versions.
        let (key, is_stable) = (IdempotencyKey::of(operation), self.version >= ClusterVersion::STABLE_KEYS);
        let (id, command_hash) = (id_of(user, key.text), blake3::hash(command).as_bytes().to_vec());
        let fingerprint = key.fingerprint.filter(|_| is_stable).map(|hash| hash.as_bytes().to_vec());
        self.keys().expire(COMMAND_STEP_ENTRIES)?;
        let found = match self.keys().find(&id)? {
            None if is_stable => self.keys().find(&id_of(user, &key.other_spelling()))?,
            found => found,
        };
        if let Some(record) = found {
            let is_same_call = fingerprint.is_some() && record.fingerprint == fingerprint;
            if record.command_hash != command_hash && !is_same_call {
                return Ok(self.here(Outcome::Host(HostCode::KeyReused)));
            }
            return Ok(record.outcome.outcome().ok_or_else(damaged)?);
        }
        if self.keys().bytes_of(user)? >= bytes_max(&self.settings.in_force(), operation) {
            return Ok(self.here(Outcome::Host(HostCode::TooManyKeys)));
        }
        let outcome = self.operation(operation)?;
        let first = self.here(outcome);
        if is_final(&first.outcome) && !self.awaits_index(&first.outcome)? {
            self.keys().insert(&id, user, command_hash, fingerprint, &first)?;
        }
        Ok(first)
    }

    /// Applies [`Act::ExpireKeys`](super::batch::Act::ExpireKeys).
    pub(super) fn expire_keys(&mut self) -> Result<Outcome, Abort> {
        self.keys().expire(EXPIRY_STEP_ENTRIES)?;
        Ok(done())
    }

    fn keys(&mut self) -> KeyRows<'_> {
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

/// The keys of a machine, at the time of a batch.
struct KeyRows<'o> {
    overlay: &'o mut Overlay,
    now_ms: u64,
    ttl_ms: u64,
}

impl KeyRows<'_> {
    /// The record of a key that has not expired. An expired one is deleted.
    fn find(&mut self, id: &[u8]) -> Result<Option<KeyRecord>, Fault> {
        let Some(record) = self.read::<KeyRecord>(&record_key(id))? else { return Ok(None) };
        if !self.has_expired(record.used_ms) {
            return Ok(Some(record));
        }
        let entry = self.read(&entry_key(record.position))?.ok_or_else(damaged)?;
        self.remove(record.position, &entry)?;
        Ok(None)
    }

    fn insert(
        &mut self,
        id: &[u8],
        user: &str,
        command_hash: Vec<u8>,
        fingerprint: Option<Vec<u8>>,
        first: &OutcomeAt,
    ) -> Result<(), Fault> {
        let used_ms = self.now_ms;
        let queue = self.read(QUEUE_KEY)?.unwrap_or(KeyQueue { front: 0, end: 0, oldest_ms: used_ms });
        let answer_bytes = match &first.outcome {
            Outcome::Ok(answer) => answer.len(),
            Outcome::Refused(refusal) => refusal.message.len(),
            Outcome::Host(_) => 0,
        };
        let (position, bytes) = (queue.end, KEY_OVERHEAD_BYTES + answer_bytes as u64);
        let outcome = OutcomeRow::of(first);
        let record = KeyRecord { command_hash, used_ms, position, outcome, fingerprint };
        let entry = QueueEntry { id: id.to_vec(), used_ms, user: user.to_owned(), bytes };
        self.write(record_key(id), Some(record));
        self.write(entry_key(position), Some(entry));
        self.write(QUEUE_KEY.to_vec(), Some(KeyQueue { end: position + 1, ..queue }));
        self.write(user_key(user), Some(self.bytes_of(user)? + bytes));
        Ok(())
    }

    /// Deletes expired keys from the front of the queue, and visits at most `entries_max` positions.
    fn expire(&mut self, entries_max: usize) -> Result<(), Fault> {
        let queue = self.read::<KeyQueue>(QUEUE_KEY)?;
        let Some(mut queue) = queue.filter(|queue| self.has_expired(queue.oldest_ms)) else { return Ok(()) };
        for position in (queue.front..queue.end).take(entries_max) {
            if let Some(entry) = self.read::<QueueEntry>(&entry_key(position))? {
                queue.oldest_ms = entry.used_ms;
                if !self.has_expired(entry.used_ms) {
                    break;
                }
                self.remove(position, &entry)?;
            }
            queue.front = position + 1;
        }
        self.write(QUEUE_KEY.to_vec(), (queue.front < queue.end).then_some(queue));
        Ok(())
    }

    fn remove(&mut self, position: u64, entry: &QueueEntry) -> Result<(), Fault> {
        self.overlay.put(Table::Leases, record_key(&entry.id), None);
        self.overlay.put(Table::Leases, entry_key(position), None);
        let left = self.bytes_of(&entry.user)?.checked_sub(entry.bytes).ok_or_else(damaged)?;
        self.write(user_key(&entry.user), (left > 0).then_some(left));
        Ok(())
    }

    fn bytes_of(&self, user: &str) -> Result<u64, Fault> {
        Ok(self.read(&user_key(user))?.unwrap_or_default())
    }

    fn has_expired(&self, used_ms: u64) -> bool {
        used_ms.saturating_add(self.ttl_ms) <= self.now_ms
    }

    fn read<M: Message + Default>(&self, key: &[u8]) -> Result<Option<M>, Fault> {
        self.overlay.get(Table::Leases, key)?.map(decode).transpose()
    }

    fn write(&mut self, key: Vec<u8>, row: Option<impl Message>) {
        self.overlay.put(Table::Leases, key, row.map(|row| Bytes::from(row.encode_to_vec())));
    }
}

fn decode<M: Message + Default>(row: impl bytes::Buf) -> Result<M, Fault> {
    M::decode(row).map_err(|_| damaged())
}

fn damaged() -> Fault {
    Fault::new(format!("the row of an idempotency key is damaged. {REPAIR}"))
}

/// The id of a user's key. The length of the name comes first, so that no two pairs give the same input.
fn id_of(user: &str, key: &str) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(user.len() as u64).to_be_bytes()).update(user.as_bytes()).update(key.as_bytes());
    hasher.finalize().into()
}

fn record_key(id: &[u8]) -> Vec<u8> {
    [RECORD_ROWS.start, id].concat()
}

fn entry_key(position: u64) -> Vec<u8> {
    [b"q".as_slice(), &position.to_be_bytes()].concat()
}

fn user_key(user: &str) -> Vec<u8> {
    [b"b".as_slice(), user.as_bytes()].concat()
}
