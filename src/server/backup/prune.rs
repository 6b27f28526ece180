//! Deletes backups, and then the data that no backup needs.
//!
//! Must never delete data while a restore reads, or while a manifest that may need it cannot be read.

use std::collections::{HashMap, HashSet};

use super::lock::{self, locked};
use super::repository::{
    Repository, SegmentName, TAILS, chunk_object, chunks_of, coverage_object, ids, manifest_object,
};
use crate::error::Error;
use crate::messages::backup::Manifest;
use crate::time;

/// A schedule keeps archived entries for this long, also if no backup needs them. A standby leaves no mark,
/// and may have yet to read them.
const STANDBY_GRACE_MS: u64 = 600_000;

impl Repository {
    /// Deletes the backups in the series of `newest` that are older than its last `keep`, and their data.
    /// Returns a warning if that has to wait. The caller has the write lock.
    pub(super) async fn prune(&self, newest: &Manifest, keep: usize) -> Result<Option<String>, Error> {
        if lock::has_readers(&self.objects).await? {
            return Ok(Some(format!("old backups are deleted later: {}", self.being_read())));
        }
        let mut series = self.backups().await?;
        series.retain(|backup| backup.is_in_series_with(newest));
        let kept = series.iter().rev().filter(|backup| !backup.interim).take(keep);
        let since_ms = kept.last().map_or(0, |oldest| oldest.time_ms);
        let old = series.iter().filter(|backup| backup.time_ms < since_ms);
        self.delete(old.map(|backup| manifest_object(&backup.id())).collect()).await?;
        self.delete_unused(if newest.archives_log { STANDBY_GRACE_MS } else { 0 }).await
    }

    /// Deletes the backups with these ids, and the data that only they need. Returns a warning if the data
    /// has to wait.
    #[doc(hidden)]
    pub async fn delete_backups(&self, ids: &[String]) -> Result<Option<String>, Error> {
        let work = async {
            if lock::has_readers(&self.objects).await? {
                return Err(Error::FailedPrecondition(format!("{}: try again later", self.being_read())));
            }
            let backups = self.backups().await?;
            let newest: HashMap<_, _> =
                backups.iter().map(|backup| (lock::of_schedule(backup), backup)).collect();
            for (schedule, backup) in newest {
                if ids.contains(&backup.id()) && lock::is_held(&self.objects, &schedule).await? {
                    return Err(Error::FailedPrecondition(format!(
                        "{} is the newest backup of a schedule that runs, or was killed less than a minute \
                         ago: stop the backups of the cluster {:016x} first. Nothing was deleted",
                        backup.id(),
                        backup.cluster
                    )));
                }
            }
            // Without its manifest, the coverage of the newest backup would count as damage.
            let listed = self.objects.list("backups").await?;
            let covered = self::ids(&listed, ".coverage").filter(|id| ids.iter().any(|named| named == id));
            self.delete(covered.map(coverage_object).collect()).await?;
            self.delete(ids.iter().map(|id| manifest_object(id)).collect()).await?;
            self.delete_unused(0).await
        };
        locked(&self.objects, (lock::WRITE, time::seed()), Box::pin(work)).await
    }

    /// Deletes the coverage, segments and chunks that no backup needs, or returns why that has to wait.
    /// Archived segments stay for `grace_ms` after they were written.
    async fn delete_unused(&self, grace_ms: u64) -> Result<Option<String>, Error> {
        let postponed = |why: String| Ok(Some(format!("unused data is deleted later: {why}")));
        if lock::has_readers(&self.objects).await? {
            return postponed(self.being_read());
        }
        let inventory = self.inventory().await?;
        if let Some((id, _)) = inventory.unreadable.first() {
            return postponed(format!("the backup {id} cannot be read, and may need it"));
        }
        let listed = self.objects.list("backups").await?;
        let known: HashSet<&str> = ids(&listed, ".manifest").collect();
        let orphans =
            ids(&listed, ".coverage").filter(|id| !known.contains(id)).map(coverage_object).collect();
        self.delete(orphans).await?;

        let mut oldest_index = HashMap::new();
        for backup in inventory.backups.iter().filter(|backup| backup.keeps_log()) {
            for machine in &backup.machines {
                let oldest = oldest_index.entry((backup.cluster, machine.group)).or_insert(u64::MAX);
                *oldest = machine.head()?.index.0.min(*oldest);
            }
        }
        let now_ms = lock::now_ms(&self.objects).await?;
        let mut listed = self.objects.list("log").await?;
        listed.retain(|(_, written_ms)| now_ms.abs_diff(*written_ms) >= grace_ms);
        let mut segments = Vec::from_iter(listed.iter().filter_map(|(name, _)| SegmentName::parse(name)));
        segments.retain(|name| {
            oldest_index.get(&(name.cluster, name.group)).is_none_or(|index| name.last <= *index)
        });
        let (tails, needed) = (self.segments_in(TAILS).await?, inventory.tails());
        segments.extend(tails.into_iter().filter(|tail| !needed.contains(tail)));
        self.delete(segments.iter().map(SegmentName::object).collect()).await?;
        let (stored, needed) = (self.chunks().await?, chunks_of(&inventory.backups));
        self.delete(stored.difference(&needed).map(|hash| chunk_object(hash)).collect()).await?;
        Ok(None)
    }

    fn being_read(&self) -> String {
        format!("a restore or a verification is reading {}", self.location())
    }
}
