//! Observes what a query depends on besides its request and its rows, so that its answer can be reused.
//!
//! An observed query gets a blank position, and asks for each part by reading a reserved key of the store.
//! Keys need no new import, so the same component also runs on nodes that observe nothing.
//!
//! The first *access check* of a query splits it into two runs. One ends when the guest reports the check's
//! verdict. The other receives that verdict and skips the check, so it need not ask for its user.
//!
//! Promise: a guest cannot learn its position or its user without a record of that.

use std::cell::Cell;

use bytes::Bytes;

use super::call::CallError;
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

/// The progress of a query's first access check.
#[derive(Clone, Copy, Debug)]
enum AccessCheck {
    /// It has not begun. An earlier run may have found its verdict.
    Ahead(Option<bool>),
    Running,
    Reported(bool),
    /// The query has received the verdict of an earlier run.
    Skipped,
    /// It began after the query had read its user or its position.
    Late,
}

/// The reason why the users of a query with an access check cannot share its run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharingObstacle {
    /// The check may have changed the guest's memory.
    SideEffect,
    /// The query has read its user or its position before the check.
    LateCheck,
    /// The query has read its user after the check.
    UserAfterCheck,
}

/// The record of one query.
#[derive(Debug)]
pub struct Observation {
    is_volatile: Cell<bool>,
    check: Cell<AccessCheck>,
}

impl Observation {
    /// For a query whose access check has this verdict, if that is known.
    pub fn new(verdict: Option<bool>) -> Observation {
        Observation { is_volatile: Cell::new(false), check: Cell::new(AccessCheck::Ahead(verdict)) }
    }

    /// Whether the query has used the time, the index, the revision or random bytes.
    pub fn is_volatile(&self) -> bool {
        self.is_volatile.get()
    }

    /// The verdict at which the query was stopped, if it was.
    pub fn verdict(&self) -> Option<bool> {
        if let AccessCheck::Reported(verdict) = self.check.get() { Some(verdict) } else { None }
    }

    /// The obstacle to sharing, for a query that has answered.
    pub fn obstacle(&self, knows_user: bool) -> Option<SharingObstacle> {
        match self.check.get() {
            _ if !knows_user => None,
            AccessCheck::Ahead(_) | AccessCheck::Reported(_) => None,
            AccessCheck::Running => Some(SharingObstacle::SideEffect),
            AccessCheck::Skipped => Some(SharingObstacle::UserAfterCheck),
            AccessCheck::Late => Some(SharingObstacle::LateCheck),
        }
    }

    pub(super) fn note_volatile(&self) {
        self.is_volatile.set(true);
    }

    /// Answers the read of a reserved key, without its prefix. Later libraries may ask unknown questions.
    pub(super) fn reply(
        &self,
        question: &[u8],
        position: &Context,
        knows_user: bool,
    ) -> Result<Option<Bytes>, CallError> {
        let number = match (question, self.check.get()) {
            (b"index", _) => position.index,
            (b"time", _) => position.time,
            (b"revision", _) => position.revision,
            (b"check", AccessCheck::Ahead(verdict)) => {
                return Ok(self.begin_check(verdict, knows_user).map(Bytes::from));
            }
            (b"allowed" | b"denied", AccessCheck::Running) => {
                self.check.set(AccessCheck::Reported(question == b"allowed"));
                return Err(CallError::Limit("a run ends with the verdict of its access check".into()));
            }
            _ => return Ok(None),
        };
        self.note_volatile();
        Ok(Some(number.to_string().into()))
    }

    fn begin_check(&self, verdict: Option<bool>, knows_user: bool) -> Option<&'static str> {
        let (check, reply) = match verdict {
            // Another run might arrive here with another subject to check.
            _ if knows_user || self.is_volatile() => (AccessCheck::Late, None),
            Some(true) => (AccessCheck::Skipped, Some("allowed")),
            Some(false) => (AccessCheck::Skipped, Some("denied")),
            None => (AccessCheck::Running, Some("report")),
        };
        self.check.set(check);
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_serves_only_a_first_check_that_every_run_reaches_in_the_same_way() {
        let last_reply = |questions: &[&str], knows_user| {
            let (observation, mut reply) = (Observation::new(Some(true)), None);
            for question in questions {
                reply = observation.reply(question.as_bytes(), &Context::default(), knows_user).unwrap();
            }
            reply
        };
        assert_eq!(last_reply(&["check"], false), Some(Bytes::from("allowed")));
        assert_eq!(last_reply(&["check"], true), None);
        assert_eq!(last_reply(&["time", "check"], false), None);
        assert_eq!(last_reply(&["check", "check"], false), None);
    }
}
