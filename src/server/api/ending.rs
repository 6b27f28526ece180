//! Ends streams early, with an error as their status.
//!
//! A client takes the status OK for a complete answer. etcd's clients for Java and JavaScript do not
//! reconnect after it, and lose their leases when a node restarts. So a stream that is cut short ends with an
//! error after which clients retry: `UNAVAILABLE` when the node stops.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Bytes, Service, StdError, http};
use tonic::server::NamedService;

use super::ServiceContext;

/// A body that ends once `event` has happened, with the status that `event` returns. Data that is ready by
/// then is sent first.
pub struct Until<B> {
    /// None after the end.
    body: Option<B>,
    event: Pin<Box<dyn Future<Output = Status> + Send>>,
}

impl<B> Until<B> {
    /// Passes `body` on until `event` completes.
    pub fn new(body: B, event: impl Future<Output = Status> + Send + 'static) -> Until<B> {
        Until { body: Some(body), event: Box::pin(event) }
    }
}

impl<B> HttpBody for Until<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<StdError>,
{
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(context).map_err(Into::into);
        if polled.is_pending()
            && let Poll::Ready(status) = this.event.as_mut().poll(context)
        {
            this.body = None;
            let mut trailers = http::HeaderMap::new();
            status.add_header(&mut trailers)?;
            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), HttpBody::size_hint)
    }
}

/// Wraps a service so that its streams end with `status` when the server stops. For services that would
/// otherwise keep a stream open for as long as the client does.
#[derive(Clone)]
pub struct UntilStop<S> {
    service: S,
    context: Arc<ServiceContext>,
    status: fn() -> Status,
}

impl<S> UntilStop<S> {
    /// Wraps `service`.
    pub fn new(service: S, context: &Arc<ServiceContext>, status: fn() -> Status) -> UntilStop<S> {
        UntilStop { service, context: context.clone(), status }
    }
}

impl<S: NamedService> NamedService for UntilStop<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for UntilStop<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        // A service may read requests in a task of its own, as reflection does. Such requests must end with
        // the answers, or they would keep the connection open.
        let (answering, answered) = oneshot::channel::<()>();
        let answered = async {
            let _ = answered.await;
            Status::cancelled("the call has ended")
        };
        let answer = self.service.call(request.map(|body| Body::new(Until::new(body, answered))));
        let (stopping, status) = (self.context.stopping(), self.status);
        let stopped = async move {
            let _answering = answering;
            stopping.await;
            status()
        };
        Box::pin(async { Ok(answer.await?.map(|body| Body::new(Until::new(body, stopped)))) })
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn data_that_was_sent_before_the_event_arrives_and_then_the_status() {
        let (happen, happened) = tokio::sync::oneshot::channel::<()>();
        let first = tokio_stream::once(Ok::<_, StdError>(Bytes::from_static(b"first")));
        let body = axum::body::Body::from_stream(first.chain(tokio_stream::pending()));
        let mut body = Until::new(body, async {
            happened.await.expect("the test sends it");
            Status::unavailable("the node stops")
        });
        let mut next = async || std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        let frame = next().await.expect("a frame").expect("no error");
        assert_eq!(frame.into_data().expect("data"), "first");
        happen.send(()).expect("the body waits for it");
        let trailers = next().await.expect("a frame").expect("no error").into_trailers().expect("trailers");
        let status = Status::from_header_map(&trailers).expect("a status");
        assert_eq!((status.code(), status.message()), (Code::Unavailable, "the node stops"));
        assert!(next().await.is_none());
    }
}
