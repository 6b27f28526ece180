//! The synced watchers of one machine: those that have read its history and receive new events from a queue.
//!
//! Promises: when [`publish`](Hub::publish) returns, the events are in the queues of all synced watchers that
//! they match, whole revisions at a time; publishing waits for no watcher, and costs next to nothing when
//! there are none. [`publish`](Hub::publish) must be called after the state with the events is published:
//! watchers that are not synced read them there.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Poll, Waker};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::budget::Budget;
use super::matcher::Matcher;
use super::shared::SharedRow;
use super::subscription::{Subscription, SubscriptionQueue, SyncState};
use crate::error::{Error, Fault};
use crate::id::Revision;
use crate::machine::event;
use crate::messages::watch_filter::Selection;

/// The limits of a watcher.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Revisions in its queue.
    pub queue_revisions_max: usize,
    /// Approximate bytes in its queue.
    pub queue_bytes_max: usize,
    /// Approximate bytes of history that it reads from disk at a time: whole revisions, at least one. Only
    /// one, if the budget has no room for more.
    pub portion_bytes: usize,
    /// Approximate bytes of history that it scans at a time, however few of the events match.
    pub scan_bytes: usize,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            queue_revisions_max: 256,
            queue_bytes_max: 256 << 10,
            portion_bytes: 64 << 10,
            scan_bytes: 4 << 20,
        }
    }
}

/// The synced watchers of one machine.
pub struct Hub {
    /// The last revision whose events were published, or are about to be.
    revision: AtomicU64,
    /// The last revision that clients may have seen. Its events may not be published yet.
    announced: AtomicU64,
    /// The number of synced watchers. Written under the lock of `present`, before `revision` is read;
    /// publishing writes `revision` before it reads this. So either the publisher sees a watcher that joins,
    /// or the watcher sees the new revision and reads it from disk.
    present_count: AtomicUsize,
    present: Mutex<SyncedWatchers>,
    /// The number of the next watcher.
    next_number: AtomicU64,
    budget: Arc<Budget>,
    bounds: Bounds,
}

/// The synced watchers.
pub(super) struct SyncedWatchers {
    matcher: Matcher<Arc<Subscription>>,
    /// All events up to this revision are in the queues of the watchers that they match.
    delivered: Revision,
    /// Why the machine cannot be watched here, if so.
    ended: Option<Error>,
    /// Watchers whose progress waits for the events of the announced revision.
    awaiting_events: Vec<Waker>,
}

/// An event of a row, and a watcher that it matches.
struct Hit<'m> {
    subscription: &'m Arc<Subscription>,
    event: usize,
}

impl Hub {
    /// The hub of a machine at `revision`. With a secret `seed`, clients cannot choose keys whose hashes
    /// collide.
    pub fn new(revision: Revision, budget: Arc<Budget>, bounds: Bounds, seed: u64) -> Hub {
        Hub {
            revision: AtomicU64::new(revision.0),
            announced: AtomicU64::new(revision.0),
            present_count: AtomicUsize::new(0),
            present: Mutex::new(SyncedWatchers {
                matcher: Matcher::new(seed),
                delivered: revision,
                ended: None,
                awaiting_events: Vec::new(),
            }),
            next_number: AtomicU64::new(0),
            budget,
            bounds,
        }
    }

    /// The number of synced watchers.
    pub fn present(&self) -> usize {
        self.present_count.load(Ordering::Relaxed)
    }

    pub(super) fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(super) fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    /// Holds back progress below `revision` until its events are published. Must be called before clients can
    /// see the revision, so that progress is never behind an earlier answer of this replica.
    pub fn announce(&self, revision: Revision) {
        self.announced.store(revision.0, Ordering::SeqCst);
    }

    /// Returns the revision up to which all synced watchers have their events, unless a later one is
    /// announced.
    pub(super) fn poll_delivered(&self, present: &mut SyncedWatchers, waker: &Waker) -> Poll<Revision> {
        if present.delivered.0 >= self.announced.load(Ordering::SeqCst) {
            return Poll::Ready(present.delivered);
        }
        present.awaiting_events.push(waker.clone());
        Poll::Pending
    }

