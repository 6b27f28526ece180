//! Wraps a guest, so that its `restore` gets fewer bytes than it asks for, as the contract allows.

use crate::error::Fault;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, Guest, GuestMemory, Input, Instance, QueryView};
use crate::machine::outcome::Context;

/// A guest, or one of its instances, whose reads of a snapshot are short.
pub struct ShortReads<T>(pub T);

impl Guest for ShortReads<Box<dyn Guest>> {
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault> {
        self.instance_with(1)
    }

    fn instance_with(&mut self, budget_factor: u32) -> Result<Box<dyn Instance>, Fault> {
        Ok(Box::new(ShortReads(self.0.instance_with(budget_factor)?)))
    }
}

impl Instance for ShortReads<Box<dyn Instance>> {
    fn apply(&mut self, call_state: CallState, context: Context, input: &Input) -> (CallState, Ending) {
        self.0.apply(call_state, context, input)
    }

    fn scale_budget(&mut self, factor: u32) {
        self.0.scale_budget(factor);
    }

    fn query(&mut self, call_state: CallState, view: QueryView, request: &[u8]) -> (CallState, Ending) {
        self.0.query(call_state, view, request)
    }

    fn overflowed(&self) -> bool {
        self.0.overflowed()
    }

    fn was_full(&self) -> bool {
        self.0.was_full()
    }

    fn save(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.0.save(call_state)
    }

    fn restore(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.0.restore(call_state.with_short_reads())
    }

    fn memory(&mut self) -> Option<&mut dyn GuestMemory> {
        self.0.memory()
    }
}
