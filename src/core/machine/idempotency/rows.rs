//! The rows of idempotency keys. They are in `Table::Leases`, which snapshots of resident machines include. A
//! machine without keys has none of them.
//!
//! | row | meaning |
//! | --- | --- |
//! | `i` id | the record of a key: the hash of its command, and the first outcome |
//! | `q` position | an entry of the queue, which has all keys in the order of their first use |
//! | `c` | both ends of the queue |
//! | `b` name | the bytes that the keys of a user take |
//!
//! The id is the hash of the user and the key. The times of keys never go back, so the expired keys are at
//! the front of the queue. No batch scans rows, because deleted rows slow a scan until they are compacted.
//!
//! From cluster version 9 on, keys are *compact*: hashes are shortened, all spellings have one id, and the
//! consecutive keys of a user in a batch share an entry. Earlier keys stay as they are until they expire.

use std::ops::ControlFlow;

use blake3::Hash;
use bytes::Bytes;
use prost::Message;

use super::KEY_OVERHEAD_BYTES;
use super::answers::ListedAnswer;
use super::claims::ClaimsMark;
use super::key::IdempotencyKey;
use crate::error::{Fault, REPAIR};
use crate::machine::outcome::{OutcomeAt, OutcomeRow};
use crate::machine::overlay::Overlay;
use crate::machine::prefixes::{self, rows_of};
use crate::machine::view::{Span, Table, View};

/// The records of all keys.
pub(crate) const RECORD_ROWS: Span = rows_of!(prefixes::KEY_RECORD);
/// The entries of the queue.
pub(crate) const QUEUE_ROWS: Span = rows_of!(prefixes::KEY_ENTRY);
const QUEUE_KEY: &[u8] = prefixes::KEY_QUEUE;

const COMPACT_ID_BYTES: usize = 16;
/// The hash of a command only has to differ from that of another command with the same user and key.
const COMPACT_HASH_BYTES: usize = 8;
/// The most commands that share an entry.
const ENTRY_COMMANDS_MAX: usize = 16;
/// For each key that may be added, this many expired ones are deleted.
const EXPIRY_FACTOR: usize = 2;

/// Far more than a cluster has users. Only the end users of a removed issuer can exceed it.
const LISTED_ACCOUNTS_MAX: usize = 100_000;

/// The stored form of a key.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyRecord {
    /// The blake3 hash of the command, or its first bytes.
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
    /// The first bytes of the fingerprint of a typed call, if the key is compact.
    #[prost(bytes = "vec", optional, tag = "5")]
    pub fingerprint: Option<Vec<u8>>,
    #[prost(message, optional, tag = "6")]
    pub claims: Option<ClaimsMark>,
}

impl KeyRecord {
    pub(super) fn is_of(&self, call: &KeyedCall) -> bool {
        if call.claims.zip(self.claims).is_some_and(|(sent, stored)| sent.contradicts(stored)) {
            return false;
        }
        let fingerprints = call.key.fingerprint.zip(self.fingerprint.as_ref());
        call.command_hash.as_bytes().starts_with(&self.command_hash)
            || fingerprints.is_some_and(|(sent, stored)| sent.as_bytes().starts_with(stored))
    }

    pub(super) fn first(self) -> Result<OutcomeAt, Fault> {
        self.outcome.outcome().ok_or_else(damaged)
    }
}

/// An entry of the queue. It has all that is needed to delete its keys without reading their answers.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct QueueEntry {
    /// The id of a key that is not compact.
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub used_ms: u64,
    #[prost(string, tag = "3")]
    pub user: String,
    /// The bytes that the keys count for their user.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    /// The ids of compact keys, one after the other.
    #[prost(bytes = "vec", tag = "5")]
    compact_ids: Vec<u8>,
    /// The answer of the last key, if it is large and may be dropped. From cluster version 10 on.
    #[prost(message, optional, tag = "6")]
    pub(super) answer: Option<ListedAnswer>,
}

impl QueueEntry {
    pub fn ids(&self) -> impl Iterator<Item = &[u8]> {
        self.id.chunks(blake3::OUT_LEN).chain(self.compact_ids.chunks(COMPACT_ID_BYTES))
    }
}

