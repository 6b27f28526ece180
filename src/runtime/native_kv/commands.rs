//! Applies small commands of `builtin:kv` machines without an instance of their component.
//!
//! The program contains the component's own source, so both give the same rows, events and answers. They
//! differ only where fuel, stack or memory run out, and where the guest crashes. So the native code gives up
//! a command that takes more than a little work, undoes it, and leaves it to the component. All other inputs
//! run in the component from the start.
//!
//! The component of release 0.6.0 differs in the work of reading a past revision, for which it may need far
//! more fuel. So such a command is given up too. Large deletions depend on the format in the state, which
//! only a component sets. So the native code can stand in for both components.
//!
//! Promises: no command completes here that could run out of a machine's budget in the component.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::decode_length_delimiter;
use prost::encoding::{WireType, decode_key};

use super::machine::{self, EventKind, Host, Moment, Pair, Read, TooManyLeases, UnknownLease};
use crate::error::Fault;
use crate::kv::Kind;
use crate::machine::call::limits::REFUSAL_BYTES_MAX;
use crate::machine::call::{CallError, CallState, LeaseFailure};
use crate::machine::event;
use crate::machine::guest::{Ending, Guest, Input, Instance, QueryView};
use crate::machine::outcome::{Context, Refusal};
use crate::machine::view::Direction;

/// The most work for a command, in bytes that it has or that pass between the machine and its host. A test
/// compares it with the fuel that the component takes.
const WORK_MAX: usize = 512 << 10;
/// The work of a host call, and of each row that it returns, in addition to their bytes.
const CALL_WORK: usize = 256;
/// The least fuel for an input with which a machine's commands run here: over ten times what such a command
/// takes in the component.
const INPUT_FUEL_MIN: u64 = 50_000_000;
/// The least memory of an instance: many times what such a command takes.
const MEMORY_BYTES_MIN: usize = 64 << 20;
/// The first byte of the rows with current versions (`guests/kv/src/machine/rows.rs`).
const CURRENT_ROW: u8 = b'c';

/// Whether a machine with these limits may run its small commands here.
pub fn fit(input_fuel: u64, memory_bytes_max: usize) -> bool {
    input_fuel >= INPUT_FUEL_MIN && memory_bytes_max >= MEMORY_BYTES_MIN
}

/// The guest of a `builtin:kv` machine, which has its component for everything but small commands.
pub struct NativeGuest {
    component: Arc<Mutex<Box<dyn Guest>>>,
}

impl NativeGuest {
    /// Wraps the machine's component.
    pub fn new(component: Box<dyn Guest>) -> NativeGuest {
        NativeGuest { component: Arc::new(Mutex::new(component)) }
    }
}

impl Guest for NativeGuest {
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault> {
        Ok(Box::new(NativeInstance { component: self.component.clone(), instance: None, budget_factor: 1 }))
    }

    fn prepare(&mut self) {
        self.component.lock().prepare();
    }

    fn release(&mut self) {
        self.component.lock().release();
    }

    fn key_read_by(&self, command: &[u8]) -> Option<Vec<u8>> {
        row_read_by_put(command)
    }
}

/// The row with the current version of a put's key. Encoders write the key first, as field 1.
fn row_read_by_put(command: &[u8]) -> Option<Vec<u8>> {
    let (Kind::Put, mut request) = Kind::split(command).ok()? else { return None };
    let (1, WireType::LengthDelimited) = decode_key(&mut request).ok()? else { return None };
    let bytes = decode_length_delimiter(&mut request).ok()?;
    Some([&[CURRENT_ROW], request.get(..bytes)?].concat())
}

/// An instance of the machine, which creates one of the component once it needs it.
struct NativeInstance {
    component: Arc<Mutex<Box<dyn Guest>>>,
    instance: Option<Box<dyn Instance>>,
    budget_factor: u32,
}

impl NativeInstance {
    fn of_component(&mut self) -> Result<&mut dyn Instance, Fault> {
        let instance = match self.instance.take() {
            Some(instance) => instance,
            None => self.component.lock().instance_with(self.budget_factor)?,
        };
        Ok(self.instance.insert(instance).as_mut())
    }

    /// Makes a call into the component.
    fn call(
        &mut self,
        call_state: CallState,
        call: impl FnOnce(&mut dyn Instance, CallState) -> (CallState, Ending),
    ) -> (CallState, Ending) {
        match self.of_component() {
            Ok(instance) => call(instance, call_state),
            Err(fault) => (call_state, Ending::Fault(fault)),
        }
    }
}

impl Instance for NativeInstance {
    fn apply(&mut self, mut call_state: CallState, context: Context, input: &Input) -> (CallState, Ending) {
        if let Input::Command(command) = input
            && self.budget_factor == 1
            && command.len() < WORK_MAX
            && call_state.input_fuel().is_none_or(|fuel| fuel >= INPUT_FUEL_MIN)
        {
            if let Some(ending) = apply(&mut call_state, context, command) {
                return (call_state, ending);
            }
            call_state.rollback();
        }
        self.call(call_state, |instance, call_state| instance.apply(call_state, context, input))
    }

    fn scale_budget(&mut self, factor: u32) {
        self.budget_factor = factor;
    }

    fn query(&mut self, call_state: CallState, view: QueryView, request: &[u8]) -> (CallState, Ending) {
        self.call(call_state, |instance, call_state| instance.query(call_state, view, request))
    }

    fn overflowed(&self) -> bool {
        self.instance.as_ref().is_some_and(|instance| instance.overflowed())
    }

    fn was_full(&self) -> bool {
        self.instance.as_ref().is_some_and(|instance| instance.was_full())
    }

