//! The steps of a command or query that gRPC and HTTP share: rights, limits, tracing and the audit log.

use std::sync::Arc;

use bytes::Bytes;
use tonic::codegen::http;

use super::audit;
use super::auth::Caller;
use crate::error::Error;
use crate::interface::FunctionKind;
use crate::machine::outcome::Outcome;
use crate::messages::{Applied, Consistency, QueryResponse};
use crate::node::{Command, Node, Once};
use crate::proto::v1;
use crate::trace::{self, TraceContext};

/// Checks the caller's rights and limits, and sends a command.
#[inline(never)] // See `in_flight::boxed`.
pub(super) async fn apply(
    (node, caller): (Node, Caller),
    machine: Result<Arc<str>, Error>,
    command: Bytes,
    numbered: Option<v1::Numbered>,
    idempotency_key: Option<String>,
    trace: Option<TraceContext>,
) -> Result<(Applied, Option<String>), Error> {
    let machine = machine?;
    let redact = |error| caller.redact(&node, &machine, error);
    let rules_revision = node.rules_revision();
    let command = match caller.admit_command(&node, &machine, command).await {
        Err(why) if numbered.is_some() != idempotency_key.is_some() => {
            let rejection = reject(&node, &caller, &machine, (numbered, idempotency_key.as_deref()), why);
            return Box::pin(rejection).await.map_err(redact);
        }
        admitted => admitted.map_err(redact)?,
    };
    if numbered.is_some() {
        if idempotency_key.is_some() {
            let text = "the command has both a number in a session and an idempotency key: give only one";
            return Err(Error::Invalid(text.into()));
        }
        caller.check_session(&node, &machine)?;
    }
    caller.count_command(&node)?;
    // A trace costs every node work, and slows its batch down.
    let trace = trace.filter(|_| !caller.is_stranger());
    let (span, within) = trace.map(|trace| trace.request("command", &machine)).unzip();
    // Only the commands of strangers wait for a turn.
    let in_turn =
        caller.is_stranger().then(|| with_admission(&node, &caller, &machine, &command, rules_revision));
    let sender = in_turn.as_ref().unwrap_or(&node);
    let once = match (idempotency_key, numbered) {
        (Some(key), _) => Once::Key(key),
        (None, Some(numbered)) => Once::Numbered(numbered.into()),
        (None, None) => Once::No,
    };
    let applied = sender.send(&machine, Command { bytes: command, once, trace: within }).await;
    drop(span);
    let (applied, reason) = applied.map_err(redact)?;
    audit::note_outcome(&applied.outcome);
    Ok((applied, reason.filter(|_| caller.sees_internals(&node, &machine))))
}

/// A handle that authorizes a command again if the rules change or its token expires before its turn.
fn with_admission(
    node: &Node,
    caller: &Caller,
    machine: &Arc<str>,
    command: &Bytes,
    rules_revision: u64,
) -> Node {
    let call = (node.clone(), caller.clone(), machine.clone(), command.clone());
    node.with_admission(rules_revision, caller.expires_ms(), move || {
        let (node, caller, machine, command) = call.clone();
        async move {
            caller.check_again(&node, &machine, FunctionKind::Command, &command).await?;
            Ok::<_, Error>(caller.through(&node))
        }
    })
}

/// The fate of earlier attempts at a call that does not fit its machine.
pub(super) enum EarlierAttempt {
    /// No attempt was applied.
    NotApplied,
    /// The first outcome in a session, with the reason if the host ended the command.
    Answered(Applied, Option<String>),
    /// An attempt may have been applied. The error has `applied: unknown`.
    InDoubt(Error),
}

/// Looks up a call that does not fit the machine. It may repeat a command that did fit before a rollback or a
/// forced upgrade, and its client must not conclude that the command was never applied.
///
/// # Errors
/// Those that a command would get for its session.
pub(super) async fn earlier_attempt(
    node: &Node,
    caller: &Caller,
    machine: &str,
    (numbered, key): (Option<v1::Numbered>, Option<&str>),
) -> Result<EarlierAttempt, Error> {
    Ok(match node.stored_outcome(machine, numbered.map(Into::into), key.unwrap_or_default()).await {
        Ok(Some((first, reason))) if key.is_none() => {
            EarlierAttempt::Answered(first, reason.filter(|_| caller.sees_internals(node, machine)))
        }
        // Without their types, the arguments cannot be compared with those of the first command.
        Ok(Some((first, _))) if matches!(first.outcome, Outcome::Ok(_)) => {
            EarlierAttempt::InDoubt(Error::AnswerGone(format!(
                "A command with this idempotency key was applied at index {}. If this request repeats it, \
                 do not send it with a new key",
                first.index
            )))
        }
        Ok(_) | Err(Error::Invalid(_)) => EarlierAttempt::NotApplied,
        Err(why @ Error::AnswerGone(_)) => EarlierAttempt::InDoubt(why),
        Err(why @ (Error::SessionExpired(_) | Error::NumberPassed(_) | Error::Denied(_))) => return Err(why),
        Err(why) => EarlierAttempt::InDoubt(Error::Unknown(format!(
            "It is unknown whether an earlier attempt was applied: {}",
            caller.redact(node, machine, why)
        ))),
    })
}

