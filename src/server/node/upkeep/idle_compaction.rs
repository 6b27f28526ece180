//! Gives the space of deleted rows and truncated entries back while the node is quiet. RocksDB compacts only
//! after further writes.
//!
//! A restart forgets what was deleted. So the first quiet round measures the state, and compacts the log.

use std::sync::atomic::Ordering;

use crate::error::Fault;
use crate::node::replica::context::NodeContext;
use crate::node::replica::registry::Registry;

/// A node is quiet if it logs fewer bytes than the second number in this time.
const INTERVAL_MS: u64 = 5_000;
const QUIET_BYTES_MAX: u64 = 256 << 10;

/// The pause after a compaction is this many times as long as the compaction. It doubles while the deleted
/// rows remain, because a view still has them.
const PAUSE_FACTOR: u64 = 20;
const DOUBLINGS_MAX: u32 = 4;

/// The log is compacted again after this many more bytes.
const LOGGED_BYTES_MIN: u64 = 32 << 20;

/// Decides when to compact.
#[derive(Default)]
pub(super) struct IdleCompaction {
    due_ms: u64,
    /// The bytes that were logged by the last round.
    logged_bytes: u64,
    /// The same by the last compaction of the log. `None` if another one is due in any case.
    compacted_bytes: Option<u64>,
    /// Whether the deletions from before the start were measured.
    has_recounted: bool,
    /// The rounds in a row that have compacted the state.
    repetitions: u32,
}

impl IdleCompaction {
    /// Blocks while it compacts.
    pub fn round(&mut self, context: &NodeContext, registry: &Registry) -> Result<(), Fault> {
        let (begun_ms, logged_bytes) =
            (context.clock.now().monotonic_ms, context.metrics.stages.logged_bytes());
        if begun_ms < self.due_ms.max(INTERVAL_MS) {
            return Ok(());
        }
        if logged_bytes - std::mem::replace(&mut self.logged_bytes, logged_bytes) <= QUIET_BYTES_MAX {
            self.compact(context, registry)?;
        }
        let now_ms = context.clock.now().monotonic_ms;
        let pause_ms = INTERVAL_MS.max(PAUSE_FACTOR * (now_ms - begun_ms));
        self.due_ms = now_ms + (pause_ms << self.repetitions.saturating_sub(1).min(DOUBLINGS_MAX));
        Ok(())
    }

    fn compact(&mut self, context: &NodeContext, registry: &Registry) -> Result<(), Fault> {
        if !self.has_recounted {
            match context.state.recount_deleted() {
                Ok(()) => self.has_recounted = true,
                Err(why) => tracing::debug!(%why, "cannot measure the deleted rows; retrying later"),
            }
        }
        let tables = context.state.wasteful_tables()?;
        self.repetitions = if tables.is_empty() { 0 } else { self.repetitions + 1 };
        if !tables.is_empty() {
            registry.replicas().iter().for_each(|replica| replica.renew_view(context));
            tables.into_iter().try_for_each(|table| context.state.compact_table(table))?;
            // The log of a deleted machine goes without further writes.
            self.compacted_bytes = None;
        }
        let is_truncated = context.unflushed_bytes.load(Ordering::Relaxed) <= QUIET_BYTES_MAX;
        let is_due = self.compacted_bytes.is_none_or(|bytes| self.logged_bytes >= bytes + LOGGED_BYTES_MIN);
        if is_truncated && is_due {
            self.compacted_bytes = Some(self.logged_bytes);
            context.log.compact_deleted()?;
        }
        Ok(())
    }
}
