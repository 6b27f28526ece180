//! Restores a backup: chooses it, and sends its modules, states, archived log and users to a cluster.

use std::collections::HashSet;

use bytes::Bytes;
use futures_util::TryStreamExt;
use prost::Message;

use super::messages::{
    Content, Cursor, LogSegment, Manifest, Piece, RestoreMachine, SavedMachine, SavedRules,
};
use super::repository::{Repository, SegmentName};
use super::{BackupEndpoint, ImportStep, OnProgress, PIECE_BYTES, describe, timestamp};
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::machine::batch::Batch;

/// The moment to go back to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest backup, and all of the log that was archived after it.
    #[default]
    Latest,
    /// The backup with this id, without the log.
    Backup(String),
    /// This time of the log's clock, in milliseconds since the Unix epoch.
    Time(u64),
    /// This index of the machine's log.
    Index(u64),
}

/// What to restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// The moment to go back to.
    pub point: RestorePoint,
    /// Only the machine with the first name, under the second.
    pub machine: Option<(String, String)>,
    /// Lets sessions and watches continue. Only right if no client has seen a later state.
    pub keep_history: bool,
}

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The id of the backup.
    pub backup: String,
    /// The new machines.
    pub machines: Vec<RestoredMachine>,
    /// The number of restored users.
    pub users: usize,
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
}

/// Restores a backup. Never replaces a machine or a user that the cluster has.
pub async fn restore(
    cluster: &impl BackupEndpoint,
    repository: &Repository,
    options: &RestoreOptions,
    progress: OnProgress<'_>,
) -> Result<Restored, Error> {
    let backups = repository.backups().await?;
    let backup = options.choose(repository, &backups)?;
    let present = describe(cluster).await?;
    let machines = options.machines_of(backup);
    let taken: HashSet<&String> = present.machines.iter().map(|machine| &machine.name).collect();
    if let Some(SavedMachine { name, .. }) = machines.iter().find(|machine| taken.contains(&machine.name)) {
        return Err(Error::AlreadyExists(format!(
            "the cluster has a machine {name:?} already: delete it first, or restore beside it with \
             --machine NAME --as NEW. Nothing was restored"
        )));
    }
    let mut segments = repository.segments().await?;
    segments.retain(|segment| segment.cluster == backup.cluster);
    let modules = present.modules.into_iter().map(|module| module.digest).collect();
    let mut restorer =
        Restorer { cluster, repository, options, progress, backups: &backups, backup, segments, modules };
    let warnings = Vec::from_iter(backup.check_complete().err().map(|why| why.to_string()));
    let mut restored = Restored { backup: backup.id(), machines: Vec::new(), users: 0, warnings };
    for machine in machines {
        restored.machines.push(restorer.machine(machine).await?);
    }
    if options.machine.is_some() {
        return Ok(restored);
    }
    for module in &backup.modules {
        restorer.module(&module.digest).await?;
    }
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

impl RestoreOptions {
    /// The backup to start from: the newest that fits. One of the whole cluster is preferred unless a machine
    /// is asked for.
    pub fn choose<'b>(
        &self,
        repository: &Repository,
        backups: &'b [Manifest],
    ) -> Result<&'b Manifest, Error> {
        let fits = |backup: &&Manifest| {
            let machines = self.machines_of(backup);
            let is_early_enough = match &self.point {
                RestorePoint::Latest => true,
                RestorePoint::Backup(id) => backup.id() == *id,
                RestorePoint::Time(time_ms) => backup.time_ms <= *time_ms,
                RestorePoint::Index(index) => {
                    machines.iter().all(|machine| machine.head().is_ok_and(|head| head.index.0 <= *index))
                }
            };
            is_early_enough && (self.machine.is_none() || !machines.is_empty())
        };
        let rank = |backup: &&Manifest| (self.machine.is_some() || backup.only.is_empty(), backup.time_ms);
        let backup = backups.iter().filter(fits).max_by_key(rank).ok_or_else(|| {
            let location = &repository.objects.location;
            let of = self
                .machine
                .as_ref()
                .map(|(name, _)| format!(" of the machine {name:?}"))
                .unwrap_or_default();
            let when = match &self.point {
                RestorePoint::Latest => String::new(),
                RestorePoint::Backup(id) => format!(" with the id {id:?}"),
                RestorePoint::Time(time_ms) => format!(" from before {}", timestamp(*time_ms)),
                RestorePoint::Index(index) => format!(" from before index {index}"),
            };
            Error::NotFound(format!(
                "there is no backup{of}{when} in {location}: see `statehouse backup {location} --list`"
            ))
        })?;
        if backup.cluster_version > ClusterVersion::NEWEST.0 {
            return Err(Error::FailedPrecondition(format!(
                "the backup {} is of cluster version {}, and this release supports versions up to {}: use a \
                 later release",
                backup.id(),
                backup.cluster_version,
                ClusterVersion::NEWEST
            )));
        }
        Ok(backup)
    }

    /// The machines to restore, under their new names.
    fn machines_of(&self, backup: &Manifest) -> Vec<SavedMachine> {
        let Some((name, new_name)) = &self.machine else { return backup.machines.clone() };
        let found = backup.machines.iter().filter(|machine| machine.name == *name);
        found.map(|machine| SavedMachine { name: new_name.clone(), ..machine.clone() }).collect()
    }
}

