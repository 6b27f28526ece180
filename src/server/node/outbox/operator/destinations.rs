//! Checks and changes the destinations of webhooks.
//!
//! Promises: when a change returns, every node that can be reached has it. No error contains a secret, the
//! value of a header, or any part of a URL.

use std::ops::RangeInclusive;
use std::sync::Arc;

use prost::Message;
use reqwest::Url;
use reqwest::header::{HeaderName, HeaderValue};
use tokio::sync::Mutex;

use crate::access::CREDENTIAL_HEADERS;
use crate::access::v1::OauthClient;
use crate::catalog::{self, Destination, DestinationChange, Header, NAME_BYTES_MAX};
use crate::error::Error;
use crate::machine::environment;
use crate::node::base::Base;
use crate::node::local_catalog::LocalCatalog;
use crate::node::report::Reports;
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::{http_client, time};

const URL_BYTES_MAX: usize = 2 << 10;
const HEADERS_MAX: usize = 32;
/// The most bytes in the names and values of all headers.
const HEADER_BYTES_MAX: usize = 8 << 10;
/// The headers that the node sets itself, besides those that begin with `webhook-`.
const RESERVED_HEADERS: [&str; 5] =
    ["host", "content-length", "transfer-encoding", "connection", "idempotency-key"];
const PATTERNS_MAX: usize = 100;
/// The range of the Standard Webhooks convention.
const SECRET_BYTES: RangeInclusive<usize> = 24..=64;
const TIMEOUT_MS: RangeInclusive<u64> = 100..=3_600_000;
/// The most bytes of all values of a client of OAuth.
const OAUTH_BYTES_MAX: usize = 8 << 10;
/// The parameters of a token's request that the node sets itself.
const OAUTH_PARAMETERS: [&str; 3] = ["grant_type", "client_id", "client_secret"];

/// Sets, rotates, removes and lists destinations.
pub(in crate::node) struct Destinations {
    catalog: Arc<LocalCatalog>,
    router: Arc<Router>,
    reports: Arc<Reports>,
    /// Held during a change, which reads the destination and then replaces it.
    changing: Mutex<()>,
}

impl Destinations {
    pub fn new(base: &Base, router: &Arc<Router>, reports: &Arc<Reports>) -> Destinations {
        let (catalog, router, reports) = (base.catalog.clone(), router.clone(), reports.clone());
        Destinations { catalog, router, reports, changing: Mutex::default() }
    }

    /// Adds or replaces a destination. Returns whether it is new, and the names of the nodes that lack it.
    pub async fn set(&self, mut new: Destination, keeps_secrets: bool) -> Result<(bool, Vec<String>), Error> {
        let _changing = self.changing.lock().await;
        let former = self.find(&new.name).await?;
        check_encryption(&new).map_err(Error::Invalid)?;
        if let Some(former) = former.as_ref().filter(|_| keeps_secrets) {
            new.secrets.clone_from(&former.secrets);
        }
        if new.secrets.is_empty() {
            let kept = former.as_ref().map(|former| former.salt.clone()).filter(|salt| !salt.is_empty());
            new.salt = kept.unwrap_or_else(|| [time::seed(), time::seed()].map(u64::to_be_bytes).concat());
        }
        Ok((former.is_none(), self.change(setting(new)?).await?))
    }

    /// Checks a destination, and returns the one that it would replace.
    pub async fn replaced_by(&self, new: &mut Destination) -> Result<Option<Arc<Destination>>, Error> {
        check(new).and_then(|()| check_encryption(new)).map_err(Error::Invalid)?;
        self.find(&new.name).await
    }

    /// Adds a second secret, or without one removes the older of two.
    pub async fn rotate(&self, name: &str, secret: Option<Vec<u8>>) -> Result<Vec<String>, Error> {
        let _changing = self.changing.lock().await;
        let former = self.find(name).await?.ok_or_else(|| unknown(name))?;
        let refuse = |why: &str| Err(Error::FailedPrecondition(format!("the destination {name:?} {why}")));
        let secrets = match (&former.secrets[..], secret) {
            ([], Some(secret)) => vec![secret],
            ([], None) => return refuse("has no secret: there is no rotation to finish"),
            ([present], Some(secret)) if *present == secret => {
                return refuse("has this secret already: choose another");
            }
            ([present], Some(secret)) => vec![present.clone(), secret],
            ([_, newer], None) => vec![newer.clone()],
            // A repetition, whose first run may not have reached all nodes.
            ([_, newer], Some(secret)) if *newer == secret => former.secrets.clone(),
            (_, Some(_)) => {
                return refuse(
                    "has two secrets already. If the receiver has the newer one, end the rotation with \
                     --finish. If that secret is lost, return to the receiver's with `statehouse destination \
                     set --secret-file`",
                );
            }
            (_, None) => return refuse("has only one secret: there is no rotation to finish"),
        };
        self.change(setting(Destination { secrets, ..Destination::clone(&former) })?).await
    }

