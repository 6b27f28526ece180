//! Runs many requests of one stream at once, and answers them in any order.
//!
//! The stream's own task drives all of them, so a request costs no task and no wake-up of another thread.
//! Requests begin in the order of their arrival. Their number and total size are bounded; at a bound the
//! stream stops reading, and HTTP/2 flow control holds the client back.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, Join, OptionFuture, Ready, join, ready};
use futures_util::stream::{FuturesUnordered, Stream};
use tonic::Status;

use super::ServiceContext;
use super::socket::ClientInfo;
use crate::error::Error;
use crate::proto::status;

/// Limits on the requests of one stream that are in flight.
#[derive(Clone, Copy, Debug)]
pub struct StreamLimits {
    /// Maximum number of requests.
    pub requests_max: usize,
    /// No further request begins once those in flight have this many bytes.
    pub bytes_max: usize,
}

/// Waits until a stream may begin no more requests, and returns the reason.
pub type Cutoff = BoxFuture<'static, &'static str>;

/// The [`Cutoff`] for a stream of this client.
pub(super) fn cutoff(context: &ServiceContext, client: Option<&ClientInfo>) -> Cutoff {
    let stopping = context.stopping();
    let expired = OptionFuture::from(client.cloned().map(ClientInfo::certificate_expired));
    Box::pin(async {
        tokio::select! {
            () = stopping => "the node is stopping",
            Some(()) = expired => "the client's certificate has expired: connect again with a new one",
        }
    })
}

/// Allocates first, so that an async function with `#[inline(never)]` builds its future in place. `Box::pin`
/// would copy all of it, although only the arguments have values yet.
#[inline]
pub(super) fn boxed<F: Future>(future: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), future()))
}

/// The size of a request in flight, and its future.
type Running<F> = Join<Ready<usize>, F>;

/// The answers of one stream. `begin` returns a request's size in bytes and its future. A large future
/// should be [`boxed`] at once: each wrapper around it would copy it.
pub struct InFlight<S, B, F: Future> {
    /// None when no more requests will come.
    requests: Option<S>,
    begin: B,
    running: FuturesUnordered<Running<F>>,
    bytes: usize,
    bounds: StreamLimits,
    cutoff: Cutoff,
    /// Error with which the stream ends after all answers, if there is one.
    last: Option<Status>,
}

impl<S, B, F, Q> InFlight<S, B, F>
where
    S: Stream<Item = Result<Q, Status>> + Unpin,
    B: FnMut(Q) -> (usize, F),
    F: Future,
{
    /// Answers `requests` until they end, or until `cutoff`.
    pub fn new(requests: S, bounds: StreamLimits, cutoff: Cutoff, begin: B) -> InFlight<S, B, F> {
        InFlight {
            requests: Some(requests),
            begin,
            running: FuturesUnordered::new(),
            bytes: 0,
            bounds,
            cutoff,
            last: None,
        }
    }

    /// Begins all requests that have arrived, up to the bounds. Returns whether it began any. Afterwards, the
    /// context is woken when another one can begin.
    fn read(&mut self, context: &mut Context<'_>) -> bool {
        if self.requests.is_some()
            && let Poll::Ready(reason) = self.cutoff.as_mut().poll(context)
        {
            let text = format!("{reason}; commands without an answer were not applied");
            self.end(Some(status::to_status(&Error::Unavailable(text))));
        }
        let mut any = false;
        while let Some(requests) = &mut self.requests {
            if self.running.len() >= self.bounds.requests_max || self.bytes >= self.bounds.bytes_max {
                break;
            }
            match Pin::new(requests).poll_next(context) {
                Poll::Ready(Some(Ok(request))) => {
                    let (bytes, future) = (self.begin)(request);
                    self.bytes += bytes;
                    self.running.push(join(ready(bytes), future));
                    any = true;
                }
                Poll::Ready(Some(Err(status))) => self.end(Some(status)),
                Poll::Ready(None) => self.end(None),
                Poll::Pending => break,
            }
        }
        any
    }

    fn end(&mut self, last: Option<Status>) {
        self.requests = None;
        self.last = last;
    }
}

