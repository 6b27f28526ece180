//! The descriptions of outboxes. They are messages of the gRPC API, and nodes also send them to each other:
//! keep the tags.

use bytes::Bytes;
use prost::Message;

/// The counters of a machine's outbox.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct OutboxStatus {
    /// Whether no timer fires and nothing is delivered.
    #[prost(bool, tag = "1")]
    pub paused: bool,
    /// Timers and replies that wait.
    #[prost(uint64, tag = "2")]
    pub timers: u64,
    /// Messages that wait.
    #[prost(uint64, tag = "3")]
    pub messages: u64,
    /// Webhooks that wait.
    #[prost(uint64, tag = "4")]
    pub webhooks: u64,
    /// The waiting entries whose last attempt failed.
    #[prost(uint64, tag = "5")]
    pub retrying: u64,
    /// The entries that wait for an operator.
    #[prost(uint64, tag = "6")]
    pub failed: u64,
    /// The bytes that all entries count.
    #[prost(uint64, tag = "7")]
    pub bytes: u64,
    /// Their limit: the setting `outbox_bytes`.
    #[prost(uint64, tag = "8")]
    pub bytes_max: u64,
    /// The first 100 lanes that make no progress. Only the leader knows them.
    #[prost(message, repeated, tag = "9")]
    pub obstacles: Vec<OutboxObstacle>,
    /// The number of all such lanes.
    #[prost(uint64, tag = "10")]
    pub blocked: u64,
}

impl OutboxStatus {
    /// The number of waiting and failed entries.
    pub fn entries(&self) -> u64 {
        self.timers + self.messages + self.webhooks + self.failed
    }
}

/// Why a lane makes no progress. A lane has the timers and replies, or the entries for one target.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct OutboxObstacle {
    /// `timer`, `message` or `webhook`.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The receiver or the destination; empty for timers.
    #[prost(string, tag = "2")]
    pub target: String,
    /// The error of the last attempt.
    #[prost(string, tag = "3")]
    pub reason: String,
}

impl OutboxObstacle {
    /// The lane in words, such as `messages to stock`.
    pub fn lane(&self) -> String {
        match self.target.is_empty() {
            true => format!("{}s", self.kind),
            false => format!("{}s to {}", self.kind, self.target),
        }
    }
}

/// The crashes of inputs that no client sent, in the life of a machine.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct UnattendedCrashes {
    /// Their number.
    #[prost(uint64, tag = "1")]
    pub count: u64,
    /// The input of the last one: `lease-ended`, `timer`, `message` or `reply`.
    #[prost(string, tag = "2")]
    pub kind: String,
    /// Its index in the log, by which the log of a node has the guest's trace.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// Its time on the log's clock.
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
    /// The digest of the module that crashed.
    #[prost(string, tag = "5")]
    pub module: String,
}

/// A timer, message, webhook or reply.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct OutboxEntry {
    /// Its id, which is unique within the machine.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// `timer`, `message`, `webhook`, `request` or `reply`.
    #[prost(string, tag = "2")]
    pub kind: String,
    /// The receiver or the destination; empty for a timer.
    #[prost(string, tag = "3")]
    pub target: String,
    /// Whether it waits for an operator.
    #[prost(bool, tag = "4")]
    pub failed: bool,
    /// The log time of the next attempt, or of the failure.
    #[prost(uint64, tag = "5")]
    pub time_ms: u64,
    /// The interval of a repeating timer; otherwise 0.
    #[prost(uint64, tag = "6")]
    pub interval_ms: u64,
    /// The attempts that have failed in a row.
    #[prost(uint32, tag = "7")]
    pub attempts: u32,
    /// Why the last attempt failed; empty if none has.
    #[prost(string, tag = "8")]
    pub reason: String,
    /// Why the lane of a waiting entry makes no progress; empty if it does.
    #[prost(string, tag = "9")]
    pub obstacle: String,
    /// The beginning of the command, or of a webhook's body.
    #[prost(bytes = "bytes", tag = "10")]
    pub payload: Bytes,
    /// The size of the whole payload.
    #[prost(uint64, tag = "11")]
    pub payload_bytes: u64,
    /// The log time of the input that made it.
    #[prost(uint64, tag = "12")]
    pub created_at_ms: u64,
    /// The user whose limits apply to it, as shown to people; empty if there is none.
    #[prost(string, tag = "13")]
    pub owner: String,
}

/// A page of the failed or of the waiting entries.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct OutboxPage {
    /// The counters of the whole outbox.
    #[prost(message, optional, tag = "1")]
    pub status: Option<OutboxStatus>,
    /// The entries, by id.
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<OutboxEntry>,
    /// Whether there are more after the last one.
    #[prost(bool, tag = "3")]
    pub more: bool,
}

/// The position of a change of many entries, which takes one page at a time.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct OutboxSweep {
    /// Whether it changes only the failed entries.
    #[prost(bool, tag = "1")]
    pub failed_only: bool,
    /// The last id of the previous page; 0 at first.
    #[prost(uint64, tag = "2")]
    pub after: u64,
    /// The outbox's last id when the first page was read; 0 until then.
    #[prost(uint64, tag = "3")]
    pub until: u64,
}

/// The entries of one change.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct OutboxChange {
    /// Their ids before the change.
    #[prost(uint64, repeated, tag = "1")]
    pub ids: Vec<u64>,
    /// The position of a sweep that has another page.
    #[prost(message, optional, tag = "2")]
    pub next: Option<OutboxSweep>,
}
