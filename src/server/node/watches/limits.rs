//! Limits on the watches through this node, and on how many read history from disk at the same time.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::limit::Limit;

/// Watches that read history from disk at the same time: each takes a thread and a portion in memory.
const HISTORY_READS_MAX: usize = 4;

/// Limits on the watches through this node.
pub struct WatchLimits {
    /// All watches.
    pub(super) all: Limit,
    /// Those of machines without a replica here.
    pub(super) remote: Limit,
    /// Permits to read history from disk.
    pub(super) reads: Arc<Semaphore>,
}

impl WatchLimits {
    /// Allows `all_max` watches, `remote_max` of which are of machines without a replica here.
    pub fn new(all_max: usize, remote_max: usize) -> WatchLimits {
        WatchLimits {
            all: Limit::new(all_max),
            remote: Limit::new(remote_max),
            reads: Arc::new(Semaphore::new(HISTORY_READS_MAX)),
        }
    }
}
