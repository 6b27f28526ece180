//! Reads the answers of a gRPC service in this process, as JSON.
//!
//! The library's client is not used, because it keeps a buffer of the largest message's size for as long as
//! a stream lasts.

use std::future::{poll_fn, ready};
use std::pin::Pin;

use axum::body::{Body, HttpBody};
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::{Buf, Bytes};
use futures_util::stream::{self, StreamExt};
use prost_reflect::MessageDescriptor;
use tonic::{Code, Status};

use super::convert::encoded_to_json;
use crate::api::transport::PREFIX_BYTES;
use crate::api::transport::unread::HoldsMemory;

/// The answers to one call.
pub struct JsonAnswers {
    descriptor: MessageDescriptor,
    /// `None` after the end.
    body: Option<Body>,
    /// Data that was not converted yet.
    data: Bytes,
    holds_memory: bool,
}

impl JsonAnswers {
    /// Fails with the status of a call that was refused.
    pub fn of(response: Response, descriptor: MessageDescriptor) -> Result<JsonAnswers, Status> {
        check_status(response.headers())?;
        let holds_memory = response.extensions().get::<HoldsMemory>().is_some();
        Ok(JsonAnswers { descriptor, body: Some(response.into_body()), data: Bytes::new(), holds_memory })
    }

    /// Whether the service's response has the extension [`HoldsMemory`].
    pub fn holds_memory(&self) -> bool {
        self.holds_memory
    }

    /// Returns the next answer. An error is the last. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Vec<u8>, Status>> {
        loop {
            if let Some(message) = self.take_message() {
                return Some(encoded_to_json(&self.descriptor, message));
            }

            let body = self.body.as_mut()?;
            let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await;
            let ended = match frame.map(|frame| frame.map(hyper::body::Frame::into_data)) {
                Some(Ok(Ok(data))) => {
                    self.data =
                        if self.data.is_empty() { data } else { [&self.data[..], &data].concat().into() };
                    continue;
                }
                Some(Ok(Err(last))) => last.trailers_ref().map_or(Ok(()), check_status),
                Some(Err(why)) => Err(Status::from_error(why.into_inner())),
                None => Ok(()),
            };
            self.body = None;
            return ended.err().map(Err);
        }
    }

    fn take_message(&mut self) -> Option<Bytes> {
        let [_, length @ ..] = *self.data.first_chunk::<PREFIX_BYTES>()?;
        let bytes = u32::from_be_bytes(length) as usize;
        if self.data.len() < PREFIX_BYTES + bytes {
            return None;
        }

        self.data.advance(PREFIX_BYTES);
        let message = self.data.split_to(bytes);
        if self.data.is_empty() {
            // An empty slice would keep its frame alive.
            self.data = Bytes::new();
        }
        Some(message)
    }

    /// The JSON of a call's only answer, which may come [in parts](crate::api::etcd::reply::InParts).
    pub async fn into_one(mut self) -> Result<Body, Status> {
        let first = self.next().await.unwrap_or_else(|| Err(Status::internal("statehouse: no answer")))?;
        let Some(second) = self.next().await.transpose()? else { return Ok(first.into()) };

        let mut object = JoinedObject::default();
        let beginning = [object.add(&first), object.add(&second)].concat();
        let rest = stream::unfold(Some((self, object)), |state| async move {
            let (mut answers, mut object) = state?;
            Some(match answers.next().await {
                Some(part) => (part.map(|part| object.add(&part)), Some((answers, object))),
                None => (Ok(object.end()), None),
            })
        });
        Ok(Body::from_stream(stream::once(ready(Ok::<_, Status>(beginning))).chain(rest)))
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}

/// Joins the JSON objects of an answer's parts. Each has either a piece of the answer's only list, or other
/// fields.
#[derive(Default)]
struct JoinedObject {
    has_begun: bool,
    is_in_list: bool,
}

impl JoinedObject {
    /// Returns the text that continues the object with the fields of `part`.
    fn add(&mut self, part: &[u8]) -> Vec<u8> {
        let fields = &part[1..part.len() - 1];
        if fields.is_empty() {
            return Vec::new();
        }

        let separator: &[u8] = if std::mem::replace(&mut self.has_begun, true) { b"," } else { b"{" };
        let list = fields.strip_suffix(b"]");
        match (list, std::mem::replace(&mut self.is_in_list, list.is_some())) {
            (Some(list), true) => {
                let elements = list.splitn(2, |byte| *byte == b'[').nth(1).unwrap_or_default();
                [separator, elements].concat()
            }
            (Some(list), false) => [separator, list].concat(),
            (None, true) => [b"]", separator, fields].concat(),
            (None, false) => [separator, fields].concat(),
        }
    }

    /// Returns the text that closes the object. The first part always has a header.
    fn end(self) -> Vec<u8> {
        if self.is_in_list { b"]}".to_vec() } else { b"}".to_vec() }
    }
}
