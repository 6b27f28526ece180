//! Decides which requests a destination allows. Leaders and simulations ask before an attempt, so these are
//! no replicated rules. [`RequestRules`] is part of the format of the catalog.
//!
//! Promises: an allowed path stays within its rule, also at a server that decodes it before it routes it.
//! With `encoded_slashes`, such a server sees further segments in the place of a wildcard, but never a step
//! upwards.

use prost::Message;

use super::request::{Field, HttpRequest};
use super::{PAYLOAD_BYTES_MAX, RESPONSE_BYTES_MAX};

const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
/// The methods whose repetition can have another effect (RFC 9110, section 9.2.2).
const UNREPEATABLE_METHODS: [&str; 2] = ["POST", "PATCH"];
/// The headers that every request may have.
const COMMON_HEADERS: [&str; 3] = ["accept", "content-type", "idempotency-key"];
/// The headers that route or frame a request, or select an encoding that could hide a secret in its response.
const RESERVED_HEADERS: &str = "accept-encoding connection content-length expect forwarded host keep-alive \
    te trailer transfer-encoding upgrade x-method-override x-original-url x-rewrite-url";
const RESERVED_PREFIXES: [&str; 4] = ["proxy-", "webhook-", "x-forwarded-", "x-http-method"];
/// The most bytes of a request's path, query and headers.
const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 32;
/// The most entries in each list of the rules, and the most bytes of all.
const RULES_MAX: usize = 100;
const RULES_BYTES_MAX: usize = 8 << 10;
/// The most of a machine's text that a reason quotes.
const QUOTED_BYTES_MAX: usize = 100;

/// The requests that a destination allows, and the treatment of their responses.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct RequestRules {
    /// Each is a method and a path, in which `*` is any segment, and a final `**` any number of them.
    #[prost(string, repeated, tag = "1")]
    pub allow: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub allow_headers: Vec<String>,
    /// 0 stands for the default.
    #[prost(uint64, tag = "3")]
    pub response_bytes: u64,
    /// The statuses after which a request is tried again; empty for the default.
    #[prost(uint32, repeated, tag = "4")]
    pub retry: Vec<u32>,
    /// Whether the service heeds idempotency keys. Unless this is true, POST and PATCH are sent at most once.
    #[prost(bool, optional, tag = "5")]
    pub idempotency_keys: Option<bool>,
    /// Whether a segment may contain slashes, which are sent as `%2F`.
    #[prost(bool, tag = "6")]
    pub encoded_slashes: bool,
}

impl RequestRules {
    /// Whether requests with this method are sent at most once.
    pub fn sends_once(&self, method: &str) -> bool {
        self.idempotency_keys != Some(true) && UNREPEATABLE_METHODS.contains(&method)
    }

    /// Whether such a request is sent again after a status: one that the operator has listed, and that says
    /// that nothing was carried out.
    pub fn repeats_single(&self, code: u16) -> bool {
        is_refusal(code) && self.retry.contains(&code.into())
    }

    /// Whether the rules allow a request that is sent at most once.
    pub fn sends_any_once(&self) -> bool {
        self.allow.iter().filter_map(|rule| split_rule(rule)).any(|(method, _)| self.sends_once(method))
    }

    pub fn response_bytes_max(&self) -> usize {
        if self.response_bytes == 0 { RESPONSE_BYTES_MAX } else { self.response_bytes as usize }
    }

    pub fn retries(&self, code: u16) -> bool {
        match self.retry.is_empty() {
            true => matches!(code, 408 | 425 | 429 | 500..=599),
            false => self.retry.contains(&code.into()),
        }
    }

