//! The two parts of a query with an access function: the contract's interface `access`.
//!
//! The first part knows the caller, and grants a verdict. The second runs in another instance, and gets only
//! that verdict. So its result is a function of the request, the verdict and the rows, and serves every
//! caller with an equal verdict. Nothing here depends on what a guest does with its memory.

use bytes::Bytes;

use super::call::{CallError, CallState};
use super::guest::Ending;

/// The most bytes of a verdict.
pub const VERDICT_BYTES_MAX: usize = 1 << 10;

/// The part of a query that a call runs.
#[derive(Debug, Default)]
pub(super) enum QueryPart {
    /// The first or only part. Calls that are no queries have this value too.
    #[default]
    First,
    /// The first part, once it has granted this verdict.
    Granted(Bytes),
    /// The second part, with its verdict.
    Second(Bytes),
}

impl QueryPart {
    pub(super) fn grant(&mut self, verdict: Vec<u8>) -> Result<(), CallError> {
        if matches!(self, QueryPart::Second(_)) {
            return Err(CallError::Limit("access.grant-access in the second part of a query".into()));
        }
        if verdict.len() > VERDICT_BYTES_MAX {
            return Err(CallError::Limit(format!(
                "bytes of a verdict: {}, at most {VERDICT_BYTES_MAX}; return a role or an id from the access \
                 function, and read the rows in the query",
                verdict.len()
            )));
        }
        *self = QueryPart::Granted(verdict.into());
        Ok(())
    }

    /// Forgets the verdict that has been granted, and returns it.
    pub(super) fn take_grant(&mut self) -> Option<Bytes> {
        let QueryPart::Granted(verdict) = self else { return None };
        let verdict = std::mem::take(verdict);
        *self = QueryPart::First;
        Some(verdict)
    }
}

/// The trap of a second part that asks for its caller.
pub(super) fn no_caller() -> CallError {
    CallError::Limit(
        "the query asked for the user, the roles or the claims after its access function. Other users share \
         this part of the query: let the access function return the data that it needs"
            .into(),
    )
}

/// Returns the verdict with which a query continues, after its first part has ended.
pub fn granted(call_state: &mut CallState, ending: &Ending) -> Option<Bytes> {
    call_state.take_grant().filter(|_| matches!(ending, Ending::Answer(_)))
}
