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
pub(super) async fn apply(
    (node, caller): (Node, Caller),
    machine: Result<Arc<str>, Error>,
    command: Bytes,
    numbered: Option<v1::Numbered>,
    idempotency_key: Option<String>,
    trace: Option<TraceContext>,
) -> Result<(Applied, Option<String>), Error> {
    let machine = machine?;
    caller.check_command(&node, &machine, &command).await?;
    if numbered.is_some() {
        if idempotency_key.is_some() {
            let text = "the command has both a number in a session and an idempotency key: give only one";
            return Err(Error::Invalid(text.into()));
        }
        caller.check_session(&node, &machine)?;
    }
    caller.count_command(&node)?;
    let (span, within) = trace.map(|trace| trace.request("command", &machine)).unzip();
    let applied = match &idempotency_key {
        // Boxed, so that the futures of all commands stay small.
        Some(key) => Box::pin(node.apply_idempotent(&machine, command, key, within)).await,
        None => node.apply_explained(&machine, command, numbered.map(Into::into), within).await,
    };
    drop(span);
    if let Ok((Applied { outcome, .. }, _)) = &applied {
        audit::note_outcome(outcome);
    }
    applied
}

/// The trace that a request belongs to. An invalid one is ignored, as W3C Trace Context demands.
pub(super) fn trace_of(headers: &http::HeaderMap) -> Option<TraceContext> {
    headers.get(trace::HEADER)?.to_str().ok()?.parse().ok()
}

pub(super) async fn query(
    (node, caller): (Node, Caller),
    machine: Result<Arc<str>, Error>,
    request: Bytes,
    consistency: Result<Consistency, Error>,
    request_bytes_max: u64,
    trace: Option<TraceContext>,
) -> Result<QueryResponse, Error> {
    let machine = machine?;
    caller.check_query(&node, &machine, &request).await?;
    let _span = trace.map(|trace| trace.request("query", &machine).0);
    check_query(&request, request_bytes_max)?;
    let answered = node.query(&machine, request, consistency?).await?;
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