struct Restorer<'a, C> {
    cluster: &'a C,
    repository: &'a Repository,
    options: &'a RestoreOptions,
    progress: OnProgress<'a>,
    backups: &'a [Manifest],
    backup: &'a Manifest,
    /// The archived log of the backup's cluster.
    segments: Vec<SegmentName>,
    /// The digests of the modules that the cluster has.
    modules: HashSet<Bytes>,
}

impl<C: BackupEndpoint> Restorer<'_, C> {
    async fn machine(&mut self, machine: SavedMachine) -> Result<RestoredMachine, Error> {
        let head = machine.head()?;
        if let Some(module) = head.module {
            self.module(&module.0).await?;
        }
        let request =
            RestoreMachine { machine: Some(machine.clone()), keep_history: self.options.keep_history };
        let mut cursor = self.cluster.import(ImportStep::Machine(request)).await?.cursor.unwrap_or_default();
        let mut restored = RestoredMachine { name: machine.name, index: head.index.0, time_ms: head.time.0 };
        let sent = async {
            self.send_content(&mut cursor, &restored.name, &machine.state.unwrap_or_default()).await?;
            self.send_log(&mut cursor, machine.group, &mut restored).await
        };
        let sent = sent.await;
        self.end(cursor, sent).await.map(|()| restored)
    }

    /// Sends a module unless the cluster has it. One that only the archived log names is in a later backup.
    async fn module(&mut self, digest: &[u8]) -> Result<(), Error> {
        if !self.modules.insert(Bytes::copy_from_slice(digest)) {
            return Ok(());
        }
        let module =
            self.backups.iter().flat_map(|backup| &backup.modules).rfind(|module| module.digest == digest);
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
        self.end(cursor, sent).await
    }

    /// Sends the archived entries up to the restore point.
    async fn send_log(
        &mut self,
        cursor: &mut Cursor,
        group: u64,
        at: &mut RestoredMachine,
    ) -> Result<(), Error> {
        let (index_max, time_ms_max) = match self.options.point {
            RestorePoint::Latest => (u64::MAX, u64::MAX),
            RestorePoint::Backup(_) => return Ok(()),
            RestorePoint::Time(time_ms) => (u64::MAX, time_ms),
            RestorePoint::Index(index) => (index, u64::MAX),
        };
        let names = Vec::from_iter(self.segments.iter().copied().filter(|name| name.group == group));
        let mut is_reached = at.index == index_max;
        for &name in &names {
            if is_reached || !(name.first..=name.last).contains(&(at.index + 1)) {
                continue;
            }
            let mut segment = LogSegment::default();
            let known = (at.index + 1 - name.first) as usize;
            for entry in self.repository.segment(name).await?.entries.into_iter().skip(known) {
                let batch = Batch::read(entry.batch.clone())?;
                is_reached |= batch.time_ms > time_ms_max;
                if is_reached {
                    break;
                }
                if let Some(module) = batch.upgrade() {
                    self.module(&module.0).await?;
                }
                (at.index, at.time_ms) = (entry.index, at.time_ms.max(batch.time_ms));
                is_reached = at.index == index_max;
                segment.entries.push(entry);
            }
            let framed =
                [&(segment.encoded_len() as u32).to_le_bytes()[..], &segment.encode_to_vec()].concat();
            self.send(cursor, &at.name, framed.into()).await?;
        }
        let has_gap = names.iter().any(|name| name.last > at.index) || self.has_state_after(group, at.index);
        if !is_reached && (has_gap || index_max < u64::MAX) {
            return Err(Error::NotFound(format!(
                "the archived log of {:?} ends at index {} ({}), before the requested point: choose an \
                 earlier one, or a backup with --id",
                at.name,
                at.index,
                timestamp(at.time_ms)
            )));
        }
        Ok(())
    }

    /// Whether a backup proves that the machine had entries after `index`.
    fn has_state_after(&self, group: u64, index: u64) -> bool {
        let series = self.backups.iter().filter(|other| other.is_in_series_with(self.backup));
        let mut states = series.flat_map(|backup| &backup.machines).filter(|machine| machine.group == group);
        states.any(|machine| machine.head().is_ok_and(|head| head.index.0 > index))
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
    async fn end(&self, cursor: Cursor, sent: Result<(), Error>) -> Result<(), Error> {
        let step = if sent.is_ok() { ImportStep::Finish(cursor) } else { ImportStep::Cancel(cursor) };
        sent.and(self.cluster.import(step).await.map(drop))
    }
}
