//! Keeps a standby at the last consistent cut of another cluster's archive.
//!
//! A step appends entries without committing them, stores the new cut in the record, and then commits. So a
//! crash or a promotion at any moment finds a whole cut. When the other cluster's catalog has changed, the
//! standby *adopts* the backup that says so: it takes that backup's rules, modules and new machines, and
//! moves to its cut in one such step. Machines that the record does not name are deleted.
//!
//! If the log does not lead on, because of a gap or because another cluster has taken over, the standby
//! *starts over*: it gives up its cut, and adopts the newest backup as a new standby would. It cannot be
//! promoted meanwhile, so it first reads all of that backup.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prost::Message;

use super::Backups;
use super::copied_logs::Commit;
use super::import::token_secret;
use crate::backup::claims::{ClaimKind, Claims};
use crate::backup::fence::SILENCE;
use crate::backup::follow::{Advance, ArchiveReader, ArchivedBackup, Indexes, Stretch};
use crate::backup::{BackupEndpoint, ExportStep, ImportStep, Repository};
use crate::catalog::{BalanceChange, MachineRecord, Mirror, ReplicaCount};
use crate::entry::{Entry, EntryKind};
use crate::error::Error;
use crate::id::{ClusterVersion, GroupId, Index, Term};
use crate::messages::backup::{ArchivedEntry, Coverage, Manifest, StepResponse};
use crate::node::following::{FollowedMachine, StandbyPhase, StandbyRecord};
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::requester::Requester;
use crate::raft::CopiedEntries;
use crate::time::Clock;

/// Pause between two looks at an archive without news, and after a failure.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a start and a promotion wait for the location. The disaster may have hit it too.
pub(super) const LOCATION_TIMEOUT: Duration = Duration::from_secs(4);
/// While the coverage stands still, all logs are listed at this interval. It is longer than an archiver's.
const STALLED_MS: u64 = 6_000;
/// A backup with which the standby could not start over is read again after this time.
const UNREADABLE_MS: u64 = 60_000;
/// The most bytes of a backup's rules and destinations, which become one command.
const RULES_BYTES_MAX: usize = 4_000_000;

impl Backups {
    /// Makes a new node the standby of the cluster in a location, or lets a standby go on. A promoted one
    /// only tends its fence.
    pub async fn follow(self: &Arc<Self>, repository: Repository) -> Result<(), Error> {
        let (record, location) = (self.context.following.record(), repository.location().to_owned());
        let repository = Arc::new(repository);
        let cluster = match &record {
            Some(record) if record.phase != StandbyPhase::Following => {
                *self.followed_archive.lock().await =
                    Some(ArchiveReader::new(repository.clone(), record.cluster));
                self.spawn_task(self.clone().tend_fence(repository));
                return Ok(());
            }
            None => self.check_unused().await.and(ArchiveReader::find_cluster(&repository, None).await)?,
            Some(record) => {
                let found = ArchiveReader::find_cluster(&repository, Some(record.cluster));
                match tokio::time::timeout(LOCATION_TIMEOUT, found).await {
                    Ok(Err(why @ Error::FailedPrecondition(_))) => return Err(why),
                    // It must start in order to be promoted. Its first step reports what lasts.
                    _ => record.cluster,
                }
            }
        };
        let store = move |record: &mut StandbyRecord| (record.cluster, record.location) = (cluster, location);
        self.change_record(StandbyPhase::Following, store).await?;
        self.context.raft_loop.send(RaftRequest::Standby(true));
        *self.context.following.problem.lock() = None;
        *self.followed_archive.lock().await = Some(ArchiveReader::new(repository.clone(), cluster));
        self.spawn_task(self.clone().follow_until_promoted());
        self.spawn_task(self.clone().tend_fence(repository));
        Ok(())
    }

    fn spawn_task(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.lifecycle.spawn(Box::pin(task));
        self.lifecycle.tasks.lock().push(task);
    }

