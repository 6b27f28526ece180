//! Restores a backup: sends its modules, states, archived log, destinations and users to a cluster.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::sync::{Mutex, Semaphore};

use super::corrections::Correction;
use super::host_rows::HostRows;
use super::plan::{MachinePlan, RestorePlan, listed, read_entry};
use super::repository::Repository;
use super::selection::RestoreOptions;
use super::{
    BackupEndpoint, FenceChange, ImportStep, OnProgress, PIECE_BYTES, SMALL_STATE_BYTES_MAX, describe,
};
use crate::access::{ApplicationChange, BindingAction, PartKind, RoleRecord};
use crate::catalog::JournalChange;
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::messages::backup::{
    Content, Cursor, LogSegment, Manifest, Piece, RestoreMachine, SavedRules, StepResponse,
};

/// The machines that are restored at the same time. Small ones then share the flushes of the node.
const MACHINES_AT_A_TIME: usize = 64;
/// The machines whose data is sent at the same time: half of a node's transfers. A large one is alone.
const SENDERS_MAX: u32 = 8;
/// A machine with more segments of archived log counts as large.
const SMALL_SEGMENTS_MAX: usize = 2;

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The id of the backup.
    pub backup: String,
    /// The id of the cluster from which it was taken.
    pub cluster: u64,
    /// The new machines.
    pub machines: Vec<RestoredMachine>,
    /// The number of restored users.
    pub users: usize,
    /// The number of restored destinations of webhooks.
    pub destinations: usize,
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
    /// Whether it has an outbox, which stays paused until an operator resumes it.
    pub outbox_paused: bool,
}

/// Restores a backup. Never replaces a machine, a destination or a user that the cluster has.
pub async fn restore(
    cluster: &impl BackupEndpoint,
    repository: &Repository,
    options: &RestoreOptions,
    progress: OnProgress<'_>,
) -> Result<Restored, Error> {
    let work = async {
        let mut plan = RestorePlan::new(repository, options).await?;
        plan.authenticate(progress).await?;
        plan.warn_of_unchecked_replays()?;
        plan.skip_ids_seen_in(cluster).await?;
        plan.restore(cluster, progress).await
    };
    repository.reading(Box::pin(work)).await?
}