/// The ends of the queue. A position between them has no entry if its key was used again after it expired.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct KeyQueue {
    #[prost(uint64, tag = "1")]
    pub front: u64,
    /// The position of the next entry.
    #[prost(uint64, tag = "2")]
    pub end: u64,
    /// No key in the queue was first used before this time.
    #[prost(uint64, tag = "3")]
    pub oldest_ms: u64,
    /// The position from which all keys are compact, also those of a leader that has yet to learn of the
    /// cluster's version.
    #[prost(uint64, optional, tag = "4")]
    pub compact_from: Option<u64>,
    /// How far the machine's time has gone back since the queue began. The times of its keys are the log's
    /// plus this. From cluster version 10 on.
    #[prost(uint64, tag = "5")]
    pub rewound_ms: u64,
    /// How far it has jumped forward, which is subtracted. From cluster version 11 on.
    #[prost(uint64, tag = "6")]
    pub skipped_ms: u64,
}

impl KeyQueue {
    /// The time by which the keys age, at a log time.
    fn key_time_ms(&self, log_ms: u64) -> u64 {
        (log_ms + self.rewound_ms).saturating_sub(self.skipped_ms)
    }
}

/// A command and its key, with their hashes.
pub(super) struct KeyedCall<'k> {
    key: IdempotencyKey<'k>,
    /// The key of the record's row.
    row: Vec<u8>,
    command_hash: Hash,
    claims: Option<ClaimsMark>,
}

/// The next entry of the queue, while it collects keys. Only their records are written yet.
pub(crate) struct OpenEntry {
    pub(super) entry: QueueEntry,
    pub(super) queue: KeyQueue,
    /// The bytes of the user's other keys.
    pub(super) queued_bytes: u64,
    pub(super) commands_left: usize,
}

impl OpenEntry {
    pub(super) fn accepts(&self, user: &str) -> bool {
        self.commands_left > 0 && self.entry.user == user
    }

    pub(super) fn is_compact(&self) -> bool {
        self.queue.compact_from.is_some()
    }

    /// The bytes of all keys of the user.
    pub(super) fn user_bytes(&self) -> u64 {
        self.queued_bytes + self.entry.bytes
    }

    /// Begins the next command.
    pub(super) fn call<'k>(
        &mut self,
        key: IdempotencyKey<'k>,
        command: &[u8],
        claims: Option<ClaimsMark>,
    ) -> KeyedCall<'k> {
        self.commands_left -= 1;
        let (user, command_hash) = (&self.entry.user, blake3::hash(command));
        if self.is_compact() {
            return KeyedCall { key, row: compact_row(user, key), command_hash, claims };
        }
        KeyedCall {
            key: IdempotencyKey { fingerprint: None, ..key },
            row: full_row(user, key.text),
            command_hash,
            claims,
        }
    }
}

/// The keys of a machine, at the time of a batch.
pub(in crate::machine) struct KeyRows<'o> {
    pub overlay: &'o mut Overlay,
    pub now_ms: u64,
    pub ttl_ms: u64,
}

