//! Tests of key sets and tokens, in the shapes that providers document.

use std::sync::Arc;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair, RsaKeyPair, RsaPublicKeyComponents};
use base64::Engine as _;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use super::cache::GENERATION_TOKENS_MAX;
use super::*;

const NOW_MS: u64 = 1_000_000;
const URL: &str = "https://login.test";

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns `base` with the members of `changes`, of which null removes one.
fn merged(mut base: Value, changes: &Value) -> Value {
    let members = base.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    base
}

fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let header = merged(json!({ "alg": "ES256", "kid": "1" }), header);
    let claims = merged(json!({ "iss": URL, "aud": "app", "sub": "ann", "exp": 1_001 }), claims);
    let message = format!("{}.{}", encoded(header.to_string()), encoded(claims.to_string()));
    format!("{message}.{}", encoded(sign(message.as_bytes())))
}

fn issuer(url: &str, keys: &[Value]) -> Arc<Issuer> {
    Arc::new(Issuer {
        name: "shop".into(),
        url: url.into(),
        audiences: vec!["app".into()],
        roles: vec!["customer".into()],
        claims: vec!["email".into()],
        keys: parse_key_set(&json!({ "keys": keys }).to_string()).unwrap(),
        ..Issuer::default()
    })
}

fn verify(token: &str, issuer: &Arc<Issuer>) -> Result<EndUser, String> {
    let token = UnverifiedToken::parse(token)?;
    token.verify(token.issuer([issuer].into_iter())?, NOW_MS, crate::id::ClusterVersion::NEWEST)
}

