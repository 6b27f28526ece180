//! Decides which clients and which pages may use the console's API. The services check rights afterwards.
//!
//! Promises: a page of another site cannot send requests through a visitor's browser. Without users or client
//! certificates only the node's own computer is served, because the port may have been opened for metrics
//! alone.

use axum::http::request::Parts;
use tonic::{Code, Status};

use crate::api::ServiceContext;
use crate::api::sites::{check_local, header_text, is_same_origin};
use crate::api::socket::ClientInfo;

/// Every request needs this header. A page of another site can only send it with the server's consent (CORS),
/// which is never given.
const CONSOLE_HEADER: &str = "statehouse-console";

/// Checks a request for the gRPC method at `path`. A refusal is written to the audit log.
pub fn check(
    context: &ServiceContext,
    path: &str,
    request: &Parts,
    client: &ClientInfo,
) -> Result<(), Status> {
    check_site(request).and_then(|()| check_client(context, request, client)).map_err(|why| {
        if let Some(log) = &context.audit {
            // Lines with this code are rate-limited, so strangers cannot fill the log.
            log.entry(path, true, Some(client)).finish(Code::Unauthenticated);
        }
        Status::permission_denied(why)
    })
}

fn check_client(context: &ServiceContext, request: &Parts, client: &ClientInfo) -> Result<(), String> {
    if client.lacks_certificate() {
        return Err("this node serves only clients with a certificate: import one from the authority of \
            `--client-ca` into the browser"
            .into());
    }
    // A site that rebinds its name to this node has no token, and fails the TLS handshake.
    if context.requires_certificates || context.node.has_rules() {
        return Ok(());
    }
    check_local(request, client.address).map_err(|how| {
        format!(
            "without users or client certificates the console works only on the node's own computer, \
             and this request {how}: open it at localhost, if necessary through `ssh -L`, or add users \
             with `statehouse auth enable`"
        )
    })
}

/// Refuses requests that pages of other sites send.
fn check_site(request: &Parts) -> Result<(), String> {
    if !is_same_origin(request) {
        let origin = header_text(request, "origin").unwrap_or("unknown");
        return Err(format!("the request comes from another site ({origin}): open the console of this node"));
    }
    if !request.headers.contains_key(CONSOLE_HEADER) {
        return Err(format!("the request lacks the header `{CONSOLE_HEADER}`, which the console sends"));
    }
    Ok(())
}
