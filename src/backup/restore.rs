//! Restores a backup: sends its modules, states, archived log, destinations and users to a cluster.
//!
//! Promises: a restore that may not have reached the requested moment fails, or returns a warning with the
//! times that the backups cover.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::sync::{Mutex, Semaphore};

use super::coverage::SegmentIndex;
use super::known_indexes::KnownIndexes;
use super::messages::{
    Content, Cursor, LogSegment, Manifest, Piece, RestoreMachine, SavedMachine, SavedRules, StepResponse,
};
use super::repository::{Inventory, Repository};
use super::selection::{RestoreOptions, RestorePoint};
use super::{
    BackupEndpoint, ImportStep, OnProgress, PIECE_BYTES, SMALL_STATE_BYTES_MAX, describe, lock, timestamp,
};
use crate::error::Error;
use crate::machine::batch::Batch;
use crate::time::WallOffset;

/// A message names at most this many machines.
const NAMES_MAX: usize = 5;

/// The machines that are restored at the same time. Small ones then share the flushes of the node.
const MACHINES_AT_A_TIME: usize = 64;
/// The machines whose data is sent at the same time: half of a node's transfers. A large one is alone.
const SENDERS_MAX: u32 = 8;
/// A machine with more segments of archived log counts as large.
const SMALL_SEGMENTS_MAX: usize = 2;

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The id of the backup.
    pub backup: String,
    /// The id of the cluster from which it was taken.
    pub cluster: u64,
    /// The new machines.
    pub machines: Vec<RestoredMachine>,
    /// The number of restored users.
    pub users: usize,
    /// The number of restored destinations of webhooks.
    pub destinations: usize,
    /// What was not restored, and why.
    pub warnings: Vec<String>,
}

/// How far a machine was restored.
#[derive(Clone, Debug)]
pub struct RestoredMachine {
    /// Its new name.
    pub name: String,
    /// The last restored index.
    pub index: u64,
    /// The time of the last restored batch, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Whether it has an outbox, which stays paused until an operator resumes it.
    pub outbox_paused: bool,
}

/// Restores a backup. Never replaces a machine, a destination or a user that the cluster has.
pub async fn restore(
    cluster: &impl BackupEndpoint,
    repository: &Repository,
    options: &RestoreOptions,
    progress: OnProgress<'_>,
) -> Result<Restored, Error> {
    lock::reading(&repository.objects, Box::pin(restore_protected(cluster, repository, options, progress)))
        .await
}

async fn restore_protected(
    cluster: &impl BackupEndpoint,
    repository: &Repository,
    options: &RestoreOptions,
    progress: OnProgress<'_>,
) -> Result<Restored, Error> {
    let (inventory, segments) = &repository.survey().await?;
    let backup = options.select(repository, inventory)?;
    let present = describe(cluster).await?;
    let version = present.cluster_version;
    check_version(backup.cluster_version, version)?;
    let machines = options.machines_of(backup);
    let taken: HashSet<&String> = present.machines.iter().map(|machine| &machine.name).collect();
    if let Some(SavedMachine { name, .. }) = machines.iter().find(|machine| taken.contains(&machine.name)) {
        return Err(Error::AlreadyExists(format!(
            "the cluster has a machine {name:?} already: delete it first, or restore beside it with \
             --machine NAME --as NEW. Nothing was restored"
        )));
    }
    let restorer = Restorer {
        cluster,
        version,
        repository,
        options,
        progress,
        inventory,
        backup,
        segments,
        known: KnownIndexes::new(inventory, backup, limits(&options.point).1),
        modules: Mutex::new(present.modules.into_iter().map(|module| module.digest).collect()),
        senders: Semaphore::new(SENDERS_MAX as usize),
        has_failed: AtomicBool::new(false),
    };
    let errors = inventory.errors().cloned().chain(backup.check_complete().err());
    let warnings = errors.map(|why| why.to_string()).collect();
    let (machines, uncertain) = restorer.machines(machines).await?;
    let mut restored = Restored {
        backup: backup.id(),
        cluster: backup.cluster,
        machines,
        users: 0,
        destinations: 0,
        warnings,
    };
    restored.warnings.extend(restorer.shortfall(&uncertain));
    if options.machine.is_some() {
        return Ok(restored);
    }
    for module in &backup.modules {
        restorer.module(&module.digest).await?;
    }
    restorer.destinations(&mut restored).await?;
    // Last, because the rules may lock this client out.
    let if_any = |rules: Option<SavedRules>| rules.filter(|rules| *rules != SavedRules::default());
    match (if_any(backup.rules.clone()), if_any(present.rules)) {
        (Some(rules), None) => {
            restored.users = rules.users.len();
            cluster.import(ImportStep::Rules(rules)).await?;
        }
        (Some(_), Some(_)) => {
            restored.warnings.push("users and roles were not restored: the cluster has its own".into())
        }
        (None, _) => {}
    }
    Ok(restored)
}