    fn save(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.call(call_state, |instance, call_state| instance.save(call_state))
    }

    fn restore(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.call(call_state, |instance, call_state| instance.restore(call_state))
    }
}

/// Applies a command natively. Without an ending, the component must apply it.
fn apply(call_state: &mut CallState, context: Context, command: &[u8]) -> Option<Ending> {
    let mut host = CommandHost {
        calls: call_state,
        work: Cell::new(command.len()),
        gave_up: Cell::new(false),
        fault: RefCell::default(),
    };
    let moment = Moment { revision: context.revision, time_ms: context.time };
    let input = machine::Input::Command(command);
    let answer = catch_unwind(AssertUnwindSafe(|| machine::apply(&mut host, moment, input)));
    let CommandHost { gave_up, fault, .. } = host;
    match (fault.into_inner(), answer) {
        (Some(fault), _) => Some(Ending::Fault(fault)),
        _ if gave_up.get() => None,
        (None, Ok(Ok(answer))) => Some(Ending::Answer(Bytes::from(answer))),
        (None, Ok(Err(refusal))) if refusal.code != 0 && refusal.message.len() <= REFUSAL_BYTES_MAX => {
            Some(Ending::Refused(Refusal { code: refusal.code, message: refusal.message.into_owned() }))
        }
        // The component crashes, too.
        (None, Ok(Err(_)) | Err(_)) => None,
    }
}

/// The host of one command. Once it has given up, it reads and writes nothing, so that the command ends soon.
struct CommandHost<'a> {
    calls: &'a mut CallState,
    work: Cell<usize>,
    gave_up: Cell<bool>,
    fault: RefCell<Option<Fault>>,
}

impl CommandHost<'_> {
    /// Adds the work of a call with so many bytes. Returns whether the command may go on.
    fn goes_on(&self, bytes: usize) -> bool {
        self.work.set(self.work.get() + CALL_WORK + bytes);
        if self.work.get() > WORK_MAX {
            self.gave_up.set(true);
        }
        !self.gave_up.get()
    }

    /// The result of a call, or an empty one after a failure.
    fn result<T: Default>(&self, result: Result<T, CallError>) -> T {
        result.unwrap_or_else(|why| {
            self.gave_up.set(true);
            if let CallError::Fault(fault) = why {
                self.fault.borrow_mut().get_or_insert(fault);
            }
            T::default()
        })
    }

    fn lease(&self, result: Result<Result<(), LeaseFailure>, CallError>) -> Result<(), UnknownLease> {
        self.result(result.map(Some)).unwrap_or(Err(LeaseFailure::UnknownLease)).map_err(|_| UnknownLease)
    }
}

impl Read for CommandHost<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        if !self.goes_on(key.len()) {
            return None;
        }
        let value = self.result(self.calls.get(key)).map(Vec::from);
        value.filter(|value| self.goes_on(value.len()))
    }

    fn scan(&self, start: &[u8], end: Option<&[u8]>, limit: u32) -> Vec<Pair> {
        if !self.goes_on(start.len()) {
            return Vec::new();
        }
        let pairs = self.result(self.calls.scan(start, end, limit, Direction::Forward));
        let work = pairs.iter().map(|(key, value)| CALL_WORK + key.len() + value.len()).sum();
        if self.goes_on(work) { pairs } else { Vec::new() }
    }

    fn remaining_ms(&self, lease: u64) -> Result<u64, UnknownLease> {
        if !self.goes_on(0) {
            return Err(UnknownLease);
        }
        let remaining = self.result(self.calls.remaining(lease).map(Some));
        remaining.and_then(Result::ok).ok_or(UnknownLease)
    }

    fn note_past_read(&self) {
        self.gave_up.set(true);
    }
}

impl Host for CommandHost<'_> {
    fn set(&mut self, key: &[u8], value: &[u8]) {
        if self.goes_on(key.len() + value.len()) {
            let done = self.calls.set(key.to_vec(), value.to_vec());
            self.result(done);
        }
    }

    fn delete(&mut self, key: &[u8]) {
        if self.goes_on(key.len()) {
            let done = self.calls.delete(key.to_vec());
            self.result(done);
        }
    }

    fn emit(&mut self, kind: EventKind, key: &[u8], value: &[u8]) {
        let kind = match kind {
            EventKind::Put => event::EventKind::Put,
            EventKind::Delete => event::EventKind::Delete,
        };
        if self.goes_on(key.len() + value.len()) {
            let done = self.calls.emit_borrowed(kind, key, value);
            self.result(done);
        }
    }

    fn grant(&mut self, ttl_ms: u64) -> Result<u64, TooManyLeases> {
        if !self.goes_on(0) {
            return Err(TooManyLeases);
        }
        let granted = self.calls.grant(ttl_ms);
        self.result(granted.map(Some)).and_then(Result::ok).ok_or(TooManyLeases)
    }

    fn revoke(&mut self, lease: u64) -> Result<(), UnknownLease> {
        if !self.goes_on(0) {
            return Err(UnknownLease);
        }
        let revoked = self.calls.revoke(lease);
        self.lease(revoked)
    }

    fn attach(&mut self, lease: u64, key: &[u8]) -> Result<(), UnknownLease> {
        if !self.goes_on(key.len()) {
            return Err(UnknownLease);
        }
        let attached = self.calls.attach(lease, key);
        self.lease(attached)
    }

    fn detach(&mut self, key: &[u8]) {
        if self.goes_on(key.len()) {
            let done = self.calls.detach(key);
            self.result(done);
        }
    }
}

#[cfg(test)]
mod tests;
