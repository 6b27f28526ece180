//! A machine for tests of timers, messages and webhooks. Its configuration is its own name.
//!
//! Commands are words with single spaces between them. `REST` is the rest of the line.
//!
//! | command | effect | answer |
//! | --- | --- | --- |
//! | `at MS REST`, `after MS REST`, `every MS REST` | sets a timer for the command `REST` | the id |
//! | `cancel ID` | deletes a timer | `true` or `false` |
//! | `send MACHINE REST`, `post DESTINATION REST` | sends a message or a webhook | the id |
//! | `ask MACHINE REST`, `call DESTINATION REST` | the same, with the reply `replied` | the id |
//! | `note TEXT` | logs `TEXT [timer=ID] [from=NAME] [user=USER] at=TIME` | `TEXT` |
//! | `replied` | logs `reply ID STATUS CODE BODY`; crashes while the machine is broken | |
//! | `break`, `mend` | breaks or mends the machine | |
//! | `fragile REST` | runs `REST`; crashes while the machine is broken | that of `REST` |
//! | `lease MS` | grants a lease, whose end crashes while the machine is broken | the lease |
//! | `refuse REST` | runs `REST`, then refuses with code 7 | |
//! | `times N REST` | runs `REST` `N` times | the last one |
//! | `echo MACHINE` | adds 1 to the counter, and sends `echo` with its own name to `MACHINE` | the id |
//! | `add N` | adds `N`, which may be negative, to the counter | the counter |
//! | `pay MACHINE N` | subtracts `N`, and sends `add N` with the reply `paid N` | the id |
//! | `paid N` | adds `N` back, unless the status is `answered` or `unknown` | |
//! | `late DUE` | logs the time minus `DUE` | |
//! | `spread N STEP START` | sets `N` timers for `late`, from `START` on, `STEP` ms apart | the last id |
//!
//! The query `log` answers the logged rows, one a line, and `count` answers the counter.
//!
//! | code | refusal |
//! | --- | --- |
//! | 1 | an import failed; the message is the failure's name in the contract |
//! | 2 | the counter would be negative, or overflow |
//! | 3 | the request is malformed |

use std::fmt::Display;
use std::str::FromStr;

use statehouse_guest::{
    Answer, Change, LeaseEnd, Outcome, Refusal, SendFailure, Status, Store, Stored, View,
};

const NAME: &[u8] = b"name";
const BROKEN: &[u8] = b"broken";
const COUNTER: &[u8] = b"counter";
const ROW_COUNT: &[u8] = b"rows";
const REPLIED: Option<&[u8]> = Some(b"replied");

pub struct Courier;

statehouse_guest::stored!(Courier);

impl Stored for Courier {
    fn created(_: &Change, store: &mut Store, name: &[u8]) -> Answer {
        store.set(NAME, name);
        Ok(Vec::new())
    }

    fn command(change: &Change, store: &mut Store, command: &[u8]) -> Answer {
        let line = str::from_utf8(command).map_err(|_| malformed("a command must be UTF-8"))?;
        run(change, store, line).map(String::into_bytes)
    }

    fn lease_ended(_: &Change, store: &mut Store, _: &LeaseEnd) -> Answer {
        crash_if_broken(store);
        Ok(Vec::new())
    }

    fn query(_: &View, store: &Store, request: &[u8]) -> Answer {
        match request {
            b"log" => Ok(rows(store).join(&b'\n')),
            b"count" => Ok(read_number(store, COUNTER).to_string().into_bytes()),
            _ => Err(malformed("the queries are `log` and `count`")),
        }
    }
}

