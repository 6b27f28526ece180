//! The accounts that a sender and a receiver keep of their messages, from cluster version 9 on.
//!
//! A sender numbers its messages to each receiver, and a fork skips numbers as it skips ids. So a number
//! stands for one message in all histories of the sender, and any two states of a pair can be compared. The
//! rows return to an earlier state together with the guest's.
//!
//! | row | meaning |
//! | --- | --- |
//! | `On` receiver | the `SentRow` |
//! | `Oa` receiver | the `ConfirmedRow` |
//! | `Oi` sender | see `inbox` |

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::entry::{Entry, Kind, Lane, Receipt, Status};
use super::inbox::{INBOX, Inbox};
use super::numbers::NumberSet;
use super::rows::{self, Outbox};
use super::steps::{OutboxStep, Step};
use crate::error::Fault;
use crate::id::ClusterVersion;
use crate::machine::batch::{Act, Operation};
use crate::machine::environment;
use crate::machine::prefixes;
use crate::machine::view::{Span, Table, View};

const SENT: &[u8] = prefixes::OUTBOX_SENT;
const CONFIRMED: &[u8] = prefixes::OUTBOX_CONFIRMED;

/// The entry of another machine's log by which messages were sent, or their outcomes were given. A backup
/// that has their effects must have that entry too.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LogPoint {
    #[prost(fixed64, tag = "1")]
    pub cluster: u64,
    #[prost(uint64, tag = "2")]
    pub group: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

impl LogPoint {
    /// The entry on which an operation depends.
    pub fn source_of(operation: &Operation) -> Option<LogPoint> {
        match operation.act.as_ref()? {
            Act::Deliver(delivery) => delivery.source,
            Act::Outbox(OutboxStep { step: Some(Step::Settle(receipts)), .. }) => receipts.source,
            _ => None,
        }
    }

    /// The point to store. A former leader's operation may arrive after a later one.
    pub(super) fn latest(stored: Option<LogPoint>, new: Option<LogPoint>) -> Option<LogPoint> {
        let (Some(old), Some(point)) = (stored, new) else { return new.or(stored) };
        let is_late = old.cluster == point.cluster && (old.group, old.index) > (point.group, point.index);
        if is_late { stored } else { new }
    }
}

/// The messages that were sent to a receiver.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SentRow {
    #[prost(message, required, tag = "1")]
    pub numbers: NumberSet,
    /// The id of the first one with a number.
    #[prost(uint64, optional, tag = "2")]
    pub first_id: Option<u64>,
}

/// The messages that a receiver has reported as applied.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfirmedRow {
    #[prost(message, required, tag = "1")]
    pub numbers: NumberSet,
    #[prost(message, optional, tag = "2")]
    pub source: Option<LogPoint>,
    /// The last source of a deleted receiver with the same name. It tells a backup of that deletion.
    #[prost(message, optional, tag = "3")]
    pub deleted_source: Option<LogPoint>,
}

impl ConfirmedRow {
    fn add_source(&mut self, source: Option<LogPoint>) {
        let latest = LogPoint::latest(self.source, source);
        let log = |point: Option<LogPoint>| point.map(|point| (point.cluster, point.group));
        for other in [self.source, source].into_iter().filter(|other| log(*other) != log(latest)) {
            self.deleted_source = LogPoint::latest(self.deleted_source, other);
        }
        self.source = latest;
    }
}

impl Outbox<'_> {
    /// Gives a new entry its number, if it is a message. `fork_id` is that of the summary.
    pub(super) fn number(&mut self, entry: &mut Entry, fork_id: u64) -> Result<(), Fault> {
        if entry.kind() != Kind::Message || self.version < ClusterVersion::ACCOUNTS {
            return Ok(());
        }
        self.change_account(SENT, &entry.target, |row: &mut SentRow| {
            entry.number = row.numbers.last().max(fork_id) + 1;
            row.numbers.push(entry.number);
            row.first_id.get_or_insert(entry.id);
        })
    }

    /// Records the outcome of an entry, if it is a message. Returns whether it counts as applied.
    pub(super) fn confirm(
        &mut self,
        entry: &Entry,
        receipt: &Receipt,
        source: Option<LogPoint>,
    ) -> Result<bool, Fault> {
        if entry.kind() != Kind::Message || self.version < ClusterVersion::ACCOUNTS {
            return Ok(false);
        }
        let is_applied = counts_as_applied(receipt);
        if is_applied || source.is_some() {
            self.change_account(CONFIRMED, &entry.target, |row: &mut ConfirmedRow| {
                row.add_source(source);
                if is_applied {
                    row.numbers.push(entry.number);
                }
            })?;
        }
        Ok(is_applied)
    }

    fn change_account<T: Message + Default>(
        &mut self,
        prefix: &[u8],
        receiver: &str,
        change: impl FnOnce(&mut T),
    ) -> Result<(), Fault> {
        let key = [prefix, receiver.as_bytes()].concat();
        let mut row: T = rows::decode(self.overlay.get(Table::Leases, &key)?.unwrap_or_default())?;
        change(&mut row);
        self.overlay.put(Table::Leases, key, Some(row.encode_to_vec().into()));
        Ok(())
    }
}

