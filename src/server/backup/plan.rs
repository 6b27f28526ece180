//! Decides how far each machine is restored, before anything is changed.
//!
//! Promises: a restore that may not reach the requested moment fails, or has a warning with the times that
//! the backups cover.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;

use super::archive::{CLOCK_STEP_MS, DELETION_WAIT};
use super::corrections::{Correction, ReplayFacts};
use super::coverage::SegmentIndex;
use super::cut::{Cut, Dependency, lower_around_unsaved, lower_to_cut};
use super::host_rows::HostRows;
use super::known_indexes::KnownIndexes;
use super::repository::{Inventory, REQUESTS_MAX, Repository, SegmentName, hash_in};
use super::selection::{RestoreOptions, RestorePoint};
use super::{OnProgress, SeenIds, timestamp};
use crate::error::Error;
use crate::id::Digest;
use crate::machine::batch::{Act, Batch};
use crate::machine::outbox::{Accounts, LogPoint};
use crate::messages::backup::{ArchivedEntry, Coverage, Manifest, SavedMachine, SavedModule};
use crate::time::WallOffset;

/// A message names at most this many machines.
const NAMES_MAX: usize = 5;
/// A cut may leave out this much of a log without a warning: three rounds of the archiver.
const LEFT_OUT_MS_MAX: u64 = 15_000;

/// The states and entries that a restore will bring back.
pub struct RestorePlan<'a> {
    pub(super) repository: &'a Repository,
    pub(super) options: &'a RestoreOptions,
    /// The backup from which it starts.
    pub backup: Manifest,
    /// The modules of all backups, the newest last. One that only the log names is in a later backup.
    pub(super) modules: Vec<SavedModule>,
    pub machines: Vec<MachinePlan>,
    pub warnings: Vec<String>,
    /// Whether the machines are known to form a consistent cut.
    pub is_consistent: bool,
    /// Whether a resident guest may save less after the restore than it has read.
    pub accepts_data_loss: bool,
}

/// How far a machine will be restored.
#[derive(Default)]
pub struct MachinePlan {
    /// With its new name.
    pub saved: SavedMachine,
    /// The segments that continue its state, in order.
    pub(super) segments: Vec<SegmentName>,
    /// The last index to restore.
    pub(super) end: u64,
    /// The time of the last entry before the log was lowered to a cut.
    time_ms: u64,
    /// Whether the log certainly reaches the restore point.
    is_certain: bool,
    /// Of the entries after the backup's own cut.
    dependencies: Vec<Dependency>,
    /// The machines that its log shows to have exchanged messages, itself included.
    pub participants: HashSet<String>,
    /// The modules to which its log upgrades it.
    upgrades: Vec<Digest>,
    /// The senders of deliveries that name no source, as those of release 0.3.0.
    untraced_senders: HashSet<String>,
    /// The index and the time of the first entry after the time that the archive covers.
    first_uncovered: Option<(u64, u64)>,
    /// The module that stands in for that of its snapshot.
    pub(super) correction: Option<Correction>,
    pub(super) facts: ReplayFacts,
}

impl MachinePlan {
    /// The plan of a saved state without its log.
    pub(super) fn of_state(saved: SavedMachine) -> Result<MachinePlan, Error> {
        Ok(MachinePlan { end: saved.head()?.index.0, saved, ..MachinePlan::default() })
    }

    /// Whether entries are applied to the saved state.
    pub fn replays_log(&self) -> bool {
        !self.segments.is_empty()
    }

    fn note_participants(&mut self, batch: &Batch) {
        for operation in &batch.operations {
            if let Some(Act::Deliver(delivery)) = &operation.act {
                self.participants.extend([delivery.sender.clone(), self.saved.name.clone()]);
            } else if LogPoint::source_of(operation).is_some() {
                self.participants.insert(self.saved.name.clone());
            }
        }
    }
}

