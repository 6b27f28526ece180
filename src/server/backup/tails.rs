//! Makes a backup a consistent cut: copies the entries on which the saved states of other machines depend,
//! and then those on which these entries depend. That ends, because each step goes back in time.
//!
//! A deleted machine takes its log along, so its dependencies are unknown. The cut then moves past the
//! deletion: it includes all entries that the other machines have applied by then.
//!
//! Must never delay a command or a message. It only has logs kept, and those holds expire.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::convert::Infallible;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use prost::Message;

use super::coverage::SegmentIndex;
use super::cut::Cut;
use super::repository::{REQUESTS_MAX, Repository, SegmentName};
use super::save::{LogUse, SaveError, Saver};
use super::{BackupEndpoint, ExportStep, HELD_LOGS_MAX, LOG_BYTES_MAX, describe};
use crate::error::Error;
use crate::machine::batch::Batch;
use crate::machine::outbox::LogPoint;
use crate::messages::backup::{HoldLogs, LogPosition, LogSegment, Manifest, ReadLog, SavedMachine};

/// How often a machine is saved again because its log cannot be read.
const SAVES_MAX: u32 = 3;
/// How often machines are added or saved again, which may need still others.
const ROUNDS_MAX: u32 = 32;
/// How often a replica that lags is asked for entries, and the pause in between.
const POLLS_MAX: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const HOLD_INTERVAL: Duration = Duration::from_secs(60);
/// The reason for a machine that the backup lacks after the last round.
const NOT_SAVED: &str = "machines are created faster than they are saved";

/// The entries that a backup still has to include.
pub(super) struct NeededEntries {
    cluster: u64,
    /// The last index, by group.
    indexes: Mutex<BTreeMap<u64, u64>>,
    /// The groups whose tails must begin again, because their states may be earlier ones now.
    rewound: Mutex<BTreeSet<u64>>,
}

impl NeededEntries {
    pub fn new(cluster: u64) -> NeededEntries {
        NeededEntries { cluster, indexes: Mutex::default(), rewound: Mutex::default() }
    }

    /// Adds entries. A restored state also names those of its former cluster.
    pub fn add(&self, sources: impl Iterator<Item = LogPoint>) {
        let mut indexes = self.indexes.lock();
        for source in sources.filter(|source| source.cluster == self.cluster) {
            let index = indexes.entry(source.group).or_default();
            *index = source.index.max(*index);
        }
    }

    /// Adds all entries from a group's new state up to `index`.
    pub fn begin_again(&self, group: u64, index: u64) {
        self.rewound.lock().insert(group);
        self.add(std::iter::once(LogPoint { cluster: self.cluster, group, index }));
    }

    fn take(&self) -> BTreeMap<u64, u64> {
        std::mem::take(&mut self.indexes.lock())
    }
}

/// Saves the machines of a cluster with the tails of their logs.
pub(super) struct TailWriter<'a, C> {
    saver: &'a Saver<'a, C>,
    repository: &'a Repository,
    /// The cut of the backup before this one.
    former: Cut,
    /// The groups whose logs the nodes keep for this backup.
    held: Mutex<BTreeSet<u64>>,
}

impl<'a, C: BackupEndpoint> TailWriter<'a, C> {
    pub fn new(saver: &'a Saver<'a, C>, repository: &'a Repository, former: Cut) -> Self {
        TailWriter { saver, repository, former, held: Mutex::default() }
    }

    /// Saves the machines of a manifest. A backup of one machine has a cut only if it needs a tail.
    pub async fn save(&self, manifest: &mut Manifest, before: &Manifest) -> Result<Option<Cut>, Error> {
        let former = &self.former;
        // Machines that needed a tail will most likely need one again.
        self.held.lock().extend(former.indexes.keys());
        self.move_holds(0).await;
        let work = async {
            let mut expected = groups_of(&manifest.machines);
            self.saver.machines(manifest, before).await?;
            self.held.lock().extend(self.saver.unsaved.lock().keys());
            // An interim backup keeps earlier states, and so their cut.
            let (cut, archived) = match self.saver.log {
                LogUse::Interim(_) => {
                    expected.extend(groups_of(&before.machines));
                    (former.clone(), self.repository.segments().await?)
                }
                _ => (Cut { deleted: former.deleted.clone(), ..Cut::default() }, Vec::new()),
            };
            let missing = &expected - &groups_of(&manifest.machines);
            let archive = SegmentIndex::new(archived);
            let mut cut = match manifest.only.is_empty() {
                true => self.complete(manifest, cut, missing, &archive).await?,
                false => self.complete_one(manifest, cut, &archive).await?,
            };
            let saved = saved_indexes(manifest)?;
            let is_needed = |group: &u64, index: u64| saved.get(group).is_some_and(|saved| index > *saved);
            cut.indexes.retain(|group, index| is_needed(group, *index));
            cut.tails.retain(|tail| is_needed(&tail.group, tail.last));
            self.saver.settle_unsaved(manifest, &mut cut, before, former).await;
            Ok(Some(cut).filter(|cut| manifest.only.is_empty() || !cut.indexes.is_empty()))
        };
        let result = tokio::select! {
            never = self.renew_holds() => match never {},
            result = Box::pin(work) => result,
        };
        self.move_holds(u64::MAX).await;
        result
    }

