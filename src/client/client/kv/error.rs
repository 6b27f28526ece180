//! The ways in which a request to a key-value machine fails. Programs receive an [`Error`]; the command line
//! prints refusals with their codes.

use crate::error::Error;
use crate::kv::{Refusal, code};
use crate::machine::outcome::{HostCode, Outcome};
use crate::messages::Applied;

/// A failed request to a key-value machine.
#[derive(Debug)]
pub enum KvError {
    /// The machine or its host refused the request, which changed nothing.
    Refused(Applied),
    /// The request has no outcome.
    Failed(Error),
}

impl KvError {
    /// Whether the machine refused the request because it is too large.
    pub fn asks_for_parts(&self) -> bool {
        matches!(self, KvError::Refused(Applied { outcome: Outcome::Refused(refusal), .. })
            if Refusal::asks_for_parts(refusal.code, &refusal.message))
    }
}

impl From<Error> for KvError {
    fn from(error: Error) -> KvError {
        KvError::Failed(error)
    }
}

impl From<KvError> for Error {
    fn from(error: KvError) -> Error {
        let asks_for_parts = error.asks_for_parts();
        let outcome = match error {
            KvError::Failed(error) => return error,
            KvError::Refused(applied) => applied.outcome,
        };
        match outcome {
            Outcome::Refused(refusal) => match refusal.code {
                _ if asks_for_parts => Error::TooLarge(refusal.message),
                code::INVALID_ARGUMENT => Error::Invalid(refusal.message),
                code::NOT_FOUND => Error::NotFound(refusal.message),
                code::RESOURCE_EXHAUSTED => Error::LimitReached(refusal.message),
                _ => Error::FailedPrecondition(refusal.message),
            },
            Outcome::Host(HostCode::Trapped | HostCode::Exhausted) => {
                Error::Guest("the machine trapped or used up its budget; nothing was changed".into())
            }
            outcome => {
                Error::FailedPrecondition(format!("the request ended as {outcome:?}; nothing was changed"))
            }
        }
    }
}
