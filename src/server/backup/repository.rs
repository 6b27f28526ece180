//! The objects that backups consist of.
//!
//! | name | content |
//! | --- | --- |
//! | `backups/ID.manifest` | a [`Manifest`] with its [`Cut`], written last |
//! | `backups/ID.coverage` | its [`Coverage`], rewritten as long as the archived log continues it |
//! | `backups/ID.key`, `backups/ID.key-copy` | see `keys` |
//! | `chunks/HH/HASH` | a part of a state or a component, which backups share |
//! | `log/CLUSTER-GROUP/FIRST-LAST` | a [`LogSegment`] of these indexes, perhaps with a hash |
//! | `tails/CLUSTER-GROUP/FIRST-LAST` | the same, for a cut |
//! | `fences/HISTORY-GENERATION-CLUSTER.KIND` | see `claims` |
//! | `locks/NAME/HOLDER`, `backups/HOLDER.reader` | see `lock` |
//!
//! Must never delete an object with another name.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use prost::Message;

use super::cut::{Cut, decode_manifest};
use super::store::Objects;
use crate::error::Error;
use crate::machine::batch::{AppliedState, HashCheck};
use crate::messages::backup::{Content, Coverage, LogSegment, Manifest};

/// The usual pause between two reads of the logs.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Requests to the store that run at the same time.
pub(super) const REQUESTS_MAX: usize = 8;
/// The folder of the segments that belong to cuts.
pub(super) const TAILS: &str = "tails";

pub(super) type Decoder<M> = fn(Bytes) -> Result<M, prost::DecodeError>;

/// The backups in a directory or in S3.
pub struct Repository {
    pub(super) objects: Objects,
    /// Pause between two reads of the logs that are archived here.
    pub(super) log_interval: Duration,
    /// Whether a new location in S3 may do without a key.
    pub(super) may_begin_plain: bool,
}

/// The manifests of a repository, with their coverage.
#[derive(Default)]
pub struct Inventory {
    /// The backups that can be read, the oldest first.
    pub backups: Vec<Manifest>,
    /// The ids of the other backups, each with its error.
    pub unreadable: Vec<(String, Error)>,
    /// By the id of the backup.
    pub(super) coverage: HashMap<String, Coverage>,
    /// By the id of the backup. Backups of one machine, and those before cluster version 9, have none.
    pub(super) cuts: HashMap<String, Cut>,
    /// The errors of the coverage that cannot be read.
    pub(super) coverage_errors: Vec<Error>,
}

impl Inventory {
    /// The segments that the cuts need.
    pub(super) fn tails(&self) -> HashSet<SegmentName> {
        self.cuts.values().flat_map(|cut| cut.tails.iter().copied()).collect()
    }

    /// The errors of all objects that cannot be read.
    pub fn errors(&self) -> impl Iterator<Item = &Error> {
        self.unreadable.iter().map(|(_, why)| why).chain(&self.coverage_errors)
    }
}

/// Identifies a stored part of a machine's log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub(super) struct SegmentName {
    #[prost(fixed64, tag = "1")]
    pub cluster: u64,
    #[prost(uint64, tag = "2")]
    pub group: u64,
    #[prost(uint64, tag = "3")]
    pub first: u64,
    #[prost(uint64, tag = "4")]
    pub last: u64,
    /// Whether it belongs to a cut, not to the archive.
    #[prost(bool, tag = "5")]
    pub is_tail: bool,
}

impl SegmentName {
    pub fn object(&self) -> String {
        let SegmentName { cluster, group, first, last, is_tail } = self;
        let folder = if *is_tail { TAILS } else { "log" };
        format!("{folder}/{cluster:016x}-{group}/{first:020}-{last:020}")
    }

    pub fn parse(object: &str) -> Option<SegmentName> {
        let parts: Vec<&str> = object.split(['/', '-']).collect();
        let [folder, cluster, group, first, last] = parts[..] else { return None };
        let cluster = u64::from_str_radix(cluster, 16).ok()?;
        let name = SegmentName {
            cluster,
            group: group.parse().ok()?,
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            is_tail: folder == TAILS,
        };
        (name.object() == object).then_some(name)
    }
}

/// A further field of an archived segment. Nodes neither send nor read it, so [`LogSegment`] lacks it.
#[derive(Clone, PartialEq, Message)]
struct HashField {
    /// The machine's hash after the last entry.
    #[prost(message, optional, tag = "1000")]
    hash: Option<HashCheck>,
}

/// Encodes a segment, with the hash of the applied state `head` if that follows its last entry.
pub(super) fn encode_segment(segment: &LogSegment, head: &[u8]) -> Bytes {
    let last = segment.entries.last().map(|entry| entry.index);
    let hash = hash_in(head).filter(|hash| Some(hash.index) == last);
    let mut encoded = segment.encode_to_vec();
    encoded.extend(HashField { hash }.encode_to_vec());
    encoded.into()
}

