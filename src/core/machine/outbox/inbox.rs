//! The receiver's side of messages: applies each once, and keeps its outcome until the sender has it.
//!
//! A delivery always begins with the sender's first unsettled message to this receiver, and leaves none out.
//! So the receiver applies the messages whose id is above the last one that it has seen, and the first id of
//! a delivery acknowledges all outcomes before it.
//!
//! Each sender has one row in `Table::Leases`: `Oi`, its name, a zero, and the time of its outbox's first
//! use. A machine that is deleted and created again is thus a new sender.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::accounts::{LogPoint, counts_as_applied};
use super::calls::Origin;
use super::entry::{Entry, Kind, Receipt, Receipts, Status};
use super::lineage::Lineage;
use super::numbers::NumberSet;
use super::rows::{self, Due};
use super::{PAYLOAD_BYTES_MAX, user_of};
use crate::error::Fault;
use crate::id::ClusterVersion;
use crate::machine::apply::{Abort, BatchRun};
use crate::machine::crashes::Source;
use crate::machine::environment;
use crate::machine::outcome::Outcome;
use crate::machine::prefixes;
use crate::machine::versions::Culprit;
use crate::machine::view::{Table, View};

pub(super) const INBOX: &[u8] = prefixes::INBOX;
/// The receiver leaves the remaining messages of a delivery for the next once its answers have this size.
const ANSWERS_BYTES: usize = 256 << 10;

/// Messages from one machine, in the order of their ids. The answer has the outcomes of one or more of the
/// first ones.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Delivery {
    #[prost(string, tag = "1")]
    pub sender: String,
    /// The time of the first use of the sender's outbox.
    #[prost(uint64, tag = "2")]
    pub since_ms: u64,
    #[prost(message, repeated, tag = "3")]
    pub messages: Vec<Envelope>,
    /// Whether the sender lacks the right. Only the receiver can end such messages, because it may have
    /// applied them before the right was revoked.
    #[prost(bool, tag = "4")]
    pub is_denied: bool,
    /// How many messages, each caused by the one before, have led to these. See `chain`.
    #[prost(uint32, tag = "5")]
    pub hops: u32,
    /// The number of each message; 0 or missing if it has none. See `accounts`.
    #[prost(uint64, repeated, tag = "6")]
    pub numbers: Vec<u64>,
    /// An entry of the sender's log by which it had sent the messages.
    #[prost(message, optional, tag = "7")]
    pub source: Option<LogPoint>,
    /// The strangers that caused messages, by the ids of those: for the receiver's guard.
    #[prost(btree_map = "uint64, fixed64", tag = "8")]
    pub culprits: BTreeMap<u64, u64>,
    /// The lineages of the messages that have one, by their ids.
    #[prost(btree_map = "uint64, bytes", tag = "9")]
    pub lineages: BTreeMap<u64, Vec<u8>>,
}

/// One message of a delivery.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Envelope {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub command: Bytes,
    #[prost(bool, tag = "3")]
    pub wants_answer: bool,
}

/// The state of one sender's messages.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Inbox {
    #[prost(uint64, tag = "1")]
    pub last_id: u64,
    /// The outcomes that are not acknowledged, in the order of their ids.
    #[prost(message, repeated, tag = "2")]
    pub kept: Vec<Receipt>,
    /// The numbers of the messages that were applied, once one with a number has arrived.
    #[prost(message, optional, tag = "3")]
    pub applied: Option<NumberSet>,
    /// The last id before that message.
    #[prost(uint64, tag = "4")]
    pub id_before_numbers: u64,
    #[prost(message, optional, tag = "5")]
    pub source: Option<LogPoint>,
}

impl Inbox {
    /// The id of the last message without a number; 0 if there was none.
    pub fn last_unnumbered_id(&self) -> u64 {
        if self.applied.is_some() { self.id_before_numbers } else { self.last_id }
    }

    /// Records the outcome of a new message. A number proves that the cluster has version 9.
    fn record(&mut self, number: u64, receipt: Receipt) {
        if number > 0 {
            self.id_before_numbers = self.last_unnumbered_id();
            let applied = self.applied.get_or_insert_default();
            if counts_as_applied(&receipt) {
                applied.push(number);
            }
        }
        self.last_id = receipt.id;
        self.kept.push(receipt);
    }

    /// The outcome of a message whose id is not above the last one.
    fn outcome(&self, message: &Envelope, number: u64) -> Receipt {
        if let Ok(position) = self.kept.binary_search_by_key(&message.id, |receipt| receipt.id) {
            return self.kept[position].clone();
        }
        // Only a sender that was restored or rolled back still waits for an outcome that it has acknowledged.
        let (status, text) = match self.applied.as_ref().and_then(|applied| applied.contains(number)) {
            Some(true) => {
                (Status::Unknown, "it was applied before the sender's restore, and its answer is gone")
            }
            Some(false) => (Status::Failed, "it was not applied, and later messages have passed it"),
            None => (Status::Unknown, "it was sent before the sender's restore"),
        };
        Receipt::new(message.id, status, text)
    }
}

