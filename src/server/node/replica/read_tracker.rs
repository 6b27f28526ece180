//! Finds the live and cached queries whose reads a batch has changed.
//!
//! Promises: a read set holds at a published index only if no write since its run has touched it. That
//! includes the writes during the run. A batch that touches no read set costs a lookup for each row, and
//! wakes no task.

#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ReadState;
use super::read_set::ReadSet;
use crate::id::Index;
use crate::machine::view::Table;
use crate::storage::state::PackedRows;
use crate::watch::Matcher;

/// The memory for the writes that running queries have not seen. A query that has missed more runs again.
const MISSED_BYTES_MAX: usize = 4 << 20;

/// How a state differs from the one that was published before it.
#[derive(Clone, Copy)]
pub enum Written<'a> {
    Nothing,
    Rows(&'a Arc<PackedRows>),
    /// Any answer may have changed.
    Everything,
}

/// The place of a replica's tracker, which exists only while the replica has live or cached queries.
#[derive(Default)]
pub struct TrackerSlot(Mutex<Weak<ReadTracker>>);

impl TrackerSlot {
    /// Returns the tracker, which is started if there is none.
    pub fn get_or_start(&self, seed: impl FnOnce() -> u64) -> Arc<ReadTracker> {
        let mut slot = self.0.lock();
        if let Some(tracker) = slot.upgrade() {
            return tracker;
        }
        let seed = seed();
        let state = TrackerState {
            matchers: Table::ALL.map(|_| Matcher::new(seed)),
            tracked: HashMap::new(),
            next_id: 0,
            outdated: Vec::new(),
            pins: 0,
            changes: 0,
            changed_at: Index(0),
            missed: VecDeque::new(),
            missed_bytes: 0,
        };
        let tracker = Arc::new(ReadTracker { state: Mutex::new(state), has_outdated: Notify::new() });
        *slot = Arc::downgrade(&tracker);
        tracker
    }

    /// Outdates the read sets that the entry `index` has changed, and calls `publish` in the same step.
    pub fn change(&self, index: Index, written: Written, publish: impl FnOnce()) {
        let slot = self.0.lock();
        let Some(tracker) = slot.upgrade() else { return publish() };
        let mut state = tracker.state.lock();
        match written {
            Written::Nothing => {}
            Written::Rows(rows) => state.write(index, rows),
            Written::Everything => state.outdate_all(index),
        }
        publish();
        let has_outdated = !state.outdated.is_empty();
        drop(state);
        if has_outdated {
            tracker.has_outdated.notify_one();
        }
    }
}

/// The read sets of one replica's live and cached queries.
pub struct ReadTracker {
    state: Mutex<TrackerState>,
    has_outdated: Notify,
}

struct TrackerState {
    /// For each table: the read sets, each with the position of the matching span.
    matchers: [Matcher<(Arc<Validity>, usize)>; Table::ALL.len()],
    tracked: HashMap<u64, Arc<Validity>>,
    next_id: u64,
    /// The read sets whose subscribers have yet to be woken.
    outdated: Vec<Arc<Validity>>,
    pins: usize,
    /// Counts the changes. While a state is pinned, the latest of them are in `missed`.
    changes: u64,
    /// The index of the last change. After a halt or a snapshot, it need not be the highest.
    changed_at: Index,
    missed: VecDeque<(Index, Arc<PackedRows>)>,
    missed_bytes: usize,
}

struct Validity {
    id: u64,
    reads: ReadSet,
    /// The first index at which the reads may differ.
    until: AtomicU64,
    ended: Notify,
    has_subscribers: bool,
}

impl Validity {
    /// Returns whether it had no end before.
    fn end_at(&self, index: Index) -> bool {
        self.until.fetch_min(index.0, Ordering::AcqRel) == u64::MAX
    }
}

impl TrackerState {
    fn write(&mut self, index: Index, rows: &Arc<PackedRows>) {
        let mut spent = Vec::new();
        for (table, key, _) in rows.iter() {
            let matcher = &mut self.matchers[table as usize];
            matcher.visit(key, &mut |(validity, span)| match validity.end_at(index) {
                true => self.outdated.extend(validity.has_subscribers.then(|| validity.clone())),
                false => spent.push((validity.reads.spans()[*span].keys(), validity.id)),
            });
            // Otherwise every write would visit the read sets of slow subscribers.
            while let Some((keys, id)) = spent.pop() {
                matcher.remove(&keys, id);
            }
        }
        (self.changes, self.changed_at) = (self.changes + 1, index);
        if self.pins > 0 {
            self.missed_bytes += rows.size_bytes();
            self.missed.push_back((index, rows.clone()));
            self.trim_missed(MISSED_BYTES_MAX);
        }
    }

