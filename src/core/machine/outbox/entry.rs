//! The entries of an outbox, and the outcomes of messages and webhooks. Part of the format of the log and the
//! state.

use std::fmt;

use bytes::Bytes;
use prost::{Enumeration, Message};

use super::LogPoint;
use super::request::{HttpRequest, HttpResponse};
use super::rows::Summary;
use super::ticks::Ticks;
use crate::machine::quota::Owner;

/// The bytes that an entry counts besides its payloads. Its two rows take about as many.
const ENTRY_OVERHEAD_BYTES: usize = 100;
/// The most of an outcome's body that the reason of a failure quotes.
const QUOTED_BYTES_MAX: usize = 200;

/// The kinds of entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Kind {
    Timer = 0,
    Message = 1,
    Webhook = 2,
    /// The reply to a message or webhook that has ended. It is stored only if it cannot be applied at once.
    Reply = 3,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Timer => "timer",
            Kind::Message => "message",
            Kind::Webhook => "webhook",
            Kind::Reply => "reply",
        }
    }
}

/// A timer, message, webhook or reply.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Entry {
    /// Ids increase in the order in which entries are made.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(enumeration = "Kind", tag = "2")]
    pub kind: i32,
    /// The receiver or the destination; empty for a timer.
    #[prost(string, tag = "3")]
    pub target: String,
    /// The command, or the body of a webhook.
    #[prost(bytes = "bytes", tag = "4")]
    pub payload: Bytes,
    /// The command that the sender receives with the outcome.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub reply: Option<Bytes>,
    #[prost(uint64, tag = "6")]
    pub created_ms: u64,
    /// The log time of the next attempt; for a failed entry, the time of its failure.
    #[prost(uint64, tag = "7")]
    pub due_ms: u64,
    /// The interval of a repeating timer; otherwise 0.
    #[prost(uint64, tag = "8")]
    pub interval_ms: u64,
    /// The time that the machine gave for a timer. Its ticks count from here.
    #[prost(uint64, tag = "9")]
    pub start_ms: u64,
    /// The attempts that have failed in a row.
    #[prost(uint32, tag = "10")]
    pub attempts: u32,
    /// Why the last attempt failed; empty if none has.
    #[prost(string, tag = "11")]
    pub reason: String,
    /// Whether it waits for an operator.
    #[prost(bool, tag = "12")]
    pub is_failed: bool,
    /// For a reply: the outcome that it carries.
    #[prost(message, optional, tag = "13")]
    pub receipt: Option<Receipt>,
    /// For a message: its number among those to its receiver; 0 before cluster version 9. See `accounts`.
    #[prost(uint64, tag = "20")]
    pub number: u64,
    /// The user whose limits apply to its command or its reply. From cluster version 9 on.
    #[prost(message, optional, boxed, tag = "30")]
    pub owner: Option<Box<Owner>>,
    /// For a repeating timer: how its last ticks ended. From cluster version 9 on.
    #[prost(message, optional, tag = "31")]
    pub ticks: Option<Ticks>,
    /// For a webhook that has a `reason`: whether no attempt got a connection. From cluster version 9 on.
    /// For a request, an attempt that the destination has refused does not count.
    #[prost(bool, tag = "32")]
    pub is_unsent: bool,
    /// For a webhook that is a request. From cluster version 10 on.
    #[prost(message, optional, boxed, tag = "33")]
    pub request: Option<Box<HttpRequest>>,
    /// For an entry that is sent at most once: the token of the attempt that has begun; otherwise 0. From
    /// cluster version 11 on, as is the next field.
    #[prost(fixed64, tag = "34")]
    pub claim: u64,
    /// For a request: the last response, if the request is tried again after it.
    #[prost(message, optional, boxed, tag = "35")]
    pub last_response: Option<Box<Receipt>>,
    /// Empty unless a command with a key has caused it: see `lineage`. From cluster version 12 on.
    #[prost(bytes = "bytes", tag = "36")]
    pub lineage: Bytes,
    /// For a timer that keeps a failed occurrence: the user of its schedule. From cluster version 12 on.
    #[prost(string, tag = "37")]
    pub schedule: String,
}

