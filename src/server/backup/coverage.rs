//! The times that can be restored, and the entries that the archive should have for them.

use std::collections::HashMap;
use std::fmt;

use super::repository::{Inventory, Repository, SegmentName};
use super::timestamp;
use crate::error::Error;
use crate::messages::backup::{Coverage, Manifest};

/// A time in which each moment can be restored. A backup without an archived log covers one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Period {
    pub cluster: u64,
    /// The only machine; empty: the whole cluster.
    pub only: String,
    pub from_ms: u64,
    pub until_ms: u64,
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.from_ms == self.until_ms {
            true => write!(f, "{}", timestamp(self.from_ms)),
            false => write!(f, "{} to {}", timestamp(self.from_ms), timestamp(self.until_ms)),
        }
    }
}

/// The names of the archived segments by cluster and group, in the order of their first index.
pub(super) struct SegmentIndex(HashMap<(u64, u64), Vec<SegmentName>>);

impl SegmentIndex {
    pub fn new(segments: Vec<SegmentName>) -> SegmentIndex {
        let mut logs: HashMap<_, Vec<_>> = HashMap::new();
        for name in segments {
            logs.entry((name.cluster, name.group)).or_default().push(name);
        }
        SegmentIndex(logs)
    }

    /// The segments of a machine.
    pub fn of(&self, cluster: u64, group: u64) -> &[SegmentName] {
        self.0.get(&(cluster, group)).map_or(&[], Vec::as_slice)
    }

    pub fn all(&self) -> impl Iterator<Item = SegmentName> {
        self.0.values().flatten().copied()
    }

    /// The last index up to which the archive continues a machine after `index` without a gap.
    pub fn end_after(&self, cluster: u64, group: u64, index: u64) -> u64 {
        let extend = |end: u64, name: &SegmentName| match name.first <= end.saturating_add(1) {
            true => end.max(name.last),
            false => end,
        };
        self.of(cluster, group).iter().fold(index, extend)
    }

    /// The machines of a backup that lack entries which were archived: each name, its group, and the last
    /// index before them.
    pub fn losses<'a>(&self, backup: &'a Manifest, coverage: &Coverage) -> Vec<(&'a str, u64, u64)> {
        let loss = |machine: &'a crate::messages::backup::SavedMachine| {
            let archived = *coverage.last_indexes.get(&machine.group)?;
            let end = self.end_after(backup.cluster, machine.group, machine.head().ok()?.index.0);
            (end < archived).then_some((machine.name.as_str(), machine.group, end))
        };
        backup.machines.iter().filter_map(loss).collect()
    }
}

impl Inventory {
    /// The backups that the archived log continues, each with its coverage.
    pub(super) fn covered(&self) -> impl Iterator<Item = (&Manifest, &Coverage)> {
        self.backups.iter().filter_map(|backup| Some((backup, self.coverage.get(&backup.id())?)))
    }

    /// The periods of all series, each series in the order of time.
    pub(super) fn periods(&self, segments: &SegmentIndex) -> Vec<Period> {
        let period = |backup: &Manifest| {
            let (from_ms, coverage) = (backup.moment_ms(), self.coverage.get(&backup.id()));
            let until_ms = match coverage.filter(|coverage| segments.losses(backup, coverage).is_empty()) {
                Some(coverage) => coverage.until_ms.max(from_ms),
                // Its states are older than its time.
                None if backup.interim => return None,
                None => from_ms,
            };
            Some(Period { cluster: backup.cluster, only: backup.only.clone(), from_ms, until_ms })
        };
        let mut periods: Vec<Period> = self.backups.iter().filter_map(period).collect();
        periods.sort_by_key(|period| (period.cluster, period.only.clone(), period.from_ms));
        periods.dedup_by(|next, last| {
            let joins =
                (next.cluster, &next.only) == (last.cluster, &last.only) && next.from_ms <= last.until_ms;
            if joins {
                last.until_ms = last.until_ms.max(next.until_ms);
            }
            joins
        });
        periods
    }
}

impl Repository {
    /// Reads the manifests, and then the names of the segments. In this order, a running archiver cannot make
    /// the coverage run ahead of the segments.
    pub(super) async fn survey(&self) -> Result<(Inventory, SegmentIndex), Error> {
        let inventory = self.inventory().await?;
        Ok((inventory, SegmentIndex::new(self.segments().await?)))
    }

    /// The backups, and the times that can be restored.
    #[doc(hidden)]
    pub async fn list(&self) -> Result<(Inventory, Vec<Period>), Error> {
        let (inventory, segments) = self.survey().await?;
        let periods = inventory.periods(&segments);
        Ok((inventory, periods))
    }
}
