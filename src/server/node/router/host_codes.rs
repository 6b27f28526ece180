//! Turns the host's codes about sessions, idempotency keys and limits into errors.
//!
//! Promises: an error says whether the command was applied, as far as that can be known, names the number and
//! the limit, and says what to do.

use super::Router;
use super::disk_low::SHORT_OF_SPACE;
use crate::access::StrangerLimit;
use crate::error::Error;
use crate::id::{GroupId, Index};
use crate::machine::batch::{Operation, SequenceInfo};
use crate::machine::idempotency::key::IdempotencyKey;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::principal::Principal;
use crate::machine::quota::Quota;
use crate::machine::settings::InForce;
use crate::machine::{session, table_editor, versions};
use crate::messages::Applied;
use crate::node::allowance::{described, raising_command};

impl Router {
    /// Turns the host's codes about sessions, keys and limits into errors that name the machine's present
    /// limits, or the user and the quota of `operation`. Returns all other outcomes unchanged.
    pub(super) fn as_answered(
        &self,
        group: GroupId,
        operation: &Operation,
        applied: Applied,
    ) -> Result<Applied, Error> {
        let Outcome::Host(code) = &applied.outcome else { return Ok(applied) };
        if *code == HostCode::RollingBack {
            return Err(versions::rolling_back());
        }
        let Some(machine) = self.registry.by_group(group) else { return Ok(applied) };
        let settings =
            machine.replica().map(|replica| replica.read_state().applied.settings).unwrap_or_default();
        let (name, limits) = (&machine.record.name, settings.in_force());
        let charged = operation
            .quota
            .as_deref()
            .map(|quota| (table_editor::shown(&operation.user).into_owned(), *quota));
        let version = self.catalog.load().version();
        let error = answer_error(*code, name, operation, applied.index)
            .or_else(|| session_error(*code, name, operation.numbered.as_ref(), &limits))
            .or_else(|| key_error(*code, name, operation, machine.key_bytes_max(version, operation)))
            .or_else(|| over_share(*code, name, operation, &limits));
        match error.or_else(|| over_quota(*code, name, charged)) {
            Some(error) => Err(error),
            None => Ok(applied),
        }
    }
}

/// Returns the error for a code about the stored answers of a stranger, `None` for other codes.
fn answer_error(code: HostCode, machine: &str, operation: &Operation, index: Index) -> Option<Error> {
    match (code, operation.numbered) {
        (HostCode::NumberPassed, None) => Some(Error::AnswerGone(format!(
            "the command with the idempotency key {:?} ended at index {index} of {machine:?}, and is not \
             applied again. Its answer has made room for later answers, or was erased: read the machine's \
             state, and do not send the command with a new key",
            IdempotencyKey::of(operation).text
        ))),
        (HostCode::TooManyKeys, Some(_)) => Some(Error::LimitReached(format!(
            "the unacknowledged answers in this user's sessions have reached the limit of {} bytes in \
             {machine:?}, so the command was not applied: acknowledge answers or close sessions, and send it \
             with a new number",
            session::held_bytes_max(Quota::of(operation))
        ))),
        _ => None,
    }
}

