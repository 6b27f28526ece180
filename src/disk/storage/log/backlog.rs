//! Chooses the queued writes for the next sync, so that large writes do not delay the small ones of other
//! groups.
//!
//! Usually a sync takes everything. While a *light* group is active, one with only small writes, large writes
//! go in portions, and small ones are synced in between. A portion takes about [`PORTION_FACTOR`] times as
//! long as a sync of small writes, so large writes keep at least half of any disk's bandwidth.
//!
//! Promises: the writes of a group keep their order. Nothing overtakes a write of the catalog, and the
//! deletion of a log overtakes nothing. At least every second sync takes the oldest write.

use std::collections::{HashMap, HashSet};

use crate::entry::LogWrite;
use crate::id::GroupId;

/// A sync with this many bytes of entries is not extended. Limits memory, and how long the first write waits.
const SYNC_BYTES_MAX: usize = 16 << 20;
/// A write with this many bytes of entries is large.
const LARGE_BYTES: usize = 64 << 10;
const PORTION_FACTOR: u64 = 3;
/// How long a large write keeps its group from being light, and how long a light group counts as active.
const MEMORY_NS: u64 = 2_000_000_000;

/// The writes that wait for a sync.
#[derive(Default)]
pub struct Backlog {
    writes: Vec<LogWrite>,
    /// Until when each group with a large write is not light.
    heavy_until_ns: HashMap<GroupId, u64>,
    /// When the expired ones of these are removed next.
    prune_ns: u64,
    /// The last light group that has written, and until when it counts as active.
    light: Option<(GroupId, u64)>,
    has_light_write: bool,
    /// The bytes of the large writes in the last sync.
    large_bytes: usize,
    /// The average time of a sync without large writes.
    small_sync_ns: u64,
    portion_bytes: usize,
}

fn entry_bytes(write: &LogWrite) -> usize {
    write.entries.iter().map(|entry| entry.data.len()).sum()
}

