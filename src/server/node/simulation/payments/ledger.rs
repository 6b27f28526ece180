//! An independent model of all payments and timers, which checks the facts that banks report.

use std::collections::BTreeMap;

use super::Counts;
use super::bank::{BankId, Fact, Order, Schedule};
use crate::machine::outbox::Status;

/// A payment that a bank has made.
struct Payment {
    order: Order,
    is_credited: bool,
    is_concluded: bool,
}

/// A timer that may still fire.
struct Timer {
    schedule: Schedule,
    /// The earliest time of its next firing.
    next_ms: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// By sender and number.
    payments: BTreeMap<(BankId, i64), Payment>,
    /// The number of the last credited payment, by sender and receiver.
    last_credited: BTreeMap<(BankId, BankId), i64>,
    /// By bank and id.
    timers: BTreeMap<(BankId, u64), Timer>,
    /// The money of the payments that are neither credited nor concluded.
    in_transit: i64,
    /// The payments that are not concluded, by sender.
    open: BTreeMap<BankId, usize>,
}

impl Ledger {
    /// Checks a fact that `bank` reports at this log time.
    pub(super) fn see(&mut self, bank: BankId, time_ms: u64, fact: Fact, counts: &mut Counts) {
        match fact {
            Fact::Paid { number, order } => {
                let payment = Payment { order, is_credited: false, is_concluded: false };
                assert!(self.payments.insert((bank, number), payment).is_none(), "{bank}/{number} is reused");
                self.in_transit += order.amount;
                *self.open.entry(bank).or_default() += 1;
                counts.add("payment");
            }
            Fact::Credited { sender, number } => self.credit(bank, sender, number),
            Fact::Concluded { number, status, answer } => {
                let status = Status::try_from(status).expect("a status");
                counts.add(match status {
                    Status::Answered => "payment answered",
                    Status::Refused => "payment refused",
                    Status::Failed => "payment crashed its receiver",
                    Status::Denied => "payment denied",
                    Status::Unknown | Status::UnknownReceiver => panic!("{bank}/{number} loses its outcome"),
                });
                let is_own = answer.is_none_or(|answer| answer == number);
                assert!(is_own, "{bank}/{number} has the answer of another payment: {answer:?}");
                self.conclude(bank, number);
            }
            Fact::Planned(id, schedule) => {
                let former = self.timers.insert((bank, id), Timer { schedule, next_ms: schedule.at_ms });
                assert!(former.is_none(), "bank {bank} has two timers {id}");
            }
            Fact::Fired(id) => self.fire(bank, id, time_ms, counts),
            Fact::Cancelled(id) => {
                assert!(self.timers.remove(&(bank, id)).is_some(), "timer {bank}/{id} had ended already");
                counts.add("timer cancelled");
            }
        }
    }

    fn credit(&mut self, receiver: BankId, sender: BankId, number: i64) {
        let payment = self.payments.get_mut(&(sender, number)).expect("only committed messages arrive");
        assert_eq!(payment.order.receiver, receiver, "{sender}/{number} reaches the wrong bank");
        assert!(!payment.is_credited, "{sender}/{number} is applied twice");
        payment.is_credited = true;
        let last = self.last_credited.insert((sender, receiver), number).unwrap_or(0);
        assert!(last < number, "{sender}/{number} is out of order: after {last}");
        if !payment.is_concluded {
            self.in_transit -= payment.order.amount;
        }
    }

    fn conclude(&mut self, sender: BankId, number: i64) {
        let payment = self.payments.get_mut(&(sender, number)).expect("a reply has a message");
        assert!(!payment.is_concluded, "the reply of {sender}/{number} is applied twice");
        payment.is_concluded = true;
        *self.open.entry(sender).or_default() -= 1;
        if !payment.is_credited {
            self.in_transit -= payment.order.amount;
        }
    }

    fn fire(&mut self, bank: BankId, id: u64, time_ms: u64, counts: &mut Counts) {
        let Some(Timer { schedule, next_ms }) = self.timers.remove(&(bank, id)) else {
            panic!("timer {bank}/{id} fires after its end");
        };
        assert!(time_ms >= next_ms, "timer {bank}/{id} fires early: at {time_ms}, not at {next_ms}");
        if schedule.interval_ms == 0 {
            return counts.add("timer fired");
        }
        let late_ms = (time_ms - schedule.at_ms) % schedule.interval_ms;
        counts.add(if time_ms - late_ms > next_ms { "tick after missed ones" } else { "tick" });
        self.timers.insert((bank, id), Timer { schedule, next_ms: time_ms - late_ms + schedule.interval_ms });
    }

    /// Checks the sum of the banks' own balances. They all begin at 0.
    pub(super) fn check_total(&self, balances: i64) {
        let in_transit = self.in_transit;
        assert!(
            balances + in_transit == 0,
            "the total changes: {balances} in banks, {in_transit} in transit"
        );
    }

    /// The ids of a bank's timers that may still fire.
    pub(super) fn timers_of(&self, bank: BankId) -> impl Iterator<Item = u64> {
        self.timers.range((bank, 0)..=(bank, u64::MAX)).map(|((_, id), _)| *id)
    }

    /// The number of a bank's timers, and of its payments that are not concluded.
    pub(super) fn unfinished(&self, bank: BankId) -> usize {
        self.open.get(&bank).copied().unwrap_or(0) + self.timers_of(bank).count()
    }
}
