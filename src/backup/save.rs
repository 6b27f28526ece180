//! Takes a backup: reads machines and modules, cuts them into chunks, and stores the chunks that are new.
//!
//! A chunk that exists is read before a backup relies on it, and written again if it is damaged. Only a
//! schedule relies unread on the chunks of its last backup, because it verifies a share of them each time.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::{Bytes, BytesMut};
use fastcdc::v2020::FastCDC;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use prost::Message;

use super::lock::{self, locked};
use super::messages::{Content, Cursor, Manifest, ReadMachine, SavedMachine, SavedModule};
use super::repository::{REQUESTS_MAX, Repository, chunk_object, chunks_of, manifest_object};
use super::{BackupEndpoint, ExportStep, OnProgress, describe};
use crate::error::Error;
use crate::time::{self, Clock};

/// The usual size of a chunk. Chunks end where the content says so, so an insertion changes only one or two.
const CHUNK_BYTES: usize = 512 << 10;
const CHUNK_BYTES_MAX: usize = 4 * CHUNK_BYTES;

/// What to back up.
#[derive(Clone, Debug, Default)]
pub struct SaveOptions {
    /// Only this machine and its module.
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
}

/// Takes a backup. A machine that cannot be read does not keep the others from being saved: see
/// [`Manifest::check_complete`].
pub async fn save(
    cluster: &impl BackupEndpoint,
    repository: &Repository,
    options: &SaveOptions,
    progress: OnProgress<'_>,
) -> Result<Summary, Error> {
    let context = SaveContext { holder: time::seed(), log: LogUse::None, damaged: None };
    save_for(cluster, repository, options, context, progress).await
}

pub(super) async fn save_for(
    cluster: &impl BackupEndpoint,
    repository: &Repository,
    options: &SaveOptions,
    context: SaveContext<'_>,
    progress: OnProgress<'_>,
) -> Result<Summary, Error> {
    let SaveContext { holder, log, damaged } = context;
    let work = async {
        let mut manifest = wanted(cluster, options).await?;
        let inventory = repository.inventory().await?;
        let mut warnings = Vec::from_iter(inventory.errors().map(ToString::to_string));
        let newest_ms = inventory.backups.last().map_or(0, |backup| backup.time_ms);
        let before = inventory.backups.into_iter().rfind(|backup| backup.is_in_series_with(&manifest));
        let (before, listed) = (before.unwrap_or_default(), repository.chunks().await?);
        let mut intact = HashSet::new();
        if let Some(damaged) = damaged {
            intact = chunks_of(std::slice::from_ref(&before));
            intact.retain(|hash| listed.contains(hash) && !damaged.contains(hash));
        }
        let mut saver = Saver { cluster, repository, holder, log, progress, listed, intact, added_bytes: 0 };
        saver.machines(&mut manifest, &before).await?;
        saver.modules(&mut manifest, &before).await?;
        manifest.interim = matches!(log, LogUse::Interim(_));
        manifest.archives_log = !matches!(log, LogUse::None);
        if manifest.interim && adds_nothing(&manifest, &before) {
            return Ok(Summary { manifest: before, added_bytes: saver.added_bytes, warnings });
        }
        // Later than its states and than all other backups, even if this computer's clock is behind.
        manifest.time_ms = manifest.time_ms.max(newest_ms + 1).max(Clock::start().now().wall_ms);
        repository.objects.put(&manifest_object(&manifest.id()), manifest.encode_to_vec().into()).await?;
        if let Some(keep) = options.keep.filter(|_| !manifest.interim) {
            warnings.extend(repository.prune(&manifest, keep).await?);
        }
        Ok(Summary { manifest, added_bytes: saver.added_bytes, warnings })
    };
    locked(&repository.objects, (lock::WRITE, holder), Box::pin(work)).await
}

/// Whether a new backup has the contents of the one before it, and the clock was not set back in between.
fn adds_nothing(new: &Manifest, before: &Manifest) -> bool {
    let Manifest { time_ms, wall_ms, interim, .. } = *before;
    wall_ms <= new.wall_ms && *before == Manifest { time_ms, wall_ms, interim, ..new.clone() }
}

