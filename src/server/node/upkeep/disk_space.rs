//! Watches the free space of the disk, keeps the reserve, and frees the space of deleted data when the disk
//! is full.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::idle_compaction::IdleCompaction;
use super::log_expiry::LogExpiry;
use super::periodic::PeriodicThread;
use crate::error::{Error, Fault};
use crate::id::NodeId;
use crate::kv::Call;
use crate::kv::messages::StatusRequest;
use crate::machine::batch::{Act, Operation};
use crate::machine::outcome::Outcome;
use crate::messages::Consistency;
use crate::node::base::Base;
use crate::node::commands::Commands;
use crate::node::config::NodeConfig;
use crate::node::disk::{DiskLevel, LevelTracker};
use crate::node::local_catalog::LocalCatalog;
use crate::node::module_cache::builtin::is_builtin_kv;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::Machine;
use crate::node::replica::registry::Registry;
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::node::rpc::RpcMethod;
use crate::storage::space::{DiskSpace, Reserve};

/// Pause between two alarms to the other nodes, and between two searches for compacted history.
const ALARM_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest pause between two compactions of the databases.
const RECLAIM_PAUSE_MS: u64 = 1_000;

/// Measures the disk once, and starts the thread that continues to.
pub fn start_monitor(config: &NodeConfig, context: Arc<NodeContext>) -> Result<PeriodicThread, Fault> {
    let total_bytes = DiskSpace::of(&config.data_dir).map_or(0, |space| space.total_bytes);
    let mut monitor = DiskMonitor {
        root: config.data_dir.clone(),
        free_bytes_min: config.disk_free_bytes_min,
        reserve_bytes: config.disk_reserve_bytes.min(total_bytes / 8),
        tracker: LevelTracker::default(),
    };
    monitor.round(&context);
    PeriodicThread::start("disk", context.clone(), move |_| {
        monitor.round(&context);
        Ok(())
    })
}

struct DiskMonitor {
    root: PathBuf,
    free_bytes_min: u64,
    reserve_bytes: u64,
    tracker: LevelTracker,
}

impl DiskMonitor {
    fn round(&mut self, context: &NodeContext) {
        let buffer_bytes = context.state.extra_buffer_bytes() as u64;
        let level =
            DiskSpace::of(&self.root).map_or(DiskLevel::Normal, |space| self.level(space, buffer_bytes));
        match (context.disks.own() >= DiskLevel::Full, level >= DiskLevel::Full) {
            (false, true) => tracing::error!("the disk is full: only deletions and compactions are accepted"),
            (true, false) => tracing::info!("the disk has room again"),
            _ => {}
        }
        context.disks.set_own(level, context.clock.now().monotonic_ms);
    }

    /// Returns the level of the disk, and sets the reserve aside or releases it. While there is room, the
    /// reserve also covers the state's `buffer_bytes` beyond their usual size.
    fn level(&mut self, space: DiskSpace, buffer_bytes: u64) -> DiskLevel {
        let reserve = Reserve::of(&self.root);
        let free_bytes_min = self.free_bytes_min.min(space.total_bytes / 4);
        let owed_bytes = self.reserve_bytes.saturating_sub(reserve.bytes());
        let level = self.tracker.next(space.free_bytes, owed_bytes, free_bytes_min);
        // Up to half as much again waits to be drained.
        let whole_bytes = self.reserve_bytes + 2 * buffer_bytes;
        let changed = if space.free_bytes < free_bytes_min / 2 || level == DiskLevel::Critical {
            reserve.release()
        } else if level < DiskLevel::Full && owed_bytes > 0 && space.free_bytes >= 2 * owed_bytes {
            reserve.set_aside(self.reserve_bytes)
        } else if self.reserve_bytes > 0
            && reserve.bytes() < whole_bytes
            && space.free_bytes >= 2 * free_bytes_min + whole_bytes
        {
            reserve.set_aside(whole_bytes)
        } else {
            Ok(())
        };
        if let Err(error) = changed
            && std::mem::take(&mut self.reserve_bytes) > 0
        {
            tracing::warn!(%error, "cannot keep a reserve on this disk: the node may not start when it is \
                full");
        }
        level
    }
}

