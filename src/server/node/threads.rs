//! The threads of a node, and the order in which they stop.

use std::sync::Arc;
use std::thread::JoinHandle;

use super::replica::context::NodeContext;
use super::replica::workers::Workers;
use super::upkeep::periodic::PeriodicThread;
use crate::storage::log::LogThread;

/// The threads of a node, in the order in which they are stopped.
pub struct Threads {
    pub memory_monitor: PeriodicThread,
    pub disk_monitor: PeriodicThread,
    pub snapshotter: PeriodicThread,
    pub checkpointer: PeriodicThread,
    pub raft_thread: JoinHandle<()>,
    pub context: Arc<NodeContext>,
    pub heavy_workers: [Workers; 2],
    pub workers: Workers,
    pub removal: PeriodicThread,
    pub reclaimer: PeriodicThread,
    pub log: LogThread,
}

impl Threads {
    /// Stops all threads: makes a last checkpoint, refuses further requests, applies what is queued, and
    /// closes the log. Blocks.
    pub fn stop(self) {
        self.memory_monitor.stop();
        self.disk_monitor.stop();
        self.snapshotter.stop();
        self.checkpointer.stop();
        self.context.raft_loop.end();
        self.context.raft_loop.wait_finished();
        if self.raft_thread.join().is_err() {
            tracing::error!(name = "raft", "a thread of the node panicked");
        }
        self.context.prefetcher.stop();
        self.context.fairness.end();
        self.heavy_workers.into_iter().for_each(Workers::stop);
        self.workers.stop();
        self.removal.stop();
        // The reclaimer may be waiting for compactions.
        self.context.state.end_compactions();
        self.reclaimer.stop();
        if let Err(fault) = self.log.stop() {
            tracing::error!(%fault, "could not close the log; the next start reads what was synced");
        }
    }
}