    pub async fn remove(&self, name: &str) -> Result<Vec<String>, Error> {
        let _changing = self.changing.lock().await;
        self.find(name).await?.ok_or_else(|| unknown(name))?;
        self.change(DestinationChange::Remove(name.to_owned())).await
    }

    /// All destinations, by name.
    pub async fn list(&self) -> Result<Vec<Arc<Destination>>, Error> {
        self.catch_up().await?;
        Ok(self.catalog.load().destinations.values().cloned().collect())
    }

    async fn find(&self, name: &str) -> Result<Option<Arc<Destination>>, Error> {
        check_name(name).map_err(Error::Invalid)?;
        self.catch_up().await?;
        Ok(self.catalog.load().destinations.get(name).cloned())
    }

    async fn catch_up(&self) -> Result<(), Error> {
        self.router.confirm_catalog().await
    }

    async fn change(&self, change: DestinationChange) -> Result<Vec<String>, Error> {
        let (_, index) = self.router.command_catalog(Requester::NONE, change.command()).await?;
        self.reports.wait_catalog_applied(index).await
    }
}

fn unknown(name: &str) -> Error {
    Error::NotFound(format!("no destination is called {name:?}: see `statehouse destination list`"))
}

/// The change that sets a destination, if that is valid.
pub(in crate::node) fn setting(destination: Destination) -> Result<DestinationChange, Error> {
    check(&destination).map_err(Error::Invalid)?;
    Ok(DestinationChange::Set(destination))
}

/// The scheme, host and port of a URL: the part that is no secret.
pub fn origin(url: &str) -> String {
    Url::parse(url).map(|url| url.origin().ascii_serialization()).unwrap_or_default()
}

fn check(destination: &Destination) -> Result<(), String> {
    let Destination { name, url, secrets, headers, machines, timeout_ms, rules, masking, oauth, salt: _ } =
        destination;
    check_name(name)?;
    check_url(url)?;
    check_headers(headers)?;
    check_patterns(machines)?;
    let parts = destination.maskable_parts();
    if let Some(index) = masking.iter().flat_map(|it| &it.parts).position(|part| !parts.contains(part)) {
        return Err(format!(
            "entry {} of `mask` names no part of the destination: give the name of one of its headers, `?` \
             and the name of a parameter of its URL, or `/` for its path",
            index + 1
        ));
    }
    if let Some(oauth) = oauth {
        check_oauth(oauth, destination)?;
    }
    if let Some(rules) = rules {
        rules.check()?;
        let is_own = |name: &&String| headers.iter().any(|header| header.name.eq_ignore_ascii_case(name));
        if let Some(name) = rules.allow_headers.iter().find(is_own) {
            return Err(format!("the destination sets the header `{name}` itself: do not allow it"));
        }
    }
    if let Some(pattern) = machines.iter().find(|it| environment::of(it) != environment::of(name)) {
        return Err(format!(
            "{pattern:?} cannot use the destination {name:?}, because webhooks stay in their environment: \
             give both the same `@ENVIRONMENT`"
        ));
    }
    if secrets.len() > 2 {
        return Err(format!("a destination has at most two secrets, not {}", secrets.len()));
    }
    if let Some(bytes) = secrets.iter().map(Vec::len).find(|bytes| !SECRET_BYTES.contains(bytes)) {
        let (min, max) = SECRET_BYTES.into_inner();
        return Err(format!("the secret has {bytes} bytes: give one of {min} to {max} bytes"));
    }
    if !TIMEOUT_MS.contains(timeout_ms) {
        return Err(format!("a timeout of {timeout_ms} ms is out of range: it may be 100ms to 1h"));
    }
    Ok(())
}

