//! The forms of an idempotency key: as clients spell it, and as an operation carries it.
//!
//! The bytes of a typed call follow the order of declarations, which an upgrade may change. So the node that
//! receives a call adds a fingerprint that does not depend on it, and replicas need no interface.
//!
//! `Operation` is released and cannot gain a field. Its `idempotency_key` is therefore either a client's key,
//! or a text that is longer than any such key: the fingerprint in hexadecimal, spaces, `:` and the key.

use std::borrow::Cow;

use blake3::Hash;

use crate::machine::batch::Operation;

/// The longest key of a client. It can never rise, because longer texts have a fingerprint.
pub const KEY_BYTES_MAX: usize = 255;

/// The idempotency key of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyKey<'a> {
    /// As the client sent it; empty if there is none.
    pub text: &'a str,
    /// Identifies the function and the arguments of a typed call. From cluster version 9 on.
    pub fingerprint: Option<Hash>,
}

impl<'a> IdempotencyKey<'a> {
    pub fn of(operation: &'a Operation) -> IdempotencyKey<'a> {
        let field = operation.idempotency_key.as_str();
        match field.split_once(':').filter(|_| field.len() > KEY_BYTES_MAX) {
            Some((hex, text)) => {
                IdempotencyKey { text, fingerprint: hex.as_bytes().first_chunk().map(decode_hash) }
            }
            None => IdempotencyKey { text: field, fingerprint: None },
        }
    }

    /// The value of [`Operation::idempotency_key`].
    pub fn to_field(self) -> String {
        let Some(fingerprint) = self.fingerprint else { return self.text.to_owned() };
        let hex = fingerprint.to_hex();
        let spaces = " ".repeat(KEY_BYTES_MAX.saturating_sub(hex.len() + self.text.len()));
        [hex.as_str(), &spaces, ":", self.text].concat()
    }

    /// The key without double quotes around it. All such spellings are one key, because some clients of HTTP
    /// send the header as a structured string (RFC 8941, section 3.3.3).
    pub fn unquoted(self) -> Cow<'a, str> {
        let mut text = Cow::Borrowed(self.text);
        while let Some(inner) = unquote(&text) {
            text = Cow::Owned(inner);
        }
        text
    }

    /// The key with double quotes if it has none, and without them if it has.
    pub(super) fn other_spelling(self) -> String {
        unquote(self.text).unwrap_or_else(|| quote(self.text))
    }
}

/// Decodes the digits that a node has written. `Hash::from_hex` branches on each, which takes a microsecond.
fn decode_hash(hex: &[u8; 2 * blake3::OUT_LEN]) -> Hash {
    let digit = |at: usize| (hex[at] & 0xf) + 9 * (hex[at] >> 6);
    Hash::from_bytes(std::array::from_fn(|at| (digit(2 * at) << 4) | digit(2 * at + 1)))
}

fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))
}

fn unquote(text: &str) -> Option<String> {
    let bare = text.strip_prefix('"')?.strip_suffix('"')?.replace("\\\"", "\"").replace(r"\\", "\\");
    (quote(&bare) == text).then_some(bare)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_of_a_client_is_taken_for_one_with_a_fingerprint() {
        let hash = blake3::hash(b"call");
        for text in ["k", " ä: ", &format!("{hash}:k"), &format!("{:253}:k", hash.to_string())] {
            for fingerprint in [None, Some(hash)] {
                let key = IdempotencyKey { text, fingerprint };
                let operation = Operation { idempotency_key: key.to_field(), ..Operation::default() };
                assert_eq!(IdempotencyKey::of(&operation), key);
            }
        }
    }

    #[test]
    fn each_spelling_leads_to_the_other() {
        let other = |text| IdempotencyKey { text, fingerprint: None }.other_spelling();
        for (bare, quoted) in [("q1", r#""q1""#), (r#"a\"b\"#, r#""a\\\"b\\""#), ("\"", r#""\"""#)] {
            assert_eq!([other(bare), other(quoted)], [quoted, bare]);
            for text in [bare, quoted, &quote(quoted)] {
                assert_eq!(IdempotencyKey { text, fingerprint: None }.unquoted(), bare);
            }
        }
    }
}
