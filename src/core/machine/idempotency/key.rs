//! An idempotency key, its spellings and its fingerprint.
//!
//! The bytes of a typed call follow the order of declarations, which an upgrade may change. So the node that
//! receives a call adds a fingerprint that does not depend on it, and replicas need no interface.

use std::borrow::Cow;

use blake3::Hash;

use super::field::KeyField;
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
        KeyField::of(operation).key()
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
