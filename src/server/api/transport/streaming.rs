//! Serves a stream whose answers are encoded without the gRPC library. The library keeps a buffer for each
//! stream, and with thousands of streams that buffer is never in the processor's caches.
//!
//! Promises: the library still reads the requests. Answers that are ready together share a frame, and all
//! answers before an error are sent.

use std::future::{Ready, ready};
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};
use hyper::body::{Body as HttpBody, Frame};
use prost::Message;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codegen::{StdError, http};
use tonic::server::{Grpc, StreamingService};
use tonic::{Request, Response, Status, Streaming};

use super::begin_message;

/// A frame of this size takes no further answer.
const FRAME_BYTES: usize = 32 << 10;

/// Responds to a call with the answers that `answer` makes of its requests, which `grpc` reads.
pub async fn respond<C, B, S, M>(
    mut grpc: Grpc<C>,
    call: http::Request<B>,
    answer: impl FnOnce(Request<Streaming<Bytes>>) -> S,
) -> http::Response<Body>
where
    C: Codec<Decode = Bytes>,
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
    S: Stream<Item = Result<M, Status>> + Unpin + Send + 'static,
    M: Message,
{
    let mut requests = None;
    let response = grpc.streaming(TakeRequests::<C::Encode>(&mut requests, PhantomData), call).await;
    match requests {
        Some(requests) => response.map(|_| Body::new(AnswerBody::Open(answer(requests)))),
        // The library has refused the call.
        None => response,
    }
}

/// Takes the requests of a call from the library.
struct TakeRequests<'a, T>(&'a mut Option<Request<Streaming<Bytes>>>, PhantomData<T>);

impl<T> StreamingService<Bytes> for TakeRequests<'_, T> {
    type Response = T;
    type ResponseStream = stream::Empty<Result<T, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, requests: Request<Streaming<Bytes>>) -> Self::Future {
        *self.0 = Some(requests);
        ready(Ok(Response::new(stream::empty())))
    }
}

/// A body with the messages of a stream, and its status in the trailers.
enum AnswerBody<S> {
    Open(S),
    /// The trailers are next.
    Ending(Status),
    Ended,
}

impl<S: Stream<Item = Result<M, Status>> + Unpin, M: Message> AnswerBody<S> {
    /// Encodes the answers that are ready.
    fn encode_ready(&mut self, context: &mut Context<'_>) -> Vec<u8> {
        let mut frame = Vec::new();
        while frame.len() < FRAME_BYTES
            && let AnswerBody::Open(answers) = self
            && let Poll::Ready(next) = answers.poll_next_unpin(context)
        {
            let encoded = next.unwrap_or_else(|| Err(Status::ok(""))).and_then(|answer| {
                begin_message(&mut frame, answer.encoded_len()).map(|()| answer.encode_raw(&mut frame))
            });
            if let Err(status) = encoded {
                *self = AnswerBody::Ending(status);
            }
        }
        frame
    }
}

impl<S: Stream<Item = Result<M, Status>> + Unpin, M: Message> HttpBody for AnswerBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = self.encode_ready(context);
        match &*self {
            _ if !frame.is_empty() => Poll::Ready(Some(Ok(Frame::data(frame.into())))),
            AnswerBody::Open(_) => Poll::Pending,
            AnswerBody::Ending(status) => {
                let mut trailers = http::HeaderMap::new();
                status.add_header(&mut trailers)?;
                *self = AnswerBody::Ended;
                Poll::Ready(Some(Ok(Frame::trailers(trailers))))
            }
            AnswerBody::Ended => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, AnswerBody::Ended)
    }
}

#[cfg(test)]
mod tests {
    use tonic::codec::EncodeBody;
    use tonic_prost::ProstCodec;

    use super::*;

    /// The data frames of a body, and its trailers.
    async fn frames(mut body: Body) -> Vec<Result<Bytes, http::HeaderMap>> {
        let frames = stream::poll_fn(|context| Pin::new(&mut body).poll_frame(context));
        let frames =
            frames.map(|frame| frame.unwrap().into_data().map_err(|last| last.into_trailers().unwrap()));
        let mut frames = std::pin::pin!(frames);
        let mut all = Vec::new();
        while all.last().is_none_or(Result::is_ok) {
            all.push(frames.next().await.expect("trailers end the body"));
        }
        all
    }

    #[tokio::test]
    async fn frames_are_those_of_the_library() {
        for sizes in [&[][..], &[0], &[1, 300, 2], &[20_000, 20_000, 5, 100_000, 7]] {
            for error in [None, Some(Status::unavailable("stopped: 100 %"))] {
                let messages = sizes.iter().map(|size| Ok(vec![7u8; *size]));
                let answers = stream::iter(Vec::from_iter(messages.chain(error.map(Err))));
                let encoder = Codec::encoder(&mut ProstCodec::<Vec<u8>, Vec<u8>>::default());
                let library =
                    EncodeBody::new_server(encoder, answers.clone(), None, Default::default(), None);
                let own = frames(Body::new(AnswerBody::Open(answers))).await;
                assert!(own == frames(Body::new(library)).await, "{sizes:?}");
            }
        }
    }
}
