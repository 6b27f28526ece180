//! Limits the size of messages to etcd's services.
//!
//! The size of a message arrives before its bytes. A message that is too large is refused at that point, for
//! every service and with the error of etcd's gRPC library, before any of it is read. Must never look at
//! anything but sizes.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::middleware::map_request;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::codegen::StdError;

use super::status;
use crate::api::transport::incomplete::{CountedRequest, FramePosition, OversizedMessage};

/// etcd's default limit on the size of a request.
pub const REQUEST_BYTES_MAX: usize = 1_536 << 10;
/// etcd's limit on the size of a message: a request, and room for its framing.
pub const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + (512 << 10);

/// Adds the limit on the size of messages to `services`.
pub fn refuse_large(services: Router) -> Router {
    let bounded = |request: Request| async { request.map(|body| Body::new(Bounded::new(body))) };
    services.layer(map_request(bounded))
}

/// A request's body, which ends with an error at the first message that is too large, or that has to make
/// room for others.
pub struct Bounded<B> {
    body: CountedRequest<B>,
    place: FramePosition,
    /// The error to return after the data before the large message.
    refusal: Option<Status>,
}

impl<B> Bounded<B> {
    /// Wraps a body of gRPC messages that was not read yet.
    pub fn new(body: B) -> Bounded<B> {
        let body = CountedRequest::new(body, false, |why| status::of(&why));
        Bounded { body, place: FramePosition::default(), refusal: None }
    }
}

impl<B> HttpBody for Bounded<B>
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
        if let Some(refusal) = this.refusal.take() {
            return Poll::Ready(Some(Err(refusal.into())));
        }
        let mut polled = Pin::new(&mut this.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &mut polled
            && let Some(bytes) = frame.data_mut()
            && let Err(OversizedMessage { at, bytes: size }) = this.place.pass(bytes, MESSAGE_BYTES_MAX)
        {
            bytes.truncate(at);
            this.refusal = Some(too_large(size));
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.refusal.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The refusal of a message that is too large, as etcd's gRPC library words it before etcd sees it.
fn too_large(bytes: usize) -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({bytes} vs. {MESSAGE_BYTES_MAX})"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::transport::PREFIX_BYTES;

    fn messages(sizes: &[usize]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for size in sizes {
            bytes.push(0);
            bytes.extend((*size as u32).to_be_bytes());
            bytes.extend(std::iter::repeat_n(0xff, (*size).min(MESSAGE_BYTES_MAX)));
        }
        bytes
    }

    /// Where messages that arrive in pieces of this size are refused, if they are.
    fn refused_at(messages: &[u8], piece: usize) -> Option<usize> {
        let mut place = FramePosition::default();
        for (number, piece_) in messages.chunks(piece).enumerate() {
            if let Err(OversizedMessage { at, bytes }) = place.pass(piece_, MESSAGE_BYTES_MAX) {
                let refusal = too_large(bytes);
                let text = "grpc: received message larger than max (2097153 vs. 2097152)";
                assert_eq!((refusal.code(), refusal.message()), (tonic::Code::ResourceExhausted, text));
                return Some(number * piece + at);
            }
        }
        assert_eq!(place.arrived_bytes(), 0, "all of it was passed");
        None
    }

    #[test]
    fn the_first_message_that_is_too_large_is_refused_in_whatever_pieces_it_comes() {
        let before = [3, 0, 1, 300];
        let fine = messages(&before);
        let large = messages(&[&before[..], &[MESSAGE_BYTES_MAX + 1]].concat());
        for piece in 1..fine.len() + PREFIX_BYTES {
            assert_eq!(refused_at(&fine, piece), None);
            let at = refused_at(&large, piece).expect("it is refused");
            // A part of the prefix may pass before it is complete, which does no harm.
            assert!((fine.len()..fine.len() + PREFIX_BYTES).contains(&at), "pieces of {piece}: {at}");
        }
        assert_eq!(refused_at(&messages(&[MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX]), 16 << 10), None);
    }

    #[tokio::test]
    async fn messages_before_an_oversized_one_are_served_and_later_ones_are_not_read() {
        let [fine, large] = [messages(&[4]), messages(&[MESSAGE_BYTES_MAX + 1])];
        let all = [&fine[..], &large].concat();
        let mut body = Bounded::new(Body::from(all));
        let mut next = async || std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        let data = next().await.expect("a frame").expect("no error").into_data().expect("data");
        assert_eq!(data, fine);
        let error = next().await.expect("an error").expect_err("it is too large");
        assert_eq!(Status::from_error(error).code(), tonic::Code::ResourceExhausted);
    }
}