/// Refuses to send credentials in the clear. Stored destinations are exempt, so that they keep working.
fn check_encryption(Destination { url, headers, masking, oauth, .. }: &Destination) -> Result<(), String> {
    let is_exposed =
        |url: &str| Url::parse(url).is_ok_and(|it| it.scheme() == "http") && !http_client::is_local(url);
    let is_credential = |header: &Header| CREDENTIAL_HEADERS.contains(&&*header.name.to_ascii_lowercase());
    // Without a list, the URL's parts count only because the URL comes from a variable.
    let has_secret = masking.as_ref().is_some_and(|masking| {
        masking.parts.iter().any(|part| masking.is_stated || !part.starts_with(['/', '?']))
    });

    let has_credentials = has_secret || oauth.is_some() || headers.iter().any(is_credential);
    if has_credentials && is_exposed(url) || oauth.as_ref().is_some_and(|it| is_exposed(&it.token_url)) {
        return Err("anybody on the way to another computer could read the destination's credentials: use \
            https://, or a proxy on the node's own computer"
            .into());
    }
    Ok(())
}

fn check_oauth(oauth: &OauthClient, Destination { headers, rules, .. }: &Destination) -> Result<(), String> {
    check_url(&oauth.token_url).map_err(|why| format!("`token_url` of `oauth`: {why}"))?;
    if oauth.client_id.is_empty() || oauth.client_secret.is_empty() {
        return Err("`oauth` needs a `client_id` and a `client_secret`".into());
    }
    if oauth.encoded_len() > OAUTH_BYTES_MAX {
        let bytes = oauth.encoded_len();
        return Err(format!("`oauth` has {bytes} bytes, the limit is {OAUTH_BYTES_MAX}: shorten its values"));
    }
    let is_further =
        |it: &String| it.split_once('=').is_some_and(|(name, _)| !OAUTH_PARAMETERS.contains(&name));
    if !oauth.parameters.iter().all(is_further) {
        let own = OAUTH_PARAMETERS.join(", ");
        return Err(format!("a parameter of `oauth` is NAME=VALUE, and the node sets these itself: {own}"));
    }
    let mut names = headers.iter().map(|it| &it.name).chain(rules.iter().flat_map(|it| &it.allow_headers));
    if names.any(|name| name.eq_ignore_ascii_case("authorization")) {
        return Err("with `oauth`, the node sets the header `authorization`: leave it out".into());
    }
    Ok(())
}

/// Checks a name without repeating it, because it may be a URL in the wrong place.
fn check_name(name: &str) -> Result<(), String> {
    catalog::check_full_name(name).map_err(|_| {
        format!(
            "the name of a destination has 1 to {NAME_BYTES_MAX} of a-z, 0-9, '-', '_' and '.', the first a \
             letter or digit"
        )
    })
}

fn check_url(text: &str) -> Result<(), String> {
    if text.len() > URL_BYTES_MAX {
        return Err(format!("the URL has {} bytes, the limit is {URL_BYTES_MAX}: shorten it", text.len()));
    }
    let example = "write it as https://example.com/path";
    let url = Url::parse(text).map_err(|why| format!("the URL is not valid ({why}): {example}"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(format!("the URL must begin with http:// or https://: {example}"));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("the URL has a user or a password: send them in the header `Authorization`".into());
    }
    Ok(())
}

fn check_headers(headers: &[Header]) -> Result<(), String> {
    if headers.len() > HEADERS_MAX {
        return Err(format!("there are {} headers, the limit is {HEADERS_MAX}: send fewer", headers.len()));
    }
    let bytes: usize = headers.iter().map(|header| header.name.len() + header.value.len()).sum();
    if bytes > HEADER_BYTES_MAX {
        return Err(format!("the headers have {bytes} bytes, the limit is {HEADER_BYTES_MAX}: shorten them"));
    }
    for (number, header) in (1..).zip(headers) {
        // An invalid name may be a part of the value.
        let name = HeaderName::try_from(&header.name).map_err(|_| {
            format!("the name of header {number} is not valid: use letters, digits and '-', without spaces")
        })?;
        if RESERVED_HEADERS.contains(&name.as_str()) || name.as_str().starts_with("webhook-") {
            return Err(format!("the header `{name}` is reserved for the node: leave it out"));
        }
        if HeaderValue::try_from(&header.value).is_err() {
            return Err(format!("the value of the header `{name}` has a control character: remove it"));
        }
    }
    Ok(())
}

fn check_patterns(patterns: &[String]) -> Result<(), String> {
    if !(1..=PATTERNS_MAX).contains(&patterns.len()) {
        return Err(format!(
            "there are {} patterns of machines: give 1 to {PATTERNS_MAX}; `shop-*` matches many machines",
            patterns.len()
        ));
    }
    match patterns.iter().position(|pattern| catalog::check_pattern(pattern).is_err()) {
        None => Ok(()),
        Some(index) => Err(format!(
            "pattern {} matches no machine: write a machine's name, or its beginning followed by `*`",
            index + 1
        )),
    }
}
