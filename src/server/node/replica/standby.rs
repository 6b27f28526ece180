//! Keeps an instance of a resident machine that has followed the log, and measures what a replay would cost.
//!
//! A crashed command destroys the machine's instance. The standby instance then takes over, so that no client
//! waits for a replay. It writes no snapshot, because its successor could not catch up with a busy machine.

use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::Replica;
use crate::machine::resident::Replayed;

/// The fuel that takes as long as reading and decoding a byte of the log.
const FUEL_PER_BYTE: u64 = 50;

/// The place of a replica's standby instance.
#[derive(Default)]
pub struct Standby {
    instance: Mutex<Option<Box<Replayed>>>,
    /// How many such instances were used up since the last attempt to save.
    takes: AtomicU32,
}

impl Standby {
    /// Takes the instance. Waits while it replays: a rebuild would begin the same work later.
    pub fn take(&self) -> Option<Replayed> {
        let instance = self.lock().take()?;
        self.takes.fetch_add(1, Ordering::Relaxed);
        Some(*instance)
    }

    pub fn discard(&self) {
        *self.lock() = None;
    }

    pub fn lock(&self) -> MutexGuard<'_, Option<Box<Replayed>>> {
        self.instance.lock()
    }

    /// Whether commands crash so often that a snapshot is cheaper than the replays for new instances. A
    /// single crash causes none, so that `machine replay` still finds the state before it.
    pub fn is_in_demand(&self) -> bool {
        self.takes.load(Ordering::Relaxed) > 1
    }

    pub fn reset_demand(&self) {
        self.takes.store(0, Ordering::Relaxed);
    }
}

/// The work of a replica's batches since it was opened, in units of fuel.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplayCost(u64);

impl ReplayCost {
    pub fn of(replica: &Replica) -> ReplayCost {
        let usage = replica.usage.lock();
        ReplayCost(usage.fuel.saturating_add(FUEL_PER_BYTE * usage.batch_bytes))
    }

    pub fn since(self, earlier: ReplayCost) -> ReplayCost {
        ReplayCost(self.0.saturating_sub(earlier.0))
    }

    pub fn fuel(self) -> u64 {
        self.0
    }
}
