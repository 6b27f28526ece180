//! A watcher of a machine on this node: delivers its events from a first revision on.
//!
//! Promises: the same as the module [`watch`](super); and progress is reported only once all events up to
//! that revision are delivered. Must never read from disk by itself: a read blocks, and only the owner of the
//! watcher knows where that is allowed.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};

use super::hub::Hub;
use super::subscription::{Subscription, SyncState as Place};
use super::{RevisionEvents, event_bytes};
use crate::error::Error;
use crate::id::Revision;
use crate::limit::Permit;
use crate::machine::event;
use crate::machine::view::View;
use crate::messages::watch_filter::Selection;

/// The published state of a machine, from which watchers read history.
#[derive(Clone, Copy)]
pub struct HistoryView<'v> {
    /// The last revision.
    pub revision: Revision,
    /// The first revision whose events are kept.
    pub first: Revision,
    /// Its tables.
    pub view: &'v dyn View,
}

/// The next step of a watcher.
#[derive(Debug)]
pub enum Step {
    /// These events are next.
    Events(RevisionEvents),
    /// All events up to this revision are delivered. Only on request.
    Progress(Revision),
    /// It must read from disk: call [`Watcher::read`] where that may block.
    Read,
}

/// A watcher of a machine on this node.
pub struct Watcher {
    hub: Arc<Hub>,
    subscription: Arc<Subscription>,
    /// The next revision to deliver.
    next: Revision,
    /// The first revision that the hub queues for it. `None` if it reads everything from disk.
    joined: Option<Revision>,
    /// Events read from disk that are not delivered yet.
    read: VecDeque<RevisionEvents>,
    /// The memory permit of `read`. `None` if the budget had no room: `read` then holds a single revision.
    read_room: Option<Permit>,
    /// The revision that follows those in `read`.
    read_next: Revision,
}

/// A handle to request progress from a watcher that is in use elsewhere.
#[derive(Clone)]
pub struct ProgressHandle {
    subscription: Arc<Subscription>,
}

impl ProgressHandle {
    /// Requests a progress notification, which the watcher sends when it has delivered all events up to then.
    pub fn want_progress(&self) {
        self.subscription.want_progress();
    }
}

impl Watcher {
    /// A watcher whose first revision is `next`.
    pub fn new(hub: Arc<Hub>, selection: Selection, next: Revision) -> Watcher {
        let subscription = hub.subscription(selection);
        Watcher {
            hub,
            subscription,
            next,
            joined: None,
            read: VecDeque::new(),
            read_room: None,
            read_next: next,
        }
    }

    /// A handle to request progress while the watcher is in use elsewhere.
    pub fn asker(&self) -> ProgressHandle {
        ProgressHandle { subscription: self.subscription.clone() }
    }

    /// The next revision to deliver.
    pub fn next(&self) -> Revision {
        self.next
    }

    /// Returns the next step. `Pending`: there is none until `waker` is woken.
    ///
    /// # Errors
    /// The reason why the watch has ended.
    pub fn poll(&mut self, waker: &Waker) -> Poll<Result<Step, Error>> {
        loop {
            if let Some(revised) = self.read.pop_front() {
                self.next = revised.revision.next();
                return Poll::Ready(Ok(Step::Events(revised)));
            }
            self.read_room = None;
            self.next = self.next.max(self.read_next);
            let Some(joined) = self.joined else { return Poll::Ready(Ok(Step::Read)) };
            if let Some(step) = self.look(joined, waker) {
                return step;
            }
            if let Some(revision) = ready!(self.poll_progress(waker)) {
                return Poll::Ready(Ok(Step::Progress(revision)));
            }
        }
    }