fn run(change: &Change, store: &mut Store, line: &str) -> Result<String, Refusal> {
    let (word, arguments) = split(line);
    let (first, rest) = split(arguments);
    let (now_ms, payload) = (change.time_ms(), rest.as_bytes());
    match word {
        "at" => return id(change.schedule(payload, number(first)?, 0)),
        "after" => return id(change.schedule(payload, now_ms.saturating_add(number(first)?), 0)),
        "every" => {
            return id(change.schedule(payload, now_ms.saturating_add(number(first)?), number(first)?));
        }
        "cancel" => return Ok(change.cancel(number(first)?).to_string()),
        "send" => return id(change.send(first, payload, None)),
        "post" => return id(change.post(first, payload, None)),
        "ask" => return id(change.send(first, payload, REPLIED)),
        "call" => return id(change.post(first, payload, REPLIED)),
        "note" => return Ok(note(change, store, arguments)),
        "replied" => replied(store, &outcome(change)?),
        "break" => store.set(BROKEN, &[]),
        "mend" => store.delete(BROKEN),
        "fragile" => {
            crash_if_broken(store);
            return run(change, store, arguments);
        }
        "lease" => {
            let lease = change.grant(number(first)?).map_err(|_| Refusal::new(1, "too-many"))?;
            return Ok(lease.to_string());
        }
        "refuse" => return run(change, store, arguments).and(Err(Refusal::new(7, "no"))),
        "times" => {
            return (0..number::<u32>(first)?).try_fold(String::new(), |_, _| run(change, store, rest));
        }
        "echo" => {
            add(store, 1)?;
            let command = [b"echo ".to_vec(), store.get(NAME).unwrap_or_default()].concat();
            return id(change.send(first, &command, None));
        }
        "add" => return Ok(add(store, number(first)?)?.to_string()),
        "pay" => {
            let amount: i64 = number(rest)?;
            add(store, amount.saturating_neg())?;
            let (command, reply) = (format!("add {amount}"), format!("paid {amount}"));
            return id(change.send(first, command.as_bytes(), Some(reply.as_bytes())));
        }
        "paid" if matches!(outcome(change)?.status, Status::Answered | Status::Unknown) => {}
        "paid" => drop(add(store, number(first)?)?),
        "late" => append(store, &(i128::from(now_ms) - i128::from(number::<u64>(first)?)).to_string()),
        "spread" => {
            let (step_ms, start_ms) = split(rest);
            return spread(change, number(first)?, number(step_ms)?, number(start_ms)?);
        }
        _ => return Err(malformed("there is no such command")),
    }
    Ok(String::new())
}

fn note(change: &Change, store: &mut Store, text: &str) -> String {
    let (timer, sender) = (field("timer", change.timer()), field("from", change.sender()));
    let (user, time_ms) = (field("user", change.user()), change.time_ms());
    append(store, &format!("{text}{timer}{sender}{user} at={time_ms}"));
    text.to_owned()
}

fn field(name: &str, value: Option<impl Display>) -> String {
    value.map(|value| format!(" {name}={value}")).unwrap_or_default()
}

fn replied(store: &mut Store, outcome: &Outcome) {
    crash_if_broken(store);
    let Outcome { id, status, code, .. } = outcome;
    append(store, &format!("reply {id} {} {code} {}", status.name(), outcome.text()));
}

fn spread(change: &Change, count: u64, step_ms: u64, start_ms: u64) -> Result<String, Refusal> {
    (0..count).try_fold(String::new(), |_, step| {
        let due_ms = start_ms.saturating_add(step.saturating_mul(step_ms));
        id(change.schedule(format!("late {due_ms}").as_bytes(), due_ms, 0))
    })
}

fn crash_if_broken(store: &Store) {
    assert!(store.get(BROKEN).is_none(), "the courier is broken");
}

fn add(store: &mut Store, amount: i64) -> Result<u64, Refusal> {
    let sum = read_number(store, COUNTER).checked_add_signed(amount);
    let sum = sum.ok_or_else(|| Refusal::new(2, "the counter would be out of range"))?;
    store.set(COUNTER, &sum.to_be_bytes());
    Ok(sum)
}

fn append(store: &mut Store, row: &str) {
    let count = read_number(store, ROW_COUNT);
    store.set(&row_key(count), row.as_bytes());
    store.set(ROW_COUNT, &(count + 1).to_be_bytes());
}

fn rows(store: &Store) -> Vec<Vec<u8>> {
    let (count, mut rows) = (read_number(store, ROW_COUNT), Vec::new());
    while (rows.len() as u64) < count {
        let page = store.scan(&row_key(rows.len() as u64), Some(&row_key(count)), 0);
        rows.extend(page.into_iter().map(|(_, row)| row));
    }
    rows
}

fn row_key(position: u64) -> Vec<u8> {
    [b"log/".as_slice(), &position.to_be_bytes()].concat()
}

fn read_number(store: &Store, key: &[u8]) -> u64 {
    store.get(key).map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().expect("a number has 8 bytes")))
}

/// The first word, and the rest of the line.
fn split(line: &str) -> (&str, &str) {
    line.split_once(' ').unwrap_or((line, ""))
}

fn number<T: FromStr>(word: &str) -> Result<T, Refusal> {
    word.parse().map_err(|_| malformed("a number is expected"))
}

fn outcome(change: &Change) -> Result<Outcome, Refusal> {
    change.outcome().ok_or_else(|| malformed("this command must be a reply"))
}

fn id(sent: Result<u64, SendFailure>) -> Result<String, Refusal> {
    sent.map(|id| id.to_string()).map_err(|failure| Refusal::new(1, failure.name()))
}

fn malformed(message: &str) -> Refusal {
    Refusal::new(3, message)
}
