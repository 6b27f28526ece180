//! Finds damage on this node's disk, and heals it.
//!
//! Damage of the state database stops the node: at once if a command meets it, and otherwise when that is
//! safe. The next start salvages all readable rows. A replica with holes is then halted until they are
//! filled.
//!
//! Promises: the log, with its votes and acknowledged entries, is never touched. The damaged files are
//! removed only when each of their machines is whole again, here or on another node.
//!
//! # Layout
//! - `scrubs`: reads checksums; `verdict`: decides on a restart; `startup`: salvages the state
//! - `repairs`: fills the holes; `donors`: reads the rows of other replicas

mod donors;
mod repairs;
mod scrubs;
mod startup;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use self::donors::Pins;
pub(in crate::node) use self::startup::{known_damage, note_failed_start, open_state};
use super::background;
use super::base::Base;
use super::consistency::ConsistencyChecker;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::module_cache::ModuleCache;
use super::modules::Modules;
use super::replica::Replica;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use super::router::Router;
use crate::error::Error;
use crate::id::GroupId;
use crate::storage::directory::Directory;
use crate::storage::state::holes::Holes;
use crate::storage::state::set_aside::SetAside;

/// The pause between two looks at the known damage.
const ROUND: Duration = Duration::from_secs(1);

/// The pause after a failed repair doubles between these limits. It is at least as long as the attempt.
const PAUSE_MS_MIN: u64 = 250;
const PAUSE_MS_MAX: u64 = 4_000;

/// The replicas that are repaired at the same time.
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
    pins: Pins,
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
            pins: Pins::default(),
        }
    }

    /// Waits until a damaged catalog is whole again. The node must not act on the empty one.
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
            self.pins.expire(self.now_ms());
            self.repair_if_due(replica).await;
            if replica.is_damaged() {
                tokio::time::sleep(Duration::from_millis(PAUSE_MS_MIN)).await;
            }
        }
        replica.halted().map_or(Ok(()), |why| Err(Error::Damaged(format!("the catalog is halted: {why}"))))
    }

    /// Runs until it is dropped.
    pub async fn heal(self: Arc<Self>) {
        tokio::join!(self.watch_state(), self.keep_repairing());
    }

    async fn keep_repairing(self: &Arc<Self>) {
        let mut may_have_files = true;
        loop {
            let damage = self.context.damage.lock().clone();
            self.pins.expire(self.now_ms());
            if !self.module_cache.damaged().is_empty() {
                self.modules.fetch_missing().await;
            }
            for (group, problem) in damage.snapshots {
                if let Err(why) = self.replace_snapshot(group, problem).await {
                    tracing::warn!(%group, %why, "cannot replace a damaged snapshot; retrying");
                }
            }
            if damage.replicas.is_empty() && std::mem::take(&mut may_have_files) {
                self.remove_set_aside().await;
            }
            let pause = if damage.replicas.is_empty() { ROUND } else { Duration::from_millis(PAUSE_MS_MIN) };
            let groups = stream::iter(damage.replicas.into_keys());
            groups.for_each_concurrent(AT_A_TIME, |group| self.heal_replica(group)).await;
            tokio::time::sleep(pause).await;
        }
    }

    async fn heal_replica(&self, group: GroupId) {
        let record = self.catalog.load().shared_machine_of(group).cloned();
        match record {
            Some(record) if record.replica_on(self.router.id()).is_some() => {
                let Some(replica) = self.registry.replica_of(group) else { return };
                self.repair_if_due(&replica).await;
                if replica.is_damaged() || replica.ended() || self.has_holes(group).await {
                    return;
                }
                tracing::info!(machine = record.name, "a damaged replica is healed");
            }
            None if group != GroupId::CATALOG => {
                let path = self.directory.state();
                let keep = background::blocking("keeping files", move || SetAside::of(&path).mark_to_keep());
                if let Err(fault) = keep.await.flatten() {
                    return tracing::warn!(%fault, "cannot keep the files of a deleted machine; retrying");
                }
            }
            _ => {}
        }
        let mut damage = self.context.damage.lock();
        damage.replicas.remove(&group);
        damage.attempts.remove(&group);
    }

    /// Makes an attempt to repair a replica, and counts it if it fails.
    async fn repair_if_due(&self, replica: &Arc<Replica>) {
        let group = replica.group;
        let mut attempts = self.context.damage.lock().attempts.get(&group).cloned().unwrap_or_default();
        let begun_ms = self.now_ms();
        if !replica.is_damaged() || begun_ms < attempts.due_ms {
            return;
        }
        let Err(why) = self.repair(replica, attempts.count).await else { return };
        if !replica.is_damaged() {
            return;
        }
        let pause_ms = PAUSE_MS_MIN.saturating_mul(2_u64.saturating_pow(attempts.count)).min(PAUSE_MS_MAX);
        attempts.due_ms = self.now_ms() + pause_ms.max(self.now_ms() - begun_ms);
        attempts.count += 1;
        attempts.why = why.to_string();
        if attempts.count.is_power_of_two() {
            tracing::warn!(%group, attempts = attempts.count, %why, "a damaged replica is not whole yet");
        }
        self.context.damage.lock().attempts.insert(group, attempts);
    }

    async fn remove_set_aside(&self) {
        let path = self.directory.state();
        let removed = background::blocking("removing files", move || SetAside::of(&path).remove());
        if let Err(fault) = removed.await.flatten() {
            tracing::warn!(%fault, "cannot remove a damaged database that is no longer needed");
        }
    }

    /// Whether a group's rows are its whole state.
    fn is_stored(&self, group: GroupId) -> bool {
        self.registry.resident().iter().all(|machine| machine.record.group() != group)
    }

    /// Whether a replica still lacks rows. Another halt may have replaced that of the salvage.
    async fn has_holes(&self, group: GroupId) -> bool {
        let rows = self.context.state.snapshot_view(group);
        let holes = background::blocking("looking for holes", move || Holes::read(&*rows)).await;
        !matches!(holes.flatten(), Ok(None))
    }

    fn now_ms(&self) -> u64 {
        self.context.clock.now().monotonic_ms
    }
}
