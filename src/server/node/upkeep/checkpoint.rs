//! Checkpoints: flushes the state and truncates the log behind it. The same thread deletes replaced rows,
//! releases old views and idle instances, and proposes trims of event history and the deletion of expired
//! idempotency keys.
//!
//! Among many machines, a checkpoint truncates only the logs of those that have changed. The others have
//! their views renewed and their logs truncated in turn afterwards: all at once would stall the raft loop.
//!
//! Promises: the log is never truncated beyond what `state` has flushed, nor, for a resident machine, beyond
//! its last snapshot. Must never wait for a guest, because it serves all machines.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::deadlines::Deadlines;
use super::periodic::PeriodicThread;
use super::retention::Retention;
use crate::error::Fault;
use crate::id::{GroupId, Index};
use crate::memory::Share;
use crate::node::config::NodeConfig;
use crate::node::disk::DiskLevel;
use crate::node::replica::Replica;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, QueryExecutor};
use crate::node::replica::recent::RecentUpkeep;
use crate::node::replica::registry::Registry;
use crate::node::replica::sweep::{Sweep, Sweeper, Visit};

/// The log's files are preallocated this long after the start at the earliest, when the initial load is over.
const LAY_OUT_AFTER_MS: u64 = 1_000;

/// Preallocation writes tens of megabytes, which a node that soon stops again does not need. So it waits
/// until the node has logged this much, or has run for this long.
const LAY_OUT_AFTER_BYTES: u64 = 128 << 10;
const LAY_OUT_LATEST_MS: u64 = 60_000;

/// Event history is checked once in this many rounds.
const RETENTION_ROUNDS: u32 = 5;

/// Time between two checkpoints while the disk is full.
const FULL_INTERVAL_MS: u64 = 1_000;

/// A node with more machines has many.
const FEW_MACHINES_MAX: usize = 1_000;

/// Among many machines, those that are idle for this long drop their histories of hashes and effects. Each
/// may have over 100 KiB.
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
        turns_left: 0,
        sweep: Sweep::new(Sweeper::Upkeep),
        retention: Retention::default(),
        deadlines: Deadlines::default(),
        recent: RecentUpkeep::new(config.flush_interval_ms),
    };
    PeriodicThread::start("checkpointer", context, move |stopping| checkpointer.round(stopping))
}

fn is_preallocation_due(uptime_ms: u64, logged_bytes: u64) -> bool {
    uptime_ms >= if logged_bytes < LAY_OUT_AFTER_BYTES { LAY_OUT_LATEST_MS } else { LAY_OUT_AFTER_MS }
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
    /// The machines that have not had their turn since the last checkpoint.
    turns_left: usize,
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
            self.tidy_idle(&visit);
            self.context.query_cache.sweep(self.context.clock.elapsed_ns() / 1_000_000);
            let open = visit.in_turn().iter().filter_map(|machine| machine.open.as_ref().ok());
            open.for_each(|open| open.free_idle_instances(&self.context));
            if self.turns_left > 0 {
                self.turns_left = self.turns_left.saturating_sub(visit.in_turn().len());
                self.follow_checkpoint(visit.in_turn().iter().filter_map(|machine| machine.replica()));
            }
        }
        self.rounds = self.rounds.wrapping_add(1);
        if self.context.state.drop_replaced()? {
            // Only a flush frees all their space.
            self.context.note_written(1);
        }
        let now_ms = self.context.clock.now().monotonic_ms;
        if !self.laid_out && is_preallocation_due(now_ms, self.context.metrics.stages.logged_bytes()) {
            self.laid_out = true;
            self.context.log.preallocate();
        }
        let bytes = self.context.unflushed_bytes.load(Ordering::Relaxed);
        let old = now_ms >= self.flushed_ms + self.flush_interval_ms;
        // Deletions free space only once they are flushed.
        let is_full =
            self.context.disks.own() >= DiskLevel::Full && now_ms >= self.flushed_ms + FULL_INTERVAL_MS;
        // The database's own buffers keep their size when the budget of memory shrinks.
        let flush_bytes = self.flush_bytes.min(Share::StateBuffers.scaled(self.flush_bytes as usize) as u64);
        if is_full || bytes >= flush_bytes || (bytes > 0 && (old || stopping)) {
            self.flushed_ms = now_ms;
            if is_full || self.context.machines() <= FEW_MACHINES_MAX {
                self.registry.replicas().iter().for_each(|replica| replica.renew_view(&self.context));
                return checkpoint(&self.context, &self.registry);
            }
            self.turns_left = self.context.machines();
            checkpoint_changed(&self.context, &self.registry)?;
            self.follow_checkpoint(self.registry.replica_of(GroupId::CATALOG).iter());
        }
        Ok(())
    }

    /// Does the rest of the last checkpoint for replicas that may have been idle.
    fn follow_checkpoint<'a>(&self, replicas: impl Iterator<Item = &'a Arc<Replica>>) {
        for replica in replicas {
            replica.renew_view(&self.context);
            truncate(
                &self.context,
                &self.registry,
                [(replica.group, self.context.state.durable(replica.group))],
            );
        }
    }

    /// Among many machines, frees the memory that idle ones keep of their last batches, and examines them for
    /// the next report.
    fn tidy_idle(&self, visit: &Visit) {
        let idle_since_ms = self.context.clock.now().monotonic_ms.checked_sub(IDLE_MS);
        if let Some(idle_since_ms) = idle_since_ms.filter(|_| self.context.machines() > FEW_MACHINES_MAX) {
            for open in visit.in_turn().iter().filter_map(|machine| machine.open.as_ref().ok()) {
                open.replica.shrink_if_idle(idle_since_ms);
                // The machine remembers the answer.
                open.has_nothing_to_report();
            }
        }
    }
}

