//! Verifies the JSON Web Tokens of end users. Each error is the cause that the client gets.

use std::borrow::Cow;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Validation;
use jsonwebtoken::errors::ErrorKind;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use super::{ITEMS_MAX, keys, quoted};
use crate::access::{Issuer, NAME_BYTES_MAX, PublicKey, check_name};
use crate::machine::principal::CLAIMS_BYTES_MAX;

/// Maximum length of a token.
const TOKEN_BYTES_MAX: usize = 16 << 10;
/// How far a provider's clock may be ahead of this node's.
const CLOCK_SKEW_MS: u64 = 60_000;

/// Whether a token is not one that a cluster issues for its own users.
pub(crate) fn is_foreign(token: &str) -> bool {
    !token.starts_with("statehouse-")
}

/// The user of a verified token.
#[derive(Debug)]
pub struct EndUser {
    /// `ISSUER:SUBJECT`.
    pub(crate) name: String,
    /// The listed claims, as a JSON object.
    pub(crate) claims: String,
    /// All claims, as JSON: the issuer's list may change while a stream is open.
    payload: Box<str>,
    pub(crate) expires_ms: u64,
    /// The issuer at the time of the verification.
    pub(crate) issuer: Arc<Issuer>,
    /// The position of the signing key among that issuer's.
    key: usize,
    /// The audience that matched. The login for development has none.
    audience: Option<String>,
}

impl EndUser {
    /// The claims that the issuer lists at present.
    pub(crate) fn claims_for(&self, present: &Issuer) -> Result<Cow<'_, str>, String> {
        if present.claims == self.issuer.claims {
            return Ok(Cow::Borrowed(self.claims.as_str()));
        }
        let all: Value = serde_json::from_str(&self.payload).map_err(|why| why.to_string())?;
        listed_claims(&all, present).map(Cow::Owned)
    }

    /// Checks that the token is still valid, with its issuer as it is at `now_ms`.
    pub(crate) fn check(&self, present: &Arc<Issuer>, now_ms: u64) -> Result<(), String> {
        if self.expires_ms <= now_ms {
            return Err(format!("the token of {:?} has expired: log in again", self.name));
        }
        let is_trusted = Arc::ptr_eq(present, &self.issuer)
            || present.has_url(&self.issuer.url)
                && present.keys.contains(&self.issuer.keys[self.key])
                && self.audience.iter().all(|audience| present.audiences.contains(audience));
        if is_trusted {
            return self.claims_for(present).map(drop);
        }
        Err("the issuer no longer has the token's key, audience or URL: log in again".into())
    }
}

/// A token whose content serves only to find its issuer and its key.
pub(crate) struct UnverifiedToken<'t> {
    text: &'t str,
    header: Value,
    claims: Value,
}

