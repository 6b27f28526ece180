//! Follows the messages in the body of a gRPC request, and counts the one that is incomplete against the
//! budget of memory. The library buffers a message until all of it has arrived, however long that takes.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::Status;
use tonic::codegen::StdError;

use super::PREFIX_BYTES;
use crate::api::bodies::PartialMessage;
use crate::error::Error;

/// A request's body, which ends with an error if its incomplete message has to make room for others.
pub struct CountedRequest<B> {
    body: B,
    position: FramePosition,
    message: PartialMessage,
    to_status: fn(Error) -> Status,
}

impl<B> CountedRequest<B> {
    /// Wraps a body of gRPC messages that was not read yet.
    pub fn new(body: B, is_stranger: bool, to_status: fn(Error) -> Status) -> CountedRequest<B> {
        let message = PartialMessage::new(is_stranger);
        CountedRequest { body, position: FramePosition::default(), message, to_status }
    }
}

impl<B> HttpBody for CountedRequest<B>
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
        let Poll::Ready(next) = Pin::new(&mut this.body).poll_frame(context) else {
            let evicted = this.message.poll_evicted(this.position.arrived_bytes(), context);
            return evicted.map(|why| Some(Err((this.to_status)(why).into())));
        };

        if let Some(Ok(frame)) = &next
            && let Some(data) = frame.data_ref()
        {
            let bytes_if_same_message = this.position.arrived_bytes() + data.len();
            this.position.pass(data, usize::MAX).expect("no message is over this limit");
            if this.position.arrived_bytes() == bytes_if_same_message {
                return Poll::Ready(next.map(|frame| frame.map_err(Into::into)));
            }
        }
        this.message.complete();
        Poll::Ready(next.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Position in a sequence of messages, after a piece of it.
#[derive(Default)]
pub struct FramePosition {
    /// The size of the current message, and the bytes that are left of it.
    size: usize,
    left: usize,
    /// The part of the next message's prefix that has arrived.
    prefix: [u8; PREFIX_BYTES],
    known: usize,
}

/// A message that is over a limit.
#[derive(Debug)]
pub struct OversizedMessage {
    /// Where it begins in the piece; 0 if it began earlier.
    pub at: usize,
    pub bytes: usize,
}

impl FramePosition {
    /// The bytes of the incomplete message, with its prefix; 0 between two messages.
    pub fn arrived_bytes(&self) -> usize {
        if self.left == 0 { self.known } else { PREFIX_BYTES + self.size - self.left }
    }

    /// Advances by a piece, up to the first message of more than `bytes_max`.
    pub fn pass(&mut self, piece: &[u8], bytes_max: usize) -> Result<(), OversizedMessage> {
        let mut at = 0;
        while at < piece.len() {
            let within = self.left.min(piece.len() - at);
            self.left -= within;
            at += within;
            let begins = at;
            while self.known < PREFIX_BYTES
                && let Some(byte) = piece.get(at)
                && self.left == 0
            {
                self.prefix[self.known] = *byte;
                self.known += 1;
                at += 1;
            }
            if self.known == PREFIX_BYTES {
                let [_, length @ ..] = self.prefix;
                self.size = u32::from_be_bytes(length) as usize;
                self.left = self.size;
                self.known = 0;
                if self.size > bytes_max {
                    return Err(OversizedMessage { at: begins, bytes: self.size });
                }
            }
        }
        Ok(())
    }
}
