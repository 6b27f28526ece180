//! A watcher's subscription at its hub: whether it is synced, and its queue of events.
//!
//! Promises: the queue is bounded in revisions and bytes; a watcher whose queue was dropped knows the
//! revision from which it must read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use parking_lot::Mutex;

use super::RevisionEvents;
use super::hub::Bounds;
use super::shared::SharedEvents;
use crate::error::Error;
use crate::id::Revision;
use crate::messages::watch_filter::Selection;

/// A watcher's subscription at a hub.
pub struct Subscription {
    /// The watcher's number, ascending in the order of creation.
    pub number: u64,
    /// The filter of its events.
    pub selection: Selection,
    pub place: Mutex<SubscriptionState>,
}

/// The state of a subscription.
pub struct SubscriptionState {
    pub standing: SyncState,
    /// Whether a progress notification was requested.
    pub progress_wanted: bool,
    /// Woken when there is something for the watcher.
    pub waker: Option<Waker>,
}

pub enum SyncState {
    /// Not synced: the watcher reads from disk. If its queue was dropped, this is the first revision that it
    /// lacks.
    Away(Revision),
    /// Synced, with this queue.
    Present(SubscriptionQueue),
    /// Closed, for this reason.
    Ended(Error),
}

/// The revisions that wait for a watcher.
#[derive(Default)]
pub struct SubscriptionQueue {
    revisions: VecDeque<Arc<SharedEvents>>,
    bytes: usize,
}

impl SubscriptionQueue {
    /// Adds a revision; false if there is no room.
    fn push(&mut self, events: Arc<SharedEvents>, bounds: &Bounds) -> bool {
        let bytes = self.bytes + events.bytes;
        if self.revisions.len() >= bounds.queue_revisions_max || bytes > bounds.queue_bytes_max {
            return false;
        }
        self.bytes = bytes;
        self.revisions.push_back(events);
        true
    }

    pub fn pop(&mut self) -> Option<RevisionEvents> {
        let events = self.revisions.pop_front()?;
        self.bytes -= events.bytes;
        Some(Arc::try_unwrap(events).map_or_else(|shared| shared.events.clone(), |own| own.events))
    }

    pub fn is_empty(&self) -> bool {
        self.revisions.is_empty()
    }

    fn first(&self) -> Option<Revision> {
        self.revisions.front().map(|queued| queued.events.revision)
    }
}

impl Subscription {
    pub fn new(number: u64, selection: Selection) -> Subscription {
        let standing = SyncState::Away(Revision::default());
        Subscription {
            number,
            selection,
            place: Mutex::new(SubscriptionState { standing, progress_wanted: false, waker: None }),
        }
    }

    /// Requests a progress notification, which the watcher sends when it has delivered all events up to then.
    pub fn want_progress(&self) {
        let mut place = self.place.lock();
        place.progress_wanted = true;
        let waker = place.waker.take();
        drop(place);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl SubscriptionState {
    /// Queues a revision. Returns false if there was no room, in the queue or (`events` is `None`) in the
    /// budget: the watcher is then no longer synced.
    pub fn enqueue(
        &mut self,
        revision: Revision,
        events: Option<Arc<SharedEvents>>,
        bounds: &Bounds,
    ) -> bool {
        let SyncState::Present(queue) = &mut self.standing else { return false };
        let is_queued = events.is_some_and(|events| queue.push(events, bounds));
        if !is_queued {
            self.mark_unsynced(revision);
        }
        is_queued
    }

    /// Drops the queue: the watcher must read its revisions from disk, and everything from `next` on.
    pub fn mark_unsynced(&mut self, next: Revision) {
        if let SyncState::Present(queue) = &self.standing {
            self.standing = SyncState::Away(queue.first().unwrap_or(next));
        }
    }
}
