//! The objects that backups consist of.
//!
//! | name | content |
//! | --- | --- |
//! | `backups/ID.manifest` | a [`Manifest`], written last |
//! | `chunks/HH/HASH` | a part of a state or a component, which backups share |
//! | `log/CLUSTER-GROUP/FIRST-LAST` | a [`LogSegment`] with the entries of these indexes |
//! | `locks/NAME/HOLDER` | see `lock` |
//!
//! Must never delete an object with another name.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use prost::Message;

use super::OnProgress;
use super::messages::{Content, LogSegment, Manifest};
use super::store::Objects;
use crate::error::Error;

/// Requests to the store that run at the same time.
pub(super) const REQUESTS_MAX: usize = 8;

/// The backups in a directory or in S3.
pub struct Repository {
    pub(super) objects: Objects,
}

/// Identifies an archived part of a machine's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentName {
    pub cluster: u64,
    pub group: u64,
    pub first: u64,
    pub last: u64,
}

impl SegmentName {
    pub fn object(&self) -> String {
        let SegmentName { cluster, group, first, last } = self;
        format!("log/{cluster:016x}-{group}/{first:020}-{last:020}")
    }

    fn parse(object: &str) -> Option<SegmentName> {
        let parts: Vec<&str> = object.split(['/', '-']).collect();
        let ["log", cluster, group, first, last] = parts[..] else { return None };
        let cluster = u64::from_str_radix(cluster, 16).ok()?;
        let name = SegmentName {
            cluster,
            group: group.parse().ok()?,
            first: first.parse().ok()?,
            last: last.parse().ok()?,
        };
        (name.object() == object).then_some(name)
    }
}

pub(super) fn chunk_object(hash: &[u8]) -> String {
    let hash = hex::encode(hash);
    format!("chunks/{hash:.2}/{hash}")
}

pub(super) fn manifest_object(manifest: &Manifest) -> String {
    format!("backups/{}.manifest", manifest.id())
}

impl Repository {
    /// Opens the backups at `DIR` or `s3://BUCKET/PREFIX`. S3 is configured by the variables `AWS_*`.
    pub fn open(location: &str) -> Result<Repository, Error> {
        Ok(Repository { objects: Objects::open(location, false)? })
    }

    /// Like [`open`](Repository::open), but creates a missing directory.
    pub fn create(location: &str) -> Result<Repository, Error> {
        Ok(Repository { objects: Objects::open(location, true)? })
    }

    /// All backups, the oldest first.
    pub async fn backups(&self) -> Result<Vec<Manifest>, Error> {
        let mut names = self.objects.list("backups").await?;
        // Copies that went through macOS have a hidden file beside each real one.
        names.retain(|(name, _)| name.ends_with(".manifest") && !name.contains("/."));
        stream::iter(names).map(|(name, _)| self.message(name)).buffered(REQUESTS_MAX).try_collect().await
    }

    /// Reads every chunk that a backup needs, and the archived log. Returns the errors of the objects that
    /// are missing or damaged.
    pub async fn verify(&self, progress: OnProgress<'_>) -> Result<Vec<Error>, Error> {
        let chunks = stream::iter(chunks_of(&self.backups().await?)).map(|hash| self.chunk(hash));
        let segments = stream::iter(self.segments().await?)
            .map(|name| async move { self.objects.get(&name.object()).await });
        let read = chunks.buffered(REQUESTS_MAX).chain(segments.buffered(REQUESTS_MAX));
        let errors =
            read.filter_map(|read| async { read.map(|data| progress("verifying", data.len() as u64)).err() });
        Ok(errors.collect().await)
    }

    /// The hashes of all chunks.
    pub(super) async fn chunks(&self) -> Result<HashSet<Bytes>, Error> {
        let hash_of = |(name, _): (String, i64)| {
            let hash = hex::decode(name.rsplit('/').next()?).ok()?;
            (hash.len() == blake3::OUT_LEN && chunk_object(&hash) == name).then(|| hash.into())
        };
        Ok(self.objects.list("chunks").await?.into_iter().filter_map(hash_of).collect())
    }

    /// The chunks of a content, in order.
    pub(super) fn read(&self, content: &Content) -> BoxStream<'_, Result<Bytes, Error>> {
        stream::iter(content.chunks.clone()).map(|hash| self.chunk(hash)).buffered(REQUESTS_MAX).boxed()
    }

    async fn chunk(&self, hash: Bytes) -> Result<Bytes, Error> {
        let name = chunk_object(&hash);
        let chunk = self.objects.get(&name).await?;
        if blake3::hash(&chunk) == *hash { Ok(chunk) } else { Err(self.objects.damaged(&name)) }
    }

    /// The names of all archived segments, those of each machine in the order of their first index.
    pub(super) async fn segments(&self) -> Result<Vec<SegmentName>, Error> {
        Ok(self.objects.list("log").await?.iter().filter_map(|(name, _)| SegmentName::parse(name)).collect())
    }

    pub(super) async fn segment(&self, name: SegmentName) -> Result<LogSegment, Error> {
        self.message(name.object()).await
    }

    async fn message<M: Message + Default>(&self, name: String) -> Result<M, Error> {
        M::decode(self.objects.get(&name).await?).map_err(|_| self.objects.damaged(&name))
    }

    /// Deletes the backups in the series of `newest` that are older than its last `keep`, and then the chunks
    /// and segments that no backup needs. The caller has the lock.
    pub(super) async fn prune(&self, newest: &Manifest, keep: usize) -> Result<(), Error> {
        let backups = self.backups().await?;
        let series =
            backups.iter().rev().filter(|backup| backup.is_in_series_with(newest) && !backup.interim);
        let since_ms = series.take(keep).last().map_or(0, |oldest| oldest.time_ms);
        let (old, kept): (Vec<_>, Vec<_>) = backups
            .into_iter()
            .partition(|backup| backup.is_in_series_with(newest) && backup.time_ms < since_ms);
        self.delete(old.iter().map(manifest_object).collect()).await?;

        let mut oldest_index = HashMap::new();
        for backup in &kept {
            for machine in &backup.machines {
                let oldest = oldest_index.entry((backup.cluster, machine.group)).or_insert(u64::MAX);
                *oldest = machine.head()?.index.0.min(*oldest);
            }
        }
        let mut segments = self.segments().await?;
        segments.retain(|name| {
            oldest_index.get(&(name.cluster, name.group)).is_none_or(|index| name.last <= *index)
        });
        self.delete(segments.iter().map(SegmentName::object).collect()).await?;
        let unused =
            self.chunks().await?.difference(&chunks_of(&kept)).map(|hash| chunk_object(hash)).collect();
        self.delete(unused).await
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        let deletions = stream::iter(names).map(|name| async move { self.objects.delete(&name).await });
        deletions.buffer_unordered(REQUESTS_MAX).try_collect().await
    }
}

fn chunks_of(backups: &[Manifest]) -> HashSet<Bytes> {
    backups.iter().flat_map(Manifest::contents).flat_map(|content| content.chunks.clone()).collect()
}