impl Delivery {
    /// Reads the next delivery of the machine `sender`. `queued` are the first places of one of its lanes.
    pub fn read(view: &dyn View, sender: &str, queued: &[Due]) -> Result<Delivery, Fault> {
        let since_ms = rows::summary(view)?.map_or(0, |summary| summary.since_ms);
        let mut delivery = Delivery { sender: sender.to_owned(), since_ms, ..Delivery::default() };
        let mut bytes = 0;
        for due in queued {
            // A message that has ended may have left its reply under the same id.
            let is_message = |entry: &Entry| entry.kind() == Kind::Message;
            let Some(entry) = rows::find(view, due.id)?.filter(is_message) else { break };
            bytes += entry.payload.len();
            if bytes > PAYLOAD_BYTES_MAX {
                break;
            }
            let wants_answer = entry.reply.is_some();
            let culprit = entry.owner.as_ref().map_or(Culprit::TRUSTED, |owner| Culprit::of(&owner.user));
            if culprit != Culprit::TRUSTED {
                delivery.culprits.insert(entry.id, culprit.0);
            }
            if !entry.lineage.is_empty() {
                delivery.lineages.insert(entry.id, entry.lineage.to_vec());
            }
            delivery.numbers.push(entry.number);
            delivery.messages.push(Envelope { id: entry.id, command: entry.payload, wants_answer });
        }
        Ok(delivery)
    }

    /// Marks the delivery as denied, and removes its commands.
    pub fn deny(&mut self) {
        self.is_denied = true;
        self.messages.iter_mut().for_each(|message| message.command = Bytes::new());
    }

    /// The outcome of a message that its sender has no right to send.
    pub fn denial(&self, id: u64) -> Receipt {
        let user = user_of(&self.sender);
        Receipt::new(
            id,
            Status::Denied,
            format!("the user {user:?} lacks the right `command` on the receiver"),
        )
    }
}

impl BatchRun<'_> {
    /// Applies [`Act::Deliver`](crate::machine::batch::Act::Deliver).
    pub(in crate::machine) fn deliver(&mut self, delivery: &Delivery) -> Result<Outcome, Abort> {
        let key = [INBOX, delivery.sender.as_bytes(), &[0], &delivery.since_ms.to_be_bytes()].concat();
        let mut inbox: Inbox =
            rows::decode(self.host_rows().0.get(Table::Leases, &key)?.unwrap_or_default())?;
        let first_id = delivery.messages.first().map_or(0, |message| message.id);
        inbox.kept.retain(|receipt| receipt.id >= first_id);
        let (mut receipts, mut bytes) = (Vec::with_capacity(delivery.messages.len()), 0);
        for (position, message) in delivery.messages.iter().enumerate() {
            let number = delivery.numbers.get(position).copied().unwrap_or(0);
            if message.id > inbox.last_id {
                if !self.may_run_deferred() {
                    break;
                }
                let receipt = self.receive(delivery, message)?;
                // The sender delivers it again, and the later ones stay behind it.
                if self.is_index_missing(receipt.code)? {
                    break;
                }
                inbox.record(number, receipt);
            }
            let receipt = inbox.outcome(message, number);
            bytes += receipt.body.len();
            receipts.push(receipt);
            if bytes >= ANSWERS_BYTES {
                break;
            }
        }
        if self.version >= ClusterVersion::ACCOUNTS {
            inbox.source = LogPoint::latest(inbox.source, delivery.source);
        }
        self.host_rows().0.put(Table::Leases, key, Some(inbox.encode_to_vec().into()));
        Ok(Outcome::Ok(Receipts::from(receipts).encode_to_vec().into()))
    }

    fn receive(&mut self, delivery: &Delivery, message: &Envelope) -> Result<Receipt, Abort> {
        if delivery.is_denied {
            return Ok(delivery.denial(message.id));
        }
        self.tally.culprit = delivery.culprits.get(&message.id).copied().map_or(Culprit::TRUSTED, Culprit);
        let origin = Origin::Machine(environment::local(&delivery.sender).to_owned());
        let sent = delivery.lineages.get(&message.id).and_then(|field| Lineage::read(field));
        let lineage = sent.map(|lineage| lineage.at_receiver(&delivery.sender));
        let receipt =
            self.command_from(Source::Message, origin, lineage, message.id, message.command.clone())?;
        Ok(match receipt.status() {
            Status::Answered if !message.wants_answer => Receipt { body: Bytes::new(), ..receipt },
            Status::Answered if receipt.body.len() > PAYLOAD_BYTES_MAX => Receipt::new(
                message.id,
                Status::Unknown,
                "it was applied, but its answer has more than 1 MiB",
            ),
            _ => receipt,
        })
    }
}