/// Refuses data of a later version than the cluster's, which its replicas might apply in different ways.
fn check_version(of_data: u64, of_cluster: u64) -> Result<(), Error> {
    if of_data <= of_cluster {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "the backup is of cluster version {of_data}, and this cluster has {of_cluster}: it rises once every \
         node is connected and upgraded"
    )))
}

struct Restorer<'a, C> {
    cluster: &'a C,
    /// The version of that cluster.
    version: u64,
    repository: &'a Repository,
    options: &'a RestoreOptions,
    progress: OnProgress<'a>,
    inventory: &'a Inventory,
    backup: &'a Manifest,
    segments: &'a SegmentIndex,
    known: KnownIndexes,
    /// The digests of the modules that the cluster has. Locked while one is sent.
    modules: Mutex<HashSet<Bytes>>,
    senders: Semaphore,
    /// Whether a machine could not be restored. No further one begins then.
    has_failed: AtomicBool,
}

/// The last index and the latest time that a restore to this point includes.
fn limits(point: &RestorePoint) -> (u64, u64) {
    match *point {
        RestorePoint::Time(time_ms) => (u64::MAX, time_ms),
        RestorePoint::Index(index) => (index, u64::MAX),
        RestorePoint::Latest | RestorePoint::Backup(_) => (u64::MAX, u64::MAX),
    }
}

