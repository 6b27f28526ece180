//! Describes and changes the fence in the catalog, and watches the node's location for one.

use std::sync::Arc;
use std::time::Duration;

use super::Backups;
use super::follow::answered;
use crate::backup::fence::{FenceWatcher, LOOK_INTERVAL};
use crate::backup::{BackupEndpoint, FenceChange, Repository};
use crate::catalog::Succession;
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::messages::backup::{Fence, FenceStatus};
use crate::node::background;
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
            FenceWatcher::new(node, repository, &on_sight).look().await?;
            self.check_unemptied(repository).await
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

    /// Warns until the next start if the location has lost the backups that it had. The real location, with
    /// its fence, may be on a volume that is not mounted.
    async fn check_unemptied(&self, repository: &Repository) -> Result<(), Error> {
        let directory = self.directory.clone();
        let known = background::blocking("reading a location", move || directory.read_archive()).await??;
        if known == Some(archive_line(repository)) && !repository.has_backups().await? {
            let problem = format!(
                "{} had lost all backups when this node started, so the cluster may miss a fence: mount its \
                 volume. If it was emptied on purpose, restart the node",
                repository.location()
            );
            self.context.following.note_location(LocationUse::Returning, Some(problem));
        }
        Ok(())
    }

    /// Records the location for [`check_unemptied`](Self::check_unemptied), as soon as it has a backup.
    async fn remember_archive(&self, repository: &Repository) {
        // The watcher reports a location that does not answer.
        while !repository.has_backups().await.unwrap_or(false) {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }

        let directory = self.directory.clone();
        let line = archive_line(repository);
        let write = move || directory.write_archive(&line).map_err(Error::from);
        if let Err(why) =
            background::blocking("writing a location", write).await.map_err(Error::from).flatten()
        {
            tracing::warn!(%why, "the next start cannot notice that the location was emptied");
        }
    }

    /// Goes on obeying the claims until the node stops.
    pub async fn watch_fence(&self, node: &impl BackupEndpoint, repository: Arc<Repository>) {
        let on_sight = |fence: Option<Fence>| self.catalog.note_sighted_fence(fence);
        let report = |problem| self.context.following.note_location(LocationUse::Watching, problem);
        let mut watcher = FenceWatcher::new(node, &repository, &on_sight);
        tokio::join!(Box::pin(watcher.run(report)), self.remember_archive(&repository));
    }
}

/// A location's name on one line.
fn archive_line(repository: &Repository) -> String {
    repository.location().escape_debug().to_string()
}
