//! Prints notices, and describes the outcomes of commands.

use std::io::{self, Write};

use bytes::Bytes;

use crate::machine::outcome::{HostCode, Outcome};
pub use crate::trial::script::printable;

/// Prints a message to standard error. Write errors are ignored, because a node must not stop when its
/// terminal is closed.
pub fn notice(text: impl std::fmt::Display) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Escapes a message but keeps its lines. Its backslashes stay too, because users copy remedies from it.
pub fn printable_lines(text: &str) -> String {
    let escape =
        |line: &str| Vec::from_iter(line.split('\\').map(|part| printable(part.as_bytes()))).join("\\");
    Vec::from_iter(text.lines().map(escape)).join("\n")
}

/// Returns the guest's answer.
///
/// # Errors
/// A message about the refusal or failure.
pub fn answer(outcome: &Outcome) -> anyhow::Result<&Bytes> {
    match outcome {
        Outcome::Ok(answer) => Ok(answer),
        Outcome::Refused(refusal) => {
            let message = printable(refusal.message.as_bytes());
            Err(anyhow::anyhow!("refused with code {}: {message}", refusal.code))
        }
        Outcome::Host(code) => Err(anyhow::anyhow!("{}; nothing was changed", host_code(*code).1)),
    }
}

/// Returns the name of a host code and a description.
pub fn host_code(code: HostCode) -> (&'static str, &'static str) {
    match code {
        HostCode::Trapped => ("trapped", "the guest trapped (the node's log says where)"),
        HostCode::Exhausted => {
            ("exhausted", "the guest used up its budget: its stack, or the machine's setting `input_fuel`")
        }
        HostCode::NotCreated => ("not-created", "the machine was not created"),
        HostCode::UnknownLease => ("unknown-lease", "there is no such lease"),
        HostCode::Invalid => ("invalid", "the machine's state does not allow this"),
        HostCode::LeaseInUse => ("lease-in-use", "the lease id is in use, or was given before"),
        HostCode::TooManyLeases => ("too-many-leases", "the machine has reached its limit `leases_max`"),
        HostCode::UnknownSession => {
            ("unknown-session", "the session has ended; the command was not applied now")
        }
        HostCode::TooManySessions => {
            ("too-many-sessions", "the machine has reached its limit `sessions_max`")
        }
        HostCode::NumberPassed => {
            ("number-passed", "the outcome of this number was acknowledged and is no longer stored")
        }
        HostCode::NumberAhead => ("number-ahead", "the number is beyond the session's window"),
        HostCode::StateFull => ("state-full", "the machine's state has reached its limit `state_bytes_max`"),
        HostCode::TooManyUserLeases => ("too-many-user-leases", "the user has reached the limit on leases"),
        HostCode::UserStateFull => ("user-state-full", "the user has reached the limit on bytes of state"),
        HostCode::ForeignSession => ("foreign-session", "the session belongs to another user"),
        HostCode::KeyReused => ("key-reused", "the idempotency key was used for another command"),
        HostCode::TooManyKeys => ("too-many-keys", "the user's idempotency keys have reached their limit"),
        HostCode::RollingBack => ("rolling-back", "the machine's state is being rolled back"),
    }
}
