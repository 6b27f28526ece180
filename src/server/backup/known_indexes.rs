//! The indexes that manifests and their coverage record for the machines of a cluster.

use std::collections::HashMap;

use super::repository::Inventory;
use crate::messages::backup::Manifest;

/// Bounds on the last indexes of machines, by group.
#[derive(Default)]
pub(super) struct KnownIndexes {
    /// The least last index in the coverage that reaches the requested time.
    at_time: HashMap<u64, u64>,
    /// The greatest index that was saved or covered.
    greatest: HashMap<u64, u64>,
}

impl KnownIndexes {
    /// Collects the indexes for a restore from `restored` to a time.
    pub fn new(inventory: &Inventory, restored: &Manifest, time_ms: u64) -> KnownIndexes {
        let mut known = KnownIndexes::default();
        for backup in inventory.backups.iter().filter(|backup| backup.cluster == restored.cluster) {
            let coverage = inventory.coverage.get(&backup.id());
            for machine in &backup.machines {
                let Ok(saved) = machine.head().map(|applied_state| applied_state.index.0) else { continue };
                let greatest = known.greatest.entry(machine.group).or_default();
                if backup.is_in_series_with(restored) {
                    *greatest = saved.max(*greatest);
                }
                let Some(coverage) = coverage else { continue };
                let last = coverage.last_indexes.get(&machine.group).copied().unwrap_or(saved);
                *greatest = last.max(*greatest);
                if coverage.until_ms >= time_ms {
                    let least = known.at_time.entry(machine.group).or_insert(last);
                    *least = last.min(*least);
                }
            }
        }
        known
    }

    /// Whether a machine had no entry after `index` at the requested time.
    pub fn ends_by(&self, group: u64, index: u64) -> bool {
        self.at_time.get(&group).is_some_and(|last| *last <= index)
    }

    /// Whether a machine ever had an entry after `index`.
    pub fn goes_beyond(&self, group: u64, index: u64) -> bool {
        self.greatest.get(&group).is_some_and(|last| *last > index)
    }
}
