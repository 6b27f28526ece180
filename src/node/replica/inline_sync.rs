//! Lets the thread of a client's connection sync the log for a lone command, which saves two hand-offs.
//!
//! A command is lone if it is small, needs no follower, has no watchers, and no other command waits. That
//! thread reads no sockets during the sync, so a series of lone commands without a query has to come first.
//!
//! Promises: at most one thread of the runtime waits for the disk. If the disk stalls, another serves the
//! other connections from the next tick on. Only tasks that Tokio has reserved for the thread wait with it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::runtime::Handle;

use crate::storage::log::{InlineWrite, LogQueue};

/// This many commands of a series go to the log thread.
const PROBES: u32 = 4;

/// The length of a series. A second client shows only during the probes, when its command can arrive.
const SERIES: u32 = 256;

/// The size of a lone command's entry.
pub(super) const ENTRY_BYTES_MAX: usize = 4 << 10;

/// Decides which commands are synced inline.
#[derive(Default)]
pub struct InlineSync {
    /// The runtime of the connections, if its threads may wait for the disk.
    runtime: OnceLock<Handle>,
    /// The lone commands of this series.
    lone: AtomicU32,
    /// Threads in [`write`](Self::write).
    writing: AtomicU32,
}

impl InlineSync {
    /// Allows inline syncs, unless the runtime has only one thread.
    pub fn allow(&self, runtime: Handle) {
        if runtime.metrics().num_workers() > 1 {
            self.runtime.get_or_init(|| runtime);
        }
    }

    /// Ends the series, because the node has other requests.
    pub fn interrupt(&self) {
        // Most calls write nothing to the shared cache line.
        if self.lone.load(Ordering::Relaxed) != 0 {
            self.lone.store(0, Ordering::Relaxed);
        }
    }

    /// Counts a lone command, and returns whether to sync it inline.
    pub(super) fn admit(&self) -> bool {
        self.runtime.get().is_some() && self.lone.fetch_add(1, Ordering::Relaxed) % SERIES >= PROBES
    }

    /// See [`LogQueue::write_inline`].
    pub fn write<'a>(&self, log: &'a LogQueue) -> Option<InlineWrite<'a>> {
        self.writing.fetch_add(1, Ordering::Relaxed);
        let written = log.write_inline();
        self.writing.fetch_sub(1, Ordering::Relaxed);
        written
    }

    /// During a sync, wakes another thread of the runtime. Only one of Tokio's idle threads polls sockets and
    /// timers, and the others do not notice that it is blocked.
    pub(super) fn tick(&self) {
        if let Some(runtime) = self.runtime.get().filter(|_| self.writing.load(Ordering::Relaxed) > 0) {
            runtime.spawn(async {});
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_threads(count: usize) -> InlineSync {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(count).build().unwrap();
        let inline = InlineSync::default();
        inline.allow(runtime.handle().clone());
        inline
    }

    fn admitted(inline: &InlineSync, commands: u32) -> u32 {
        (0..commands).map(|_| u32::from(inline.admit())).sum()
    }

    #[test]
    fn each_series_begins_on_the_log_thread() {
        let inline = with_threads(2);
        assert_eq!(admitted(&inline, PROBES + 1), 1);
        inline.interrupt();
        assert_eq!(admitted(&inline, 2 * SERIES), 2 * (SERIES - PROBES));
    }

    #[test]
    fn a_single_thread_and_the_runtime_of_an_embedding_program_never_sync() {
        assert_eq!(admitted(&with_threads(1), SERIES), 0);
        assert_eq!(admitted(&InlineSync::default(), SERIES), 0);
    }
}
