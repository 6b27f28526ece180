//! Tokens prove who a client is without a password. Every node can check them alone: they contain the user
//! and the expiry, signed with a secret of the cluster.
//!
//! A token may be followed by a dot and the certificate of the cluster's authority, so that a client needs no
//! second secret or file for TLS. Nodes ignore that part.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use prost::Message;

use super::record::{Enable, RulesChange, UserRecord};
use crate::error::Error;
use crate::time;

/// The beginning of every token, by which people and scanners for leaked secrets recognize one.
const PREFIX: &str = "statehouse-";
/// Length of the cluster's secret and of a signature, in bytes.
pub const SECRET_BYTES: usize = 32;
/// Maximum length of a token, in characters. Longer ones are not looked at.
const TOKEN_CHARS_MAX: usize = 1_024;

/// Splits a token of a cluster into its signed part and its encoded authority. Leaves a login provider's
/// whole.
fn split(token: &str) -> (&str, Option<&str>) {
    match token.split_once('.') {
        Some((signed, authority)) if token.starts_with(PREFIX) => (signed, Some(authority)),
        _ => (token, None),
    }
}

/// The part of a token that nodes check.
pub(crate) fn without_authority(token: &str) -> &str {
    split(token).0
}

/// Appends the certificate (DER) of an authority to a token.
pub fn with_authority(token: &str, certificate: &[u8]) -> String {
    format!("{token}.{}", BASE64_URL_SAFE_NO_PAD.encode(certificate))
}

/// The certificate (DER) of the authority that a token carries, if any.
///
/// # Errors
/// `Invalid` if that part of the token is no certificate.
pub fn authority_of(token: &str) -> Result<Option<Vec<u8>>, Error> {
    let Some(encoded) = split(token.trim()).1 else { return Ok(None) };
    match BASE64_URL_SAFE_NO_PAD.decode(encoded) {
        Ok(certificate) if x509_parser::parse_x509_certificate(&certificate).is_ok() => Ok(Some(certificate)),
        _ => Err(Error::Invalid("the token is cut short or damaged: copy it again, as one line".into())),
    }
}

/// The change that begins to check requests, with a new secret for tokens. `first` becomes an administrator.
pub fn enable(first: Option<UserRecord>) -> RulesChange {
    let secret = std::iter::repeat_with(|| time::seed().to_be_bytes()).flatten().take(SECRET_BYTES).collect();
    RulesChange::Enable(Enable { secret, first })
}

/// What a token says.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Claims {
    /// The user.
    #[prost(string, tag = "1")]
    pub user: String,
    /// The revision of the rules by which the token was issued. Tokens from before the user's
    /// `tokens_since` are revoked.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// When it expires, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    pub expires_ms: u64,
    /// The id of the cluster.
    #[prost(fixed64, tag = "4")]
    pub cluster: u64,
}

impl Claims {
    /// Returns the token.
    pub fn sign(&self, secret: &[u8; SECRET_BYTES]) -> String {
        let mut bytes = blake3::keyed_hash(secret, &self.encode_to_vec()).as_bytes().to_vec();
        bytes.extend(self.encode_to_vec());
        format!("{PREFIX}{}", hex::encode(bytes))
    }

    /// Reads a token without checking it.
    pub(crate) fn unverified(token: &str) -> Option<Claims> {
        let bytes = hex::decode(without_authority(token).strip_prefix(PREFIX)?).ok()?;
        Claims::decode(bytes.get(SECRET_BYTES..)?).ok()
    }

    /// Reads a token of the cluster `cluster`.
    ///
    /// # Errors
    /// The reason why it is not valid. The expiry is not checked here.
    pub fn verify(token: &str, secret: &[u8; SECRET_BYTES], cluster: u64) -> Result<Claims, String> {
        let damaged = || "the token is damaged or was not issued by this cluster: log in again".to_owned();
        let text = without_authority(token).strip_prefix(PREFIX).filter(|text| text.len() <= TOKEN_CHARS_MAX);
        let bytes = text.and_then(|text| hex::decode(text).ok()).ok_or_else(damaged)?;
        let (signature, signed) = bytes.split_first_chunk::<SECRET_BYTES>().ok_or_else(damaged)?;
        let claims = Claims::decode(signed).map_err(|_| damaged())?;
        if claims.cluster != cluster {
            return Err(format!(
                "the token is of the cluster {:016x}, and this is {cluster:016x}: log in here",
                claims.cluster
            ));
        }
        // The comparison takes the same time wherever the two differ.
        if blake3::keyed_hash(secret, signed) != blake3::Hash::from_bytes(*signature) {
            return Err(damaged());
        }
        Ok(claims)
    }
}
