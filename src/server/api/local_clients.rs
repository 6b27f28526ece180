//! Decides for all ports whom a node serves while its clients need not prove who they are.
//!
//! Promises: without users or client certificates, a node serves only its own computer, unless it is
//! insecure. A site that points its own name at a node (DNS rebinding) is refused in either case.

use std::net::IpAddr;

use tonic::codegen::http::Version;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::uri::Authority;

use super::ServiceContext;
use super::origins::{ANY, addressee, host_of, is_ip_address, parse_host};
use super::socket::ClientInfo;
use crate::config::Listen;
use crate::error::Error;

/// Endings of names that no public site can have: those of this computer and of Kubernetes' services.
const PRIVATE_SUFFIXES: [&str; 3] = [".localhost", ".svc", ".cluster.local"];
/// Headers by which proxies show that they act for another client.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// How a request has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// No web page can send it, and its clients put any name into a request.
    Grpc,
    /// A scrape of the metrics, whose targets have any name.
    Metrics,
    Http,
}

/// Checks that a request may reach the services, which then check its rights if the cluster has users.
pub fn check_client(
    context: &ServiceContext,
    request: &Parts,
    client: Option<&ClientInfo>,
    protocol: Protocol,
) -> Result<(), Error> {
    // A site that rebinds its name to this node has neither a token nor a certificate.
    if context.requires_certificates || context.node.has_rules() {
        return Ok(());
    }

    let checked = if context.is_insecure {
        check_host(context, request, protocol)
    } else {
        let address = client.and_then(|client| client.address);
        let checked = if protocol == Protocol::Http {
            check_local(request, address)
        } else {
            check_direct(request, address)
        };
        checked.map_err(|how| {
            format!(
                "without users, a node serves only its own computer, and this request {how}: add users with \
                 `statehouse auth enable` on the node's computer, or start the node with `--insecure`"
            )
        })
    };
    // Clients give up after a refusal, and a node that is starting may not know of the users yet.
    checked.map_err(|why| context.node.ready().err().unwrap_or(Error::Denied(why)))
}

fn check_host(context: &ServiceContext, request: &Parts, protocol: Protocol) -> Result<(), String> {
    let host = addressee(request);
    // A site that rebinds its name fails the TLS handshake.
    if protocol != Protocol::Http || context.has_tls || context.hosts.allows(host) {
        return Ok(());
    }
    Err(format!(
        "the request is addressed to {host:?}, which is not a name of this node: add it to `--hosts`"
    ))
}

/// Checks that a request comes from this computer and is addressed to it. The error says how it differs.
pub fn check_local(request: &Parts, client: Option<IpAddr>) -> Result<(), String> {
    check_direct(request, client)?;

    // Any other name may belong to a site that has pointed it at this computer.
    let host = addressee(request);
    if is_local_host(host) { Ok(()) } else { Err(format!("is addressed to {host:?}")) }
}

/// Checks that a request comes from this computer, and not through a proxy.
fn check_direct(request: &Parts, client: Option<IpAddr>) -> Result<(), String> {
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
    Ok(())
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

/// The public names under which an insecure node serves HTTP, as [`parse_host`] returns them.
pub struct Hosts(Vec<String>);

impl Hosts {
    /// The names that a node listens on and advertises.
    pub fn of(listen: &Listen) -> Hosts {
        let urls = listen.etcd_advertise.iter().map(|url| url.split_once("://").map_or(&**url, |url| url.1));
        let etcd = listen.etcd.as_ref().map(|etcd| &etcd.address);
        let others = listen.advertise.iter().chain(&listen.http).chain(etcd);
        Hosts(urls.chain(others.map(String::as_str)).filter_map(host_of).collect())
    }

    /// Accepts more names. The error names a text that is none.
    pub fn add(&mut self, hosts: &[String]) -> Result<(), String> {
        for host in hosts {
            self.0.push(parse_host(host)?);
        }
        Ok(())
    }

    /// Whether requests may be addressed to `HOST` or `HOST:PORT`.
    fn allows(&self, address: &str) -> bool {
        let host = host_of(address).unwrap_or_default();
        let is_private = !host.contains('.') || PRIVATE_SUFFIXES.iter().any(|suffix| host.ends_with(suffix));
        !host.is_empty() && (is_private || is_ip_address(&host))
            || self.0.iter().any(|allowed| allowed == ANY || *allowed == host)
    }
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

    #[test]
    fn only_public_names_have_to_be_configured() {
        let hosts = Hosts(vec![parse_host("Etcd.example.com.").unwrap()]);
        for host in ["10.0.0.1:1", "[::1]:1", "localhost", "etcd:1", "etcd.ns.svc:1", "ETCD.example.com.:1"] {
            assert!(hosts.allows(host), "{host}");
        }
        for host in ["", "a b", "example.com", "127.0.0.1.example.com", "localhost.example.com:1"] {
            assert!(!hosts.allows(host), "{host}");
        }
        assert!(parse_host("a.example:2379").is_err() && parse_host("http://a").is_err());
    }
}
