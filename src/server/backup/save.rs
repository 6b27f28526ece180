//! Takes a backup: reads the machines and modules that have changed, and writes a manifest.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;

use super::archive::CLOCK_STEP_MS;
use super::chunks::{ChunkWriter, PENDING_BYTES_MAX};
use super::cut::{Cut, encode_manifest, has_deleted};
use super::host_rows::HostRows;
use super::lock::{self, locked};
use super::renewal::Renewal;
use super::repository::{Repository, chunks_of, manifest_object};
use super::tails::{NeededEntries, TailWriter};
use super::unsaved::Unsaved;
use super::{BackupEndpoint, ExportStep, OnProgress, describe, describe_marked};
use crate::catalog::JournalChange;
use crate::error::Error;
use crate::id::{ClusterVersion, Digest};
use crate::messages::backup::{
    Content, Cursor, Describe, Manifest, ReadMachine, SavedMachine, SavedModule, SavedRules, StepResponse,
};
use crate::time::{self, Clock};

/// The machines that are asked for at the same time. Large ones are then copied one after another.
const MACHINES_AT_A_TIME: usize = 32;

/// What to back up.
#[derive(Clone, Debug, Default)]
pub struct SaveOptions {
    /// Only this machine and its modules.
    pub machine: Option<String>,
    /// Afterwards, delete all but this many backups of the cluster, or of the machine.
    pub keep: Option<usize>,
}

/// A backup that was taken.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Its table of contents.
    pub manifest: Manifest,
    /// The size of the chunks that it added.
    pub added_bytes: u64,
    /// Problems of the repository that did not prevent the backup.
    pub warnings: Vec<String>,
}

/// How a backup relates to the archived log.
#[derive(Clone, Copy)]
pub(super) enum LogUse<'a> {
    None,
    /// The log after the backup will be archived.
    Archived,
    /// Besides, only these groups and new ones are read. The archived log covers the others.
    Interim(&'a BTreeSet<u64>),
}

/// What a schedule adds to the options of a backup.
#[derive(Clone, Copy)]
pub(super) struct SaveContext<'a> {
    /// Identifies the program's lock in the repository, and its holds on the logs.
    pub holder: u64,
    pub log: LogUse<'a>,
    /// The chunks that are known to be damaged. With `None`, all are read.
    pub damaged: Option<&'a HashSet<Bytes>>,
    /// For an interim backup, the latest time of day in the logs that it relies on; otherwise 0.
    pub logged_until_ms: u64,
}

/// Takes a backup. A machine that cannot be read does not keep the others from being saved: see
/// [`Manifest::check_complete`].
pub async fn save(
    cluster: &impl BackupEndpoint,
    repository: &Repository,
    options: &SaveOptions,
    progress: OnProgress<'_>,
) -> Result<Summary, Error> {
    check_own_location(cluster, repository).await?;
    let context = SaveContext { holder: time::seed(), log: LogUse::None, damaged: None, logged_until_ms: 0 };
    save_for(cluster, repository, options, context, progress).await
}

/// Fails if the cluster is a promoted standby, and the location has backups of the cluster that it followed.
/// Writes nothing.
pub(super) async fn check_own_location(
    cluster: &impl BackupEndpoint,
    repository: &Repository,
) -> Result<(), Error> {
    let described = cluster.export(ExportStep::Describe(Describe {})).await?;
    let Ok(followed) = described.head[..].try_into().map(u64::from_be_bytes) else { return Ok(()) };
    if repository.inventory().await?.backups.iter().all(|backup| backup.cluster != followed) {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "{} belongs to the cluster {followed:016x}, which this one has followed as its standby: give the \
         backups another location",
        repository.location()
    )))
}

