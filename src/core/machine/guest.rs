//! The interface to a running component. `wasm` implements it; tests have their own implementation.

use bytes::Bytes;

use super::outcome::{Context, Refusal};
use crate::error::Fault;
use crate::id::Digest;
use crate::machine::call::CallState;

/// The world of the contract that a module implements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum World {
    /// All state in the host's ordered map.
    Stored,
    /// State in the component's own memory.
    Resident,
}

impl World {
    /// Its name in the contract.
    pub fn name(self) -> &'static str {
        match self {
            World::Stored => "stored",
            World::Resident => "resident",
        }
    }

    /// The name in the contract of the same world with the optional imports.
    pub fn extended_name(self) -> &'static str {
        match self {
            World::Stored => "stored-extended",
            World::Resident => "resident-extended",
        }
    }
}

/// Everything that can change a machine: the contract's `input`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The machine was created, with its creator's configuration.
    Created(Bytes),
    /// A client's command.
    Command(Bytes),
    /// A lease ended.
    LeaseEnded {
        /// The id of the lease.
        lease: u64,
        /// The keys that were attached to it, in key order.
        keys: Vec<Vec<u8>>,
    },
    /// The machine now runs another component.
    Upgraded {
        /// The sha256 of the former component, in hex.
        previous: String,
        /// The operator's argument for the migration.
        argument: Bytes,
    },
}

impl Input {
    /// The size of its data.
    pub fn bytes(&self) -> usize {
        match self {
            Input::Created(bytes) | Input::Command(bytes) | Input::Upgraded { argument: bytes, .. } => {
                bytes.len()
            }
            Input::LeaseEnded { keys, .. } => keys.iter().map(Vec::len).sum(),
        }
    }
}

/// The state that a query reads: the one after the batch at `index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryView {
    /// The index of the last batch in the state.
    pub index: u64,
    /// The log time that decides which leases have expired: at least the batch's timestamp.
    pub time: u64,
    /// The revision of the last input that emitted events; 1 before the first.
    pub revision: u64,
}

/// How one call into a guest ended.
#[derive(Debug)]
pub enum Ending {
    /// The guest's answer.
    Answer(Bytes),
    /// The guest refused.
    Refused(Refusal),
    /// The guest trapped or broke a limit of the contract. The text is for this node's log and never
    /// replicated.
    Trapped(String),
    /// The guest used up its fuel (or, in a query only, its time or memory).
    Exhausted(String),
    /// This computer failed.
    Fault(Fault),
}

/// Loads the components of a machine.
pub trait Components: Send {
    /// Returns the component with this digest, ready to run.
    fn component(&mut self, module: Digest) -> Result<Box<dyn Guest>, Unready>;
}

/// Why this node cannot run a component now.
#[derive(Debug)]
pub enum Unready {
    /// This node does not have its bytes yet.
    Absent(Digest),
    /// This node cannot run it.
    Unfit(String),
    /// This computer failed.
    Fault(Fault),
}

/// Placeholder for the component and the instance of a machine that was not created. No input reaches it.
pub struct Nobody;

impl Guest for Nobody {
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault> {
        Ok(Box::new(Nobody))
    }
}

impl Instance for Nobody {
    fn apply(&mut self, call_state: CallState, _: Context, _: &Input) -> (CallState, Ending) {
        let mistake = "internal error: an input reached a machine that was not created; please report this \
            bug";
        (call_state, Ending::Fault(Fault::new(mistake)))
    }

    fn scale_budget(&mut self, _: u32) {}

    fn query(&mut self, call_state: CallState, _: QueryView, _: &[u8]) -> (CallState, Ending) {
        (call_state, not_created())
    }

    fn save(&mut self, call_state: CallState) -> (CallState, Ending) {
        (call_state, not_created())
    }

    fn restore(&mut self, call_state: CallState) -> (CallState, Ending) {
        (call_state, not_created())
    }
}

fn not_created() -> Ending {
    Ending::Trapped("the machine was not created".into())
}

/// A component that is ready to run.
pub trait Guest: Send {
    /// Returns a pristine instance: one with the component's initial memory. The answer of every call into it
    /// is a function of the component, the call state and the calls before it.
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault>;

    /// Creates an instance whose calls have `budget_factor` times the usual fuel, and a larger stack and
    /// heap.
    fn instance_with(&mut self, budget_factor: u32) -> Result<Box<dyn Instance>, Fault> {
        let mut instance = self.instance()?;
        instance.scale_budget(budget_factor);
        Ok(instance)
    }

    /// Gets a pristine instance ready ahead of its batch, if that saves time later.
    fn prepare(&mut self) {}

    /// Rewinds or drops the last batch's instance, without creating another one. That takes time, so it waits
    /// until the batch's requests have their answers.
    fn release(&mut self) {}

    /// The key of the store that a command will probably read, if that is cheap to tell. Only a hint.
    fn key_read_by(&self, _command: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

/// One instance of a component. After `Trapped`, `Exhausted` or `Fault` it is dead: it must not be called
/// again, unless the call is [undone](GuestMemory::undo).
pub trait Instance: Send {
    /// Applies one input, with a budget of its own. The returned call state has the guest's changes.
    fn apply(&mut self, call_state: CallState, context: Context, input: &Input) -> (CallState, Ending);

    /// Gives each further input `factor` times the usual fuel.
    fn scale_budget(&mut self, factor: u32);

    /// Runs one query, with a budget of its own.
    fn query(&mut self, call_state: CallState, view: QueryView, request: &[u8]) -> (CallState, Ending);

    /// Whether the last call trapped because its stack or its heap was full. Another engine may have room for
    /// it.
    fn overflowed(&self) -> bool {
        false
    }

    /// Whether a memory or a table of the instance could not grow in the last call. Earlier calls may have
    /// filled it.
    fn was_full(&self) -> bool {
        false
    }

    /// For resident machines: writes the whole state, in chunks, to the sink of the call state. `Answer` is
    /// empty on success; a guest's own error is `Refused` with code 0.
    fn save(&mut self, call_state: CallState) -> (CallState, Ending);

    /// For resident machines: restores the state from the source of the call state. `Answer` is empty on
    /// success.
    fn restore(&mut self, call_state: CallState) -> (CallState, Ending);

    /// For resident machines: the instance's memory, unless it has state that the host cannot reach. That
    /// depends only on the component.
    fn memory(&mut self) -> Option<&mut dyn GuestMemory> {
        None
    }
}

/// The key and the content of one part of an image.
pub type ImagePart = (Vec<u8>, Bytes);

/// Takes the parts of an image, in the order of their keys. No key is empty.
pub type ImageSink<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), Fault> + 'a;

/// All that an instance keeps between calls. After an error, the instance must be dropped.
pub trait GuestMemory {
    /// The size of its linear memories.
    fn size_bytes(&self) -> u64;

    /// Sets the point to which an undo returns. This is cheap, and the undo may not be.
    fn savepoint(&mut self) -> Result<(), Fault>;

    /// Sets a savepoint for a call that will be undone.
    fn checkpoint(&mut self) -> Result<(), Fault>;

    /// Returns to the last savepoint, also after a trap.
    fn undo(&mut self) -> Result<(), Fault>;

    fn write_image(&mut self, sink: &mut ImageSink) -> Result<(), Fault>;

    /// Gives a fresh instance of the same component the memory of an image.
    fn read_image(&mut self, parts: &mut dyn Iterator<Item = ImagePart>) -> Result<(), Fault>;
}