impl<'a> RestorePlan<'a> {
    /// In an encrypted location, reads all chunks that the restore needs, so that a foreign one is refused
    /// before anything is written. The plan itself has read the segments.
    pub async fn authenticate(&self, progress: OnProgress<'_>) -> Result<(), Error> {
        if !self.repository.is_encrypted() {
            return Ok(());
        }
        let mut digests: HashSet<Vec<u8>> = HashSet::new();
        for machine in &self.machines {
            digests
                .extend(machine.saved.head()?.module.iter().chain(&machine.upgrades).map(|it| it.0.to_vec()));
        }
        if self.options.machine.is_none() {
            digests.extend(self.backup.modules.iter().map(|module| module.digest.to_vec()));
        }
        let modules = self.modules.iter().filter(|module| digests.contains(&module.digest[..]));
        let states = self.machines.iter().filter_map(|machine| machine.saved.state.as_ref());
        let contents = states.chain(modules.filter_map(|module| module.component.as_ref()));
        let hashes: HashSet<_> = contents.flat_map(|content| content.chunks.clone()).collect();
        let mut chunks =
            stream::iter(hashes).map(|hash| self.repository.chunk(hash)).buffered(REQUESTS_MAX).boxed();
        while let Some(chunk) = chunks.try_next().await? {
            progress("authenticating", chunk.len() as u64);
        }
        Ok(())
    }

    /// Chooses the backup, and reads the log after it. The caller keeps pruning away.
    pub async fn new(repository: &'a Repository, options: &'a RestoreOptions) -> Result<Self, Error> {
        let (inventory, segments) = &repository.survey().await?;
        let backup = options.select(repository, inventory)?;
        let cut = inventory.cuts.get(&backup.id());
        // The cut of an interim backup needs the archived log.
        let cut = cut.filter(|_| !(backup.interim && matches!(options.point, RestorePoint::Backup(_))));
        let planner = &RestorePlanner::new(repository, options, (inventory, segments), backup, cut);
        let plans = stream::iter(options.machines_of(backup)).map(|machine| planner.machine(machine));
        let mut machines: Vec<_> = plans.buffered(REQUESTS_MAX).boxed().try_collect().await?;
        let errors = inventory.errors().cloned().chain(backup.check_complete().err());
        let mut warnings = Vec::from_iter(errors.map(|why| why.to_string()));
        let uncertain = machines.iter().filter(|machine| !machine.is_certain);
        warnings.extend(planner.shortfall(&Vec::from_iter(uncertain.map(|it| it.saved.name.clone()))));
        if options.machine.is_none() && backup.only.is_empty() {
            let mut later = planner.later_groups(&machines);
            planner.add_unsaved_groups(&machines, &mut later).await?;
            warnings.extend(planner.lower(&mut machines, later));
        }
        Ok(RestorePlan {
            backup: backup.clone(),
            is_consistent: machines.len() <= 1 || planner.starts_from_cut(),
            machines,
            warnings,
            ..RestorePlan::empty(repository, options, inventory)
        })
    }

    fn empty(repository: &'a Repository, options: &'a RestoreOptions, inventory: &Inventory) -> Self {
        let modules = inventory.backups.iter().flat_map(|backup| backup.modules.clone()).collect();
        RestorePlan::of_modules(repository, options, modules)
    }

    /// A plan without machines.
    pub(super) fn of_modules(
        repository: &'a Repository,
        options: &'a RestoreOptions,
        modules: Vec<SavedModule>,
    ) -> Self {
        RestorePlan {
            repository,
            options,
            backup: Manifest::default(),
            modules,
            machines: Vec::new(),
            warnings: Vec::new(),
            is_consistent: false,
            accepts_data_loss: false,
        }
    }

