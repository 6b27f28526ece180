//! Watches: how a machine's events reach its watchers on this node.
//!
//! Promises: a watcher receives exactly the events that match its filter from its first revision on, in
//! order, without gap or duplicate, all events of a revision together; the cost of publishing depends on the
//! watchers that match, not on all that exist, and publishing never waits for a watcher. Must never hold more
//! in memory for a slow watcher than its queue, nor for all watchers together more than the node's limit: a
//! watcher that falls behind reads from disk.
//!
//! # How
//! A watcher reads history from a view of the disk, in portions. At the end of a view it joins the hub: from
//! then on events are queued for it, and it reads from disk only what came before. A queue that is full is
//! dropped, and the watcher resumes reading from disk at the first revision that it lacks. So only watchers
//! that keep up need memory.
//!
//! Nothing here waits, reads a clock or depends on an async runtime: a watcher without new events leaves a
//! [`Waker`](std::task::Waker).
//!
//! # Layout
//! - `matcher`: finds the watchers of a key; `interval_tree`: the interval tree for those that watch neither
//!   a key nor a prefix
//! - [`hub`]: the synced watchers of one machine; `subscription`: the event queue of one of them;
//!   `shared`: the events in those queues
//! - [`watcher`]: one watcher, from its first revision on
//! - `budget`: the memory limit for all watchers of a node

mod budget;
pub mod hub;
mod interval_tree;
mod matcher;
mod shared;
mod subscription;
pub mod watcher;

#[cfg(test)]
mod tests;

pub use self::budget::Budget;
pub use self::hub::{Bounds, Hub};
pub(crate) use self::matcher::Matcher;
pub use self::watcher::{HistoryView, Step, Watcher};
pub use crate::messages::watch_filter::{KeySpan, Selection};

use crate::id::Revision;
use crate::machine::event::Event;

/// The events of one revision that match a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    /// The revision.
    pub revision: Revision,
    /// The index of the batch it came from.
    pub index: u64,
    /// The timestamp of that batch.
    pub time_ms: u64,
    /// The events, in order; at least one.
    pub events: Vec<Event>,
}

impl RevisionEvents {
    /// Adds an event to the last revision, or begins the next one.
    fn gather(into: &mut Vec<RevisionEvents>, event: Event) {
        match into.last_mut() {
            Some(last) if last.revision == event.revision => last.events.push(event),
            _ => {
                let Event { revision, index, time_ms, .. } = event;
                into.push(RevisionEvents { revision, index, time_ms, events: vec![event] });
            }
        }
    }

    /// Its approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.events.iter().map(event_bytes).sum()
    }
}

/// The approximate size of an event in memory.
fn event_bytes(event: &Event) -> usize {
    size_of::<Event>() + event.key.len() + event.value.len()
}
