//! The contract's interfaces `messages` and `requests`, with their limits.

use bytes::Bytes;

use super::entry::{Entry, Kind, Receipt};
use super::request::HttpRequest;
use super::rows::Outbox;
use super::{DELAY_MS_MAX, PAYLOAD_BYTES_MAX};
use crate::machine::call::{CallError, CallState};

/// The longest name of a machine or destination.
const NAME_BYTES_MAX: usize = 63;

/// The source of the current input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// A client, or the host.
    #[default]
    Other,
    Timer(u64),
    /// A message from the machine with this name.
    Machine(String),
    Reply(Receipt),
}

/// Why an entry was not made, as the guest receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendFailure {
    OutboxFull,
    TooLarge,
    TooFar,
    BadName,
}

/// The id of a new entry, or a failure that the guest can handle.
type Sent = Result<Result<u64, SendFailure>, CallError>;

impl CallState {
    /// Sets a timer, which repeats if `interval_ms` is not 0.
    pub fn schedule(&mut self, command: Bytes, at_ms: u64, interval_ms: u64) -> Sent {
        self.charge_outbox_change("messages.schedule")?;
        if at_ms.saturating_sub(self.time_ms()).max(interval_ms) > DELAY_MS_MAX {
            return Ok(Err(SendFailure::TooFar));
        }
        self.enqueue(Entry {
            payload: command,
            due_ms: at_ms,
            start_ms: at_ms,
            interval_ms,
            ..Entry::default()
        })
    }

    /// Deletes a timer, also one that has failed, or cancels a request. Returns whether there was one.
    pub fn cancel(&mut self, id: u64) -> Result<bool, CallError> {
        self.charge_outbox_change("messages.cancel")?;
        let mut outbox = self.outbox();
        let is_open = |entry: &Entry| {
            entry.kind() == Kind::Timer || entry.request.as_ref().is_some_and(|request| !request.is_cancelled)
        };
        let Some(mut entry) = outbox.find(id)?.filter(is_open) else { return Ok(false) };
        outbox.remove(&entry)?;
        // Only the leader knows whether an attempt is under way, so it gives the outcome.
        if let Some(request) = &mut entry.request {
            (request.is_cancelled, request.deadline_ms) = (true, outbox.now_ms);
            outbox.insert(entry)?;
        }
        Ok(true)
    }

    /// Sends a request, whose `deadline_ms` still counts from now.
    pub fn start_request(
        &mut self,
        target: String,
        mut request: HttpRequest,
        body: Bytes,
        reply: Bytes,
    ) -> Sent {
        self.charge_outbox_change("requests.start")?;
        if !is_name(&target) {
            return Ok(Err(SendFailure::BadName));
        } else if request.deadline_ms > DELAY_MS_MAX {
            return Ok(Err(SendFailure::TooFar));
        } else if request.bytes() > PAYLOAD_BYTES_MAX {
            return Ok(Err(SendFailure::TooLarge));
        }
        request.deadline_ms += self.time_ms();
        let (kind, request) = (Kind::Webhook as i32, Some(Box::new(request)));
        self.enqueue(Entry { kind, target, payload: body, reply: Some(reply), request, ..Entry::default() })
    }

    /// Sends a message or a webhook.
    pub fn send(&mut self, kind: Kind, target: String, payload: Bytes, reply: Option<Bytes>) -> Sent {
        self.charge_outbox_change(if kind == Kind::Webhook { "messages.post" } else { "messages.send" })?;
        if !is_name(&target) {
            return Ok(Err(SendFailure::BadName));
        }
        self.enqueue(Entry { kind: kind as i32, target, payload, reply, ..Entry::default() })
    }

    fn enqueue(&mut self, entry: Entry) -> Sent {
        if entry.payload.len().max(entry.reply.as_ref().map_or(0, Bytes::len)) > PAYLOAD_BYTES_MAX {
            return Ok(Err(SendFailure::TooLarge));
        }
        let used = self.outbox().summary()?.map_or(0, |summary| summary.bytes);
        if used + entry.bytes() > self.outbox_bytes_max()
            || entry.kind() == Kind::Timer && !self.admit_timer()?
            || !self.admit_outbox_bytes(entry.bytes())?
        {
            return Ok(Err(SendFailure::OutboxFull));
        }
        self.charge_write(entry.bytes() as usize)?;
        let (created_ms, owner) = (self.time_ms(), self.owner());
        let lineage = self.next_lineage(&entry)?;
        Ok(Ok(self.outbox().insert(Entry { created_ms, owner, lineage, ..entry })?))
    }

    fn outbox(&mut self) -> Outbox<'_> {
        let (now_ms, version) = (self.time_ms(), self.version());
        Outbox { overlay: self.host_rows().0, now_ms, version }
    }
}

/// Whether a machine or destination can have this name. It is a replicated rule, so it does not follow later
/// changes of the catalog's rule.
fn is_name(name: &str) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = name.as_bytes();
    bytes.len() <= NAME_BYTES_MAX
        && bytes.first().is_some_and(is_plain)
        && bytes.iter().all(|byte| is_plain(byte) || b"-_.".contains(byte))
}
