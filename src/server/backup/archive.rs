//! Copies the logs of machines to the repository, and records until when they continue the newest backup.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;

use super::cut::has_deleted;
use super::repository::{
    Inventory, REQUESTS_MAX, Repository, SegmentName, coverage_object, encode_segment, manifest_object,
};
use super::save::{SaveOptions, wanted};
use super::schedule::{OnEvent, ScheduleEvent};
use super::{BackupEndpoint, ExportStep, HELD_LOGS_MAX, LOG_BYTES_MAX};
use crate::error::Error;
use crate::messages::backup::{Coverage, HoldLogs, LogPosition, Manifest, ReadLog, SavedMachine};

/// How long the deletion of a machine waits for the archivers of its log.
pub(crate) const DELETION_WAIT: Duration = Duration::from_secs(12);
/// The clock counts as set back if it shows this much less than before. The clocks of nodes differ a little.
pub(super) const CLOCK_STEP_MS: u64 = 1_000;
/// A program that stands by holds the log for an archive that is at most this far behind.
const STANDBY_LAG_MS_MAX: u64 = 300_000;
/// Up to this many logs are read in each round. Of more, the cluster is first asked which have new entries.
const POLLED_LOGS_MAX: usize = 16;

/// A cluster, and the repository for its backups.
pub(super) struct Route<'a, C> {
    pub cluster: &'a C,
    pub repository: &'a Repository,
    pub options: &'a SaveOptions,
    /// Identifies the schedule's write lock, and its holds on the logs.
    pub holder: u64,
    pub report: OnEvent<'a>,
}

impl<C: BackupEndpoint> Route<'_, C> {
    /// Has the nodes keep the entries that the archive lacks, so that this program can take over from another
    /// without a gap.
    pub async fn hold_for_takeover(&self, series: &Manifest) -> Result<(), Error> {
        let inventory = self.repository.inventory().await?;
        let newest = inventory.covered().filter(|(backup, _)| backup.is_in_series_with(series)).last();
        let is_recent = |coverage: &Coverage| coverage.until_ms + STANDBY_LAG_MS_MAX > series.wall_ms;
        let Some((backup, coverage)) = newest.filter(|(_, coverage)| is_recent(coverage)) else {
            return Ok(());
        };
        let mut logs = Vec::new();
        for machine in &backup.machines {
            let saved = machine.head()?.index.0;
            let after = coverage.last_indexes.get(&machine.group).copied().unwrap_or(saved);
            logs.push(LogPosition { group: machine.group, after });
        }
        if has_many_logs(backup) {
            return self.hold_logs(&logs, true).await.map(drop);
        }
        for LogPosition { group, after } in logs {
            self.move_hold(group, after, true).await;
        }
        Ok(())
    }

    /// Moves the holds on logs. Returns an index for each, which equals the given one if the log ends there.
    async fn hold_logs(&self, logs: &[LogPosition], standby: bool) -> Result<Vec<u64>, Error> {
        let mut applied = Vec::new();
        for part in logs.chunks(HELD_LOGS_MAX) {
            let request = HoldLogs { logs: part.to_vec(), archiver: self.holder, standby };
            let mut indexes = self.cluster.export(ExportStep::HoldLogs(request)).await?.applied_indexes;
            indexes.resize(part.len(), 0);
            applied.append(&mut indexes);
        }
        Ok(applied)
    }

    async fn move_hold(&self, group: u64, after: u64, standby: bool) {
        let request = ReadLog { group, after, archiver: self.holder, hold_only: true, standby };
        // The machine may have been deleted. The next read of its log reports an error that lasts.
        if let Err(why) = self.cluster.export(ExportStep::Log(request)).await {
            tracing::debug!(group, %why, "cannot move the hold on a log");
        }
    }
}

/// Whether the logs of a backup's machines are held together.
fn has_many_logs(backup: &Manifest) -> bool {
    backup.machines.len() > POLLED_LOGS_MAX
}

/// The field of a machine's record that operators change, and that its log lacks.
#[derive(Clone, PartialEq, Message)]
struct ReplicasField {
    #[prost(uint32, tag = "11")]
    replicas_wanted: u32,
}