impl KeyRows<'_> {
    /// Deletes a few expired keys, and begins an entry for the next keys of `user`.
    pub fn open(&mut self, user: &str, is_compact: bool) -> Result<OpenEntry, Fault> {
        let commands_left = if is_compact { ENTRY_COMMANDS_MAX } else { 1 };
        let empty = KeyQueue { oldest_ms: self.now_ms, ..KeyQueue::default() };
        let mut queue = self.expire(EXPIRY_FACTOR * commands_left)?.unwrap_or(empty);
        queue.compact_from = queue.compact_from.or(is_compact.then_some(queue.end));
        let used_ms = queue.key_time_ms(self.now_ms);
        let entry = QueueEntry { used_ms, user: user.to_owned(), ..QueueEntry::default() };
        Ok(OpenEntry { entry, queue, queued_bytes: self.bytes_of(user)?, commands_left })
    }

    /// The record of a key that has not expired.
    pub(super) fn find(
        &mut self,
        open: &mut OpenEntry,
        call: &KeyedCall,
    ) -> Result<Option<KeyRecord>, Fault> {
        let mut found = self.live_record(open, &call.row)?;
        let has_earlier_keys = open.queue.compact_from.is_some_and(|from| open.queue.front < from);
        if has_earlier_keys {
            for row in full_rows(&open.entry.user, call.key) {
                if found.is_none() {
                    found = self.live_record(open, &row)?;
                }
            }
        }
        Ok(found)
    }

    /// Reads a record. An expired one is deleted, with the other keys of its entry, which are as old.
    fn live_record(&mut self, open: &mut OpenEntry, row: &[u8]) -> Result<Option<KeyRecord>, Fault> {
        let Some(record) = self.read::<KeyRecord>(row)? else { return Ok(None) };
        if !self.has_expired(record.used_ms, &open.queue) {
            return Ok(Some(record));
        }
        let entry = self.read(&entry_key(record.position))?.ok_or_else(damaged)?;
        self.remove(record.position, &entry)?;
        open.queued_bytes -= entry.bytes;
        Ok(None)
    }

    pub(super) fn insert(&mut self, open: &mut OpenEntry, call: KeyedCall, first: &OutcomeAt) {
        open.entry.bytes += KEY_OVERHEAD_BYTES + first.outcome.answer_bytes();
        let (ids, hash_bytes) = match open.is_compact() {
            true => (&mut open.entry.compact_ids, COMPACT_HASH_BYTES),
            false => (&mut open.entry.id, blake3::OUT_LEN),
        };
        ids.extend_from_slice(&call.row[RECORD_ROWS.start.len()..]);
        let stored = |hash: Hash| hash.as_bytes()[..hash_bytes].to_vec();
        let record = KeyRecord {
            command_hash: stored(call.command_hash),
            used_ms: open.entry.used_ms,
            position: open.queue.end,
            outcome: OutcomeRow::of(first),
            fingerprint: call.key.fingerprint.map(stored),
            claims: call.claims,
        };
        self.write(call.row, Some(record));
    }

    /// Appends an entry to the queue, if it has keys.
    pub fn close(&mut self, open: OpenEntry) {
        if open.entry.bytes > 0 {
            self.write(user_key(&open.entry.user), Some(open.user_bytes()));
            self.write(QUEUE_KEY.to_vec(), Some(KeyQueue { end: open.queue.end + 1, ..open.queue }));
            self.write(entry_key(open.queue.end), Some(open.entry));
        }
    }

    /// Deletes expired entries from the front of the queue, until it has passed `keys` keys or empty
    /// positions. Returns the queue that is left.
    pub fn expire(&mut self, keys: usize) -> Result<Option<KeyQueue>, Fault> {
        let before = self.read::<KeyQueue>(QUEUE_KEY)?;
        let Some(mut queue) = before.filter(|it| self.has_expired(it.oldest_ms, it)) else {
            return Ok(before);
        };
        let mut passed = 0;
        while queue.front < queue.end && passed < keys {
            let entry = self.read::<QueueEntry>(&entry_key(queue.front))?;
            if let Some(entry) = &entry {
                queue.oldest_ms = entry.used_ms;
                if !self.has_expired(entry.used_ms, &queue) {
                    break;
                }
                self.remove(queue.front, entry)?;
            }
            passed += entry.map_or(1, |entry| entry.ids().count());
            queue.front += 1;
        }
        let left = (queue.front < queue.end).then_some(queue);
        self.write(QUEUE_KEY.to_vec(), left);
        Ok(left)
    }

    /// Lets all keys keep their age while the machine's time jumps.
    pub fn shift(&mut self, by_ms: i64) -> Result<(), Fault> {
        if let Some(mut queue) = self.read::<KeyQueue>(QUEUE_KEY)? {
            let jumped_ms = if by_ms < 0 { &mut queue.rewound_ms } else { &mut queue.skipped_ms };
            *jumped_ms += by_ms.unsigned_abs();
            self.write(QUEUE_KEY.to_vec(), Some(queue));
        }
        Ok(())
    }

    fn remove(&mut self, position: u64, entry: &QueueEntry) -> Result<(), Fault> {
        entry.ids().for_each(|id| self.overlay.put(Table::Leases, record_key(id), None));
        self.overlay.put(Table::Leases, entry_key(position), None);
        self.unlist_answer(entry)?;
        self.release(&entry.user, entry.bytes)
    }

    /// Stops counting some bytes for a user.
    pub(super) fn release(&mut self, user: &str, bytes: u64) -> Result<(), Fault> {
        let left = self.bytes_of(user)?.checked_sub(bytes).ok_or_else(damaged)?;
        self.write(user_key(user), (left > 0).then_some(left));
        Ok(())
    }

    pub fn bytes_of(&self, user: &str) -> Result<u64, Fault> {
        Ok(self.read(&user_key(user))?.unwrap_or_default())
    }

    fn has_expired(&self, used_ms: u64, queue: &KeyQueue) -> bool {
        used_ms.saturating_add(self.ttl_ms) <= queue.key_time_ms(self.now_ms)
    }

    pub(super) fn read<M: Message + Default>(&self, key: &[u8]) -> Result<Option<M>, Fault> {
        self.overlay.get(Table::Leases, key)?.map(decode).transpose()
    }

    pub(super) fn write(&mut self, key: Vec<u8>, row: Option<impl Message>) {
        self.overlay.put(Table::Leases, key, row.map(|row| Bytes::from(row.encode_to_vec())));
    }
}