    /// Pauses for each attempt at a promotion.
    async fn follow_until_promoted(self: Arc<Self>) {
        loop {
            let mut requests = self.promotion_requests.subscribe();
            let mut archive = self.followed_archive.lock().await;
            let is_following =
                self.context.following.record().is_some_and(|it| it.phase == StandbyPhase::Following);
            let Some(reader) = archive.as_mut().filter(|_| is_following) else { return };
            let mut follower = Follower::new(&self, reader, ReadPurpose::KeepingUp);
            tokio::select! {
                () = follower.keep_up() => {}
                _ = requests.changed() => {}
            }
        }
    }

    /// Applies all that the archive has, and returns whether the cut has moved. Fails soon if its location
    /// does not answer.
    pub(super) async fn apply_rest(
        self: &Arc<Self>,
        reader: &mut ArchiveReader,
        purpose: ReadPurpose,
    ) -> Result<bool, Error> {
        answered(&reader.repository, reader.repository.claims()).await?;
        let mut follower = Follower::new(self, reader, purpose);
        self.commit_cut(&follower.record()).await?;

        let mut has_moved = false;
        while follower.step().await? {
            has_moved = true;
        }
        answered(&reader.repository, reader.end_ms()).await.map(|_| has_moved)
    }

    async fn check_unused(&self) -> Result<(), Error> {
        let catalog = self.catalog.load();
        if catalog.nodes.len() == 1 && catalog.modules.is_empty() && catalog.rules.users.is_empty() {
            return Ok(());
        }
        Err(Error::FailedPrecondition(format!(
            "{} has the data of a cluster, which a standby would replace: give --follow an empty directory",
            self.directory.root().display()
        )))
    }

    /// Deletes the machines that the record does not name.
    pub(super) async fn delete_unfollowed(&self, record: &StandbyRecord) -> Result<(), Error> {
        let followed: HashSet<u64> = record.machines.values().map(|machine| machine.group).collect();
        let catalog = self.catalog.load_full();
        for machine in catalog.machines.values().filter(|machine| !followed.contains(&machine.group)) {
            self.machines.remove(Requester::NONE, machine.group()).await?;
        }
        Ok(())
    }

    /// The machines of a record that exist here. An adoption deletes one early if it needs the name.
    pub(super) fn followed(&self, record: &StandbyRecord) -> BTreeMap<u64, FollowedMachine> {
        let (catalog, mut machines) = (self.catalog.load(), record.machines.clone());
        machines.retain(|_, machine| catalog.machine_of(GroupId(machine.group)).is_some());
        machines
    }

    /// Applies the record's cut, whose commit a crash or a cancelled step may have prevented.
    pub(super) async fn commit_cut(&self, record: &StandbyRecord) -> Result<(), Error> {
        let mut commits = Vec::new();
        for machine in self.followed(record).into_values() {
            let group = GroupId(machine.group);
            self.wait_open(group).await;
            commits.push(Commit { group, index: Index(machine.index), hash: None });
        }
        self.commit_copies(&commits).await
    }
}

/// Waits for a few requests to a location, which the disaster may have hit too.
pub(super) async fn answered<T>(
    repository: &Repository,
    requests: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(LOCATION_TIMEOUT, requests).await.unwrap_or_else(|_| {
        let location = repository.location();
        Err(Error::DeadlineExceeded(format!("{location} has not answered within {LOCATION_TIMEOUT:?}")))
    })
}

/// Why the archive is read.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ReadPurpose {
    KeepingUp,
    /// For a promotion that waits for all of it.
    Promotion,
    /// For a promotion that may stop reading at any moment, so that the standby must keep its cut.
    HurriedPromotion,
}

/// A backup with which the standby could not start over.
struct UnreadableBackup {
    id: String,
    why: Error,
    since: Clock,
}

/// Moves the standby's cut. Exists while the archive is locked.
struct Follower<'a> {
    backups: &'a Arc<Backups>,
    reader: &'a mut ArchiveReader,
    purpose: ReadPurpose,
    /// The oldest coverage that was read and that the cut has not reached. The latest may always be ahead.
    unreached: Option<Coverage>,
    /// The end of the last coverage that was read.
    covered_ms: u64,
    /// Started when that has last changed.
    covered: Clock,
    /// The same, and also when no log had entries beyond it.
    unchanged: Clock,
    unreadable: Option<UnreadableBackup>,
}

