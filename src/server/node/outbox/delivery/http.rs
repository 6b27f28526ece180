//! The HTTP request of a webhook, signed by the Standard Webhooks convention, and the meaning of its
//! response.
//!
//! Promises: contacts only the destination's URL, or the proxy that the environment names, and follows no
//! redirect. Reasons never contain the URL, which may have a secret.

use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::{Client, ClientBuilder, Response, StatusCode};

use super::masking::{self, SECRET_BYTES_MAX};
use super::throttle::Condition;
use crate::catalog::Destination;
use crate::error::Error;
use crate::http_client::{self, is_local};
use crate::machine::outbox::{RESPONSE_BYTES_MAX, Status};
use crate::node::cluster_clock::ClusterClock;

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
    Failed { retry_after_ms: u64 },
    /// The destination gave a final response.
    Ended { status: Status, code: u16, body: Bytes },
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

    /// Posts `body`, with `id` as its key against duplicates.
    pub async fn post(
        &self,
        destination: &Destination,
        id: &str,
        body: Bytes,
        clock: &ClusterClock,
    ) -> Attempt {
        let timestamp = (clock.wall_ms() / 1_000).to_string();
        let signature = sign(&destination.secrets, id, &timestamp, &body);
        let client = if is_local(&destination.url) { &self.local } else { &self.remote };
        let mut request =
            client.post(&destination.url).timeout(Duration::from_millis(destination.timeout_ms));
        if !destination.headers.iter().any(|header| CONTENT_TYPE == header.name.as_str()) {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        for header in &destination.headers {
            request = request.header(&header.name, &header.value);
        }
        let request = request
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp)
            .header("webhook-signature", signature)
            .header("idempotency-key", id);
        let attempt = match request.body(body).send().await {
            Ok(response) => read(response, destination, clock).await,
            Err(why) => Err(why),
        };
        attempt.unwrap_or_else(|why| Attempt {
            reach: if why.is_connect() { Reach::Unsent } else { Reach::Failed { retry_after_ms: 0 } },
            condition: Condition::Silent,
            reason: reason_of(why, destination),
        })
    }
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

async fn read(
    mut response: Response,
    destination: &Destination,
    clock: &ClusterClock,
) -> reqwest::Result<Attempt> {
    let code = response.status();
    let asked = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after_ms = asked.and_then(|value| retry_after_ms(value, clock.wall_ms())).unwrap_or(0);
    let condition = match code.as_u16() {
        410 => Condition::Gone,
        429 | 502..=504 => Condition::Overloaded(retry_after_ms),
        500..=599 if retry_after_ms > 0 => Condition::Overloaded(retry_after_ms),
        _ => Condition::Working,
    };
    let reason = format!("the destination responded with {code}");
    if is_temporary(code) {
        return Ok(Attempt { reach: Reach::Failed { retry_after_ms }, condition, reason });
    }
    // A secret may begin just before the end of the part that is kept.
    let (mut body, bytes_max) = (BytesMut::new(), RESPONSE_BYTES_MAX + SECRET_BYTES_MAX);
    while body.len() < bytes_max
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk[..chunk.len().min(bytes_max - body.len())]);
    }
    let mut body = masking::mask(&body, destination, code.is_success());
    body.truncate(RESPONSE_BYTES_MAX);
    let status = match code.as_u16() {
        200..=299 => Status::Answered,
        // Services also send these after they have carried out a POST, to point to its result.
        302 | 303 => Status::Unknown,
        _ => Status::Refused,
    };
    let reach = Reach::Ended { status, code: code.as_u16(), body: body.into() };
    Ok(Attempt { reach, condition, reason })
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
