//! Keeps a machine's timers, messages and webhooks in memory, by the rules of a node.

use std::collections::BTreeMap;

use crate::{Outcome, Request, Response, SendFailure};

const PAYLOAD_BYTES_MAX: usize = 1 << 20;
const NAME_BYTES_MAX: usize = 63;
const DELAY_MS_MAX: u64 = 3_650 * 24 * 60 * 60 * 1_000;
/// The bytes that an entry counts besides its payloads.
const ENTRY_OVERHEAD_BYTES: usize = 100;
/// The default of the setting `outbox_bytes`.
const OUTBOX_BYTES_MAX: usize = 256 << 20;
/// The default of the setting `delivery_attempts`.
const ATTEMPTS_MAX: u32 = 20;
/// The pause after the first crash. Each further one doubles it.
const PAUSE_MS_FIRST: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 60 * 60 * 1_000;
const INDEX_PAUSE_MS_MAX: u64 = 60 * 1_000;

/// The kind of an [`Entry`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EntryKind {
    /// A command of this machine, for a later time.
    #[default]
    Timer,
    /// A command to another machine.
    Message,
    /// A webhook or request to a destination.
    Webhook,
    /// The reply to a message or webhook. It is in the outbox only if it has crashed or was refused.
    Reply,
}

impl EntryKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            EntryKind::Timer => "timer",
            EntryKind::Message => "message",
            EntryKind::Webhook => "webhook",
            EntryKind::Reply => "reply",
        }
    }

    /// Whether such an entry is a command of this machine, which the clock fires.
    pub(super) fn fires(self) -> bool {
        matches!(self, EntryKind::Timer | EntryKind::Reply)
    }
}

/// An entry of the outbox, which waits or has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The id that the machine received. A reply has that of its message or webhook.
    pub id: u64,
    /// Whether it is a timer, a message, a webhook or a reply.
    pub kind: EntryKind,
    /// The receiver or the destination; empty for a timer.
    pub target: String,
    /// The command, or the body of a webhook.
    pub payload: Vec<u8>,
    /// The command that will receive the outcome of a message or webhook.
    pub reply: Option<Vec<u8>>,
    /// The time of the next attempt; for a failed entry, of its failure; for a request, of its deadline.
    pub due_ms: u64,
    /// The interval of a repeating timer; otherwise 0.
    pub interval_ms: u64,
    /// The attempts that have failed in a row.
    pub attempts: u32,
    /// Why the last attempt failed; empty if none has.
    pub reason: String,
    /// Whether it would wait for an operator.
    pub is_failed: bool,
    /// For a webhook that is a request.
    pub request: Option<Request>,
    /// Whether it is a request that the machine has cancelled.
    pub is_cancelled: bool,
    /// The time that the machine gave for a timer. Its ticks count from here.
    pub(super) start_ms: u64,
    pub(super) created_ms: u64,
    /// The outcome that a reply carries.
    pub(super) outcome: Option<Outcome>,
    pub(super) response: Option<Response>,
}

impl Entry {
    /// The bytes that it counts against the setting `outbox_bytes`.
    pub(super) fn bytes(&self) -> usize {
        let reply = self.reply.as_ref().map_or(0, Vec::len);
        let outcome = self.outcome.as_ref().map_or(0, |outcome| outcome.body.len());
        ENTRY_OVERHEAD_BYTES + self.target.len() + self.payload.len() + reply + outcome
    }

    /// Whether the clock fires or ends it.
    pub(super) fn is_timed(&self) -> bool {
        (self.kind.fires() || self.request.is_some()) && !self.is_failed
    }

    /// Whether it is a message or webhook that has not ended.
    pub(super) fn is_under_way(&self) -> bool {
        !self.kind.fires() && !self.is_failed
    }

    /// The entry after an attempt that a repetition would not change.
    pub(super) fn failed(self, reason: String, now_ms: u64) -> Entry {
        Entry { attempts: self.attempts + 1, reason, is_failed: true, due_ms: now_ms, ..self }
    }

