//! Records the operations of clients on each key, and checks that each history is linearizable.
//!
//! The checker is `todc-utils`, an implementation of Wing and Gong's search with Lowe's memoisation ("Testing
//! for linearizability", 2017). An operation whose fate is unknown may take effect at any time after its
//! call, or never: its return is placed after all other operations, where it restricts nothing. An operation
//! that was certainly not applied is left out, so that a read of its effect is an error.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use parking_lot::Mutex;
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::Specification;

/// The value of a key; 0 if the key does not exist. Every write of a run has its own value.
pub type Value = u64;

/// Time limit of the search on one key. A search that does not end in time is a failure.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// An operation on one key, with its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Returned this value.
    Read(Value),
    /// Wrote `value`. `before` is the previous value, if there was an answer.
    Write { value: Value, before: Option<Value> },
    /// Compare-and-swap from `expected` to `value`. `found` is its result, if there was an answer.
    Swap { expected: Value, value: Value, found: Option<Swapped> },
}

/// The result of a compare-and-swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Swapped {
    /// The value was written.
    Done,
    /// The key had this other value.
    Held(Value),
}

/// The sequential specification of one key: a register.
struct Register;

impl Specification for Register {
    type State = Value;
    type Operation = Operation;

    fn init() -> Value {
        0
    }

    fn apply(operation: &Operation, state: &Value) -> (bool, Value) {
        match *operation {
            Operation::Read(found) => (found == *state, *state),
            Operation::Write { value, before } => (before.is_none_or(|before| before == *state), value),
            Operation::Swap { expected, value, found } => {
                let held = *state == expected;
                let said = match found {
                    None => true,
                    Some(Swapped::Done) => held,
                    Some(Swapped::Held(other)) => !held && other == *state,
                };
                (said, if held { value } else { *state })
            }
        }
    }
}

/// One operation of a history.
#[derive(Clone, Copy, Debug)]
struct Event {
    key: u64,
    operation: Operation,
    called: u64,
    /// None: its fate is unknown.
    returned: Option<u64>,
}

/// Collects operations from any thread.
#[derive(Default)]
pub struct Recorder {
    /// Counts calls and returns in the order in which they happen.
    moment: AtomicU64,
    events: Mutex<Vec<Event>>,
    acknowledged_writes: AtomicU64,
    unknown: AtomicU64,
    errors: Mutex<Vec<String>>,
    in_flight: AtomicU64,
}

/// An operation in flight.
pub struct Call {
    key: u64,
    called: u64,
}

impl Recorder {
    /// Records that an operation is about to be sent.
    pub fn call(&self, key: u64) -> Call {
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        Call { key, called: self.moment.fetch_add(1, Ordering::SeqCst) }
    }

