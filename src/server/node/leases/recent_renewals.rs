//! Cache of recent lease renewals. A keep-alive that follows another within 1 % of the lease's time to live
//! is answered without a log entry.
//!
//! A renewed lease lives for its full time from the start of the renewal, under any leader. So a client that
//! asks again shortly afterwards gets the remaining time, if the lease still exists, and loses next to
//! nothing.
//!
//! Promises: never returns a longer time than the log gives the lease.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::id::GroupId;

/// A renewal is cached for the lease's time to live divided by this.
const MOMENT_PART: u64 = 100;

/// A renewal is cached for at most this many milliseconds.
const MOMENT_MS_MAX: u64 = 250;

/// How long a renewal is cached, in milliseconds.
pub fn cache_ttl_ms(ttl_ms: u64) -> u64 {
    (ttl_ms / MOMENT_PART).min(MOMENT_MS_MAX)
}

/// A renewal that is in the log.
#[derive(Clone, Copy)]
struct Renewal {
    /// When it began, on this node's monotonic clock: before its timestamp in the log.
    began_ms: u64,
    /// How long the lease lives from then on.
    ttl_ms: u64,
}

impl Renewal {
    /// The lease's remaining time, if the renewal is recent.
    fn left_ms(&self, now_ms: u64) -> Option<u64> {
        // Both times are truncated to milliseconds. And `now_ms` may have been read before another request's
        // renewal began.
        let elapsed_ms = now_ms.saturating_sub(self.began_ms) + 1;
        (elapsed_ms <= cache_ttl_ms(self.ttl_ms)).then(|| self.ttl_ms - elapsed_ms)
    }
}

/// Recent renewals through this node.
#[derive(Default)]
pub(in crate::node) struct RecentRenewals {
    renewals: Mutex<Renewals>,
}

#[derive(Default)]
struct Renewals {
    of: HashMap<(GroupId, u64), Renewal>,
    /// When outdated renewals were last removed.
    swept_ms: u64,
}

impl RecentRenewals {
    /// Records renewals that are in the log and began at `began_ms`. `ttls_ms` has the new time to live of
    /// each lease, 0 if it does not exist.
    pub(in crate::node) fn note(&self, group: GroupId, began_ms: u64, leases: &[u64], ttls_ms: &[u64]) {
        let mut renewals = self.renewals.lock();
        for (&lease, &ttl_ms) in leases.iter().zip(ttls_ms) {
            if cache_ttl_ms(ttl_ms) > 0 {
                renewals.of.insert((group, lease), Renewal { began_ms, ttl_ms });
            }
        }
        if began_ms >= renewals.swept_ms + MOMENT_MS_MAX {
            renewals.of.retain(|_, renewal| renewal.left_ms(began_ms).is_some());
            renewals.swept_ms = began_ms;
        }
    }

    /// Whether the last renewal of a lease gave it this time to live.
    pub(super) fn was_for(&self, group: GroupId, lease: u64, ttl_ms: u64) -> bool {
        self.renewals.lock().of.get(&(group, lease)).is_some_and(|renewal| renewal.ttl_ms == ttl_ms)
    }

    /// The remaining time of each lease, if all were renewed recently.
    pub(super) fn left_ms(&self, group: GroupId, leases: &[u64], now_ms: u64) -> Option<Vec<u64>> {
        let renewals = self.renewals.lock();
        let left_ms = |lease: &u64| renewals.of.get(&(group, *lease))?.left_ms(now_ms);
        leases.iter().map(left_ms).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn a_recently_renewed_lease_gets_its_remaining_time() {
        let renewed = RecentRenewals::default();
        renewed.note(GROUP, 1_000, &[1, 2, 3], &[10_000, 60_000, 0]);
        assert_eq!(renewed.left_ms(GROUP, &[1, 2], 1_000), Some(vec![9_999, 59_999]));
        assert_eq!(renewed.left_ms(GROUP, &[1], 999), Some(vec![9_999]), "renewed after the clock was read");
        assert_eq!(renewed.left_ms(GROUP, &[1, 1], 1_099), Some(vec![9_900, 9_900]));
        assert_eq!(renewed.left_ms(GROUP, &[1], 1_100), None, "a hundredth of its time is over");
        assert_eq!(renewed.left_ms(GROUP, &[2], 1_249), Some(vec![59_750]));
        assert_eq!(renewed.left_ms(GROUP, &[2], 1_250), None, "a quarter of a second is over");
        assert_eq!(renewed.left_ms(GROUP, &[2, 3], 1_000), None, "a lease that is not there");
        assert_eq!(renewed.left_ms(GroupId(8), &[1], 1_000), None, "another machine's lease");
    }

    #[test]
    fn a_later_renewal_counts_and_old_ones_are_forgotten() {
        let renewed = RecentRenewals::default();
        renewed.note(GROUP, 0, &[1], &[10_000]);
        renewed.note(GROUP, 90, &[1, 2], &[10_000, 10_000]);
        assert_eq!(renewed.left_ms(GROUP, &[1], 150), Some(vec![9_939]));
        renewed.note(GROUP, 10_000, &[3], &[10_000]);
        assert_eq!(renewed.renewals.lock().of.len(), 1);
    }

    #[test]
    fn a_lease_of_a_short_time_is_always_renewed() {
        let renewed = RecentRenewals::default();
        renewed.note(GROUP, 0, &[1], &[99]);
        assert_eq!(renewed.left_ms(GROUP, &[1], 0), None);
    }
}
