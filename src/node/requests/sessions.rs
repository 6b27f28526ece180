//! Opens and closes sessions, and turns the host's codes about them into errors.
//!
//! Promises: an error says whether the command was applied, as far as that can be known, names the number and
//! the limit, and says what to do. Must never open a session under an id that a client chose: if an id were
//! used twice, a delayed copy of an old command could be applied in the new session.

use std::time::Duration;

use bytes::Bytes;

use super::{idempotency, usage};
use crate::error::{Error, Fault};
use crate::id::GroupId;
use crate::machine::batch::{Act, Grant, Operation, SequenceInfo};
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::settings::InForce;
use crate::node::Node;
use crate::node::leases;
use crate::node::types::{Applied, Opened};

/// Sessions.
impl Node {
    /// Opens a session of a machine, which expires if it is not renewed for `ttl`. A session is a lease:
    /// renew it with [`renew_leases`](Node::renew_leases).
    ///
    /// # Errors
    /// `Invalid` for a time to live out of range; `LimitReached`; otherwise see [`apply`](Node::apply). After
    /// `Unknown`, there may be an unused session until it expires.
    pub async fn open_session(&self, machine: &str, ttl: Duration) -> Result<Opened, Error> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        leases::check_ttl(ttl_ms)?;
        let found = self.find_ready(machine).await?;
        let grant = Act::OpenSession(Grant { ttl_ms, id: leases::drawn_id() });
        let applied = self.propose(found.record.group(), grant.into()).await?;
        let session = match &applied.outcome {
            Outcome::Ok(answer) => Operation::granted(answer),
            outcome => return Err(unexpected("opening a session", outcome)),
        };
        let session = session.ok_or_else(|| Fault::new("a granted session has no id"))?;
        let window = self.settings_of(&found, applied.index).await?.in_force().session_window;
        Ok(Opened { session, ttl: Duration::from_millis(ttl_ms), window })
    }

    /// Closes a session: its stored outcomes are deleted, and no command in it is applied from now on.
    ///
    /// # Errors
    /// `NotFound` if it has ended already, or is a lease but no session; otherwise see
    /// [`apply`](Node::apply).
    pub async fn close_session(&self, machine: &str, session: u64) -> Result<(), Error> {
        let found = self.find_ready(machine).await?;
        let ended = || {
            Error::NotFound(format!(
                "the machine {machine:?} has no session {session}: it has ended, or never existed"
            ))
        };
        match self.lease(machine, session).await {
            Ok(lease) if lease.is_session => {}
            Ok(_) => {
                return Err(Error::NotFound(format!(
                    "lease {session} of {machine:?} is no session: `statehouse lease revoke` ends it, and \
                     deletes its keys"
                )));
            }
            Err(Error::NotFound(_)) => return Err(ended()),
            Err(why) => return Err(why),
        }
        let applied = self.propose(found.record.group(), Act::Revoke(session).into()).await?;
        match applied.outcome {
            Outcome::Ok(_) => Ok(()),
            Outcome::Host(HostCode::UnknownLease) => Err(ended()),
            outcome => Err(unexpected("closing a session", &outcome)),
        }
    }

    /// Sends a command with a sequence number in a session. Sending the same number again, to this node or
    /// another, returns the first outcome, and the command is applied once. The node itself sends it again if
    /// the outcome is unknown.
    ///
    /// # Errors
    /// `SessionExpired`, `NumberPassed`, `NumberAhead`; `Denied` for the session of another user;
    /// otherwise see [`apply`](Node::apply).
    pub async fn apply_numbered(
        &self,
        machine: &str,
        command: Bytes,
        numbered: SequenceInfo,
    ) -> Result<Applied, Error> {
        self.apply_traced(machine, command, Some(numbered), None).await
    }

    /// Turns the host's codes about sessions, keys and limits into errors that name the machine's present
    /// limits, or the user and the quota of `operation`. Returns all other outcomes unchanged.
    pub(in crate::node) fn as_answered(
        &self,
        group: GroupId,
        operation: &Operation,
        applied: Applied,
    ) -> Result<Applied, Error> {
        let Outcome::Host(code) = &applied.outcome else { return Ok(applied) };
        let Some(machine) = self.inner.registry.by_group(group) else { return Ok(applied) };
        let settings =
            machine.replica().map(|replica| replica.read_state().head.settings).unwrap_or_default();
        let (name, limits) = (&machine.record.name, settings.in_force());
        let charged = operation.quota.as_deref().map(|quota| (operation.user.clone(), *quota));
        let error = told(*code, name, operation.numbered.as_ref(), &limits)
            .or_else(|| idempotency::error_of(*code, name, operation, &limits));
        match error.or_else(|| usage::over_quota(*code, name, charged)) {
            Some(error) => Err(error),
            None => Ok(applied),
        }
    }
}