    /// Adds entries and machines until they form a cut. The `missing` groups were deleted, or are unreadable.
    async fn complete(
        &self,
        manifest: &mut Manifest,
        mut cut: Cut,
        missing: BTreeSet<u64>,
        archive: &SegmentIndex,
    ) -> Result<Cut, Error> {
        let mut saves = HashMap::<u64, u32>::new();
        let mut pending = BTreeMap::from_iter(missing.into_iter().map(|it| (it, "it is missing".to_owned())));
        let mut deleted = BTreeSet::from_iter(std::mem::take(&mut cut.deleted));
        // A machine that was not ready yet has passed for a deleted one.
        deleted = &deleted - &groups_of(&manifest.machines);
        let mut named = BTreeSet::new();
        for round in 1.. {
            let mut lacking = self.extend(manifest, &mut cut, archive).await?;
            lacking.append(&mut pending);
            named.extend(lacking.keys().copied());
            lacking.retain(|group, _| !deleted.contains(group));
            if lacking.is_empty() {
                break;
            }
            let mut present = describe(self.saver.cluster).await?.machines;
            let groups = groups_of(&present);
            present.retain(|machine| !manifest.failures.contains_key(&machine.name));
            let gone = Vec::from_iter(lacking.keys().copied().filter(|group| !groups.contains(group)));
            if let Some(group) = gone.first() {
                manifest.machines.retain(|saved| groups.contains(&saved.group));
                if round <= ROUNDS_MAX {
                    lacking.extend(self.need_applied_entries(&present, manifest, &cut, archive).await?);
                    deleted.extend(gone.iter().copied());
                } else {
                    let why = "machines are deleted faster than they are saved".to_owned();
                    manifest.failures.insert(format!("group {group}"), why);
                }
            }
            present.retain(|machine| lacking.contains_key(&machine.group));
            self.held.lock().extend(groups_of(&present));
            self.move_holds(0).await;
            for machine in present {
                let count = saves.entry(machine.group).or_default();
                *count += 1;
                if *count > SAVES_MAX || round > ROUNDS_MAX {
                    let why = self.failure(&machine, &lacking[&machine.group]);
                    manifest.failures.insert(machine.name, why);
                } else if let Some(why) = self.save_again(manifest, &machine).await? {
                    // The next round shows whether it was deleted.
                    pending.insert(machine.group, why);
                }
            }
        }
        cut.deleted = deleted.into_iter().filter(|it| manifest.interim || named.contains(it)).collect();
        Ok(cut)
    }

    /// Adds the tail of a backup's only machine, whatever that needs of others.
    async fn complete_one(
        &self,
        manifest: &mut Manifest,
        mut cut: Cut,
        archive: &SegmentIndex,
    ) -> Result<Cut, Error> {
        let lacking = self.extend(manifest, &mut cut, archive).await?;
        for machine in &manifest.machines {
            if let Some(why) = lacking.get(&machine.group) {
                manifest.failures.insert(machine.name.clone(), self.failure(machine, why));
            }
        }
        Ok(cut)
    }

    /// The failure of a machine whose needed entries cannot be copied, for the reason `why`.
    fn failure(&self, machine: &SavedMachine, why: &str) -> String {
        match self.saver.unsaved.lock().get(&machine.group) {
            Some(unsaved) => unsaved.failure(why),
            None => format!("other machines need its later state, but {why}"),
        }
    }