/// Starts the thread that compacts the databases while the disk is full, or the node is quiet.
/// The thread also keeps compactions small while space is short.
pub fn start_reclaimer(context: Arc<NodeContext>, registry: Arc<Registry>) -> Result<PeriodicThread, Fault> {
    let (mut due_ms, mut was_short, mut idle) = (0, false, IdleCompaction::default());
    let mut compaction_threads = 0;
    let mut expiry = LogExpiry::new();
    PeriodicThread::start("reclaim", context.clone(), move |stopping| {
        if let Err(error) = context.state.fit_compactions(&mut compaction_threads) {
            tracing::warn!(%error, "cannot adapt the number of compactions to the free space of the disk");
        }
        let is_short = context.disks.own() >= DiskLevel::Low;
        if std::mem::replace(&mut was_short, is_short) != is_short
            && let Err(error) = context.state.limit_backlog(is_short)
        {
            tracing::warn!(%error, "cannot adapt compactions to the free space of the disk");
        }
        let begun_ms = context.clock.now().monotonic_ms;
        if stopping || begun_ms < due_ms {
            return Ok(());
        }
        if context.disks.own() < DiskLevel::Full {
            expiry.round(&context, &registry, begun_ms)?;
            return idle.round(&context, &registry);
        }
        context.log.compact_deleted()?;
        context.state.compact_deleted()?;
        let now_ms = context.clock.now().monotonic_ms;
        due_ms = now_ms + RECLAIM_PAUSE_MS.max(now_ms - begun_ms);
        Ok(())
    })
}

/// The tasks that run while a disk is full: alarms to the other nodes, and compactions.
pub(in crate::node) struct DiskUpkeep {
    id: NodeId,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    router: Arc<Router>,
    commands: Arc<Commands>,
}

impl DiskUpkeep {
    pub fn new(base: &Base, router: &Arc<Router>, commands: &Arc<Commands>) -> DiskUpkeep {
        DiskUpkeep {
            id: base.id,
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            router: router.clone(),
            commands: commands.clone(),
        }
    }

    /// Sends alarms to the other nodes while this node's disk is full, or nearly so.
    pub async fn send_disk_alarms(self: Arc<Self>) {
        loop {
            tokio::time::sleep(ALARM_INTERVAL).await;
            let level = self.context.disks.own();
            if level >= DiskLevel::Low {
                let catalog = self.catalog.load_full();
                let others = catalog.nodes.keys().filter(|node| **node != self.id);
                // A node that misses an alarm gets the next one.
                join_all(
                    others.map(|node| {
                        self.router.ask(*node, RpcMethod::DiskAlarm(level.into()), ALARM_INTERVAL)
                    }),
                )
                .await;
            }
        }
    }

    /// While a disk is full, finishes the compactions of the key-value machines that this node leads. They
    /// otherwise remove their history in steps, with later writes.
    pub async fn finish_compactions(self: Arc<Self>) {
        loop {
            tokio::time::sleep(ALARM_INTERVAL).await;
            if self.router.full_disks().is_empty() {
                continue;
            }
            for machine in self.registry.all().iter().filter(|machine| is_builtin_kv(machine.module)) {
                if let Err(why) = self.finish_compaction(machine).await {
                    tracing::debug!(machine = machine.record.name, %why, "cannot finish a compaction; \
                        retrying");
                }
            }
        }
    }

    async fn finish_compaction(&self, machine: &Machine) -> Result<(), Error> {
        let Some(replica) = machine.replica().filter(|replica| replica.is_leader()) else { return Ok(()) };
        let request = bytes::Bytes::from(StatusRequest {}.to_envelope());
        loop {
            let applied_state = replica.read_state().applied;
            let local = Consistency::Local { min_index: applied_state.index };
            let query = self.commands.query(Requester::NONE, &machine.record.name, request.clone(), local);
            let answer = query.await?.outcome.ok();
            let status = answer.and_then(|answer| StatusRequest::answer(&answer).ok()).unwrap_or_default();
            let compacted = u64::try_from(status.compact_revision).unwrap_or(0);
            let operation = match status.compacting {
                _ if compacted > applied_state.history_first.0 => Act::Trim(compacted).into(),
                true => Operation::command(request.clone()),
                false => return Ok(()),
            };
            let applied = self.router.propose_here(replica.group, &operation).await?.applied;
            let Outcome::Ok(_) = applied.outcome else { return Ok(()) };
        }
    }
}