    /// The next step by the state of the subscription. `None` if there is none and progress was requested.
    fn look(&mut self, joined: Revision, waker: &Waker) -> Option<Poll<Result<Step, Error>>> {
        let mut place = self.subscription.place.lock();
        match &mut place.standing {
            // Revisions before the queue come first.
            Place::Present(_) if self.next < joined => return Some(Poll::Ready(Ok(Step::Read))),
            Place::Present(queue) => {
                while let Some(revised) = queue.pop() {
                    // It may have been read from disk, or delivered by another node before.
                    if revised.revision >= self.next {
                        self.next = revised.revision.next();
                        return Some(Poll::Ready(Ok(Step::Events(revised))));
                    }
                }
            }
            Place::Away(from) => {
                self.joined = None;
                if self.next >= joined {
                    self.next = self.next.max(*from);
                }
                return Some(Poll::Ready(Ok(Step::Read)));
            }
            Place::Ended(why) => return Some(Poll::Ready(Err(why.clone()))),
        }
        if place.progress_wanted {
            return None;
        }
        if !place.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            place.waker = Some(waker.clone());
        }
        Some(Poll::Pending)
    }

    /// The revision up to which all events are delivered. `None` if more arrived in between.
    fn poll_progress(&mut self, waker: &Waker) -> Poll<Option<Revision>> {
        let mut present = self.hub.lock();
        let mut place = self.subscription.place.lock();
        if !matches!(&place.standing, Place::Present(queue) if queue.is_empty()) {
            return Poll::Ready(None);
        }
        let delivered = ready!(self.hub.poll_delivered(&mut present, waker));
        place.progress_wanted = false;
        self.next = self.next.max(delivered.next());
        Poll::Ready(Some(Revision(self.next.0 - 1)))
    }

    /// Whether [`read`](Watcher::read) would read from disk. Otherwise it does not block.
    pub fn reads(&self, state: &HistoryView) -> bool {
        self.next >= state.first && self.next < self.read_end(state)
    }

    /// The first revision that it need not, or cannot, read from disk.
    fn read_end(&self, state: &HistoryView) -> Revision {
        let known = state.revision.next();
        self.joined.map_or(known, |joined| joined.min(known))
    }

    /// Reads the next portion of history from a state that was published after the last
    /// [`Step::Read`]. Blocks.
    ///
    /// # Errors
    /// `Compacted` if the next revision's events are gone, `Fault` if they cannot be read.
    pub fn read(&mut self, state: HistoryView) -> Result<(), Error> {
        if self.next < state.first {
            return Err(Error::Compacted { asked: self.next, first: state.first });
        }
        let end = self.read_end(&state);
        if self.next < end {
            self.read_next = self.read_portion(state.view, end)?;
        }
        if self.joined.is_none() && self.next.max(self.read_next) >= end {
            self.joined = Some(self.hub.join(&self.subscription)?);
        }
        Ok(())
    }

    /// Reads from the next revision on, at most up to `end`. Returns the revision that follows.
    fn read_portion(&mut self, view: &dyn View, end: Revision) -> Result<Revision, Error> {
        let bounds = self.hub.bounds();
        let mut room = self.hub.budget().take_to_read(bounds.portion_bytes);
        let portion_bytes = if room.is_some() { bounds.portion_bytes } else { 1 };
        let scan_bytes = bounds.scan_bytes;
        let mut portion = Vec::new();
        let (mut taken, mut scanned, mut last, mut stopped) = (0, 0, None, end);
        event::visit_from(view, self.next, &mut |event| {
            let begins = last.replace(event.revision) != Some(event.revision);
            if begins && (event.revision >= end || taken >= portion_bytes || scanned >= scan_bytes) {
                stopped = event.revision.min(end);
                return ControlFlow::Break(());
            }
            scanned += event_bytes(&event);
            if self.subscription.selection.matches(&event) {
                taken += event_bytes(&event);
                RevisionEvents::gather(&mut portion, event);
            }
            ControlFlow::Continue(())
        })?;

        // Only the first revision may exceed the permit, because it is delivered at once. A large one further
        // on is read again.
        if portion.len() > 1
            && let Some(large) = portion.pop_if(|last| last.bytes() > portion_bytes)
        {
            taken -= large.bytes();
            stopped = large.revision;
        }
        if let Some(room) = &mut room {
            room.shrink(taken);
        }
        self.read_room = room;
        self.read = portion.into();
        Ok(stopped)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.hub.leave(&self.subscription);
    }
}
