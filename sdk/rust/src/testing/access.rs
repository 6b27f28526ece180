//! Runs the two parts of a query with an access function. Unlike on a node, they share their globals.

use std::cell::RefCell;

use crate::Answer;

thread_local! {
    /// The verdict that the first part of the current query has granted.
    static GRANTED: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
    /// The verdict, while the second part runs.
    static VERDICT: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
}

#[cfg(feature = "typed")]
pub(crate) fn grant_access(verdict: &[u8]) {
    super::globals::note(("grant-access", verdict));
    GRANTED.set(Some(verdict.to_vec()));
}

pub(crate) fn current_verdict() -> Option<Vec<u8>> {
    VERDICT.with_borrow(Clone::clone)
}

/// Removes the verdict at the end of the second part, also after a panic.
struct SecondPart;

impl Drop for SecondPart {
    fn drop(&mut self) {
        VERDICT.set(None);
    }
}

/// Runs a query, and runs it again with the verdict if it has granted access.
pub(super) fn run_parts(query: impl Fn() -> Answer) -> Answer {
    GRANTED.set(None);
    let answer = query()?;
    let Some(verdict) = GRANTED.take() else { return Ok(answer) };
    VERDICT.set(Some(verdict));
    let _part = SecondPart;
    query()
}
