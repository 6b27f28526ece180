//! Fetches the tokens of a destination with the grant `client_credentials` (RFC 6749, section 4.4).
//!
//! Promises: a token stays in this node's memory, and never enters the log; concurrent requests share one
//! fetch; a reason quotes nothing of the server's response but a standard error code.

use std::sync::Arc;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Client;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use serde_json::Value;
use tokio::sync::Mutex;

use super::masking::SECRET_BYTES_MAX;
use super::response::read_body;
use crate::access::v1::OauthClient;
use crate::http_client;
use crate::time::Clock;

const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The lifetime of a token whose response names none. A 401 ends it earlier.
const DEFAULT_LIFETIME_SECONDS: u64 = 3_600;
/// A failure counts for this long, so that the requests behind it do not each repeat it.
const FAILURE_MS: u64 = 1_000;
/// The codes of section 5.2.
const ERROR_CODES: [&str; 6] = [
    "invalid_client",
    "invalid_grant",
    "invalid_request",
    "invalid_scope",
    "unauthorized_client",
    "unsupported_grant_type",
];
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The last token of one destination.
#[derive(Default)]
pub(super) struct TokenCache(Mutex<Option<FetchedToken>>);

struct FetchedToken {
    client: OauthClient,
    /// Or the reason why there is none.
    token: Result<Arc<str>, String>,
    age: Clock,
    lifetime_ms: u64,
}

/// A token for one attempt.
pub(super) struct AccessToken {
    pub text: Arc<str>,
    /// Whether it was fetched for this attempt. An older one may have been revoked.
    pub is_new: bool,
}

impl TokenCache {
    pub async fn get(&self, http: &Client, client: &OauthClient) -> Result<AccessToken, String> {
        let mut cached = self.0.lock().await;
        let is_usable =
            |it: &&FetchedToken| it.client == *client && it.age.elapsed_ns() / 1_000_000 < it.lifetime_ms;
        if let Some(fetched) = cached.as_ref().filter(is_usable) {
            return fetched.token.clone().map(|text| AccessToken { text, is_new: false });
        }
        let asked = Clock::start();
        let (token, age, lifetime_ms) = match fetch(http, client).await {
            // The last tenth is left for the request's way.
            Ok((token, seconds)) => (Ok(token), asked, seconds.saturating_mul(900)),
            Err(why) => (Err(format!("cannot fetch a token of OAuth: {why}")), Clock::start(), FAILURE_MS),
        };
        *cached = Some(FetchedToken { client: client.clone(), token: token.clone(), age, lifetime_ms });
        token.map(|text| AccessToken { text, is_new: true })
    }

    /// Drops a token that the service has refused, unless another request has replaced it.
    pub fn forget(&self, refused: &AccessToken) {
        // The lock is held for long only during a fetch, which replaces the token anyway.
        if let Ok(mut cached) = self.0.try_lock() {
            cached.take_if(|it| it.token.as_ref().is_ok_and(|token| Arc::ptr_eq(token, &refused.text)));
        }
    }
}

/// Returns a token, and its lifetime in seconds.
async fn fetch(http: &Client, client: &OauthClient) -> Result<(Arc<str>, u64), String> {
    let OauthClient { token_url, client_id, client_secret, parameters, secret_in_body } = client;
    let escaped = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
    let mut form = vec![("grant_type", "client_credentials")];
    form.extend(parameters.iter().filter_map(|parameter| parameter.split_once('=')));
    let mut request = http.post(token_url).timeout(FETCH_TIMEOUT).header(ACCEPT, "application/json");
    if *secret_in_body {
        form.extend([("client_id", client_id.as_str()), ("client_secret", client_secret.as_str())]);
    } else {
        // Section 2.3.1 encodes both as in a form.
        request = request.basic_auth(escaped(client_id), Some(escaped(client_secret)));
    }
    let form = Vec::from_iter(form.into_iter().map(|(name, value)| escaped(name) + "=" + &escaped(value)));
    let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form.join("&"));
    let mut response = request.send().await.map_err(http_client::describe)?;
    let body = read_body(&mut response, RESPONSE_BYTES_MAX).await.map_err(http_client::describe)?;
    let json: Value = serde_json::from_slice(&body.decoded.bytes).unwrap_or_default();
    if !response.status().is_success() {
        let code = ERROR_CODES.into_iter().find(|code| json["error"] == *code);
        let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
        let is_changed = [client_id, client_secret].into_iter().any(|text| escaped(text) != *text);
        let hint = match is_changed && !secret_in_body {
            true => {
                ". The header has the id and the secret percent-encoded, which some servers do not \
                expect: try `secret_in_body = true`"
            }
            false => "",
        };
        return Err(format!("its server responded with {}{code}: check `oauth`{hint}", response.status()));
    }
    token_in(&json)
}

fn token_in(response: &Value) -> Result<(Arc<str>, u64), String> {
    let is_valid = |token: &&str| {
        (1..=SECRET_BYTES_MAX).contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic())
    };
    let token = response["access_token"].as_str().filter(is_valid).ok_or_else(|| {
        format!(
            "the response is no JSON with an `access_token` of up to {SECRET_BYTES_MAX} bytes: check \
            `token_url`"
        )
    })?;
    // Some servers send the number as a string.
    let lifetime = &response["expires_in"];
    let seconds = lifetime.as_f64().or_else(|| lifetime.as_str()?.parse().ok());
    Ok((token.into(), seconds.map_or(DEFAULT_LIFETIME_SECONDS, |seconds| seconds as u64)))
}