/// Returns the error for a code about sessions or limits, `None` for other codes.
fn session_error(
    code: HostCode,
    machine: &str,
    numbered: Option<&SequenceInfo>,
    limits: &InForce,
) -> Option<Error> {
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

/// Returns the error for a code about the key of `operation`, `None` for other codes.
fn key_error(code: HostCode, machine: &str, operation: &Operation, limit: u64) -> Option<Error> {
    let Operation { user, quota, .. } = operation;
    let (user, key) = (table_editor::shown(user), IdempotencyKey::of(operation).text);
    match code {
        HostCode::KeyReused => {
            let claims = match Principal::of(&operation.user).issuer() {
                "" => "",
                _ => ", or with other claims such as another organization",
            };
            Some(Error::KeyReused(format!(
                "the idempotency key {key:?} was used for another command to {machine:?}{claims}, so this \
                 one was not applied now. If it was meant to repeat that command, check the machine's state: \
                 a new key could apply it twice. Only a separate command needs a key of its own"
            )))
        }
        HostCode::TooManyKeys => {
            let owner = if user.is_empty() { String::new() } else { format!(" of the user {user:?}") };
            let principal = Principal::of(&operation.user);
            let raise = match quota.as_deref().is_some_and(|quota| quota.state_bytes_max == Some(limit)) {
                true if principal.is_stranger() => {
                    format!("run `{}`", raising_command(principal.issuer(), StrangerLimit::STATE_BYTES.name))
                }
                true => "raise the limit with `statehouse user limit --state-bytes`".into(),
                false => "raise its setting `idempotency_bytes`".into(),
            };
            Some(Error::LimitReached(format!(
                "the idempotency keys{owner} and their answers have reached the limit of {limit} bytes in \
                 {machine:?}, so the command was not applied: wait until keys expire, lower the machine's \
                 setting `idempotency_ttl`, or {raise}"
            )))
        }
        _ => None,
    }
}

/// Returns the error for a code about a stranger's limits, `None` for other codes and callers.
fn over_share(code: HostCode, machine: &str, operation: &Operation, limits: &InForce) -> Option<Error> {
    let principal = Principal::of(&operation.user);
    let quota = operation.quota.as_deref().filter(|_| principal.is_stranger())?;
    let share = |limit, unit: &str, setting: &str| {
        format!("{} {unit} (a share of the setting `{setting}`)", principal.kind.share(limit))
    };
    let own = |max: Option<u64>, unit: &str, limit: StrangerLimit| {
        let command = raising_command(principal.issuer(), limit.name);
        max.filter(|max| *max < u64::MAX).map(|max| format!("{max} {unit} (`{command}`)"))
    };
    let reached = match code {
        HostCode::UserStateFull if quota.is_frozen() => {
            return Some(Error::LimitReached(format!("the command was not applied: {SHORT_OF_SPACE}")));
        }
        HostCode::TooManyUserLeases => vec![
            own(quota.leases_max, "leases, sessions and timers", StrangerLimit::LEASES),
            Some(share(limits.sessions_max, "sessions", "sessions_max")),
            Some(share(limits.leases_max, "leases", "leases_max")),
        ],
        HostCode::UserStateFull => vec![
            own(quota.state_bytes_max, "bytes of state", StrangerLimit::STATE_BYTES),
            Some(share(limits.outbox_bytes, "bytes of timers, messages and webhooks", "outbox_bytes")),
        ],
        _ => return None,
    };
    Some(Error::LimitReached(format!(
        "the request was not applied, because {} may have in {machine:?} at most {}. All end users and \
         anonymous callers together have nine tenths of each setting. Free some, or raise the limit",
        described(principal.name),
        Vec::from_iter(reached.into_iter().flatten()).join("; ")
    )))
}

/// Returns the error for a code about a user's quota, `None` for other codes.
fn over_quota(code: HostCode, machine: &str, charged: Option<(String, Quota)>) -> Option<Error> {
    let (user, quota) = charged.unwrap_or_default();
    let why = match (code, quota) {
        (HostCode::TooManyUserLeases, Quota { leases_max: Some(limit), .. }) => format!(
            "the user {user:?} may have {limit} leases and sessions in {machine:?}, including timers: end \
             some, or raise the limit with `statehouse user limit --leases`"
        ),
        (HostCode::UserStateFull, Quota { state_bytes_max: Some(limit), .. }) => format!(
            "the user {user:?} may have {limit} bytes of state in {machine:?}, so the command was not \
             applied: delete keys, compact the history of a key-value machine, or raise the limit with \
             `statehouse user limit --state-bytes`"
        ),
        // A session repeats the first outcome of a command.
        (HostCode::TooManyUserLeases | HostCode::UserStateFull, _) => format!(
            "the command exceeded a former limit of its user in {machine:?}, and was not applied: send it \
             with a new number"
        ),
        _ => return None,
    };
    Some(Error::LimitReached(why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::settings::DEFAULTS;

    #[test]
    fn every_code_of_sessions_is_an_error_of_its_own_that_names_the_limit() {
        let numbered = SequenceInfo { session: 7, number: 300, acknowledged: 0 };
        let limits =
            InForce { sessions_max: 11, leases_max: 12, session_window: 13, state_bytes_max: 14, ..DEFAULTS };
        let error = |code| session_error(code, "kv", Some(&numbered), &limits).map(|error| error.to_string());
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
