//! Decides which clients and which pages may use the HTTP API. The services check rights afterwards.
//!
//! Promises: a page of another site cannot send requests through a visitor's browser, unless its origin is
//! configured.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tonic::Code;

use crate::api::ServiceContext;
use crate::api::local_clients::{self, Protocol};
use crate::api::origins::{Sites, header_text, is_same_origin};
use crate::api::socket::ClientInfo;
use crate::error::Error;

/// The headers that pages may send, besides those that a preflight request asks for.
const REQUEST_HEADERS: &str = "accept, authorization, cache-control, content-type, idempotency-key, \
    last-event-id, statehouse-acknowledged, statehouse-number, statehouse-session, traceparent, tracestate";
/// How long a browser may remember the answer to a preflight request.
const PREFLIGHT_SECONDS: &str = "600";

/// The clients and pages that the API serves.
#[derive(Clone)]
pub struct ApiGuard {
    pub sites: Sites,
}

impl ApiGuard {
    /// Checks a request. A refusal is written to the audit log.
    pub fn check(&self, context: &ServiceContext, request: &Parts, client: &ClientInfo) -> Result<(), Error> {
        let checked = self.check_site(request).and_then(|()| self.check_client(context, request, client));
        if let (Err(Error::Denied(_)), Some(log)) = (&checked, &context.audit) {
            let sender = context.proxies.sender(&request.headers, Some(client));
            log.entry(request.uri.path(), true, Some(client))
                .at(sender)
                .of_stranger()
                .finish(Code::PermissionDenied);
        }
        checked
    }

    fn check_site(&self, request: &Parts) -> Result<(), Error> {
        // `none` is an address that the user has typed.
        let is_typed =
            || header_text(request, "sec-fetch-site") == Some("none") && request.method == Method::GET;
        if is_same_origin(request) || self.allowed_origin(request).is_some() || is_typed() {
            return Ok(());
        }
        let origin = header_text(request, "origin").unwrap_or("another site");
        Err(Error::Denied(format!(
            "the request comes from a web page of {origin}: only origins in `--http-origins` may use this API"
        )))
    }

    /// Checks where a request comes from. The result changes when users are disabled.
    pub fn check_client(
        &self,
        context: &ServiceContext,
        request: &Parts,
        client: &ClientInfo,
    ) -> Result<(), Error> {
        if client.lacks_certificate() {
            let why = "this node serves only clients with a certificate from the authority of `--client-ca`";
            return Err(Error::Denied(why.into()));
        }
        if client.is_public {
            return Ok(());
        }
        local_clients::check_client(context, request, Some(client), Protocol::Http)
    }

    fn allowed_origin<'r>(&self, request: &'r Parts) -> Option<&'r HeaderValue> {
        request.headers.get(header::ORIGIN).filter(|origin| self.sites.allows_origin(origin))
    }

    /// The response to a browser that asks whether a page of a configured origin may send a request.
    pub fn preflight(&self, request: &Parts) -> Option<Response> {
        (request.method == Method::OPTIONS && self.allowed_origin(request).is_some()).then(|| {
            // Tracing libraries and proxies need headers of their own, and the origin is trusted.
            let allowed = match header_text(request, "access-control-request-headers") {
                Some(asked) if !asked.is_empty() => format!("{REQUEST_HEADERS}, {asked}"),
                _ => REQUEST_HEADERS.to_owned(),
            };
            let headers = [
                (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, POST, PUT, PATCH, DELETE"),
                (header::ACCESS_CONTROL_ALLOW_HEADERS, allowed.as_str()),
                (header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_SECONDS),
            ];
            (StatusCode::NO_CONTENT, headers).into_response()
        })
    }

    /// Lets a page of a configured origin read the response to its request.
    pub fn add_consent(&self, request: &Parts, response: &mut HeaderMap) {
        // Also without an origin: a browser would reuse that response for a page's request.
        if !self.sites.origins.is_empty() {
            response.append(header::VARY, HeaderValue::from_static("origin"));
        }
        let Some(origin) = self.allowed_origin(request) else { return };

        // A route's function may have set any of them.
        let names = Vec::from_iter(response.keys().map(HeaderName::as_str)).join(", ");
        response
            .extend(HeaderValue::try_from(names).map(|names| (header::ACCESS_CONTROL_EXPOSE_HEADERS, names)));
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    }
}
