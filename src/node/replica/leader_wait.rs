//! Holds requests while their group has no leader, so that an election delays them but does not fail them.
//!
//! Promises: the waiting requests are bounded in bytes; each leaves at its deadline at the latest; they
//! continue in the order in which they arrived. Every event is counted in the metrics.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::Error;
use crate::limit::{Limit, Permit};
use crate::node::metrics::LeaderWaitCounts;

/// How often waiting requests try again without a notification: perhaps only another node knows the leader.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Requests that wait for a leader.
pub struct LeaderWaitQueue {
    bytes: Limit,
    /// Waiting requests, in the order in which they arrived.
    called: Mutex<VecDeque<oneshot::Sender<()>>>,
    counts: LeaderWaitCounts,
}

impl LeaderWaitQueue {
    /// A queue for requests of at most `bytes_max` bytes together.
    pub fn new(bytes_max: usize, counts: LeaderWaitCounts) -> LeaderWaitQueue {
        LeaderWaitQueue { bytes: Limit::new(bytes_max), called: Mutex::default(), counts }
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

    /// Waits until the leader may have changed, at most for `timeout`.
    pub async fn wait(&self, timeout: Duration) {
        let (call, called) = oneshot::channel();
        self.called.lock().push_back(call);
        // After a notification and after the timeout alike, the caller tries again.
        let _ = tokio::time::timeout(timeout.min(LOOK_INTERVAL), called).await;
    }

    /// Wakes all waiting requests after a change of roles, in the order in which they arrived.
    pub fn call(&self) {
        let called = std::mem::take(&mut *self.called.lock());
        for call in called {
            // Fails if the request is gone.
            let _ = call.send(());
        }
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
    async fn a_call_ends_the_wait_and_so_does_the_time() {
        let room = std::sync::Arc::new(LeaderWaitQueue::new(100, LeaderWaitCounts::default()));
        let waiting = room.clone();
        let long = tokio::spawn(async move { waiting.wait(Duration::from_secs(60)).await });
        while room.called.lock().is_empty() {
            tokio::task::yield_now().await;
        }
        room.call();
        long.await.unwrap();
        room.wait(Duration::from_millis(1)).await;
    }
}