    fn outdate_all(&mut self, index: Index) {
        let ended =
            self.tracked.values().filter(|validity| validity.end_at(index) && validity.has_subscribers);
        self.outdated.extend(ended.cloned());
        (self.changes, self.changed_at) = (self.changes + 1, index);
        self.trim_missed(0);
    }

    fn trim_missed(&mut self, bytes_max: usize) {
        while self.missed_bytes > bytes_max
            && let Some((_, rows)) = self.missed.pop_front()
        {
            self.missed_bytes -= rows.size_bytes();
        }
    }
}

impl ReadTracker {
    /// Pins the state that is `published` now.
    pub fn pin(self: &Arc<Self>, published: impl FnOnce() -> Arc<ReadState>) -> PinnedState {
        let mut state = self.state.lock();
        state.pins += 1;
        PinnedState { tracker: self.clone(), changes: state.changes, state: published() }
    }

    /// Wakes the subscribers of outdated read sets, so that the applier wakes only one task. Never returns.
    pub async fn wake_subscribers(&self) {
        loop {
            self.has_outdated.notified().await;
            let outdated = std::mem::take(&mut self.state.lock().outdated);
            outdated.iter().for_each(|validity| validity.ended.notify_waiters());
        }
    }
}

/// A state on which queries run. The tracker keeps the later writes meanwhile.
pub struct PinnedState {
    tracker: Arc<ReadTracker>,
    changes: u64,
    pub state: Arc<ReadState>,
}

impl PinnedState {
    pub fn index(&self) -> Index {
        self.state.applied.index
    }

    /// Tracks the reads of a query that has run on this state.
    pub fn track(&self, reads: ReadSet) -> TrackedReads {
        self.track_for(reads, true)
    }

    /// The same for a caller that never waits until they are outdated.
    pub fn track_silently(&self, reads: ReadSet) -> TrackedReads {
        self.track_for(reads, false)
    }

    fn track_for(&self, reads: ReadSet, has_subscribers: bool) -> TrackedReads {
        let mut state = self.tracker.state.lock();
        state.next_id += 1;
        let id = state.next_id;
        let validity =
            Arc::new(Validity { id, reads, until: u64::MAX.into(), ended: Notify::new(), has_subscribers });
        for (position, span) in validity.reads.spans().iter().enumerate() {
            state.matchers[span.table as usize].insert(&span.keys(), id, (validity.clone(), position));
        }
        state.tracked.insert(id, validity.clone());
        let first = state.missed.len().checked_sub((state.changes - self.changes) as usize);
        let missed = first.map(|first| Vec::from_iter(state.missed.range(first..).cloned()));
        let changed_at = state.changed_at;
        drop(state);
        let touches =
            |rows: &PackedRows| rows.iter().any(|(table, key, _)| validity.reads.contains(table, key));
        let end = match missed {
            Some(missed) => missed.iter().find(|(_, rows)| touches(rows)).map(|(index, _)| *index),
            None => Some(self.index().next().min(changed_at)),
        };
        if let Some(end) = end {
            validity.end_at(end);
        }
        TrackedReads { tracker: self.tracker.clone(), from: self.index(), validity }
    }
}

impl Drop for PinnedState {
    fn drop(&mut self) {
        let mut state = self.tracker.state.lock();
        state.pins -= 1;
        if state.pins == 0 {
            state.trim_missed(0);
        }
    }
}

/// A read set, which is tracked until this is dropped.
pub struct TrackedReads {
    tracker: Arc<ReadTracker>,
    from: Index,
    validity: Arc<Validity>,
}

impl TrackedReads {
    pub fn reads(&self) -> &ReadSet {
        &self.validity.reads
    }

    /// Whether the query would read the same at `index`, which must have been published.
    pub fn holds_at(&self, index: Index) -> bool {
        self.from <= index && index.0 < self.validity.until.load(Ordering::Acquire)
    }

    pub fn is_outdated(&self) -> bool {
        self.validity.until.load(Ordering::Acquire) != u64::MAX
    }

    /// Waits until it is outdated.
    pub async fn outdated(&self) {
        let ended = self.validity.ended.notified();
        if !self.is_outdated() {
            ended.await;
        }
    }

    /// Outdates it at all indexes, although no write has touched it.
    pub fn expire(&self) {
        self.validity.end_at(Index(0));
        self.validity.ended.notify_waiters();
    }
}

impl Drop for TrackedReads {
    fn drop(&mut self) {
        let mut state = self.tracker.state.lock();
        for span in self.validity.reads.spans() {
            state.matchers[span.table as usize].remove(&span.keys(), self.validity.id);
        }
        state.tracked.remove(&self.validity.id);
    }
}
