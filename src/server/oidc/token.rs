//! Verifies the JSON Web Tokens of end users. Each error is the cause that the client gets.

use std::borrow::Cow;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::claims::UserProfile;
use super::parties::TokenParties;
use super::{keys, lacks, names, quoted};
use crate::access::{DEVELOPMENT_ISSUER, Issuer, PublicKey};
use crate::id::ClusterVersion;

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
    profile: UserProfile,
    /// All claims, as JSON: the issuer's rules may change while a stream is open.
    payload: Box<str>,
    pub(crate) expires_ms: u64,
    /// The issuer at the time of the verification.
    pub(crate) issuer: Arc<Issuer>,
    /// The position of the signing key among that issuer's.
    key: usize,
    parties: TokenParties,
    /// The cluster version whose rules have given the roles.
    pub(crate) version: ClusterVersion,
}

impl EndUser {
    /// The roles and claims by the issuer's present rules.
    pub(crate) fn profile_for(&self, present: &Arc<Issuer>) -> Result<Cow<'_, UserProfile>, String> {
        let Issuer { roles, claims, rules, .. } = &*self.issuer;
        if Arc::ptr_eq(present, &self.issuer)
            || (roles, claims, rules) == (&present.roles, &present.claims, &present.rules)
        {
            return Ok(Cow::Borrowed(&self.profile));
        }
        let all: Value = serde_json::from_str(&self.payload).map_err(|why| why.to_string())?;
        UserProfile::of(&all, present, self.version).map(Cow::Owned)
    }

    /// The part of its memory that grows with the token.
    pub(super) fn size_bytes(&self) -> usize {
        self.payload.len() + self.profile.claims.len()
    }

    /// Checks that the token has not passed to another of the present issuers.
    pub(crate) fn check_choice<'i>(
        &self,
        issuers: impl Iterator<Item = &'i Arc<Issuer>>,
    ) -> Result<(), String> {
        if self.parties.has_several_audiences() && self.parties.issuer(issuers)?.name != self.issuer.name {
            return Err("the token now belongs to another issuer: log in again".into());
        }
        Ok(())
    }

    /// Checks that no user of another tenant has this user's name.
    pub(crate) fn check_tenant(&self, present: &Arc<Issuer>) -> Result<(), String> {
        if self.profile_for(present)?.has_unnamed_tenant {
            Err(names::unnamed_tenant(present))
        } else {
            Ok(())
        }
    }

    /// Checks that the token is still valid, with its issuer as it is at `now_ms`.
    pub(crate) fn check(&self, present: &Arc<Issuer>, now_ms: u64) -> Result<(), String> {
        if self.expires_ms <= now_ms {
            return Err(format!("the token of {:?} has expired: log in again", self.name));
        }
        let is_trusted = Arc::ptr_eq(present, &self.issuer)
            || present.has_url(&self.issuer.url)
                && present.keys.contains(&self.issuer.keys[self.key])
                && present.user_claim() == self.issuer.user_claim()
                && (present.name == DEVELOPMENT_ISSUER || self.parties.suits(present));
        if is_trusted {
            return self.profile_for(present).map(drop);
        }
        Err("the issuer no longer has the token's key, audience, URL or user claim: log in again".into())
    }
}

/// A token whose content serves only to find its issuer and its key.
pub(crate) struct UnverifiedToken<'t> {
    /// The part that is signed.
    message: &'t str,
    signature: &'t str,
    header: Value,
    claims: Value,
    parties: TokenParties,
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
        let (message, claims) = (&text[..header.len() + 1 + claims.len()], object(claims)?);
        let parties = TokenParties::of(&claims);
        let token = UnverifiedToken { message, signature, header: object(header)?, claims, parties };
        if signature.is_empty() || token.algorithm().eq_ignore_ascii_case("none") {
            return Err("the token is not signed".into());
        }
        if !keys::is_supported(token.algorithm()) {
            return Err(format!(
                "the token's algorithm {} is not accepted: let the provider sign with a private key (RS256, \
                 ES256 or EdDSA), and not with a shared secret",
                quoted(token.algorithm())
            ));
        }
        if token.header.get("crit").is_some() {
            return Err("the token needs an extension that nodes lack: let the provider omit `crit`".into());
        }
        Ok(token)
    }

    fn algorithm(&self) -> &str {
        match self.header["alg"].as_str().unwrap_or_default() {
            // The name that RFC 9864 gives it.
            "Ed25519" => "EdDSA",
            algorithm => algorithm,
        }
    }

    /// The id of the signing key; empty if the token names none.
    pub fn key_id(&self) -> &str {
        self.header["kid"].as_str().unwrap_or_default()
    }

    /// Chooses the issuer that has the token's URL and one of its audiences.
    pub fn issuer<'i>(&self, issuers: impl Iterator<Item = &'i Arc<Issuer>>) -> Result<Arc<Issuer>, String> {
        self.parties.issuer(issuers).cloned()
    }

    fn may_name(&self, key: &PublicKey) -> bool {
        key.id == self.key_id() || key.id.is_empty() || self.key_id().is_empty()
    }

    /// Whether newer keys of the issuer might make the token valid. A new key can have a known id.
    pub fn lacks_key(&self, issuer: &Issuer, now_ms: u64) -> bool {
        self.time_ms("exp").is_ok_and(|expires_ms| expires_ms > now_ms) && self.signing_key(issuer).is_err()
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
        if !keys::signs_with(key, algorithm) {
            return Err(format!(
                "the token has the algorithm {algorithm}, but its key is for {}",
                key.algorithm
            ));
        }
        if !self.parties.is_in_scope_of(key) {
            return Err(format!("the token's key signs only for {}", quoted(&key.issuer)));
        }
        keys::verify(key, algorithm, self.message, self.signature)
            .ok_or_else(|| "the token's signature is wrong".into())
    }

    fn time_ms(&self, claim: &str) -> Result<u64, String> {
        self.claims[claim].as_f64().map(|seconds| (seconds * 1e3) as u64).ok_or_else(|| lacks(claim))
    }

    /// Verifies the token for the issuer that was chosen for it.
    pub fn verify(
        &self,
        issuer: Arc<Issuer>,
        now_ms: u64,
        version: ClusterVersion,
    ) -> Result<EndUser, String> {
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
        // Its provider counts on a proof that the sender has a key (RFC 7800), so a copy must be useless.
        if !self.claims["cnf"].is_null() {
            return Err("the token is bound to a key by `cnf`, and nodes check no proof of possession: ask \
                the provider for a bearer token, without DPoP or a client certificate"
                .into());
        }
        let (name, profile) =
            (names::user_name(&self.claims, &issuer)?, UserProfile::of(&self.claims, &issuer, version)?);
        let payload = self.claims.to_string().into_boxed_str();
        Ok(EndUser {
            name,
            profile,
            payload,
            expires_ms,
            issuer,
            key,
            parties: self.parties.clone(),
            version,
        })
    }
}
