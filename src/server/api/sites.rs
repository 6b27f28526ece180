//! Refuses requests that web pages send through a visitor's browser, which would add the visitor's client
//! certificate and reach ports in the visitor's network.
//!
//! Browsers name the page in the header `Origin` of every POST. The gRPC ports serve no pages, so every
//! origin is foreign unless it is configured. The header `Host` is a second line of defense against a site
//! that points its own name at a node (DNS rebinding). The guards of the HTTP port use the same checks.
//!
//! Promises: a refused request reaches no service; gRPC over HTTP/2 always passes, because a page cannot send
//! it without the server's consent (CORS); only configured origins get that consent.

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
use tonic::codegen::http::{HeaderValue, Method, Request, Response, StatusCode, Version, header};

use super::ServiceContext;
use super::socket::ClientInfo;
use crate::config::Listen;

/// Allows every origin, or every host.
const ANY: &str = "*";
/// Maximum length of a host name in DNS.
const HOST_BYTES_MAX: usize = 253;
/// Endings of names that no public site can have: those of this computer and of Kubernetes' services.
const PRIVATE_SUFFIXES: [&str; 3] = [".localhost", ".svc", ".cluster.local"];
/// Schemes that no page has as its origin.
const PAGELESS_SCHEMES: [&str; 4] = ["file", "ftp", "ws", "wss"];
/// Headers by which proxies show that they act for another client.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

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

fn is_ip_address(host: &str) -> bool {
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

/// Checks that a request comes from this computer and is addressed to it. The error says how it differs.
pub fn check_local(request: &Parts, client: Option<IpAddr>) -> Result<(), String> {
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
    let host = addressee(request);
    if is_local_host(host) { Ok(()) } else { Err(format!("is addressed to {host:?}")) }
}

/// Whether an address belongs to the loopback interface.
pub fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

/// Whether `HOST` or `HOST:PORT` can only mean this computer.
pub fn is_local_host(address: &str) -> bool {
    address.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host();
        name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse().is_ok_and(is_loopback)
    })
}

/// The origins and hosts that a port accepts. The default accepts no origin.
#[derive(Clone, Default)]
pub struct Sites {
    /// As [`parse_origin`] returns them.
    pub origins: Vec<String>,
    /// As [`parse_host`] returns them.
    pub hosts: Vec<String>,
}

impl Sites {
    /// Accepts the names that a node listens on and advertises for etcd's API.
    pub fn of_gateway(listen: &Listen) -> Sites {
        let urls = listen.etcd_advertise.iter().map(|url| url.split_once("://").map_or(&**url, |url| url.1));
        let others = listen.advertise.iter().chain(listen.etcd.as_ref().map(|etcd| &etcd.address));
        let hosts = urls.chain(others.map(String::as_str)).filter_map(host_of).collect();
        Sites { origins: Vec::new(), hosts }
    }

    /// Accepts the names that a node listens on and advertises for its HTTP port.
    pub fn of_http(listen: &Listen) -> Sites {
        let hosts = listen.advertise.iter().chain(&listen.http).filter_map(|address| host_of(address));
        Sites { origins: Vec::new(), hosts: hosts.collect() }
    }

    /// Accepts more origins and hosts. The error names a text that is neither.
    pub fn add(&mut self, origins: &[String], hosts: &[String]) -> Result<(), String> {
        for origin in origins {
            self.origins.push(parse_origin(origin)?);
        }
        for host in hosts {
            self.hosts.push(parse_host(host)?);
        }
        Ok(())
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

    /// Whether requests may be addressed to `HOST` or `HOST:PORT`.
    pub fn allows_host(&self, address: &str) -> bool {
        let host = host_of(address).unwrap_or_default();
        let is_private = !host.contains('.') || PRIVATE_SUFFIXES.iter().any(|suffix| host.ends_with(suffix));
        !host.is_empty() && (is_private || is_ip_address(&host))
            || self.hosts.iter().any(|allowed| allowed == ANY || *allowed == host)
    }
}

/// The services of a port, behind the checks of origin and host.
#[derive(Clone)]
pub struct SiteGuard<S> {
    pub service: S,
    pub sites: Arc<Sites>,
    pub context: Arc<ServiceContext>,
}

impl<S> SiteGuard<S> {
    /// Checks a request. The error has the reason and the remedy.
    fn check(&self, request: &Request<Body>) -> Result<(), String> {
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        if let Some(origin) = request.headers().get(header::ORIGIN)
            && !self.sites.allows_origin(origin)
        {
            return Err(format!(
                "the request comes from a web page of {:?}: only origins in `--etcd-origins` may use etcd's \
                 API",
                text(origin)
            ));
        }
        // A site that rebinds its name fails the TLS handshake, and has no token. Probes only use GET.
        if self.context.has_tls || self.context.node.has_rules() || request.method() == Method::GET {
            return Ok(());
        }
        match request.headers().get(header::HOST).map(text) {
            Some(host) if !self.sites.allows_host(&host) => Err(format!(
                "the request is addressed to {host:?}, which is not a name of this node: add it to \
                 `--etcd-hosts`, or use TLS or users"
            )),
            _ => Ok(()),
        }
    }

    /// Answers a refused request in the format of etcd's gateway, and writes it to the audit log.
    fn refuse(&self, request: &Request<Body>, why: &str) -> Response<Body> {
        if let Some(log) = &self.context.audit {
            let client = request.extensions().get::<ClientInfo>();
            log.entry(request.uri().path(), true, client).of_stranger().finish(Code::PermissionDenied);
        }
        let message = format!("statehouse: {why}");
        let body = serde_json::json!({ "code": Code::PermissionDenied as i32, "message": message });
        let mut response = Response::new(Body::new(body.to_string()));
        *response.status_mut() = StatusCode::FORBIDDEN;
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
        if request.version() == Version::HTTP_2 && is_grpc(&request) {
            return Either::Left(self.service.call(request));
        }
        if let Err(why) = self.check(&request) {
            return Either::Right(Box::pin(ready(Ok(self.refuse(&request, &why)))));
        }
        let Some(origin) = request.headers().get(header::ORIGIN).cloned() else {
            return Either::Left(self.service.call(request));
        };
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

    #[test]
    fn only_public_names_have_to_be_configured() {
        let sites = Sites { origins: Vec::new(), hosts: vec![parse_host("Etcd.example.com.").unwrap()] };
        for host in ["10.0.0.1:1", "[::1]:1", "localhost", "etcd:1", "etcd.ns.svc:1", "ETCD.example.com.:1"] {
            assert!(sites.allows_host(host), "{host}");
        }
        for host in ["", "a b", "example.com", "127.0.0.1.example.com", "localhost.example.com:1"] {
            assert!(!sites.allows_host(host), "{host}");
        }
        assert!(parse_host("a.example:2379").is_err() && parse_host("http://a").is_err());
    }
}
