//! Decides which clients and which pages may use the console's API. The services check rights afterwards.
//!
//! Promises: a page of another site cannot send requests through a visitor's browser.

use axum::http::request::Parts;
use tonic::{Code, Status};

use crate::api::local_clients::{self, Protocol};
use crate::api::origins::{header_text, is_same_origin};
use crate::api::socket::ClientInfo;
use crate::api::{ServiceContext, refused};
use crate::error::Error;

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
    check_site(request).map_err(Error::Denied).and_then(|()| check_client(context, request, client)).map_err(
        |why| {
            if let Some(log) = &context.audit {
                // Lines with this code are rate-limited, so strangers cannot fill the log.
                log.entry(path, true, Some(client)).finish(Code::Unauthenticated);
            }
            refused(why)
        },
    )
}

fn check_client(context: &ServiceContext, request: &Parts, client: &ClientInfo) -> Result<(), Error> {
    if client.lacks_certificate() {
        let why = "this node serves only clients with a certificate: import one from the authority of \
            `--client-ca` into the browser";
        return Err(Error::Denied(why.into()));
    }
    local_clients::check_client(context, request, Some(client), Protocol::Http)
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