    /// Notes all entries that these machines have applied as needed, without waking idle ones. Returns the
    /// groups for which it cannot, and why.
    async fn need_applied_entries(
        &self,
        machines: &[SavedMachine],
        manifest: &Manifest,
        cut: &Cut,
        archive: &SegmentIndex,
    ) -> Result<BTreeMap<u64, String>, Error> {
        self.held.lock().extend(groups_of(machines));
        let (saved, cluster) = (saved_indexes(manifest)?, manifest.cluster);
        let (mut logs, mut unknown) = (Vec::new(), BTreeMap::new());
        for &SavedMachine { group, .. } in machines {
            let Some(saved) = saved.get(&group) else {
                unknown.insert(group, NOT_SAVED.to_owned());
                continue;
            };
            let included = cut.indexes.get(&group).map_or(*saved, |index| *index.max(saved));
            logs.push(LogPosition { group, after: archive.end_after(cluster, group, included) });
        }
        for part in logs.chunks(HELD_LOGS_MAX) {
            let request = HoldLogs { logs: part.to_vec(), archiver: self.holder(), standby: true };
            let mut applied = self.saver.cluster.export(ExportStep::HoldLogs(request)).await?.applied_indexes;
            applied.resize(part.len(), 0);
            let find_end = |(log, applied): (LogPosition, u64)| async move {
                (log.group, if applied == log.after { Ok(applied) } else { self.log_end(log).await })
            };
            let ends = stream::iter(Vec::from_iter(part.iter().copied().zip(applied))).map(find_end);
            for (group, end) in ends.buffered(REQUESTS_MAX).boxed().collect::<Vec<_>>().await {
                match end {
                    Ok(index) => self.saver.needed.add(std::iter::once(LogPoint { cluster, group, index })),
                    Err(why) => drop(unknown.insert(group, why.to_string())),
                }
            }
        }
        Ok(unknown)
    }

    /// An index of a log that includes all acknowledged commands.
    async fn log_end(&self, LogPosition { group, after }: LogPosition) -> Result<u64, Error> {
        let request = ReadLog { group, after, archiver: self.holder(), ..ReadLog::default() };
        match self.saver.cluster.export(ExportStep::Log(request)).await?.applied {
            u64::MAX => Err(Error::Unavailable("the end of its log is not confirmed".into())),
            applied => Ok(applied.max(after)),
        }
    }

    /// Saves the present state of a machine, which has all entries that are needed so far. Returns the reason
    /// if it cannot be read.
    async fn save_again(
        &self,
        manifest: &mut Manifest,
        machine: &SavedMachine,
    ) -> Result<Option<String>, Error> {
        match self.saver.machine(machine, None).await {
            Ok(saved) => {
                manifest.time_ms = manifest.time_ms.max(saved.head()?.time.0);
                manifest.machines.retain(|other| other.name != saved.name);
                let at = manifest.machines.partition_point(|other| other.name < saved.name);
                manifest.machines.insert(at, saved);
                Ok(None)
            }
            Err(SaveError::Read(why)) => Ok(Some(why.to_string())),
            Err(SaveError::Write(why)) => Err(why),
        }
    }

    /// Extends the cut until it has all needed entries. Returns the groups for which it cannot, and why.
    async fn extend(
        &self,
        manifest: &Manifest,
        cut: &mut Cut,
        archive: &SegmentIndex,
    ) -> Result<BTreeMap<u64, String>, Error> {
        let (saved, mut lacking) = (saved_indexes(manifest)?, BTreeMap::new());
        std::mem::take(&mut *self.saver.needed.rewound.lock())
            .into_iter()
            .for_each(|group| cut.forget(group));
        loop {
            let mut due = Vec::new();
            for (group, last) in self.saver.needed.take() {
                let Some(saved) = saved.get(&group) else {
                    lacking.insert(group, NOT_SAVED.to_owned());
                    continue;
                };
                let first = cut.indexes.get(&group).map_or(*saved, |index| *index.max(saved)) + 1;
                if first <= last && !lacking.contains_key(&group) {
                    due.push(SegmentName { cluster: manifest.cluster, group, first, last, is_tail: true });
                }
            }
            if due.is_empty() {
                return Ok(lacking);
            }
            let copies = stream::iter(due).map(|span| async move { (span, self.copy(span, archive).await) });
            let copies: Vec<_> = copies.buffered(REQUESTS_MAX).boxed().collect().await;
            for (span, result) in copies {
                match result {
                    Ok(tails) => {
                        cut.indexes.insert(span.group, span.last);
                        cut.tails.extend(tails);
                    }
                    Err(SaveError::Read(why)) => drop(lacking.insert(span.group, why.to_string())),
                    Err(SaveError::Write(why)) => return Err(why),
                }
            }
        }
    }

