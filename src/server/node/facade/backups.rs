//! The methods of [`Node`] for backups and restores.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::Node;
use crate::backup::{
    BackupEndpoint, ExportStep, FenceChange, ImportStep, Repository, Schedule, ScheduleEvent,
};
use crate::error::Error;
use crate::machine::outbox::Accounts;
use crate::messages::backup::{FenceStatus, StepResponse};
use crate::node::backups::{Promotion, PromotionRequest, ReadinessWatch};
use crate::node::following::{StandbyPhase, StandbyReport};

/// Backups and restores.
impl Node {
    /// Takes backups until the node stops. Failures show in the log, the metrics and the health checks. A
    /// standby begins when it is promoted. With an archived log, the node obeys a fence in that location.
    pub fn schedule_backups(&self, repository: Repository, schedule: Schedule) {
        let repository = Arc::new(repository);
        if schedule.archives_cluster() {
            self.watch_fence(repository.clone());
        }
        self.run_schedule(repository, schedule);
    }

    /// Obeys a fence in the location of the cluster's archive, until the node stops.
    pub(super) fn watch_fence(&self, repository: Arc<Repository>) {
        let node = self.clone();
        let lifecycle = &self.parts.base.lifecycle;
        let task = lifecycle.spawn(async move { node.parts.backups.watch_fence(&node, repository).await });
        lifecycle.tasks.lock().push(task);
    }

    /// Like [`schedule_backups`](Self::schedule_backups), for a node that was started with its archive, and
    /// so watches the fence already.
    #[doc(hidden)]
    pub fn run_schedule(&self, repository: Arc<Repository>, schedule: Schedule) {
        tracing::info!(location = repository.location(), "backups are scheduled");
        self.parts.base.context.metrics.health.backup_interval.set(schedule.every.as_secs() as i64);
        let (node, mut stopping) = (self.clone(), self.parts.base.lifecycle.stopping.subscribe());
        let task = self.parts.base.lifecycle.spawn_to_end(async move {
            tokio::select! {
                biased;
                () = node.parts.backups.await_promotion(&node, &repository, &schedule) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let stop = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
            let readiness = ReadinessWatch::new(&node.parts.backups, &repository);
            let report = |event: ScheduleEvent| {
                readiness.note(&event);
                node.parts.backups.record_backup(event);
            };

            let stopped = tokio::select! {
                stopped = schedule.work_until(&node, &repository, node.id().0, &report, stop) => stopped,
                never = Box::pin(readiness.run()) => match never {},
            };
            if let Err(why) = stopped {
                tracing::warn!(%why, "the backups may lack the last changes before the stop");
            }
        });
        self.parts.base.lifecycle.tasks.lock().push(task);
    }

    /// Makes a new node the standby of the cluster that archives its log in a repository, or lets a standby
    /// go on.
    #[doc(hidden)]
    #[inline(never)]
    pub fn follow(&self, repository: Repository) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.parts.backups.follow(repository))
    }

    /// The location that this node follows, or has followed.
    #[doc(hidden)]
    pub fn followed_location(&self) -> Option<String> {
        self.parts.base.context.following.record().map(|record| record.location.clone())
    }

    /// Whether this node was a standby, and its promotion has begun or ended.
    #[doc(hidden)]
    pub fn is_promoted(&self) -> bool {
        self.parts
            .base
            .context
            .following
            .record()
            .is_some_and(|record| record.phase != StandbyPhase::Following)
    }

    /// Fails on a standby that has yet to restore a backup.
    #[doc(hidden)]
    pub fn check_restored(&self) -> Result<(), Error> {
        self.parts.base.context.following.check_restored()
    }

    /// Also fails if the cluster is fenced.
    pub(crate) fn check_has_history(&self) -> Result<(), Error> {
        self.check_restored()?;
        self.parts.base.catalog.check_unfenced()
    }

    /// Makes a node that is about to [`follow`](Self::follow) refuse changes.
    pub(crate) fn expect_following(&self) {
        self.parts.base.context.following.expect_record();
    }

    #[doc(hidden)]
    pub fn is_standby(&self) -> bool {
        self.parts.base.context.following.is_standby()
    }

    /// Fails on a standby, and if the cluster is fenced.
    pub(crate) fn check_changeable(&self) -> Result<(), Error> {
        self.parts.base.context.following.check_changeable()?;
        self.parts.base.catalog.check_unfenced()
    }

    /// `None` if the node has never been a standby.
    pub(crate) fn standby_report(&self) -> Option<StandbyReport> {
        let context = &self.parts.base.context;
        context.following.report(context.cluster_clock.wall_ms())
    }

    /// Makes this standby a cluster of its own. That goes on if the caller goes away.
    pub(crate) async fn promote_standby(&self, request: PromotionRequest) -> Result<Promotion, Error> {
        let (backups, (done, result)) = (self.parts.backups.clone(), tokio::sync::oneshot::channel());
        self.parts.base.lifecycle.spawn(async move { drop(done.send(backups.promote(&request).await)) });
        result
            .await
            .map_err(|_| Error::Unavailable("the node is stopping: promote it after its start".into()))?
    }

    /// The accounts that a machine keeps of its messages.
    #[doc(hidden)]
    pub async fn accounts(&self, machine: &str) -> Result<Accounts, Error> {
        let machine = self.parts.router.find_ready(machine).await?;
        self.parts.router.accounts(&machine.record).await
    }

    /// The accounts of other machines with these, and the reasons why some may be missing.
    pub(crate) async fn accounts_with(
        &self,
        machines: Vec<String>,
    ) -> Result<(Vec<Accounts>, Vec<String>), Error> {
        self.parts.base.lifecycle.ready()?;
        self.parts.router.confirm_catalog().await?;
        Ok(self.parts.router.accounts_with(machines).await)
    }

    /// Runs a restore into this new node. If it does not succeed, the data directory cannot be served. Leases
    /// do not expire until the node is opened again, because their holders cannot renew them before.
    #[doc(hidden)]
    pub async fn all_or_nothing<T>(
        &self,
        restore: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.parts.backups.all_or_nothing(restore).await
    }
}

impl BackupEndpoint for Node {
    async fn export(&self, step: ExportStep) -> Result<StepResponse, Error> {
        self.parts.backups.export(step).await
    }

    async fn import(&self, step: ImportStep) -> Result<StepResponse, Error> {
        self.parts.backups.import(&self.requester, step).await
    }

    async fn read_accounts(&self, machines: Vec<String>) -> Result<(Vec<Accounts>, Vec<String>), Error> {
        self.accounts_with(machines).await
    }

    async fn describe_fence(&self, confirm: bool) -> Result<FenceStatus, Error> {
        self.parts.backups.describe_fence(confirm).await
    }

    async fn change_fence(&self, change: FenceChange) -> Result<FenceStatus, Error> {
        self.parts.backups.change_fence(&self.requester, change).await
    }
}