/// Answers a command with a number or a key that was not admitted.
async fn reject(
    node: &Node,
    caller: &Caller,
    machine: &str,
    (numbered, key): (Option<v1::Numbered>, Option<&str>),
    why: Error,
) -> Result<(Applied, Option<String>), Error> {
    let may_send = match numbered {
        Some(_) => caller.check_session(node, machine).is_ok(),
        None => caller.check_known(node, machine).is_ok(),
    };
    // The right `call` admits nothing once the machine has lost its types.
    let is_mismatch = may_send
        && !node.is_kv(machine)
        && (matches!(why, Error::Invalid(_)) || matches!(node.interface(machine).await, Ok(None)));
    if !is_mismatch {
        return Err(why);
    }
    match earlier_attempt(node, caller, machine, (numbered, key)).await? {
        EarlierAttempt::NotApplied => Err(why),
        EarlierAttempt::Answered(first, reason) => Ok((first, reason)),
        // Released clients take `applied` from the reason, so the mismatch cannot keep its own reason.
        EarlierAttempt::InDoubt(Error::AnswerGone(doubt)) => {
            Err(Error::AnswerGone(format!("{why}. {doubt}")))
        }
        EarlierAttempt::InDoubt(doubt) => Err(doubt),
    }
}

/// The trace that a request belongs to. An invalid one is ignored, as W3C Trace Context demands.
pub(super) fn trace_of(headers: &http::HeaderMap) -> Option<TraceContext> {
    headers.get(trace::HEADER)?.to_str().ok()?.parse().ok()
}

#[inline(never)] // See `in_flight::boxed`.
pub(super) async fn query(
    (node, caller): (Node, Caller),
    machine: Result<Arc<str>, Error>,
    request: Bytes,
    consistency: Result<Consistency, Error>,
    request_bytes_max: u64,
    trace: Option<TraceContext>,
) -> Result<QueryResponse, Error> {
    let machine = machine?;
    let redact = |error| caller.redact(&node, &machine, error);
    let rules_revision = node.rules_revision();
    let request = caller.admit_query(&node, &machine, request).await.map_err(redact)?;
    let _span = trace.filter(|_| !caller.is_stranger()).map(|trace| trace.request("query", &machine).0);
    check_query(&request, request_bytes_max)?;
    let consistency = consistency?;
    let mut answered = node.query(&machine, request.clone(), consistency).await.map_err(redact)?;
    if node.rules_revision() != rules_revision || caller.has_expired(&node) {
        let confirmed = authorize_answer(node.clone(), &caller, &machine, (request, consistency), answered);
        answered = Box::pin(confirmed).await.map_err(redact)?;
    }
    if answered.outcome.is_err() {
        audit::note_refusal();
    }
    Ok(answered)
}

/// Authorizes a query during which the rules have changed or the token has expired, and repeats it if its
/// caller has other roles now. This follows the run, so that it covers each queue in which the query has
/// waited, at any node.
async fn authorize_answer(
    mut node: Node,
    caller: &Caller,
    machine: &str,
    (request, consistency): (Bytes, Consistency),
    mut answered: QueryResponse,
) -> Result<QueryResponse, Error> {
    loop {
        caller.check_again(&node, machine, FunctionKind::Query, &request).await?;
        let present = caller.through(&node);
        if present.principal(machine) == node.principal(machine) {
            return Ok(answered);
        }
        node = present;
        answered = node.query(machine, request.clone(), consistency).await?;
    }
}

fn check_query(request: &[u8], bytes_max: u64) -> Result<(), Error> {
    if request.len() as u64 <= bytes_max {
        return Ok(());
    }
    Err(Error::TooLarge(format!(
        "the query has {} bytes, the limit is {bytes_max}: ask for less, or raise `limits.query_bytes_max`",
        request.len()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_query_fails_with_its_size_and_the_limit() {
        assert!(check_query(&[0; 100], 100).is_ok());
        let error = check_query(&[0; 101], 100).unwrap_err();
        assert!(matches!(&error, Error::TooLarge(text) if text.contains("101") && text.contains("100")));
    }
}
