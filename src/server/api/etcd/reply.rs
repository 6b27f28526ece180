//! Frames the answers of the service `KV`. A long one is sent as its client reads it, and is never in memory
//! as a whole.

use std::future::ready;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Response;

use super::large::{LongAnswer, RANGE_KVS};
use super::raw::{Answer, Encode};
use super::spool::{PART_BYTES, Spool};
use crate::api::transport::{message_prefix, unary};
use crate::responses::Reservation;

type Parts = BoxStream<'static, Result<Bytes, Status>>;

/// The extension of a request whose long answer is to come in several messages: the fields before its keys,
/// the parts of its keys, and the fields after them.
#[derive(Clone, Copy)]
pub struct InParts;

/// An answer of the service.
pub enum KvReply {
    /// One answer of the machine.
    Short(Answer),
    Long(Box<LongAnswer>),
}

impl KvReply {
    pub fn long(answer: LongAnswer) -> KvReply {
        KvReply::Long(Box::new(answer))
    }

    /// The whole message, for a request that asks for few keys.
    pub async fn into_bytes(self) -> Result<Vec<u8>, Status> {
        match self {
            KvReply::Short(answer) => Ok(answer.into_bytes()),
            KvReply::Long(answer) => Ok(answer.into_parts().try_collect::<Vec<_>>().await?.concat()),
        }
    }

    /// The response to a call with one answer.
    pub fn into_response(self, in_parts: bool) -> Result<Response<Body>, Status> {
        let answer = match self {
            KvReply::Short(answer) => return unary::respond(answer.size_bytes(), |out| answer.encode(out)),
            KvReply::Long(answer) => answer,
        };
        if in_parts {
            let messages = answer.into_parts().map(|part| framed(&[&part?]));
            return Ok(unary::respond_in_frames(messages.boxed()));
        }

        let bytes = answer.head.len() + answer.keys.as_ref().map_or(0, Spool::bytes) + answer.tail.len();
        let prefix = one(message_prefix(bytes)?.to_vec());
        Ok(unary::respond_in_frames(prefix.chain(answer.into_parts()).boxed()))
    }

    /// The response to a streamed range: the keys in parts, and the header, the count and `more` with the
    /// last.
    pub fn into_range_stream(self) -> Response<Body> {
        let parts = match self {
            KvReply::Short(answer) => {
                let reservation = Reservation::force(answer.size_bytes());
                let parts = answer.into_parts(RANGE_KVS, PART_BYTES).into_iter().map(move |part| {
                    // The parts are slices of the whole answer.
                    let _until_the_last = &reservation;
                    Ok(Bytes::from(part.into_bytes()))
                });
                stream::iter(parts).boxed()
            }
            KvReply::Long(answer) => {
                let LongAnswer { head, keys, tail } = *answer;
                parts_of(keys).chain(one([head, tail].concat())).boxed()
            }
        };
        unary::respond_in_frames(parts.map(|part| range_stream_response(&part?)).boxed())
    }
}

impl LongAnswer {
    fn into_parts(self) -> Parts {
        one(self.head).chain(parts_of(self.keys)).chain(one(self.tail)).boxed()
    }
}

fn one(bytes: Vec<u8>) -> Parts {
    stream::once(ready(Ok(Bytes::from(bytes)))).boxed()
}

fn parts_of(keys: Option<Spool>) -> Parts {
    keys.map_or_else(|| stream::empty().boxed(), Spool::into_parts)
}

/// A message that consists of these pieces, with its prefix.
fn framed(pieces: &[&[u8]]) -> Result<Bytes, Status> {
    let prefix = message_prefix(pieces.iter().map(|piece| piece.len()).sum())?;
    Ok([&[&prefix[..]], pieces].concat().concat().into())
}

/// A `RangeStreamResponse`, whose only field is a `RangeResponse`.
fn range_stream_response(range: &[u8]) -> Result<Bytes, Status> {
    let mut field = Vec::new();
    encode_key(1, WireType::LengthDelimited, &mut field);
    encode_varint(range.len() as u64, &mut field);
    framed(&[&field, range])
}