impl<S, B, F, Q, A> Stream for InFlight<S, B, F>
where
    S: Stream<Item = Result<Q, Status>> + Unpin,
    B: FnMut(Q) -> (usize, F) + Unpin,
    F: Future<Output = A>,
{
    type Item = Result<A, Status>;

    /// Returns all answers that are ready first, then begins all requests that have arrived.
    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let stream = self.get_mut();
        loop {
            if let Poll::Ready(Some((bytes, answer))) = Pin::new(&mut stream.running).poll_next(context) {
                stream.bytes -= bytes;
                return Poll::Ready(Some(Ok(answer)));
            }
            if stream.read(context) {
                continue;
            }
            if stream.requests.is_none() && stream.running.is_empty() {
                return Poll::Ready(stream.last.take().map(Err));
            }
            return Poll::Pending;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::{FutureExt, StreamExt};
    use parking_lot::Mutex;
    use tokio::sync::{mpsc, oneshot};
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    type Begun = Arc<Mutex<Vec<(u64, Option<oneshot::Sender<()>>)>>>;

    /// A stream of numbered requests of ten bytes that end when the test says so.
    struct Rig {
        send: Option<mpsc::UnboundedSender<Result<u64, Status>>>,
        begun: Begun,
        stop: Option<oneshot::Sender<()>>,
        answers: Pin<Box<dyn Stream<Item = Result<u64, Status>>>>,
    }

    fn rig(requests_max: usize, bytes_max: usize) -> Rig {
        let (send, requests) = mpsc::unbounded_channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let begun = Begun::default();
        let log = begun.clone();
        let stopping: Cutoff = Box::pin(async move {
            if stopped.await.is_err() {
                std::future::pending::<()>().await;
            }
            "the node is stopping"
        });
        let begin = move |id: u64| {
            let log = log.clone();
            let future = async move {
                let (done, released) = oneshot::channel();
                log.lock().push((id, Some(done)));
                released.await.expect("the test answers");
                id
            };
            (10, future)
        };
        let bounds = StreamLimits { requests_max, bytes_max };
        let stream = InFlight::new(UnboundedReceiverStream::new(requests), bounds, stopping, begin);
        Rig { send: Some(send), begun, stop: Some(stop), answers: Box::pin(stream) }
    }

    impl Rig {
        fn send(&self, ids: impl IntoIterator<Item = u64>) {
            let send = self.send.as_ref().expect("still sending");
            ids.into_iter().for_each(|id| send.send(Ok(id)).expect("the stream reads"));
        }

        fn finish(&self, id: u64) {
            let mut begun = self.begun.lock();
            let (_, done) = begun.iter_mut().find(|(found, _)| *found == id).expect("begun");
            done.take().expect("not finished yet").send(()).expect("waited for");
        }

        fn begun(&self) -> Vec<u64> {
            self.begun.lock().iter().map(|(id, _)| *id).collect()
        }

        /// Polls the stream once, and checks that it is pending.
        #[track_caller]
        fn assert_waits(&mut self) {
            assert!(self.answers.next().now_or_never().is_none());
        }
    }

    #[tokio::test]
    async fn requests_begin_in_order_and_answers_come_in_any() {
        let mut rig = rig(1_000, 1 << 20);
        rig.send(0..100);
        rig.assert_waits();
        assert_eq!(rig.begun(), (0..100).collect::<Vec<_>>());
        for id in [99, 3, 50] {
            rig.finish(id);
            assert_eq!(rig.answers.next().await.unwrap().unwrap(), id);
        }
    }

    #[tokio::test]
    async fn no_more_are_begun_than_the_bounds_on_requests_and_bytes() {
        for (mut rig, finished) in [(rig(3, 1 << 20), 1), (rig(100, 25), 0)] {
            rig.send(0..10);
            rig.assert_waits();
            assert_eq!(rig.begun(), [0, 1, 2]);
            rig.finish(finished);
            assert_eq!(rig.answers.next().await.unwrap().unwrap(), finished);
            rig.assert_waits();
            assert_eq!(rig.begun(), [0, 1, 2, 3]);
        }
    }

    #[tokio::test]
    async fn the_end_of_the_requests_waits_for_the_answers() {
        let mut rig = rig(10, 1 << 20);
        rig.send(0..2);
        rig.send = None;
        rig.assert_waits();
        rig.finish(1);
        rig.finish(0);
        assert!(matches!(rig.answers.next().await, Some(Ok(_))));
        assert!(matches!(rig.answers.next().await, Some(Ok(_))));
        assert!(rig.answers.next().await.is_none());
    }

    #[tokio::test]
    async fn a_broken_request_ends_the_stream_after_the_answers() {
        let mut rig = rig(10, 1 << 20);
        rig.send([0]);
        let broken = Err(Status::invalid_argument("no message"));
        rig.send.as_ref().unwrap().send(broken).unwrap();
        rig.assert_waits();
        rig.finish(0);
        assert_eq!(rig.answers.next().await.unwrap().unwrap(), 0);
        let status = rig.answers.next().await.unwrap().unwrap_err();
        assert_eq!(status.message(), "no message");
        assert!(rig.answers.next().await.is_none());
    }

    #[tokio::test]
    async fn a_stopping_server_finishes_started_requests_and_refuses_the_rest_as_not_done() {
        let mut rig = rig(2, 1 << 20);
        rig.send(0..5);
        rig.assert_waits();
        rig.stop.take().unwrap().send(()).unwrap();
        rig.finish(0);
        rig.finish(1);
        assert!(matches!(rig.answers.next().await, Some(Ok(_))));
        assert!(matches!(rig.answers.next().await, Some(Ok(_))));
        let error = rig.answers.next().await.unwrap().unwrap_err();
        assert!(matches!(status::from_status(&error, "here"), Error::Unavailable(_)));
        assert_eq!(rig.begun(), [0, 1]);
    }
}
