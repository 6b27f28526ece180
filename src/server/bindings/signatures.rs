//! Verifies the requests to hooks, by the rules that describe their scheme.
//!
//! Promises: signatures are compared in constant time; a rule that is accepted covers the body and its time,
//! unless it only compares a token.

use std::borrow::Cow;

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use aws_lc_rs::{constant_time, digest, hmac};
use axum::http::HeaderMap;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use jiff::Timestamp;

use super::HookEvent;
use super::schemes::{key_of, rules_of};
use super::template::{HookRequest, Piece, SignedValues, pieces};
use crate::access::v1::{HeaderPart, Hook, HookCondition, SignatureAlgorithm, SignatureRule, TimeFormat};
use crate::error::Error;

/// The most signatures of one header that are tried. Senders list two or three during a rotation.
const SIGNATURES_MAX: usize = 8;
/// The most bytes of an event's id.
const ID_BYTES_MAX: usize = 1 << 10;

/// Why a request does not reach its machine. Later cases have come further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HookFault {
    Unsigned,
    WrongTime,
    WrongSignature,
    NoId,
    TooLarge,
    Compressed,
}

impl HookFault {
    /// Its label in the metrics.
    pub fn name(self) -> &'static str {
        match self {
            HookFault::Unsigned => "unsigned",
            HookFault::WrongTime => "wrong_time",
            HookFault::WrongSignature => "wrong_signature",
            HookFault::NoId => "no_id",
            HookFault::TooLarge => "too_large",
            HookFault::Compressed => "compressed",
        }
    }

    /// The status of the response, and the remedy. It quotes nothing of the request.
    pub fn advice(self) -> &'static str {
        match self {
            HookFault::Unsigned => "401, no signature: check its `scheme`",
            HookFault::WrongTime => "401, a wrong time: check the clocks",
            HookFault::WrongSignature => "401, a wrong signature: check its `secret`",
            HookFault::NoId => "400, no id: check its `id`",
            HookFault::TooLarge => "413, too large: raise `limits.command_bytes_max`",
            HookFault::Compressed => "415, a compressed body: turn the sender's compression off",
        }
    }
}

/// A refusal, with the error for the sender.
pub type HookRefusal = (HookFault, Error);

/// A request whose signature is valid.
pub struct VerifiedRequest<'a> {
    hook: &'a Hook,
    request: &'a HookRequest<'a>,
    /// `None` if the request has no value for any of these templates.
    id: Option<String>,
    id_templates: Vec<String>,
}

/// Checks a request against each rule of its hook.
pub fn verify<'a>(
    hook: &'a Hook,
    request: &'a HookRequest<'a>,
    now_ms: u64,
) -> Result<VerifiedRequest<'a>, HookRefusal> {
    let rules = rules_of(hook);
    let mut furthest: Option<(HookFault, String)> = None;
    for rule in rules.iter() {
        match verify_by(rule, hook, request, now_ms) {
            Ok(id) => return Ok(VerifiedRequest { hook, request, id, id_templates: rule.id.clone() }),
            Err(refusal) => furthest = furthest.max(refusal),
        }
    }
    let (fault, why) = furthest.unwrap_or_else(|| {
        let mut names =
            Vec::from_iter(rules.iter().flat_map(|it| &it.signature).map(|it| it.header.as_str()));
        names.dedup();
        (
            HookFault::Unsigned,
            format!("the header `{}` is missing: check the hook's `scheme`", names.join("` or `")),
        )
    });
    Err((fault, Error::Unauthenticated(why)))
}

/// Returns the event's id. The error is `None` if the request lacks the rule's header.
fn verify_by(
    rule: &SignatureRule,
    hook: &Hook,
    request: &HookRequest,
    now_ms: u64,
) -> Result<Option<String>, Option<(HookFault, String)>> {
    let part =
        rule.signature.as_ref().filter(|part| request.headers.contains_key(&part.header)).ok_or(None)?;
    let time = rule.time.as_ref().map(|part| recent(rule, items(request.headers, part).next(), now_ms));
    let time = time.transpose().map_err(|why| Some((HookFault::WrongTime, why)))?;
    let keys = Vec::from_iter(hook.secrets.iter().filter_map(|secret| key_of(rule, secret)));
    let has_url = pieces(&rule.signed).is_ok_and(|pieces| pieces.contains(&Piece::Url));
    for url in if has_url { possible_urls(request) } else { vec![String::new()] } {
        let values = SignedValues { url: Some(&url), time, text: None };
        let text = request.fill(&rule.signed, values).ok_or_else(|| {
            let why = format!(
                "the request lacks a part of the signed text {:?}: check the hook's `scheme`",
                rule.signed
            );
            Some((HookFault::Unsigned, why))
        })?;
        if keys.iter().any(|key| is_signed(rule.algorithm(), key, &text, request.headers, part))
            && holds(&rule.when, request)
        {
            let values = SignedValues { text: Some(&text), ..values };
            return Ok(first_id(&rule.id, request, values));
        }
    }
    let why = "the signature is wrong: check the hook's `secret`, and that no proxy changes the body";
    Err(Some((HookFault::WrongSignature, why.into())))
}

/// Fills the first template for which the request has all values.
pub(super) fn first_id(templates: &[String], request: &HookRequest, values: SignedValues) -> Option<String> {
    let id = templates.iter().find_map(|template| request.fill(template, values))?;
    String::from_utf8(id).ok().filter(|id| (1..=ID_BYTES_MAX).contains(&id.len()))
}