impl<'a> Follower<'a> {
    fn new(backups: &'a Arc<Backups>, reader: &'a mut ArchiveReader, purpose: ReadPurpose) -> Self {
        let clock = Clock::start();
        Follower {
            backups,
            reader,
            purpose,
            unreached: None,
            covered_ms: 0,
            covered: clock,
            unchanged: clock,
            unreadable: None,
        }
    }

    async fn keep_up(&mut self) {
        let mut is_committed = false;
        loop {
            let mut result = Ok(true);
            if !is_committed {
                result = self.backups.commit_cut(&self.record()).await.map(|()| true);
            }
            if result.is_ok() {
                result = self.step().await;
            }
            is_committed = result.is_ok();
            let problem = result.as_ref().err().map(ToString::to_string);
            let former =
                std::mem::replace(&mut *self.backups.context.following.problem.lock(), problem.clone());
            if let Some(why) = problem.filter(|why| Some(why) != former.as_ref()) {
                tracing::error!(why, "the standby stays at its last cut");
            }
            match result {
                Ok(true) => {}
                Ok(false) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    fn record(&self) -> Arc<StandbyRecord> {
        self.backups.context.following.record().unwrap_or_default()
    }

    /// Moves to a later cut, or starts over. Returns whether it has done either.
    async fn step(&mut self) -> Result<bool, Error> {
        let record = self.record();
        if let Some(why) = &record.divergence {
            return Err(Error::Damaged(why.clone()));
        }
        self.backups.router.check_disks()?;
        if self.reader.cluster != record.cluster {
            *self.reader = ArchiveReader::new(self.reader.repository.clone(), record.cluster);
        }

        let claims = self.reader.repository.claims().await?;
        let switched = self.follow_successor(&claims).await;
        if matches!(switched, Ok(true)) || self.advance_or_skip().await? {
            return Ok(true);
        }

        switched?;
        if self.purpose == ReadPurpose::KeepingUp {
            self.check_source(&claims)?;
        }
        Ok(false)
    }

    /// Starts over with the cluster that has taken over from the followed one. Returns whether there is one.
    async fn follow_successor(&mut self, claims: &Claims) -> Result<bool, Error> {
        let followed = self.reader.cluster;
        let claim = claims.archiver(claims.history_of(followed));
        if claim.cluster == followed {
            return Ok(false);
        }

        let reader = ArchiveReader::new(self.reader.repository.clone(), claim.cluster);
        let switch = async {
            reader.repository.authenticate_claim(claim).await?;
            let newest = reader.next_backup("", &Indexes::new()).await?;
            let newest =
                newest.ok_or_else(|| Error::NotFound("it has yet to take its first backup".into()))?;
            self.start_over(&reader, &newest).await
        };
        switch.await.map(|()| true).map_err(|why| {
            Error::FailedPrecondition(format!(
                "the cluster {:016x} has taken over from the cluster {followed:016x}, and cannot be followed \
                 yet: {why}",
                claim.cluster
            ))
        })
    }

    /// Fails if the archive no longer has the history's latest commands.
    fn check_source(&self, claims: &Claims) -> Result<(), Error> {
        let holder = claims.holder(claims.history_of(self.reader.cluster));
        if holder.cluster == self.backups.peers.cluster() {
            let why = "its promotion has fenced the first cluster, and is unfinished: run `statehouse \
                       cluster promote`";
            return Err(Error::FailedPrecondition(why.into()));
        }
        if holder.kind == ClaimKind::Promoted {
            return Err(Error::FailedPrecondition(format!(
                "another standby was promoted, as the cluster {:016x}: start this one again with an empty \
                 data directory, and let it follow that cluster's location",
                holder.cluster
            )));
        }
        if Duration::from_nanos(self.covered.elapsed_ns()) >= SILENCE {
            self.reader.check_unreplaced(claims)?;
        }
        Ok(())
    }

    /// Advances. If objects are missing or damaged, starts over with a backup that is beyond them.
    async fn advance_or_skip(&mut self) -> Result<bool, Error> {
        let is_lost =
            |result: &Result<bool, Error>| matches!(result, Err(Error::NotFound(_) | Error::Damaged(_)));
        let mut advanced = self.advance().await;
        if is_lost(&advanced) && self.record().divergence.is_none() {
            // Pruning may have deleted an object between the list and the read.
            self.backups.commit_cut(&self.record()).await?;
            advanced = self.advance().await;
        }

        let record = self.record();
        if !is_lost(&advanced) || record.divergence.is_some() || record.backup.is_empty() {
            return advanced;
        }
        let cut = record.machines.iter().map(|(group, it)| (*group, it.index)).collect();
        let reader = ArchiveReader::new(self.reader.repository.clone(), record.cluster);
        match reader.next_backup("", &Indexes::new()).await? {
            Some(newest) if newest.manifest.id() > record.backup && newest.skips_entries_after(&cut)? => {
                tracing::warn!(
                    why = advanced.err().map(|why| why.to_string()),
                    "the archived log does not lead on"
                );
                self.start_over(&reader, &newest).await.map(|()| true)
            }
            _ => advanced,
        }
    }

    /// Gives up the cut, so that the next step adopts the newest backup of the reader's cluster.
    async fn start_over(&mut self, reader: &ArchiveReader, newest: &ArchivedBackup) -> Result<(), Error> {
        let id = newest.manifest.id();
        if self.purpose == ReadPurpose::HurriedPromotion {
            return Err(Error::FailedPrecondition(format!("the standby has yet to restore the backup {id}")));
        }
        if let Some(known) = &self.unreadable
            && known.id == id
            && known.since.now().monotonic_ms < UNREADABLE_MS
        {
            return Err(known.why.clone());
        }

        self.check_version(ClusterVersion(newest.manifest.cluster_version)).await?;
        if let Err(why) = reader.check_readable(newest).await {
            self.unreadable = Some(UnreadableBackup { id, why: why.clone(), since: Clock::start() });
            return Err(why);
        }

        let cluster = reader.cluster;
        tracing::warn!(cluster = format!("{cluster:016x}"), backup = id, "the standby starts over");
        let reset = move |record: &mut StandbyRecord| {
            record.cluster = cluster;
            record.backup.clear();
            record.machines.clear();
        };
        self.backups.change_record(StandbyPhase::Following, reset).await?;
        *self.reader = ArchiveReader::new(reader.repository.clone(), cluster);
        self.unreached = None;
        Ok(())
    }

    /// Moves to a later cut of the followed cluster. Returns whether there was one.
    async fn advance(&mut self) -> Result<bool, Error> {
        let (backups, record) = (self.backups, self.record());
        let machines = backups.followed(&record);
        let mut cut: Indexes = record.machines.iter().map(|(group, it)| (*group, it.index)).collect();
        let next = self.reader.next_backup(&record.backup, &cut).await;
        let mut stretches = Vec::new();
        // Without one of its machines, the cut can move only to the backup whose adoption has deleted that.
        if !record.backup.is_empty() && machines.len() == cut.len() {
            let coverage = self.reader.coverage(&record.backup).await?;
            if std::mem::replace(&mut self.covered_ms, coverage.until_ms) != coverage.until_ms {
                self.covered = Clock::start();
                self.unchanged = self.covered;
            }
            let reads_all =
                self.purpose != ReadPurpose::KeepingUp || self.unchanged.now().monotonic_ms >= STALLED_MS;
            let modules = backups.catalog.load().modules.keys().copied().collect();
            let from = Advance {
                cut: &cut,
                modules: &modules,
                coverage: &coverage,
                next: next.as_ref().ok().and_then(Option::as_deref),
                reads_all,
            };
            stretches = self.reader.advance(&from).await?;
            if reads_all && stretches.is_empty() {
                self.unchanged = Clock::start();
            }
            cut.extend(stretches.iter().filter_map(|it| Some((it.group, it.entries.last()?.index))));
            self.copy(&stretches, &machines).await?;
            self.note_coverage(coverage, &cut);
        }
        if !stretches.is_empty() {
            return Ok(true);
        }
        match next? {
            Some(next) => self.adopt(&next, &record).await,
            None => Ok(false),
        }
    }

    /// Moves the cut to the ends of these stretches.
    async fn copy(
        &self,
        stretches: &[Stretch],
        machines: &BTreeMap<u64, FollowedMachine>,
    ) -> Result<(), Error> {
        if stretches.is_empty() {
            return Ok(());
        }
        self.check_version(stretches.iter().map(|it| it.version).max().unwrap_or_default()).await?;
        let group_of = |stretch: &Stretch| GroupId(machines[&stretch.group].group);
        self.backups
            .append_copies(stretches.iter().map(|it| uncommitted(group_of(it), it)).collect())
            .await?;
        let (mut moved, commits) =
            (machines.clone(), Vec::from_iter(stretches.iter().map(|it| commit_of(group_of(it), it))));
        for (stretch, commit) in stretches.iter().zip(&commits) {
            moved.insert(stretch.group, FollowedMachine { group: commit.group.0, index: commit.index.0 });
        }
        self.backups.change_record(StandbyPhase::Following, |record| record.machines = moved).await?;
        self.backups.commit_copies(&commits).await
    }

    async fn check_version(&self, needed: ClusterVersion) -> Result<(), Error> {
        self.backups.catalog.check_version(needed, "the first cluster's data").await
    }

    fn note_coverage(&mut self, coverage: Coverage, cut: &Indexes) {
        let is_reached = |coverage: &Coverage| {
            coverage.last_indexes.iter().all(|(group, last)| cut.get(group).is_none_or(|index| index >= last))
        };
        for coverage in self.unreached.take().into_iter().chain([coverage]) {
            if is_reached(&coverage) {
                self.backups.context.following.complete_ms.fetch_max(coverage.until_ms, Ordering::Relaxed);
            } else {
                self.unreached.get_or_insert(coverage);
            }
        }
    }

    /// Takes the catalog of a backup, and moves to its cut. Returns false if entries of that cut have yet to
    /// be archived.
    async fn adopt(&self, backup: &ArchivedBackup, record: &StandbyRecord) -> Result<bool, Error> {
        let (backups, manifest) = (self.backups, &backup.manifest);
        self.check_version(ClusterVersion(manifest.cluster_version)).await?;
        let mut machines = backups.followed(record);
        let groups: HashSet<u64> = manifest.machines.iter().map(|machine| machine.group).collect();
        let gone = Vec::from_iter(machines.extract_if(.., |group, _| !groups.contains(group)));
        // The modules come first, because the entries may need them.
        self.reader.restore(&Local(backups), manifest, &HashSet::new()).await?;
        for (group, machine) in &mut machines {
            if !self.extend(backup, *group, machine, false).await? {
                return Ok(false);
            }
        }
        backups.delete_unfollowed(record).await?;
        let names: HashSet<&String> = manifest.machines.iter().map(|machine| &machine.name).collect();
        for group in gone.into_iter().map(|(_, machine)| GroupId(machine.group)) {
            if names.contains(&backups.name_of(group)) {
                backups.machines.remove(Requester::NONE, group).await?;
            }
        }
        // Before the machines, which must never be open to callers without the right.
        let users_hash = self.mirror_rules(manifest, record).await?;
        let new: HashSet<u64> = groups.iter().copied().filter(|it| !machines.contains_key(it)).collect();
        self.reader.restore(&Local(backups), manifest, &new).await?;
        for saved in manifest.machines.iter().filter(|saved| new.contains(&saved.group)) {
            let group = backups.router.find_local(&saved.name)?.record.group;
            let mut machine = FollowedMachine { group, index: saved.head()?.index.0 };
            if !self.extend(backup, saved.group, &mut machine, true).await? {
                return Ok(false);
            }
            machines.insert(saved.group, machine);
        }
        self.mirror_replicas(manifest, &machines).await?;
        let id = manifest.id();
        let store = move |record: &mut StandbyRecord| {
            (record.backup, record.machines, record.users_hash) = (id, machines, users_hash);
        };
        backups.change_record(StandbyPhase::Following, store).await?;
        let record = self.record();
        tracing::info!(backup = record.backup, "the standby has adopted a backup");
        backups.commit_cut(&record).await?;
        backups.delete_unfollowed(&record).await.map(|()| true)
    }

    /// Appends to a machine's log up to the cut of a backup. Returns false if entries have yet to be
    /// archived. The entries of a new machine are committed at once: it is deleted unless the adoption
    /// succeeds.
    async fn extend(
        &self,
        backup: &ArchivedBackup,
        source: u64,
        machine: &mut FollowedMachine,
        is_new: bool,
    ) -> Result<bool, Error> {
        let (backups, group) = (self.backups, GroupId(machine.group));
        while backup.indexes.get(&source).is_some_and(|index| machine.index < *index) {
            let stretch = self.reader.toward(backup, source, machine.index).await?;
            let Some(last) = stretch.entries.last() else { return Ok(false) };
            if let Some(module) = stretch.upgrades()?.into_iter().find(|it| !backups.module_cache.has(*it)) {
                return Err(Error::NotFound(format!(
                    "no backup has the module {module}, which the log of {:?} needs: the standby goes on \
                     after the first cluster's next backup",
                    backups.name_of(group)
                )));
            }
            self.check_version(stretch.version).await?;
            backups.append_copies(vec![uncommitted(group, &stretch)]).await?;
            machine.index = last.index;
            if is_new {
                backups.commit_copies(&[commit_of(group, &stretch)]).await?;
            }
        }
        Ok(true)
    }

    /// Takes the number of replicas that each machine of a backup is to have.
    async fn mirror_replicas(
        &self,
        backup: &Manifest,
        machines: &BTreeMap<u64, FollowedMachine>,
    ) -> Result<(), Error> {
        for saved in &backup.machines {
            let record = MachineRecord::decode(saved.record.clone()).map_err(|why| {
                Error::Damaged(format!(
                    "the backup {} has no valid record of {:?}: {why}",
                    backup.id(),
                    saved.name
                ))
            })?;
            let group = machines[&saved.group].group;
            let present = self.backups.catalog.load().machine_of(GroupId(group)).map(|it| it.replicas_wanted);

            if present != Some(record.replicas_wanted) {
                let count = ReplicaCount { group, replicas: record.replicas_wanted, silent: Vec::new() };
                self.backups.router.change_balance(Requester::NONE, BalanceChange::Replicas(count)).await?;
            }
        }
        Ok(())
    }

    /// Takes the rules and the destinations of a backup. Returns the hash of its users.
    async fn mirror_rules(&self, backup: &Manifest, record: &StandbyRecord) -> Result<String, Error> {
        let rules = backup.rules.clone().unwrap_or_default();
        let users_hash = blake3::hash(&rules.users.concat()).to_string();
        let mirror = Mirror {
            enabled: rules.enabled,
            users: rules.users,
            roles: rules.roles,
            destinations: backup.destinations.values().cloned().collect(),
            secret: token_secret(),
            revokes_tokens: users_hash != record.users_hash,
            cluster: backup.cluster,
        };
        let command = mirror.command();
        if command.len() > RULES_BYTES_MAX {
            return Err(Error::TooLarge(format!(
                "the users, roles, bindings, destinations and records of upgrades of the backup {} have {} \
 bytes, and a standby's limit is {RULES_BYTES_MAX}: remove some in the first cluster",
                backup.id(),
                command.len()
            )));
        }
        let (_, index) = self.backups.router.command_catalog(Requester::NONE, command).await?;
        self.backups.router.wait_applied(&self.backups.catalog.replica, index).await.map(|()| users_hash)
    }
}

fn uncommitted(group: GroupId, stretch: &Stretch) -> CopiedEntries {
    let entry = |it: &ArchivedEntry| Entry {
        index: Index(it.index),
        term: Term(it.term),
        kind: EntryKind::Batch,
        data: it.batch.clone(),
    };
    CopiedEntries { group, entries: stretch.entries.iter().map(entry).collect(), commit: Index(0) }
}

fn commit_of(group: GroupId, stretch: &Stretch) -> Commit {
    Commit { group, index: Index(stretch.entries.last().map_or(0, |last| last.index)), hash: stretch.hash() }
}

/// This node as the target of a restore.
struct Local<'a>(&'a Arc<Backups>);

impl BackupEndpoint for Local<'_> {
    async fn export(&self, step: ExportStep) -> Result<StepResponse, Error> {
        self.0.export(step).await
    }

    async fn import(&self, step: ImportStep) -> Result<StepResponse, Error> {
        self.0.import(Requester::NONE, step).await
    }
}