/// The machines whose number of replicas was changed after a backup.
fn resized_groups(backup: &Manifest, present: &Manifest) -> Vec<u64> {
    let wanted = |machine: &SavedMachine| ReplicasField::decode(&machine.record[..]).ok();
    let saved = BTreeMap::from_iter(backup.machines.iter().map(|machine| (machine.group, wanted(machine))));
    let is_resized = |it: &&SavedMachine| saved.get(&it.group).is_some_and(|saved| *saved != wanted(it));
    present.machines.iter().filter(is_resized).map(|machine| machine.group).collect()
}

/// Archives the logs of the machines of the newest backup.
pub(super) struct Archiver<'a, C> {
    route: &'a Route<'a, C>,
    newest: Manifest,
    /// That backup's deletion mark, once it is read.
    deletion_mark: Option<u64>,
    /// The latest time that the cluster's clock has shown since that backup.
    wall_ms: u64,
    /// Whether the last round has found the clock set back from that time.
    is_set_back: bool,
    /// Whether the last round has extended the coverage to its own beginning.
    pub is_current: bool,
    /// By group.
    logs: BTreeMap<u64, ArchivedLog>,
}

#[derive(Clone, Copy)]
struct ArchivedLog {
    /// The machine's position in the newest backup.
    machine: usize,
    /// The index of the machine's newest saved state.
    saved: u64,
    /// The last index that can be restored.
    last: u64,
    /// The size of the entries that this program has archived since that state.
    bytes: u64,
    /// Whether the entries after `last` were meant to be archived, which they are not before the first backup
    /// with an archive.
    is_expected: bool,
}

impl<'a, C: BackupEndpoint> Archiver<'a, C> {
    /// Continues after the entries that the repository has for a series.
    pub async fn resume(route: &'a Route<'a, C>, series: &Manifest) -> Result<Self, Error> {
        let (Inventory { mut backups, coverage, .. }, segments) = route.repository.survey().await?;
        backups.retain(|backup| backup.is_in_series_with(series));
        // A later backup by hand does not end the archive of the one before it.
        let newest = backups.into_iter().max_by_key(|backup| backup.archives_log).unwrap_or_default();
        let until_ms = coverage.get(&newest.id()).map_or(0, |coverage| coverage.until_ms);
        let mut archiver = Archiver {
            route,
            newest: Manifest::default(),
            deletion_mark: None,
            wall_ms: 0,
            is_set_back: false,
            is_current: false,
            logs: BTreeMap::new(),
        };
        archiver.follow(newest, until_ms)?;
        for (group, log) in &mut archiver.logs {
            log.last = segments.end_after(series.cluster, *group, log.last);
        }
        Ok(archiver)
    }

    /// The latest time of day in the logs that the next interim backup relies on. 0 if the last round has
    /// asked for all states, because the clock was set back.
    pub fn logged_until_ms(&self) -> u64 {
        if self.is_set_back { 0 } else { self.wall_ms }
    }

    /// Follows the machines of a new backup, whose logs have times of day up to `logged_until_ms`.
    pub fn follow(&mut self, backup: Manifest, logged_until_ms: u64) -> Result<(), Error> {
        let before = std::mem::take(&mut self.logs);
        for (machine, state) in backup.machines.iter().enumerate() {
            let saved = state.head()?.index.0;
            let log = match before.get(&state.group) {
                Some(log) if log.saved == saved => ArchivedLog { machine, ..*log },
                Some(log) if log.saved < saved => ArchivedLog { machine, saved, bytes: 0, ..*log },
                // The last good snapshot of a machine that cannot be saved may be older on another replica.
                _ => ArchivedLog { machine, saved, last: saved, bytes: 0, is_expected: backup.archives_log },
            };
            self.logs.insert(state.group, log);
        }
        self.deletion_mark = None;
        (self.wall_ms, self.newest) = (backup.moment_ms().max(logged_until_ms), backup);
        Ok(())
    }

