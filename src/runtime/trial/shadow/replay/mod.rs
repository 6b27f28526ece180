//! Replays: a range of a machine's inputs with the rows that they need, recorded on a node and played without
//! a cluster.
//!
//! Promises: a key that the recording does not cover is an error when it is read, and never appears absent.
//! The recorded module gives the recorded outcomes.
//!
//! # Layout
//! - `excerpt`: a part of a machine's rows; `file`: the format
//! - `record`: runs batches and notes the rows that they read; `play`: runs them again, and compares

mod excerpt;
mod file;
mod play;
mod record;

#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use self::excerpt::Coverage;
pub(crate) use self::excerpt::{CoveredView, Excerpt};
pub use self::play::{Mismatch, ReplayCheck};
pub use self::record::{Production, RecordOptions};
use crate::id::{Digest, Index};
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::guest::{Components, Guest, Input, Unready, World};
use crate::machine::outbox::Origin;
use crate::machine::outcome::{Context, HostCode, Outcome};
use crate::machine::random::RandomKey;
use crate::wasm::{GuestSettings, LoadedComponent};

/// The size limit of a file that a node writes. It must fit into a frame between nodes.
pub const FILE_BYTES_MAX: usize = 16 << 20;

/// The content of a replay file.
#[derive(Clone, Debug, PartialEq)]
pub struct Replay {
    pub machine: String,
    /// The module that ran the inputs.
    pub module: Digest,
    pub world: World,
    /// The first index of the range.
    pub from: Index,
    /// The last index of the range.
    pub to: Index,
    /// The last id of the machine's outbox before the range.
    pub last_entry: u64,
    /// The applied state before the range.
    pub applied: AppliedState,
    pub profile: GuestProfile,
    /// The state that a resident guest saved before the range.
    pub saved: Option<Bytes>,
    /// The rows before the range.
    pub excerpt: Excerpt,
    /// For the guest libraries, which cannot read the host's rows.
    pub leases: Vec<UsedLease>,
    pub batches: Vec<(Index, Batch)>,
    /// The keys of the batches' random numbers. A file never has the machine's secret seed.
    pub random_keys: Vec<(Index, RandomKey)>,
    /// The key of the machine's cursors.
    pub cursor_key: Option<[u8; 32]>,
    pub inputs: Vec<RecordedInput>,
}

/// The constants of a machine that its guests can observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuestProfile {
    /// The seed of its random numbers while it has no secret one.
    pub seed: [u8; 32],
    /// The fuel for an input, unless the machine has a setting for it.
    pub input_fuel: u64,
    pub memory_bytes_max: usize,
}

/// A lease that the inputs use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedLease {
    pub id: u64,
    /// Includes the renewals within the range.
    pub end_ms: u64,
    /// The keys that were attached before the range.
    pub keys: Vec<Vec<u8>>,
}

/// An input with its outcome in production.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedInput {
    pub context: Context,
    /// Empty if there is none.
    pub user: String,
    pub origin: Origin,
    pub input: Input,
    pub outcome: Outcome,
}

impl GuestProfile {
    /// Creates the source of instances of `component` for such a machine.
    pub(in crate::trial) fn guest(&self, component: &LoadedComponent) -> Box<dyn Guest> {
        let (input_fuel, memory_bytes_max) = (self.input_fuel, self.memory_bytes_in(component));
        component.guest(self.seed, GuestSettings { input_fuel, memory_bytes_max, ..GuestSettings::default() })
    }

    /// The memory of an instance: the machine's, as far as the engine of `component` has it.
    pub(in crate::trial) fn memory_bytes_in(&self, component: &LoadedComponent) -> usize {
        self.memory_bytes_max.min(component.engine().settings().memory_bytes_max)
    }
}

impl Default for GuestProfile {
    /// The profile of a cluster's first machine.
    fn default() -> GuestProfile {
        let GuestSettings { input_fuel, memory_bytes_max, .. } = GuestSettings::default();
        GuestProfile { seed: *blake3::hash(&1u64.to_be_bytes()).as_bytes(), input_fuel, memory_bytes_max }
    }
}

/// Provides one component, whichever the log names.
struct Substitute<F>(F);

impl<F: FnMut() -> Result<Box<dyn Guest>, Unready> + Send> Components for Substitute<F> {
    fn component(&mut self, _: Digest) -> Result<Box<dyn Guest>, Unready> {
        (self.0)()
    }
}

/// Whether an input trapped or used up its budget.
pub fn is_crash(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Host(HostCode::Trapped | HostCode::Exhausted))
}
