//! Receives the rest of a request that was answered early, as a refused one is.
//!
//! The system would otherwise reset the connection, or the library the HTTP/2 stream. A client that is still
//! sending would then never read the response.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;

/// How long an unread body is still received.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// The body of a request; `None` after its end. Dropping it discards the rest in the background.
pub struct RequestBody(Option<Incoming>);

impl RequestBody {
    pub fn wrap(incoming: Incoming) -> axum::body::Body {
        axum::body::Body::new(RequestBody(Some(incoming)))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(incoming) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(incoming).poll_frame(context));
        if frame.is_none() {
            self.0 = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(mut rest) = self.0.take().filter(|rest| !rest.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            let read = async move {
                while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut rest).poll_frame(context)).await {}
            };
            runtime.spawn(tokio::time::timeout(DISCARD_TIMEOUT, read));
        }
    }
}