/// The part of the cluster that the options select, without contents.
pub(super) async fn wanted(cluster: &impl BackupEndpoint, options: &SaveOptions) -> Result<Manifest, Error> {
    let mut manifest = describe(cluster).await?;
    let Some(name) = &options.machine else { return Ok(manifest) };
    manifest.machines.retain(|machine| machine.name == *name);
    if manifest.machines.is_empty() {
        return Err(Error::NotFound(format!("there is no machine {name:?}; see `statehouse machine list`")));
    }
    Ok(Manifest { only: name.clone(), rules: None, destinations: Default::default(), ..manifest })
}

struct Saver<'a, C> {
    cluster: &'a C,
    repository: &'a Repository,
    holder: u64,
    log: LogUse<'a>,
    progress: OnProgress<'a>,
    /// The hashes of the chunks in the repository, except those that were found damaged.
    listed: HashSet<Bytes>,
    /// The hashes of the chunks on which the backup can rely.
    intact: HashSet<Bytes>,
    added_bytes: u64,
}

/// Why a machine or a module was not saved.
enum SaveError {
    Read(Error),
    Write(Error),
}

impl<C: BackupEndpoint> Saver<'_, C> {
    async fn machines(&mut self, manifest: &mut Manifest, before: &Manifest) -> Result<(), Error> {
        let former: HashMap<_, _> = before.machines.iter().map(|machine| (machine.group, machine)).collect();
        for machine in std::mem::take(&mut manifest.machines) {
            let former = match former.get(&machine.group).copied() {
                Some(former) if self.has(&former.state).await => Some(former),
                _ => None,
            };
            match self.machine(machine.clone(), former).await {
                Ok(saved) => {
                    manifest.time_ms = manifest.time_ms.max(saved.head()?.time.0);
                    manifest.machines.push(saved);
                }
                Err(SaveError::Write(why)) => return Err(why),
                // It may have been deleted meanwhile. If the whole cluster is gone, the backup ends here.
                Err(SaveError::Read(why)) => {
                    if describe(self.cluster).await?.machines.iter().any(|known| known.group == machine.group)
                    {
                        manifest.failures.insert(machine.name, why.to_string());
                        manifest.machines.extend(former.cloned());
                    }
                }
            }
        }
        Ok(())
    }

    async fn machine(
        &mut self,
        machine: SavedMachine,
        former: Option<&SavedMachine>,
    ) -> Result<SavedMachine, SaveError> {
        if let (LogUse::Interim(groups), Some(former)) = (self.log, former)
            && !groups.contains(&machine.group)
        {
            return Ok(former.clone());
        }
        let unless_head = former.map(|former| former.head.clone()).unwrap_or_default();
        let hold_log = !matches!(self.log, LogUse::None);
        let request = ReadMachine { group: machine.group, unless_head, hold_log, archiver: self.holder };
        let opened = self.cluster.export(ExportStep::Machine(request)).await.map_err(SaveError::Read)?;
        let state = match opened.cursor {
            Some(cursor) => Some(self.copy(&machine.name, cursor).await?),
            None => former.and_then(|former| former.state.clone()),
        };
        Ok(SavedMachine { head: opened.head, state, ..machine })
    }

    async fn modules(&mut self, manifest: &mut Manifest, before: &Manifest) -> Result<(), Error> {
        // Listed again, because a machine may have been upgraded before it was read.
        let present = describe(self.cluster).await?;
        (manifest.modules, manifest.wall_ms) = (present.modules, present.wall_ms);
        if !manifest.only.is_empty() && matches!(self.log, LogUse::None) {
            let used = manifest
                .machines
                .first()
                .map(SavedMachine::head)
                .transpose()?
                .and_then(|applied_state| applied_state.module);
            manifest.modules.retain(|module| used.is_some_and(|used| used.0 == *module.digest));
        }
        for SavedModule { digest, label, component } in &mut manifest.modules {
            let former = before.modules.iter().find(|former| former.digest == *digest);
            *component = former.and_then(|former| former.component.clone());
            if !self.has(component).await {
                let opened = self.cluster.export(ExportStep::Module(digest.clone())).await?;
                let copied = self.copy(label, opened.cursor.unwrap_or_default()).await;
                *component = Some(copied.map_err(|(SaveError::Read(why) | SaveError::Write(why))| why)?);
            }
        }
        Ok(())
    }

    /// Whether the repository still has all chunks of a content, undamaged.
    async fn has(&mut self, content: &Option<Content>) -> bool {
        let Some(content) = content else { return false };
        self.verify(&content.chunks).await;
        content.chunks.iter().all(|hash| self.intact.contains(hash))
    }

    /// Reads those of the chunks that exist and are not yet known to be intact.
    async fn verify(&mut self, hashes: &[Bytes]) {
        let is_unread = |hash: &&Bytes| self.listed.contains(*hash) && !self.intact.contains(*hash);
        let unread: HashSet<Bytes> = hashes.iter().filter(is_unread).cloned().collect();
        let repository = self.repository;
        let reads =
            stream::iter(unread).map(|hash| async move { (hash.clone(), repository.chunk(hash).await) });
        let mut reads = reads.buffered(REQUESTS_MAX).boxed();
        while let Some((hash, read)) = reads.next().await {
            match read {
                Ok(chunk) => {
                    (self.progress)("verifying", chunk.len() as u64);
                    self.intact.insert(hash);
                }
                Err(_) => {
                    let chunk = format!("{}/{}", repository.location(), chunk_object(&hash));
                    tracing::warn!("{chunk} is damaged or unreadable: the new backup does not rely on it");
                    self.listed.remove(&hash);
                }
            }
        }
    }

    /// Stores the data of a transfer.
    async fn copy(&mut self, name: &str, mut cursor: Cursor) -> Result<Content, SaveError> {
        let (mut pending, mut sum, mut chunks) = (BytesMut::new(), blake3::Hasher::new(), Vec::new());
        loop {
            let piece = self.cluster.export(ExportStep::Read(cursor)).await.map_err(SaveError::Read)?;
            cursor.offset += piece.data.len() as u64;
            sum.update(&piece.data);
            pending.extend_from_slice(&piece.data);
            (self.progress)(name, piece.data.len() as u64);
            let is_last = piece.data.is_empty();
            if is_last || pending.len() >= REQUESTS_MAX * CHUNK_BYTES + CHUNK_BYTES_MAX {
                chunks.extend(self.store(cut(&mut pending, is_last)).await.map_err(SaveError::Write)?);
            }
            if is_last && sum.finalize() != *piece.checksum {
                return Err(SaveError::Read(Error::Damaged("its bytes were changed on the network".into())));
            } else if is_last {
                return Ok(Content { bytes: cursor.offset, checksum: piece.checksum, chunks });
            }
        }
    }

    /// Stores the chunks that are new or damaged, and returns the hashes of all.
    async fn store(&mut self, chunks: Vec<Bytes>) -> Result<Vec<Bytes>, Error> {
        let hashes: Vec<Bytes> =
            chunks.iter().map(|chunk| Bytes::copy_from_slice(blake3::hash(chunk).as_bytes())).collect();
        self.verify(&hashes).await;
        let (objects, mut writes) = (&self.repository.objects, Vec::new());
        for (chunk, hash) in chunks.into_iter().zip(&hashes) {
            if self.intact.insert(hash.clone()) {
                let name = chunk_object(hash);
                writes.push(async move { objects.put(&name, chunk).await });
            }
        }
        self.added_bytes += try_join_all(writes).await?.iter().sum::<u64>();
        Ok(hashes)
    }
}

/// Takes the chunks from `pending` whose end does not depend on later bytes.
fn cut(pending: &mut BytesMut, is_last: bool) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    while pending.len() >= CHUNK_BYTES_MAX || (is_last && !pending.is_empty()) {
        let (_, end) =
            FastCDC::new(pending, CHUNK_BYTES / 4, CHUNK_BYTES, CHUNK_BYTES_MAX).cut(0, pending.len());
        chunks.push(pending.split_to(end).freeze());
    }
    chunks
}
