//! Finds damage on this node's disk, and heals it from other nodes.
//!
//! Damage of the state database is recorded on disk and stops the node. The next start salvages the intact
//! machines. Each other replica is then halted, and takes the state of its leader.
//!
//! Promises: the log, with its votes and acknowledged entries, is never touched. The damaged files are
//! removed only when every machine is healed, or has left this node.
//!
//! # Layout
//! - `scrubs`: reads checksums; `startup`: salvages the state

mod scrubs;
mod startup;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

pub(in crate::node) use self::startup::{known_damage, open_state};
use super::background;
use super::base::Base;
use super::consistency::ConsistencyChecker;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::module_cache::ModuleCache;
use super::modules::Modules;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use super::router::Router;
use crate::error::{Error, Fault, REPAIR};
use crate::id::GroupId;
use crate::storage::directory::Directory;
use crate::storage::state::salvage;

/// The pause between two attempts.
const ROUND: Duration = Duration::from_secs(1);

/// The replicas that take a copy at the same time.
const AT_A_TIME: usize = 8;

/// Scrubs and heals.
pub(in crate::node) struct Healer {
    directory: Arc<Directory>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    module_cache: Arc<ModuleCache>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    consistency: Arc<ConsistencyChecker>,
}

impl Healer {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        modules: &Arc<Modules>,
        consistency: &Arc<ConsistencyChecker>,
    ) -> Healer {
        Healer {
            directory: base.directory.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            module_cache: base.module_cache.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            modules: modules.clone(),
            consistency: consistency.clone(),
        }
    }

    /// Waits until a damaged catalog has a fresh copy. The node must not act on the empty one.
    pub async fn heal_catalog(&self) -> Result<(), Error> {
        let replica = &self.catalog.replica;
        while replica.is_damaged() {
            self.lifecycle.check_alive()?;
            // It leads if no other replica had its last entries.
            if let Some(status) = self.router.group_status(replica.group).await {
                let voters = status.matched.iter().filter(|(id, _)| status.membership.voters.contains(&id.0));
                if let Some(&(to, _)) = voters.max_by_key(|(_, matched)| *matched) {
                    // The next round tries again.
                    let _ = self.router.transfer_to_ready(replica.group, to).await;
                }
            }
            // A sleeping group does not name its leader, so all nodes are asked.
            for peer in self.context.net.as_ref().map(|net| net.counters().peers).unwrap_or_default() {
                if replica.is_damaged()
                    && let Err(why) = self.consistency.reseed_from(peer.node, replica).await
                {
                    tracing::debug!(node = %peer.node, %why, "no copy of the catalog from this node");
                }
            }
            if replica.is_damaged() {
                tracing::warn!(
                    "the catalog is damaged: waiting for a copy from the cluster's leader, which needs \
                     release 0.5.0 or later. Otherwise: {REPAIR}"
                );
                tokio::time::sleep(ROUND).await;
            }
        }
        replica.halted().map_or(Ok(()), |why| Err(Error::Damaged(format!("the catalog is halted: {why}"))))
    }

    /// Runs until it is dropped.
    pub async fn heal(self: Arc<Self>) {
        let (path, mut may_have_copies) = (self.directory.state(), true);
        loop {
            let damage = self.context.damage.lock().clone();
            // Also lets the answer of the scrub that has found the damage reach its client.
            tokio::time::sleep(ROUND).await;
            // Until the others can do without this node, it serves the rows that it can read. A single node
            // gains nothing by a restart.
            if let Some(problem) = damage.state
                && self.catalog.load().nodes.len() > 1
                && self.router.is_dispensable()
                && salvage::missing_bytes(&path) == 0
            {
                return self.context.fail(Fault::new(format!(
                    "the state database is damaged, and the next start salvages it: {problem}"
                )));
            }
            if !self.module_cache.damaged().is_empty() {
                self.modules.fetch_missing().await;
            }
            if damage.replicas.is_empty() && std::mem::take(&mut may_have_copies) {
                let path = path.clone();
                let removed = background::blocking("removing files", move || salvage::remove_damaged(&path));
                if let Err(fault) = removed.await.flatten() {
                    tracing::warn!(%fault, "cannot remove a damaged database that is no longer needed");
                }
            }
            let groups = stream::iter(damage.replicas.into_keys());
            groups.for_each_concurrent(AT_A_TIME, |group| self.heal_replica(group)).await;
        }
    }

    async fn heal_replica(&self, group: GroupId) {
        let record = self.catalog.load().shared_machine_of(group).cloned();
        if let Some(record) = record.filter(|record| record.replica_on(self.router.id()).is_some()) {
            let Some(replica) = self.registry.replica_of(group) else { return };
            if replica.halted().is_some() {
                if record.replicas.len() < 2 {
                    return;
                }
                let copy = async {
                    self.consistency.reseed_from(self.router.leader_node(group).await?, &replica).await
                };
                if let Err(why) = copy.await {
                    return tracing::debug!(%group, %why, "a damaged replica has no fresh copy yet; retrying");
                }
            }
            tracing::info!(machine = record.name, "a damaged replica is healed");
        }
        self.context.damage.lock().replicas.remove(&group);
    }
}