impl RestorePlan<'_> {
    /// Has the machines skip the ids that those of a cluster have received, or adds a warning.
    async fn skip_ids_seen_in(&mut self, cluster: &impl BackupEndpoint) -> Result<(), Error> {
        let present = describe(cluster).await?;
        if present.machines.is_empty() {
            return Ok(());
        }
        self.check_fits(&present)?;
        let names = Vec::from_iter(self.machines.iter().map(|machine| machine.saved.name.clone()));
        let read = cluster.read_accounts(names).await;
        let (others, unchecked) = read.unwrap_or_else(|why| (Vec::new(), vec![why.to_string()]));
        self.skip_ids_seen_by(&others);
        for why in unchecked {
            self.warnings.push(format!("new messages may reuse ids if a clock was set back: {why}"));
        }
        Ok(())
    }

    /// Fails unless the machines can be added to a cluster with this description.
    pub fn check_fits(&self, present: &Manifest) -> Result<(), Error> {
        check_version(self.backup.cluster_version, present.cluster_version)?;
        let taken: HashSet<&String> = present.machines.iter().map(|machine| &machine.name).collect();
        let names = self.machines.iter().map(|machine| machine.saved.name.clone());
        let (names, missing): (Vec<String>, Vec<String>) = names.partition(|name| taken.contains(name));
        let Some((name, others)) = names.split_first() else { return Ok(()) };
        let others = if others.is_empty() {
            String::new()
        } else {
            format!("The same holds for {}. ", listed(others))
        };
        Err(Error::AlreadyExists(format!(
            "the cluster has a machine {name:?} already: delete it first, or restore beside it with \
             --machine NAME --as NEW. {others}Nothing was restored{}",
            self.describe_missing(&missing, present)
        )))
    }

    /// Names the parts of the backup that a cluster lacks, so that an interrupted restore does not pass for a
    /// finished one. Empty if there are none.
    fn describe_missing(&self, machines: &[String], present: &Manifest) -> String {
        let mut parts = Vec::new();
        if !machines.is_empty() {
            parts.push(format!("machines ({})", listed(machines)));
        }
        if self.backup.destinations.keys().any(|name| !present.destinations.contains_key(name)) {
            parts.push("destinations".to_owned());
        }
        let has_users = |it: &Manifest| it.rules.as_ref().is_some_and(|rules| !rules.users.is_empty());
        if has_users(&self.backup) && !has_users(present) {
            parts.push("users".to_owned());
        }
        if parts.is_empty() || self.is_partial() {
            return String::new();
        }
        format!(
            ", and the cluster lacks {} of the backup. If a restore was interrupted, delete the machines \
             that it has finished, and run it again",
            parts.join(" and ")
        )
    }

    /// Restores only the machines at these positions of the plan.
    pub async fn restore_machines(
        &self,
        cluster: &impl BackupEndpoint,
        positions: Vec<usize>,
        progress: OnProgress<'_>,
    ) -> Result<Vec<RestoredMachine>, Error> {
        let present = describe(cluster).await?;
        Restorer::new(cluster, &present, self, progress).machines(positions).await
    }

    /// Restores only the modules and the machines.
    pub(super) async fn restore_with_modules(&self, cluster: &impl BackupEndpoint) -> Result<(), Error> {
        let present = describe(cluster).await?;
        let restorer = Restorer::new(cluster, &present, self, &|_, _| ());
        for module in &self.modules {
            restorer.module(&module.digest).await?;
        }
        restorer.machines((0..self.machines.len()).collect()).await.map(drop)
    }

    /// Carries out the plan.
    pub async fn restore(
        &self,
        cluster: &impl BackupEndpoint,
        progress: OnProgress<'_>,
    ) -> Result<Restored, Error> {
        let (backup, present) = (&self.backup, describe(cluster).await?);
        self.check_fits(&present)?;
        self.restore_reserved(cluster).await?;
        let restorer = Restorer::new(cluster, &present, self, progress);
        let mut restored = Restored {
            backup: backup.id(),
            cluster: backup.cluster,
            machines: restorer.machines((0..self.machines.len()).collect()).await?,
            users: 0,
            destinations: 0,
            warnings: self.warnings.clone(),
        };
        let journals = self.restore_grant_journals(cluster, &present).await?;
        if self.options.machine.is_some() {
            let wanted = std::mem::take(&mut *restorer.rollback_modules.lock().await);
            for module in &backup.modules {
                if wanted.contains(&module.digest[..])
                    && let Err(why) = restorer.module(&module.digest).await
                {
                    let digest = hex::encode(&module.digest);
                    restored.warnings.push(format!("a rollback may need the module {digest}, but {why}"));
                }
            }
            return Ok(restored);
        }
        for module in &backup.modules {
            restorer.module(&module.digest).await?;
        }
        restorer.destinations(&mut restored).await?;
        let bindings = self.restore_bindings(cluster, &mut restored.warnings).await?;
        let ((rules, mut applications), (own_rules, own_applications)) =
            (split_rules(backup), split_rules(&present));
        applications.retain(|saved| own_applications.iter().all(|own| own.name != saved.name));
        for application in &mut applications {
            // The cluster's own parts of the same names are not the application's.
            application.add.retain(|part| match part.kind() {
                PartKind::Machine => true,
                PartKind::Role | PartKind::Issuer => own_rules.is_none(),
                PartKind::Destination => !present.destinations.contains_key(&part.name),
                PartKind::Hook | PartKind::Schedule | PartKind::Site | PartKind::Routes => {
                    bindings.contains(part)
                }
            });
        }
        for application in applications {
            let record = SavedRules { roles: vec![application.command()], ..SavedRules::default() };
            cluster.import(ImportStep::Rules(record)).await?;
        }
        self.pass_on_history(cluster, &present, &mut restored.warnings).await;
        // Last, because the rules may lock this client out.
        match (rules, own_rules) {
            (Some(mut rules), None) => {
                // Again, because the restored grants would otherwise count as new.
                let granted = granted_machines(&rules);
                let journals = journals.into_iter().filter(|journal| granted.contains(&journal.machine));
                rules.roles.extend(journals.map(|journal| JournalChange::Restore(journal).command()));
                restored.users = rules.users.len();
                cluster.import(ImportStep::Rules(rules)).await?;
            }
            (Some(_), Some(_)) => restored
                .warnings
                .push("issuers, users and roles were not restored: the cluster has its own".into()),
            (None, _) => {}
        }
        Ok(restored)
    }

    /// Tells a cluster that had no machines `before` which history it continues now, or adds a warning.
    async fn pass_on_history(
        &self,
        cluster: &impl BackupEndpoint,
        before: &Manifest,
        warnings: &mut Vec<String>,
    ) {
        let is_whole = before.machines.is_empty() && self.backup.only.is_empty();
        if !is_whole || ClusterVersion(before.cluster_version) < ClusterVersion::FENCES {
            return;
        }

        let passed = async {
            let history = self.repository.claims().await?.history_of(self.backup.cluster);
            cluster.change_fence(FenceChange::History(history)).await
        };
        if let Err(why) = passed.await {
            warnings.push(format!(
                "the cluster will not fence the former one, and no standby will follow it on its own: {why}"
            ));
        }
    }
}

