//! Refuses requests that web pages send through a visitor's browser, which would add the visitor's client
//! certificate and reach ports in the visitor's network.
//!
//! Browsers name the page in the header `Origin` of every POST. The gRPC ports serve no pages, so every
//! origin is foreign unless it is configured. The guards of the HTTP port use the same checks.
//!
//! Promises: a refused request reaches no service; gRPC over HTTP/2 has no origin to check, because a page
//! cannot send it without the server's consent (CORS); only configured origins get that consent.

use std::convert::Infallible;
use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, Either, FutureExt};
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::uri::Authority;
use tonic::codegen::http::{HeaderValue, Request, Response, StatusCode, Version, header};

use super::ServiceContext;
use super::local_clients::{Protocol, check_client, is_local_host};
use super::socket::ClientInfo;
use crate::error::Error;
use crate::proto::status;

/// Allows every origin, or every host.
pub const ANY: &str = "*";
/// Maximum length of a host name in DNS.
const HOST_BYTES_MAX: usize = 253;
/// How the paths of health checks begin. They show no data, and load balancers send them from anywhere.
const PROBE_PATHS: [&str; 5] = ["/grpc.health.", "/health", "/livez", "/readyz", "/version"];
/// Schemes that no page has as its origin.
const PAGELESS_SCHEMES: [&str; 4] = ["file", "ftp", "ws", "wss"];

/// Parses the origin of web pages into the spelling of browsers. The first label of its host can have a `*`.
///
/// # Errors
/// A message with the text and the expected form.
pub fn parse_origin(text: &str) -> Result<String, String> {
    let origin = text.trim().trim_end_matches('/').to_ascii_lowercase();
    if origin == ANY {
        return Ok(origin);
    }
    let invalid = || {
        format!(
            "{text:?} is not an origin: expected https://HOST, http://HOST:PORT, capacitor://localhost, a \
             pattern such as https://*.example.com, or `*`"
        )
    };
    let (scheme, address) = origin.split_once("://").ok_or_else(invalid)?;
    let default_port = match scheme {
        "http" => Some(80),
        "https" => Some(443),
        _ if is_application_scheme(scheme) => None,
        _ => return Err(invalid()),
    };
    let authority: Authority = address.parse().map_err(|_| invalid())?;
    let host = authority.host();
    match authority.port_u16() {
        _ if !(is_host(host) || is_host_pattern(host)) || !address.starts_with(host) => Err(invalid()),
        None if address != host => Err(invalid()),
        Some(port) if Some(port) != default_port => Ok(format!("{scheme}://{host}:{port}")),
        _ => Ok(format!("{scheme}://{host}")),
    }
}

/// Whether an installed application or a browser's extension can serve its pages under this scheme.
fn is_application_scheme(scheme: &str) -> bool {
    scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
        && !PAGELESS_SCHEMES.contains(&scheme)
}

/// Whether a host has one `*`, in its first label, and more than a top-level domain after that label.
fn is_host_pattern(host: &str) -> bool {
    host.split_once('.').is_some_and(|(label, domain)| {
        let is_narrow = domain.trim_matches('.').contains('.') || domain == "localhost";
        is_narrow && is_host(&label.replacen(ANY, "a", 1)) && is_host(domain)
    })
}

/// Whether an origin is the allowed one, or fits its pattern. A `*` never reaches beyond its label.
fn matches_origin(allowed: &str, origin: &str) -> bool {
    let Some((start, end)) = allowed.split_once(ANY) else { return allowed == origin };
    let middle = origin.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
    middle.is_some_and(|middle| is_host(middle) && !middle.contains(['.', ':']))
}

/// Parses a host name under which clients address a node.
///
/// # Errors
/// A message with the text and the expected form.
pub fn parse_host(text: &str) -> Result<String, String> {
    let host = normalized(text.trim());
    if host == ANY || is_host(&host) {
        return Ok(host);
    }
    Err(format!(
        "{text:?} is not a host name: expected a name such as etcd.example.com, without a port, or `*`"
    ))
}

fn normalized(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

pub fn is_ip_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

fn is_host(host: &str) -> bool {
    let is_name = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    is_ip_address(host) || is_name && (1..=HOST_BYTES_MAX).contains(&host.len())
}

/// The host in `HOST` or `HOST:PORT`.
pub fn host_of(address: &str) -> Option<String> {
    address.parse::<Authority>().ok().map(|authority| normalized(authority.host()))
}

/// The value of a header; `?` if it is not ASCII.
pub fn header_text<'r>(request: &'r Parts, name: &str) -> Option<&'r str> {
    request.headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// The `HOST` or `HOST:PORT` that a request is addressed to. HTTP/2 has it in the target, not in a header.
pub fn addressee(request: &Parts) -> &str {
    header_text(request, "host").or(request.uri.authority().map(Authority::as_str)).unwrap_or_default()
}

/// Whether a request comes from a page of this port, or from no page at all.
pub fn is_same_origin(request: &Parts) -> bool {
    // The browser's own verdict also holds behind a proxy that changes `Host`.
    match (header_text(request, "sec-fetch-site"), header_text(request, "origin")) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin.split_once("://").is_some_and(|(_, host)| host == addressee(request)),
        (None, None) => true,
    }
}

