//! Releases the old views of all windows, and keeps their memory within the node's limit.
//!
//! Runs on the checkpoint thread, so it must never wait for a guest, nor read for long.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use super::known_rows::KnownRows;
use crate::error::Fault;
use crate::id::GroupId;
use crate::machine::batch::Batch;
use crate::machine::stored::Stored;
use crate::memory::Share;
use crate::node::disk::DiskLevel;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::OpenMachine;
use crate::node::replica::sweep::Visit;
use crate::priority::lower_priority;

/// The longest time for which a view is kept. A busy machine drops its segments earlier, and reads nothing.
const PINNED_MS_MAX: u64 = 60_000;

/// A round begins to seal no further segment after this many rows.
const ROWS_OF_ROUND_MAX: usize = 20_000;

/// Looks after the windows of a node.
pub(in crate::node) struct RecentUpkeep {
    pinned_ms: u64,
    /// The size of each window when it was last visited.
    sizes: HashMap<GroupId, usize>,
    /// Their sum.
    bytes: usize,
    /// The machine with which the next round begins to seal.
    next: usize,
    /// The thread that runs crashed batches again.
    rerun: Option<JoinHandle<()>>,
}

impl RecentUpkeep {
    /// Keeps views for no longer than the time between two checkpoints, like those of idle replicas.
    pub fn new(flush_interval_ms: u64) -> RecentUpkeep {
        RecentUpkeep {
            pinned_ms: flush_interval_ms.min(PINNED_MS_MAX),
            sizes: HashMap::new(),
            bytes: 0,
            next: 0,
            rerun: None,
        }
    }

    pub fn round(&mut self, visit: &Visit, context: &NodeContext) -> Result<(), Fault> {
        let known = self.sizes.len();
        visit.forget_closed(&mut self.sizes);
        if self.sizes.len() < known {
            self.bytes = self.sizes.values().sum();
        }
        let mut open = Vec::from_iter(visit.machines.iter().filter_map(|machine| machine.open.as_ref().ok()));
        open.retain(|open| self.measure(open) > 0);
        if self.bytes > Share::Records.bytes()
            && let Some(share) = fair_share(self.sizes.values().copied().collect(), Share::Records.bytes())
        {
            for open in &open {
                open.replica.recent.shrink_to(share);
                self.measure(open);
            }
        }
        // Deletions free no space while a view has their rows.
        let pinned_ms = if context.disks.own() >= DiskLevel::Full { 0 } else { self.pinned_ms };
        let Some(due_ms) = context.clock.now().monotonic_ms.checked_sub(pinned_ms) else { return Ok(()) };
        self.seal(&open, due_ms)?;
        self.rerun_crashes(&open, due_ms)
    }

    /// Records and returns the size of a machine's window.
    fn measure(&mut self, open: &OpenMachine) -> usize {
        let bytes = open.replica.recent.size_bytes();
        self.bytes = self.bytes + bytes - self.sizes.insert(open.replica.group, bytes).unwrap_or(0);
        bytes
    }

    /// Seals the segments that began at or before `due_ms`.
    fn seal(&mut self, machines: &[&Arc<OpenMachine>], due_ms: u64) -> Result<(), Fault> {
        let mut rows = 0;
        for _ in machines {
            self.next = (self.next + 1) % machines.len();
            while let Some(read) = machines[self.next].replica.recent.seal_oldest(due_ms)? {
                rows += read;
                if rows > ROWS_OF_ROUND_MAX {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Starts a thread that replaces the views of crashes up to `due_ms`, unless the last one still runs.
    fn rerun_crashes(&mut self, machines: &[&Arc<OpenMachine>], due_ms: u64) -> Result<(), Fault> {
        if self.rerun.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return Ok(());
        }
        let due = machines.iter().filter(|open| open.replica.recent.pinned_crash(due_ms).is_some());
        let due = Vec::from_iter(due.map(|open| Arc::downgrade(open)));
        if due.is_empty() {
            return Ok(());
        }
        self.join();
        let run = move || {
            lower_priority();
            due.iter().filter_map(|open| open.upgrade()).for_each(|open| rerun_crash(&open, due_ms));
        };
        let spawned = std::thread::Builder::new().name("crash rerun".to_owned()).spawn(run);
        self.rerun = Some(spawned.map_err(|e| Fault::new(format!("cannot start a thread: {e}")))?);
        Ok(())
    }

    fn join(&mut self) {
        if self.rerun.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("running a crashed batch again has panicked; please report this bug");
        }
    }
}

impl Drop for RecentUpkeep {
    /// Waits for the thread, whose views keep the data directory locked.
    fn drop(&mut self) {
        self.join();
    }
}

fn rerun_crash(open: &OpenMachine, due_ms: u64) {
    let Some((crash, view)) = open.replica.recent.pinned_crash(due_ms) else { return };
    let stored = Stored::new(Box::new(open.components.uncounted()));
    let batch = Batch::read(crash.data.clone()).map_err(|fault| fault.to_string());
    let rows =
        batch.and_then(|batch| KnownRows::of_batch(stored, (&crash.before, view), (crash.index, &batch)));
    open.replica.recent.unpin_crash(&crash, rows);
}

/// The largest size to which windows of these `sizes` must shrink to fit into `bytes_max`; `None` if they
/// fit.
pub(super) fn fair_share(mut sizes: Vec<usize>, bytes_max: usize) -> Option<usize> {
    sizes.sort_unstable();
    let mut left = bytes_max;
    for (smaller, &size) in sizes.iter().enumerate() {
        let share = left / (sizes.len() - smaller);
        if size > share {
            return Some(share);
        }
        left -= size;
    }
    None
}
