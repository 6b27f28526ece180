//! Reads a destination's response: decides about a retry, and decodes and masks it for the machine.
//!
//! Promises: a machine gets the bytes that the service has sent, or learns that they were cut or masked.

use std::time::UNIX_EPOCH;

use bytes::Bytes;
use reqwest::header::{CONTENT_ENCODING, CONTENT_LENGTH, HeaderMap, RETRY_AFTER};
use reqwest::{Response, StatusCode};

use super::decoding::{self, DecodedBody};
use super::http::{Attempt, Dispatch, Reach};
use super::masking::{Mask, MaskedParts, SECRET_BYTES_MAX};
use super::throttle::Condition;
use crate::machine::outbox::{Field, HttpResponse, RESPONSE_BYTES_MAX, RequestRules, Status, is_refusal};

/// Lists the parts of the destination that were masked in a response.
const MASKED_HEADER: &str = "statehouse-masked";

/// The most bytes of a response's headers that reach the machine.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// The most of a retried response's body that the outbox keeps until the next attempt.
const RETRIED_BYTES_MAX: usize = 16 << 10;
/// The headers that may have credentials which the masking does not know, and the node's own.
const WITHHELD_HEADERS: [&str; 5] =
    ["authorization", "proxy-authorization", "set-cookie", MASKED_HEADER, HttpResponse::ENDING_HEADER];
/// The headers with which Stripe, and OpenAI and Anthropic, tell their libraries whether to try again.
const SHOULD_RETRY_HEADERS: [&str; 2] = ["stripe-should-retry", "x-should-retry"];

/// A response as the machine gets it.
#[derive(Default)]
pub(super) struct ShownResponse {
    pub body: Bytes,
    /// Empty for a webhook.
    pub head: HttpResponse,
}

/// A body that was read up to a limit.
pub(super) struct ReceivedBody {
    pub decoded: DecodedBody,
    was_compressed: bool,
}

/// Reads the response to an attempt.
pub(super) async fn read(
    mut response: Response,
    sent: &Dispatch<'_>,
    now_ms: u64,
) -> reqwest::Result<Attempt> {
    let (code, rules) = (response.status(), sent.rules());
    let asked_ms = asked_pause_ms(response.headers(), now_ms);
    let retry_after_ms = asked_ms.unwrap_or(0);
    let condition = match code.as_u16() {
        // To a request, it speaks of one resource.
        410 if rules.is_none() => Condition::Gone,
        429 | 502..=504 => Condition::Overloaded(retry_after_ms),
        500..=599 if retry_after_ms > 0 => Condition::Overloaded(retry_after_ms),
        _ => Condition::Working,
    };
    let reason = format!("the destination responded with {code}");
    let kept_bytes = rules.map_or(RESPONSE_BYTES_MAX, RequestRules::response_bytes_max);
    let mut masked = MaskedParts::default();
    if is_retried(&response, sent, asked_ms.is_some()) {
        // The status is enough for the next attempt, so a body that breaks off changes nothing.
        let shown = match rules {
            Some(_) => show(&mut response, sent, kept_bytes.min(RETRIED_BYTES_MAX), &mut masked).await.ok(),
            None => None,
        };
        let reach = Reach::Failed { retry_after_ms, code: code.as_u16(), shown: shown.map(|(it, _)| it) };
        return Ok(Attempt { reach, condition, reason, masked });
    }
    let (shown, may_have_lost_data) = show(&mut response, sent, kept_bytes, &mut masked).await?;
    let status = match code.as_u16() {
        200..=299 if may_have_lost_data && sent.entry.reply.is_some() => Status::Unknown,
        200..=299 => Status::Answered,
        // Services also send these after they have carried out a POST, to point to its result.
        302 | 303 => Status::Unknown,
        _ => Status::Refused,
    };
    Ok(Attempt { reach: Reach::Ended { status, code: code.as_u16(), shown }, condition, reason, masked })
}

fn is_retried(response: &Response, sent: &Dispatch, asks_for_pause: bool) -> bool {
    let code = response.status();
    let has_stale_token = code == StatusCode::UNAUTHORIZED && sent.token.is_some_and(|token| !token.is_new);
    let Some(rules) = sent.rules() else {
        let has_no_effect = is_refusal(code.as_u16());
        return (has_stale_token || is_temporary(code)) && (has_no_effect || !sent.is_sent_once);
    };
    if !code.is_client_error() && !code.is_server_error() {
        return false;
    }
    let advice =
        SHOULD_RETRY_HEADERS.into_iter().find_map(|name| header(response.headers(), name)?.parse().ok());
    if sent.is_sent_once {
        return rules.repeats_single(code.as_u16()) && advice != Some(false);
    }
    let by_status = || rules.retries(code.as_u16()) || rules.retry.is_empty() && asks_for_pause;
    // The operator's list may be there to prevent repetitions.
    let advice =
        advice.filter(|retries| !retries || rules.retry.is_empty() || rules.idempotency_keys == Some(true));
    has_stale_token || advice.unwrap_or_else(by_status)
}

