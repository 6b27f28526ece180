//! The guest of the payments: one balance, which it moves to other machines by messages.
//!
//! It has no defence against repetitions, and reports all that it does as [`Fact`]s in events.

use serde::{Deserialize, Serialize};

use crate::error::Fault;
use crate::machine::call::{CallError, CallState};
use crate::machine::event::EventKind;
use crate::machine::guest::{Ending, Guest, Input, Instance, QueryView};
use crate::machine::outbox::{Kind, Origin, Status};
use crate::machine::outcome::{Context, Refusal};
use crate::machine::view::{MemoryView, Table, View};

const BALANCE: &[u8] = b"balance";
const PAYMENT_COUNT: &[u8] = b"payments";

/// The number of a machine.
pub(super) type BankId = u8;

pub(super) fn name_of(bank: BankId) -> String {
    format!("bank{bank}")
}

pub(super) fn bank_of(name: &str) -> BankId {
    name.strip_prefix("bank").and_then(|digits| digits.parse().ok()).expect("the name of a bank")
}

/// How a command ends, after it has made all its changes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Conduct {
    Accept,
    Refuse,
    /// Crashes if the log's clock is before this time.
    CrashUntil(u64),
}

/// A payment, with the conduct of its receiver and of its reply.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) receiver: BankId,
    pub(super) amount: i64,
    pub(super) credit: Conduct,
    pub(super) reply: Conduct,
}

/// The times of a timer. One that repeats cancels itself at its first tick from `until_ms` on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Schedule {
    pub(super) at_ms: u64,
    pub(super) interval_ms: u64,
    pub(super) until_ms: u64,
}

/// The commands of a bank. Payments have numbers of the guest's own, independent of the outbox's ids.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    Pay(Order, Conduct),
    Plan(Order, Schedule, Conduct),
    Cancel(u64),
    Tick(Order, Schedule, Conduct),
    Credit { sender: BankId, number: i64, order: Order },
    Conclude { number: i64, order: Order },
}

/// An effect of an accepted command.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Fact {
    Paid { number: i64, order: Order },
    Credited { sender: BankId, number: i64 },
    Concluded { number: i64, status: i32, answer: Option<i64> },
    Planned(u64, Schedule),
    Fired(u64),
    Cancelled(u64),
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("these types have a JSON form")
}

/// The balance in a bank's rows. It begins at 0, and may be negative.
pub(super) fn balance(rows: &MemoryView) -> i64 {
    number_in(rows.get(Table::Store, BALANCE).expect("memory has no faults").as_deref())
}

fn number_in(row: Option<&[u8]>) -> i64 {
    row.map_or(0, |bytes| i64::from_be_bytes(bytes.try_into().expect("8 bytes")))
}

/// The component of a bank, and its instance.
#[derive(Clone, Copy)]
pub(super) struct Bank(pub(super) BankId);

impl Guest for Bank {
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault> {
        Ok(Box::new(*self))
    }
}

impl Instance for Bank {
    fn apply(&mut self, mut call_state: CallState, context: Context, input: &Input) -> (CallState, Ending) {
        let Input::Command(command) = input else { panic!("a bank gets only commands, not {input:?}") };
        let command = serde_json::from_slice(command).expect("a bank's command");
        let conduct = self.run(&mut call_state, context.time, command).expect("a bank reaches no limit");
        let ending = match (conduct, command) {
            (Conduct::Refuse, _) => Ending::Refused(Refusal { code: 7, message: "no".into() }),
            (Conduct::CrashUntil(ms), _) if context.time < ms => Ending::Trapped("as ordered".into()),
            (_, Command::Credit { number, .. }) => Ending::Answer(encode(&number).into()),
            _ => Ending::Answer("".into()),
        };
        (call_state, ending)
    }

    fn scale_budget(&mut self, _: u32) {}

    fn query(&mut self, _: CallState, _: QueryView, _: &[u8]) -> (CallState, Ending) {
        unreachable!("the checks read a bank's rows")
    }

    fn save(&mut self, _: CallState) -> (CallState, Ending) {
        unreachable!("a bank is a stored machine")
    }

    fn restore(&mut self, _: CallState) -> (CallState, Ending) {
        unreachable!("a bank is a stored machine")
    }
}

impl Bank {
    fn run(self, host: &mut CallState, now_ms: u64, command: Command) -> Result<Conduct, CallError> {
        match (command, host.origin().clone()) {
            (Command::Pay(order, conduct), Origin::Other) => self.pay(host, order).map(|()| conduct),
            (Command::Plan(order, schedule, conduct), Origin::Other) => {
                let tick = encode(&Command::Tick(order, schedule, conduct)).into();
                let id = host.schedule(tick, schedule.at_ms, schedule.interval_ms)?.expect("it has room");
                report(host, &Fact::Planned(id, schedule)).map(|()| Conduct::Accept)
            }
            (Command::Cancel(id), Origin::Other) => cancel(host, id).map(|()| Conduct::Accept),
            (Command::Tick(order, schedule, conduct), Origin::Timer(id)) => {
                report(host, &Fact::Fired(id))?;
                if schedule.interval_ms > 0 && now_ms >= schedule.until_ms {
                    cancel(host, id)?;
                }
                self.pay(host, order).map(|()| conduct)
            }
            (Command::Credit { sender, number, order }, Origin::Machine(_)) => {
                add(host, BALANCE, order.amount)?;
                report(host, &Fact::Credited { sender, number }).map(|()| order.credit)
            }
            (Command::Conclude { number, order }, Origin::Reply(receipt)) => {
                if matches!(receipt.status(), Status::Refused | Status::Failed | Status::Denied) {
                    add(host, BALANCE, order.amount)?;
                }
                let answer = serde_json::from_slice(&receipt.body).ok();
                report(host, &Fact::Concluded { number, status: receipt.status, answer })?;
                Ok(order.reply)
            }
            (command, origin) => panic!("{command:?} comes from {origin:?}"),
        }
    }

    fn pay(self, host: &mut CallState, order: Order) -> Result<(), CallError> {
        add(host, BALANCE, -order.amount)?;
        let number = add(host, PAYMENT_COUNT, 1)?;
        let credit = encode(&Command::Credit { sender: self.0, number, order }).into();
        let reply = encode(&Command::Conclude { number, order }).into();
        host.send(Kind::Message, name_of(order.receiver), credit, Some(reply))?.expect("it has room");
        report(host, &Fact::Paid { number, order })
    }
}

fn cancel(host: &mut CallState, id: u64) -> Result<(), CallError> {
    if host.cancel(id)? { report(host, &Fact::Cancelled(id)) } else { Ok(()) }
}

/// Adds to the number under a key, and returns the sum.
fn add(host: &mut CallState, key: &[u8], amount: i64) -> Result<i64, CallError> {
    let sum = number_in(host.get(key)?.as_deref()) + amount;
    host.set(key.to_vec(), sum.to_be_bytes().to_vec())?;
    Ok(sum)
}

fn report(host: &mut CallState, fact: &Fact) -> Result<(), CallError> {
    host.emit(EventKind::Put, b"fact".to_vec(), encode(fact))
}