/// Whether a row of `Table::Leases` is a record or an entry. Hardly any of them is read twice.
#[inline]
pub fn is_read_once(key: &[u8]) -> bool {
    key.starts_with(prefixes::KEY_RECORD) || key.starts_with(prefixes::KEY_ENTRY)
}

/// Whether two records stand for one use of their key, whose answer may have been dropped in between.
pub(crate) fn is_same_use(one: &[u8], other: &[u8]) -> Result<bool, Fault> {
    let index = |row: &[u8]| decode::<KeyRecord>(row)?.first().map(|first| first.index);
    Ok(index(one)? == index(other)?)
}

/// A time before which no key was first used; `None` if there are no keys.
pub(super) fn oldest_ms(view: &dyn View) -> Result<Option<u64>, Fault> {
    let queue = view.get(Table::Leases, QUEUE_KEY)?.map(|row| decode::<KeyQueue>(&*row)).transpose()?;
    Ok(queue.map(|queue| (queue.oldest_ms + queue.skipped_ms).saturating_sub(queue.rewound_ms)))
}

/// The record of a key, even if it has expired.
pub(super) fn record_in(
    view: &dyn View,
    user: &str,
    key: IdempotencyKey,
) -> Result<Option<KeyRecord>, Fault> {
    for row in [compact_row(user, key)].into_iter().chain(full_rows(user, key)) {
        if let Some(record) = view.get(Table::Leases, &row)? {
            return decode(&*record).map(Some);
        }
    }
    Ok(None)
}

/// The accounts that have keys, with their bytes. Skips the end users, of whom there may be millions: their
/// names begin with their issuer and a colon.
pub fn usage(view: &dyn View, is_issuer: impl Fn(&str) -> bool) -> Result<Vec<(String, u64)>, Fault> {
    let (mut usage, mut next) = (Vec::new(), Some(user_key("")));
    while let Some(start) = next.take() {
        view.try_scan(
            Table::Leases,
            Span { start: &start, end: rows_of!(prefixes::KEY_BYTES).end },
            |key, row| {
                let account = String::from_utf8_lossy(&key[1..]);
                if let Some((issuer, _)) = account.split_once(':').filter(|(prefix, _)| is_issuer(prefix)) {
                    next = Some(user_key(&format!("{issuer};")));
                    return Ok(ControlFlow::Break(()));
                }
                usage.push((account.into_owned(), decode(row)?));
                Ok(if usage.len() < LISTED_ACCOUNTS_MAX {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                })
            },
        )?;
    }
    Ok(usage)
}

pub(super) fn decode<M: Message + Default>(row: impl bytes::Buf) -> Result<M, Fault> {
    M::decode(row).map_err(|_| damaged())
}

pub(super) fn damaged() -> Fault {
    Fault::new(format!("the row of an idempotency key is damaged. {REPAIR}"))
}

/// The id of a user's key. The length of the name comes first, so that no two pairs give the same input.
fn id_of(user: &str, key: &str) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(user.len() as u64).to_be_bytes()).update(user.as_bytes()).update(key.as_bytes());
    hasher.finalize().into()
}

fn compact_row(user: &str, key: IdempotencyKey) -> Vec<u8> {
    record_key(&id_of(user, &key.unquoted())[..COMPACT_ID_BYTES])
}

fn full_row(user: &str, text: &str) -> Vec<u8> {
    record_key(&id_of(user, text))
}

/// The rows that a key may have from before cluster version 9.
fn full_rows(user: &str, key: IdempotencyKey) -> [Vec<u8>; 2] {
    [key.text, &key.other_spelling()].map(|text| full_row(user, text))
}

pub(super) fn record_key(id: &[u8]) -> Vec<u8> {
    [RECORD_ROWS.start, id].concat()
}

pub(super) fn entry_key(position: u64) -> Vec<u8> {
    [prefixes::KEY_ENTRY, &position.to_be_bytes()].concat()
}

fn user_key(user: &str) -> Vec<u8> {
    [prefixes::KEY_BYTES, user.as_bytes()].concat()
}