impl<'t> UnverifiedToken<'t> {
    pub fn parse(text: &'t str) -> Result<UnverifiedToken<'t>, String> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(format!(
                "the token has {} bytes, the limit is {TOKEN_BYTES_MAX}: let the provider add fewer claims",
                text.len()
            ));
        }
        let [header, claims, signature] = text.split('.').collect::<Vec<_>>()[..] else {
            return Err(
                "the token is opaque, encrypted or damaged, and no signed JSON Web Token: send the ID \
                token, or ask the provider for an access token with this application's audience"
                    .into(),
            );
        };
        let object = |part: &str| {
            let bytes = URL_SAFE_NO_PAD.decode(part).unwrap_or_default();
            let value = serde_json::from_slice::<Value>(&bytes).ok().filter(Value::is_object);
            value.ok_or("the token is damaged: log in again")
        };
        let token = UnverifiedToken { text, header: object(header)?, claims: object(claims)? };
        if signature.is_empty() || token.algorithm().eq_ignore_ascii_case("none") {
            return Err("the token is not signed".into());
        }
        if !keys::is_supported(token.algorithm()) {
            return Err(format!(
                "the token's algorithm {} is not accepted: let the provider sign with RS256, ES256 or EdDSA",
                quoted(token.algorithm())
            ));
        }
        Ok(token)
    }

    fn algorithm(&self) -> &str {
        self.header["alg"].as_str().unwrap_or_default()
    }

    /// The id of the signing key; empty if the token names none.
    pub fn key_id(&self) -> &str {
        self.header["kid"].as_str().unwrap_or_default()
    }

    /// Cognito's access tokens and Clerk's session tokens have no `aud`, and name the application otherwise.
    fn audiences(&self) -> Vec<&str> {
        match ["aud", "client_id", "azp"].into_iter().find_map(|name| self.claims.get(name)) {
            Some(Value::Array(list)) => list.iter().filter_map(Value::as_str).collect(),
            single => single.and_then(Value::as_str).into_iter().collect(),
        }
    }

    fn audience_at(&self, issuer: &Issuer) -> Option<&str> {
        self.audiences().into_iter().find(|audience| issuer.audiences.iter().any(|own| own == audience))
    }

    /// Chooses the first issuer that has the token's URL and one of its audiences.
    pub fn issuer<'i>(&self, issuers: impl Iterator<Item = &'i Arc<Issuer>>) -> Result<Arc<Issuer>, String> {
        let url = self.claims["iss"].as_str().ok_or_else(|| lacks("iss"))?;
        let mut candidates = issuers.filter(|issuer| issuer.has_url(url)).peekable();
        if candidates.peek().is_none() {
            return Err(format!("the token is from {}, which is not an issuer of this cluster", quoted(url)));
        }
        candidates.find(|issuer| self.audience_at(issuer).is_some()).cloned().ok_or_else(|| {
            let named: Vec<String> = self.audiences().into_iter().take(ITEMS_MAX).map(quoted).collect();
            match named.is_empty() {
                true => lacks("aud"),
                false => format!(
                    "the token is meant for {}, but this cluster expects another audience: ask the provider \
                     for one that `statehouse issuer show` lists",
                    named.join(", ")
                ),
            }
        })
    }

    fn may_name(&self, key: &PublicKey) -> bool {
        key.id == self.key_id() || key.id.is_empty() || self.key_id().is_empty()
    }

    /// Whether newer keys of the issuer might make the token valid.
    pub fn lacks_key(&self, issuer: &Issuer, now_ms: u64) -> bool {
        let is_current = self.time_ms("exp").is_ok_and(|expires_ms| expires_ms > now_ms);
        is_current
            && match self.key_id() {
                "" => self.signing_key(issuer).is_err(),
                id => !issuer.keys.iter().any(|key| key.id == id),
            }
    }

    /// Verifies the signature, and returns the position of its key.
    fn signing_key(&self, issuer: &Issuer) -> Result<usize, String> {
        let mut cause = format!("the issuer has no key {}: log in again", quoted(self.key_id()));
        for (position, key) in issuer.keys.iter().enumerate().filter(|(_, key)| self.may_name(key)) {
            match self.check_signature(key) {
                Ok(()) => return Ok(position),
                Err(why) => cause = why,
            }
        }
        Err(cause)
    }

    fn check_signature(&self, key: &PublicKey) -> Result<(), String> {
        let algorithm = self.algorithm();
        let decoding_key = keys::decoding_key(key).filter(|_| keys::signs_with(key, algorithm));
        let (Some(decoding_key), Ok(parsed)) = (decoding_key, algorithm.parse()) else {
            return Err(format!(
                "the token has the algorithm {algorithm}, but its key is for {}",
                key.algorithm
            ));
        };
        // The claims are checked in this file, because a cached token needs the same checks.
        let mut validation = Validation::new(parsed);
        validation.required_spec_claims.clear();
        (validation.validate_exp, validation.validate_nbf, validation.validate_aud) = (false, false, false);
        match jsonwebtoken::decode::<IgnoredAny>(self.text, &decoding_key, &validation) {
            Ok(_) => Ok(()),
            Err(why) if matches!(why.kind(), ErrorKind::InvalidSignature) => {
                Err("the token's signature is wrong".into())
            }
            Err(why) => {
                Err(format!("the token is damaged, or uses an extension: {}", quoted(&why.to_string())))
            }
        }
    }

    fn time_ms(&self, claim: &str) -> Result<u64, String> {
        self.claims[claim].as_f64().map(|seconds| (seconds * 1e3) as u64).ok_or_else(|| lacks(claim))
    }

    /// Verifies the token for the issuer that was chosen for it.
    pub fn verify(&self, issuer: Arc<Issuer>, now_ms: u64) -> Result<EndUser, String> {
        let expires_ms = self.time_ms("exp")?;
        if expires_ms <= now_ms {
            return Err(format!("the token expired {} s ago: log in again", (now_ms - expires_ms) / 1_000));
        }
        let key = self.signing_key(&issuer)?;
        if self.claims.get("nbf").is_some() && self.time_ms("nbf")? > now_ms + CLOCK_SKEW_MS {
            return Err("the token is not valid yet: check the clocks of the provider and the nodes".into());
        }
        // A notice of a logout has the same issuer, audience and key as an ID token (RFC 8417).
        if self.claims["events"].is_object() {
            return Err(
                "the token reports an event such as a logout: send an ID token or an access token".into()
            );
        }
        let subject = self.claims["sub"].as_str().filter(|subject| !subject.is_empty());
        let name = format!("{}:{}", issuer.name, subject.ok_or_else(|| lacks("sub"))?);
        check_name("user", &name).map_err(|_| {
            format!("the user {} has control characters, or more than {NAME_BYTES_MAX} bytes", quoted(&name))
        })?;
        let claims = listed_claims(&self.claims, &issuer)?;
        let payload = self.claims.to_string().into_boxed_str();
        let audience = self.audience_at(&issuer).map(str::to_owned);
        Ok(EndUser { name, claims, payload, expires_ms, issuer, key, audience })
    }
}

/// The claims that an issuer lists, as a JSON object.
fn listed_claims(all: &Value, issuer: &Issuer) -> Result<String, String> {
    let listed = issuer.claims.iter().filter_map(|name| Some((name.clone(), all.get(name)?.clone())));
    let claims = Value::Object(listed.collect::<Map<_, _>>()).to_string();
    if claims.len() > CLAIMS_BYTES_MAX {
        return Err(format!(
            "the token's claims for machines have {} bytes, the limit is {CLAIMS_BYTES_MAX}: list fewer \
             with `statehouse issuer set --claim`",
            claims.len()
        ));
    }
    Ok(claims)
}

fn lacks(claim: &str) -> String {
    format!("the token has no valid claim `{claim}`")
}