    /// Checks the rules that an operator gives. An invalid header is not quoted, since it may have a value.
    pub fn check(&self) -> Result<(), String> {
        if self.allow.is_empty() {
            return Err("the settings for requests need `allow`: add a rule such as `GET /items/*`".into());
        }
        let count = self.allow.len().max(self.allow_headers.len()).max(self.retry.len());
        if count > RULES_MAX || self.encoded_len() > RULES_BYTES_MAX {
            return Err(format!(
                "the rules for requests have {} bytes and a list of {count}, the limits are \
                 {RULES_BYTES_MAX} and {RULES_MAX}: `**` matches many paths",
                self.encoded_len()
            ));
        }
        for (number, rule) in (1..).zip(&self.allow) {
            check_rule(rule).map_err(|why| format!("rule {number} of `allow` is not valid: {why}"))?;
        }
        for (number, name) in (1..).zip(&self.allow_headers) {
            if !is_header_name(name) {
                return Err(format!("allowed header {number} is no name: use letters, digits and '-'"));
            }
            check_unreserved(name)?;
        }
        if self.response_bytes > PAYLOAD_BYTES_MAX as u64 {
            let bytes = self.response_bytes;
            return Err(format!("responses of {bytes} bytes are too large: the limit is 1MiB"));
        }
        match self.retry.iter().find(|code| !(400..=599).contains(*code)) {
            Some(code) => Err(format!("the status {code} cannot be retried: list those of 400 to 599")),
            None => Ok(()),
        }
    }
}

/// Whether a status says that a request had no effect. With 409, a service may be carrying out an earlier
/// request with the same idempotency key.
pub fn is_refusal(code: u16) -> bool {
    (400..500).contains(&code) && code != 409
}

/// The parts of a destination that bound its requests.
pub struct DestinationBounds<'a> {
    pub rules: Option<&'a RequestRules>,
    pub is_signed: bool,
    pub url: &'a str,
    /// Its own headers, with their values.
    pub headers: Vec<(&'a str, &'a str)>,
}

impl DestinationBounds<'_> {
    /// Checks a request, or without one a webhook. The reason goes to the machine, and has no secret.
    pub fn check(&self, request: Option<&HttpRequest>) -> Result<(), String> {
        let Some(request) = request else {
            let why = match self.rules {
                Some(_) if !self.is_signed => "takes only requests: give it a secret for webhooks",
                Some(rules) if rules.idempotency_keys == Some(false) => {
                    "ignores idempotency keys, and a webhook may arrive twice: send a request instead"
                }
                _ => return Ok(()),
            };
            return Err(format!("the destination {why}"));
        };
        request.check()?;
        let slashed = request.path.iter().find(|segment| decoded(segment).contains('/'));
        if let Some(segment) = slashed.filter(|_| self.rules.is_none_or(|rules| !rules.encoded_slashes)) {
            return Err(format!(
                "the path segment {} has a slash: give each segment separately, or set the destination's \
                 `encoded_slashes`",
                quoted(segment)
            ));
        }
        let Some(rules) = self.rules.filter(|it| it.allow.iter().any(|rule| allows(rule, request))) else {
            let route = quoted(&format!("{} /{}", request.method, request.path.join("/")));
            return Err(format!("the destination does not allow {route}: add it to its `allow`"));
        };
        request.headers.iter().try_for_each(|header| self.check_header(rules, header))?;
        let pairs = self.url.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'));
        // Many frameworks take `_method` for the method.
        let own = Vec::from_iter(pairs.map(stem).filter(|name| !name.is_empty()).chain(["_method"]));
        let is_own = |field: &&Field| own.iter().any(|name| name.eq_ignore_ascii_case(stem(&field.name)));
        match request.query.iter().find(is_own) {
            Some(field) => Err(format!("the parameter {} is reserved: leave it out", quoted(&field.name))),
            None => Ok(()),
        }
    }

    fn check_header(&self, rules: &RequestRules, Field { name, value }: &Field) -> Result<(), String> {
        let is_named = |other: &str| other.eq_ignore_ascii_case(name);
        let is_common = COMMON_HEADERS.into_iter().any(is_named);
        let why = match self.headers.iter().find(|(own, _)| is_named(own)) {
            Some((_, own)) if is_common && *own == value.as_str() => return Ok(()),
            Some(_) => "is the destination's own: leave it out",
            None if is_common || rules.allow_headers.iter().any(|it| is_named(it)) => return Ok(()),
            None => "is not allowed: add it to the destination's `allow_headers`",
        };
        Err(format!("the header {} {why}", quoted(name)))
    }
}

impl HttpRequest {
    /// Whether only a destination with `encoded_slashes` can allow it.
    pub fn has_slash(&self) -> bool {
        self.path.iter().any(|segment| decoded(segment).contains('/'))
    }

