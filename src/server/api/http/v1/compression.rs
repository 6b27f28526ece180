//! Compresses large responses, and streams that begin with a large answer, for clients that accept gzip.

use axum::body::{HttpBody, to_bytes};
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::Response;

use super::Admitted;
use crate::api::origins::header_text;
use crate::api::unsent::UnsentCounter;
use crate::gzip::{self, GzipStream};
use crate::node::EncodedAnswer;

/// A smaller body takes only a few packets.
const BODY_BYTES_MIN: u64 = 4 << 10;

pub fn accepts_gzip(head: &Parts) -> bool {
    header_text(head, "accept-encoding").is_some_and(gzip::is_accepted)
}

/// Whether a response is complete and large, and its client accepts gzip.
pub fn is_worthwhile(head: &Parts, response: &Response) -> bool {
    response.body().size_hint().exact().is_some_and(|bytes| bytes >= BODY_BYTES_MIN)
        && accepts_gzip(head)
        && !response.headers().contains_key(header::CONTENT_ENCODING)
}

pub fn mark_as_gzip(response: &mut Response) {
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.headers_mut().append(header::VARY, HeaderValue::from_static("accept-encoding"));
}

impl Admitted<'_> {
    /// Compresses a complete response, if that makes it smaller.
    pub(super) async fn compress(&self, mut response: Response) -> Response {
        let body = std::mem::take(response.body_mut());
        let mut bytes = to_bytes(body, usize::MAX).await.expect("the body is in memory");
        let node = &self.api.context.node;
        if let Some(compressed) = self.caller.through(node).compress(bytes.clone()).await {
            bytes = UnsentCounter::of(&self.caller, node).count(compressed);
            mark_as_gzip(&mut response);
        }
        *response.body_mut() = bytes.into();
        response
    }
}

/// Assembles the messages of a stream from their own text and from shared answers.
pub struct MessageWriter {
    text: Vec<u8>,
    gzip: Option<GzipStream>,
}

impl MessageWriter {
    pub fn new(is_gzip: bool) -> MessageWriter {
        MessageWriter { text: Vec::new(), gzip: is_gzip.then(GzipStream::new) }
    }

    pub fn is_gzip(&self) -> bool {
        self.gzip.is_some()
    }

    pub fn push(&mut self, text: &str) {
        self.text.extend_from_slice(text.as_bytes());
    }

    pub fn push_answer(&mut self, answer: &EncodedAnswer) {
        match answer {
            EncodedAnswer::Plain(data) | EncodedAnswer::Packed { data, .. } => {
                // With room for the end of the message, which would otherwise double the buffer.
                self.text.reserve(data.len() + 16);
                self.text.extend_from_slice(data);
            }
            EncodedAnswer::Deflated(piece) => {
                let gzip = self.gzip.as_mut().expect("only a compressed stream gets deflated answers");
                gzip.push_stored(&std::mem::take(&mut self.text));
                gzip.push_deflated(piece);
            }
        }
    }

    /// Takes a complete message.
    pub fn take(&mut self) -> Vec<u8> {
        let text = std::mem::take(&mut self.text);
        let Some(gzip) = &mut self.gzip else { return text };
        gzip.push_stored(&text);
        gzip.flush()
    }

    /// Returns the end of the stream, with its last message.
    pub fn finish(self, last: String) -> Vec<u8> {
        let Some(mut gzip) = self.gzip else { return last.into() };
        gzip.push_stored(last.as_bytes());
        gzip.finish()
    }
}
