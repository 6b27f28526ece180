//! Reads the archive of another cluster piece by piece, for a standby.
//!
//! Promises: from a consistent cut, [`ArchiveReader::advance`] leads to another one. A call lists only the
//! logs that have grown. Must never write to the location, not even a reader's mark.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use prost::Message;

use super::claims::Claims;
use super::cut::{Cut, Dependency, decode_manifest, lower_to_cut};
use super::plan::{MachinePlan, RestorePlan, read_entry};
use super::repository::{
    REQUESTS_MAX, Repository, SegmentName, chunks_of, coverage_object, ids, manifest_object,
};
use super::{BackupEndpoint, RestoreOptions};
use crate::error::Error;
use crate::id::{ClusterVersion, Digest};
use crate::machine::batch::HashCheck;
use crate::machine::outbox::LogPoint;
use crate::messages::backup::{ArchivedEntry, Coverage, Manifest};

/// One call reads about this much of all logs together, but a whole segment of each.
const STEP_BYTES: usize = 32 << 20;

/// An index for each group of the other cluster.
pub(crate) type Indexes = BTreeMap<u64, u64>;

/// A backup that the archived log continues.
pub(crate) struct ArchivedBackup {
    pub manifest: Manifest,
    /// The indexes of its cut. Empty if it is incomplete, so that they may be inconsistent.
    pub indexes: Indexes,
    tails: Vec<SegmentName>,
}

impl ArchivedBackup {
    fn new(manifest: Manifest, cut: Cut) -> Result<ArchivedBackup, Error> {
        let mut indexes = Indexes::new();
        for machine in manifest.machines.iter().filter(|_| manifest.failures.is_empty()) {
            let saved = machine.head()?.index.0;
            indexes.insert(machine.group, cut.indexes.get(&machine.group).map_or(saved, |it| saved.max(*it)));
        }
        Ok(ArchivedBackup { manifest, indexes, tails: cut.tails })
    }

    /// Whether a standby at a cut would need fewer entries of some log if it began with this backup.
    pub fn skips_entries_after(&self, cut: &Indexes) -> Result<bool, Error> {
        let mut saved = Indexes::new();
        for machine in &self.manifest.machines {
            saved.insert(machine.group, machine.head()?.index.0);
        }
        Ok(cut.iter().any(|(group, index)| saved.get(group).is_none_or(|saved| saved > index)))
    }
}

/// Consecutive entries of a log.
#[derive(Default)]
pub(crate) struct Stretch {
    /// The group in the other cluster.
    pub group: u64,
    pub entries: Vec<ArchivedEntry>,
    /// The highest version of the batches that were read.
    pub version: ClusterVersion,
    /// The hashes that were archived with them.
    hashes: Vec<HashCheck>,
}

impl Stretch {
    fn end_at(&mut self, index: u64) {
        self.entries.retain(|entry| entry.index <= index);
    }

    /// The last hash that is known of the entries.
    pub fn hash(&self) -> Option<HashCheck> {
        let (first, last) = (self.entries.first()?.index, self.entries.last()?.index);
        self.hashes.iter().rfind(|check| (first..=last).contains(&check.index)).cloned()
    }

    /// The modules to which the entries upgrade the machine.
    pub fn upgrades(&self) -> Result<Vec<Digest>, Error> {
        self.entries
            .iter()
            .filter_map(|it| read_entry(it).map(|(batch, _)| batch.upgrade()).transpose())
            .collect()
    }
}

/// What a standby has, and what the archive is known to have beyond that.
pub(crate) struct Advance<'a> {
    pub cut: &'a Indexes,
    pub modules: &'a HashSet<Digest>,
    /// That of the standby's backup.
    pub coverage: &'a Coverage,
    /// The backup after it.
    pub next: Option<&'a ArchivedBackup>,
    /// Whether all logs are read beyond the coverage. That ends early if the archiver was killed in the
    /// middle of a round, and stands still while any machine cannot be read.
    pub reads_all: bool,
}

/// Reads the backups and the archived log of one cluster.
pub(crate) struct ArchiveReader {
    pub repository: Arc<Repository>,
    pub cluster: u64,
    /// The backups after the standby's that were read, by id. `None` for those of no use to it.
    backups: Mutex<BTreeMap<String, Option<Arc<ArchivedBackup>>>>,
    /// The cluster of each of those that is a backup of another whole cluster.
    foreign: Mutex<BTreeMap<String, u64>>,
    /// By group: the segments that were listed and may still be needed, in order.
    segments: Mutex<HashMap<u64, Vec<SegmentName>>>,
}

