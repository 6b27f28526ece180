//! Keeps the outcomes of a node's queries, for as long as no write touches what they have read.
//!
//! Promises: an outcome serves only an equal request to the same replica, at an index at which its reads
//! hold. One that has asked for its user serves only an equal user, roles and claims. The two parts of a
//! query with an access function have an entry each. All machines share one budget of memory, in which the
//! CLOCK algorithm makes room.
//!
//! # Layout
//! - `admission`: selects the queries that are worth recording

mod admission;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use self::admission::Admission;
use super::read_tracker::TrackedReads;
use crate::id::Index;
use crate::machine::outcome::Refusal;
use crate::memory::{self, Share};

/// The budget has room for this many of the largest entries.
const ENTRIES_MIN: usize = 64;
/// The memory for an entry, besides its answer and its spans.
const ENTRY_OVERHEAD_BYTES: usize = 512;
/// How many entries a sweep visits.
const SWEEP_ENTRIES: usize = 1_024;
/// An entry without a hit for this long is dropped, so that its machine's writes need not look for it.
const IDLE_MS_MAX: u64 = 600_000;

type Hash = [u8; 32];

/// Separates the entries of a replica from those of all others, also of its predecessors.
pub struct CacheScope(u64);

impl Default for CacheScope {
    fn default() -> CacheScope {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        CacheScope(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// Names the two entries that can answer a query.
pub struct QueryKey {
    shared: Hash,
    personal: Hash,
}

impl QueryKey {
    /// `user` has the roles and claims.
    pub fn new(scope: &CacheScope, (user, request): (&str, &[u8])) -> QueryKey {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&scope.0.to_le_bytes()).update(request);
        let shared: Hash = hasher.finalize().into();
        QueryKey { shared, personal: blake3::keyed_hash(&shared, user.as_bytes()).into() }
    }

    /// The key of the query's second part, which is the same for all users with this verdict.
    pub fn second_part(&self, verdict: &[u8]) -> QueryKey {
        // No user's text begins with this byte.
        let shared =
            blake3::Hasher::new_keyed(&self.shared).update(&[0xff]).update(verdict).finalize().into();
        QueryKey { shared, personal: shared }
    }
}

/// How a run has ended.
#[derive(Clone)]
pub enum CachedOutcome {
    Ended(Result<Bytes, Refusal>),
    /// The query continues with this verdict.
    Granted(Bytes),
}

impl CachedOutcome {
    fn size_bytes(&self) -> usize {
        match self {
            CachedOutcome::Ended(Ok(bytes)) | CachedOutcome::Granted(bytes) => bytes.len(),
            CachedOutcome::Ended(Err(refusal)) => refusal.message.len(),
        }
    }
}

struct CacheEntry {
    hash: Hash,
    outcome: CachedOutcome,
    reads: TrackedReads,
    /// The machine's time at which it ends.
    end_ms: Option<u64>,
    bytes: usize,
    /// Whether it had a hit since the hand last passed it.
    is_referenced: bool,
    used_ms: u64,
}

/// Dropping an entry locks its replica's tracker, so callers drop removed ones after they unlock this.
#[derive(Default)]
struct Entries {
    ring: Vec<CacheEntry>,
    positions: HashMap<Hash, usize>,
    bytes: usize,
    /// The positions at which eviction and the sweep continue.
    hand: usize,
    swept: usize,
    /// The time of the last sweep.
    now_ms: u64,
}

impl Entries {
    fn hit(&mut self, hash: &Hash, index: Index, time_ms: impl Fn() -> u64) -> Option<CachedOutcome> {
        let entry = &mut self.ring[*self.positions.get(hash)?];
        if !entry.reads.holds_at(index) || entry.end_ms.is_some_and(|end_ms| time_ms() >= end_ms) {
            return None;
        }
        (entry.is_referenced, entry.used_ms) = (true, self.now_ms);
        Some(entry.outcome.clone())
    }

    fn remove(&mut self, position: usize) -> CacheEntry {
        let entry = self.ring.swap_remove(position);
        self.positions.remove(&entry.hash);
        if let Some(moved) = self.ring.get(position) {
            self.positions.insert(moved.hash, position);
        }
        self.bytes -= entry.bytes;
        entry
    }

    /// Adds an entry, and returns those that it displaces.
    fn insert(&mut self, entry: CacheEntry, bytes_max: usize) -> Vec<CacheEntry> {
        let former = self.positions.get(&entry.hash).copied();
        let mut removed = Vec::from_iter(former.map(|position| self.remove(position)));
        removed.extend(self.evict(bytes_max.saturating_sub(entry.bytes)));
        self.bytes += entry.bytes;
        self.positions.insert(entry.hash, self.ring.len());
        self.ring.push(entry);
        removed
    }

    /// Removes entries until the rest has at most this size, and returns them.
    fn evict(&mut self, bytes_max: usize) -> Vec<CacheEntry> {
        let mut removed = Vec::new();
        while self.bytes > bytes_max {
            self.hand = (self.hand + 1) % self.ring.len();
            let other = &mut self.ring[self.hand];
            if !std::mem::take(&mut other.is_referenced) || other.reads.is_outdated() {
                removed.push(self.remove(self.hand));
            }
        }
        removed
    }

    fn sweep(&mut self, now_ms: u64) -> Vec<CacheEntry> {
        self.now_ms = now_ms;
        let end = if self.swept == 0 { self.ring.len() } else { self.swept.min(self.ring.len()) };
        self.swept = end.saturating_sub(SWEEP_ENTRIES);
        let mut removed = Vec::new();
        for position in (self.swept..end).rev() {
            let entry = &self.ring[position];
            if entry.reads.is_outdated() || now_ms > entry.used_ms + IDLE_MS_MAX {
                removed.push(self.remove(position));
            }
        }
        removed
    }
}

/// The cache of a node.
pub struct QueryCache {
    entries: Mutex<Entries>,
    pub(super) admission: Admission,
    bytes_max: usize,
    bytes: Gauge,
}

impl QueryCache {
    /// An empty cache, which reports its size in `bytes`.
    pub fn new(bytes_max: usize, bytes: Gauge) -> QueryCache {
        QueryCache { entries: Mutex::default(), admission: Admission::default(), bytes_max, bytes }
    }

    /// The outcome of a query at `index`, which must have been published, and at the machine's time.
    pub fn get(&self, key: &QueryKey, index: Index, time_ms: impl Fn() -> u64) -> Option<CachedOutcome> {
        let mut entries = self.entries.lock();
        let outcome = entries
            .hit(&key.personal, index, &time_ms)
            .or_else(|| entries.hit(&key.shared, index, &time_ms))?;
        drop(entries);
        self.admission.note_hit(key);
        Some(outcome)
    }

    /// Keeps the outcome of a run, unless it is too large or outdated already.
    pub fn insert(
        &self,
        key: &QueryKey,
        is_personal: bool,
        outcome: CachedOutcome,
        reads: TrackedReads,
        end_ms: Option<u64>,
    ) {
        let bytes = ENTRY_OVERHEAD_BYTES + outcome.size_bytes() + reads.reads().size_bytes();
        let bytes_max = Share::Answers.scaled(self.bytes_max);
        if bytes > bytes_max / ENTRIES_MIN || reads.is_outdated() {
            return;
        }
        let hash = if is_personal { key.personal } else { key.shared };
        self.change(|entries| {
            let used_ms = entries.now_ms;
            let entry = CacheEntry { hash, outcome, reads, end_ms, bytes, is_referenced: false, used_ms };
            entries.insert(entry, memory::reduced(bytes_max))
        });
    }

    /// Drops entries while memory is short.
    pub fn fit(&self) {
        self.change(|entries| entries.evict(memory::reduced(Share::Answers.scaled(self.bytes_max))));
    }

    /// Drops some of the entries that are outdated or idle. `now_ms` counts from the start of the node.
    pub fn sweep(&self, now_ms: u64) {
        self.change(|entries| entries.sweep(now_ms));
    }

    fn change(&self, change: impl FnOnce(&mut Entries) -> Vec<CacheEntry>) {
        let mut entries = self.entries.lock();
        let removed = change(&mut entries);
        self.bytes.set(entries.bytes as i64);
        drop((entries, removed));
    }
}
