//! The HTTP request of a webhook, signed by the Standard Webhooks convention, and the meaning of its
//! response.
//!
//! Promises: contacts only the destination's host, or the proxy that the environment names, and follows no
//! redirect. Reasons never contain the URL, which may have a secret.

use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{Client, ClientBuilder, Method, Response, StatusCode, Url};

use super::masking::{Mask, SECRET_BYTES_MAX};
use super::throttle::Condition;
use crate::catalog::Destination;
use crate::error::Error;
use crate::http_client::{self, is_local};
use crate::machine::outbox::{
    Entry, Field, HttpRequest, HttpResponse, RESPONSE_BYTES_MAX, RequestRules, Status,
};
use crate::node::cluster_clock::ClusterClock;

/// The most bytes of a response's headers that reach the machine.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// The headers of a response that may have credentials which the masking does not know.
const WITHHELD_HEADERS: [&str; 3] = ["authorization", "proxy-authorization", "set-cookie"];

/// The result of one request.
pub(super) struct Attempt {
    pub reach: Reach,
    pub condition: Condition,
    /// The result in words.
    pub reason: String,
}

/// How far a request got.
pub(super) enum Reach {
    /// There was no connection, so the request has certainly not arrived.
    Unsent,
    /// A later attempt may succeed. The destination asked for a pause of at least `retry_after_ms`.
    /// `code` is 0 without a complete response.
    Failed { retry_after_ms: u64, code: u16 },
    /// The destination gave a final response.
    Ended { status: Status, code: u16, body: Bytes, response: HttpResponse },
}

/// The clients for all destinations.
pub(super) struct Clients {
    /// Uses the proxies of `HTTPS_PROXY` and the like.
    remote: Client,
    /// For this computer's own addresses, which a proxy cannot reach.
    local: Client,
}

impl Clients {
    /// Creates the clients. Blocks.
    pub fn new() -> Result<Clients, Error> {
        Ok(Clients {
            remote: client(http_client::builder)?,
            local: client(|| http_client::builder().no_proxy())?,
        })
    }

