//! The cluster's time of day: a time that no minority of the voting nodes can move.
//!
//! A node keeps it as an offset from its monotonic clock. The offset rises only to a time that a majority of
//! the clocks has reached, and falls only to one that a majority has not passed. Without a majority it stays.

use std::sync::atomic::{AtomicI64, Ordering};

use crate::time::{Clock, Now};

/// A node whose own clock is this close to the cluster's uses its own, which has no network's delay in it.
const TOLERANCE_MS: u64 = 100;

/// A machine that is further from the cluster's time is reported, and can be rewound.
pub const MACHINE_OFFSET_MS_MAX: u64 = 5_000;

/// In place of an offset: no majority has answered yet, or this node is the only voter.
const UNKNOWN: i64 = i64::MIN;
const ALONE: i64 = i64::MAX;

/// The wall clock's offset from the monotonic clock.
pub fn offset_ms(now: Now) -> i64 {
    now.wall_ms as i64 - now.monotonic_ms as i64
}

/// The cluster's time on this node.
pub struct ClusterClock {
    clock: Clock,
    offset_ms: AtomicI64,
}

impl ClusterClock {
    pub fn new(clock: Clock, is_alone: bool) -> ClusterClock {
        ClusterClock { clock, offset_ms: AtomicI64::new(if is_alone { ALONE } else { UNKNOWN }) }
    }

    /// The monotonic time, with the cluster's time as the wall time. That is 0 while it is unknown.
    pub fn now(&self) -> Now {
        let own = self.clock.now();
        let wall_ms = match self.offset_ms.load(Ordering::Relaxed) {
            UNKNOWN => 0,
            ALONE => own.wall_ms,
            agreed_ms if agreed_ms.abs_diff(offset_ms(own)) <= TOLERANCE_MS => own.wall_ms,
            agreed_ms => own.monotonic_ms.saturating_add_signed(agreed_ms),
        };
        Now { wall_ms, ..own }
    }

    pub fn is_known(&self) -> bool {
        self.offset_ms.load(Ordering::Relaxed) != UNKNOWN
    }

    /// The cluster's time, or the node's own during its start.
    pub fn wall_ms(&self) -> u64 {
        if self.is_known() { self.now().wall_ms } else { self.clock.now().wall_ms }
    }

    pub fn set_alone(&self) {
        self.offset_ms.store(ALONE, Ordering::Relaxed);
    }

    /// Takes the offsets of those of the `voters` that have answered. A node that has no time yet begins with
    /// `relayed_ms`, the cluster's time as another node knows it.
    pub fn update(&self, offsets_ms: Vec<i64>, voters: usize, relayed_ms: Option<i64>) {
        let known_ms = match self.offset_ms.load(Ordering::Relaxed) {
            UNKNOWN => relayed_ms,
            ALONE => Some(offset_ms(self.clock.now())),
            known_ms => Some(known_ms),
        };
        let agreed_ms = agree(known_ms, offsets_ms, voters);
        self.offset_ms.store(agreed_ms.unwrap_or(UNKNOWN), Ordering::Relaxed);
    }
}

fn agree(known_ms: Option<i64>, mut offsets_ms: Vec<i64>, voters: usize) -> Option<i64> {
    let majority = voters / 2 + 1;
    let Some(spare) = offsets_ms.len().checked_sub(majority) else { return known_ms };
    offsets_ms.sort_unstable();
    // In doubt the earlier time, because a machine catches up by itself.
    let (reached_ms, unpassed_ms) = (offsets_ms[spare], offsets_ms[majority - 1]);
    Some(known_ms.unwrap_or(reached_ms).clamp(reached_ms, unpassed_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_moves_the_time_in_no_direction_whichever_nodes_answer() {
        for voters in 1..=7 {
            for wrong in 0..=voters / 2 {
                for (right, error_ms) in (0..=voters - wrong).flat_map(|right| [(right, 900), (right, -900)])
                {
                    let offsets_ms = [vec![error_ms; wrong], vec![0; right]].concat();
                    assert_eq!(
                        agree(Some(0), offsets_ms.clone(), voters),
                        Some(0),
                        "{offsets_ms:?} of {voters}"
                    );
                    assert!(agree(None, offsets_ms, voters) <= Some(0));
                }
            }
        }
    }

    #[test]
    fn between_two_clocks_a_restarted_node_takes_the_time_that_the_other_has_kept() {
        const DAY_MS: i64 = 86_400_000;
        let clock = Clock::start();
        let (cluster, own_ms) = (ClusterClock::new(clock, false), offset_ms(clock.now()));
        cluster.update(vec![own_ms, own_ms + DAY_MS], 3, Some(own_ms + DAY_MS));
        assert_eq!(offset_ms(cluster.now()), own_ms + DAY_MS);
    }

    #[test]
    fn a_majority_moves_it_in_both_directions() {
        assert_eq!(agree(Some(0), vec![0, 800, 810], 3), Some(800));
        assert_eq!(agree(Some(0), vec![-800, -810], 3), Some(-800));
        assert_eq!(agree(None, vec![5], 3), None);
    }
}
