//! Keeps heavy machines from delaying light ones.
//!
//! A replica is *heavy* for a while after it has used much fuel in one pass of a worker, or applied many
//! bytes or commands for some time. As long as a light machine is active too, heavy replicas are applied by
//! workers of low priority, which the system interrupts for the light one. A machine that is alone keeps the
//! normal priority, and so does the catalog, which all machines depend on.
//!
//! These workers are few, and leave a core free: with several threads ready on its core, a waking thread
//! waits for milliseconds on Linux, whatever their priority. So replicas with long commands have workers of
//! their own, and those with many short ones do not wait behind them. `headroom` pauses them.
//!
//! Only a leader's pace slows the machine's clients. A follower that gives way just falls behind, so one that
//! lags gets the normal priority back.
//!
//! Counts decide which replicas are heavy, because on a busy computer a light pass can take long too. Only
//! the thread and the time of a batch depend on this, never its result.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::channel::Sender;
use crate::id::GroupId;
use crate::node::replica::Replica;
use crate::time::Clock;

/// A pass with this much fuel, a few milliseconds of work, makes its replica heavy.
const HEAVY_FUEL_MIN: u64 = 3_000_000;

/// So do entries at more than this rate, once they are [`MEMORY_MS`] ahead of it: bytes cost little fuel.
const LIGHT_BYTES_A_MS: usize = 2 << 10;

/// A pass with this many bytes needs only [`LARGE_AHEAD_MS`] of earlier ones. Otherwise several machines
/// would flood for a second before they gave way.
const LARGE_PASS_BYTES: usize = 64 << 10;
const LARGE_AHEAD_MS: u64 = 125;

/// A command counts as this many further bytes.
const COMMAND_BYTES: usize = 1 << 10;

/// A command with this much fuel is long.
const LONG_FUEL_MIN: u64 = 1_000_000;

/// How long a replica stays heavy, and how long a light one counts as active.
const MEMORY_MS: u64 = 2_000;

/// A follower that lags this much does not give way for [`EXEMPT_MS`].
const FOLLOWER_LAG_MS_MAX: u64 = 1_000;
const EXEMPT_MS: u64 = 30_000;

/// The work in one pass of a worker over a replica.
pub(in crate::node::replica) struct Pass {
    pub fuel: u64,
    pub commands: u64,
    /// The size of the entries.
    pub bytes: usize,
}

impl Pass {
    fn has_long_commands(&self) -> bool {
        self.fuel / self.commands.max(1) >= LONG_FUEL_MIN
    }
}

/// Chooses the workers for replicas. Its times are milliseconds since the node's start.
pub struct Fairness {
    /// Replicas for the two pools of low priority; `None` stops one worker.
    pub(in crate::node::replica) bulk: Sender<Option<Arc<Replica>>>,
    pub(in crate::node::replica) long: Sender<Option<Arc<Replica>>>,
    /// The last light machine that was active, and until when it counts.
    light_group: AtomicU64,
    light_until_ms: AtomicU64,
    has_ended: AtomicBool,
}

impl Fairness {
    pub fn new([bulk, long]: [Sender<Option<Arc<Replica>>>; 2]) -> Fairness {
        let (light_group, light_until_ms, has_ended) = Default::default();
        Fairness { bulk, long, light_group, light_until_ms, has_ended }
    }

    /// Records a worker's pass over a replica.
    pub(in crate::node::replica) fn note_pass(&self, replica: &Replica, pass: Pass, now_ms: u64) {
        if replica.group == GroupId::CATALOG {
            return;
        }
        let bytes = pass.bytes + pass.commands as usize * COMMAND_BYTES;
        let (bytes_until_ms, is_excess) =
            charge(replica.bytes_until_ms.load(Ordering::Relaxed), bytes, now_ms);
        replica.bytes_until_ms.store(bytes_until_ms, Ordering::Relaxed);
        replica.has_long_commands.store(pass.has_long_commands(), Ordering::Relaxed);
        match pass.fuel >= HEAVY_FUEL_MIN || is_excess {
            true => replica.heavy_until_ms.store(now_ms + MEMORY_MS, Ordering::Relaxed),
            false => self.note_light(replica, now_ms),
        }
    }