impl ArchiveReader {
    /// Checks that a location has an archive of `cluster` or its successor, or without one that of a single
    /// history. Returns the cluster to follow first.
    pub async fn find_cluster(repository: &Repository, cluster: Option<u64>) -> Result<u64, Error> {
        let (inventory, location) = (repository.inventory().await?, repository.location());
        let archived = inventory.backups.iter().filter(|it| is_archived(it, inventory.cuts.get(&it.id())));
        let claims = repository.claims().await?;
        let mut found = Vec::from_iter(archived.map(|backup| backup.cluster));
        found.retain(|cluster| !claims.is_copy(*cluster));
        let newest = found.last().copied().unwrap_or_default();
        found.sort_unstable();
        found.dedup();

        let archiver_of = |cluster| claims.archiver(claims.history_of(cluster)).cluster;
        let is_related = |one: u64, other: u64| claims.history_of(one) == claims.history_of(other);
        let names = Vec::from_iter(found.iter().map(|cluster| format!("{cluster:016x}"))).join(" and ");
        match (cluster, &found[..]) {
            (_, []) => Err(Error::NotFound(format!(
                "{location} has no backup of a whole cluster with an archived log: start that cluster's \
                 nodes with --backup and --archive-log"
            ))),
            (Some(cluster), _) if found.iter().any(|it| is_related(*it, cluster)) => Ok(cluster),
            (None, _) if found.iter().all(|it| is_related(*it, newest)) => {
                Ok(if found.contains(&archiver_of(newest)) { archiver_of(newest) } else { newest })
            }
            (Some(cluster), _) => Err(Error::FailedPrecondition(format!(
                "this standby follows the cluster {cluster:016x}, and {location} has the archive of {names}: \
                 give the former location, or an empty data directory"
            ))),
            (None, _) => Err(Error::FailedPrecondition(format!(
                "{location} has the archives of the clusters {names}: give the one to follow a location of \
                 its own, or see `statehouse backup {location} --delete-cluster`"
            ))),
        }
    }

    pub fn new(repository: Arc<Repository>, cluster: u64) -> ArchiveReader {
        ArchiveReader {
            repository,
            cluster,
            backups: Mutex::default(),
            foreign: Mutex::default(),
            segments: Mutex::default(),
        }
    }

    /// The time at which the cluster's archive ends. Fails if the location has none: an emptied one has no
    /// later entries either, but proves nothing by that.
    pub async fn end_ms(&self) -> Result<u64, Error> {
        let listed = self.repository.objects.list("backups").await?;
        self.repository.objects.unlock_listed(&listed).await?;
        for id in Vec::from_iter(ids(&listed, ".manifest")).into_iter().rev() {
            if let Some(backup) = self.backup(id.to_owned()).await? {
                return Ok(self.coverage(id).await?.until_ms.max(backup.manifest.moment_ms()));
            }
        }
        let (location, cluster) = (self.repository.location(), self.cluster);
        Err(Error::NotFound(format!("{location} has no archive of the cluster {cluster:016x}")))
    }

    /// Fails if a cluster of another history has taken a backup after the last one that was read of this
    /// cluster. It may have replaced this one: restores and recoveries before cluster version 12 make no
    /// claim.
    pub fn check_unreplaced(&self, claims: &Claims) -> Result<(), Error> {
        let cluster = self.cluster;
        let is_unknown =
            |other: &u64| claims.history_of(*other) != claims.history_of(cluster) && !claims.is_copy(*other);
        let Some(other) = self.foreign.lock().values().copied().rfind(is_unknown) else { return Ok(()) };

        let location = self.repository.location();
        Err(Error::FailedPrecondition(format!(
            "the archive of the cluster {cluster:016x} has ended, and {location} has later backups of the \
             cluster {other:016x}, which does not claim to continue it. To follow that one, run `statehouse \
             backup {location} --delete-cluster {cluster:016x}`, and start the standby again with an empty \
             data directory"
        )))
    }

    /// Reads all that a standby needs to begin with a backup.
    pub async fn check_readable(&self, backup: &ArchivedBackup) -> Result<(), Error> {
        let hashes = chunks_of(std::slice::from_ref(&backup.manifest));
        let chunks = stream::iter(hashes).map(|hash| self.repository.chunk(hash)).buffered(REQUESTS_MAX);
        chunks.map_ok(drop).boxed().try_collect::<()>().await?;

        for machine in &backup.manifest.machines {
            let mut index = machine.head()?.index.0;
            while backup.indexes.get(&machine.group).is_some_and(|end| index < *end) {
                let stretch = self.toward(backup, machine.group, index).await?;
                index = stretch.entries.last().ok_or_else(|| self.gap(machine.group, index))?.index;
            }
        }
        Ok(())
    }