impl<C: BackupEndpoint> Restorer<'_, C> {
    /// Restores machines. Also returns the names of those that may have changed between their last archived
    /// entry and the requested time.
    async fn machines(&self, saved: Vec<SavedMachine>) -> Result<(Vec<RestoredMachine>, Vec<String>), Error> {
        let restore = |machine| async move {
            self.machine(machine).await.inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
        };
        // Runs to its end after a failure too: an abandoned transfer would keep its machine's name for
        // minutes.
        let results: Vec<_> =
            stream::iter(saved).map(restore).buffered(MACHINES_AT_A_TIME).boxed().collect().await;
        let (mut machines, mut uncertain) = (Vec::new(), Vec::new());
        for result in results {
            let Some((machine, is_certain)) = result? else { continue };
            uncertain.extend((!is_certain).then(|| machine.name.clone()));
            machines.push(machine);
        }
        Ok((machines, uncertain))
    }

    /// Restores a machine unless another has failed. Also returns whether it certainly reached the restore
    /// point.
    async fn machine(&self, machine: SavedMachine) -> Result<Option<(RestoredMachine, bool)>, Error> {
        let segments = self.segments.of(self.backup.cluster, machine.group);
        let (state, applied_state) = (machine.state.clone().unwrap_or_default(), machine.head()?);
        let later = segments.iter().filter(|name| name.last > applied_state.index.0);
        // A node holds the archived log in memory until the machine is restored.
        let is_small = state.bytes <= SMALL_STATE_BYTES_MAX as u64 && later.count() <= SMALL_SEGMENTS_MAX;
        let sender = self.senders.acquire_many(if is_small { 1 } else { SENDERS_MAX }).await;
        if self.has_failed.load(Ordering::Relaxed) {
            return Ok(None);
        }
        if let Some(module) = applied_state.module {
            self.module(&module.0).await?;
        }
        let request =
            RestoreMachine { machine: Some(machine.clone()), keep_history: self.options.keep_history };
        let mut cursor = self.cluster.import(ImportStep::Machine(request)).await?.cursor.unwrap_or_default();
        let mut restored = RestoredMachine {
            name: machine.name,
            index: applied_state.index.0,
            time_ms: applied_state.time.0,
            outbox_paused: false,
        };
        let sent = async {
            self.send_content(&mut cursor, &restored.name, &state).await?;
            self.send_log(&mut cursor, machine.group, &mut restored).await
        };
        let sent = sent.await;
        // A node does not count a transfer that is finishing.
        let _large = (!is_small).then_some(sender);
        let (end, is_certain) = self.end(cursor, sent).await?;
        Ok(Some((RestoredMachine { outbox_paused: end.outbox_paused, ..restored }, is_certain)))
    }

    /// Sends the destinations, with a warning for each that the cluster has already.
    async fn destinations(&self, restored: &mut Restored) -> Result<(), Error> {
        for record in self.backup.destinations.values() {
            match self.cluster.import(ImportStep::Destination(record.clone())).await {
                Ok(_) => restored.destinations += 1,
                Err(Error::AlreadyExists(why)) => restored.warnings.push(why),
                Err(why) => return Err(why),
            }
        }
        Ok(())
    }

    /// Sends a module unless the cluster has it. One that only the archived log names is in a later backup.
    async fn module(&self, digest: &[u8]) -> Result<(), Error> {
        let mut modules = self.modules.lock().await;
        if modules.contains(digest) {
            return Ok(());
        }
        let backups = &self.inventory.backups;
        let module =
            backups.iter().flat_map(|backup| &backup.modules).rfind(|module| module.digest == digest);
        let module = module.ok_or_else(|| {
            Error::NotFound(format!(
                "no backup has the module {}: push it first, or choose an earlier time",
                hex::encode(digest)
            ))
        })?;
        let mut cursor =
            self.cluster.import(ImportStep::Module(module.clone())).await?.cursor.unwrap_or_default();
        let sent = self
            .send_content(&mut cursor, &module.label, &module.component.clone().unwrap_or_default())
            .await;
        self.end(cursor, sent).await?;
        modules.insert(Bytes::copy_from_slice(digest));
        Ok(())
    }

    /// Sends the archived entries up to the restore point. Returns whether they certainly reach it.
    async fn send_log(
        &self,
        cursor: &mut Cursor,
        group: u64,
        at: &mut RestoredMachine,
    ) -> Result<bool, Error> {
        if matches!(self.options.point, RestorePoint::Backup(_)) {
            return Ok(true);
        }
        let (index_max, time_ms_max) = limits(&self.options.point);
        let names = self.segments.of(self.backup.cluster, group);
        let mut is_reached = at.index == index_max;
        for &name in names {
            if is_reached || !(name.first..=name.last).contains(&(at.index + 1)) {
                continue;
            }
            let mut segment = LogSegment::default();
            let known = (at.index + 1 - name.first) as usize;
            for entry in self.repository.segment(name).await?.entries.into_iter().skip(known) {
                let batch = Batch::read(entry.batch.clone())?;
                let wall_ms = WallOffset::wall_ms(&entry.batch, batch.time_ms)
                    .map_err(|_| self.repository.objects.damaged(&name.object()))?;
                is_reached |= wall_ms > time_ms_max;
                if is_reached {
                    break;
                }
                check_version(batch.version, self.version)?;
                if let Some(module) = batch.upgrade() {
                    self.module(&module.0).await?;
                }
                // An entry without a batch has no time.
                (at.index, at.time_ms) = (entry.index, if wall_ms == 0 { at.time_ms } else { wall_ms });
                is_reached = at.index == index_max;
                segment.entries.push(entry);
            }
            let framed =
                [&(segment.encoded_len() as u32).to_le_bytes()[..], &segment.encode_to_vec()].concat();
            self.send(cursor, &at.name, framed.into()).await?;
        }
        if is_reached || self.was_last_at(group, at.index, time_ms_max) {
            return Ok(true);
        }
        if index_max < u64::MAX || self.has_entries_after(group, at.index) {
            return Err(Error::NotFound(format!(
                "the archived log of {:?} ends at index {} ({}), before the requested point: choose an \
                 earlier one, or a backup with --id. {}",
                at.name,
                at.index,
                timestamp(at.time_ms),
                self.covered_around(time_ms_max)
            )));
        }
        Ok(false)
    }

    /// Whether it is known that the machine had no entry after `index` at this time.
    fn was_last_at(&self, group: u64, index: u64, time_ms: u64) -> bool {
        (time_ms == self.backup.moment_ms() && !self.backup.interim) || self.known.ends_by(group, index)
    }

    /// Whether the repository proves that the machine had entries after `index`.
    fn has_entries_after(&self, group: u64, index: u64) -> bool {
        self.known.goes_beyond(group, index)
            || self.segments.of(self.backup.cluster, group).iter().any(|name| name.last > index)
    }

    /// The warning for a restore that may differ from what the cluster had at the requested point.
    fn shortfall(&self, uncertain: &[String]) -> Option<String> {
        let time_ms = match self.options.point {
            RestorePoint::Time(time_ms) => time_ms,
            RestorePoint::Backup(_) if self.backup.interim => {
                return Some(format!(
                    "{} is an interim backup, in which machines may have the states of earlier ones: for the \
                     state at its time, restore with --to {}",
                    self.backup.id(),
                    timestamp(self.backup.moment_ms())
                ));
            }
            _ => return None,
        };
        let mut doubts = Vec::from_iter(self.catalog_doubt(time_ms));
        if !uncertain.is_empty() {
            doubts.push(format!("later changes of {} may be missing", listed(uncertain)));
        }
        let (time, doubts) = (timestamp(time_ms), Some(doubts.join("; ")).filter(|text| !text.is_empty())?);
        Some(format!("the backups do not cover {time}: {doubts}. {}", self.covered_around(time_ms)))
    }

    /// How the machines, modules and users of the backup may differ from those at a later time.
    fn catalog_doubt(&self, time_ms: u64) -> Option<String> {
        let mut covered = self.inventory.covered().filter(|(other, _)| other.is_in_series_with(self.backup));
        let is_covered = time_ms == self.backup.moment_ms()
            || covered.any(|(other, coverage)| (other.moment_ms()..=coverage.until_ms).contains(&time_ms));
        if is_covered || self.options.machine.is_some() {
            return None;
        }
        let mut later = self.inventory.backups.iter().filter(|other| other.time_ms > self.backup.time_ms);
        let Some(next) = later.find(|other| other.is_in_series_with(self.backup)) else {
            return Some("later machines and users may be missing".into());
        };
        let known: HashSet<u64> = self.backup.machines.iter().map(|machine| machine.group).collect();
        let new = next.machines.iter().filter(|machine| !known.contains(&machine.group));
        let new = Vec::from_iter(new.map(|machine| machine.name.clone()));
        match new.is_empty() {
            true if next.has_catalog_of(self.backup) => None,
            true => Some(format!("machines, modules or users changed before the backup {}", next.id())),
            false => Some(format!(
                "{} may have existed already, but can be restored only from the backup {} on",
                listed(&new),
                next.id()
            )),
        }
    }

    /// A sentence with the last period that begins before a time, and the first after it.
    fn covered_around(&self, time_ms: u64) -> String {
        let mut periods = self.inventory.periods(self.segments);
        periods.retain(|period| (period.cluster, &period.only) == (self.backup.cluster, &self.backup.only));
        let later = periods.partition_point(|period| period.from_ms <= time_ms);
        let nearest = periods.iter().take(later + 1).skip(later.saturating_sub(1));
        let nearest = Vec::from_iter(nearest.map(ToString::to_string));
        let list = format!("`statehouse backup {} --list`", self.repository.location());
        match nearest.is_empty() {
            true => format!("See {list}"),
            false => format!("The nearest covered times are {}; see {list}", nearest.join(", and ")),
        }
    }

    async fn send_content(&self, cursor: &mut Cursor, name: &str, content: &Content) -> Result<(), Error> {
        let mut chunks = self.repository.read(content);
        while let Some(chunk) = chunks.try_next().await? {
            self.send(cursor, name, chunk).await?;
        }
        Ok(())
    }

    async fn send(&self, cursor: &mut Cursor, name: &str, data: Bytes) -> Result<(), Error> {
        for part in data.chunks(PIECE_BYTES) {
            self.cluster
                .import(ImportStep::Write(Piece { cursor: Some(*cursor), data: data.slice_ref(part) }))
                .await?;
            cursor.offset += part.len() as u64;
            (self.progress)(name, part.len() as u64);
        }
        Ok(())
    }

    /// Finishes a transfer, or cancels it after an error.
    async fn end<T>(&self, cursor: Cursor, sent: Result<T, Error>) -> Result<(StepResponse, T), Error> {
        let step = if sent.is_ok() { ImportStep::Finish(cursor) } else { ImportStep::Cancel(cursor) };
        let ended = self.cluster.import(step).await;
        sent.and_then(|sent| Ok((ended?, sent)))
    }
}

/// The first names, in quotes.
fn listed(names: &[String]) -> String {
    let first = Vec::from_iter(names.iter().take(NAMES_MAX).map(|name| format!("{name:?}"))).join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
