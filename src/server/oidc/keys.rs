//! Reads JSON Web Key Sets (RFC 7517).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::DecodingKey;
use serde_json::Value;

use super::{ITEM_BYTES_MAX, quoted};
use crate::access::PublicKey;

/// Maximum size of a key set, and of a discovery document.
pub(super) const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// The most keys of an issuer.
const KEYS_MAX: usize = 64;
/// The algorithm of an RSA key that names none, as those of Microsoft Entra.
const ANY_RSA: &str = "RSA";
const RSA_ALGORITHMS: [&str; 6] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
const SUPPORTED: &str = "RSA with 2,048 to 8,192 bits, P-256, P-384 and Ed25519";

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
    keys.sort_by(|a, b| (&a.id, &a.algorithm, &a.components).cmp(&(&b.id, &b.algorithm, &b.components)));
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
        ("OKP", Some("Ed25519"), None | Some("EdDSA")) => ("EdDSA", &["x"]),
        _ => return None,
    };
    // Some providers pad their base64, or write a modulus with Java's leading zero.
    let component = |name: &&str| {
        let bytes = URL_SAFE_NO_PAD.decode(text(name)?.trim_end_matches('=')).ok()?;
        let bytes = bytes.strip_prefix(&[0]).filter(|_| *name == "n").unwrap_or(&bytes);
        Some(URL_SAFE_NO_PAD.encode(bytes))
    };
    let components = names.iter().map(component).collect::<Option<_>>()?;
    Some(PublicKey { id: text("kid").unwrap_or_default().into(), algorithm: algorithm.into(), components })
}

fn is_usable(key: &PublicKey) -> bool {
    key.id.len() <= ITEM_BYTES_MAX && decoding_key(key).is_some()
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

/// The library's form of a key. `None` if the key is damaged, weak or of an unknown kind.
pub(super) fn decoding_key(key: &PublicKey) -> Option<DecodingKey> {
    let length = |text: &str| text.len() * 3 / 4;
    let is_rsa = key.algorithm == ANY_RSA || RSA_ALGORITHMS.contains(&key.algorithm.as_str());
    match (key.algorithm.as_str(), key.components.as_slice()) {
        (_, [n, e]) if is_rsa && (256..=1_024).contains(&length(n)) && length(e) <= 8 => {
            DecodingKey::from_rsa_components(n, e).ok()
        }
        (curve, [x, y]) if matches!((curve, length(x), length(y)), ("ES256", 32, 32) | ("ES384", 48, 48)) => {
            DecodingKey::from_ec_components(x, y).ok()
        }
        ("EdDSA", [x]) if length(x) == 32 => DecodingKey::from_ed_components(x).ok(),
        _ => None,
    }
}

/// Whether any key can sign with an algorithm.
pub(super) fn is_supported(algorithm: &str) -> bool {
    RSA_ALGORITHMS.contains(&algorithm) || matches!(algorithm, "ES256" | "ES384" | "EdDSA")
}

/// Whether a key signs with an algorithm.
pub(super) fn signs_with(key: &PublicKey, algorithm: &str) -> bool {
    if key.algorithm == ANY_RSA { RSA_ALGORITHMS.contains(&algorithm) } else { key.algorithm == algorithm }
}
