//! Lets the thread of a client's connection sync the log for a lone command, which saves two hand-offs.
//!
//! That thread reads no sockets during the sync, so a series of lone commands without a query has to come
//! first. `shortcuts` has the conditions.
//!
//! Promises: at most one thread of the runtime waits for the disk. If the disk stalls, another serves the
//! other connections from the next tick on. Only tasks that Tokio has reserved for the thread wait with it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::runtime::Handle;

use super::shortcuts;
use crate::storage::log::{InlineWrite, LogQueue};

/// Decides which commands are synced inline.
#[derive(Default)]
pub struct InlineSync {
    /// The runtime of the connections with the number of its threads, if they may wait for the disk.
    runtime: OnceLock<(usize, Handle)>,
    /// The lone commands of this series.
    lone: AtomicU32,
    /// Threads in [`write`](Self::write).
    writing: AtomicU32,
}

impl InlineSync {
    /// Allows inline syncs on the threads of `runtime`.
    pub fn allow(&self, runtime: Handle) {
        self.runtime.get_or_init(|| (runtime.metrics().num_workers(), runtime));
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
        let Some((threads, _)) = self.runtime.get() else { return false };
        shortcuts::syncs_inline(self.lone.fetch_add(1, Ordering::Relaxed), *threads)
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
        if let Some((_, runtime)) = self.runtime.get().filter(|_| self.writing.load(Ordering::Relaxed) > 0) {
            runtime.spawn(async {});
        }
    }
}

#[cfg(test)]
mod tests {
    use super::shortcuts::{PROBES, SERIES};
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
