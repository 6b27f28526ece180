//! The settings and errors that a node's own HTTP requests share: webhooks, and those for issuers' keys.

use reqwest::{Client, ClientBuilder, Url, redirect};

/// Begins a client that follows no redirect.
pub fn builder() -> ClientBuilder {
    let agent = concat!("statehouse/", env!("CARGO_PKG_VERSION"));
    Client::builder().redirect(redirect::Policy::none()).user_agent(agent)
}

/// Whether a URL has a loopback address, which a proxy cannot reach.
pub fn is_local(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
}

/// Names the root cause of an error, without the URL.
pub fn describe(error: reqwest::Error) -> String {
    let step = if error.is_connect() { "cannot connect" } else { "the request failed" };
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    format!("{step}: {}", causes.last().map(ToString::to_string).unwrap_or_default())
}
