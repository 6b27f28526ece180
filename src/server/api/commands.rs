//! The steps of a command or query that gRPC and HTTP share: rights, limits, tracing and the audit log.

use std::sync::Arc;

use bytes::Bytes;
use tonic::codegen::http;

use super::audit;
use super::auth::Caller;
use crate::error::Error;
use crate::messages::{Applied, Consistency, QueryResponse};
use crate::node::Node;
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
    let command = match caller.admit_command(&node, &machine, command).await {
        Err(Error::Invalid(why))
            if numbered.is_some() != idempotency_key.is_some() && !node.is_kv(&machine) =>
        {
            numbered.map_or(Ok(()), |_| caller.check_session(&node, &machine))?;
            return Box::pin(reject(&node, &machine, numbered, idempotency_key, why)).await.map_err(redact);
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
    let applied = match &idempotency_key {
        // Boxed, so that the futures of all commands stay small.
        Some(key) => Box::pin(node.apply_idempotent(&machine, command, key, within)).await,
        None => node.apply_explained(&machine, command, numbered.map(Into::into), within).await,
    };
    drop(span);
    let (applied, reason) = applied.map_err(redact)?;
    audit::note_outcome(&applied.outcome);
    Ok((applied, reason.filter(|_| caller.sees_internals(&node, &machine))))
}

/// Answers a call by the right `call` that does not fit the machine. It may repeat a command that did fit
/// before a rollback, and its client must not conclude that the command was never applied.
async fn reject(
    node: &Node,
    machine: &str,
    numbered: Option<v1::Numbered>,
    key: Option<String>,
    why: String,
) -> Result<(Applied, Option<String>), Error> {
    match node.stored_outcome(machine, numbered.map(Into::into), key.as_deref().unwrap_or_default()).await? {
        Some((first, _)) if key.is_none() => Ok((first, None)),
        Some((first, _)) => Err(Error::KeyReused(format!(
            "{why}. A command with this idempotency key ended at index {}: if this request repeats it, do \
             not send it with a new key",
            first.index
        ))),
        None => Err(Error::Invalid(why)),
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
    let request = caller.admit_query(&node, &machine, request).await.map_err(redact)?;
    let _span = trace.filter(|_| !caller.is_stranger()).map(|trace| trace.request("query", &machine).0);
    check_query(&request, request_bytes_max)?;
    let answered = node.query(&machine, request, consistency?).await.map_err(redact)?;
    if answered.outcome.is_err() {
        audit::note_refusal();
    }
    Ok(answered)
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
