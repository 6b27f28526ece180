//! Measures what a replay of a resident machine's log would cost.

use super::Replica;

/// The fuel that takes as long as reading and decoding a byte of the log.
const FUEL_PER_BYTE: u64 = 50;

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