/// The origins that a port accepts. The default accepts none.
#[derive(Clone, Default)]
pub struct Sites {
    /// As [`parse_origin`] returns them.
    pub origins: Vec<String>,
}

impl Sites {
    /// The error names a text that is no origin.
    pub fn parse(origins: &[String]) -> Result<Sites, String> {
        Ok(Sites { origins: origins.iter().map(|origin| parse_origin(origin)).collect::<Result<_, _>>()? })
    }

    /// Whether the pages of an origin may send requests.
    pub fn allows_origin(&self, origin: &HeaderValue) -> bool {
        let origin = origin.to_str().unwrap_or_default();
        self.origins.iter().any(|allowed| allowed == ANY || matches_origin(allowed, origin))
    }

    /// Like [`allows_origin`](Sites::allows_origin), but `*` stands only for the pages of this computer.
    pub fn trusts_origin(&self, origin: &str) -> bool {
        let is_local = origin.split_once("://").is_some_and(|(_, address)| is_local_host(address));
        self.origins
            .iter()
            .any(|allowed| if allowed == ANY { is_local } else { matches_origin(allowed, origin) })
    }
}

/// The services of a port, behind the checks of the origin and the client.
#[derive(Clone)]
pub struct SiteGuard<S> {
    pub service: S,
    pub sites: Arc<Sites>,
    pub context: Arc<ServiceContext>,
}

impl<S> SiteGuard<S> {
    /// Checks a request. A refusal is written to the audit log.
    fn check(&self, request: &Parts, protocol: Protocol) -> Result<(), Error> {
        let client = request.extensions.get::<ClientInfo>();
        // By the path alone, because gRPC's services answer whatever the method is.
        let is_probe = PROBE_PATHS.iter().any(|start| request.uri.path().starts_with(start));
        let checked = match request.headers.get(header::ORIGIN) {
            Some(origin) if protocol == Protocol::Http && !self.sites.allows_origin(origin) => {
                Err(Error::Denied(format!(
                    "the request comes from a web page of {:?}: only origins in `--etcd-origins` may use \
                     etcd's API",
                    String::from_utf8_lossy(origin.as_bytes())
                )))
            }
            _ if is_probe => Ok(()),
            _ => check_client(&self.context, request, client, protocol),
        };

        if let (Err(Error::Denied(_)), Some(log)) = (&checked, &self.context.audit) {
            log.entry(request.uri.path(), true, client).of_stranger().finish(Code::PermissionDenied);
        }
        checked
    }

    /// Answers a refused request in its protocol: gRPC, or that of etcd's gateway.
    fn refuse(why: &Error, protocol: Protocol) -> Response<Body> {
        let status = status::to_status(why);
        if protocol == Protocol::Grpc {
            return status.into_http();
        }

        let message = format!("statehouse: {why}");
        let body = serde_json::json!({ "code": status.code() as i32, "message": message });
        let mut response = Response::new(Body::new(body.to_string()));
        *response.status_mut() = if matches!(why, Error::Denied(_)) {
            StatusCode::FORBIDDEN
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

impl<S> Service<Request<Body>> for SiteGuard<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send + 'static>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let is_program = request.version() == Version::HTTP_2 && is_grpc(&request);
        let protocol = if is_program { Protocol::Grpc } else { Protocol::Http };
        let (head, body) = request.into_parts();
        if let Err(why) = self.check(&head, protocol) {
            return Either::Right(Box::pin(ready(Ok(Self::refuse(&why, protocol)))));
        }

        let origin = if is_program { None } else { head.headers.get(header::ORIGIN).cloned() };
        let request = Request::from_parts(head, body);
        let Some(origin) = origin else { return Either::Left(self.service.call(request)) };
        let response = self.service.call(request);
        Either::Right(Box::pin(response.map(|Ok(response)| Ok(with_consent(response, origin)))))
    }
}

/// Whether a request has the content type of gRPC.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let content = request.headers().get(header::CONTENT_TYPE);
    content.is_some_and(|content| content.as_bytes().starts_with(b"application/grpc"))
}

/// Lets the pages of `origin` read a response, with the headers that etcd sends.
fn with_consent(mut response: Response<Body>, origin: HeaderValue) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "accept, content-type, authorization"),
        (header::VARY, "origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_spelled_as_browsers_send_them() {
        for (text, origin) in [
            (" HTTPS://App.example.com/ ", "https://app.example.com"),
            ("https://app.example.com:443", "https://app.example.com"),
            ("http://[::1]:3000", "http://[::1]:3000"),
            ("*", "*"),
        ] {
            assert_eq!(parse_origin(text).as_deref(), Ok(origin));
        }
        for text in
            ["", "null", "a.example", "ftp://a", "http://a/b", "http://*.a", "http://u@a", "http://a:x"]
        {
            assert!(parse_origin(text).is_err(), "{text}");
        }
    }
}