pub(super) async fn save_for(
    cluster: &impl BackupEndpoint,
    repository: &Repository,
    options: &SaveOptions,
    context: SaveContext<'_>,
    progress: OnProgress<'_>,
) -> Result<Summary, Error> {
    let SaveContext { holder, log, damaged, logged_until_ms } = context;
    repository.check_encryption().await?;

    let work = async {
        let (mut manifest, deletion_mark) = wanted(cluster, options).await?;
        repository.objects.store_keys(ClusterVersion(manifest.cluster_version)).await?;
        let mut inventory = repository.inventory().await?;
        let mut warnings = Vec::from_iter(inventory.errors().map(ToString::to_string));
        let newest_ms = inventory.backups.last().map_or(0, |backup| backup.time_ms);
        let before = inventory.backups.into_iter().rfind(|backup| backup.is_in_series_with(&manifest));
        let before = before.unwrap_or_default();
        manifest.interim = matches!(log, LogUse::Interim(_));

        let renewal = if manifest.interim { Renewal::NONE } else { Renewal::now(repository).await? };
        let trusted = damaged.map(|damaged| &chunks_of(std::slice::from_ref(&before)) - damaged);
        let chunks = ChunkWriter::new(repository, progress, renewal, trusted.unwrap_or_default()).await?;

        let (former_cut, mut cut) = (inventory.cuts.remove(&before.id()), None);
        let former_mark = former_cut.as_ref().map_or(0, |cut| cut.deletion_mark);
        // An interim backup keeps earlier states, which it cannot bring to a cut unless they had one.
        let stores_tails = former_cut.is_some() || !manifest.interim || !manifest.only.is_empty();
        let saver = Saver::new(cluster, &manifest, context, chunks, stores_tails, progress);
        if stores_tails {
            let writer = TailWriter::new(&saver, repository, former_cut.unwrap_or_default());
            cut = writer.save(&mut manifest, &before).await?.map(|saved| Cut { deletion_mark, ..saved });
            warnings.extend(saver.unsaved_warnings(&manifest)?);
        } else {
            saver.machines(&mut manifest, &before).await?;
        }
        saver.modules(repository, &mut manifest, &before).await?;
        if let Some(cut) = &cut {
            renewal.renew_tails(repository, cut).await?;
        }

        // A restore from its kept states would end at the first entry with a later time.
        if manifest.moment_ms() + CLOCK_STEP_MS < logged_until_ms {
            return Err(Error::Unavailable(format!(
                "the cluster's clock went back by {} ms during the backup: the next attempt saves all states",
                logged_until_ms - manifest.moment_ms()
            )));
        }
        manifest.archives_log = !matches!(log, LogUse::None);
        if manifest.interim && adds_nothing(&manifest, &before) && !has_deleted(former_mark, deletion_mark) {
            return Ok(Summary { manifest: before, added_bytes: saver.chunks.added_bytes(), warnings });
        }
        // Later than its states and than all other backups, even if this computer's clock is behind.
        manifest.time_ms = manifest.time_ms.max(newest_ms + 1).max(Clock::start().now().wall_ms);
        repository.objects.put(&manifest_object(&manifest.id()), encode_manifest(&manifest, cut)).await?;
        if let Some(keep) = options.keep.filter(|_| !manifest.interim) {
            warnings.extend(repository.prune(&manifest, keep).await?);
        }
        Ok(Summary { manifest, added_bytes: saver.chunks.added_bytes(), warnings })
    };
    locked(&repository.objects, (lock::WRITE, holder), Box::pin(work)).await
}

/// Whether a new backup has the contents of the one before it, and the clock was not set back in between.
fn adds_nothing(new: &Manifest, before: &Manifest) -> bool {
    let Manifest { time_ms, wall_ms, interim, .. } = *before;
    wall_ms <= new.wall_ms && *before == Manifest { time_ms, wall_ms, interim, ..new.clone() }
}

/// The part of the cluster that the options select, without contents, and its deletion mark.
pub(super) async fn wanted(
    cluster: &impl BackupEndpoint,
    options: &SaveOptions,
) -> Result<(Manifest, u64), Error> {
    let (mut manifest, deletion_mark) = describe_marked(cluster).await?;
    let Some(name) = &options.machine else { return Ok((manifest, deletion_mark)) };
    manifest.machines.retain(|machine| machine.name == *name);
    if manifest.machines.is_empty() {
        return Err(Error::NotFound(format!("there is no machine {name:?}; see `statehouse machine list`")));
    }

    let is_own = |record: &Bytes| match JournalChange::of_command(record) {
        Some(JournalChange::Restore(journal)) => journal.machine == *name,
        _ => false,
    };
    let journal = manifest.rules.take().and_then(|rules| rules.roles.into_iter().find(is_own));
    let rules = journal.map(|journal| SavedRules { roles: vec![journal], ..SavedRules::default() });
    Ok((Manifest { only: name.clone(), rules, destinations: Default::default(), ..manifest }, 0))
}

