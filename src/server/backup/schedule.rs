//! Takes backups at an interval, verifies a share of the repository with each, and archives the log in
//! between.
//!
//! Of several programs with the same repository, one works and the others stand by. An interim backup is
//! taken when the archived log alone would not do: for a new machine, module or user, after a gap in the log,
//! after the clock was set back, and when the log since the last backup has become too long to replay.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::BackupEndpoint;
use super::archive::{Archiver, Route};
use super::fence::FenceWatcher;
use super::lock::{self, locked};
use super::repository::Repository;
use super::save::{LogUse, SaveContext, SaveOptions, Summary, check_own_location, save_for, wanted};
use super::verify::Scrubber;
use crate::error::Error;
use crate::messages::backup::Manifest;
use crate::time::{self, Clock};

/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long a schedule that stops may take to archive the last entries.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between its attempts to do so.
const STOP_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a schedule that has given up may take to release its locks.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// A share of the repository was verified. These are the errors of all damage that is known.
    Verified(&'a [Error]),
    /// The log is archived until this time, in milliseconds since the Unix epoch.
    Archived(u64),
    /// Entries left the log before they were archived.
    Gap {
        /// The name of the machine.
        machine: &'a str,
        /// The last index before the gap.
        after: u64,
        /// The index of the saved state with which the archive continues.
        until: u64,
    },
}

pub(super) type OnEvent<'a> = &'a (dyn Fn(ScheduleEvent) + Sync);

impl Schedule {
    /// Runs until it is dropped. `holder` distinguishes the programs that share the repository.
    pub async fn run(
        &self,
        cluster: &impl BackupEndpoint,
        repository: &Repository,
        holder: u64,
        report: OnEvent<'_>,
    ) -> Infallible {
        // It returns only after the stop, which never comes.
        let _ = self.run_until(cluster, repository, holder, report, pending()).await;
        pending().await
    }

    /// Runs until `stop` completes. Then archives the last entries, and lets another program take over.
    /// Meanwhile passes a fence in the location on to the cluster.
    ///
    /// # Errors
    /// Why the last entries were not archived.
    #[doc(hidden)]
    pub async fn run_until(
        &self,
        cluster: &impl BackupEndpoint,
        repository: &Repository,
        holder: u64,
        report: OnEvent<'_>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let mut has_failed = false;
        let log = move |problem: Option<String>| {
            if !std::mem::replace(&mut has_failed, problem.is_some())
                && let Some(problem) = problem
            {
                tracing::warn!("{problem}");
            }
        };

        let mut watcher = FenceWatcher::new(cluster, repository, &|_| ());
        tokio::select! {
            result = self.work_until(cluster, repository, holder, report, stop) => result,
            never = Box::pin(watcher.run(log)), if self.archives_cluster() => match never {},
        }
    }

    /// Whether the location gets the whole history of the cluster, so that a standby can continue it.
    #[doc(hidden)]
    pub fn archives_cluster(&self) -> bool {
        self.archive_log && self.options.machine.is_none()
    }

    /// Fails if the schedule could not begin. Leaves nothing in the location.
    pub(crate) async fn probe(
        &self,
        cluster: &impl BackupEndpoint,
        repository: &Repository,
    ) -> Result<(), Error> {
        check_own_location(cluster, repository).await?;
        repository.check_encryption().await?;
        locked(&repository.objects, (lock::WRITE, time::seed()), Box::pin(async { Ok(()) })).await
    }

    /// Like [`run_until`](Self::run_until), for a caller that watches the fence.
    pub(crate) async fn work_until(
        &self,
        cluster: &impl BackupEndpoint,
        repository: &Repository,
        holder: u64,
        report: OnEvent<'_>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        // A program may have several schedules.
        let mut hasher = DefaultHasher::new();
        (holder, repository.location(), &self.options.machine).hash(&mut hasher);
        let route = Route { cluster, repository, options: &self.options, holder: hasher.finish(), report };
        let (stopping, is_in_charge) = (watch::Sender::new(false), AtomicBool::new(false));
        let worker =
            ScheduleWorker { schedule: self, route, holder, stopping, is_in_charge, lock: Mutex::default() };
        let stopped = async {
            stop.await;
            worker.stopping.send_replace(true);
            if !worker.is_in_charge.load(Ordering::Relaxed) {
                return Ok(());
            }
            tokio::time::sleep(STOP_TIMEOUT).await;
            let location = repository.location();
            Err(Error::DeadlineExceeded(format!(
                "the cluster or {location} did not answer within {STOP_TIMEOUT:?}, or a machine has no \
                 majority: see `statehouse doctor`, and `statehouse backup {location} --list` for the times \
                 that can be restored"
            )))
        };
        let result = tokio::select! {
            result = Box::pin(worker.run()) => result,
            result = stopped => result,
        };
        if result.is_err() {
            // Locks that remain expire after a minute.
            let _ = tokio::time::timeout(RELEASE_TIMEOUT, worker.release_locks()).await;
        }
        result
    }
}