/// Flushes the state and truncates the log behind it. Threads may do this concurrently, because a truncation
/// never moves the start of the log back.
pub(in crate::node) fn checkpoint(context: &NodeContext, registry: &Registry) -> Result<(), Fault> {
    context.unflushed_bytes.store(0, Ordering::Relaxed);
    truncate(context, registry, context.state.flush()?);
    context.metrics.checkpoints.inc();
    Ok(())
}

/// The same, but among many machines only for the logs of those that have changed since the last flush.
pub(super) fn checkpoint_changed(context: &NodeContext, registry: &Registry) -> Result<(), Fault> {
    if context.machines() <= FEW_MACHINES_MAX {
        return checkpoint(context, registry);
    }
    context.unflushed_bytes.store(0, Ordering::Relaxed);
    truncate(context, registry, context.state.flush_changed()?);
    context.metrics.checkpoints.inc();
    Ok(())
}

/// Truncates the logs of groups whose states are durable up to these indexes.
fn truncate(context: &NodeContext, registry: &Registry, durable: impl IntoIterator<Item = (GroupId, Index)>) {
    for (group, index) in durable {
        let to = match registry.by_group(group).and_then(|machine| saved_index(&machine)) {
            Some(saved) => index.min(saved),
            None => index,
        };
        if to > Index(0) {
            context.truncate_log(group, to);
        }
    }
}

/// The index of a resident machine's last snapshot; `None` for a stored machine.
fn saved_index(machine: &Machine) -> Option<Index> {
    match machine.open.as_ref().map(|parts| &parts.queries) {
        Ok(QueryExecutor::Resident(resident)) => Some(resident.saved()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use futures_util::{StreamExt, stream};

    use super::*;
    use crate::kv::Call;
    use crate::kv::messages::PutRequest;
    use crate::node::Node;

    #[tokio::test(flavor = "multi_thread")]
    async fn among_many_machines_an_idle_one_still_gets_a_new_view_and_a_shorter_log() {
        let directory = tempfile::tempdir().unwrap();
        let config = NodeConfig {
            bootstrap: true,
            flush_interval_ms: 500,
            ..NodeConfig::new(directory.path(), "test")
        };
        let node = Node::open(config).await.unwrap();
        let (kv, base) = (node.builtin("kv").await.unwrap(), &node.parts.base);
        let create =
            async |number| drop(node.create_machine(&format!("m{number}"), kv, Bytes::new()).await.unwrap());
        stream::iter(0..=FEW_MACHINES_MAX).for_each_concurrent(64, create).await;
        let put = async |machine| {
            let put = PutRequest { key: b"k".into(), ..Default::default() };
            node.apply(machine, put.to_envelope().into()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        let (context, idle) = (&base.context, base.registry.get("m999").unwrap().replica().unwrap().clone());
        context.log_holds.advance(idle.group, 1, Index(0), false);
        put("m999").await;
        let (last, done) = (idle.read_state().applied.index, context.metrics.checkpoints.get());
        let is_in_log = || !context.log_reader.entries(idle.group, last, last.next(), 0).unwrap().is_empty();
        let checks = async {
            while context.metrics.checkpoints.get() < done + 2 {
                put("m0").await;
            }
            assert!(is_in_log());
            let former = idle.read_state();
            context.log_holds.advance(idle.group, 1, last, false);
            while is_in_log() || Arc::ptr_eq(&former.view, &idle.read_state().view) {
                put("m0").await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), checks).await.expect("the idle machine has its turn");
        node.shutdown().await;
    }

    #[test]
    fn the_log_is_preallocated_after_a_second_under_load_and_otherwise_after_a_minute() {
        assert!(!is_preallocation_due(999, 1 << 20) && is_preallocation_due(1_000, 1 << 20));
        assert!(!is_preallocation_due(59_999, 1 << 10) && is_preallocation_due(60_000, 0));
    }
}