    /// Records an answered operation.
    pub fn done(&self, call: Call, operation: Operation) {
        let returned = self.moment.fetch_add(1, Ordering::SeqCst);
        self.push(&call, operation, Some(returned));
        if !matches!(operation, Operation::Read(_)) {
            self.acknowledged_writes.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Records an operation that may have been applied, or may still be.
    pub fn unknown(&self, call: Call, operation: Operation) {
        self.unknown.fetch_add(1, Ordering::SeqCst);
        self.push(&call, operation, None);
    }

    /// Forgets an operation that was certainly not applied, or a read without an answer.
    pub fn not_done(&self, _call: Call) {
        self.in_flight.fetch_sub(1, Ordering::SeqCst);
    }

    fn push(&self, call: &Call, operation: Operation, returned: Option<u64>) {
        self.in_flight.fetch_sub(1, Ordering::SeqCst);
        let event = Event { key: call.key, operation, called: call.called, returned };
        self.events.lock().push(event);
    }

    /// Number of acknowledged writes.
    pub fn acknowledged_writes(&self) -> u64 {
        self.acknowledged_writes.load(Ordering::SeqCst)
    }

    /// Number of writes whose fate is unknown.
    pub fn unknown_fates(&self) -> u64 {
        self.unknown.load(Ordering::SeqCst)
    }

    /// Records an error that a client received.
    pub fn error(&self, error: String) {
        self.errors.lock().push(error);
    }

    /// The errors that clients received.
    pub fn errors(&self) -> Vec<String> {
        self.errors.lock().clone()
    }

    /// Number of operations in flight.
    pub fn in_flight(&self) -> u64 {
        self.in_flight.load(Ordering::SeqCst)
    }

    /// Number of recorded operations.
    pub fn recorded(&self) -> usize {
        self.events.lock().len()
    }

    /// Checks the history of every key.
    ///
    /// # Errors
    /// The key and its history, if it is not linearizable or the search did not end in time.
    pub fn check(&self) -> Result<(), String> {
        let mut of_keys: BTreeMap<u64, Vec<Event>> = BTreeMap::new();
        for event in self.events.lock().iter() {
            of_keys.entry(event.key).or_default().push(*event);
        }
        for (key, mut events) in of_keys {
            events.sort_by_key(|event| event.called);
            let history = history(&events);
            let (send, verdict) = mpsc::channel();
            // After the time limit, nothing receives the verdict.
            std::thread::spawn(move || send.send(WGLChecker::<Register>::is_linearizable(history)));
            let problem = match verdict.recv_timeout(SEARCH_TIMEOUT) {
                Ok(true) => continue,
                Ok(false) => format!("key {key} is not linearizable"),
                Err(_) => format!("key {key}: no verdict in {SEARCH_TIMEOUT:?}"),
            };
            return Err(format!("{problem}:\n{}", describe(&events)));
        }
        Ok(())
    }
}

fn history(events: &[Event]) -> History<Operation> {
    let mut moments = Vec::new();
    // Each operation is a process of its own, because one of unknown fate never returns.
    for (process, event) in events.iter().enumerate() {
        moments.push((event.called, (process, Action::Call(event.operation))));
        let returned = event.returned.unwrap_or(u64::MAX);
        moments.push((returned, (process, Action::Response(event.operation))));
    }
    moments.sort_by_key(|(moment, _)| *moment);
    History::from_actions(moments.into_iter().map(|(_, action)| action).collect())
}

fn describe(events: &[Event]) -> String {
    let mut text = String::new();
    for Event { operation, called, returned, .. } in events {
        let returned = returned.map_or("?".to_owned(), |returned| returned.to_string());
        text += &format!("  {called:>7} ..{returned:>7}  {operation:?}\n");
    }
    text
}

/// Tests the checker on a handwritten history of each kind of violation.
mod tests {
    use super::*;

    fn verdict(events: &[(Operation, u64, Option<u64>)]) -> bool {
        let recorder = Recorder::default();
        for &(operation, called, returned) in events {
            recorder.in_flight.fetch_add(1, Ordering::SeqCst);
            recorder.push(&Call { key: 1, called }, operation, returned);
        }
        recorder.check().is_ok()
    }

    fn write(value: Value) -> Operation {
        Operation::Write { value, before: None }
    }

    fn swap(expected: Value, value: Value, found: Option<Swapped>) -> Operation {
        Operation::Swap { expected, value, found }
    }

    #[test]
    fn a_lost_write_and_a_stale_read_are_not_linearizable() {
        assert!(verdict(&[(write(1), 0, Some(1)), (Operation::Read(1), 2, Some(3))]));
        assert!(!verdict(&[(write(1), 0, Some(1)), (Operation::Read(0), 2, Some(3))]));
        let stale =
            [(write(1), 0, Some(5)), (Operation::Read(1), 1, Some(2)), (Operation::Read(0), 3, Some(4))];
        assert!(!verdict(&stale));
    }

    #[test]
    fn a_fate_that_is_unknown_may_be_either_but_not_both() {
        let (one, none) = (Operation::Read(1), Operation::Read(0));
        assert!(verdict(&[(write(1), 0, None), (none, 1, Some(2)), (one, 3, Some(4))]));
        assert!(verdict(&[(write(1), 0, None), (none, 1, Some(2)), (none, 3, Some(4))]));
        assert!(!verdict(&[(write(1), 0, None), (one, 1, Some(2)), (none, 3, Some(4))]));
        // A command that is applied twice.
        let twice = [
            (swap(0, 1, None), 0, None),
            (Operation::Read(1), 1, Some(2)),
            (swap(1, 0, Some(Swapped::Done)), 3, Some(4)),
            (Operation::Read(1), 5, Some(6)),
        ];
        assert!(!verdict(&twice));
    }

    #[test]
    fn a_swap_must_agree_with_its_reported_result() {
        let done = Some(Swapped::Done);
        assert!(verdict(&[(write(1), 0, Some(1)), (swap(1, 2, done), 2, Some(3))]));
        assert!(!verdict(&[(write(1), 0, Some(1)), (swap(3, 2, done), 2, Some(3))]));
        assert!(verdict(&[(write(1), 0, Some(1)), (swap(3, 2, Some(Swapped::Held(1))), 2, Some(3))]));
        assert!(!verdict(&[(write(1), 0, Some(1)), (swap(1, 2, Some(Swapped::Held(1))), 2, Some(3))]));
        let over = Operation::Write { value: 2, before: Some(0) };
        assert!(!verdict(&[(write(1), 0, Some(1)), (over, 2, Some(3))]));
    }
}