struct ScheduleWorker<'a, C> {
    schedule: &'a Schedule,
    route: Route<'a, C>,
    /// Identifies the program in the schedule's lock.
    holder: u64,
    stopping: watch::Sender<bool>,
    /// Whether a stop waits for the worker: it has the lock, or its archive has fallen behind by a failure.
    is_in_charge: AtomicBool,
    /// The name of the schedule's lock, once the cluster is known.
    lock: Mutex<Option<String>>,
}

impl<C: BackupEndpoint> ScheduleWorker<'_, C> {
    async fn run(&self) -> Result<(), Error> {
        let mut scrubber = Scrubber::new();
        loop {
            match self.attempt(&mut scrubber).await {
                Err(Error::AlreadyExists(_)) if !*self.stopping.borrow() => {}
                Err(why) if !*self.stopping.borrow() => {
                    (self.route.report)(ScheduleEvent::Failed(&why));
                    self.is_in_charge.store(self.schedule.archive_log, Ordering::Relaxed);
                    let pause = RETRY_INTERVAL.min(self.schedule.every);
                    let _ = tokio::time::timeout(pause, self.stopped()).await;
                }
                stopped => return stopped,
            }
        }
    }

    /// Lets another program take over at once from work that was dropped.
    async fn release_locks(&self) -> Result<(), Error> {
        let Some(lock) = self.lock.lock().take() else { return Ok(()) };
        lock::release(&self.route.repository.objects, (&lock, self.holder)).await?;
        lock::release(&self.route.repository.objects, (lock::WRITE, self.route.holder)).await
    }

    async fn stopped(&self) {
        drop(self.stopping.subscribe().wait_for(|stopping| *stopping).await);
    }

    /// Waits for the schedule's lock, and works until the stop.
    async fn attempt(&self, scrubber: &mut Scrubber) -> Result<(), Error> {
        check_own_location(self.route.cluster, self.route.repository).await?;
        let (series, _) = wanted(self.route.cluster, self.route.options).await?;
        if self.schedule.archive_log {
            self.route.hold_for_takeover(&series).await?;
        }
        let (lock, work) = (lock::of_schedule(&series), Box::pin(self.work(&series, scrubber)));
        *self.lock.lock() = Some(lock.clone());
        if lock::is_taken(&self.route.repository.objects, (&lock, self.holder)).await? {
            self.is_in_charge.store(false, Ordering::Relaxed);
            (self.route.report)(ScheduleEvent::StandingBy);
        }
        locked(&self.route.repository.objects, (&lock, self.holder), work).await
    }

    async fn work(&self, series: &Manifest, scrubber: &mut Scrubber) -> Result<(), Error> {
        self.is_in_charge.store(true, Ordering::Relaxed);
        let mut archiver = match self.schedule.archive_log {
            true => Some(Archiver::resume(&self.route, series).await?),
            false => None,
        };
        let failure = tokio::select! {
            failed = self.repeat(series, &mut archiver, scrubber) => failed.err(),
            () = self.stopped() => None,
        };
        match (failure, &mut archiver) {
            (Some(why), Some(archiver)) => return Err(archiver.cause_of(why).await),
            (Some(why), None) => return Err(why),
            (None, Some(archiver)) => self.finish(archiver, scrubber).await?,
            (None, None) => {}
        }
        // The stop may have interrupted a backup.
        lock::release(&self.route.repository.objects, (lock::WRITE, self.route.holder)).await
    }

    /// Archives all commands that were acknowledged before the stop.
    async fn finish(&self, archiver: &mut Archiver<'_, C>, scrubber: &Scrubber) -> Result<(), Error> {
        // First the entries that can be read without a majority.
        archiver.copy_logs(false).await?;
        loop {
            if let Some(outdated) = archiver.round().await? {
                let logged_until_ms = archiver.logged_until_ms();
                let summary = self.save(LogUse::Interim(&outdated), logged_until_ms, scrubber).await?;
                let complete = summary.manifest.check_complete();
                archiver.follow(summary.manifest, logged_until_ms)?;
                archiver.round().await?;
                complete?;
            }
            if archiver.is_current {
                return Ok(());
            }
            tokio::time::sleep(STOP_RETRY_INTERVAL).await;
        }
    }

    /// Takes the backups that are due or needed, and archives the log.
    async fn repeat(
        &self,
        series: &Manifest,
        archiver: &mut Option<Archiver<'_, C>>,
        scrubber: &mut Scrubber,
    ) -> Result<Infallible, Error> {
        let (clock, every_ms) = (Clock::start(), self.schedule.every.as_millis() as u64);
        // By the monotonic clock, so that a backup with a time in the future does not delay the next.
        let (mut due_ms, mut retry_ms) = (self.first_delay_ms(series).await?, 0);
        loop {
            let mut outdated = None;
            if let Some(archiver) = archiver {
                archiver.check_backup().await?;
                outdated = archiver.round().await?;
            }
            let now_ms = clock.now().monotonic_ms;
            let is_due = now_ms >= due_ms;
            if is_due || (outdated.is_some() && now_ms >= retry_ms) {
                let outdated = outdated.filter(|_| !is_due);
                if !self.take_backup(outdated.as_ref(), archiver, scrubber).await? {
                    retry_ms = clock.now().monotonic_ms + RETRY_INTERVAL.as_millis() as u64;
                }
                if is_due {
                    due_ms = clock.now().monotonic_ms + every_ms;
                }
            }
            let left = Duration::from_millis(due_ms.saturating_sub(clock.now().monotonic_ms));
            tokio::time::sleep(left.min(self.route.repository.log_interval)).await;
        }
    }

    /// The time until the first backup is due.
    async fn first_delay_ms(&self, series: &Manifest) -> Result<u64, Error> {
        let backups = self.route.repository.backups().await?;
        let is_whole = |backup: &&Manifest| !backup.interim && backup.failures.is_empty();
        let last = backups.iter().filter(is_whole).rfind(|backup| backup.is_in_series_with(series));
        let Some(last) = last else { return Ok(0) };
        (self.route.report)(ScheduleEvent::Resumed(last));
        let every_ms = self.schedule.every.as_millis() as u64;
        Ok((last.moment_ms() + every_ms).saturating_sub(series.wall_ms).min(every_ms))
    }

    /// Takes a backup while the log is archived; with `outdated` groups an interim one. Returns whether all
    /// machines could be read.
    async fn take_backup(
        &self,
        outdated: Option<&BTreeSet<u64>>,
        archiver: &mut Option<Archiver<'_, C>>,
        scrubber: &mut Scrubber,
    ) -> Result<bool, Error> {
        let Route { repository, report, .. } = self.route;
        let whole = if archiver.is_some() { LogUse::Archived } else { LogUse::None };
        let logged_until_ms = outdated.and(archiver.as_ref()).map_or(0, Archiver::logged_until_ms);
        let saving = async {
            if let Some(outdated) = outdated {
                return self.save(LogUse::Interim(outdated), logged_until_ms, scrubber).await;
            }
            scrubber.read_share(repository).await?;
            let summary = self.save(whole, 0, scrubber).await?;
            report(ScheduleEvent::Verified(&scrubber.remaining(repository).await?));
            Ok(summary)
        };
        let archiving = async {
            match archiver.as_mut() {
                Some(archiver) => archiver.rounds().await,
                None => pending().await,
            }
        };
        let summary = tokio::select! {
            saved = Box::pin(saving) => saved?,
            why = archiving => return Err(why),
        };
        let complete = summary.manifest.check_complete();
        report(complete.as_ref().map_or_else(ScheduleEvent::Failed, |()| ScheduleEvent::Saved(&summary)));
        if let Some(archiver) = archiver {
            // The coverage of the former backup reaches the new one, and that of the new one begins.
            archiver.round().await?;
            archiver.follow(summary.manifest, logged_until_ms)?;
            archiver.round().await?;
        }
        Ok(complete.is_ok())
    }

    async fn save(
        &self,
        log: LogUse<'_>,
        logged_until_ms: u64,
        scrubber: &Scrubber,
    ) -> Result<Summary, Error> {
        let (Route { cluster, repository, options, holder, .. }, damaged) =
            (&self.route, scrubber.damaged_chunks());
        let context = SaveContext { holder: *holder, log, damaged: Some(&damaged), logged_until_ms };
        save_for(*cluster, repository, options, context, &|_, _| ()).await
    }
}