    /// The backup that a standby needs after the one with this id. Without an id, the newest complete one.
    ///
    /// An incomplete backup counts only if it has exactly the machines of the `cut`.
    pub async fn next_backup(
        &self,
        after: &str,
        cut: &Indexes,
    ) -> Result<Option<Arc<ArchivedBackup>>, Error> {
        let listed = self.repository.objects.list("backups").await?;
        self.repository.objects.unlock_listed(&listed).await?;
        let mut later = Vec::from_iter(ids(&listed, ".manifest").filter(|id| *id > after).map(str::to_owned));
        self.backups.lock().retain(|id, _| later.contains(id));
        self.foreign.lock().retain(|id, _| later.contains(id));
        if after.is_empty() {
            later.reverse();
        }
        let mut incomplete = Ok(());
        for id in later {
            let Some(backup) = self.backup(id).await? else { continue };
            let machines = &backup.manifest.machines;
            let is_same =
                machines.len() == cut.len() && machines.iter().all(|it| cut.contains_key(&it.group));
            incomplete = backup.manifest.check_complete();
            if incomplete.is_ok() || (is_same && !after.is_empty()) {
                return Ok(Some(backup));
            }
        }
        if let Some((_, why)) = self.repository.lost_manifests(&listed).await?.pop() {
            return Err(why);
        }
        incomplete.map(|()| None)
    }

    async fn backup(&self, id: String) -> Result<Option<Arc<ArchivedBackup>>, Error> {
        if let Some(known) = self.backups.lock().get(&id) {
            return Ok(known.clone());
        }
        let (manifest, cut) = self.repository.message(manifest_object(&id), decode_manifest).await?;
        let mut backup = None;
        if manifest.cluster != self.cluster && manifest.only.is_empty() {
            self.foreign.lock().insert(id.clone(), manifest.cluster);
        } else if manifest.cluster == self.cluster && is_archived(&manifest, cut.as_ref()) {
            backup = Some(Arc::new(ArchivedBackup::new(manifest, cut.unwrap_or_default())?));
        }
        self.backups.lock().insert(id, backup.clone());
        Ok(backup)
    }

    /// The coverage of a backup. It has none at first, and none once it is pruned.
    pub async fn coverage(&self, id: &str) -> Result<Coverage, Error> {
        match self.repository.message(coverage_object(id), Coverage::decode).await {
            Err(Error::NotFound(_)) => Ok(Coverage::default()),
            read => read,
        }
    }

    /// The entries from a cut to a later one. Empty if there is none.
    pub async fn advance(&self, from: &Advance<'_>) -> Result<Vec<Stretch>, Error> {
        let covered = |group: &u64| from.coverage.last_indexes.get(group).copied().unwrap_or(0);
        let goal = |group: &u64| match from.next.and_then(|next| next.indexes.get(group)) {
            _ if from.reads_all => u64::MAX,
            Some(index) => covered(group).max(*index),
            None => covered(group),
        };
        let due = from.cut.iter().filter(|(group, index)| goal(group) > **index);
        let due = Vec::from_iter(due.map(|(group, index)| (*group, *index, goal(group), covered(group))));
        let bytes_max = STEP_BYTES / due.len().max(1);
        let read = |(group, after, goal, covered): (u64, u64, u64, u64)| async move {
            let stretch = self.read(group, (after, goal), bytes_max, from.next).await?;
            if stretch.entries.is_empty() && after < covered {
                Err(self.gap(group, after))
            } else {
                Ok(stretch)
            }
        };
        let mut stretches: Vec<Stretch> =
            stream::iter(due).map(read).buffered(REQUESTS_MAX).boxed().try_collect().await?;
        let mut ends = HashMap::from_iter(from.cut.clone());
        let mut logs = Vec::new();
        for stretch in &mut stretches {
            logs.push((stretch.group, self.dependencies(stretch, from)?));
            ends.extend(stretch.entries.last().map(|last| (stretch.group, last.index)));
        }
        lower_to_cut(&mut ends, &Vec::from_iter(logs.iter().map(|(group, it)| (*group, &it[..]))));
        stretches.iter_mut().for_each(|stretch| stretch.end_at(ends[&stretch.group]));
        stretches.retain(|stretch| !stretch.entries.is_empty());
        Ok(stretches)
    }