    /// Plans each distinct state in a repository whose module passes a test, with the longest tail that any
    /// backup has for it. Also returns the ids of the backups with each state. Names may repeat, so the
    /// machines can be restored only one at a time.
    pub async fn of_distinct_states(
        repository: &'a Repository,
        options: &'a RestoreOptions,
        test: fn(&[u8]) -> bool,
    ) -> Result<(Self, Vec<Vec<String>>), Error> {
        let (inventory, segments) = &repository.survey().await?;
        let mut plan = RestorePlan::empty(repository, options, inventory);
        let mut passes = HashMap::new();
        let mut states = BTreeMap::<_, Vec<_>>::new();
        for backup in &inventory.backups {
            for machine in &backup.machines {
                if plan.module_passes(machine, test, &mut passes).await? {
                    let checksum = machine.state.as_ref().map(|state| &state.checksum);
                    let identity = (&machine.name, backup.cluster, machine.group, &machine.head, checksum);
                    states.entry(identity).or_default().push((backup, machine));
                }
            }
        }
        let cut_of = |backup: &Manifest| inventory.cuts.get(&backup.id());
        let mut ids = Vec::new();
        for holders in states.values() {
            let longest = holders.iter().max_by_key(|(backup, machine)| {
                cut_of(backup).and_then(|cut| cut.indexes.get(&machine.group))
            });
            let Some(&(backup, machine)) = longest else { continue };
            let options = RestoreOptions { point: RestorePoint::Backup(backup.id()), ..options.clone() };
            let planner =
                RestorePlanner::new(repository, &options, (inventory, segments), backup, cut_of(backup));
            plan.machines.push(planner.machine(machine.clone()).await?);
            ids.push(holders.iter().map(|(backup, _)| backup.id()).collect());
        }
        Ok((plan, ids))
    }

    /// The positions of the machines whose saved module passes a test. A module that cannot be read does not:
    /// the restore reports that, unless the cluster has the module.
    pub async fn positions_with(&self, test: fn(&[u8]) -> bool) -> Vec<usize> {
        let mut passes = HashMap::new();
        let mut positions = Vec::new();
        for (position, machine) in self.machines.iter().enumerate() {
            if self.module_passes(&machine.saved, test, &mut passes).await.unwrap_or(false) {
                positions.push(position);
            }
        }
        positions
    }

    /// Whether the module in the saved state of the machine at a position passes a test.
    pub async fn saved_module_passes(&self, position: usize, test: fn(&[u8]) -> bool) -> Result<bool, Error> {
        self.module_passes(&self.machines[position].saved, test, &mut HashMap::new()).await
    }

    /// Whether the module of a state passes a test. Each module is read once for the results in `known`.
    async fn module_passes(
        &self,
        machine: &SavedMachine,
        test: fn(&[u8]) -> bool,
        known: &mut HashMap<Digest, Result<bool, Error>>,
    ) -> Result<bool, Error> {
        let Some(digest) = machine.head()?.module else { return Ok(false) };
        if let Some(passes) = known.get(&digest) {
            return passes.clone();
        }
        let passes = self.component(digest).await.map(|component| component.is_some_and(|it| test(&it)));
        known.insert(digest, passes.clone());
        passes
    }

    /// The bytes of a module, if a backup has it.
    async fn component(&self, digest: Digest) -> Result<Option<Vec<u8>>, Error> {
        let module = self.modules.iter().rfind(|module| module.digest[..] == digest.0[..]);
        let Some(content) = module.and_then(|module| module.component.as_ref()) else { return Ok(None) };
        let chunks: Vec<Bytes> = self.repository.read(content).try_collect().await?;
        Ok(Some(chunks.concat()))
    }

    /// The accounts in the saved state of a machine, without its log.
    pub async fn saved_accounts(&self, machine: &MachinePlan) -> Result<Accounts, Error> {
        let accounts =
            HostRows::read(self.repository, &machine.saved).await?.accounts(&machine.saved.name)?;
        Ok(Accounts { saved_ms: Some(machine.saved.head()?.time.0), ..accounts })
    }