/// The users, roles and issuers of a manifest, if it has any, and the records of its applications.
fn split_rules(manifest: &Manifest) -> (Option<SavedRules>, Vec<ApplicationChange>) {
    let mut rules = manifest.rules.clone().unwrap_or_default();
    let applications = rules.roles.iter().filter_map(|it| ApplicationChange::of_command(it)).collect();
    rules.roles.retain(|it| {
        ApplicationChange::of_command(it).is_none()
            && BindingAction::of_command(it).is_none()
            && JournalChange::of_command(it).is_none()
    });
    (Some(rules).filter(|rules| *rules != SavedRules::default()), applications)
}

/// The machines that the grants of the roles name.
fn granted_machines(rules: &SavedRules) -> HashSet<String> {
    // The commands among the roles have other tags, and so decode without grants.
    let roles = rules.roles.iter().filter_map(|record| RoleRecord::decode(&record[..]).ok());
    roles.flat_map(|role| role.grants).map(|grant| grant.machine).collect()
}

/// Refuses data of a later version than the cluster's, which its replicas might apply in different ways.
fn check_version(of_data: u64, of_cluster: u64) -> Result<(), Error> {
    if of_data <= of_cluster {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "the backup is of cluster version {of_data}, and this cluster has {of_cluster}: {}",
        ClusterVersion::REMEDY
    )))
}

struct Restorer<'a, C> {
    cluster: &'a C,
    /// The version of that cluster.
    version: u64,
    plan: &'a RestorePlan<'a>,
    progress: OnProgress<'a>,
    /// In a restore of one machine: the digests of the modules to which it can be rolled back.
    rollback_modules: Mutex<HashSet<Vec<u8>>>,
    /// The digests of the modules that the cluster has. Locked while one is sent.
    modules: Mutex<HashSet<Bytes>>,
    senders: Semaphore,
    /// Whether a machine could not be restored. No further one begins then.
    has_failed: AtomicBool,
}

impl<'a, C: BackupEndpoint> Restorer<'a, C> {
    fn new(cluster: &'a C, present: &Manifest, plan: &'a RestorePlan<'a>, progress: OnProgress<'a>) -> Self {
        Restorer {
            cluster,
            version: present.cluster_version,
            plan,
            progress,
            rollback_modules: Mutex::default(),
            modules: Mutex::new(present.modules.iter().map(|module| module.digest.clone()).collect()),
            senders: Semaphore::new(SENDERS_MAX as usize),
            has_failed: AtomicBool::new(false),
        }
    }

    /// Restores the machines at these positions of the plan.
    async fn machines(&self, positions: Vec<usize>) -> Result<Vec<RestoredMachine>, Error> {
        let restore = |position: usize| async move {
            let restored = self.machine(&self.plan.machines[position]).await;
            restored.inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
        };
        // Runs to its end after a failure too: an abandoned transfer would keep its machine's name for
        // minutes.
        let results: Vec<_> =
            stream::iter(positions).map(restore).buffered(MACHINES_AT_A_TIME).boxed().collect().await;
        results.into_iter().filter_map(Result::transpose).collect()
    }

    /// Restores a machine unless another has failed.
    async fn machine(&self, plan: &MachinePlan) -> Result<Option<RestoredMachine>, Error> {
        let machine = &plan.saved;
        let (state, applied_state) = (machine.state.clone().unwrap_or_default(), machine.head()?);
        // A node holds the archived log in memory until the machine is restored.
        let is_small =
            state.bytes <= SMALL_STATE_BYTES_MAX as u64 && plan.segments.len() <= SMALL_SEGMENTS_MAX;
        let sender = self.senders.acquire_many(if is_small { 1 } else { SENDERS_MAX }).await;
        if self.has_failed.load(Ordering::Relaxed) {
            return Ok(None);
        }
        if let Some(module) = applied_state.module {
            self.module(&module.0).await?;
        }
        if let Some(correction) = &plan.correction {
            self.correction(correction).await?;
        }
        let request = RestoreMachine {
            machine: Some(plan.request(self.plan.accepts_data_loss)),
            keep_history: self.plan.options.keep_history,
        };
        let mut cursor = self.cluster.import(ImportStep::Machine(request)).await?.cursor.unwrap_or_default();
        let mut restored = RestoredMachine {
            name: machine.name.clone(),
            index: applied_state.index.0,
            time_ms: applied_state.time.0,
            outbox_paused: false,
        };
        let sent = async {
            let mut rows = self.plan.options.machine.is_some().then(HostRows::default);
            self.send_content(&mut cursor, &restored.name, &state, rows.as_mut()).await?;
            if let Some(rows) = rows {
                self.rollback_modules.lock().await.extend(rows.rollback_modules()?);
            }
            self.send_log(&mut cursor, plan, &mut restored).await
        };
        let sent = sent.await;
        // A node does not count a transfer that is finishing.
        let _large = (!is_small).then_some(sender);
        let end = self.end(cursor, sent).await?;
        Ok(Some(RestoredMachine { outbox_paused: end.outbox_paused, ..restored }))
    }

