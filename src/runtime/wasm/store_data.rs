//! The data in an instance's wasmtime store: the call state for host functions, the clock and random bytes of
//! the call, and its limits.

use wasmtime::{Result, Trap, bail};

use super::bindings::stored::statehouse::machine::types::Refusal;
use super::limits::{BYTE_FUEL, CALL_FUEL, Limiter};
use super::undo::Tape;
use super::wasi::Wasi;
use crate::error::Fault;
use crate::machine::call::{CallError, CallState};

/// The result of a call into `behavior`.
pub type Returned = Result<Vec<u8>, Refusal>;

/// The data of an instance's store.
pub struct Data {
    /// The call state. `None` between calls.
    pub call_state: Option<CallState>,
    /// Limits on memory and tables.
    pub limiter: Limiter,
    /// The state of the WASI functions.
    pub wasi: Wasi,
    /// The fault of this computer in a host call. It becomes the call's ending, whatever wasmtime reports.
    pub fault: Option<Fault>,
    /// The lines of its sources at which the current call has last reported to be. Empty if it has not.
    pub position: String,
    /// Epochs that the current call may still run after its next epoch deadline.
    pub epochs_left: u64,
    /// The result with which the guest has ended the call through the interface `process`.
    pub exit: Option<Returned>,
    /// The answers of the call state, for an input that may have to run again.
    pub tape: Tape,
}

impl Data {
    /// The data of a new instance.
    pub fn new(limiter: Limiter, wasi: Wasi) -> Data {
        Data {
            call_state: None,
            limiter,
            wasi,
            fault: None,
            position: String::new(),
            epochs_left: 0,
            exit: None,
            tape: Tape::default(),
        }
    }

    /// Returns the call state.
    pub fn call_state(&mut self) -> Result<&mut CallState> {
        match &mut self.call_state {
            Some(call_state) => Ok(call_state),
            None => bail!(
                "a host function was called during instantiation; call it from `apply` or another export of \
                 the contract"
            ),
        }
    }

    /// Calls a function of the call state, whose error is a trap. An input that runs again gets its first
    /// answer instead, so every import of a resident machine must come this way.
    pub fn ask<R: Clone + Send + 'static>(
        &mut self,
        function: impl FnOnce(&mut CallState) -> Result<R, CallError>,
    ) -> Result<R> {
        if self.tape.is_playing() {
            return self.tape.play();
        }
        let result = function(self.call_state()?);
        self.trap(result).inspect(|answer| self.tape.record(answer))
    }

    /// Turns an error of the call state into a trap. A fault is also recorded, to become the call's ending.
    pub fn trap<R>(&mut self, result: Result<R, CallError>) -> Result<R> {
        match result {
            Ok(value) => Ok(value),
            Err(CallError::Limit(message)) => bail!("over a limit of the contract: {message}"),
            Err(CallError::Fault(fault)) => {
                self.fault = Some(fault.clone());
                bail!("this computer failed: {fault}")
            }
        }
    }
}

/// The store, as a host function receives it.
pub type Caller<'a> = wasmtime::StoreContextMut<'a, Data>;

/// Charges fuel for a host call with `bytes` of arguments or results.
pub fn charge_call(caller: &mut Caller, bytes: usize) -> Result<()> {
    charge(caller, CALL_FUEL + bytes as u64 * BYTE_FUEL)
}

/// Takes fuel from the call. If there is not enough, the guest traps as if it had used it up itself.
pub fn charge(caller: &mut Caller, fuel: u64) -> Result<()> {
    match caller.get_fuel()?.checked_sub(fuel) {
        Some(left) => caller.set_fuel(left),
        None => {
            caller.set_fuel(0)?;
            Err(Trap::OutOfFuel.into())
        }
    }
}