    /// Records light work of a replica.
    pub fn note_light(&self, replica: &Replica, now_ms: u64) {
        let until_ms = now_ms + MEMORY_MS;
        // Most calls find the present millisecond recorded, and write nothing to the shared cache line.
        if self.light_until_ms.load(Ordering::Relaxed) < until_ms
            && replica.group != GroupId::CATALOG
            && replica.heavy_until_ms.load(Ordering::Relaxed) <= now_ms
        {
            self.light_group.store(replica.group.0, Ordering::Relaxed);
            self.light_until_ms.store(until_ms, Ordering::Relaxed);
        }
    }

    /// Whether a light machine other than that of `group` is active.
    pub fn has_light_neighbour(&self, group: GroupId, now_ms: u64) -> bool {
        now_ms < self.light_until_ms.load(Ordering::Relaxed)
            && self.light_group.load(Ordering::Relaxed) != group.0
    }

    /// Gives a replica to the workers of low priority if it has to give way. Otherwise returns it.
    pub(in crate::node::replica) fn divert(
        &self,
        replica: Arc<Replica>,
        clock: &Clock,
    ) -> Option<Arc<Replica>> {
        let heavy_until_ms = replica.heavy_until_ms.load(Ordering::Relaxed);
        if heavy_until_ms == 0 || self.has_ended.load(Ordering::Acquire) {
            return Some(replica);
        }
        let now_ms = clock.elapsed_ns() / 1_000_000;
        if now_ms >= heavy_until_ms
            || !self.has_light_neighbour(replica.group, now_ms)
            || is_exempt(&replica, now_ms)
        {
            return Some(replica);
        }
        let pool = if replica.has_long_commands.load(Ordering::Relaxed) { &self.long } else { &self.bulk };
        pool.send(Some(replica)).err().and_then(|closed| closed.0)
    }

    /// Diverts no more replicas, so that the workers of low priority can stop first.
    pub fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
    }
}

/// Whether a heavy replica keeps the normal priority, because it lags as a follower or has done so lately.
pub(in crate::node::replica) fn is_exempt(replica: &Replica, now_ms: u64) -> bool {
    if !replica.is_leader() && replica.lag_ms(now_ms) >= FOLLOWER_LAG_MS_MAX {
        replica.exempt_until_ms.store(now_ms + EXEMPT_MS, Ordering::Relaxed);
    }
    now_ms < replica.exempt_until_ms.load(Ordering::Relaxed)
}

/// Adds bytes to those that the light rate allows until `until_ms`. Returns the new time, and whether the
/// bytes make their replica heavy.
fn charge(until_ms: u64, bytes: usize, now_ms: u64) -> (u64, bool) {
    let before_ms = until_ms.saturating_sub(now_ms);
    let ahead_ms = (before_ms + (bytes / LIGHT_BYTES_A_MS) as u64).min(2 * MEMORY_MS);
    (now_ms + ahead_ms, ahead_ms > MEMORY_MS || bytes >= LARGE_PASS_BYTES && before_ms > LARGE_AHEAD_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_long_by_their_own_fuel_and_not_by_that_of_their_pass() {
        let is_long = |fuel, commands| Pass { fuel, commands, bytes: 0 }.has_long_commands();
        assert!(is_long(HEAVY_FUEL_MIN, 1) && is_long(HEAVY_FUEL_MIN, 0));
        assert!(!is_long(100 * HEAVY_FUEL_MIN, 10_000));
    }

    #[test]
    fn only_repeated_large_writes_are_heavy_and_they_are_soon_forgotten() {
        let first_heavy = |bytes, pause_ms: u64| {
            let mut state = (0, false);
            (1..=1_000).find(|pass| {
                state = charge(state.0, bytes, pass * pause_ms);
                state.1
            })
        };
        assert_eq!(first_heavy(2 << 20, 1), Some(2));
        assert_eq!(first_heavy(2 << 20, 1_000), Some(7));
        assert_eq!(first_heavy(100_000, 100), None);
        assert_eq!(first_heavy(100_000, 10), Some(5));
        assert_eq!(first_heavy(20 << 10, 1), Some(223));
        assert!(!charge(charge(0, 2 << 20, 0).0, COMMAND_BYTES, 1).1, "a small command after a large one");
        assert_eq!(charge(u64::from(u32::MAX), 100_000, 0).0, 2 * MEMORY_MS);
    }
}
