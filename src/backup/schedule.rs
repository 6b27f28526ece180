//! Takes backups at an interval, and archives the log in between.
//!
//! Of several programs with the same repository, one works and the others stand by. An interim backup is
//! taken when the archived log alone would not do: for a new machine, module or user, after a gap in the log,
//! and when the log since the last backup has become too long to replay.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use prost::Message;

use super::lock::locked;
use super::messages::{Manifest, ReadLog};
use super::repository::{Repository, SegmentName};
use super::save::{LogUse, SaveOptions, Summary, save_for, wanted};
use super::{BackupEndpoint, ExportStep, PIECE_BYTES};
use crate::error::Error;
use crate::time::Clock;

/// Pause between two reads of the log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A machine is saved again when this much of its log was archived. A restore holds the log in memory.
const LOG_BYTES_MAX: u64 = 1 << 30;

/// When to take backups.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// What to back up.
    pub options: SaveOptions,
    /// The time from the end of one backup to the beginning of the next.
    pub every: Duration,
    /// Whether the log is archived, too.
    pub archive_log: bool,
}

/// News of a [`Schedule`].
pub enum ScheduleEvent<'a> {
    /// Another program takes the backups.
    StandingBy,
    /// The schedule continues after this backup.
    Resumed(&'a Manifest),
    /// A backup was taken.
    Saved(&'a Summary),
    /// A step failed, and will be tried again.
    Failed(&'a Error),
}

type OnEvent<'a> = &'a (dyn Fn(ScheduleEvent) + Sync);

impl Schedule {
    /// Runs until it is dropped. `holder` distinguishes the programs that share the repository.
    pub async fn run(
        &self,
        cluster: &impl BackupEndpoint,
        repository: &Repository,
        holder: u64,
        report: OnEvent<'_>,
    ) -> Infallible {
        loop {
            let attempt = async {
                let series = wanted(cluster, &self.options).await?;
                let lock = format!("schedule-{:016x}-{}", series.cluster, series.only);
                locked(
                    &repository.objects,
                    (&lock, holder),
                    Box::pin(self.work(cluster, repository, &series, report)),
                )
                .await
            };
            let Err(why) = attempt.await;
            match why {
                Error::AlreadyExists(_) => report(ScheduleEvent::StandingBy),
                why => {
                    report(ScheduleEvent::Failed(&why));
                    tokio::time::sleep(RETRY_INTERVAL.min(self.every)).await;
                }
            }
        }
    }

    async fn work(
        &self,
        cluster: &impl BackupEndpoint,
        repository: &Repository,
        series: &Manifest,
        report: OnEvent<'_>,
    ) -> Result<Infallible, Error> {
        let mut backups = repository.backups().await?;
        backups.retain(|backup| backup.is_in_series_with(series));
        let (clock, every_ms) = (Clock::start(), self.every.as_millis() as u64);
        // By the monotonic clock, so that a backup with a time in the future does not delay the next.
        let mut due_ms = 0;
        if let Some(last) = backups.iter().rfind(|backup| !backup.interim && backup.failures.is_empty()) {
            due_ms = (last.time_ms + every_ms).saturating_sub(clock.now().wall_ms).min(every_ms);
            report(ScheduleEvent::Resumed(last));
        }
        let mut newest = backups.into_iter().next_back().unwrap_or_default();
        let mut archiver =
            Archiver { cluster, repository, cluster_id: series.cluster, logs: BTreeMap::new() };
        if self.archive_log {
            archiver.resume(&newest).await?;
        }
        let mut retry_ms = 0;
        loop {
            let mut outdated = archiver.round().await?;
            let now_ms = clock.now().monotonic_ms;
            let log = if now_ms >= due_ms {
                Some(if self.archive_log { LogUse::Archived } else { LogUse::None })
            } else if self.archive_log && now_ms >= retry_ms {
                let failed =
                    newest.machines.iter().filter(|machine| newest.failures.contains_key(&machine.name));
                outdated.extend(failed.map(|machine| machine.group));
                let has_changed = !has_same_catalog(&wanted(cluster, &self.options).await?, &newest);
                (has_changed || !outdated.is_empty()).then_some(LogUse::Interim(&outdated))
            } else {
                None
            };
            if let Some(log) = log {
                let summary = tokio::select! {
                    saved = save_for(cluster, repository, &self.options, log, &|_, _| ()) => saved?,
                    why = archiver.rounds() => return Err(why),
                };
                match summary.manifest.check_complete() {
                    Ok(()) => report(ScheduleEvent::Saved(&summary)),
                    Err(why) => {
                        report(ScheduleEvent::Failed(&why));
                        retry_ms = clock.now().monotonic_ms + RETRY_INTERVAL.as_millis() as u64;
                    }
                }
                newest = summary.manifest;
                if now_ms >= due_ms {
                    due_ms = clock.now().monotonic_ms + every_ms;
                }
                if self.archive_log {
                    archiver.follow(&newest)?;
                }
            }
            let left = Duration::from_millis(due_ms.saturating_sub(clock.now().monotonic_ms));
            tokio::time::sleep(left.min(LOG_INTERVAL)).await;
        }
    }
}

/// Whether both have the same machines, modules, users and roles.
fn has_same_catalog(one: &Manifest, other: &Manifest) -> bool {
    let groups = |of: &Manifest| Vec::from_iter(of.machines.iter().map(|machine| machine.group));
    let digests = |of: &Manifest| Vec::from_iter(of.modules.iter().map(|module| module.digest.clone()));
    groups(one) == groups(other)
        && digests(one) == digests(other)
        && (&one.rules, one.cluster_version) == (&other.rules, other.cluster_version)
}

/// Copies the logs of machines to the repository.
struct Archiver<'a, C> {
    cluster: &'a C,
    repository: &'a Repository,
    cluster_id: u64,
    /// By group.
    logs: BTreeMap<u64, ArchivedLog>,
}

#[derive(Clone, Copy)]
struct ArchivedLog {
    /// The index of the machine's newest saved state.
    saved: u64,
    /// The last index that can be restored.
    last: u64,
    /// The size of the entries that this program has archived since that state.
    bytes: u64,
}

impl<C: BackupEndpoint> Archiver<'_, C> {
    /// Continues after the entries that the repository has.
    async fn resume(&mut self, newest: &Manifest) -> Result<(), Error> {
        self.follow(newest)?;
        for segment in self.repository.segments().await? {
            let log = self.logs.get_mut(&segment.group).filter(|_| segment.cluster == self.cluster_id);
            if let Some(log) = log.filter(|log| segment.first <= log.last + 1) {
                log.last = log.last.max(segment.last);
            }
        }
        Ok(())
    }

    /// Follows the machines of a new backup.
    fn follow(&mut self, backup: &Manifest) -> Result<(), Error> {
        let before = std::mem::take(&mut self.logs);
        for machine in &backup.machines {
            let saved = machine.head()?.index.0;
            let log = match before.get(&machine.group) {
                Some(log) if log.saved == saved => *log,
                log => ArchivedLog { saved, last: log.map_or(saved, |log| log.last), bytes: 0 },
            };
            self.logs.insert(machine.group, log);
        }
        Ok(())
    }

    /// Archives the logs until the repository fails.
    async fn rounds(&mut self) -> Error {
        loop {
            tokio::time::sleep(LOG_INTERVAL).await;
            if let Err(why) = self.round().await {
                return why;
            }
        }
    }

    /// Archives the new entries of all machines. Returns the groups whose state must be saved again.
    async fn round(&mut self) -> Result<BTreeSet<u64>, Error> {
        let mut outdated = BTreeSet::new();
        for (&group, log) in &mut self.logs {
            loop {
                let segment =
                    match self.cluster.export(ExportStep::Log(ReadLog { group, after: log.last })).await {
                        Ok(read) => read.log.unwrap_or_default(),
                        Err(Error::NotFound(_)) if log.last < log.saved => {
                            tracing::warn!(
                                group,
                                after = log.last,
                                until = log.saved,
                                "the archived log has a gap"
                            );
                            log.last = log.saved;
                            continue;
                        }
                        // The attempt to save the machine reports an error that lasts.
                        Err(_) => {
                            outdated.insert(group);
                            break;
                        }
                    };
                let Some(last) = segment.entries.last().map(|entry| entry.index) else { break };
                let name = SegmentName { cluster: self.cluster_id, group, first: log.last + 1, last };
                self.repository.objects.put(&name.object(), segment.encode_to_vec().into()).await?;
                (log.last, log.bytes) = (last, log.bytes + segment.encoded_len() as u64);
                if log.bytes > LOG_BYTES_MAX {
                    outdated.insert(group);
                }
                // A busy machine always has a few more entries.
                if segment.encoded_len() < PIECE_BYTES || log.bytes > LOG_BYTES_MAX {
                    break;
                }
            }
        }
        Ok(outdated)
    }
}