/// Whether the same webhook may get another status later. Services answer 409 while an earlier request with
/// the same idempotency key is still in progress.
fn is_temporary(code: StatusCode) -> bool {
    code.is_server_error() || matches!(code.as_u16(), 408 | 409 | 425 | 429)
}

/// Also returns whether the body has lost a text that may be the service's own data, and no secret.
async fn show(
    response: &mut Response,
    sent: &Dispatch<'_>,
    kept_bytes: usize,
    masked: &mut MaskedParts,
) -> reqwest::Result<(ShownResponse, bool)> {
    // A secret may begin just before the end of the part that is kept.
    let ReceivedBody { decoded, was_compressed } = read_body(response, kept_bytes + SECRET_BYTES_MAX).await?;
    if was_compressed {
        // Both describe the compressed bytes.
        response.headers_mut().remove(CONTENT_ENCODING);
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    let mut mask = Mask::new(sent.destination, sent.token.map(|token| &*token.text));
    if response.status().as_u16() >= 400 {
        mask = mask.for_error(sent.destination);
    }
    let mut in_head = MaskedParts::default();
    let mut head =
        sent.rules().map(|_| shown_headers(response.headers(), &mask, &mut in_head)).unwrap_or_default();
    let body = mask.apply(&decoded.bytes, kept_bytes, masked).into();
    // A destination of an earlier release keeps its outcomes, and only the header and `doctor` report this.
    let may_have_lost_data = !masked.uncertain.is_empty() && sent.destination.masking.is_some();
    masked.all.extend(in_head.all);
    masked.uncertain.extend(in_head.uncertain);
    head.is_cut |= decoded.bytes.len() > kept_bytes || !decoded.is_whole;
    if !masked.all.is_empty() {
        let value = Vec::from_iter(masked.all.iter().map(String::as_str)).join(", ");
        head.headers.push(Field { name: MASKED_HEADER.into(), value });
    }
    Ok((ShownResponse { body, head }, may_have_lost_data))
}

/// Reads and decodes up to `bytes_max` bytes of a body.
pub(super) async fn read_body(response: &mut Response, bytes_max: usize) -> reqwest::Result<ReceivedBody> {
    let mut bytes = Vec::new();
    while bytes.len() < bytes_max
        && let Some(chunk) = response.chunk().await?
    {
        bytes.extend_from_slice(&chunk[..chunk.len().min(bytes_max - bytes.len())]);
    }
    let is_whole = bytes.len() < bytes_max;
    let lines = response.headers().get_all(CONTENT_ENCODING).into_iter();
    let codings = Vec::from_iter(lines.map(|line| line.to_str().unwrap_or("?"))).join(",");
    // A range is a part of the compressed bytes, and a response to HEAD has none.
    let is_decodable =
        !codings.is_empty() && !bytes.is_empty() && response.status() != StatusCode::PARTIAL_CONTENT;
    Ok(match is_decodable.then(|| decoding::decode(&codings, &bytes, bytes_max)).flatten() {
        Some(decoded) => {
            let decoded = DecodedBody { is_whole: is_whole && decoded.is_whole, ..decoded };
            ReceivedBody { decoded, was_compressed: true }
        }
        None => ReceivedBody { decoded: DecodedBody { bytes, is_whole }, was_compressed: false },
    })
}

/// The headers of a response as the machine gets them: masked, and with the values of one name joined.
fn shown_headers(headers: &HeaderMap, mask: &Mask, found: &mut MaskedParts) -> HttpResponse {
    let mut masked =
        |bytes: &[u8]| String::from_utf8_lossy(&mask.apply(bytes, usize::MAX, found)).into_owned();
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

fn header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok().map(str::trim)
}

/// The pause that a response asks for. OpenAI and Azure also give it in milliseconds.
fn asked_pause_ms(headers: &HeaderMap, now_ms: u64) -> Option<u64> {
    let exact = header(headers, "retry-after-ms").and_then(|value| scaled(value, 1.0));
    exact.or_else(|| retry_after_ms(header(headers, RETRY_AFTER.as_str())?, now_ms))
}

/// The pause that a `Retry-After` header asks for: it has seconds or a date.
fn retry_after_ms(value: &str, now_ms: u64) -> Option<u64> {
    scaled(value, 1_000.0).or_else(|| {
        let date = httpdate::parse_http_date(value).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(u64::try_from(date.as_millis()).ok()?.saturating_sub(now_ms))
    })
}

/// Multiplies a number that may have a fraction, as Shopify's `2.0` has.
fn scaled(number: &str, factor: f64) -> Option<u64> {
    let value = number.parse::<f64>().ok().filter(|value| value.is_finite() && *value >= 0.0)?;
    Some((value * factor).ceil() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let now_ms = 784_111_770_000;
        for (value, expected) in [
            ("120", Some(120_000)),
            ("2.5", Some(2_500)),
            ("18446744073709551615", Some(u64::MAX)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(7_000)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", Some(0)),
            ("-1", None),
            ("inf", None),
            ("soon", None),
        ] {
            assert_eq!(retry_after_ms(value, now_ms), expected, "{value}");
        }
    }
}