impl Entry {
    pub fn kind_name(&self) -> &'static str {
        if self.request.is_some() { "request" } else { self.kind().name() }
    }

    /// The payload for listings. That of a request follows its method and path.
    pub fn shown_payload(&self) -> Bytes {
        match &self.request {
            Some(request) if self.payload.is_empty() => request.to_string().into(),
            Some(request) => [format!("{request} ").as_bytes(), &self.payload[..]].concat().into(),
            None => self.payload.clone(),
        }
    }

    /// For a webhook: whether an attempt that the log records may have taken effect.
    pub fn is_in_doubt(&self) -> bool {
        !self.reason.is_empty() && !self.is_unsent || self.claim != 0
    }

    /// Whether it is a request or webhook that has certainly had no effect, if all its attempts were claimed.
    /// The history that a restore or a rollback has dropped may have had a claim.
    pub fn is_claimable(&self, summary: &Summary) -> bool {
        self.kind() == Kind::Webhook && !self.is_in_doubt() && self.id > summary.fork_id
    }

    /// The ticks of a repeating timer that were refused in a row.
    pub(crate) fn refusals(&self) -> u32 {
        self.ticks.map_or(0, |ticks| ticks.refusals)
    }

    /// The attempts that have failed or were refused in a row.
    pub fn failures(&self) -> u32 {
        self.attempts.saturating_add(self.refusals())
    }

    /// The bytes that it counts against the setting `outbox_bytes`.
    pub fn bytes(&self) -> u64 {
        let reply = self.reply.as_ref().map_or(0, Bytes::len);
        let outcome = self.receipt.as_ref().or(self.last_response.as_deref()).map_or(0, Receipt::bytes);
        let request = self.request.as_deref().map_or(0, HttpRequest::bytes);
        (ENTRY_OVERHEAD_BYTES + self.target.len() + self.payload.len() + reply + outcome + request) as u64
    }

    /// The command that the machine itself will receive: that of a timer, or of a reply.
    pub fn own_command(&self) -> Option<&[u8]> {
        match self.kind() {
            Kind::Timer | Kind::Reply => Some(&self.payload[..]),
            Kind::Message | Kind::Webhook => self.reply.as_deref(),
        }
    }

    pub fn lane(&self) -> Lane {
        match self.kind() {
            Kind::Timer | Kind::Reply => Lane::Timers,
            Kind::Message => Lane::Machine(self.target.clone()),
            Kind::Webhook => Lane::Destination(self.target.clone()),
        }
    }
}

/// A queue of entries, in the order of their due times and then of their ids. Lanes do not wait for each
/// other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Timers and replies.
    Timers,
    /// The messages to a machine. They are due when they are sent, and never postponed.
    Machine(String),
    /// The webhooks to a destination.
    Destination(String),
    /// All requests once more, by their deadlines, so that a blocked destination cannot delay their ends.
    Deadlines,
}

/// The contract's `status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Status {
    Answered = 0,
    Refused = 1,
    Failed = 2,
    UnknownReceiver = 3,
    Denied = 4,
    Unknown = 5,
}

/// The contract's `outcome`: how a message or webhook has ended.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Receipt {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(enumeration = "Status", tag = "2")]
    pub status: i32,
    /// The refusal's code, or the HTTP status.
    #[prost(uint32, tag = "3")]
    pub code: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub body: Bytes,
    /// For a request.
    #[prost(message, optional, boxed, tag = "5")]
    pub response: Option<Box<HttpResponse>>,
}

impl Receipt {
    /// An outcome without a code.
    pub fn new(id: u64, status: Status, body: impl Into<Bytes>) -> Receipt {
        Receipt { id, status: status as i32, code: 0, body: body.into(), response: None }
    }

    fn bytes(&self) -> usize {
        self.body.len() + self.response.as_deref().map_or(0, HttpResponse::bytes)
    }
}

/// The reason that operators see.
impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.body[..self.body.len().min(QUOTED_BYTES_MAX)]);
        match self.status() {
            Status::Refused => write!(f, "refused with code {}: {text}", self.code),
            _ => f.write_str(&text),
        }
    }
}

/// The outcomes of several entries, in order.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Receipts {
    #[prost(message, repeated, tag = "1")]
    pub receipts: Vec<Receipt>,
    /// The hops of the delivery that they end. See `chain`.
    #[prost(uint32, tag = "2")]
    pub hops: u32,
    /// The entry of the receiver's log that gave the outcomes.
    #[prost(message, optional, tag = "10")]
    pub source: Option<LogPoint>,
}

impl From<Vec<Receipt>> for Receipts {
    fn from(receipts: Vec<Receipt>) -> Receipts {
        Receipts { receipts, hops: 0, source: None }
    }
}
