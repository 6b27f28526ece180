//! The memory limit for the events that wait for the watchers of a node.
//!
//! Queues share their events: an event in many queues is counted once, and released when the last queue drops
//! it. Events that a watcher has read from disk are its own. They have a separate share, so that watchers
//! that stopped reading history take nothing from those that keep up.

use std::sync::Arc;

use crate::limit::{Limit, Permit};
use crate::memory::Share;

/// One in this many bytes of a budget is for events read from disk.
const READ_SHARE: usize = 4;

/// The bytes that may wait for watchers, and those that do.
#[derive(Debug)]
pub struct Budget {
    queued: Limit,
    read: Limit,
}

impl Budget {
    /// A budget of `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Arc<Budget> {
        let read_max = bytes_max / READ_SHARE;
        Arc::new(Budget { queued: Limit::new(bytes_max - read_max), read: Limit::new(read_max) })
    }

    /// The bytes that wait now.
    pub fn bytes(&self) -> usize {
        self.queued.used() + self.read.used()
    }

    /// Reserves `bytes` for queues until the permit is dropped; `None` if there is no room.
    pub(super) fn take_to_queue(&self, bytes: usize) -> Option<Permit> {
        take(&self.queued, bytes)
    }

    /// Reserves `bytes` for events read from disk until the permit is dropped; `None` if there is no room.
    pub(super) fn take_to_read(&self, bytes: usize) -> Option<Permit> {
        take(&self.read, bytes)
    }
}

fn take(limit: &Limit, bytes: usize) -> Option<Permit> {
    limit.take_up_to(bytes, Share::WatchQueues.scaled(limit.max()) as u64).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taken_bytes_come_back_and_never_exceed_the_bound() {
        let budget = Budget::new(100);
        let first = budget.take_to_queue(50).unwrap();
        assert!(budget.take_to_queue(26).is_none() && budget.take_to_queue(usize::MAX).is_none());
        let second = budget.take_to_queue(25).unwrap();
        assert_eq!(budget.bytes(), 75);
        let mut read = budget.take_to_read(25).unwrap();
        assert!(budget.take_to_read(1).is_none());
        read.shrink(10);
        read.shrink(20);
        assert_eq!(budget.bytes(), 85);
        drop(budget.take_to_read(15).unwrap());
        drop(first);
        assert_eq!(budget.bytes(), 35);
        drop((second, read));
        assert_eq!(budget.bytes(), 0);
    }
}
