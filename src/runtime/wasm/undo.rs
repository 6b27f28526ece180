//! Takes calls into a resident machine's instance back, and turns its memory into an image.
//!
//! A *checkpoint* is a copy of an instance's memories, globals and handles. Updating it after each input
//! would cost too much. So an undo returns to the checkpoint, and runs the inputs since then again, with the
//! answers that the host gave at first. It then takes a new checkpoint, so no input runs more than twice.
//!
//! Promises: after an undo, and after an image is read, no call can tell the instance from the original by
//! its answers, its fuel or its memory.
//!
//! # Layout
//! - `checkpoint`: the copy, and its form as an image; `memory_copy`: the copy of one memory
//! - `state`: reads and writes an instance through its added exports; `tape`: the host's answers

mod checkpoint;
mod memory_copy;
mod state;
mod tape;

use std::sync::Arc;

use self::checkpoint::Checkpoint;
pub(super) use self::state::{InstanceState, StateFunctions};
pub(super) use self::tape::Tape;
use super::factory::InstanceFactory;
use super::instance::{Budget, Live, UNLIMITED};
use crate::error::Fault;
use crate::machine::batch::AppliedState;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, ImagePart, ImageSink, Input};
use crate::machine::outcome::Context;
use crate::machine::settings::Settings;
use crate::machine::view::MemoryView;

/// A checkpoint is due once an undo would cost this much fuel, which takes some milliseconds.
const REPLAY_FUEL: u64 = 20_000_000;
/// A checkpoint looks at each page, so each KiB of memory allows this much more.
const FUEL_PER_KIB: u64 = 100;
/// The host's work for an input, and for each of its bytes, in fuel.
const INPUT_FUEL: u64 = 2_000;
const INPUT_BYTE_FUEL: u64 = 5;

/// An input that has returned, with all that it needs to run again.
struct PastInput {
    context: Context,
    input: Input,
    memory_bytes: Option<u64>,
    tape: Tape,
}

/// The way back to the last savepoint of one instance. After an error, the instance must be dropped.
pub(super) struct UndoLog {
    checkpoint: Checkpoint,
    inputs: Vec<PastInput>,
    /// What the inputs would cost to run again.
    fuel: u64,
    /// The number of inputs before the savepoint.
    savepoint: usize,
    /// Whether the checkpoint and the inputs give the instance's present state.
    is_complete: bool,
}

impl UndoLog {
    /// Begins with the present state of an instance.
    pub fn begin(live: &mut Live) -> Result<UndoLog, Fault> {
        Checkpoint::take(&mut live.state()?).map(UndoLog::after).map_err(failed)
    }

    /// Gives a fresh instance the state of an image, and begins there.
    pub fn from_image(live: &mut Live, parts: &mut dyn Iterator<Item = ImagePart>) -> Result<UndoLog, Fault> {
        Checkpoint::read_image(&mut live.state()?, parts).map(UndoLog::after).map_err(failed)
    }

    fn after(checkpoint: Checkpoint) -> UndoLog {
        UndoLog { checkpoint, inputs: Vec::new(), fuel: 0, savepoint: 0, is_complete: true }
    }

    /// Sets the point to which [`undo`](Self::undo) returns.
    pub fn savepoint(&mut self, live: &mut Live) -> Result<(), Fault> {
        let fuel_max = REPLAY_FUEL + (live.memory_bytes() as u64 >> 10) * FUEL_PER_KIB;
        if !self.is_complete || self.fuel >= fuel_max {
            return self.checkpoint(live);
        }
        self.savepoint = self.inputs.len();
        Ok(())
    }

    /// Sets a savepoint from which no input needs to run again.
    pub fn checkpoint(&mut self, live: &mut Live) -> Result<(), Fault> {
        if !self.is_complete || !self.inputs.is_empty() {
            self.checkpoint.update(&mut live.state()?).map_err(failed)?;
        }
        self.inputs.clear();
        (self.fuel, self.savepoint, self.is_complete) = (0, 0, true);
        Ok(())
    }

    /// Applies an input, and keeps it.
    pub fn apply(
        &mut self,
        live: &mut Live,
        call_state: CallState,
        (context, input): (Context, &Input),
        budget: Budget,
    ) -> (CallState, Ending) {
        let memory_bytes = call_state.memory_bytes();
        *live.tape() = Tape::recording();
        let (call_state, ending) = live.apply(call_state, context, input, budget);
        let tape = std::mem::take(live.tape());
        self.is_complete &= tape.is_recording();

        let fuel = live.fuel_used().saturating_add(INPUT_FUEL + input.bytes() as u64 * INPUT_BYTE_FUEL);
        self.fuel = self.fuel.saturating_add(fuel);
        self.inputs.push(PastInput { context, input: input.clone(), memory_bytes, tape });
        (call_state, ending)
    }

    /// Notes a call that is no input, and so cannot run again.
    pub fn note_other_call(&mut self) {
        self.is_complete = false;
    }

    /// Returns to the savepoint, if need be in a fresh instance.
    pub fn undo(&mut self, live: &mut Live, factory: &InstanceFactory) -> Result<(), Fault> {
        // wasmtime enters no instance that has trapped, and cannot shrink a memory.
        let is_fresh = !live.is_alive() || live.memory_bytes() != self.checkpoint.memory_bytes();
        if is_fresh {
            *live = factory.make()?;
        }
        self.checkpoint.restore(&mut live.state()?, is_fresh).map_err(failed)?;

        self.inputs.truncate(self.savepoint);
        self.is_complete = self.inputs.is_empty();
        let view = Arc::new(MemoryView::default());
        for PastInput { context, input, memory_bytes, tape } in self.inputs.drain(..) {
            let settings = Settings { memory_bytes, ..Settings::default() };
            let call_state =
                CallState::for_batch(view.clone(), &AppliedState { settings, ..AppliedState::default() });
            *live.tape() = tape.rewound();
            match live.apply(call_state, context, &input, UNLIMITED).1 {
                Ending::Answer(_) | Ending::Refused(_) => {}
                Ending::Fault(fault) => return Err(fault),
                Ending::Trapped(why) | Ending::Exhausted(why) => {
                    return Err(Fault::new(format!("an input failed when an undo ran it again: {why}")));
                }
            }
        }
        *live.tape() = Tape::default();
        self.checkpoint(live)
    }

    pub fn write_image(&mut self, live: &mut Live, sink: &mut ImageSink) -> Result<(), Fault> {
        self.checkpoint(live)?;
        self.checkpoint.write_image(sink)
    }
}

fn failed(why: wasmtime::Error) -> Fault {
    Fault::new(format!("cannot copy the memory of a resident machine: {why:#}"))
}

#[cfg(test)]
mod tests;
