//! Finds damaged and missing objects: in the whole repository, or in a share of it for each scheduled backup.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::coverage::SegmentIndex;
use super::repository::{Inventory, REQUESTS_MAX, Repository, SegmentName, chunks_of};
use super::{OnProgress, lock};
use crate::error::Error;
use crate::time;

/// A schedule reads every object once in this many backups.
const SHARES: usize = 24;
/// A share has at least this many objects, so a small repository is verified whole.
const SHARE_OBJECTS_MIN: usize = 256;

/// An object with data.
#[derive(Clone, PartialEq, Eq, Hash)]
enum DataObject {
    Chunk(Bytes),
    Segment(SegmentName),
}

impl DataObject {
    /// Orders the objects so that each share has some of every kind and age.
    fn position(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

fn data_objects(inventory: &Inventory, segments: &SegmentIndex) -> Vec<DataObject> {
    let chunks = chunks_of(&inventory.backups).into_iter().map(DataObject::Chunk);
    chunks.chain(segments.all().chain(inventory.tails()).map(DataObject::Segment)).collect()
}

impl Repository {
    /// Reads every manifest, every chunk that a backup needs, and the archived log. Returns the errors of the
    /// objects that are missing or damaged.
    pub async fn verify(&self, progress: OnProgress<'_>) -> Result<Vec<Error>, Error> {
        lock::reading(&self.objects, Box::pin(self.find_damage(&|_| true, progress))).await
    }

    /// Checks the manifests and the names of the segments, and reads the selected data.
    async fn find_damage(
        &self,
        is_selected: &(dyn Fn(&DataObject) -> bool + Sync),
        progress: OnProgress<'_>,
    ) -> Result<Vec<Error>, Error> {
        let (inventory, segments) = self.survey().await?;
        let mut errors = Vec::from_iter(inventory.errors().cloned());
        errors.extend(self.missing_entries(&inventory, &segments));
        let mut objects = data_objects(&inventory, &segments);
        objects.retain(is_selected);
        errors.extend(self.unreadable(objects, progress).await.into_iter().map(|(_, why)| why));
        Ok(errors)
    }

    /// Reads objects, and returns those that fail.
    async fn unreadable(
        &self,
        objects: Vec<DataObject>,
        progress: OnProgress<'_>,
    ) -> Vec<(DataObject, Error)> {
        let reads = stream::iter(objects).map(|object| async move {
            let bytes = match &object {
                DataObject::Chunk(hash) => self.chunk(hash.clone()).await.map(|chunk| chunk.len()),
                DataObject::Segment(name) => {
                    self.segment(*name).await.map(|segment| prost::Message::encoded_len(&segment))
                }
            };
            bytes.map(|bytes| progress("verifying", bytes as u64)).err().map(|why| (object, why))
        });
        reads.buffered(REQUESTS_MAX).filter_map(std::future::ready).boxed().collect().await
    }

    /// The errors for entries that were archived and are gone. Entries that the archiver never received are
    /// no damage: it continues after such a gap with a saved state.
    fn missing_entries(&self, inventory: &Inventory, segments: &SegmentIndex) -> Vec<Error> {
        let mut missing = BTreeSet::new();
        for (backup, coverage) in inventory.covered().filter(|(backup, _)| backup.keeps_log()) {
            let losses = segments.losses(backup, coverage).into_iter();
            missing.extend(losses.map(|(name, group, end)| (backup.cluster, group, name, end)));
        }
        missing.extend(holes_without_coverage(inventory, segments));
        let error = |(cluster, group, machine, end): (u64, u64, &str, u64)| {
            Error::NotFound(format!(
                "the archived log of {machine:?} lacks the entries after index {end}: a file in \
                 {}/log/{cluster:016x}-{group} is missing. Restore it from a copy, or take a new backup",
                self.location()
            ))
        };
        missing.into_iter().map(error).collect()
    }
}

/// Finds lost segments where no coverage names them, as in the archives of release 0.2.0: the segment after
/// one continues neither another nor a saved state. Returns each cluster, group and name, with the last index
/// before the hole.
fn holes_without_coverage<'a>(
    inventory: &'a Inventory,
    segments: &SegmentIndex,
) -> Vec<(u64, u64, &'a str, u64)> {
    let (mut states, mut oldest) = (HashSet::new(), BTreeMap::new());
    for backup in &inventory.backups {
        let lacks_coverage =
            backup.wall_ms == 0 || backup.archives_log && !inventory.coverage.contains_key(&backup.id());
        for machine in &backup.machines {
            let Ok(applied_state) = machine.head() else { continue };
            states.insert((backup.cluster, machine.group, applied_state.index.0));
            // A backup of one machine counts only if there is no other: it may be older than the archive.
            let start =
                (!backup.only.is_empty(), applied_state.index.0, lacks_coverage, machine.name.as_str());
            let known = oldest.entry((backup.cluster, machine.group)).or_insert(start);
            *known = start.min(*known);
        }
    }
    let mut holes = Vec::new();
    for ((cluster, group), (_, mut end, lacks_coverage, machine)) in oldest {
        for name in segments.of(cluster, group).iter().filter(|_| lacks_coverage) {
            let previous = name.first.saturating_sub(1);
            if previous > end && !states.contains(&(cluster, group, previous)) {
                holes.push((cluster, group, machine, end));
            }
            end = end.max(name.last);
        }
    }
    holes
}

/// Verifies a repository share by share, and remembers the damage until it is repaired or pruned.
pub(super) struct Scrubber {
    /// The position of the last object that was read. It begins anywhere, so restarts favour no objects.
    position: u64,
    damaged: HashSet<DataObject>,
}

impl Scrubber {
    pub fn new() -> Scrubber {
        Scrubber { position: time::seed(), damaged: HashSet::new() }
    }

    /// Reads the next share, and the objects that were damaged before.
    pub async fn read_share(&mut self, repository: &Repository) -> Result<(), Error> {
        let (inventory, segments) = repository.survey().await?;
        let (mut suspects, mut share): (Vec<_>, Vec<_>) =
            data_objects(&inventory, &segments).into_iter().partition(|object| self.damaged.contains(object));
        share.sort_by_cached_key(|object| object.position().wrapping_sub(self.position).wrapping_sub(1));
        share.truncate(share.len().div_ceil(SHARES).max(SHARE_OBJECTS_MIN));
        self.position = share.last().map_or(self.position, DataObject::position);
        suspects.append(&mut share);
        let damaged = repository.unreadable(suspects, &|_, _| ()).await;
        self.damaged = damaged.into_iter().map(|(object, _)| object).collect();
        Ok(())
    }

    /// The hashes of the chunks that were found damaged.
    pub fn damaged_chunks(&self) -> HashSet<Bytes> {
        let chunk = |object: &DataObject| match object {
            DataObject::Chunk(hash) => Some(hash.clone()),
            DataObject::Segment(_) => None,
        };
        self.damaged.iter().filter_map(chunk).collect()
    }

    /// The damage that remains after a backup, which may have rewritten or pruned some of the objects.
    pub async fn remaining(&self, repository: &Repository) -> Result<Vec<Error>, Error> {
        let is_suspect = |object: &DataObject| self.damaged.contains(object);
        let errors = repository.find_damage(&is_suspect, &|_, _| ()).await?;
        // Objects also seem to be missing while another program prunes.
        if errors.is_empty() { Ok(errors) } else { repository.find_damage(&is_suspect, &|_, _| ()).await }
    }
}