    /// The dependencies of a stretch. Ends it before an entry that needs a machine or a module of a later
    /// backup.
    fn dependencies(&self, stretch: &mut Stretch, from: &Advance) -> Result<Vec<Dependency>, Error> {
        let covered = from.coverage.last_indexes.get(&stretch.group).copied().unwrap_or(0);
        let mut dependencies = Vec::new();
        for (position, entry) in stretch.entries.iter().enumerate() {
            let (index, (batch, wall_ms)) = (entry.index, read_entry(entry)?);
            let sources = batch.operations.iter().filter_map(LogPoint::source_of);
            let sources = Vec::from_iter(sources.filter(|source| source.cluster == self.cluster));
            // No machine was created while the coverage grew, so an unknown one was deleted before.
            let is_covered = index <= covered && wall_ms <= from.coverage.until_ms;
            let needs_machine = !is_covered && sources.iter().any(|it| !from.cut.contains_key(&it.group));
            if needs_machine || batch.upgrade().is_some_and(|module| !from.modules.contains(&module)) {
                stretch.entries.truncate(position);
                break;
            }
            let dependency =
                |it: &LogPoint| Dependency { index, wall_ms, source_group: it.group, source_index: it.index };
            dependencies.extend(sources.iter().map(dependency));
        }
        Ok(dependencies)
    }

    /// The first of the entries from `after` up to the cut of a backup. Empty if the archiver has yet to
    /// write them.
    pub async fn toward(&self, backup: &ArchivedBackup, group: u64, after: u64) -> Result<Stretch, Error> {
        let goal = backup.indexes.get(&group).copied().unwrap_or(after);
        // The archiver completes the logs up to a backup before it begins that backup's coverage.
        let is_due = self.coverage(&backup.manifest.id()).await?.until_ms > 0;
        let mut stretch = self.read(group, (after, goal), STEP_BYTES, Some(backup)).await?;
        stretch.end_at(goal);
        if stretch.entries.is_empty() && is_due { Err(self.gap(group, after)) } else { Ok(stretch) }
    }

    /// Reads the segments after an index, until one reaches the goal or they have `bytes_max`.
    async fn read(
        &self,
        group: u64,
        (after, goal): (u64, u64),
        bytes_max: usize,
        backup: Option<&ArchivedBackup>,
    ) -> Result<Stretch, Error> {
        let mut names = self.list(group, after).await?;
        names.extend(backup.iter().flat_map(|it| &it.tails).filter(|tail| tail.group == group));
        names.sort_by_key(|name| name.first);
        let (mut stretch, mut end, mut bytes) = (Stretch { group, ..Stretch::default() }, after, 0);
        for name in names {
            if end >= goal || bytes > bytes_max || name.last <= end {
                continue;
            }
            if name.first > end + 1 {
                // The tail of a backup may be written before the entries that lead to it are archived.
                return if end == after && !name.is_tail { Err(self.gap(group, end)) } else { Ok(stretch) };
            }
            let (segment, hash) = self.repository.segment_with_hash(name).await?;
            bytes += segment.encoded_len();
            for entry in segment.entries.into_iter().filter(|entry| entry.index > end) {
                stretch.version = stretch.version.max(ClusterVersion(read_entry(&entry)?.0.version));
                stretch.entries.push(entry);
            }
            stretch.hashes.extend(hash);
            end = name.last;
        }
        Ok(stretch)
    }

    /// The archived segments with entries after an index. Lists only the names after the last one that the
    /// standby has passed.
    async fn list(&self, group: u64, after: u64) -> Result<Vec<SegmentName>, Error> {
        let passed =
            |names: &Vec<SegmentName>| names.iter().take_while(|name| name.last <= after).last().copied();
        let passed = self.segments.lock().get(&group).and_then(passed);
        let listed = self.repository.segments_after(self.cluster, group, passed).await?;
        self.segments.lock().insert(group, passed.into_iter().chain(listed.iter().copied()).collect());
        Ok(listed)
    }

    fn gap(&self, group: u64, after: u64) -> Error {
        let folder = format!("{}/log/{:016x}-{group}", self.repository.location(), self.cluster);
        Error::NotFound(format!(
            "the archive has a gap after index {after} in {folder}: the standby goes on after the first \
             cluster's next backup, or once the missing files are back"
        ))
    }

    /// Sends a cluster the modules of a backup that it lacks, and the saved states of these groups.
    pub async fn restore(
        &self,
        cluster: &impl BackupEndpoint,
        backup: &Manifest,
        groups: &HashSet<u64>,
    ) -> Result<(), Error> {
        let options = RestoreOptions::default();
        let mut plan = RestorePlan::of_modules(&self.repository, &options, backup.modules.clone());
        for saved in backup.machines.iter().filter(|machine| groups.contains(&machine.group)) {
            plan.machines.push(MachinePlan::of_state(saved.clone())?);
        }
        plan.restore_with_modules(cluster).await
    }
}

/// Whether a backup is of a whole cluster, has a cut, and is continued by the archived log.
fn is_archived(backup: &Manifest, cut: Option<&Cut>) -> bool {
    backup.only.is_empty() && backup.archives_log && cut.is_some()
}
