//! Reads JSON Web Key Sets (RFC 7517), and verifies signatures with their keys.
//!
//! `aws-lc-rs` verifies the signatures directly, because `jsonwebtoken` 12 lacks ES512.

use aws_lc_rs::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::{ITEM_BYTES_MAX, URL_BYTES_MAX, quoted};
use crate::access::PublicKey;

/// Maximum size of a key set, and of a discovery document.
pub(super) const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// The most keys of an issuer.
const KEYS_MAX: usize = 64;
/// The algorithm of an RSA key that names none, as those of Microsoft Entra.
const ANY_RSA: &str = "RSA";
const RSA_ALGORITHMS: [&str; 6] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
const SUPPORTED: &str = "RSA with 2,048 to 8,192 bits, P-256, P-384, P-521 and Ed25519";
/// Precedes the coordinates of a point on a curve (SEC 1, section 2.3.3).
const UNCOMPRESSED: &[u8] = &[4];
/// The length of a coordinate on P-521.
const P521_BYTES: usize = 66;

/// Reads the keys for signatures, sorted. Skips others, such as the one for encryption that Keycloak lists.
pub fn parse_key_set(json: &str) -> Result<Vec<PublicKey>, String> {
    if json.len() > DOCUMENT_BYTES_MAX {
        return Err(format!("the key set has {} bytes, the limit is {DOCUMENT_BYTES_MAX}", json.len()));
    }
    let expected = r#"expected a JSON Web Key Set, such as {"keys":[{"kty":"RSA",...}]}"#;
    let set: Value = serde_json::from_str(json.trim_start_matches('\u{feff}'))
        .map_err(|why| format!("{expected}: {why}"))?;
    let listed = set["keys"].as_array().ok_or(expected)?;
    if listed.iter().any(|key| key.get("d").is_some()) {
        return Err("the key set contains a private key: give only public keys".into());
    }
    let mut keys: Vec<PublicKey> = listed.iter().filter_map(read_key).filter(is_usable).collect();
    // Providers list their keys in any order, and only a real change may enter the log.
    keys.sort_by(|a, b| {
        (&a.id, &a.algorithm, &a.components, &a.issuer).cmp(&(&b.id, &b.algorithm, &b.components, &b.issuer))
    });
    keys.dedup();
    check(&keys)?;
    Ok(keys)
}

fn read_key(key: &Value) -> Option<PublicKey> {
    let text = |name: &str| key[name].as_str();
    let verifies = key["key_ops"].as_array().is_none_or(|uses| uses.iter().any(|name| name == "verify"));
    if !verifies || text("use").is_some_and(|purpose| purpose != "sig") {
        return None;
    }
    let (algorithm, names): (&str, &[&str]) = match (text("kty")?, text("crv"), text("alg")) {
        ("RSA", _, algorithm) => (algorithm.unwrap_or(ANY_RSA), &["n", "e"]),
        ("EC", Some("P-256"), None | Some("ES256")) => ("ES256", &["x", "y"]),
        ("EC", Some("P-384"), None | Some("ES384")) => ("ES384", &["x", "y"]),
        ("EC", Some("P-521"), None | Some("ES512")) => ("ES512", &["x", "y"]),
        ("OKP", Some("Ed25519"), None | Some("EdDSA" | "Ed25519")) => ("EdDSA", &["x"]),
        _ => return None,
    };
    // Some providers pad their base64, or write a modulus with Java's leading zero.
    let component = |name: &&str| {
        let bytes = URL_SAFE_NO_PAD.decode(text(name)?.trim_end_matches('=')).ok()?;
        let bytes = bytes.strip_prefix(&[0]).filter(|_| *name == "n").unwrap_or(&bytes);
        // Every second coordinate on P-521 begins with a zero, which some libraries leave out.
        let zeros = vec![0; if algorithm == "ES512" { P521_BYTES.saturating_sub(bytes.len()) } else { 0 }];
        Some(URL_SAFE_NO_PAD.encode([&zeros, bytes].concat()))
    };
    let components = names.iter().map(component).collect::<Option<_>>()?;
    let [id, issuer] = ["kid", "issuer"].map(|name| text(name).unwrap_or_default().to_owned());
    Some(PublicKey { id, algorithm: algorithm.into(), components, issuer })
}