/// A receiver reports `Unknown` for a message whose answer it cannot return.
pub(super) fn counts_as_applied(receipt: &Receipt) -> bool {
    matches!(receipt.status(), Status::Answered | Status::Unknown)
}

/// The accounts in one state of a machine.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Accounts {
    #[prost(string, tag = "1")]
    pub name: String,
    /// The time of the first use of its outbox; 0 without one.
    #[prost(uint64, tag = "2")]
    pub since_ms: u64,
    /// The last id that it has given to an entry.
    #[prost(uint64, tag = "3")]
    pub last_id: u64,
    /// By the name of the other machine.
    #[prost(btree_map = "string, message", tag = "4")]
    pub peers: BTreeMap<String, PeerAccount>,
    /// The time of the state, if it comes from a backup.
    #[prost(uint64, optional, tag = "5")]
    pub saved_ms: Option<u64>,
}

/// A machine's account with one other.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PeerAccount {
    #[prost(message, required, tag = "1")]
    pub sent: SentRow,
    #[prost(message, required, tag = "2")]
    pub confirmed: ConfirmedRow,
    /// The ids of the messages that wait.
    #[prost(uint64, repeated, tag = "3")]
    pub waiting: Vec<u64>,
    /// Without their outcomes, by the first use of the other machine's outbox.
    #[prost(btree_map = "uint64, message", tag = "4")]
    pub inboxes: BTreeMap<u64, Inbox>,
}

impl Accounts {
    /// Reads the accounts of the machine `name`. Blocks.
    pub fn read(view: &dyn View, name: &str) -> Result<Accounts, Fault> {
        let mut peers = BTreeMap::<String, PeerAccount>::new();
        let name_in = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
        let receiver_in = |key: &[u8]| environment::resolve(name, &name_in(key)).into_owned();
        scan(view, SENT, |key, row| peers.entry(receiver_in(key)).or_default().sent = row)?;
        scan(view, CONFIRMED, |key, row| peers.entry(receiver_in(key)).or_default().confirmed = row)?;
        scan(view, INBOX, |key, inbox: Inbox| {
            if let Some(([sender @ .., 0], since_ms)) = key.split_last_chunk::<8>() {
                let inboxes = &mut peers.entry(name_in(sender)).or_default().inboxes;
                inboxes.insert(u64::from_be_bytes(*since_ms), Inbox { kept: Vec::new(), ..inbox });
            }
        })?;
        for (lane, first_ms) in rows::lanes(view)? {
            if let Lane::Machine(receiver) = &lane {
                let queued = rows::due(view, &lane, (first_ms, u64::MAX), usize::MAX)?;
                peers.entry(receiver_in(receiver.as_bytes())).or_default().waiting =
                    queued.iter().map(|due| due.id).collect();
            }
        }
        let summary = rows::summary(view)?.unwrap_or_default();
        let (since_ms, last_id) = (summary.since_ms, summary.last_used_id());
        Ok(Accounts { name: name.to_owned(), since_ms, last_id, peers, saved_ms: None })
    }

    /// Whether [`read`](Self::read) needs this row of `Table::Leases`.
    pub fn needs_row(key: &[u8]) -> bool {
        // `m` marks the lanes of messages.
        [SENT, CONFIRMED, INBOX, prefixes::OUTBOX_SUMMARY].iter().any(|prefix| key.starts_with(prefix))
            || key.strip_prefix(prefixes::OUTBOX_PLACE).is_some_and(|lane| lane.starts_with(b"m"))
    }

    /// The last entries of other logs on which the state depends.
    pub fn sources(&self) -> impl Iterator<Item = LogPoint> {
        self.peers.values().flat_map(|peer| {
            let ConfirmedRow { source, deleted_source, .. } = peer.confirmed;
            peer.inboxes.values().filter_map(|inbox| inbox.source).chain(source).chain(deleted_source)
        })
    }
}

/// Visits the rows with a prefix, each with the rest of its key.
fn scan<T: Message + Default>(
    view: &dyn View,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], T),
) -> Result<(), Fault> {
    let end = prefixes::after::<2>(prefix);
    view.try_scan(Table::Leases, Span { start: prefix, end: Some(&end) }, |key, row| {
        visit(&key[prefix.len()..], rows::decode(Bytes::copy_from_slice(row))?);
        Ok(ControlFlow::Continue(()))
    })
}
