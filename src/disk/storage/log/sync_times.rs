//! How long the log's writes take, including one that has not returned.

use parking_lot::Mutex;

use crate::time::Clock;

/// A sync is *long* from this duration on.
const LONG_SYNC_MS: u64 = 500;
/// A long sync counts for this time after its end.
const REMEMBERED_MS: u64 = 10_000;

/// The speed of the log's disk, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpeed {
    /// The age of the write in progress; 0 without one.
    pub pending_ms: u64,
    /// The shortest of the last three syncs, so that a single slow one does not count.
    pub sync_ms: u64,
    /// The last sync.
    pub last_ms: u64,
    /// The time since the last write ended; 0 during a write.
    pub idle_ms: u64,
    /// The syncs of half a second or more in the last ten seconds, up to three.
    pub long_syncs: u32,
}

/// Measures the writes of one log.
pub(super) struct SyncTimes {
    clock: Clock,
    times: Mutex<Times>,
}

#[derive(Default)]
struct Times {
    is_writing: bool,
    /// When the last write began or ended.
    since_ms: u64,
    syncs_ms: [u64; 3],
    /// Until when each of the last long syncs counts.
    long_until_ms: [u64; 3],
}

impl SyncTimes {
    pub fn new() -> SyncTimes {
        SyncTimes { clock: Clock::start(), times: Mutex::default() }
    }

    /// Runs any work of the writer that waits for the disk.
    pub fn measure<T>(&self, write: impl FnOnce() -> T) -> T {
        self.set_writing(true);
        let result = write();
        self.set_writing(false);
        result
    }

    fn set_writing(&self, is_writing: bool) {
        let mut times = self.times.lock();
        (times.is_writing, times.since_ms) = (is_writing, self.clock.elapsed_ns() / 1_000_000);
    }

    pub fn note_sync(&self, took_ns: u64) {
        let Times { syncs_ms, long_until_ms, since_ms, .. } = &mut *self.times.lock();
        *syncs_ms = [took_ns / 1_000_000, syncs_ms[0], syncs_ms[1]];
        if syncs_ms[0] >= LONG_SYNC_MS {
            *long_until_ms = [*since_ms + REMEMBERED_MS, long_until_ms[0], long_until_ms[1]];
        }
    }

    pub fn speed(&self) -> DiskSpeed {
        let times = self.times.lock();
        let now_ms = self.clock.elapsed_ns() / 1_000_000;
        let age_ms = now_ms - times.since_ms;
        let (pending_ms, idle_ms) = if times.is_writing { (age_ms, 0) } else { (0, age_ms) };
        DiskSpeed {
            pending_ms,
            idle_ms,
            long_syncs: times.long_until_ms.iter().filter(|until_ms| now_ms < **until_ms).count() as u32,
            last_ms: times.syncs_ms[0],
            sync_ms: times.syncs_ms.into_iter().min().unwrap_or(0),
        }
    }
}
