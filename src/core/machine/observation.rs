//! Observes what a query depends on besides its request and its rows, so that its answer can be reused.
//!
//! An observed query gets a blank position, and asks for each part by reading a reserved key of the store.
//! Keys need no new import, so the same component also runs on nodes that observe nothing.
//!
//! The libraries of 0.5.0 also read the key `check`, and offer to skip an access check. It has no value, so
//! they run the check in place: skipping it would lose what the check has noted in the guest's memory.
//!
//! Promise: a guest cannot learn its position or its user without a record of that.

use std::cell::Cell;

use bytes::Bytes;

use super::guest::QueryView;
use super::outcome::Context;

/// The position that an observed query gets. No state has the revision 0.
pub const BLANK_VIEW: QueryView = QueryView { index: 0, time: 0, revision: 0 };
/// The query that asks a guest whether it can take a blank position.
pub const OBSERVE_QUERY: &[u8] = br#"{"$observe":{}}"#;
/// The answer of a guest that can.
pub const OBSERVABLE: &[u8] = br#""observable""#;
/// The beginning of the reserved keys.
pub(super) const QUESTION_PREFIX: &[u8] = b"\0?";

/// The record of one query.
#[derive(Debug, Default)]
pub struct Observation {
    is_volatile: Cell<bool>,
    end_ms: Cell<Option<u64>>,
}

impl Observation {
    /// Whether the query has used the time, the index, the revision or random bytes.
    pub fn is_volatile(&self) -> bool {
        self.is_volatile.get()
    }

    /// The earliest time for which the query has learned that it has not come yet.
    pub fn end_ms(&self) -> Option<u64> {
        self.end_ms.get()
    }

    pub(super) fn note_volatile(&self) {
        self.is_volatile.set(true);
    }

    /// Answers the read of a reserved key, without its prefix. Later libraries may ask unknown questions.
    pub(super) fn reply(&self, question: &[u8], position: &Context) -> Option<Bytes> {
        if let Some(digits) = question.strip_prefix(b"before:") {
            let time_ms: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
            let is_before = position.time < time_ms;
            // The time never decreases, so the other answer is final.
            if is_before {
                self.end_ms.set(Some(self.end_ms().map_or(time_ms, |end_ms| end_ms.min(time_ms))));
            }
            return Some(is_before.to_string().into());
        }
        let number = match question {
            b"index" => position.index,
            b"time" => position.time,
            b"revision" => position.revision,
            _ => return None,
        };
        self.note_volatile();
        Some(number.to_string().into())
    }
}