    /// Fails if the backup that the logs continue is gone, as when its volume was unmounted. Without it, the
    /// archive would restore nothing.
    pub async fn check_backup(&self) -> Result<(), Error> {
        let (repository, id) = (self.route.repository, self.newest.id());
        if !self.newest.archives_log || repository.objects.has(&manifest_object(&id)).await? {
            return Ok(());
        }
        Err(Error::NotFound(format!(
            "the backup {id}, which the archived log continues, is no longer in {}: see whether that \
             location was moved or emptied. The next attempt takes a new backup",
            repository.location()
        )))
    }

    /// Explains a failure. A location that vanishes fails any step, whose error names only one object.
    pub async fn cause_of(&self, failure: Error) -> Error {
        // A repository that does not answer must not delay the report.
        const TIMEOUT: Duration = Duration::from_secs(2);
        match tokio::time::timeout(TIMEOUT, self.check_backup()).await {
            Ok(Err(gone @ Error::NotFound(_))) => gone,
            _ => failure,
        }
    }

    /// Archives the logs until the repository fails.
    pub async fn rounds(&mut self) -> Error {
        loop {
            tokio::time::sleep(self.route.repository.log_interval).await;
            if let Err(why) = self.round().await {
                return why;
            }
        }
    }

    /// Archives the new entries of all machines, and extends the coverage. If an interim backup is needed,
    /// returns the groups whose state it must save again.
    pub async fn round(&mut self) -> Result<Option<BTreeSet<u64>>, Error> {
        self.is_current = false;
        // Before the logs, so that they are complete up to this time.
        let present = wanted(self.route.cluster, self.route.options).await;
        if let Ok((present, _)) = &present {
            self.check_cluster(present)?;
        }
        let mut outdated = self.copy_logs(present.is_ok()).await?;
        let Manifest { machines, failures, .. } = &self.newest;
        let failed = machines.iter().filter(|machine| failures.contains_key(&machine.name));
        let failed = Vec::from_iter(failed.map(|machine| machine.group));
        let mut has_changed = false;
        self.is_set_back = present.as_ref().is_ok_and(|(now, _)| now.wall_ms + CLOCK_STEP_MS < self.wall_ms);
        // Without a majority the cluster takes no commands, and no backup could be taken.
        if let Ok((present, deletion_mark)) = present {
            if self.is_set_back {
                // Times occur twice now. A restore to the later ones must begin after the earlier ones.
                outdated.extend(self.logs.keys());
                has_changed = true;
            }
            self.wall_ms = self.wall_ms.max(present.wall_ms);
            outdated.extend(resized_groups(&self.newest, &present));
            has_changed |= !self.newest.archives_log || !present.has_catalog_of(&self.newest);
            // The archive lacks a machine that has come and gone since the last round.
            has_changed = has_changed || has_deleted(self.deletion_mark().await?, deletion_mark);
            if !has_changed && outdated.is_empty() {
                self.cover_until(present.wall_ms).await?;
                self.is_current = true;
            }
        }
        outdated.extend(failed);
        Ok((has_changed || !outdated.is_empty()).then_some(outdated))
    }

    /// Fails if a restored or recovered cluster answers now. Its logs do not continue those in the archive.
    fn check_cluster(&self, present: &Manifest) -> Result<(), Error> {
        if self.logs.is_empty() || present.cluster == self.newest.cluster {
            return Ok(());
        }
        Err(Error::FailedPrecondition(format!(
            "the cluster {:016x} has replaced the cluster {:016x}: the next attempt begins its archive",
            present.cluster, self.newest.cluster
        )))
    }

    async fn deletion_mark(&mut self) -> Result<u64, Error> {
        if self.deletion_mark.is_none() {
            let cut = self.route.repository.inventory().await?.cuts.remove(&self.newest.id());
            self.deletion_mark = Some(cut.unwrap_or_default().deletion_mark);
        }
        Ok(self.deletion_mark.unwrap_or_default())
    }