    /// Notes the dependencies of a span of entries, and stores those entries that the archive lacks.
    async fn copy(&self, span: SegmentName, archive: &SegmentIndex) -> Result<Vec<SegmentName>, SaveError> {
        let (mut tails, mut first, mut bytes) = (Vec::new(), span.first, 0);
        while first <= span.last {
            let names = archive.of(span.cluster, span.group);
            let archived = names.iter().copied().find(|name| (name.first..=name.last).contains(&first));
            let (stored, mut segment) = match archived {
                Some(name) => (Some(name), self.repository.segment(name).await.map_err(SaveError::Read)?),
                None => match self.former_tail(span.group, first).await {
                    Some((name, segment)) => (Some(name), segment),
                    None => (None, self.read_log(span.group, first - 1).await.map_err(SaveError::Read)?),
                },
            };
            segment.entries.retain(|entry| (first..=span.last).contains(&entry.index));
            bytes += segment.encoded_len() as u64;
            if bytes > LOG_BYTES_MAX {
                let text = format!("the backup would need more than {LOG_BYTES_MAX} bytes of its log");
                return Err(SaveError::Read(Error::TooLarge(text)));
            }
            for entry in &segment.entries {
                let batch = Batch::read(entry.batch.clone()).map_err(|why| SaveError::Read(why.into()))?;
                self.saver.needed.add(batch.operations.iter().filter_map(LogPoint::source_of));
                self.saver.logged_modules.lock().extend(batch.upgrade());
            }
            let name = SegmentName { first, last: first + segment.entries.len() as u64 - 1, ..span };
            tails.extend(stored.filter(|stored| stored.is_tail));
            if stored.is_none() {
                let written =
                    self.repository.objects.put(&name.object(), segment.encode_to_vec().into()).await;
                written.map_err(SaveError::Write)?;
                tails.push(name);
            }
            first = name.last + 1;
        }
        Ok(tails)
    }

    /// An undamaged segment of the former backup with the entry `index`. The tail of a machine that cannot be
    /// saved only grows.
    async fn former_tail(&self, group: u64, index: u64) -> Option<(SegmentName, LogSegment)> {
        let has_entry =
            |name: &&SegmentName| name.group == group && (name.first..=name.last).contains(&index);
        let name = *self.former.tails.iter().find(has_entry)?;
        Some((name, self.repository.segment(name).await.ok()?))
    }

    /// Reads one or more committed entries.
    async fn read_log(&self, group: u64, after: u64) -> Result<LogSegment, Error> {
        self.held.lock().insert(group);
        let request = ReadLog { group, after, archiver: self.holder(), hold_only: false, standby: true };
        for _ in 0..POLLS_MAX {
            if let Some(segment) = self.saver.cluster.export(ExportStep::Log(request)).await?.log {
                return Ok(segment);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(Error::Unavailable(format!("its replica has not applied the entry after {after}")))
    }

    fn holder(&self) -> u64 {
        tail_holder(self.saver.holder)
    }

    async fn renew_holds(&self) -> Infallible {
        loop {
            tokio::time::sleep(HOLD_INTERVAL).await;
            self.move_holds(0).await;
        }
    }

    /// Has all replicas keep the entries after an index. Without a hold, a machine may be saved again.
    async fn move_holds(&self, after: u64) {
        let logs = Vec::from_iter(self.held.lock().iter().map(|&group| LogPosition { group, after }));
        for part in logs.chunks(HELD_LOGS_MAX) {
            let request = HoldLogs { logs: part.to_vec(), archiver: self.holder(), standby: true };
            if let Err(why) = self.saver.cluster.export(ExportStep::HoldLogs(request)).await {
                tracing::debug!(%why, "cannot move the holds on logs");
            }
        }
    }
}

/// Identifies the holds for tails. They differ from those of the schedule, whose archiver moves its own
/// meanwhile.
pub(super) fn tail_holder(holder: u64) -> u64 {
    !holder
}

fn groups_of(machines: &[SavedMachine]) -> BTreeSet<u64> {
    machines.iter().map(|machine| machine.group).collect()
}

/// The index of each saved state, by group.
fn saved_indexes(manifest: &Manifest) -> Result<HashMap<u64, u64>, Error> {
    manifest.machines.iter().map(|machine| Ok((machine.group, machine.head()?.index.0))).collect()
}
