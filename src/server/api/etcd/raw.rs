//! gRPC services that pass messages on as bytes, instead of decoding them.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::task::{Context, Poll};

use crate::kv::messages::ResponseHeader;
use bytes::{Buf, BufMut, Bytes};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Body as HttpBody, Service, StdError, http};
use tonic::server::{Grpc, NamedService};

use super::message_size::MESSAGE_BYTES_MAX;

/// A service that takes its messages as bytes.
pub trait RawService: Clone + Send + Sync + 'static {
    /// Its name, with its package.
    const NAME: &'static str;

    /// Answers a call of a method.
    fn serve<B>(
        self,
        method: &str,
        request: http::Request<B>,
    ) -> impl Future<Output = http::Response<Body>> + Send + 'static
    where
        B: HttpBody<Data = Bytes> + Unpin + Send + 'static,
        B::Error: Into<StdError> + Send + 'static;
}

/// Serves a [`RawService`] over HTTP/2.
#[derive(Clone)]
pub struct RawServer<S>(pub S);

impl<S: RawService> NamedService for RawServer<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> Service<http::Request<B>> for RawServer<S>
where
    S: RawService,
    B: HttpBody<Data = Bytes> + Unpin + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let path = request.uri().path().to_owned();
        let method = path.rsplit('/').next().unwrap_or_default();
        Box::pin(self.0.clone().serve(method, request).map(Ok))
    }
}

/// Reads the messages of a call from the connection, and writes the answers.
pub fn grpc<T: Encode>() -> Grpc<RawCodec<T>> {
    // The limit counts twice: for a message as it arrives, and after decompression.
    Grpc::new(RawCodec(PhantomData)).accept_compressed(Gzip).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// An answer of the machine, with its header completed.
pub struct Answer {
    header: Vec<u8>,
    rest: Bytes,
}

impl Answer {
    /// Completes the header of the machine's answer. The machine sets only the revision.
    ///
    /// # Errors
    /// `Internal` if the answer does not begin with a header, as those of `builtin:kv` do.
    pub fn complete(
        mut answer: Bytes,
        complete: impl FnOnce(ResponseHeader) -> ResponseHeader,
    ) -> Result<Answer, Status> {
        let header = first_header(&mut answer)
            .ok_or_else(|| Status::internal("statehouse: the machine's answer is none of builtin:kv"))?;
        let header = complete(header);
        let mut encoded = Vec::with_capacity(48);
        encode_key(HEADER, WireType::LengthDelimited, &mut encoded);
        encode_varint(header.encoded_len() as u64, &mut encoded);
        header.encode_raw(&mut encoded);
        Ok(Answer { header: encoded, rest: answer })
    }

    /// Splits an answer that begins with the entries of the repeated field `entries` into parts of whole
    /// entries, each of at least `bytes` bytes but the last, which has the header and all other fields.
    pub fn into_parts(self, entries: u32, bytes: usize) -> Vec<Answer> {
        let Answer { header, mut rest } = self;
        let mut parts = Vec::new();
        let mut ahead = rest.clone();
        while let Ok((field, WireType::LengthDelimited)) = decode_key(&mut ahead)
            && field == entries
            && let Some(length) =
                decode_varint(&mut ahead).ok().and_then(|length| usize::try_from(length).ok())
            && length < ahead.len()
        {
            ahead.advance(length);
            let taken = rest.len() - ahead.len();
            if taken >= bytes {
                parts.push(Answer { header: Vec::new(), rest: rest.split_to(taken) });
            }
        }
        parts.push(Answer { header, rest });
        parts
    }

    /// The size of the message.
    pub fn size_bytes(&self) -> usize {
        self.header.len() + self.rest.len()
    }

    /// Returns the bytes of the message.
    pub fn into_bytes(self) -> Vec<u8> {
        let mut bytes = self.header;
        bytes.extend_from_slice(&self.rest);
        bytes
    }
}

/// Field number of the header, in every answer.
const HEADER: u32 = 1;

/// Removes the header from the beginning of an answer, and returns it.
fn first_header(answer: &mut Bytes) -> Option<ResponseHeader> {
    let (tag, wire) = decode_key(answer).ok()?;
    let length = usize::try_from(decode_varint(answer).ok()?).ok()?;
    if tag != HEADER || wire != WireType::LengthDelimited || answer.len() < length {
        return None;
    }
    ResponseHeader::decode(answer.split_to(length)).ok()
}

/// A message that encodes itself.
pub trait Encode: Send + 'static {
    /// Writes the bytes of the message.
    fn encode(self, out: &mut impl BufMut);
}

impl Encode for Answer {
    fn encode(self, out: &mut impl BufMut) {
        out.put_slice(&self.header);
        out.put(self.rest);
    }
}

/// Buffers that begin at the size of a small message. tonic's own take 16 KiB for each call.
fn small_buffers() -> BufferSettings {
    BufferSettings::new(512, 32 << 10)
}

/// Codec for requests as bytes, and answers that encode themselves.
pub struct RawCodec<T>(PhantomData<T>);

impl<T: Encode> Codec for RawCodec<T> {
    type Encode = T;
    type Decode = Bytes;
    type Encoder = RawCodec<T>;
    type Decoder = RawCodec<T>;

    fn encoder(&mut self) -> RawCodec<T> {
        RawCodec(PhantomData)
    }

    fn decoder(&mut self) -> RawCodec<T> {
        RawCodec(PhantomData)
    }
}

impl<T: Encode> Encoder for RawCodec<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(out);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

impl<T> Decoder for RawCodec<T> {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::messages::{KeyValue, RangeResponse};

    #[test]
    fn only_the_header_of_an_answer_changes() {
        let key = KeyValue { key: b"k".into(), value: b"v".into(), ..KeyValue::default() };
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let answer = RangeResponse { header, kvs: vec![key], more: true, count: 3 };
        let complete = |header| ResponseHeader { cluster_id: 1, member_id: u64::MAX, raft_term: 3, ..header };
        let completed = Answer::complete(answer.encode_to_vec().into(), complete).unwrap();
        let header = header.map(complete);
        let sent = completed.into_bytes();
        assert_eq!(RangeResponse::decode(&*sent).unwrap(), RangeResponse { header, ..answer });
    }

    #[test]
    fn an_answer_is_split_between_its_keys_and_the_last_part_has_the_rest() {
        let pair = |n: u8| KeyValue { key: vec![n], value: vec![n; 100], ..KeyValue::default() };
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let whole = RangeResponse { header, kvs: (1..=7).map(pair).collect(), more: true, count: 9 };
        for (bytes, parts) in [(1, 8), (150, 4), (10_000, 1)] {
            let answer = Answer::complete(whole.encode_to_vec().into(), |header| header).unwrap();
            let split = answer.into_parts(2, bytes).into_iter().map(Answer::into_bytes);
            let split: Vec<_> = split.map(|part| RangeResponse::decode(&*part).unwrap()).collect();
            assert_eq!(split.len(), parts, "{bytes}");
            let joined = RangeResponse {
                kvs: split.iter().flat_map(|part| part.kvs.clone()).collect(),
                ..split[parts - 1].clone()
            };
            assert_eq!(joined, whole);
            assert!(split[..parts - 1].iter().all(|part| part.header.is_none() && !part.kvs.is_empty()));
        }
    }

    #[test]
    fn a_malformed_answer_is_refused() {
        for odd in [&b""[..], b"\x0a\x05", b"\x12\x00", b"\x0a\x02\xff\xff", b"\xff"] {
            assert!(Answer::complete(Bytes::copy_from_slice(odd), |header| header).is_err(), "{odd:?}");
        }
    }
}