/// Whether a write with this size may have to wait for a later sync.
fn is_large(write: &LogWrite, bytes: usize) -> bool {
    bytes >= LARGE_BYTES && write.group != GroupId::CATALOG
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub fn push(&mut self, write: LogWrite, now_ns: u64) {
        if now_ns >= self.prune_ns {
            self.heavy_until_ns.retain(|_, until_ns| now_ns < *until_ns);
            self.prune_ns = now_ns + MEMORY_NS;
        }
        let (group, bytes) = (write.group, entry_bytes(&write));
        if is_large(&write, bytes) {
            self.heavy_until_ns.insert(group, now_ns + MEMORY_NS);
            self.light.take_if(|(light, _)| *light == group);
        } else if bytes > 0 && group != GroupId::CATALOG && !self.heavy_until_ns.contains_key(&group) {
            (self.light, self.has_light_write) = (Some((group, now_ns + MEMORY_NS)), true);
        }
        self.writes.push(write);
    }

    /// Takes the writes of the next sync, in order.
    pub fn take(&mut self, now_ns: u64) -> Vec<LogWrite> {
        let is_shared = self.light.is_some_and(|(_, until_ns)| now_ns < until_ns);
        let portion_bytes = match (is_shared, std::mem::take(&mut self.has_light_write)) {
            (false, _) => SYNC_BYTES_MAX,
            (true, true) if self.large_bytes > 0 => 0,
            (true, _) => self.portion_bytes.max(LARGE_BYTES),
        };
        let mut in_order = self.writes.iter().rposition(|write| write.forget).map_or(0, |last| last + 1);
        let (mut all_bytes, mut large_bytes, mut held_back) = (0, 0, HashSet::new());
        let is_due = |write: &mut LogWrite| {
            let bytes = entry_bytes(write);
            let gives_way = in_order == 0 && is_large(write, bytes) && large_bytes >= portion_bytes;
            in_order = in_order.saturating_sub(1);
            if all_bytes >= SYNC_BYTES_MAX || gives_way || held_back.contains(&write.group) {
                held_back.insert(write.group);
                return false;
            }
            all_bytes += bytes;
            large_bytes += if is_large(write, bytes) { bytes } else { 0 };
            true
        };
        let due = self.writes.extract_if(.., is_due).collect();
        self.large_bytes = large_bytes;
        due
    }

    /// Records how long it took to sync the writes of the last [`take`](Self::take).
    pub fn synced(&mut self, took_ns: u64) {
        if self.large_bytes == 0 {
            self.small_sync_ns = (3 * self.small_sync_ns + took_ns) / 4;
        } else {
            let fitting = self.large_bytes as u64 * PORTION_FACTOR * self.small_sync_ns / took_ns.max(1);
            self.portion_bytes = self.portion_bytes.midpoint(fitting.min(SYNC_BYTES_MAX as u64) as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::entry::{Entry, EntryKind};
    use crate::id::{Index, Term};

    static ZEROS: [u8; 6 << 20] = [0; 6 << 20];
    static SIZES: [usize; 7] = [0, 1, 1, 1, LARGE_BYTES, LARGE_BYTES, ZEROS.len()];

    /// A write with this size. Without bytes, it deletes the log.
    fn write(group: u64, number: u64, bytes: usize) -> LogWrite {
        let data = Bytes::from_static(&ZEROS[..bytes]);
        let entries = vec![Entry { index: Index(number), term: Term(1), kind: EntryKind::Batch, data }];
        LogWrite { group: GroupId(group), number, entries, forget: bytes == 0, ..LogWrite::default() }
    }

    #[test]
    fn large_writes_give_way_only_while_a_light_group_is_active() {
        let mut backlog = Backlog::default();
        let mut groups = |sizes: &[(u64, usize)], now_ns| {
            sizes.iter().for_each(|(group, bytes)| backlog.push(write(*group, 1, *bytes), now_ns));
            Vec::from_iter(backlog.take(now_ns).iter().map(|write| write.group.0))
        };
        let large = [(1, LARGE_BYTES), (2, LARGE_BYTES), (2, 1), (3, LARGE_BYTES)];
        assert_eq!(groups(&[&[(1, 1), (0, 1)], &large[..]].concat(), 0), [1, 0, 1, 2, 2, 3]);
        assert_eq!(groups(&[&large[..], &[(9, 1)]].concat(), 0), [9]);
        assert_eq!(groups(&[(9, 1)], 0), [1, 9]);
        assert_eq!(groups(&[], 0), [2, 2]);
        assert_eq!(groups(&large, MEMORY_NS), [3, 1, 2, 2, 3]);
    }

    #[test]
    fn large_writes_keep_half_of_any_disk_and_small_ones_wait_for_one_portion() {
        for (sync_ns, byte_ns) in [(100_000, 1), (300_000, 6), (10_000_000, 8)] {
            let (mut backlog, mut now_ns, mut bytes_ns, mut longest_ns) = (Backlog::default(), 0, 0, 0);
            (0..6_000).for_each(|number| backlog.push(write(1 + number % 8, number, LARGE_BYTES), 0));
            for round in 0..200 {
                backlog.push(write(9, round, 1), now_ns);
                let bytes: usize = backlog.take(now_ns).iter().map(entry_bytes).sum();
                let took_ns = sync_ns + bytes as u64 * byte_ns;
                backlog.synced(took_ns);
                (now_ns, bytes_ns) = (now_ns + took_ns, bytes_ns + took_ns - sync_ns);
                longest_ns = longest_ns.max(took_ns);
            }
            assert!(bytes_ns * 100 / now_ns >= 45, "{bytes_ns} of {now_ns} ns");
            assert!(
                longest_ns <= PORTION_FACTOR * sync_ns + 2 * LARGE_BYTES as u64 * byte_ns,
                "{longest_ns} ns"
            );
        }
    }

    proptest! {
        #[test]
        fn every_write_is_taken_once_and_in_the_promised_order(
            steps in vec((0..4_u64, select(&SIZES[..]), 0..4), 0..60),
        ) {
            let (mut backlog, mut order) = (Backlog::default(), Vec::new());
            for (number, (group, bytes, chance)) in (0..).zip(&steps) {
                backlog.push(write(*group, number, *bytes), number * MEMORY_NS / 20);
                if *chance == 0 {
                    order.extend(backlog.take(number * MEMORY_NS / 20));
                }
            }
            (0..=steps.len()).for_each(|_| order.extend(backlog.take(0)));
            prop_assert_eq!(order.len(), steps.len());
            for (at, first) in order.iter().enumerate() {
                for overtaken in order[at..].iter().filter(|later| later.number < first.number) {
                    prop_assert!(!first.forget);
                    prop_assert!(![first.group, GroupId::CATALOG].contains(&overtaken.group));
                }
            }
        }
    }
}
