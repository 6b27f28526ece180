//! Raises the cluster's version once every node supports the next one.
//!
//! The catalog's log orders the change. Formats and rules that earlier releases do not know come into use
//! after it, and nodes of those releases are rejected from then on, with the reason. Until then, each node
//! can go back to the release before.

use std::sync::Arc;
use std::time::Duration;

use super::ClusterMembership;
use crate::catalog::{Catalog, Change};
use crate::id::ClusterVersion;
use crate::node::requester::Requester;

/// Pause between two checks of what the nodes support.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

impl ClusterMembership {
    /// Raises the cluster's version as far as all nodes support it. Ends when there is no higher one.
    pub async fn raise_version(self: Arc<Self>) {
        loop {
            let catalog = self.catalog.load_full();
            let present = catalog.version();
            if present >= ClusterVersion::NEWEST {
                return;
            }
            let next = self.supported_by_all(&catalog).filter(|next| *next > present);
            if let Some(next) = next.filter(|_| self.catalog.replica.is_leader()) {
                match self.router.change_catalog(Requester::NONE, Change::RaiseVersion(next.0)).await {
                    Ok(_) => {
                        tracing::info!(version = %next, "all nodes support the next cluster version: it \
                        is in use now, and earlier releases cannot join any more")
                    }
                    Err(why) => tracing::info!(%why, "cannot raise the cluster version; retrying"),
                }
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// The newest version that all nodes support. `None` while a node is not connected: it may return with an
    /// earlier release.
    fn supported_by_all(&self, catalog: &Catalog) -> Option<ClusterVersion> {
        let peers = self.context.net.as_ref().map(|net| net.counters().peers).unwrap_or_default();
        let others = catalog.nodes.keys().filter(|node| **node != self.id);
        let supported = others.map(|node| {
            let peer = peers.iter().find(|peer| peer.node == *node && peer.connected)?;
            Some(peer.newest_version)
        });
        supported.chain([Some(ClusterVersion::NEWEST)]).min().flatten()
    }
}

/// Checks that `subject`, which supports versions up to `newest`, can take part in a cluster with the version
/// `present`. The error names both versions and the remedy.
pub fn check_supported(present: ClusterVersion, newest: ClusterVersion, subject: &str) -> Result<(), String> {
    if newest >= present {
        return Ok(());
    }
    Err(format!(
        "the cluster has version {present}, and {subject} supports versions up to {newest}: start it with a \
         release that supports version {present}, such as {}. Its data is unchanged",
        env!("CARGO_PKG_VERSION")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_that_is_too_old_learns_which_one_works() {
        let check =
            |present, newest| check_supported(ClusterVersion(present), ClusterVersion(newest), "node 7");
        assert_eq!((check(1, 1), check(1, 2), check(2, 2)), (Ok(()), Ok(()), Ok(())));
        let why = check(2, 1).unwrap_err();
        for part in
            ["the cluster has version 2", "node 7 supports versions up to 1", env!("CARGO_PKG_VERSION")]
        {
            assert!(why.contains(part), "{part:?} is not in: {why}");
        }
    }
}