/// The index and the hash of an encoded applied state. Nodes up to release 0.5.0 send none with a segment.
pub(super) fn hash_in(head: &[u8]) -> Option<HashCheck> {
    let applied_state = AppliedState::decode(head).ok()?;
    Some(HashCheck { index: applied_state.index.0, hash: applied_state.hash.0.to_vec() })
}

pub(super) fn chunk_object(hash: &[u8]) -> String {
    let hash = hex::encode(hash);
    format!("chunks/{hash:.2}/{hash}")
}

pub(super) fn manifest_object(id: &str) -> String {
    format!("backups/{id}.manifest")
}

pub(super) fn coverage_object(id: &str) -> String {
    format!("backups/{id}.coverage")
}

/// The ids in the names of the objects with this extension.
pub(super) fn ids<'a>(listed: &'a [(String, i64)], extension: &'a str) -> impl Iterator<Item = &'a str> {
    let ids =
        listed.iter().filter_map(move |(name, _)| name.strip_prefix("backups/")?.strip_suffix(extension));
    // Copies that went through macOS have a hidden file beside each real one.
    ids.filter(|id| !id.starts_with('.') && !id.contains("/."))
}

impl Repository {
    /// Opens the backups at `DIR` or `s3://BUCKET/PREFIX`. S3 is configured by the variables `AWS_*`.
    pub fn open(location: &str) -> Result<Repository, Error> {
        Objects::open(location, false).map(Repository::of)
    }

    /// Like [`open`](Repository::open), but creates a missing directory.
    pub fn create(location: &str) -> Result<Repository, Error> {
        Objects::open(location, true).map(Repository::of)
    }

    fn of(objects: Objects) -> Repository {
        Repository { objects, log_interval: LOG_INTERVAL, may_begin_plain: false }
    }

    /// Has a schedule archive the log at another interval.
    #[doc(hidden)]
    pub fn with_log_interval(self, interval: Duration) -> Repository {
        Repository { log_interval: interval, ..self }
    }

    /// The absolute path of the directory, or the URL.
    #[doc(hidden)]
    pub fn location(&self) -> &str {
        &self.objects.location
    }

