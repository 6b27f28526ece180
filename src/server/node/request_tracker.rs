//! Tracks requests in flight, so that shutdown can refuse new ones and wait for the rest.
//!
//! Promises: shutdown waits for every admitted request; after [`RequestTracker::close`] no request is
//! admitted.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::{Notify, watch};

use crate::error::Error;

/// Admits and counts requests until it is closed.
#[derive(Default)]
pub struct RequestTracker {
    /// Whether shutdown has begun. The node transfers its leaderships and still accepts requests.
    leaving: watch::Sender<bool>,
    closed: AtomicBool,
    inside: AtomicUsize,
    /// Notified when the last request ends after the close.
    empty: Notify,
}

/// A request in flight. It ends when this is dropped.
pub struct RequestGuard<'d> {
    request_tracker: &'d RequestTracker,
}

impl RequestTracker {
    /// Starts draining. Requests are still admitted.
    pub fn start_draining(&self) {
        self.leaving.send_replace(true);
    }

    /// Whether draining has started. Also true after the close.
    pub fn is_leaving(&self) -> bool {
        *self.leaving.borrow()
    }

    /// Waits until draining starts.
    pub async fn draining_started(&self) {
        // The sender lives as long as `self`.
        let _ = self.leaving.subscribe().wait_for(|leaving| *leaving).await;
    }

    /// Admits a request.
    ///
    /// # Errors
    /// `Unavailable` if the node no longer admits requests. The request was not done.
    pub fn enter(&self) -> Result<RequestGuard<'_>, Error> {
        // The count comes before the check, so that a concurrent close sees every admitted request.
        self.inside.fetch_add(1, Ordering::SeqCst);
        let inside = RequestGuard { request_tracker: self };
        if self.is_closed() { Err(stopping()) } else { Ok(inside) }
    }

    /// Refuses all further requests.
    pub fn close(&self) {
        self.start_draining();
        self.closed.store(true, Ordering::SeqCst);
    }

    /// Whether new requests are refused.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Waits until the last request has ended. Call [`close`](RequestTracker::close) first.
    pub async fn wait_idle(&self) {
        loop {
            let mut empty = std::pin::pin!(self.empty.notified());
            empty.as_mut().enable();
            if self.inside.load(Ordering::SeqCst) == 0 {
                return;
            }
            empty.await;
        }
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        if self.request_tracker.inside.fetch_sub(1, Ordering::SeqCst) == 1 && self.request_tracker.is_closed()
        {
            self.request_tracker.empty.notify_waiters();
        }
    }
}

/// The error for a request that arrives during shutdown.
pub fn stopping() -> Error {
    Error::Unavailable("the node is stopping; the request was not done: try another node".into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn those_inside_are_waited_for_and_nobody_else_comes_in() {
        let request_tracker = Arc::new(RequestTracker::default());
        let (first, second) = (request_tracker.enter().unwrap(), request_tracker.enter().unwrap());
        request_tracker.close();
        let refused = request_tracker.enter().err();
        assert!(matches!(refused, Some(Error::Unavailable(text)) if text.contains("not done")));
        let waiting = request_tracker.clone();
        let gone = tokio::spawn(async move { waiting.wait_idle().await });
        drop(first);
        tokio::task::yield_now().await;
        assert!(!gone.is_finished());
        drop(second);
        gone.await.unwrap();
        request_tracker.wait_idle().await;
    }
}
