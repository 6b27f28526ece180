//! Holds requests while their group has no leader, so that an election delays them but does not fail them.
//!
//! Promises: the waiting requests are bounded in bytes; each leaves at its deadline at the latest; they
//! continue in the order in which they arrived. Every event is counted in the metrics.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::Error;
use crate::id::GroupId;
use crate::limit::{Limit, Permit};
use crate::node::metrics::LeaderWaitCounts;

/// How often waiting requests try again without a notification: perhaps only another node knows the leader.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

const QUEUES: u64 = 1_024;

/// Requests that wait for a leader.
pub struct LeaderWaitQueue {
    bytes: Limit,
    /// Waiting requests, in the order in which they arrived. The groups are spread over the queues, so that a
    /// change in one wakes few requests of others.
    queues: Box<[Mutex<VecDeque<oneshot::Sender<()>>>]>,
    counts: LeaderWaitCounts,
}

impl LeaderWaitQueue {
    /// A queue for requests of at most `bytes_max` bytes together.
    pub fn new(bytes_max: usize, counts: LeaderWaitCounts) -> LeaderWaitQueue {
        let queues = (0..QUEUES).map(|_| Mutex::default()).collect();
        LeaderWaitQueue { bytes: Limit::new(bytes_max), queues, counts }
    }

    /// Reserves room for a request of this size.
    ///
    /// # Errors
    /// `Overloaded` names the bytes that wait, and the limit. The request was not done.
    pub fn enter(&self, bytes: usize) -> Result<Permit, Error> {
        let permit = self.bytes.take(bytes).map_err(|waiting| {
            self.counts.refused.inc();
            Error::Overloaded(format!(
                "no leader is known at the moment, and requests of {waiting} bytes wait for one already (the \
                 limit is {}): try again later",
                self.bytes.max()
            ))
        })?;
        self.counts.held.inc();
        Ok(permit)
    }

    /// Waits until a group's leader may have changed, at most for `timeout`. Changes count from this call on,
    /// not from the first poll.
    pub fn wait(&self, group: GroupId, timeout: Duration) -> impl Future<Output = ()> + use<> {
        let (call, called) = oneshot::channel();
        let mut queue = self.queue(group).lock();
        while queue.pop_front_if(|call| call.is_closed()).is_some() {}
        queue.push_back(call);
        // After a notification and after the timeout alike, the caller tries again.
        async move { drop(tokio::time::timeout(timeout.min(LOOK_INTERVAL), called).await) }
    }

    /// Wakes the requests of a group after a change of roles, in the order in which they arrived.
    pub fn call(&self, group: GroupId) {
        let called = std::mem::take(&mut *self.queue(group).lock());
        for call in called {
            // Fails if the request is gone.
            let _ = call.send(());
        }
    }

    /// Wakes the requests of all groups.
    pub fn call_all(&self) {
        (0..QUEUES).for_each(|group| self.call(GroupId(group)));
    }

    fn queue(&self, group: GroupId) -> &Mutex<VecDeque<oneshot::Sender<()>>> {
        &self.queues[(group.0 % QUEUES) as usize]
    }

    /// Counts a request that is forwarded.
    pub fn count_forwarded(&self) {
        self.counts.forwarded.inc();
    }

    /// Counts a session's command that is sent again.
    pub fn count_repeated(&self) {
        self.counts.repeated.inc();
    }

    /// Counts a request that found no leader in time.
    pub fn count_expired(&self) {
        self.counts.expired.inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiters_over_the_bound_are_refused_and_places_are_given_back() {
        let room = LeaderWaitQueue::new(100, LeaderWaitCounts::default());
        let first = room.enter(60).unwrap();
        let error = room.enter(60).expect_err("it is over the bound");
        assert!(matches!(&error, Error::Overloaded(text) if text.contains("60") && text.contains("100")));
        assert_eq!(room.bytes.used(), 60);
        drop(first);
        drop(room.enter(100).unwrap());
        assert_eq!(room.bytes.used(), 0);
        assert_eq!((room.counts.refused.get(), room.counts.held.get()), (1, 2));
    }

    #[tokio::test]
    async fn a_call_ends_the_waits_of_its_group_only_and_the_time_ends_the_others() {
        use futures_util::FutureExt;
        let room = LeaderWaitQueue::new(100, LeaderWaitCounts::default());
        let [mut called, mut other] = [1, 2].map(|group| Box::pin(room.wait(GroupId(group), LOOK_INTERVAL)));
        room.call(GroupId(1));
        assert!((&mut called).now_or_never().is_some() && (&mut other).now_or_never().is_none());
        other.await;
        // A request that has left takes no room.
        drop(room.wait(GroupId(2), LOOK_INTERVAL));
        assert_eq!(room.queue(GroupId(2)).lock().len(), 1);
    }
}
