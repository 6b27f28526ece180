//! How full the disks of this node and of the others are, and what that permits.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::id::NodeId;

/// An alarm of another node ends after this time unless the node repeats it. So a node that is stopped does
/// not keep the others from writing.
const ALARM_MS: u64 = 3_000;

/// How full a disk is. Nodes send each other the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum DiskLevel {
    /// There is enough room.
    Normal = 0,
    /// Less than twice the minimum is free: a warning, and strangers cannot add data.
    Low = 1,
    /// Less than the minimum is free: only requests that delete are accepted.
    Full = 2,
    /// Deletions of keys, which add to the history, have used half of the rest. They wait for a compaction.
    Critical = 3,
}

/// Derives the level of a disk from successive measurements. Pure.
#[derive(Default)]
pub struct LevelTracker {
    /// The most free bytes since the disk became full; `None` while it is not.
    peak_bytes: Option<u64>,
}

impl LevelTracker {
    /// The level of a disk with `free_bytes`, of which `owed_bytes` belong to a reserve that was released.
    pub fn next(&mut self, free_bytes: u64, owed_bytes: u64, free_bytes_min: u64) -> DiskLevel {
        let spare_bytes = free_bytes.saturating_sub(owed_bytes);
        // The margin keeps a disk at the limit from changing its level all the time.
        let margin = if self.peak_bytes.is_some() { free_bytes_min / 8 } else { 0 };
        if spare_bytes >= free_bytes_min + margin {
            self.peak_bytes = None;
            return if spare_bytes < 2 * free_bytes_min { DiskLevel::Low } else { DiskLevel::Normal };
        }
        let peak_bytes = *self.peak_bytes.insert(self.peak_bytes.unwrap_or(0).max(free_bytes));
        if free_bytes <= peak_bytes / 2 { DiskLevel::Critical } else { DiskLevel::Full }
    }
}

/// The level of this node's disk, and the alarms of other nodes.
#[derive(Default)]
pub struct DiskAlarms {
    /// Whether any disk is nearly full. Spares commands the lock.
    any: AtomicBool,
    levels: Mutex<Levels>,
}

#[derive(Default)]
struct Levels {
    own: DiskLevel,
    /// With the monotonic time at which each alarm ends.
    others: BTreeMap<NodeId, (DiskLevel, u64)>,
    /// The last work that has found no room, and the monotonic time at which it is forgotten.
    lack: Option<(String, u64)>,
}

/// Work that still has no room tries again sooner.
const LACK_MS: u64 = 15_000;

impl DiskAlarms {
    /// The level of this node's disk.
    pub fn own(&self) -> DiskLevel {
        self.levels.lock().own
    }

    /// Records that some work waits for room on this node's disk.
    pub fn note_lack(&self, problem: String, now_ms: u64) {
        self.levels.lock().lack = Some((problem, now_ms + LACK_MS));
    }

    /// The work that waits for room on this node's disk.
    pub fn lack(&self, now_ms: u64) -> Option<String> {
        self.levels.lock().lack.clone().filter(|(_, until_ms)| now_ms < *until_ms).map(|(problem, _)| problem)
    }

    /// Records the level of this node's disk, and ends the alarms that were not repeated.
    pub fn set_own(&self, level: DiskLevel, now_ms: u64) {
        let mut levels = self.levels.lock();
        levels.own = level;
        levels.others.retain(|_, (_, until_ms)| *until_ms > now_ms);
        self.any.store(level >= DiskLevel::Low || !levels.others.is_empty(), Ordering::Relaxed);
    }

    /// Records the alarm of another node.
    pub fn raise(&self, node: NodeId, level: DiskLevel, now_ms: u64) {
        self.levels.lock().others.insert(node, (level, now_ms + ALARM_MS));
        self.any.store(true, Ordering::Relaxed);
    }

    /// The nodes whose disk is full. `own` is the id of this one.
    pub fn full(&self, own: NodeId) -> Vec<(NodeId, DiskLevel)> {
        self.at_least(DiskLevel::Full, own)
    }

    /// The nodes whose disk has reached a level above the normal one.
    pub fn at_least(&self, lowest: DiskLevel, own: NodeId) -> Vec<(NodeId, DiskLevel)> {
        if !self.any.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let levels = self.levels.lock();
        let others = levels.others.iter().map(|(node, (level, _))| (*node, *level));
        others.chain([(own, levels.own)]).filter(|(_, level)| *level >= lowest).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::DiskLevel::{Critical, Full, Low, Normal};
    use super::*;

    #[test]
    fn a_full_disk_needs_a_margin_and_its_reserve_to_recover() {
        let mut tracker = LevelTracker::default();
        let steps = [(1_600, 0), (1_599, 0), (799, 0), (399, 0), (899, 0), (950, 100), (1_000, 100)];
        let levels = steps.map(|(free, owed)| tracker.next(free, owed, 800));
        assert_eq!(levels, [Normal, Low, Full, Critical, Full, Full, Low]);
    }

    #[test]
    fn a_node_that_starts_with_only_its_reserve_accepts_deletions() {
        assert_eq!(LevelTracker::default().next(100, 100, 800), Full);
    }

    #[test]
    fn an_alarm_ends_unless_it_is_repeated() {
        let alarms = DiskAlarms::default();
        alarms.raise(NodeId(2), Full, 0);
        alarms.set_own(Low, ALARM_MS - 1);
        assert_eq!(alarms.full(NodeId(1)), [(NodeId(2), Full)]);
        alarms.set_own(Low, ALARM_MS);
        assert_eq!(alarms.full(NodeId(1)), []);
    }
}