    /// Whether the state or the log of a machine has a saved component that passes a test.
    pub async fn has_component(&self, machine: &MachinePlan, test: fn(&[u8]) -> bool) -> Result<bool, Error> {
        let mut digests = machine.upgrades.clone();
        digests.extend(machine.saved.head()?.module);
        for digest in digests {
            if self.component(digest).await?.is_some_and(|component| test(&component)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Has the machines skip the ids that these other machines have received from them.
    pub fn skip_ids_seen_by(&mut self, others: &[Accounts]) {
        let mut seen = HashMap::<&String, SeenIds>::new();
        for (sender, account) in others.iter().flat_map(|other| &other.peers) {
            let ids = seen.entry(sender).or_default();
            ids.last = account.inboxes.values().map(|inbox| inbox.last_id).fold(ids.last, u64::max);
        }
        for MachinePlan { saved, .. } in &mut self.machines {
            if let Some(ids) = seen.get(&saved.name) {
                saved.record = [saved.record.to_vec(), ids.encode_to_vec()].concat().into();
            }
        }
    }

    /// Warns of the webhooks to these destinations. One that has ended leaves no trace to count.
    pub fn warn_of_webhooks(&mut self, destinations: &[String]) {
        if !destinations.is_empty() {
            self.warnings.push(format!(
                "any webhooks to {} that were made after the restored state are forgotten, and may be \
                 repeated under new ids. Those that wait in that state will be sent again when the outbox \
                 is resumed: check them first with `statehouse outbox list`",
                listed(destinations)
            ));
        }
    }

    /// A line for each of the `senders` with waiting messages whose receivers will not exist.
    pub fn missing_receivers(&self, senders: &[Accounts], present: Option<&Manifest>) -> Vec<String> {
        let mut existing: HashSet<&String> = self.machines.iter().map(|it| &it.saved.name).collect();
        existing.extend(present.into_iter().flat_map(|it| &it.machines).map(|it| &it.name));
        let mut lines = Vec::new();
        for sender in senders {
            let (mut missing, mut count) = (Vec::new(), 0);
            for (receiver, account) in &sender.peers {
                if !account.waiting.is_empty() && !existing.contains(receiver) {
                    missing.push(receiver.clone());
                    count += account.waiting.len();
                }
            }
            if count > 0 {
                lines.push(format!(
                    "{count} of the waiting messages of {:?} may have been applied by machines that do not \
                     exist: {}. Restore those too, or drop the messages",
                    sender.name,
                    listed(&missing)
                ));
            }
        }
        lines
    }

    /// Whether one machine is restored without the rest of its cluster.
    pub fn is_partial(&self) -> bool {
        self.options.machine.is_some() || !self.backup.only.is_empty()
    }

    /// Whether a machine gets another name.
    pub fn is_copy(&self) -> bool {
        self.options.machine.as_ref().is_some_and(|(name, new_name)| name != new_name)
    }
}

/// The batch of an entry, and its time of day. An entry without a batch has the time 0.
pub(super) fn read_entry(entry: &ArchivedEntry) -> Result<(Batch, u64), Error> {
    let batch = Batch::read(entry.batch.clone())?;
    let wall_ms = WallOffset::wall_ms(&entry.batch, batch.time_ms)
        .map_err(|why| Error::Damaged(format!("cannot decode the archived entry {}: {why}", entry.index)))?;
    Ok((batch, wall_ms))
}

/// The last index and the latest time that a restore to this point includes.
fn limits(point: &RestorePoint) -> (u64, u64) {
    match *point {
        RestorePoint::Time(time_ms) => (u64::MAX, time_ms),
        RestorePoint::Index(index) => (index, u64::MAX),
        RestorePoint::Latest | RestorePoint::Backup(_) => (u64::MAX, u64::MAX),
    }
}

struct RestorePlanner<'a> {
    repository: &'a Repository,
    options: &'a RestoreOptions,
    inventory: &'a Inventory,
    backup: &'a Manifest,
    segments: &'a SegmentIndex,
    cut: Option<&'a Cut>,
    tails: SegmentIndex,
    coverage: Option<&'a Coverage>,
    known: KnownIndexes,
}

impl<'a> RestorePlanner<'a> {
    fn new(
        repository: &'a Repository,
        options: &'a RestoreOptions,
        (inventory, segments): (&'a Inventory, &'a SegmentIndex),
        backup: &'a Manifest,
        cut: Option<&'a Cut>,
    ) -> Self {
        RestorePlanner {
            repository,
            options,
            inventory,
            backup,
            segments,
            cut,
            tails: SegmentIndex::new(cut.map(|cut| cut.tails.clone()).unwrap_or_default()),
            coverage: inventory.coverage.get(&backup.id()),
            known: KnownIndexes::new(inventory, backup, limits(&options.point).1),
        }
    }

    /// Follows the log of a machine to the restore point, and at least to the cut of the backup.
    async fn machine(&self, saved: SavedMachine) -> Result<MachinePlan, Error> {
        let (cluster, group, applied_state) = (self.backup.cluster, saved.group, saved.head()?);
        let (end, time_ms) = (applied_state.index.0, applied_state.time.0);
        let least = self.cut.and_then(|cut| cut.indexes.get(&group).copied()).unwrap_or(end);
        let (mut index_max, time_ms_max) = limits(&self.options.point);
        let mut names = self.tails.of(cluster, group).to_vec();
        let is_exact = matches!(self.options.point, RestorePoint::Backup(_));
        if is_exact {
            index_max = least;
        }
        // The cut of an interim backup needs the archived log.
        if !is_exact || self.backup.interim {
            names.extend(self.segments.of(cluster, group));
        }
        names.sort_by_key(|name| name.first);
        let mut plan = MachinePlan { saved, end, time_ms, ..MachinePlan::default() };
        let unsaved = self.cut.and_then(|cut| cut.unsaved.get(&group));
        plan.facts.stored_hashes.extend(unsaved.and_then(|head| hash_in(head)));
        let (mut is_reached, mut included) = (end == index_max, least);
        for (position, &name) in names.iter().enumerate() {
            if is_reached || !(name.first..=name.last).contains(&(plan.end + 1)) {
                continue;
            }
            plan.segments.push(name);
            let known = (plan.end + 1 - name.first) as usize;
            let (segment, hash) = self.repository.segment_with_hash(name).await?;
            plan.facts.stored_hashes.extend(hash);
            for entry in segment.entries.into_iter().skip(known) {
                let (batch, wall_ms) = read_entry(&entry)?;
                if wall_ms > time_ms_max && entry.index > included {
                    included = self.last_index_by(time_ms_max, &names[position..]).await;
                    is_reached |= entry.index > included;
                }
                if is_reached {
                    break;
                }
                (plan.end, plan.time_ms) = (entry.index, if wall_ms == 0 { plan.time_ms } else { wall_ms });
                is_reached = plan.end == index_max;
                plan.note_participants(&batch);
                plan.upgrades.extend(batch.upgrade());
                plan.facts.note(entry.index, &batch);
                if entry.index > least {
                    self.note_dependencies(&mut plan, &batch);
                }
            }
        }
        plan.is_certain = is_reached || (plan.end >= least && self.was_last_at(group, plan.end, time_ms_max));
        if !plan.is_certain
            && (index_max < u64::MAX || plan.end < least || self.has_entries_after(group, plan.end))
        {
            return Err(Error::NotFound(format!(
                "the archived log of {:?} ends at index {end} ({}), before the requested point: choose an \
                 earlier one, or a backup with --id. {}. For that machine alone, --machine with --to-index \
                 {end} restores all that is there, and `statehouse backup {} --verify` names missing files",
                plan.saved.name,
                timestamp(plan.time_ms),
                self.covered_around(time_ms_max).trim_end_matches('.'),
                self.repository.location(),
                end = plan.end,
            )));
        }
        Ok(plan)
    }

    /// The last entry of some segments whose time is not after `time_ms`. Later times may precede it, if the
    /// clocks were wrong for a while.
    async fn last_index_by(&self, time_ms: u64, names: &[SegmentName]) -> u64 {
        // The archiver notices clocks that are wrong across a round, and takes a backup once they are right.
        let is_set_back = self.inventory.backups.iter().any(|later| {
            later.interim
                && later.is_in_series_with(self.backup)
                && later.time_ms > self.backup.time_ms
                && later.moment_ms() + CLOCK_STEP_MS < self.covered_ms()
        });
        let mut last = 0;
        for name in names.iter().take(if is_set_back { usize::MAX } else { 2 }) {
            // The restore needs none of these segments, so their damage must not prevent it.
            let Ok(segment) = self.repository.segment(*name).await else { break };
            let is_earlier = |entry: &&ArchivedEntry| {
                read_entry(entry).is_ok_and(|(_, wall_ms)| (1..=time_ms).contains(&wall_ms))
            };
            last = last.max(segment.entries.iter().rfind(is_earlier).map_or(0, |entry| entry.index));
        }
        last
    }

    /// Notes the dependencies of the entry at which a plan ends so far.
    fn note_dependencies(&self, plan: &mut MachinePlan, batch: &Batch) {
        let (index, wall_ms) = (plan.end, plan.time_ms);
        if wall_ms > self.covered_ms() {
            plan.first_uncovered.get_or_insert((index, wall_ms));
        }
        for operation in &batch.operations {
            match (LogPoint::source_of(operation), &operation.act) {
                (Some(source), _) if source.cluster == self.backup.cluster => {
                    let (source_group, source_index) = (source.group, source.index);
                    plan.dependencies.push(Dependency { index, wall_ms, source_group, source_index });
                }
                (None, Some(Act::Deliver(delivery))) => {
                    plan.untraced_senders.insert(delivery.sender.clone());
                }
                _ => {}
            }
        }
    }

    fn covered_ms(&self) -> u64 {
        self.coverage.map_or(0, |coverage| coverage.until_ms).max(self.backup.moment_ms())
    }

    fn starts_from_cut(&self) -> bool {
        self.cut.is_some() && self.backup.failures.is_empty()
    }

    /// The last index of a group that the coverage records: 0 without entries, no limit without a coverage.
    fn covered_index(&self, group: u64) -> u64 {
        self.coverage.map_or(u64::MAX, |coverage| coverage.last_indexes.get(&group).copied().unwrap_or(0))
    }

    /// Adds the machines that no backup has, and that exchanged messages both before and after the restore
    /// point, to the `later` groups. They lived between two rounds of the archiver.
    async fn add_unsaved_groups(
        &self,
        machines: &[MachinePlan],
        later: &mut HashSet<u64>,
    ) -> Result<(), Error> {
        let saved: HashSet<u64> = machines.iter().map(|it| it.saved.group).collect();
        let mut unsaved: HashSet<u64> =
            machines.iter().flat_map(|it| &it.dependencies).map(|it| it.source_group).collect();
        unsaved.retain(|group| !saved.contains(group) && !later.contains(group));
        if unsaved.is_empty() || !self.starts_from_cut() {
            return Ok(());
        }
        for machine in machines {
            let (cluster, group) = (self.backup.cluster, machine.saved.group);
            for &name in self.segments.of(cluster, group) {
                if name.last <= machine.end || name.first > self.covered_index(group) {
                    continue;
                }
                let segment = self.repository.segment(name).await?;
                for entry in segment.entries.iter().filter(|entry| entry.index > machine.end) {
                    let (batch, _) = read_entry(entry)?;
                    let sources = batch.operations.iter().filter_map(LogPoint::source_of);
                    let found = sources.filter(|it| it.cluster == cluster && unsaved.contains(&it.group));
                    later.extend(found.map(|it| it.group));
                }
            }
        }
        Ok(())
    }

    /// Lowers the ends of the logs to a consistent cut without the `later` groups. Returns a warning if that
    /// leaves out much.
    fn lower(&self, machines: &mut [MachinePlan], later: HashSet<u64>) -> Option<String> {
        let mut ends: HashMap<u64, u64> = later.into_iter().map(|it| (it, 0)).collect();
        let untraced: HashSet<&String> = machines.iter().flat_map(|it| &it.untraced_senders).collect();
        for machine in machines.iter() {
            // Without sources, only the clocks can give a common moment.
            let is_untraced = !machine.untraced_senders.is_empty() || untraced.contains(&machine.saved.name);
            let uncovered = machine.first_uncovered.filter(|_| is_untraced);
            ends.insert(machine.saved.group, uncovered.map_or(machine.end, |(index, _)| index - 1));
        }
        let logs = Vec::from_iter(machines.iter().map(|it| (it.saved.group, &it.dependencies[..])));
        lower_to_cut(&mut ends, &logs);
        if self.starts_from_cut() {
            lower_around_unsaved(&mut ends, &logs);
        }
        let mut shortened = Vec::new();
        for machine in machines {
            machine.end = ends[&machine.saved.group];
            let times =
                std::mem::take(&mut machine.dependencies).into_iter().map(|it| (it.index, it.wall_ms));
            let next = times.chain(machine.first_uncovered).find(|(index, _)| *index == machine.end + 1);
            if next.is_some_and(|(_, wall_ms)| wall_ms + LEFT_OUT_MS_MAX < machine.time_ms) {
                shortened.push(machine.saved.name.clone());
            }
        }
        (!shortened.is_empty()).then(|| {
            format!(
                "more than {} s of the archived changes of {} are left out, because they follow messages \
                 that the other machines lack at this point. --machine NAME --as NEW restores them",
                LEFT_OUT_MS_MAX / 1_000,
                listed(&shortened)
            )
        })
    }

    /// The groups of the machines that existed after the backup. It lacks others because they were deleted.
    fn later_groups(&self, machines: &[MachinePlan]) -> HashSet<u64> {
        let (mut later, mut greatest) = (HashSet::new(), 0);
        for other in self.inventory.backups.iter().filter(|other| other.is_in_series_with(self.backup)) {
            let groups = other.machines.iter().map(|machine| machine.group);
            match other.time_ms > self.backup.time_ms {
                true => later.extend(groups),
                false => greatest = groups.fold(greatest, u64::max),
            }
        }
        // A machine that no backup has is new if it appears beyond the coverage.
        for machine in machines {
            let covered = self.covered_index(machine.saved.group);
            let beyond =
                machine.dependencies.iter().filter(|it| it.index > covered || it.wall_ms > self.covered_ms());
            later.extend(beyond.map(|it| it.source_group).filter(|group| *group > greatest));
        }
        later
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
            RestorePoint::Latest => return self.unarchived_end(),
            _ => return None,
        };
        let mut doubts = Vec::from_iter(self.catalog_doubt(time_ms));
        if !uncertain.is_empty() {
            doubts.push(format!("later changes of {} may be missing", listed(uncertain)));
        }
        let (time, doubts) = (timestamp(time_ms), Some(doubts.join("; ")).filter(|text| !text.is_empty())?);
        Some(format!("the backups do not cover {time}: {doubts}. {}", self.covered_around(time_ms)))
    }

    /// The warning for a machine that was deleted while the archive stood still for longer than a deletion
    /// waits.
    fn unarchived_end(&self) -> Option<String> {
        let (name, _) = self.options.machine.as_ref().filter(|_| self.backup.archives_log)?;
        let mut later = self.inventory.backups.iter().filter(|other| other.time_ms > self.backup.time_ms);
        let gone_ms = later.find(|other| other.is_in_series_with(self.backup))?.moment_ms();
        (gone_ms >= self.covered_ms() + DELETION_WAIT.as_millis() as u64).then(|| {
            format!(
                "the last changes of {name:?} may be missing: it was deleted between {} and {}, a time that \
                 the archived log does not cover",
                timestamp(self.covered_ms()),
                timestamp(gone_ms)
            )
        })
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
}

/// The first names, in quotes.
pub(super) fn listed(names: &[String]) -> String {
    let first = Vec::from_iter(names.iter().take(NAMES_MAX).map(|name| format!("{name:?}"))).join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