/// Whether all conditions hold. A value that the request lacks counts as empty.
pub(super) fn holds(conditions: &[HookCondition], request: &HookRequest) -> bool {
    conditions.iter().all(|HookCondition { left, right }| {
        let [left, right] =
            [left, right].map(|it| request.fill(it, SignedValues::default()).unwrap_or_default());
        are_equal(&left, &right)
    })
}

/// The ways in which the sender may have written the hook's URL. A proxy hides the scheme, and senders differ
/// in whether they sign the port.
fn possible_urls(HookRequest { host, target, .. }: &HookRequest) -> Vec<String> {
    let name = host.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(*host, |(name, _)| name);
    let mut urls = Vec::new();
    for (scheme, usual_port) in [("https", 443), ("http", 80)] {
        let other = if name == *host { format!("{name}:{usual_port}") } else { name.to_owned() };
        urls.extend([*host, &other].map(|address| format!("{scheme}://{address}{target}")));
    }
    urls
}

/// The items of a header that begin with a prefix, without it. Commas, semicolons and spaces separate items.
fn items<'h>(headers: &'h HeaderMap, part: &'h HeaderPart) -> impl Iterator<Item = &'h str> {
    const SEPARATORS: [char; 3] = [',', ';', ' '];
    let lines = headers.get_all(&part.header).into_iter().filter_map(|value| value.to_str().ok());
    let rests = lines.flat_map(|line| {
        let later = line.match_indices(SEPARATORS).map(move |(at, _)| &line[at + 1..]);
        [line].into_iter().chain(later)
    });
    let items = rests.filter_map(|rest| rest.strip_prefix(part.prefix.as_str())?.split(SEPARATORS).next());
    items.filter(|item| !item.is_empty()).take(SIGNATURES_MAX)
}

fn is_signed(
    algorithm: SignatureAlgorithm,
    key: &[u8],
    text: &[u8],
    headers: &HeaderMap,
    part: &HeaderPart,
) -> bool {
    let mut signatures = items(headers, part).flat_map(decodings);
    let hash = match algorithm {
        SignatureAlgorithm::HmacSha256 => hmac::HMAC_SHA256,
        SignatureAlgorithm::HmacSha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
        SignatureAlgorithm::HmacSha512 => hmac::HMAC_SHA512,
        SignatureAlgorithm::Ed25519 => {
            return signatures.any(|it| UnparsedPublicKey::new(&ED25519, key).verify(text, &it).is_ok());
        }
        SignatureAlgorithm::Token => {
            let token =
                headers.get(&part.header).and_then(|it| it.as_bytes().strip_prefix(part.prefix.as_bytes()));
            return token.is_some_and(|token| are_equal(token, key));
        }
    };
    let valid = hmac::sign(&hmac::Key::new(hash, key), text);
    signatures.any(|it| constant_time::verify_slices_are_equal(&it, valid.as_ref()).is_ok())
}

/// The bytes of a signature in hex, or in either kind of base64.
fn decodings(text: &str) -> impl Iterator<Item = Vec<u8>> {
    let unpadded = text.trim_end_matches('=');
    let base64 = STANDARD_NO_PAD.decode(unpadded).or_else(|_| URL_SAFE_NO_PAD.decode(unpadded));
    hex::decode(text).into_iter().chain(base64)
}

/// Compares hashes, so that the time does not even show the length of a token.
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    let [one, other] = [one, other].map(|bytes| digest::digest(&digest::SHA256, bytes));
    constant_time::verify_slices_are_equal(one.as_ref(), other.as_ref()).is_ok()
}

/// Returns the time of a signature, if it is near the present.
fn recent<'t>(rule: &SignatureRule, time: Option<&'t str>, now_ms: u64) -> Result<&'t str, String> {
    let text = time.unwrap_or_default();
    let (seconds, format) = match rule.time_format() {
        TimeFormat::Seconds => (text.parse::<u64>().ok(), "seconds since 1970"),
        TimeFormat::Milliseconds => {
            (text.parse::<u64>().ok().map(|ms| ms / 1_000), "milliseconds since 1970")
        }
        TimeFormat::Rfc3339 => (
            text.parse::<Timestamp>().ok().and_then(|it| it.as_second().try_into().ok()),
            "the format of RFC 3339",
        ),
    };
    let distance =
        seconds.ok_or_else(|| format!("the signature has no time in {format}"))?.abs_diff(now_ms / 1_000);
    if distance > rule.tolerance_seconds {
        return Err(format!(
            "the signature's time is {distance} s from the cluster's, the limit is {}: sign every attempt, \
             and check both clocks",
            rule.tolerance_seconds
        ));
    }
    Ok(text)
}

impl<'a> VerifiedRequest<'a> {
    /// The event for the machine.
    pub fn into_event(self) -> Result<HookEvent<'a>, HookRefusal> {
        let VerifiedRequest { hook, request, id, id_templates } = self;
        let id = id.ok_or_else(|| {
            let why = format!(
                "the event has no text of 1 to {ID_BYTES_MAX} bytes for its `id`, which the hook takes from \
                 {}",
                id_templates.join(" or ")
            );
            (HookFault::NoId, Error::Invalid(why))
        })?;
        let headers = hook.headers.iter().filter_map(|name| {
            let value: Cow<str> = String::from_utf8_lossy(request.headers.get(name)?.as_bytes());
            Some((name.as_str(), value.into_owned()))
        });
        Ok(HookEvent { id, body: request.body, headers: headers.collect() })
    }
}