    /// Runs `work`, and keeps pruning from deleting anything meanwhile.
    #[doc(hidden)]
    pub async fn reading<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        super::lock::reading(&self.objects, Box::pin(async { Ok(work.await) })).await
    }

    /// All backups that can be read, the oldest first. [`verify`](Repository::verify) reports the others.
    pub async fn backups(&self) -> Result<Vec<Manifest>, Error> {
        Ok(self.inventory().await?.backups)
    }

    /// Whether there is any manifest. Reads none.
    pub(crate) async fn has_backups(&self) -> Result<bool, Error> {
        Ok(ids(&self.objects.list("backups").await?, ".manifest").next().is_some())
    }

    /// Reads all manifests and their coverage. One that cannot be read does not affect the others.
    #[doc(hidden)]
    pub async fn inventory(&self) -> Result<Inventory, Error> {
        let (listed, mut inventory) = (self.objects.list("backups").await?, Inventory::default());
        self.objects.unlock_listed(&listed).await?;
        let manifests = Vec::from_iter(ids(&listed, ".manifest").map(str::to_owned));
        let known: HashSet<&str> = ids(&listed, ".manifest").collect();
        let covered = ids(&listed, ".coverage").filter(|id| known.contains(id)).map(str::to_owned).collect();
        for (id, read) in self.messages(manifests, manifest_object, decode_manifest).await {
            match read {
                Ok((manifest, cut)) => {
                    inventory.cuts.extend(cut.map(|cut| (manifest.id(), cut)));
                    inventory.backups.push(manifest);
                }
                Err(why) => inventory.unreadable.push((id, why)),
            }
        }
        inventory.unreadable.extend(self.lost_manifests(&listed).await?);
        inventory.backups.sort_by_key(|backup| backup.time_ms);
        for (id, read) in self.messages(covered, coverage_object, Coverage::decode).await {
            match read {
                Ok(coverage) => drop(inventory.coverage.insert(id, coverage)),
                Err(why) => inventory.coverage_errors.push(why),
            }
        }
        Ok(inventory)
    }

    /// The newest backups of which only the coverage is left, each with its error. Pruning leaves such a
    /// coverage behind too, but never of the newest backup.
    pub(super) async fn lost_manifests(
        &self,
        listed: &[(String, i64)],
    ) -> Result<Vec<(String, Error)>, Error> {
        let newest = ids(listed, ".manifest").max();
        let mut lost = Vec::new();
        for id in ids(listed, ".coverage").filter(|id| Some(*id) > newest) {
            // A listing may miss an object that is written meanwhile.
            let name = manifest_object(id);
            match self.objects.get(&name).await {
                Ok(_) => {}
                Err(Error::NotFound(_)) => {
                    let location = self.location();
                    let why = format!(
                        "{location}/{name} is missing: restore it from a copy, or give that backup up with \
                         `statehouse backup {location} --delete {id}`"
                    );
                    lost.push((id.to_owned(), Error::NotFound(why)));
                }
                Err(why) => return Err(why),
            }
        }
        Ok(lost)
    }

    /// Reads an object for each id. Leaves out those that were pruned since they were listed.
    async fn messages<M>(
        &self,
        ids: Vec<String>,
        object: fn(&str) -> String,
        decode: Decoder<M>,
    ) -> Vec<(String, Result<M, Error>)> {
        let reads = stream::iter(ids).map(|id| async move {
            let read = self.message(object(&id), decode).await;
            (id, read)
        });
        let mut read: Vec<_> = reads.buffered(REQUESTS_MAX).collect().await;
        read.retain(|(_, read)| !matches!(read, Err(Error::NotFound(_))));
        read
    }

    /// The hashes of all chunks.
    pub(super) async fn chunks(&self) -> Result<HashSet<Bytes>, Error> {
        Ok(self.chunk_times().await?.into_keys().collect())
    }

    /// The time of each chunk's last write, by its hash.
    pub(super) async fn chunk_times(&self) -> Result<HashMap<Bytes, i64>, Error> {
        let parse = |(name, written_ms): (String, i64)| {
            let hash = hex::decode(name.rsplit('/').next()?).ok()?;
            (hash.len() == blake3::OUT_LEN && chunk_object(&hash) == name).then(|| (hash.into(), written_ms))
        };
        Ok(self.objects.list("chunks").await?.into_iter().filter_map(parse).collect())
    }

    /// The chunks of a content, in order.
    pub(super) fn read(&self, content: &Content) -> BoxStream<'_, Result<Bytes, Error>> {
        stream::iter(content.chunks.clone()).map(|hash| self.chunk(hash)).buffered(REQUESTS_MAX).boxed()
    }

    pub(super) async fn chunk(&self, hash: Bytes) -> Result<Bytes, Error> {
        let name = chunk_object(&hash);
        let chunk = self.objects.get(&name).await?;
        if self.hash_of(&chunk).await? == hash { Ok(chunk) } else { Err(self.objects.damaged(&name)) }
    }

    /// The hash that names a chunk in this location.
    pub(super) async fn hash_of(&self, chunk: &[u8]) -> Result<Bytes, Error> {
        let hash = self.objects.data_key().await?.map_or_else(|| blake3::hash(chunk), |key| key.hash(chunk));
        Ok(Bytes::copy_from_slice(hash.as_bytes()))
    }

    /// The names of all archived segments, those of each machine in the order of their first index.
    pub(super) async fn segments(&self) -> Result<Vec<SegmentName>, Error> {
        self.segments_in("log").await
    }

    /// The names of the archived segments of a machine, in order; with `passed`, only those after it.
    pub(super) async fn segments_after(
        &self,
        cluster: u64,
        group: u64,
        passed: Option<SegmentName>,
    ) -> Result<Vec<SegmentName>, Error> {
        let (folder, passed) = (format!("log/{cluster:016x}-{group}"), passed.map(|name| name.object()));
        let listed = self.objects.list_after(&folder, passed.as_deref()).await?;
        Ok(listed.iter().filter_map(|(name, _)| SegmentName::parse(name)).collect())
    }

    pub(super) async fn segments_in(&self, folder: &str) -> Result<Vec<SegmentName>, Error> {
        Ok(self.objects.list(folder).await?.iter().filter_map(|(name, _)| SegmentName::parse(name)).collect())
    }

    pub(super) async fn segment(&self, name: SegmentName) -> Result<LogSegment, Error> {
        Ok(self.segment_with_hash(name).await?.0)
    }

    /// A segment, and the machine's hash after it if that was stored.
    pub(super) async fn segment_with_hash(
        &self,
        name: SegmentName,
    ) -> Result<(LogSegment, Option<HashCheck>), Error> {
        let decode: Decoder<_> =
            |stored| Ok((LogSegment::decode(stored.clone())?, HashField::decode(stored)?));
        let (segment, HashField { hash }) = self.message(name.object(), decode).await?;
        let is_as_named = segment.entries.iter().map(|entry| entry.index).eq(name.first..=name.last);
        if is_as_named { Ok((segment, hash)) } else { Err(self.objects.damaged(&name.object())) }
    }

    pub(super) async fn message<M>(&self, name: String, decode: Decoder<M>) -> Result<M, Error> {
        decode(self.objects.get(&name).await?).map_err(|_| self.objects.damaged(&name))
    }

    pub(super) async fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        let deletions = stream::iter(names).map(|name| async move { self.objects.delete(&name).await });
        deletions.buffer_unordered(REQUESTS_MAX).try_collect().await
    }
}

/// The hashes of the chunks that the backups need.
pub(super) fn chunks_of(backups: &[Manifest]) -> HashSet<Bytes> {
    backups.iter().flat_map(Manifest::contents).flat_map(|content| content.chunks.clone()).collect()
}