/// A new public key, and the function that signs with it.
fn elliptic_key() -> (Value, impl Fn(&[u8]) -> Vec<u8>) {
    let pair = EcdsaKeyPair::generate(&signature::ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    let key = json!({ "kty": "EC", "crv": "P-256", "kid": "1", "x": encoded(x), "y": encoded(y) });
    (key, move |message: &[u8]| pair.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec())
}

#[test]
fn the_tokens_and_keys_of_popular_providers_are_accepted() {
    let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let RsaPublicKeyComponents::<Vec<u8>> { n, e } = pair.public_key().into();
    let sign = |message: &[u8]| {
        let mut signed = vec![0; pair.public_modulus_len()];
        pair.sign(&signature::RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signed).unwrap();
        signed
    };
    let key =
        json!({ "kty": "RSA", "use": "sig", "alg": "RS256", "kid": "1", "n": encoded(&n), "e": encoded(e) });
    let for_encryption = merged(key.clone(), &json!({ "kid": "2", "use": "enc", "alg": "RSA-OAEP" }));
    let header = json!({ "alg": "RS256", "typ": "at+jwt", "cat": "cl_1", "oiat": 999 });
    for (provider, url, of_key, mut claims) in [
        ("Auth0", URL, json!({}), json!({ "iss": "https://login.test/", "aud": ["userinfo", "app"] })),
        ("Google", "https://accounts.google.com", json!({}), json!({ "iss": "accounts.google.com" })),
        ("Keycloak", URL, json!({}), json!({ "aud": ["app", "account"], "azp": "page", "nbf": 0 })),
        ("Entra", URL, json!({ "alg": null, "issuer": URL }), json!({ "nbf": 1_030 })),
        ("Clerk", URL, json!({}), json!({ "aud": null, "azp": "app" })),
        ("Cognito", URL, json!({}), json!({ "aud": null, "client_id": "app", "token_use": "access" })),
        ("padded", URL, json!({ "n": URL_SAFE.encode([&[0], &n[..]].concat()) }), json!({ "exp": 1_000.5 })),
    ] {
        let issuer = issuer(url, &[for_encryption.clone(), merged(key.clone(), &of_key)]);
        assert_eq!(issuer.keys.len(), 1);
        claims["email"] = "a@b".into();
        let user = verify(&token(&header, &claims, sign), &issuer).expect(provider);
        assert_eq!(
            (&*user.name, &*user.profile_for(&issuer).unwrap().claims),
            ("shop:ann", r#"{"email":"a@b"}"#)
        );
    }
}

#[test]
fn each_bad_token_is_refused_with_its_cause() {
    let ((key, sign), (other_key, other_sign), same) = (elliptic_key(), elliptic_key(), json!({}));
    let issuer = issuer(URL, &[key]);
    let with_claims = |claims: Value| token(&same, &claims, &sign);
    let with_header = |header: Value| token(&header, &same, &sign);
    verify(&with_header(json!({ "kid": null })), &issuer).unwrap();
    for (token, cause) in [
        (with_claims(json!({ "exp": 1_000 })), "expired"),
        (with_claims(json!({ "exp": null })), "`exp`"),
        (with_claims(json!({ "exp": "2000" })), "`exp`"),
        (with_claims(json!({ "nbf": 1_061 })), "not valid yet"),
        (with_claims(json!({ "iss": "https://login.test/other" })), "not an issuer"),
        (with_claims(json!({ "iss": null })), "`iss`"),
        (with_claims(json!({ "aud": "other", "azp": "app", "client_id": "app" })), "another audience"),
        (with_claims(json!({ "aud": null })), "`aud`"),
        (with_claims(json!({ "sub": "" })), "`sub`"),
        (with_claims(json!({ "sub": "a\u{0}b" })), "control characters"),
        (with_claims(json!({ "sub": "a".repeat(251) })), "255 bytes"),
        (with_claims(json!({ "groups": "a".repeat(16_384) })), "the limit is 16384"),
        (with_claims(json!({ "events": {} })), "logout"),
        (with_header(json!({ "alg": "none" })), "not signed"),
        (with_header(json!({ "alg": "HS256" })), "\"HS256\" is not accepted"),
        (with_header(json!({ "alg": "RS256" })), "its key is for ES256"),
        (with_header(json!({ "kid": "2" })), "no key \"2\""),
        (with_header(json!({ "crit": ["x"], "x": 1 })), "extension"),
        (token(&same, &same, |_| Vec::new()), "not signed"),
        (token(&json!({ "jwk": other_key }), &same, other_sign), "signature is wrong"),
        ("a..b.c.d".into(), "opaque, encrypted"),
        ("a.b.c".into(), "damaged"),
    ] {
        let why = verify(&token, &issuer).expect_err(cause);
        assert!(why.contains(cause), "{cause}: {why}");
    }
}

#[test]
fn a_verified_token_ends_with_its_time_key_audience_or_url() {
    let (key, sign) = elliptic_key();
    let first = issuer(URL, &[key]);
    let user = verify(&token(&json!({}), &json!({}), sign), &first).unwrap();
    let survives = |change: fn(&mut Issuer)| {
        let mut present = Issuer::clone(&first);
        change(&mut present);
        user.check(&Arc::new(present), NOW_MS).is_ok()
    };
    assert!(survives(|issuer| issuer.keys.insert(0, Default::default())));
    assert!(!survives(|issuer| issuer.keys[0].components.reverse()));
    assert!(!survives(|issuer| issuer.audiences[0].push('2')));
    assert!(!survives(|issuer| issuer.url.push('2')));
    assert!(user.check(&first, NOW_MS + 1_000).is_err());
}

#[test]
fn the_cache_keeps_the_tokens_in_use_and_forgets_others() {
    let (key, sign) = elliptic_key();
    let user = Arc::new(verify(&token(&json!({}), &json!({}), sign), &issuer(URL, &[key])).unwrap());
    let (mut cache, hash) = (TokenCache::default(), |number: usize| blake3::hash(&number.to_be_bytes()));
    for number in 0..3 * GENERATION_TOKENS_MAX {
        cache.insert(hash(number), user.clone());
        assert!(cache.get(hash(0)).is_some());
    }
    assert!(Arc::strong_count(&user) <= 2 * GENERATION_TOKENS_MAX + 1);
}

#[test]
fn unsafe_keys_and_addresses_are_refused() {
    let (key, _) = elliptic_key();
    for (listed, cause) in [
        (merged(key.clone(), &json!({ "d": "AA" })), "private key"),
        (json!({ "kty": "oct", "k": "AAAA" }), "no usable key"),
        (json!({ "kty": "RSA", "n": encoded([255; 128]), "e": "AQAB" }), "no usable key"),
    ] {
        assert!(parse_key_set(&json!({ "keys": [listed] }).to_string()).unwrap_err().contains(cause));
    }
    let keys = [key];
    for (url, cause) in [
        ("http://login.test", "use https://"),
        ("login.test", "not valid"),
        ("https://ann:secret@login.test", "no user, password"),
        ("https://login.test/.well-known/openid-configuration", "leave out"),
    ] {
        assert!(check_issuer(&issuer(url, &keys)).unwrap_err().contains(cause), "{url}");
    }
    for (named, keys_url, cause) in [
        ("https://other.test", URL, "use that URL"),
        ("https://login.test/{tenantid}/v2.0", URL, "your tenant's id"),
        (URL, "http://login.test/keys", "without TLS"),
    ] {
        let document = json!({ "issuer": named, "jwks_uri": keys_url }).to_string();
        assert!(discovery::keys_url(&issuer(URL, &keys), &document).unwrap_err().contains(cause));
    }
}
