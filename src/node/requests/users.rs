//! Changes users and roles in the catalog.
//!
//! Promises: when a change returns, every node that can be reached decides by it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;

use crate::access::{self, Rules, RulesChange};
use crate::catalog::Change;
use crate::error::Error;
use crate::id::{ClusterVersion, GroupId, Index, NodeId};
use crate::node::Node;

/// How long a change waits for nodes to apply it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a login waits for the leader to confirm the rules. Operators also log in to repair a cluster that
/// has no leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two looks at a node.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// Users and roles.
impl Node {
    /// The users and roles, as of the last change that this node has applied.
    pub fn rules(&self) -> Arc<Rules> {
        self.inner.catalog.load().rules.clone()
    }

    /// Whether requests are checked by users and roles.
    pub fn has_rules(&self) -> bool {
        self.inner.catalog.load().rules.settings.enabled
    }

    /// Receives the revision of the rules whenever it changes.
    pub fn rules_changes(&self) -> watch::Receiver<u64> {
        self.inner.rules_changes.subscribe()
    }

    /// Waits until this node has every change of users and roles that any node had applied before the call.
    /// Returns `false` if the cluster does not confirm that in time.
    pub(crate) async fn confirm_rules(&self) -> bool {
        let Ok(_inside) = self.enter() else { return false };
        matches!(tokio::time::timeout(CONFIRM_TIMEOUT, self.confirm_catalog()).await, Ok(Ok(())))
    }

    /// Changes users or roles, and waits until the other nodes apply the change. Returns the names of those
    /// that cannot be reached or are too slow: they decide by the former rules until they have caught up.
    ///
    /// # Errors
    /// `NotFound`, `AlreadyExists`; `FailedPrecondition` if nobody could change the rules afterwards, or a
    /// node runs an earlier release.
    pub async fn change_rules(&self, action: RulesChange) -> Result<Vec<String>, Error> {
        let (version, what) = match &action {
            RulesChange::LimitUser(limits) if limits.leases_max.or(limits.state_bytes_max).is_some() => {
                (ClusterVersion::BACKUPS, "limits on the leases and the state of users")
            }
            RulesChange::LimitUser(_) => (ClusterVersion::LIMITS, "limits of users"),
            _ => (ClusterVersion::USERS, "users"),
        };
        self.check_version(version, what).await?;
        let change = Change::Access(access::Change { action: Some(action) });
        let (_, index) = self.change_catalog_at(change).await?;
        self.wait_applied(&self.inner.catalog_replica, index).await?;
        let catalog = self.inner.catalog.load_full();
        let others = catalog.nodes.values().filter(|node| node.node() != self.id());
        let late = others.map(|node| async {
            let applied = tokio::time::timeout(APPLY_TIMEOUT, self.wait_applied_at(node.node(), index)).await;
            applied.is_err().then(|| node.name.clone())
        });
        Ok(join_all(late).await.into_iter().flatten().collect())
    }

    /// Waits until a node has applied the catalog's log up to `index`.
    async fn wait_applied_at(&self, node: NodeId, index: Index) {
        loop {
            match self.replica_log_of(node, GroupId::CATALOG).await {
                Ok(log) if log.applied >= index.0 => return,
                Ok(_) | Err(_) => tokio::time::sleep(LOOK_INTERVAL).await,
            }
        }
    }
}