    /// Sends the destinations, with a warning for each that the cluster has already.
    async fn destinations(&self, restored: &mut Restored) -> Result<(), Error> {
        for record in self.plan.backup.destinations.values() {
            match self.cluster.import(ImportStep::Destination(record.clone())).await {
                Ok(_) => restored.destinations += 1,
                Err(Error::AlreadyExists(why)) => restored.warnings.push(why),
                Err(why) => return Err(why),
            }
        }
        Ok(())
    }

    /// Sends a module unless the cluster has it.
    async fn module(&self, digest: &[u8]) -> Result<(), Error> {
        let mut modules = self.modules.lock().await;
        if modules.contains(digest) {
            return Ok(());
        }
        let module = self.plan.modules.iter().rfind(|module| module.digest == digest);
        let module = module.ok_or_else(|| {
            Error::NotFound(format!(
                "no backup has the module {}: push it first, or choose an earlier time",
                hex::encode(digest)
            ))
        })?;
        let mut cursor =
            self.cluster.import(ImportStep::Module(module.clone())).await?.cursor.unwrap_or_default();
        let sent = self
            .send_content(&mut cursor, &module.label, &module.component.clone().unwrap_or_default(), None)
            .await;
        self.end(cursor, sent).await?;
        modules.insert(Bytes::copy_from_slice(digest));
        Ok(())
    }

    /// Sends a corrected module unless the cluster has it.
    async fn correction(&self, correction: &Correction) -> Result<(), Error> {
        let module = correction.module();
        let digest = module.digest.clone();
        let mut modules = self.modules.lock().await;
        if modules.contains(&digest) {
            return Ok(());
        }
        let mut cursor = self.cluster.import(ImportStep::Module(module)).await?.cursor.unwrap_or_default();
        let sent = self.send(&mut cursor, &correction.label, correction.component.clone()).await;
        self.end(cursor, sent).await?;
        modules.insert(digest);
        Ok(())
    }

    /// Sends the entries after the state, up to the end that is planned.
    async fn send_log(
        &self,
        cursor: &mut Cursor,
        plan: &MachinePlan,
        at: &mut RestoredMachine,
    ) -> Result<(), Error> {
        for &name in &plan.segments {
            let mut segment: LogSegment = self.plan.repository.segment(name).await?;
            segment.entries.retain(|entry| at.index < entry.index && entry.index <= plan.end);
            for entry in &segment.entries {
                let (batch, wall_ms) = read_entry(entry)?;
                check_version(batch.version, self.version)?;
                if let Some(module) = batch.upgrade() {
                    self.module(&module.0).await?;
                }
                (at.index, at.time_ms) = (entry.index, if wall_ms == 0 { at.time_ms } else { wall_ms });
            }
            let framed =
                [&(segment.encoded_len() as u32).to_le_bytes()[..], &segment.encode_to_vec()].concat();
            self.send(cursor, &at.name, framed.into()).await?;
        }
        Ok(())
    }

    async fn send_content(
        &self,
        cursor: &mut Cursor,
        name: &str,
        content: &Content,
        mut rows: Option<&mut HostRows>,
    ) -> Result<(), Error> {
        let mut chunks = self.plan.repository.read(content);
        while let Some(chunk) = chunks.try_next().await? {
            if let Some(rows) = &mut rows {
                rows.feed(&chunk);
            }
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
    async fn end(&self, cursor: Cursor, sent: Result<(), Error>) -> Result<StepResponse, Error> {
        let step = if sent.is_ok() { ImportStep::Finish(cursor) } else { ImportStep::Cancel(cursor) };
        let ended = self.cluster.import(step).await;
        sent.and(ended)
    }
}
