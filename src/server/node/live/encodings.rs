//! The forms in which a large answer travels to a client.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;

use crate::gzip::{self, DeflatedPiece};
use crate::messages::patch;

/// Smaller answers are sent as they are, and smaller patches are not compressed.
pub(super) const LARGE_BYTES_MIN: usize = 1 << 10;

/// The encodings that a client accepts.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct AcceptedEncodings {
    pub patch: bool,
    pub gzip: bool,
    /// Whether the stream as a whole may be compressed. The other two take precedence.
    pub gzip_stream: bool,
}

/// How the protocol writes a call's plain answer.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum AnswerSyntax {
    Binary,
    Base64,
    Json,
}

/// An answer that is ready to be copied into a message.
pub(crate) enum EncodedAnswer {
    /// The whole answer in its syntax.
    Plain(Bytes),
    /// The same, for a compressed stream.
    Deflated(DeflatedPiece),
    /// The answer's exact bytes, or a patch of the answer with the hash `base`. In base64 unless the syntax
    /// is binary.
    Packed { data: Bytes, base: Option<String>, is_gzip: bool },
}

impl EncodedAnswer {
    /// Encodes an answer for a client that has `base`, with its hash. `None` if it should be JSON and is not.
    pub(super) fn new(
        answer: Bytes,
        base: Option<(String, Bytes)>,
        accepted: AcceptedEncodings,
        syntax: AnswerSyntax,
    ) -> Option<EncodedAnswer> {
        let json = if syntax == AnswerSyntax::Json { Some(json_line(&answer)?) } else { None };
        let escape = |bytes: Bytes| match syntax {
            AnswerSyntax::Binary => bytes,
            AnswerSyntax::Base64 | AnswerSyntax::Json => BASE64.encode(bytes).into(),
        };
        if !accepted.patch && !accepted.gzip {
            let text = json.map_or_else(|| escape(answer), Bytes::from);
            return Some(match accepted.gzip_stream {
                true => EncodedAnswer::Deflated(DeflatedPiece::new(&text)),
                false => EncodedAnswer::Plain(text),
            });
        }
        let (base, data) = match base.map(|(hash, base)| (hash, patch::diff(&base, &answer))) {
            Some((hash, patch)) if patch.len() <= answer.len() / 2 => {
                (Some(hash), Bytes::from(patch.into_boxed_slice()))
            }
            _ => (None, answer),
        };
        let compressed = (accepted.gzip && data.len() >= LARGE_BYTES_MIN).then(|| gzip::compress(&data));
        let compressed = compressed.filter(|compressed| compressed.len() < data.len());
        let is_gzip = compressed.is_some();
        Some(EncodedAnswer::Packed { data: escape(compressed.map_or(data, Bytes::from)), base, is_gzip })
    }

    pub(super) fn size_bytes(&self) -> usize {
        match self {
            EncodedAnswer::Plain(data) | EncodedAnswer::Packed { data, .. } => data.len(),
            EncodedAnswer::Deflated(piece) => piece.size_bytes(),
        }
    }
}

/// The text of a guest's bytes, if they are one JSON value. It is on one line, and otherwise unchanged.
pub(crate) fn json_line(bytes: &[u8]) -> Option<String> {
    let text = str::from_utf8(bytes).ok()?;
    serde_json::from_str::<serde::de::IgnoredAny>(text).ok()?;
    // JSON has line ends only between tokens.
    Some(text.replace(['\n', '\r'], " "))
}
