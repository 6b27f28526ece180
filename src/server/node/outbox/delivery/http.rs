//! The HTTP request of a webhook, signed by the Standard Webhooks convention.
//!
//! Promises: contacts only the destination's host, or the proxy that the environment names, and follows no
//! redirect. Reasons never contain the URL, which may have a secret.

use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::{Client, ClientBuilder, Method, Url};

use super::masking::MaskedParts;
use super::oauth::AccessToken;
use super::response::{self, ShownResponse};
use super::throttle::Condition;
use crate::catalog::Destination;
use crate::error::Error;
use crate::http_client::{self, is_local};
use crate::machine::outbox::{Entry, HttpRequest, RequestRules, Status};
use crate::node::cluster_clock::ClusterClock;

/// The most headers of a response. The library's default of 100 would lose a response that has arrived.
const RESPONSE_HEADERS_MAX: usize = 2_000;
const IDLE_CONNECTIONS_MAX: usize = 16;

/// A webhook or a request, which must be within the bounds of its destination.
pub(super) struct Dispatch<'a> {
    pub destination: &'a Destination,
    pub entry: &'a Entry,
    /// Its key against duplicates.
    pub id: &'a str,
    pub token: Option<&'a AccessToken>,
    pub is_sent_once: bool,
}

/// The result of one request.
pub(super) struct Attempt {
    pub reach: Reach,
    pub condition: Condition,
    /// The result in words.
    pub reason: String,
    pub masked: MaskedParts,
}

/// How far a request got.
pub(super) enum Reach {
    /// There was no connection, so the request has certainly not arrived.
    Unsent,
    /// A later attempt may succeed. The destination asked for a pause of at least `retry_after_ms`.
    /// `code` is 0 without a complete response.
    Failed { retry_after_ms: u64, code: u16, shown: Option<ShownResponse> },
    /// The destination gave a final response.
    Ended { status: Status, code: u16, shown: ShownResponse },
}

/// The clients for all destinations.
pub(super) struct Clients {
    pooled: ClientPair,
    /// For requests that are sent at most once. The server may close an idle connection just as it is reused,
    /// which would leave the request in doubt. So each has a new one, and the library repeats none.
    single: ClientPair,
}

struct ClientPair {
    /// Uses the proxies of `HTTPS_PROXY` and the like.
    remote: Client,
    /// For this computer's own addresses, which a proxy cannot reach.
    local: Client,
}

impl ClientPair {
    fn new(configure: fn(ClientBuilder) -> ClientBuilder) -> Result<ClientPair, Error> {
        let builder = || configure(http_client::builder().http1_max_headers(RESPONSE_HEADERS_MAX));
        Ok(ClientPair { remote: client(builder)?, local: client(|| builder().no_proxy())? })
    }

    fn of(&self, url: &str) -> &Client {
        if is_local(url) { &self.local } else { &self.remote }
    }
}

impl Dispatch<'_> {
    /// The rules for a request; `None` for a webhook.
    pub fn rules(&self) -> Option<&RequestRules> {
        self.destination.rules.as_ref().filter(|_| self.entry.request.is_some())
    }
}

impl Attempt {
    pub fn unsent(condition: Condition, reason: String) -> Attempt {
        Attempt { reach: Reach::Unsent, condition, reason, masked: MaskedParts::default() }
    }
}

impl Clients {
    /// Creates the clients. Blocks.
    pub fn new() -> Result<Clients, Error> {
        Ok(Clients {
            pooled: ClientPair::new(|builder| builder.pool_max_idle_per_host(IDLE_CONNECTIONS_MAX))?,
            single: ClientPair::new(|builder| {
                builder.pool_max_idle_per_host(0).retry(reqwest::retry::never())
            })?,
        })
    }

    /// The client for the node's own requests to a URL.
    pub fn of(&self, url: &str) -> &Client {
        self.pooled.of(url)
    }

    pub async fn send(&self, sent: &Dispatch<'_>, clock: &ClusterClock) -> Attempt {
        let Dispatch { destination, entry, id, token, is_sent_once } = *sent;
        let client = if is_sent_once { &self.single } else { &self.pooled }.of(&destination.url);
        let mut builder = match entry.request.as_deref().map(|request| route(destination, request)) {
            None => client.post(&destination.url),
            Some(Some((method, url))) => client.request(method, url),
            Some(None) => {
                let reason = "the request has no valid URL; please report this bug".into();
                return Attempt::unsent(Condition::Working, reason);
            }
        };
        for (name, value) in request_headers(destination, id, entry, clock.wall_ms()) {
            builder = builder.header(name, value);
        }
        if let Some(token) = token {
            builder = builder.bearer_auth(&token.text);
        }
        let builder = builder.timeout(Duration::from_millis(destination.timeout_ms));
        let attempt = match builder.body(entry.payload.clone()).send().await {
            Ok(response) => response::read(response, sent, clock.wall_ms()).await,
            Err(why) => Err(why),
        };
        attempt.unwrap_or_else(|why| {
            let lost = Reach::Failed { retry_after_ms: 0, code: 0, shown: None };
            let reach = if why.is_connect() { Reach::Unsent } else { lost };
            Attempt { reach, ..Attempt::unsent(Condition::Silent, reason_of(why, destination)) }
        })
    }
}