    async fn cover_until(&self, until_ms: u64) -> Result<(), Error> {
        let continued = self.logs.iter().filter(|(_, log)| log.last > log.saved);
        let last_indexes = continued.map(|(group, log)| (*group, log.last)).collect();
        let coverage = Coverage { until_ms, last_indexes }.encode_to_vec();
        self.route.repository.objects.put(&coverage_object(&self.newest.id()), coverage.into()).await?;
        (self.route.report)(ScheduleEvent::Archived(until_ms));
        Ok(())
    }

    /// Archives the new entries of all machines. Returns the groups whose state must be saved again.
    ///
    /// With `confirm`, an empty result means that the archive has all commands that were acknowledged before
    /// the call. Without it, the reads need no majority.
    pub async fn copy_logs(&mut self, confirm: bool) -> Result<BTreeSet<u64>, Error> {
        let (route, newest) = (self.route, &self.newest);
        let mut applied = Vec::new();
        if has_many_logs(newest) {
            let position = |(&group, log): (&u64, &ArchivedLog)| LogPosition { group, after: log.last };
            match route.hold_logs(&Vec::from_iter(self.logs.iter().map(position)), false).await {
                Ok(indexes) => applied = indexes,
                // The attempt to save the machines reports an error that lasts.
                Err(_) => return Ok(self.logs.keys().copied().collect()),
            }
        }
        let (mut applied, mut due) = (applied.into_iter(), Vec::new());
        for log in self.logs.values_mut() {
            match applied.next() {
                Some(index) if index == log.last && log.bytes <= LOG_BYTES_MAX => log.is_expected = true,
                _ => due.push(log),
            }
        }
        // After one failure the round cannot extend the coverage, so it waits for no further majority.
        let confirm = &AtomicBool::new(confirm);
        let copies = stream::iter(due).map(|log| log.copy(route, newest, confirm));
        let outdated = copies.buffer_unordered(REQUESTS_MAX).try_filter_map(|group| ready(Ok(group)));
        outdated.boxed().try_collect().await
    }
}

impl ArchivedLog {
    /// Archives the new entries of a machine. Returns its group if its state must be saved again.
    async fn copy<C: BackupEndpoint>(
        &mut self,
        route: &Route<'_, C>,
        newest: &Manifest,
        confirm: &AtomicBool,
    ) -> Result<Option<u64>, Error> {
        let (cluster, SavedMachine { name: machine, group, .. }) =
            (newest.cluster, &newest.machines[self.machine]);
        let group = *group;
        // A busy machine always has a few more entries: the first answer with an end says how far to go.
        let (mut end, mut has_failed) = (u64::MAX, false);
        loop {
            let standby = !confirm.load(Ordering::Relaxed);
            let request =
                ReadLog { group, after: self.last, archiver: route.holder, hold_only: false, standby };
            let read = match route.cluster.export(ExportStep::Log(request)).await {
                Ok(read) => read,
                Err(Error::NotFound(_)) if self.last < self.saved => {
                    if self.is_expected {
                        (route.report)(ScheduleEvent::Gap { machine, after: self.last, until: self.saved });
                    }
                    self.last = self.saved;
                    continue;
                }
                Err(Error::Unavailable(_) | Error::DeadlineExceeded(_)) if !standby => {
                    confirm.store(false, Ordering::Relaxed);
                    has_failed = true;
                    continue;
                }
                // The attempt to save the machine reports an error that lasts.
                Err(_) => return Ok(Some(group)),
            };
            self.is_expected = true;
            let segment = read.log.unwrap_or_default();
            let Some(last) = segment.entries.last().map(|entry| entry.index) else {
                if standby {
                    route.move_hold(group, self.last, false).await;
                }
                break;
            };
            let name = SegmentName { cluster, group, first: self.last + 1, last, is_tail: false };
            route.repository.objects.put(&name.object(), encode_segment(&segment, &read.head)).await?;
            (self.last, self.bytes) = (last, self.bytes + segment.encoded_len() as u64);
            end = end.min(read.applied);
            if last >= end || self.bytes > LOG_BYTES_MAX {
                // A deletion of the machine waits for this.
                route.move_hold(group, last, false).await;
                break;
            }
        }
        Ok((has_failed || self.bytes > LOG_BYTES_MAX).then_some(group))
    }
}
