//! The leaders' part, as in `node::outbox::delivery`: reads outboxes, fires timers, and carries deliveries
//! and their outcomes between groups. On the way, operations are lost, delayed and repeated.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::Counts;
use super::bank::{BankId, bank_of, name_of};
use crate::id::NodeId;
use crate::machine::batch::{Act, Operation};
use crate::machine::outbox::{self, Delivery, Ids, Lane, Receipt, Receipts, Status, Step};
use crate::machine::outcome::Outcome;
use crate::machine::view::MemoryView;
use crate::node::simulation::bug::Mistake;
use crate::raft::simulation::Rng;
use crate::raft::simulation::workload::Asked;

/// The most entries of one operation. Small, so that lanes need several.
const ENTRIES_MAX: u64 = 5;
/// A lane without a result is read again after this time.
const TIMEOUT_MS: u64 = 1_500;
/// The longest delay of a duplicate.
const DUPLICATE_DELAY_MS_MAX: u64 = 4_000;

/// One node's work on one lane of a bank's outbox.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Courier {
    node: NodeId,
    bank: BankId,
    lane: Lane,
}

/// An operation on its way to the leader of a bank.
#[derive(Clone)]
pub(super) struct Parcel {
    pub(super) bank: BankId,
    pub(super) operation: Operation,
    courier: Courier,
}

#[derive(Default)]
pub(super) struct Couriers {
    pub(super) mistake: Option<Mistake>,
    /// The couriers that wait for a result, with their deadlines.
    waiting: BTreeMap<Courier, u64>,
    /// Parcels that have not met the network yet.
    posted: Vec<Parcel>,
    /// Parcels in the network, with their times of arrival.
    travelling: Vec<(u64, Parcel)>,
    /// The banks that lack the right to send at present.
    denied: BTreeSet<BankId>,
}

impl Couriers {
    /// Grants a bank the right to send, or revokes it.
    pub(super) fn set_right(&mut self, bank: BankId, may_send: bool) {
        if may_send {
            self.denied.remove(&bank);
        } else {
            self.denied.insert(bank);
        }
    }

    /// Acts on each idle lane of a bank. `rows` is the state that the node has applied. Returns the number of
    /// new operations.
    pub(super) fn serve(&mut self, asked: &Asked, bank: BankId, rows: &MemoryView, rng: &mut Rng) -> usize {
        let before = self.posted.len();
        for (lane, first_ms) in outbox::lanes(rows).expect("memory has no faults") {
            let courier = Courier { node: asked.node, bank, lane };
            let until_ms = match (&courier.lane, asked.leader_clock) {
                // Some proposals come early, as after a change of the leader's clock.
                (Lane::Timers, Some(clock)) => clock.0 + if rng.one_in(8) { 300 } else { 0 },
                _ => u64::MAX,
            };
            if first_ms > until_ms || self.waiting.get(&courier).is_some_and(|ms| asked.now_ms < *ms) {
                continue;
            }
            // Without faults every result arrives, and repetitions would only overload a slow cluster.
            let deadline_ms = if asked.calm { u64::MAX } else { asked.now_ms + TIMEOUT_MS };
            self.waiting.insert(courier.clone(), deadline_ms);
            let limit = 1 + rng.below(ENTRIES_MAX) as usize;
            let queued =
                outbox::due(rows, &courier.lane, (0, until_ms), limit).expect("memory has no faults");
            let Lane::Machine(receiver) = &courier.lane else {
                let operation = Step::Fire(Ids { ids: queued.iter().map(|due| due.id).collect() }).into();
                self.posted.push(Parcel { bank, operation, courier });
                continue;
            };
            let delivery = Delivery::read(rows, &name_of(bank), &queued).expect("memory has no faults");
            self.deliver(bank_of(receiver), delivery, courier);
        }
        self.posted.len() - before
    }

