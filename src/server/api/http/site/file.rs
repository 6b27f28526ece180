//! The response for a file of a site: its type, caching, compression and ranges (RFC 9110).
//!
//! The crate `headers` does not replace the parsing here. Its `Range` (0.4) neither cuts a range at the end
//! of the file nor answers a suffix that is longer than the file, so those rules would stay. It would also
//! link a second version of `sha1`.

use std::ops::Range;
use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, Method, StatusCode, header};
use axum::response::Response;
use futures_util::{StreamExt, stream};

use super::store::SiteStore;
use crate::access::v1::{SiteContent, SiteFile};
use crate::api::origins::header_text;
use crate::bindings::site::{CHUNK_BYTES, content_type, hash_of};
use crate::error::Error;
use crate::gzip;

/// A request whose file is found.
pub struct FileRequest<'a> {
    pub store: &'a Arc<SiteStore>,
    pub machine: &'a str,
    pub head: &'a Parts,
    pub file: &'a SiteFile,
    pub is_immutable: bool,
    /// 200, or 404 for the site's own page about a missing file. That page heeds no conditions.
    pub status: StatusCode,
}

impl FileRequest<'_> {
    pub async fn answer(self) -> Result<Response, Error> {
        let sent = |name: &str| header_text(self.head, name);
        let range = sent("range").filter(|_| self.head.method == Method::GET && self.status.is_success());
        // Browsers show such a file only with `Content-Encoding: gzip`.
        let is_compressed = self.file.path.ends_with(".svgz");
        let takes_gzip =
            !is_compressed && range.is_none() && sent("accept-encoding").is_some_and(gzip::is_accepted);
        let gzip = self.file.gzip.as_ref().filter(|_| takes_gzip);
        let content = gzip.or(self.file.content.as_ref()).cloned().unwrap_or_default();
        let hash = hash_of((content.chunks.concat() + &self.file.content_type).as_bytes());
        let (size, tag) = (content.bytes as usize, format!("\"{hash:.32}\""));
        let mut response = Response::builder().status(self.status).header(header::VARY, "accept-encoding");
        if self.status.is_success() {
            let caching = if self.is_immutable { "public, max-age=31536000, immutable" } else { "no-cache" };
            response = response
                .header(header::CACHE_CONTROL, caching)
                .header(header::ETAG, &tag)
                .header(header::ACCEPT_RANGES, "bytes");
        }
        let range = range.filter(|_| sent("if-range").is_none_or(|known| known == tag));
        let range = range.and_then(|text| parse_range(text, size));
        // The order is that of RFC 9110, section 13.2.2. Files have no dates, so conditions on them are void.
        let built = if self.lists(header::IF_MATCH, &[&tag]) == Some(false) {
            Response::builder().status(StatusCode::PRECONDITION_FAILED).body(Body::empty())
        } else if self.lists(header::IF_NONE_MATCH, &[&tag, &format!("W/{tag}")]) == Some(true) {
            response
                .status(StatusCode::NOT_MODIFIED)
                .body(Body::from_stream(stream::empty::<Result<Vec<u8>, Error>>()))
        } else if range.as_ref().is_some_and(Range::is_empty) {
            let refusal = Response::builder().status(StatusCode::RANGE_NOT_SATISFIABLE);
            refusal.header(header::CONTENT_RANGE, format!("bytes */{size}")).body(Body::empty())
        } else {
            if let Some(Range { start, end }) = range {
                let part = format!("bytes {start}-{}/{size}", end - 1);
                response = response.status(StatusCode::PARTIAL_CONTENT).header(header::CONTENT_RANGE, part);
            }
            if gzip.is_some() || is_compressed {
                response = response.header(header::CONTENT_ENCODING, "gzip");
            }
            let range = range.unwrap_or(0..size);
            response
                .header(header::CONTENT_TYPE, content_type(self.file))
                .header(header::CONTENT_LENGTH, range.len())
                .body(self.body(content, range).await?)
        };
        Ok(built.expect("all headers are valid"))
    }

    /// Whether a condition lists one of the tags. `None` if the request has no such condition.
    fn lists(&self, name: HeaderName, tags: &[&str]) -> Option<bool> {
        let mut lines = self.head.headers.get_all(name).iter().peekable();
        lines.peek().filter(|_| self.status.is_success())?;
        let mut listed = lines.flat_map(|line| line.to_str().unwrap_or_default().split(',')).map(str::trim);
        Some(listed.any(|it| it == "*" || tags.contains(&it)))
    }

    /// Reads the first chunk at once, so that a failure can still have its own status.
    async fn body(&self, content: SiteContent, Range { start, end }: Range<usize>) -> Result<Body, Error> {
        if self.head.method == Method::HEAD {
            return Ok(Body::empty());
        }
        let (store, machine, size) = (self.store.clone(), self.machine.to_owned(), content.bytes as usize);
        let chunks = (0..end).step_by(CHUNK_BYTES).zip(content.chunks).skip(start / CHUNK_BYTES);
        let read = move |(offset, hash): (usize, String)| {
            let (store, machine) = (store.clone(), machine.clone());
            async move {
                let chunk = store.chunk(&machine, &hash, CHUNK_BYTES.min(size - offset)).await?;
                Ok::<_, Error>(chunk.slice(start.saturating_sub(offset)..chunk.len().min(end - offset)))
            }
        };
        let mut parts = stream::iter(chunks).then(read).fuse().boxed();
        let first = parts.next().await.transpose()?;
        Ok(Body::from_stream(stream::iter(first.map(Ok)).chain(parts)))
    }
}

/// The bytes that a header asks for; empty if the file has none of them. `None` unless it is a single range.
fn parse_range(text: &str, size: usize) -> Option<Range<usize>> {
    Some(match text.strip_prefix("bytes=")?.split_once('-')? {
        ("", last) => size.saturating_sub(last.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => first.parse().ok()?..size.min(last.parse::<usize>().ok()?.saturating_add(1)),
    })
}