/// Checks the session and the sequence numbers of a command.
pub(in crate::node) fn check(numbered: &SequenceInfo) -> Result<(), Error> {
    let SequenceInfo { session, number, acknowledged } = *numbered;
    let wrong = if session == 0 {
        "a numbered command needs its session: an id that `statehouse session open` returned, never 0".into()
    } else if number == 0 {
        "the commands of a session are numbered from 1, not from 0".into()
    } else if acknowledged >= number {
        format!(
            "command {number} acknowledges {acknowledged}: a command can acknowledge only numbers below its \
             own"
        )
    } else {
        return Ok(());
    };
    Err(Error::Invalid(wrong))
}

fn unexpected(what: &str, outcome: &Outcome) -> Error {
    match outcome {
        Outcome::Host(HostCode::NotCreated) => Error::Unavailable("the machine is being created".into()),
        outcome => Error::FailedPrecondition(format!("{what} ended as {outcome:?}")),
    }
}

/// Returns the error for a code about sessions or limits, `None` for other codes.
fn told(code: HostCode, machine: &str, numbered: Option<&SequenceInfo>, limits: &InForce) -> Option<Error> {
    let SequenceInfo { session, number, .. } = numbered.copied().unwrap_or_default();
    Some(match code {
        HostCode::UnknownSession => Error::SessionExpired(format!(
            "session {session} of {machine:?} has ended, or never existed, so command {number} was not \
             applied now. Whether it was applied before is unknown, as for all its commands without an \
             outcome: check the machine's state, and open a new session"
        )),
        HostCode::ForeignSession => Error::Denied(format!(
            "session {session} of {machine:?} belongs to another user, so command {number} was not applied: \
             open a session of your own"
        )),
        HostCode::NumberPassed => Error::NumberPassed(format!(
            "the outcome of command {number} of session {session} was acknowledged and is no longer stored; \
             the command is not applied again: use a higher number"
        )),
        HostCode::NumberAhead => Error::NumberAhead(format!(
            "command {number} of session {session} was not applied: its number may be at most {} ahead of \
             the last acknowledged one. Acknowledge outcomes first, or raise the setting `session_window` of \
             {machine:?}",
            limits.session_window
        )),
        HostCode::TooManySessions => Error::LimitReached(format!(
            "{machine:?} has {} open sessions, which is its limit: close some, or raise its setting \
             `sessions_max`",
            limits.sessions_max
        )),
        HostCode::TooManyLeases => Error::LimitReached(format!(
            "{machine:?} has {} leases, which is its limit: revoke some, or raise its setting `leases_max`",
            limits.leases_max
        )),
        HostCode::StateFull => Error::LimitReached(format!(
            "the command would grow the state of {machine:?} over its limit of {} bytes, and was not \
             applied: delete keys, compact the history of a key-value machine, or raise the setting \
             `state_bytes_max`",
            limits.state_bytes_max
        )),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::settings::DEFAULTS;

    #[test]
    fn a_place_that_can_be_none_is_refused_with_its_numbers() {
        let place = |session, number, acknowledged| check(&SequenceInfo { session, number, acknowledged });
        assert!(place(1, 1, 0).is_ok() && place(9, 7, 6).is_ok());
        for (wrong, word) in [(place(0, 1, 0), "session"), (place(1, 0, 0), "0"), (place(1, 7, 7), "7")] {
            assert!(matches!(&wrong, Err(Error::Invalid(text)) if text.contains(word)), "{wrong:?}");
        }
    }

    #[test]
    fn every_code_of_sessions_is_an_error_of_its_own_that_names_the_limit() {
        let numbered = SequenceInfo { session: 7, number: 300, acknowledged: 0 };
        let limits =
            InForce { sessions_max: 11, leases_max: 12, session_window: 13, state_bytes_max: 14, ..DEFAULTS };
        let error = |code| told(code, "kv", Some(&numbered), &limits).map(|error| error.to_string());
        for (code, words) in [
            (HostCode::UnknownSession, ["session 7", "command 300"]),
            (HostCode::ForeignSession, ["session 7", "another user"]),
            (HostCode::NumberPassed, ["session 7", "command 300"]),
            (HostCode::NumberAhead, ["command 300", " 13 "]),
            (HostCode::TooManySessions, [" 11 ", "sessions_max"]),
            (HostCode::TooManyLeases, [" 12 ", "leases_max"]),
            (HostCode::StateFull, [" 14 ", "state_bytes_max"]),
        ] {
            let text = error(code).expect("an error");
            assert!(words.iter().all(|word| text.contains(word)), "{text}");
        }
        assert!(error(HostCode::Trapped).is_none(), "the failure of a guest stays an outcome");
    }
}