fn is_usable(key: &PublicKey) -> bool {
    key.id.len() <= ITEM_BYTES_MAX && key.issuer.len() <= URL_BYTES_MAX && components(key).is_some()
}

/// Checks the number and the form of an issuer's keys.
pub(super) fn check(keys: &[PublicKey]) -> Result<(), String> {
    match (keys.len(), keys.iter().find(|key| !is_usable(key))) {
        (0, _) => Err(format!("the key set has no usable key for signatures: nodes accept {SUPPORTED}")),
        (_, Some(key)) => Err(format!("the key {} is not usable: nodes accept {SUPPORTED}", quoted(&key.id))),
        (1..=KEYS_MAX, None) => Ok(()),
        (count, None) => Err(format!("the key set has {count} keys, the limit is {KEYS_MAX}")),
    }
}

/// The decoded components of a key. `None` if the key is damaged, weak or of an unknown kind.
fn components(key: &PublicKey) -> Option<Vec<Vec<u8>>> {
    let parts: Vec<_> =
        key.components.iter().map(|it| URL_SAFE_NO_PAD.decode(it).ok()).collect::<Option<_>>()?;
    let is_valid = match (key.algorithm.as_str(), Vec::from_iter(parts.iter().map(Vec::len)).as_slice()) {
        ("ES256", [32, 32]) | ("ES384", [48, 48]) | ("ES512", [P521_BYTES, P521_BYTES]) | ("EdDSA", [32]) => {
            true
        }
        (algorithm, [256..=1_024, 0..=8]) => algorithm == ANY_RSA || RSA_ALGORITHMS.contains(&algorithm),
        _ => false,
    };
    is_valid.then_some(parts)
}

/// Verifies a signature in base64url, for an algorithm that the key [signs with](signs_with).
pub(super) fn verify(key: &PublicKey, algorithm: &str, message: &str, encoded: &str) -> Option<()> {
    let (parts, signed) = (components(key)?, URL_SAFE_NO_PAD.decode(encoded).ok()?);
    let rsa = |parameters| {
        let public = RsaPublicKeyComponents { n: parts.first()?, e: parts.get(1)? };
        public.verify(parameters, message.as_bytes(), &signed).ok()
    };
    let curve = |curve: &'static dyn VerificationAlgorithm, prefix: &[u8]| {
        UnparsedPublicKey::new(curve, [prefix, &parts.concat()].concat())
            .verify(message.as_bytes(), &signed)
            .ok()
    };
    match algorithm {
        "RS256" => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => rsa(&signature::RSA_PSS_2048_8192_SHA256),
        "PS384" => rsa(&signature::RSA_PSS_2048_8192_SHA384),
        "PS512" => rsa(&signature::RSA_PSS_2048_8192_SHA512),
        "ES256" => curve(&signature::ECDSA_P256_SHA256_FIXED, UNCOMPRESSED),
        "ES384" => curve(&signature::ECDSA_P384_SHA384_FIXED, UNCOMPRESSED),
        "ES512" => curve(&signature::ECDSA_P521_SHA512_FIXED, UNCOMPRESSED),
        "EdDSA" => curve(&signature::ED25519, &[]),
        _ => None,
    }
}

/// Whether any key can sign with an algorithm.
pub(super) fn is_supported(algorithm: &str) -> bool {
    RSA_ALGORITHMS.contains(&algorithm) || matches!(algorithm, "ES256" | "ES384" | "ES512" | "EdDSA")
}

/// Whether a key signs with an algorithm.
pub(super) fn signs_with(key: &PublicKey, algorithm: &str) -> bool {
    if key.algorithm == ANY_RSA { RSA_ALGORITHMS.contains(&algorithm) } else { key.algorithm == algorithm }
}
