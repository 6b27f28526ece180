//! Checkpoints: flushes the state and truncates the log behind it. The same thread deletes replaced rows,
//! releases old views, and proposes trims of event history and the deletion of expired idempotency keys.
//!
//! Promises: the log is never truncated beyond what `state` has flushed, nor, for a resident machine, beyond
//! its last snapshot. Must never wait for a guest, because it serves all machines.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::deadlines::Deadlines;
use super::periodic::PeriodicThread;
use super::retention::Retention;
use crate::error::Fault;
use crate::id::Index;
use crate::node::config::NodeConfig;
use crate::node::disk::DiskLevel;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, QueryExecutor};
use crate::node::replica::recent::RecentUpkeep;
use crate::node::replica::registry::Registry;
use crate::node::replica::sweep::{Sweep, Sweeper, Visit};

/// The log's files are preallocated this long after the start, when the initial load is over.
const LAY_OUT_AFTER_MS: u64 = 1_000;

/// Event history is checked once in this many rounds.
const RETENTION_ROUNDS: u32 = 5;

/// Time between two checkpoints while the disk is full.
const FULL_INTERVAL_MS: u64 = 1_000;

/// With more machines, those that are idle for [`IDLE_MS`] drop their histories of hashes and effects. Each
/// may have over 100 KiB.
const UNSHRUNK_MACHINES_MAX: usize = 1_000;
const IDLE_MS: u64 = 30_000;

/// Starts the checkpoint thread. It makes a last checkpoint when it is stopped.
pub fn start(
    config: &NodeConfig,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
) -> Result<PeriodicThread, Fault> {
    let mut checkpointer = Checkpointer {
        flush_bytes: config.flush_bytes,
        flush_interval_ms: config.flush_interval_ms,
        context: context.clone(),
        registry,
        flushed_ms: 0,
        laid_out: false,
        rounds: 0,
        sweep: Sweep::new(Sweeper::Upkeep),
        retention: Retention::default(),
        deadlines: Deadlines::default(),
        recent: RecentUpkeep::new(config.flush_interval_ms),
    };
    PeriodicThread::start("checkpointer", context, move |stopping| checkpointer.round(stopping))
}

struct Checkpointer {
    flush_bytes: u64,
    flush_interval_ms: u64,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    /// The monotonic time of the last flush.
    flushed_ms: u64,
    laid_out: bool,
    rounds: u32,
    sweep: Sweep,
    retention: Retention,
    deadlines: Deadlines,
    recent: RecentUpkeep,
}

impl Checkpointer {
    fn round(&mut self, stopping: bool) -> Result<(), Fault> {
        if self.rounds.is_multiple_of(RETENTION_ROUNDS) {
            let visit = self.sweep.next(&self.registry, &self.context);
            self.retention.round(&visit, &self.context)?;
            self.deadlines.round(&visit, &self.context)?;
            self.recent.round(&visit, &self.context)?;
            self.shrink_idle(&visit);
        }
        self.rounds = self.rounds.wrapping_add(1);
        self.context.state.drop_replaced()?;
        let now_ms = self.context.clock.now().monotonic_ms;
        if !self.laid_out && now_ms >= LAY_OUT_AFTER_MS {
            self.laid_out = true;
            self.context.log.preallocate();
        }
        let bytes = self.context.unflushed_bytes.load(Ordering::Relaxed);
        let old = now_ms >= self.flushed_ms + self.flush_interval_ms;
        // Deletions free space only once they are flushed.
        let is_full =
            self.context.disks.own() >= DiskLevel::Full && now_ms >= self.flushed_ms + FULL_INTERVAL_MS;
        if is_full || bytes >= self.flush_bytes || (bytes > 0 && (old || stopping)) {
            self.flushed_ms = now_ms;
            self.registry.replicas().iter().for_each(|replica| replica.renew_view(&self.context));
            checkpoint(&self.context, &self.registry)?;
        }
        Ok(())
    }

    /// Among many machines, frees the memory that idle ones keep of their last batches.
    fn shrink_idle(&self, visit: &Visit) {
        let idle_since_ms = self.context.clock.now().monotonic_ms.checked_sub(IDLE_MS);
        if let Some(idle_since_ms) = idle_since_ms.filter(|_| self.context.machines() > UNSHRUNK_MACHINES_MAX)
        {
            let replicas = visit.machines.iter().filter_map(|machine| machine.replica());
            replicas.for_each(|replica| replica.shrink_if_idle(idle_since_ms));
        }
    }
}

/// Flushes the state and truncates the log behind it. Threads may do this concurrently, because a truncation
/// never moves the start of the log back.
pub(in crate::node) fn checkpoint(context: &NodeContext, registry: &Registry) -> Result<(), Fault> {
    context.unflushed_bytes.store(0, Ordering::Relaxed);
    let durable = context.state.flush()?;
    context.metrics.checkpoints.inc();
    for (group, index) in durable {
        let to = match registry.by_group(group).and_then(|machine| saved_index(&machine)) {
            Some(saved) => index.min(saved),
            None => index,
        };
        if to > Index(0) {
            context.truncate_log(group, to);
        }
    }
    Ok(())
}

/// The index of a resident machine's last snapshot; `None` for a stored machine.
fn saved_index(machine: &Machine) -> Option<Index> {
    match machine.open.as_ref().map(|parts| &parts.queries) {
        Ok(QueryExecutor::Resident(resident)) => Some(resident.saved()),
        _ => None,
    }
}