    /// Fails if no destination could allow it.
    pub fn check(&self) -> Result<(), String> {
        let (bytes, headers) = (self.bytes(), self.headers.len());
        if bytes > HEAD_BYTES_MAX || headers > HEADERS_MAX {
            return Err(format!(
                "the request has {headers} headers, and {bytes} bytes besides its body; the limits are \
                 {HEADERS_MAX} and {HEAD_BYTES_MAX}: move data into the body"
            ));
        }
        check_method(&self.method)?;
        self.path.iter().try_for_each(|segment| check_segment(segment))?;
        for Field { name, value } in &self.headers {
            if !is_header_name(name) {
                return Err(format!("{} cannot name a header: use letters, digits and '-'", quoted(name)));
            }
            check_unreserved(name)?;
            if value.contains(char::is_control) {
                return Err(format!("the header {} has a control character: remove it", quoted(name)));
            }
        }
        Ok(())
    }
}

/// The method and the segments of a rule.
fn split_rule(rule: &str) -> Option<(&str, Vec<&str>)> {
    let (method, path) = rule.split_once(" /")?;
    Some((method, if path.is_empty() { Vec::new() } else { path.split('/').collect() }))
}

fn check_rule(rule: &str) -> Result<(), String> {
    let (method, segments) = split_rule(rule).ok_or("write a method and a path, as in `GET /items/*`")?;
    check_method(method)?;
    for (at, segment) in segments.iter().copied().enumerate() {
        match segment {
            "" | "**" if at + 1 < segments.len() => {
                return Err("only the last segment can be `**` or empty".into());
            }
            "*" | "**" => {}
            _ if segment.contains(['*', '?', '#', '%', '{']) => {
                return Err("a segment is `*`, `**`, or plain text without `*`, `?`, `#`, `%` and `{`".into());
            }
            _ => check_segment(segment)?,
        }
    }
    Ok(())
}

/// No wildcard matches an empty segment: with an empty id, `DELETE /items/ID` would name all items.
fn allows(rule: &str, request: &HttpRequest) -> bool {
    let Some((_, patterns)) = split_rule(rule).filter(|(method, _)| *method == request.method) else {
        return false;
    };
    let mut segments = request.path.iter();
    let is_matched = patterns.into_iter().all(|pattern| match pattern {
        "**" => segments.all(|segment| !segment.is_empty()),
        "*" => segments.next().is_some_and(|segment| !segment.is_empty()),
        _ => segments.next().is_some_and(|segment| segment == pattern),
    });
    is_matched && segments.next().is_none()
}

fn check_method(method: &str) -> Result<(), String> {
    match METHODS.contains(&method) {
        true => Ok(()),
        false => Err(format!("{} is no method: use one of {}", quoted(method), METHODS.join(", "))),
    }
}

/// A segment as a server reads it that decodes a path twice.
fn decoded(segment: &str) -> String {
    segment.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/").replace("%5c", "\\")
}

fn check_segment(segment: &str) -> Result<(), String> {
    let decoded = decoded(segment);
    // Some servers trim the segments of a path, or drop their parts from `;` on.
    let leads_away =
        |part: &str| matches!(part.split(';').next().unwrap_or_default().trim(), "" | "." | "..");
    let why = if decoded.contains('\\') {
        "has a backslash, which some servers take for a slash: remove it"
    } else if decoded.contains(char::is_control) {
        "has a control character: remove it"
    } else if !segment.is_empty() && decoded.split('/').any(leads_away) {
        "could lead to another path: leave it out"
    } else {
        return Ok(());
    };
    Err(format!("the path segment {} {why}", quoted(segment)))
}

fn is_header_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn check_unreserved(name: &str) -> Result<(), String> {
    let plain = name.to_ascii_lowercase().replace('_', "-");
    let has_prefix = RESERVED_PREFIXES.iter().any(|prefix| plain.starts_with(prefix));
    match has_prefix || RESERVED_HEADERS.split(' ').any(|reserved| reserved == plain) {
        true => Err(format!("the header {} is reserved for the node: leave it out", quoted(name))),
        false => Ok(()),
    }
}

/// The name of a parameter without its subscripts: many servers take `key[]` for `key`.
fn stem(parameter: &str) -> &str {
    parameter.split(['=', '[', '%']).next().unwrap_or_default().trim()
}

fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(QUOTED_BYTES_MAX)])
}
