//! Finds the machine that a request means: a site selects its environment, so one build of a page fits all.
//!
//! Promises: the pages of a site reach only machines of its environment; at a host that an environment has
//! listed, a name without an environment never means a machine of another. Rights are checked afterwards, for
//! the full name.

use std::borrow::Cow;
use std::sync::Arc;

use axum::http::request::Parts;

use crate::access::Binding;
use crate::api::http::v1::input::shown;
use crate::api::origins::{addressee, header_text, host_of, is_same_origin};
use crate::api::socket::ClientInfo;
use crate::error::Error;
use crate::machine::environment;
use crate::node::Node;

/// Returns the full name of the machine that a request calls `name`. Call it only for an admitted request,
/// because a node that is starting may not know the present sites.
pub fn resolve<'n>(
    node: &Node,
    head: &Parts,
    client: &ClientInfo,
    name: &'n str,
) -> Result<Cow<'n, str>, Error> {
    if head.headers.contains_key("statehouse-console") {
        return Ok(name.into());
    }
    let page = site_of_page(node, head, client);
    let (local, named) = environment::split(name);
    if named.is_none() {
        // A page's own host comes first, also if its site is gone.
        let of_page = page_address(head).and_then(|page| former_environment(node, page));
        if let Some(own) =
            of_page.or_else(|| former_environment(node, addressee(head)).filter(|_| page.is_none()))
        {
            return Ok(environment::join(name, Some(&own)));
        }
        return match page.or_else(|| site_listing(node, addressee(head))) {
            Some(site) => Ok(environment::resolve(&site.name, name)),
            None if client.is_public && is_of_own_page(head) && node.needs_known_page(name) => {
                Err(Error::Denied(format!(
                    "no site has the host {}, so the environment of this page is unknown: open the site's \
                     present address, or add this host to its `hosts`",
                    shown(addressee(head))
                )))
            }
            None => Ok(name.into()),
        };
    }
    let Some(site) = page.filter(|site| environment::of(&site.name) != named) else { return Ok(name.into()) };
    let other_remedy =
        if lists_hosts(&site) { "" } else { ", or give the site `hosts` if the page is not its own" };
    Err(Error::Denied(format!(
        "a page of the site {} cannot call {}, which is in another environment: build it with a client for \
         {}{other_remedy}",
        site.name,
        shown(name),
        shown(local)
    )))
}

/// Checks that the page which calls a route, if a page does, is in the environment of the route's machine.
pub fn check_route(node: &Node, head: &Parts, client: &ClientInfo, machine: &str) -> Result<(), Error> {
    let own = match page_address(head).and_then(|page| former_environment(node, page)) {
        Some(former) => Some(former),
        None => match site_of_page(node, head, client) {
            Some(site) => environment::of(&site.name).map(str::to_owned),
            None => return Ok(()),
        },
    };
    if own.as_deref() == environment::of(machine) {
        return Ok(());
    }
    Err(Error::Denied(format!(
        "this page cannot call a route of {machine}, which is in another environment: use the address of \
         its own"
    )))
}

/// The site whose page has sent a request. A proxy may have changed `Host`, so the page's own address comes
/// first.
fn site_of_page(node: &Node, head: &Parts, client: &ClientInfo) -> Option<Arc<Binding>> {
    page_address(head).and_then(|page| site_listing(node, page)).or_else(|| {
        let site =
            is_of_own_page(head).then(|| node.site(&host_of(addressee(head)).unwrap_or_default()))??;
        // Only the public port serves a site at every host.
        (client.is_public || lists_hosts(&site)).then_some(site)
    })
}

/// The `HOST` or `HOST:PORT` of the page that has sent a request. A GET of its own origin has only `Referer`.
fn page_address(head: &Parts) -> Option<&str> {
    let referer = header_text(head, "referer").filter(|_| is_same_origin(head));
    header_text(head, "origin").or(referer).and_then(authority_in)
}

/// Whether a page has sent the request to its own origin.
fn is_of_own_page(head: &Parts) -> bool {
    is_same_origin(head)
        && (head.headers.contains_key("sec-fetch-site") || page_address(head) == Some(addressee(head)))
}

/// The site that lists the host of `HOST` or `HOST:PORT`.
fn site_listing(node: &Node, address: &str) -> Option<Arc<Binding>> {
    node.site(&host_of(address)?).filter(|site| lists_hosts(site))
}

/// The environment to which the host of `HOST` or `HOST:PORT` belongs although no site lists it.
fn former_environment(node: &Node, address: &str) -> Option<String> {
    node.environment_of_host(&host_of(address)?).filter(|_| site_listing(node, address).is_none())
}

fn lists_hosts(binding: &Binding) -> bool {
    binding.site.as_ref().is_some_and(|site| !site.hosts.is_empty())
}

/// The `HOST` or `HOST:PORT` of a URL or an origin.
fn authority_in(url: &str) -> Option<&str> {
    url.split_once("://")?.1.split('/').next()
}