    /// The entry after a crash: postponed, or failed if it has no attempt left.
    pub(super) fn crashed(self, now_ms: u64) -> Entry {
        let (attempts, reason) = (self.attempts + 1, "the command crashed".to_owned());
        if attempts >= ATTEMPTS_MAX {
            return self.failed(reason, now_ms);
        }
        let pause_ms = (PAUSE_MS_FIRST << self.attempts).min(PAUSE_MS_MAX);
        Entry { attempts, reason, due_ms: now_ms + pause_ms, ..self }
    }

    /// The entry after a refusal for an incomplete index, which counts as no attempt.
    pub(super) fn postponed(self, reason: String, now_ms: u64) -> Entry {
        match now_ms.saturating_sub(self.start_ms).checked_rem(self.interval_ms) {
            Some(late_ms) => Entry { due_ms: next_attempt_ms(now_ms - late_ms, now_ms), ..self },
            None => {
                Entry { due_ms: next_attempt_ms(self.start_ms.max(self.created_ms), now_ms), reason, ..self }
            }
        }
    }

    /// A repeating timer after a tick that did not crash.
    pub(super) fn ticked(self, reason: String, now_ms: u64) -> Entry {
        let ticks = now_ms.saturating_sub(self.start_ms) / self.interval_ms + 1;
        Entry { due_ms: self.start_ms + ticks * self.interval_ms, attempts: 0, reason, ..self }
    }
}

/// The time to repeat an input that has awaited an index since `since_ms`.
pub fn next_attempt_ms(since_ms: u64, now_ms: u64) -> u64 {
    now_ms + (now_ms.saturating_sub(since_ms) / 4).clamp(PAUSE_MS_FIRST, INDEX_PAUSE_MS_MAX)
}

/// The entries of an outbox, by id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entries {
    by_id: BTreeMap<u64, Entry>,
    pub last_id: u64,
    bytes: usize,
    pub bytes_max: usize,
}

impl Entries {
    pub fn new() -> Entries {
        Entries { by_id: BTreeMap::new(), last_id: 0, bytes: 0, bytes_max: OUTBOX_BYTES_MAX }
    }

    /// Checks a new entry against the limits, stores it, and returns its id.
    pub fn enqueue(&mut self, entry: Entry, now_ms: u64) -> Result<u64, SendFailure> {
        if entry.start_ms.saturating_sub(now_ms).max(entry.interval_ms) > DELAY_MS_MAX {
            return Err(SendFailure::TooFar);
        } else if entry.kind != EntryKind::Timer && !is_name(&entry.target) {
            return Err(SendFailure::BadName);
        } else if entry.payload.len().max(entry.reply.as_ref().map_or(0, Vec::len)) > PAYLOAD_BYTES_MAX {
            return Err(SendFailure::TooLarge);
        } else if self.bytes + entry.bytes() > self.bytes_max {
            return Err(SendFailure::OutboxFull);
        }
        self.last_id += 1;
        self.insert(Entry {
            id: self.last_id,
            due_ms: entry.start_ms.max(now_ms),
            created_ms: now_ms,
            ..entry
        });
        Ok(self.last_id)
    }

    /// Stores an entry again that was removed.
    pub fn insert(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.by_id.insert(entry.id, entry);
    }

    pub fn remove(&mut self, id: u64) -> Option<Entry> {
        self.by_id.remove(&id).inspect(|entry| self.bytes -= entry.bytes())
    }

    pub fn get(&self, id: u64) -> Option<&Entry> {
        self.by_id.get(&id)
    }

    pub fn all(&self) -> Vec<Entry> {
        self.by_id.values().cloned().collect()
    }

    /// The earliest time up to `until_ms` at which timers or replies are due, with their ids in order.
    pub fn next_due(&self, until_ms: u64) -> Option<(u64, Vec<u64>)> {
        let waiting = self.by_id.values().filter(|entry| entry.is_timed());
        let due_ms = waiting.clone().map(|entry| entry.due_ms).min().filter(|due_ms| *due_ms <= until_ms)?;
        Some((due_ms, waiting.filter(|entry| entry.due_ms == due_ms).map(|entry| entry.id).collect()))
    }
}

/// Whether a machine or destination can have this name.
fn is_name(name: &str) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = name.as_bytes();
    bytes.len() <= NAME_BYTES_MAX
        && bytes.first().is_some_and(is_plain)
        && bytes.iter().all(|byte| is_plain(byte) || b"-_.".contains(byte))
}