/// Copies states and components.
pub(super) struct Saver<'a, C> {
    pub cluster: &'a C,
    pub holder: u64,
    pub log: LogUse<'a>,
    /// The entries on which the copied states depend. Those of an unchanged state precede the backup.
    pub needed: NeededEntries,
    /// Whether the backup can have entries after its states.
    pub stores_tails: bool,
    /// The resident machines whose last good snapshot was copied, by group.
    pub unsaved: Mutex<BTreeMap<u64, Unsaved>>,
    /// The modules that the tails name.
    pub logged_modules: Mutex<BTreeSet<Digest>>,
    progress: OnProgress<'a>,
    chunks: ChunkWriter<'a>,
    /// Held for work on a large machine, which takes megabytes here and a transfer on a node.
    large: tokio::sync::Mutex<()>,
}

/// Why a machine or a module was not saved.
pub(super) enum SaveError {
    Read(Error),
    Write(Error),
}

impl<'a, C: BackupEndpoint> Saver<'a, C> {
    fn new(
        cluster: &'a C,
        manifest: &Manifest,
        context: SaveContext<'a>,
        chunks: ChunkWriter<'a>,
        stores_tails: bool,
        progress: OnProgress<'a>,
    ) -> Self {
        Saver {
            cluster,
            holder: context.holder,
            log: context.log,
            needed: NeededEntries::new(manifest.cluster),
            stores_tails,
            unsaved: Mutex::default(),
            logged_modules: Mutex::default(),
            progress,
            chunks,
            large: tokio::sync::Mutex::default(),
        }
    }

    pub async fn machines(&self, manifest: &mut Manifest, before: &Manifest) -> Result<(), Error> {
        let former: &HashMap<_, _> =
            &before.machines.iter().map(|machine| (machine.group, machine)).collect();
        let unread = &AtomicUsize::new(0);
        let save = |machine: SavedMachine| async move {
            let former = match former.get(&machine.group).copied() {
                Some(former) if self.has(&former.state).await => Some(former),
                _ => None,
            };
            let result = self.machine(&machine, former).await;
            // If the whole cluster is gone, the backup ends here. A description can be large. The loop below
            // must not ask for it: the other reads would pause, and one may hold a lock of the endpoint.
            let is_unread = matches!(result, Err(SaveError::Read(_)));
            if is_unread && (unread.fetch_add(1, Ordering::Relaxed) + 1).is_power_of_two() {
                describe(self.cluster).await?;
            }
            Ok::<_, Error>((result, machine, former))
        };
        let saves = stream::iter(std::mem::take(&mut manifest.machines)).map(save);
        let (mut saves, mut failures) = (saves.buffered(MACHINES_AT_A_TIME).boxed(), HashMap::new());
        while let Some((result, machine, former)) = saves.next().await.transpose()? {
            match result {
                Ok(saved) => {
                    manifest.time_ms = manifest.time_ms.max(saved.head()?.time.0);
                    manifest.machines.push(saved);
                }
                Err(SaveError::Write(why)) => return Err(why),
                Err(SaveError::Read(why)) => {
                    failures.insert(machine.group, (machine.name, why.to_string()));
                    manifest.machines.extend(former.cloned());
                }
            }
        }
        if !failures.is_empty() {
            // The others were deleted meanwhile.
            let present = describe(self.cluster).await?.machines;
            manifest.failures.extend(present.iter().filter_map(|machine| failures.remove(&machine.group)));
            manifest.machines.retain(|machine| !failures.contains_key(&machine.group));
        }
        Ok(())
    }

    pub async fn machine(
        &self,
        machine: &SavedMachine,
        former: Option<&SavedMachine>,
    ) -> Result<SavedMachine, SaveError> {
        if let (LogUse::Interim(groups), Some(former)) = (self.log, former)
            && !groups.contains(&machine.group)
        {
            return Ok(former.clone());
        }
        let open = |only_small| {
            self.cluster.export(ExportStep::Machine(ReadMachine {
                group: machine.group,
                unless_head: former.map(|former| former.head.clone()).unwrap_or_default(),
                hold_log: !matches!(self.log, LogUse::None),
                archiver: self.holder,
                only_small,
            }))
        };
        let mut opened = open(true).await.map_err(SaveError::Read)?;
        let mut _large = None;
        if opened.head.is_empty() {
            _large = Some(self.large.lock().await);
            opened = match open(false).await {
                Ok(opened) => {
                    self.unsaved.lock().remove(&machine.group);
                    opened
                }
                Err(Error::Guest(why)) => self.open_last_good(machine.group, why).await?,
                Err(why) => return Err(SaveError::Read(why)),
            };
        }
        let mut rows = HostRows::default();
        rows.feed(&opened.data);
        let state = match opened.cursor {
            Some(cursor) => Some(self.copy(&machine.name, cursor, Some(&mut rows)).await?),
            None if opened.checksum.is_empty() => former.and_then(|former| former.state.clone()),
            None => Some(self.store_small(&machine.name, &opened).await?),
        };
        let accounts = rows.accounts(&machine.name).map_err(|why| SaveError::Read(why.into()))?;
        self.needed.add(accounts.sources());
        // A copy, because the response may share a large network buffer.
        Ok(SavedMachine { head: Bytes::copy_from_slice(&opened.head), state, ..machine.clone() })
    }

