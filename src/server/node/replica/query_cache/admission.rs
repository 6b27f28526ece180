//! Selects the queries that are worth recording, which takes a tracked read set.
//!
//! A query is recorded at its second miss, and at the first one after a hit. While no hit follows, the
//! intervals double. So queries that never repeat, always change or use the time cost little more than
//! without a cache. The counts are only hints: a collision or a race may lose one.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use super::{Hash, QueryKey};

const SLOTS: usize = 1 << 18;
/// The most misses between two recordings.
const INTERVAL_MAX: u8 = 64;
/// In place of a request's count: each of its users has a count.
const PERSONAL: u8 = u8::MAX;

/// Each slot has three bytes of a key's hash, and the count of its misses.
#[derive(Default)]
pub struct Admission(OnceLock<Box<[AtomicU32]>>);

impl Admission {
    /// Whether the next run of a query should be recorded.
    pub fn is_due(&self, key: &QueryKey) -> bool {
        let misses = self.count(self.counted(key));
        misses > 0 && misses.wrapping_add(1).is_power_of_two()
    }

    /// Counts a run, which has or has not asked for its user.
    pub fn note_miss(&self, key: &QueryKey, is_personal: bool) {
        if is_personal {
            self.set_count(&key.shared, PERSONAL);
        }
        let hash = self.counted(key);
        let misses = self.count(hash).saturating_add(1);
        self.set_count(hash, if misses < 2 * INTERVAL_MAX { misses } else { INTERVAL_MAX });
    }

    pub(super) fn note_hit(&self, key: &QueryKey) {
        let hash = self.counted(key);
        if self.count(hash) != 1 {
            self.set_count(hash, 1);
        }
    }

    fn counted<'a>(&self, key: &'a QueryKey) -> &'a Hash {
        if self.count(&key.shared) == PERSONAL { &key.personal } else { &key.shared }
    }

    fn count(&self, hash: &Hash) -> u8 {
        let [tag @ .., count] = self.slot(hash).load(Ordering::Relaxed).to_le_bytes();
        if hash.starts_with(&tag) { count } else { 0 }
    }

    fn set_count(&self, hash: &Hash, count: u8) {
        self.slot(hash).store(u32::from_le_bytes([hash[0], hash[1], hash[2], count]), Ordering::Relaxed);
    }

    fn slot(&self, hash: &Hash) -> &AtomicU32 {
        let slots = self.0.get_or_init(|| (0..SLOTS).map(|_| AtomicU32::new(0)).collect());
        &slots[u32::from_le_bytes([hash[3], hash[4], hash[5], 0]) as usize % SLOTS]
    }
}
