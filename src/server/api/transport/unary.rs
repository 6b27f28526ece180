//! Serves calls with one request and one answer without the gRPC library, which allocates a buffer for each
//! direction and copies the request into one of them.
//!
//! Promises: only a request that arrives as one uncompressed message in one frame takes this path. The
//! library gets every other request as it arrived, so errors stay the library's.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Ready, poll_fn, ready};
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use futures_util::stream::{BoxStream, StreamExt};
use hyper::body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codegen::StdError;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::server::{Grpc, UnaryService};

use super::unread::HoldsMemory;
use super::{PREFIX_BYTES, begin_message};

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// A request's body, with the frames that were read from it already.
pub struct PartlyRead<B: HttpBody> {
    read: VecDeque<Result<Frame<Bytes>, B::Error>>,
    rest: B,
}

// It never pins the frames or errors that it holds.
impl<B: HttpBody + Unpin> Unpin for PartlyRead<B> {}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for PartlyRead<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        match self.read.pop_front() {
            Some(frame) => Poll::Ready(Some(frame)),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }
}

/// Reads the only message of a request.
///
/// # Errors
/// The whole body, if the library has to read it.
pub async fn read<B>(headers: &HeaderMap, mut body: B) -> Result<Bytes, PartlyRead<B>>
where
    B: HttpBody<Data = Bytes> + Unpin,
{
    let mut message: Option<Bytes> = None;
    let mut unexpected = None;
    while !headers.contains_key(&ENCODING) {
        let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        match (frame.map(|frame| frame.map(Frame::into_data)), &mut message) {
            (None, Some(message)) => {
                message.advance(PREFIX_BYTES);
                return Ok(std::mem::take(message));
            }
            (None, None) => break,
            // Some clients end their stream with an empty frame.
            (Some(Ok(Ok(data))), Some(_)) if data.is_empty() => {}
            (Some(Ok(Ok(data))), None) if is_one_message(&data) => message = Some(data),
            (Some(other), _) => {
                unexpected = Some(other.map(|frame| frame.map_or_else(|frame| frame, Frame::data)));
                break;
            }
        }
    }
    let read = message.map(|data| Ok(Frame::data(data))).into_iter().chain(unexpected).collect();
    Err(PartlyRead { read, rest: body })
}

/// Has the library read the only message of a request. Fails with the library's response to a bad request.
pub async fn read_with<C, B>(
    mut grpc: Grpc<C>,
    request: Request<B>,
) -> Result<tonic::Request<Bytes>, Response<Body>>
where
    C: Codec<Decode = Bytes>,
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
{
    let mut taken = None;
    let response = grpc.unary(TakeRequest::<C::Encode>(&mut taken, PhantomData), request).await;
    taken.ok_or(response)
}

/// Takes the request of a call from the library.
struct TakeRequest<'a, T>(&'a mut Option<tonic::Request<Bytes>>, PhantomData<T>);

impl<T> UnaryService<Bytes> for TakeRequest<'_, T> {
    type Response = T;
    type Future = Ready<Result<tonic::Response<T>, Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        *self.0 = Some(request);
        ready(Err(Status::cancelled("the library's response is not sent")))
    }
}

fn is_one_message(data: &[u8]) -> bool {
    matches!(data.split_first_chunk::<PREFIX_BYTES>(), Some(([0, length @ ..], message))
        if u32::from_be_bytes(*length) as usize == message.len())
}

/// A response with one message of `size_bytes`, which `encode` appends to a buffer.
pub fn respond(size_bytes: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Result<Response<Body>, Status> {
    let mut message = Vec::new();
    begin_message(&mut message, size_bytes)?;
    encode(&mut message);
    let mut response =
        Response::new(Body::new(OneMessage { message: Some(message.into()), has_ended: false }));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    Ok(response)
}

/// A response whose data is produced as the client reads it. `frames` have the prefixes of their messages.
pub fn respond_in_frames(frames: BoxStream<'static, Result<Bytes, Status>>) -> Response<Body> {
    let mut response = Response::new(Body::new(FrameBody(Some(frames))));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response.extensions_mut().insert(HoldsMemory);
    response
}

/// A body with the frames of a stream, and its status in the trailers. `None` after those.
struct FrameBody(Option<BoxStream<'static, Result<Bytes, Status>>>);

impl HttpBody for FrameBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(frames) = &mut self.0 else { return Poll::Ready(None) };
        let status = match std::task::ready!(frames.poll_next_unpin(context)) {
            Some(Ok(data)) => return Poll::Ready(Some(Ok(Frame::data(data)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };

        self.0 = None;
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

/// A body with one message, and the trailers of a success.
struct OneMessage {
    message: Option<Bytes>,
    has_ended: bool,
}

impl HttpBody for OneMessage {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(message) = self.message.take() {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        if std::mem::replace(&mut self.has_ended, true) {
            return Poll::Ready(None);
        }
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: &[u8] = b"\0\0\0\0\x02hi";

    fn body(frames: &[&'static [u8]]) -> PartlyRead<Body> {
        let read = frames.iter().map(|data| Ok(Frame::data(Bytes::from_static(data)))).collect();
        PartlyRead { read, rest: Body::empty() }
    }

    async fn data_of(body: PartlyRead<PartlyRead<Body>>) -> Result<Bytes, axum::Error> {
        axum::body::to_bytes(axum::body::Body::new(body), usize::MAX).await
    }

    #[tokio::test]
    async fn one_message_in_one_frame_is_read() {
        for frames in [&[MESSAGE][..], &[MESSAGE, b""]] {
            assert_eq!(read(&HeaderMap::new(), body(frames)).await.ok().as_deref(), Some(&b"hi"[..]));
        }
    }

    #[tokio::test]
    async fn other_requests_stay_whole() {
        let (first, second) = MESSAGE.split_at(6);
        let compressed = b"\x01\0\0\0\x02hi";
        for frames in [&[][..], &[first, second], &[first], &[MESSAGE, MESSAGE], &[compressed], &[b"\0\0"]] {
            let unread = read(&HeaderMap::new(), body(frames)).await.unwrap_err();
            assert_eq!(data_of(unread).await.unwrap(), frames.concat());
        }
        let gzip = HeaderMap::from_iter([(ENCODING.clone(), HeaderValue::from_static("gzip"))]);
        assert_eq!(data_of(read(&gzip, body(&[MESSAGE])).await.unwrap_err()).await.unwrap(), MESSAGE);
    }

    #[tokio::test]
    async fn an_error_after_the_message_is_not_lost() {
        let mut failing = body(&[MESSAGE]);
        failing.read.push_back(Err(Status::cancelled("reset")));
        assert!(data_of(read(&HeaderMap::new(), failing).await.unwrap_err()).await.is_err());
    }
}
