//! Lets a busy follower without clients apply several batches in one step.
//!
//! Each step wakes a worker, whose code and data have left the processor's caches since the last one.
//!
//! Promises: an entry waits at most until the supervisor of the workers next looks at them. Entries do not
//! wait on a leader, after a pause, or within [`CLIENT_NS`] of a client's request to the replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::Replica;

/// Entries are applied at once for this long after a client has used the replica.
const CLIENT_NS: u64 = 1_000_000_000;
/// An entry is applied at once after a pause this long: few others would share its step.
const PAUSE_NS: u64 = 5_000_000;
/// Entries of this size are worth a step. Waiting for more would only slow a follower that catches up.
const STEP_BYTES: usize = 256 << 10;

/// Decides whether the entries of one replica may wait.
#[derive(Default)]
pub struct Deferral {
    /// Whether a client has used the replica since the last entries arrived.
    was_used: AtomicBool,
    /// Whether the replica is in [`DeferredReplicas`].
    is_listed: AtomicBool,
    recent: Mutex<RecentEntries>,
}

#[derive(Default)]
struct RecentEntries {
    arrived_ns: u64,
    /// Entries do not wait before this time.
    eager_until_ns: u64,
    /// The size of the entries that no worker has taken yet.
    bytes: usize,
}

impl Deferral {
    /// Records that entries of `bytes` have arrived, and returns whether they may wait.
    pub fn admit(&self, bytes: usize, now_ns: u64) -> bool {
        let mut recent = self.recent.lock();
        if self.was_used.swap(false, Ordering::Relaxed) {
            recent.eager_until_ns = now_ns + CLIENT_NS;
        }
        let pause_ns = now_ns.saturating_sub(std::mem::replace(&mut recent.arrived_ns, now_ns));
        recent.bytes += bytes;
        now_ns >= recent.eager_until_ns && pause_ns < PAUSE_NS && recent.bytes < STEP_BYTES
    }

    /// Records that a worker has taken all entries.
    pub fn note_step(&self) {
        self.recent.lock().bytes = 0;
    }

    /// Records a client's request, and returns whether entries may be waiting.
    pub fn note_client(&self) -> bool {
        // Reads first, so that the requests of many threads do not contend for the flag.
        if !self.was_used.load(Ordering::Relaxed) {
            self.was_used.store(true, Ordering::Relaxed);
        }
        self.is_listed.load(Ordering::Relaxed)
    }
}

/// The replicas of a node whose entries wait.
#[derive(Default)]
pub struct DeferredReplicas(Mutex<DeferredList>);

#[derive(Default)]
struct DeferredList {
    replicas: Vec<Arc<Replica>>,
    /// Whether the supervisor will take the list soon.
    is_open: bool,
}

impl DeferredReplicas {
    /// Adds a replica. Returns false if nobody would take it soon.
    pub fn add(&self, replica: &Arc<Replica>) -> bool {
        let mut list = self.0.lock();
        if list.is_open && !replica.deferral.is_listed.swap(true, Ordering::Relaxed) {
            list.replicas.push(replica.clone());
        }
        list.is_open
    }

    /// Sets whether replicas may be added. [`take`](Self::take) must follow the closing.
    pub fn set_open(&self, is_open: bool) {
        self.0.lock().is_open = is_open;
    }

    /// Removes all replicas, and returns them.
    pub fn take(&self) -> Vec<Arc<Replica>> {
        let mut list = self.0.lock();
        list.replicas.iter().for_each(|replica| replica.deferral.is_listed.store(false, Ordering::Relaxed));
        std::mem::take(&mut list.replicas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_NS: u64 = 7 * CLIENT_NS;
    const SOON_NS: u64 = PAUSE_NS - 1;

    #[test]
    fn only_entries_in_quick_succession_wait() {
        let deferral = Deferral::default();
        assert!(!deferral.admit(1, START_NS));
        assert!(deferral.admit(1, START_NS + SOON_NS));
        assert!(!deferral.admit(1, START_NS + SOON_NS + PAUSE_NS));
    }

    #[test]
    fn enough_entries_for_a_step_do_not_wait() {
        let deferral = Deferral::default();
        deferral.admit(0, START_NS);
        assert!(deferral.admit(STEP_BYTES - 1, START_NS));
        assert!(!deferral.admit(1, START_NS));
        deferral.note_step();
        assert!(deferral.admit(1, START_NS));
    }

    #[test]
    fn entries_do_not_wait_for_a_while_after_a_client() {
        let deferral = Deferral::default();
        deferral.note_client();
        let mut times = (START_NS..).step_by(SOON_NS as usize).take(1_000);
        let first_ns = times.find(|now_ns| deferral.admit(0, *now_ns)).expect("the client is forgotten");
        assert!((CLIENT_NS..CLIENT_NS + PAUSE_NS).contains(&(first_ns - START_NS)));
    }
}