    /// Sends a webhook or a request, which must be within the destination's bounds. `id` is its key against
    /// duplicates.
    pub async fn post(
        &self,
        destination: &Destination,
        id: &str,
        entry: &Entry,
        clock: &ClusterClock,
    ) -> Attempt {
        let client = if is_local(&destination.url) { &self.local } else { &self.remote };
        let builder = match entry.request.as_deref().map(|request| route(destination, request)) {
            None => client.post(&destination.url),
            Some(Some((method, url))) => client.request(method, url),
            Some(None) => {
                let reason = "the request has no valid URL; please report this bug".into();
                return Attempt { reach: Reach::Unsent, condition: Condition::Working, reason };
            }
        };
        let headers = request_headers(destination, id, entry, clock.wall_ms());
        let builder = headers.into_iter().fold(builder, |builder, (name, value)| builder.header(name, value));
        let builder = builder.timeout(Duration::from_millis(destination.timeout_ms));
        let rules = destination.rules.as_ref().filter(|_| entry.request.is_some());
        let attempt = match builder.body(entry.payload.clone()).send().await {
            Ok(response) => read(response, destination, rules, clock).await,
            Err(why) => Err(why),
        };
        attempt.unwrap_or_else(|why| Attempt {
            reach: if why.is_connect() {
                Reach::Unsent
            } else {
                Reach::Failed { retry_after_ms: 0, code: 0 }
            },
            condition: Condition::Silent,
            reason: reason_of(why, destination),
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
    let configured = || builder().pool_max_idle_per_host(16);
    let built = configured().build().or_else(|why| {
        tracing::warn!(
            ?why,
            "cannot load the system's certificate authorities: webhooks to https:// will fail"
        );
        configured().tls_certs_only([]).build()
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

/// Reads the response to a request under its `rules`, or else that to a webhook.
async fn read(
    mut response: Response,
    destination: &Destination,
    rules: Option<&RequestRules>,
    clock: &ClusterClock,
) -> reqwest::Result<Attempt> {
    let code = response.status();
    let asked = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after_ms = asked.and_then(|value| retry_after_ms(value, clock.wall_ms())).unwrap_or(0);
    let condition = match code.as_u16() {
        // To a request, it speaks of one resource.
        410 if rules.is_none() => Condition::Gone,
        429 | 502..=504 => Condition::Overloaded(retry_after_ms),
        500..=599 if retry_after_ms > 0 => Condition::Overloaded(retry_after_ms),
        _ => Condition::Working,
    };
    let reason = format!("the destination responded with {code}");
    if rules.map_or(is_temporary(code), |rules| rules.retries(code.as_u16())) {
        return Ok(Attempt {
            reach: Reach::Failed { retry_after_ms, code: code.as_u16() },
            condition,
            reason,
        });
    }
    let kept_bytes = rules.map_or(RESPONSE_BYTES_MAX, RequestRules::response_bytes_max);
    // A secret may begin just before the end of the part that is kept.
    let (mut body, bytes_max) = (BytesMut::new(), kept_bytes + SECRET_BYTES_MAX);
    while body.len() < bytes_max
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk[..chunk.len().min(bytes_max - body.len())]);
    }
    let mask = Mask::new(destination, code.is_success());
    let mut response = rules.map(|_| shown_headers(response.headers(), &mask)).unwrap_or_default();
    response.is_cut |= body.len() > kept_bytes;
    let mut body = mask.apply(&body);
    body.truncate(kept_bytes);
    let status = match code.as_u16() {
        200..=299 => Status::Answered,
        // Services also send these after they have carried out a POST, to point to its result.
        302 | 303 => Status::Unknown,
        _ => Status::Refused,
    };
    let reach = Reach::Ended { status, code: code.as_u16(), body: body.into(), response };
    Ok(Attempt { reach, condition, reason })
}

/// The headers of a response as the machine gets them: masked, and with the values of one name joined.
fn shown_headers(headers: &HeaderMap, mask: &Mask) -> HttpResponse {
    let masked = |bytes: &[u8]| String::from_utf8_lossy(&mask.apply(bytes)).into_owned();
    let (mut response, mut room) = (HttpResponse::default(), HEADER_BYTES_MAX);
    for name in headers.keys().filter(|name| !WITHHELD_HEADERS.contains(&name.as_str())) {
        let values = Vec::from_iter(headers.get_all(name).iter().map(|value| masked(value.as_bytes())));
        let header = Field { name: masked(name.as_str().as_bytes()), value: values.join(", ") };
        if header.bytes() > room {
            response.is_cut = true;
        } else {
            room -= header.bytes();
            response.headers.push(header);
        }
    }
    response
}

/// Whether the same request may get another status later. Services answer 409 while an earlier request with
/// the same idempotency key is still in progress.
fn is_temporary(code: StatusCode) -> bool {
    code.is_server_error() || matches!(code.as_u16(), 408 | 409 | 425 | 429)
}

/// The pause that a `Retry-After` header asks for: it has seconds or a date.
fn retry_after_ms(value: &str, now_ms: u64) -> Option<u64> {
    if let Ok(seconds) = value.trim().parse::<u64>() {
        return Some(seconds.saturating_mul(1_000));
    }
    let date = httpdate::parse_http_date(value).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(u64::try_from(date.as_millis()).ok()?.saturating_sub(now_ms))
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
    fn retry_after_has_seconds_or_a_date() {
        let now_ms = 784_111_770_000;
        for (value, expected) in [
            ("120", Some(120_000)),
            ("18446744073709551615", Some(u64::MAX)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(7_000)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", Some(0)),
            ("-1", None),
            ("soon", None),
        ] {
            assert_eq!(retry_after_ms(value, now_ms), expected, "{value}");
        }
    }

    #[test]
    fn only_loopback_addresses_bypass_the_proxy() {
        assert!(["http://localhost/a", "http://127.0.0.2:80", "https://[::1]:1/"].into_iter().all(is_local));
        assert!(!["http://localhost.example/", "http://192.0.2.1/"].into_iter().any(is_local));
    }
}
