//! Passes large responses to the HTTP library in small pieces, and keeps the rest where it counts against
//! the budget of memory and can be dropped. The library would take a frame of any size, and hold it for as
//! long as the client does not read.
//!
//! Promises: a response without a large frame passes unchanged. One that was dropped ends with an error: a
//! reset of its stream, or with HTTP/1 of its connection.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Response;

use crate::responses::{LARGE_BYTES, ParkingSpot, Reservation};

/// The extension of a response whose body holds memory or a file from the start, however small its frames.
#[derive(Clone, Copy)]
pub struct HoldsMemory;

/// The body of a response, as the HTTP library gets it.
pub struct PacedBody {
    /// `None` while it is parked.
    unread: Option<Unread>,
    /// Present once the response is known to be large.
    spot: Option<ParkingSpot<Unread>>,
    holds_memory: bool,
}

/// The part of a response that the library has not taken.
struct Unread {
    /// The rest of a large frame.
    frame: Option<(Bytes, Reservation)>,
    body: Body,
}

pub fn pace(response: Response<Body>) -> Response<PacedBody> {
    let holds_memory = response.extensions().get::<HoldsMemory>().is_some();
    response.map(|body| {
        let mut paced = PacedBody { unread: Some(Unread { frame: None, body }), spot: None, holds_memory };
        paced.park();
        paced
    })
}

impl PacedBody {
    /// Parks the response if dropping it would free memory.
    fn park(&mut self) {
        let holds_memory = self.holds_memory;
        if let Some(unread) = self.unread.take_if(|unread| holds_memory || unread.frame.is_some()) {
            self.spot.get_or_insert_with(|| ParkingSpot::new(holds_memory)).park(unread);
        }
    }
}

impl Unread {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let (mut rest, reservation) = match self.frame.take() {
            Some(frame) => frame,
            None => match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) if frame.data_ref().is_some_and(|data| data.len() > LARGE_BYTES) => {
                    let data = frame.into_data().expect("the frame has data");
                    let reservation = Reservation::force(data.len());
                    (data, reservation)
                }
                other => return Poll::Ready(other),
            },
        };

        // A copy, because a slice would keep the whole frame alive.
        let piece = Bytes::copy_from_slice(&rest[..rest.len().min(LARGE_BYTES)]);
        rest.advance(piece.len());
        if !rest.is_empty() {
            self.frame = Some((rest, reservation));
        }
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }
}

impl HttpBody for PacedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.unread.is_none() {
            this.unread = this.spot.as_ref().and_then(ParkingSpot::take);
        }
        let Some(unread) = &mut this.unread else {
            let text = "the client has stopped reading, and the node needed the memory of the response";
            return Poll::Ready(Some(Err(Status::unavailable(text))));
        };

        // A response that waits for its own next frame is not parked, and so never counts as stalled.
        let piece = ready!(unread.poll_piece(context));
        this.park();
        Poll::Ready(piece)
    }

    fn is_end_stream(&self) -> bool {
        self.unread.as_ref().is_some_and(|unread| unread.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.unread.as_ref().map_or_else(SizeHint::default, |unread| unread.body.size_hint())
    }
}