/// The method and URL of a request. It sets the URL's parts, because joining URLs could replace the host.
fn route(destination: &Destination, request: &HttpRequest) -> Option<(Method, Url)> {
    let mut url = Url::parse(&destination.url).ok()?;
    if !request.path.is_empty() {
        let path = format!("{}{}", url.path().trim_end_matches('/'), request.encoded_path());
        url.set_path(&path);
    }
    if !request.query.is_empty() {
        let own = url.query().map(|own| format!("{own}&")).unwrap_or_default();
        url.set_query(Some(&(own + &request.encoded_query())));
    }
    Some((request.method.parse().ok()?, url))
}

/// The destination's headers, then the machine's, then the node's. None replaces an earlier one.
fn request_headers<'a>(
    destination: &'a Destination,
    id: &str,
    entry: &'a Entry,
    now_ms: u64,
) -> Vec<(&'a str, String)> {
    let request = entry.request.as_deref();
    let mut defaults = vec![("idempotency-key", id.to_owned())];
    if request.is_none() || !entry.payload.is_empty() {
        defaults.push(("content-type", "application/json".into()));
    } else if request.is_some_and(|it| matches!(it.method.as_str(), "POST" | "PUT" | "PATCH")) {
        // Some servers respond with 411 otherwise.
        defaults.push(("content-length", "0".into()));
    }
    let timestamp = (now_ms / 1_000).to_string();
    if !destination.secrets.is_empty() {
        defaults.push(("webhook-signature", sign(&destination.secrets, id, &timestamp, &entry.payload)));
    }
    if request.is_none() || !destination.secrets.is_empty() {
        defaults.extend([("webhook-id", id.to_owned()), ("webhook-timestamp", timestamp)]);
    }
    let mut headers =
        Vec::from_iter(destination.headers.iter().map(|it| (it.name.as_str(), it.value.clone())));
    let given = request.into_iter().flat_map(|it| &it.headers).map(|it| (it.name.as_str(), it.value.clone()));
    for mut later in [Vec::from_iter(given), defaults] {
        later.retain(|(name, _)| !headers.iter().any(|(earlier, _)| earlier.eq_ignore_ascii_case(name)));
        headers.append(&mut later);
    }
    headers
}

fn client(builder: impl Fn() -> ClientBuilder) -> Result<Client, Error> {
    let built = builder().build().or_else(|why| {
        tracing::warn!(
            ?why,
            "cannot load the system's certificate authorities: webhooks to https:// will fail"
        );
        builder().tls_certs_only([]).build()
    });
    built.map_err(|why| Error::Unavailable(format!("cannot create an HTTP client for webhooks: {why}")))
}

/// The value of `webhook-signature`: one signature for each secret.
fn sign(secrets: &[Vec<u8>], id: &str, timestamp: &str, body: &[u8]) -> String {
    let signature = |secret: &Vec<u8>| {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
        [id.as_bytes(), b".", timestamp.as_bytes(), b".", body].iter().for_each(|part| context.update(part));
        format!("v1,{}", STANDARD.encode(context.sign()))
    };
    secrets.iter().map(signature).collect::<Vec<_>>().join(" ")
}

fn reason_of(error: reqwest::Error, destination: &Destination) -> String {
    if error.is_timeout() {
        return format!("no complete response within {} ms", destination.timeout_ms);
    }
    http_client::describe(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of the Standard Webhooks project's libraries.
    #[test]
    fn the_published_example_has_its_published_signature() {
        let secret = STANDARD.decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
        let signed = |secrets: &[Vec<u8>]| {
            sign(secrets, "msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330", br#"{"test": 2432232314}"#)
        };
        let expected = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
        assert_eq!(signed(std::slice::from_ref(&secret)), expected);
        assert_eq!(signed(&[vec![1; 24], secret]).split(' ').nth(1), Some(expected));
    }

    #[test]
    fn only_loopback_addresses_bypass_the_proxy() {
        assert!(["http://localhost/a", "http://127.0.0.2:80", "https://[::1]:1/"].into_iter().all(is_local));
        assert!(!["http://localhost.example/", "http://192.0.2.1/"].into_iter().any(is_local));
    }
}