    async fn modules(
        &self,
        repository: &Repository,
        manifest: &mut Manifest,
        before: &Manifest,
    ) -> Result<(), Error> {
        // Listed again, because a machine may have been upgraded before it was read.
        let present = describe(self.cluster).await?;
        (manifest.modules, manifest.wall_ms) = (present.modules, present.wall_ms);
        if !manifest.only.is_empty() && matches!(self.log, LogUse::None) {
            let mut used = BTreeSet::from_iter(self.logged_modules.lock().iter().map(|it| it.0.to_vec()));
            for machine in &manifest.machines {
                used.extend(machine.head()?.module.map(|module| module.0.to_vec()));
                used.append(&mut HostRows::read(repository, machine).await?.rollback_modules()?);
            }
            manifest.modules.retain(|module| used.contains(&module.digest[..]));
        }
        for SavedModule { digest, label, component } in &mut manifest.modules {
            let former = before.modules.iter().find(|former| former.digest == *digest);
            *component = former.and_then(|former| former.component.clone());
            if !self.has(component).await {
                let opened = self.cluster.export(ExportStep::Module(digest.clone())).await?;
                let copied = self.copy(label, opened.cursor.unwrap_or_default(), None).await;
                *component = Some(copied.map_err(|(SaveError::Read(why) | SaveError::Write(why))| why)?);
            }
        }
        Ok(())
    }

    /// Whether the repository still has all chunks of a content, undamaged.
    pub async fn has(&self, content: &Option<Content>) -> bool {
        let Some(Content { chunks, .. }) = content else { return false };
        let _large = if chunks.len() > 1 { Some(self.large.lock().await) } else { None };
        self.chunks.are_intact(chunks).await
    }

    /// Stores a state that came whole in a response.
    async fn store_small(&self, name: &str, response: &StepResponse) -> Result<Content, SaveError> {
        let (bytes, checksum) = (response.data.len() as u64, check(blake3::hash(&response.data), response)?);
        (self.progress)(name, bytes);
        let chunks =
            self.chunks.store(&mut response.data[..].into(), true).await.map_err(SaveError::Write)?;
        Ok(Content { bytes, checksum, chunks })
    }

    /// Stores the data of a transfer.
    async fn copy(
        &self,
        name: &str,
        mut cursor: Cursor,
        mut rows: Option<&mut HostRows>,
    ) -> Result<Content, SaveError> {
        let (mut pending, mut sum, mut chunks) = (BytesMut::new(), blake3::Hasher::new(), Vec::new());
        loop {
            let piece = self.cluster.export(ExportStep::Read(cursor)).await.map_err(SaveError::Read)?;
            cursor.offset += piece.data.len() as u64;
            sum.update(&piece.data);
            if let Some(rows) = &mut rows {
                rows.feed(&piece.data);
            }
            pending.extend_from_slice(&piece.data);
            (self.progress)(name, piece.data.len() as u64);
            let is_last = piece.data.is_empty();
            if is_last || pending.len() >= PENDING_BYTES_MAX {
                chunks.extend(self.chunks.store(&mut pending, is_last).await.map_err(SaveError::Write)?);
            }
            if is_last {
                return Ok(Content {
                    bytes: cursor.offset,
                    checksum: check(sum.finalize(), &piece)?,
                    chunks,
                });
            }
        }
    }
}

/// Compares the hash of the received data with the node's checksum, and returns it.
fn check(hash: blake3::Hash, last: &StepResponse) -> Result<Bytes, SaveError> {
    match hash == *last.checksum {
        true => Ok(Bytes::copy_from_slice(hash.as_bytes())),
        false => Err(SaveError::Read(Error::Damaged("its bytes were changed on the network".into()))),
    }
}