    fn deliver(&mut self, receiver: BankId, mut delivery: Delivery, courier: Courier) {
        match (self.mistake, &mut delivery.messages[..]) {
            (Some(Mistake::NumberByLeader), _) => delivery.since_ms = courier.node.0,
            (Some(Mistake::ShareNumbers), _) => (delivery.sender, delivery.since_ms) = ("bank".into(), 0),
            (Some(Mistake::SwapNumbers), [first, second, ..]) => {
                std::mem::swap(&mut first.command, &mut second.command);
            }
            (Some(Mistake::AcknowledgeEarly), [_, _, ..]) => drop(delivery.messages.remove(0)),
            _ => {}
        }
        if self.denied.contains(&courier.bank) {
            delivery.deny();
        }
        if delivery.is_denied && self.mistake == Some(Mistake::DenyAtSender) {
            return self.settle_all(&delivery, Status::Denied, courier);
        }
        self.posted.push(Parcel { bank: receiver, operation: Act::Deliver(delivery).into(), courier });
    }

    /// Handles the result of a parcel; `None` if its operation was refused, or its fate is unknown.
    pub(super) fn note_result(&mut self, parcel: Parcel, outcome: Option<Outcome>, counts: &mut Counts) {
        let Parcel { operation, courier, .. } = parcel;
        match (&operation.act, outcome, self.mistake) {
            (Some(Act::Deliver(delivery)), Some(outcome), _) => {
                let Outcome::Ok(answer) = outcome else { panic!("a delivery ends with {outcome:?}") };
                let mut receipts = Receipts::decode(answer).expect("the answer to a delivery").receipts;
                if receipts.iter().any(|receipt| receipt.status() == Status::Unknown) {
                    counts.add("delivery of acknowledged messages");
                }
                if delivery.is_denied && receipts.iter().any(|receipt| receipt.status() == Status::Answered) {
                    counts.add("denial of an applied message");
                }
                if let (Some(Mistake::SwapOutcomes), [first, second, ..]) = (self.mistake, &mut receipts[..])
                {
                    std::mem::swap(&mut first.id, &mut second.id);
                }
                self.settle(receipts, courier);
            }
            (Some(Act::Deliver(delivery)), None, Some(Mistake::AssumeApplied)) => {
                self.settle_all(delivery, Status::Answered, courier);
            }
            (Some(Act::Deliver(delivery)), None, Some(Mistake::AssumeFailed)) => {
                self.settle_all(delivery, Status::Failed, courier);
            }
            _ => drop(self.waiting.remove(&courier)),
        }
    }

    /// Ends the messages of a delivery without the receiver's word, which is always a mistake.
    fn settle_all(&mut self, delivery: &Delivery, status: Status, courier: Courier) {
        let receipts = delivery.messages.iter().map(|message| Receipt::new(message.id, status, ""));
        self.settle(receipts.collect(), courier);
    }

    fn settle(&mut self, receipts: Vec<Receipt>, courier: Courier) {
        let operation = Step::Settle(Receipts::from(receipts)).into();
        self.posted.push(Parcel { bank: courier.bank, operation, courier });
    }

    /// Hands the new parcels to the network, which loses and repeats some until the faults stop.
    pub(super) fn post(&mut self, asked: &Asked, rng: &mut Rng, counts: &mut Counts) {
        for parcel in self.posted.drain(..) {
            if !asked.calm && rng.one_in(8) {
                self.travelling.push((asked.now_ms + rng.below(DUPLICATE_DELAY_MS_MAX), parcel.clone()));
                counts.add("late duplicate");
            }
            if !asked.calm && rng.one_in(12) {
                counts.add("lost operation or result");
            } else {
                self.travelling.push((asked.now_ms + rng.below(40), parcel));
            }
        }
    }

    /// Takes the parcels that have arrived for some banks.
    pub(super) fn take_arrived(&mut self, now_ms: u64, is_here: impl Fn(BankId) -> bool) -> Vec<Parcel> {
        let arrived = self.travelling.extract_if(.., |(ms, parcel)| *ms <= now_ms && is_here(parcel.bank));
        arrived.map(|(_, parcel)| parcel).collect()
    }

    /// Forgets what a node had in memory.
    pub(super) fn crashed(&mut self, node: NodeId) {
        self.waiting.retain(|courier, _| courier.node != node);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.posted.is_empty() && self.travelling.is_empty()
    }
}
