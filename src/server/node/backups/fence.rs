//! Describes and changes the fence in the catalog, and watches the node's location for one.

use std::sync::Arc;
use std::time::Duration;

use super::Backups;
use super::follow::answered;
use crate::backup::fence::FenceWatcher;
use crate::backup::{BackupEndpoint, FenceChange, Repository};
use crate::catalog::Succession;
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::messages::backup::{Fence, FenceStatus};
use crate::node::following::LocationUse;
use crate::node::requester::Requester;

/// How long a start waits for a location that has answered once.
const FIRST_LOOK_TIMEOUT: Duration = Duration::from_secs(60);

impl Backups {
    /// The cluster's fence and history. Works during the node's start.
    pub async fn describe_fence(&self, confirm: bool) -> Result<FenceStatus, Error> {
        self.lifecycle.check_alive()?;
        if confirm {
            self.router.confirm_catalog().await?;
        }

        let cluster = self.peers.cluster();
        let Succession { history, fence, lifted } = self.catalog.load().succession;
        Ok(FenceStatus {
            cluster,
            history: history.unwrap_or(cluster),
            fence,
            lifted,
            wall_ms: self.context.cluster_clock.wall_ms(),
            sighted: self.catalog.sighted_fence(),
        })
    }

    /// Changes them, and waits until the nodes that can be reached have the change.
    pub async fn change_fence(
        &self,
        requester: &Requester,
        change: FenceChange,
    ) -> Result<FenceStatus, Error> {
        self.catalog.check_version(ClusterVersion::FENCES, "fences that bind all nodes").await?;
        let (_, index) = self.router.command_catalog(requester, Succession::command(change)).await?;

        let late = self.reports.wait_catalog_applied(index).await?;
        if !late.is_empty() {
            tracing::warn!(nodes = late.join(", "), "some nodes have yet to learn of a change of the fence");
        }
        self.describe_fence(false).await
    }

    /// Obeys the claims in the location of the node's archive, before any machine is open. A location that
    /// does not answer must not keep the cluster down.
    pub async fn look_for_fence(&self, node: &impl BackupEndpoint, repository: &Repository) {
        let on_sight = |fence: Option<Fence>| self.catalog.note_sighted_fence(fence);
        let look = async {
            answered(repository, repository.claims()).await?;
            FenceWatcher::new(node, repository, &on_sight).look().await
        };

        let why = match tokio::time::timeout(FIRST_LOOK_TIMEOUT, Box::pin(look)).await {
            Ok(Ok(())) => return,
            Ok(Err(why)) => why.to_string(),
            Err(_) => format!("it takes more than {FIRST_LOOK_TIMEOUT:?}"),
        };
        tracing::warn!(
            location = repository.location(),
            why,
            "the node starts before it has checked the claims"
        );
    }

    /// Goes on obeying them until the node stops.
    pub async fn watch_fence(&self, node: &impl BackupEndpoint, repository: Arc<Repository>) {
        let on_sight = |fence: Option<Fence>| self.catalog.note_sighted_fence(fence);
        let report = |problem| self.context.following.note_location(LocationUse::Watching, problem);
        match Box::pin(FenceWatcher::new(node, &repository, &on_sight).run(report)).await {}
    }
}