    /// Queues the events of a batch for the synced watchers: the rows that the batch wrote, with their keys.
    /// The batch left the machine at `revision`. Called by one thread at a time.
    pub fn publish<'r>(&self, revision: Revision, rows: impl Iterator<Item = (&'r [u8], &'r Bytes)>) {
        if self.revision.load(Ordering::Relaxed) == revision.0 {
            return;
        }
        self.revision.store(revision.0, Ordering::SeqCst);
        if self.present_count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let mut wakers = Vec::new();
        let mut present = self.present.lock();
        for (key, row) in rows {
            let sent_away = match self.deliver(&present.matcher, key, row, &mut wakers) {
                Ok(sent_away) => sent_away,
                Err(_) => {
                    // The row in the state is the same: watchers get the error when they read it there.
                    self.send_all_away(&mut present, &mut wakers);
                    break;
                }
            };
            for subscription in sent_away {
                self.take_out(&mut present, &subscription);
            }
        }
        present.delivered = revision;
        wakers.append(&mut present.awaiting_events);
        drop(present);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Queues the events of a row for the watchers that they match. Returns the watchers without room for
    /// them.
    fn deliver(
        &self,
        matcher: &Matcher<Arc<Subscription>>,
        key: &[u8],
        row: &Bytes,
        wakers: &mut Vec<Waker>,
    ) -> Result<Vec<Arc<Subscription>>, Fault> {
        let mut hits: Vec<Hit> = Vec::new();
        let mut number = 0;
        event::visit_keys(key, row, &mut |kind, key| {
            matcher.visit(key, &mut |subscription: &Arc<Subscription>| {
                if subscription.selection.takes(kind) {
                    hits.push(Hit { subscription, event: number });
                }
            });
            number += 1;
        })?;
        if hits.is_empty() {
            return Ok(Vec::new());
        }
        let events = event::read_row(key, row.clone())?;
        // The sort is stable: each watcher's events stay in their order.
        hits.sort_by_key(|hit| hit.subscription.number);
        let numbers: Vec<usize> = hits.iter().map(|hit| hit.event).collect();
        let mut shared = SharedRow::new(&events, row.len(), &self.budget);
        let (mut sent_away, mut rest) = (Vec::new(), &numbers[..]);
        for hits in hits.chunk_by(|a, b| a.subscription.number == b.subscription.number) {
            let (matched, later) = rest.split_at(hits.len());
            rest = later;
            let subscription = hits[0].subscription;
            let mut place = subscription.place.lock();
            // Revisions stay whole, because no revision is in two rows.
            let mut revisions = matched.chunk_by(|&a, &b| events[a].revision == events[b].revision);
            if !revisions.all(|it| place.enqueue(events[it[0]].revision, shared.select(it), &self.bounds)) {
                sent_away.push(subscription.clone());
            }
            wakers.extend(place.waker.take());
        }
        Ok(sent_away)
    }

    /// Makes all watchers read from disk, after a snapshot replaced the state, which is at `revision` now.
    /// Reverts [`end`](Hub::end).
    pub fn reset(&self, revision: Revision) {
        let mut wakers = Vec::new();
        self.revision.store(revision.0, Ordering::SeqCst);
        self.announce(revision);
        let mut present = self.present.lock();
        self.send_all_away(&mut present, &mut wakers);
        present.delivered = revision;
        present.ended = None;
        drop(present);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Wakes all watchers. Each goes on where it was.
    pub fn wake_all(&self) {
        let mut wakers = Vec::new();
        self.send_all_away(&mut self.present.lock(), &mut wakers);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Ends all watches with an error, and refuses new ones until [`reset`](Hub::reset).
    pub fn end(&self, why: &Error) {
        let mut present = self.present.lock();
        let mut wakers = Vec::new();
        for subscription in present.matcher.iter() {
            let mut place = subscription.place.lock();
            place.standing = SyncState::Ended(why.clone());
            wakers.extend(place.waker.take());
        }
        self.forget_all(&mut present, &mut wakers);
        present.ended = Some(why.clone());
        drop(present);
        wakers.into_iter().for_each(Waker::wake);
    }

    fn send_all_away(&self, present: &mut SyncedWatchers, wakers: &mut Vec<Waker>) {
        let next = present.delivered.next();
        for subscription in present.matcher.iter() {
            let mut place = subscription.place.lock();
            place.mark_unsynced(next);
            wakers.extend(place.waker.take());
        }
        self.forget_all(present, wakers);
    }

    fn forget_all(&self, present: &mut SyncedWatchers, wakers: &mut Vec<Waker>) {
        wakers.append(&mut present.awaiting_events);
        present.matcher.clear();
        self.present_count.store(0, Ordering::SeqCst);
    }

    /// The subscription of a new watcher, which is not synced yet.
    pub(super) fn subscription(&self, selection: Selection) -> Arc<Subscription> {
        Arc::new(Subscription::new(self.next_number.fetch_add(1, Ordering::Relaxed), selection))
    }

    /// Makes a watcher synced. Returns the first revision that will be queued for it; earlier ones must be
    /// read from the published state.
    ///
    /// # Errors
    /// The reason why the machine cannot be watched here.
    pub(super) fn join(&self, subscription: &Arc<Subscription>) -> Result<Revision, Error> {
        let mut present = self.present.lock();
        if let Some(why) = &present.ended {
            return Err(why.clone());
        }
        let before = self.present_count.fetch_add(1, Ordering::SeqCst);
        let revision = Revision(self.revision.load(Ordering::SeqCst));
        if before == 0 {
            // `delivered` is not updated while there are no synced watchers. If there are others, it must
            // stay, because the publisher may be about to queue events for them.
            present.delivered = revision;
        }
        present.matcher.insert(&subscription.selection.span, subscription.number, subscription.clone());
        subscription.place.lock().standing = SyncState::Present(SubscriptionQueue::default());
        Ok(revision.next())
    }

    /// Removes a watcher.
    pub(super) fn leave(&self, subscription: &Arc<Subscription>) {
        self.take_out(&mut self.present.lock(), subscription);
    }

    fn take_out(&self, present: &mut SyncedWatchers, subscription: &Arc<Subscription>) {
        if present.matcher.remove(&subscription.selection.span, subscription.number).is_some() {
            self.present_count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SyncedWatchers> {
        self.present.lock()
    }
}
