//! Finds the machine that a request means: a site selects its environment, so one build of a page fits all.
//!
//! Promises: the pages of a site reach only machines of its environment; at a host that a site lists, a name
//! without an environment never means a machine of another. Rights are checked afterwards, for the full name.

use std::borrow::Cow;
use std::sync::Arc;

use axum::http::request::Parts;

use super::input::shown;
use crate::access::Binding;
use crate::api::sites::{addressee, header_text, host_of, is_same_origin};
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
    let page = site_of_page(node, head, client);
    let (local, named) = environment::split(name);
    if named.is_none() {
        let site = page.or_else(|| client.is_public.then(|| site_listing(node, addressee(head)))?);
        return Ok(site.map_or(name.into(), |site| environment::resolve(&site.name, name)));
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

/// The site whose page has sent a request.
fn site_of_page(node: &Node, head: &Parts, client: &ClientInfo) -> Option<Arc<Binding>> {
    if !is_same_origin(head) {
        return site_listing(node, authority_in(header_text(head, "origin")?)?);
    }
    // The other port has only the console's pages. Without TLS, a browser's GET has only `Referer`.
    let is_of_page = client.is_public
        && (head.headers.contains_key("sec-fetch-site")
            || head.headers.contains_key("origin")
            || header_text(head, "referer").and_then(authority_in) == Some(addressee(head)));
    is_of_page.then(|| node.site(&host_of(addressee(head)).unwrap_or_default()))?
}

/// The site that lists the host of `HOST` or `HOST:PORT`.
fn site_listing(node: &Node, address: &str) -> Option<Arc<Binding>> {
    node.site(&host_of(address)?).filter(|site| lists_hosts(site))
}

fn lists_hosts(binding: &Binding) -> bool {
    binding.site.as_ref().is_some_and(|site| !site.hosts.is_empty())
}

/// The `HOST` or `HOST:PORT` of a URL or an origin.
fn authority_in(url: &str) -> Option<&str> {
    url.split_once("://")?.1.split('/').next()
}
