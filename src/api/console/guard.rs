//! Decides which clients and which pages may use the console's API. The services check rights afterwards.
//!
//! Promises: a page of another site cannot send requests through a visitor's browser. Without users or client
//! certificates only the node's own computer is served, because the port may have been opened for metrics
//! alone.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::Version;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use tonic::{Code, Status};

use crate::api::ServiceContext;
use crate::api::socket::ClientInfo;

/// Every request needs this header. A page of another site can only send it with the server's consent (CORS),
/// which is never given.
const CONSOLE_HEADER: &str = "statehouse-console";
/// Headers by which proxies show that they act for another client.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// Checks requests before they reach the services.
#[derive(Clone)]
pub struct ConsoleGuard {
    pub context: Arc<ServiceContext>,
    /// Whether the node accepts only clients with a certificate.
    pub requires_certificates: bool,
}

impl ConsoleGuard {
    /// Checks a request for the gRPC method at `path`. A refusal is written to the audit log.
    pub fn check(&self, path: &str, request: &Parts, client: &ClientInfo) -> Result<(), Status> {
        check_site(request).and_then(|()| self.check_client(request, client)).map_err(|why| {
            if let Some(log) = &self.context.audit {
                // Lines with this code are rate-limited, so strangers cannot fill the log.
                log.entry(path, true, Some(client)).finish(Code::Unauthenticated);
            }
            Status::permission_denied(why)
        })
    }

    fn check_client(&self, request: &Parts, client: &ClientInfo) -> Result<(), String> {
        if client.lacks_certificate() {
            return Err(
                "this node serves only clients with a certificate: import one from the authority of \
                `--client-ca` into the browser"
                    .into(),
            );
        }
        // A site that rebinds its name to this node has no token, and fails the TLS handshake.
        if self.requires_certificates || self.context.node.has_rules() {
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
}

fn header<'r>(request: &'r Parts, name: &str) -> Option<&'r str> {
    request.headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Refuses requests that pages of other sites send.
fn check_site(request: &Parts) -> Result<(), String> {
    let origin = header(request, "origin");
    // The browser's own verdict also holds behind a proxy that changes `Host`.
    let is_own = match (header(request, "sec-fetch-site"), origin) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => {
            origin.split_once("://").is_some_and(|(_, host)| Some(host) == header(request, "host"))
        }
        (None, None) => true,
    };
    if !is_own {
        let origin = origin.unwrap_or("unknown");
        return Err(format!("the request comes from another site ({origin}): open the console of this node"));
    }
    if !request.headers.contains_key(CONSOLE_HEADER) {
        return Err(format!("the request lacks the header `{CONSOLE_HEADER}`, which the console sends"));
    }
    Ok(())
}

/// Checks that a request comes from this computer and is addressed to it. The error says how it differs.
fn check_local(request: &Parts, client: Option<IpAddr>) -> Result<(), String> {
    let is_loopback = |address: IpAddr| address.to_canonical().is_loopback();
    match client {
        Some(address) if is_loopback(address) => {}
        Some(address) => return Err(format!("comes from {address}")),
        None => return Err("comes from an unknown address".into()),
    }
    // Browsers do not use HTTP/1.0, but some proxies that add no header do.
    if request.version < Version::HTTP_11
        || PROXY_HEADERS.iter().any(|name| request.headers.contains_key(*name))
    {
        return Err("comes through a proxy".into());
    }
    // Any other name may belong to a site that has pointed it at this computer (DNS rebinding).
    let host = header(request, "host").unwrap_or_default();
    let is_local = host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host();
        name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse().is_ok_and(is_loopback)
    });
    if is_local { Ok(()) } else { Err(format!("is addressed to {host:?}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_clients_are_local() {
        let (request, ()) =
            axum::http::Request::post("/").header("host", "localhost").body(()).unwrap().into_parts();
        for address in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(check_local(&request, address.parse().ok()), Ok(()));
        }
        for address in ["192.0.2.7", "2001:db8::7", "::ffff:192.0.2.7"] {
            assert_eq!(check_local(&request, address.parse().ok()), Err(format!("comes from {address}")));
        }
        assert!(check_local(&request, None).is_err());
    }
}
