//! The keys, audiences and claims of providers' tokens, in the shapes that their manuals show.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair, RsaKeyPair, RsaPublicKeyComponents};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::issuers::watch;
use super::provider::{Shop, ask, assert_invalid, key_set};
use super::run_as;
use crate::harness::process::{Node, assert_has};

fn guid(number: usize) -> String {
    format!("{number:08x}-6c67-4c5b-b112-36a304b66dad")
}

#[test]
fn conditions_admit_tokens_and_give_roles() {
    let shop = Shop::on(Node::temporary(&[]));
    let firebase = |provider| json!({ "sign_in_provider": provider });
    for (condition, claim, good, bad) in [
        ("hd=a.test,b.test", "hd", json!("b.test"), json!("ab.test")),
        ("repository=acme/*", "repository", json!("acme/shop"), json!("acme2/shop")),
        ("sub=ann and alias=*@a.test", "alias", json!("x@a.test"), json!("x@a.test.org")),
        ("is_anonymous=false", "is_anonymous", json!(false), json!(true)),
        ("firebase.sign_in_provider!=anonymous", "firebase", firebase("password"), firebase("anonymous")),
        ("https://a.test/app.level=3", "https://a.test/app", json!({ "level": 3 }), json!({ "level": 30 })),
        (
            r#"groups="cn=R and D,ou=*",x"#,
            "groups",
            json!(["a", "cn=R and D,ou=*"]),
            json!(["cn=R and D,ou=a"]),
        ),
        ("groups!=guests", "groups", json!([]), json!(["a", "guests"])),
        ("scope=write", "scope", json!("read write"), json!("read writer")),
        ("o.per=manage", "o", json!({ "per": "manage,read" }), json!({ "per": "manager,read" })),
        ("o.per!=manage", "o", json!({ "per": "read" }), json!({ "per": "read,manage" })),
        (r#"o.per="manage,read""#, "o", json!({ "per": "manage,read" }), json!({ "per": "manage" })),
        ("fea=o:export", "fea", json!("u:chat,o:export"), json!("u:export")),
        ("team=a", "team", json!("a"), json!("a,b")),
        ("paid=*", "paid", json!("true"), json!("false")),
        ("org_id=*", "org_id", json!("acme"), json!("")),
        ("org=*", "org", json!({ "id": "acme" }), json!({ "id": null })),
        ("o.id=*", "o", json!({ "id": 7 }), json!({ "id": false })),
        ("o.id=*", "o", json!({ "id": ["acme"] }), json!({ "id": [false, {}] })),
        ("o.id=*", "o", json!({ "id": "acme" }), json!({ "id": {} })),
    ] {
        shop.run_with("issuer set shop --require", condition).ok();
        shop.sign_in(&json!({ claim: good })).ok();
        assert_invalid(shop.sign_in(&json!({ claim: bad })), claim);
        assert_invalid(shop.sign_in(&json!({})), claim);
    }
    for condition in ["hd", "hd=", "hd = a", "hd==a", "a=b,c=d", "a=R and D", "a=b or c=d", "a=\"b", "a!='b'"]
    {
        shop.run_with("issuer set shop --require", condition).failed(2, &["cannot read the condition"]);
    }

    shop.run("role add staff").ok();
    shop.run("role grant staff watch query --machine app").ok();
    let rule = "staff if realm_access.roles=admin,owner";
    shop.run_with("issuer set shop --no-requirements --role customer --role", rule).ok();
    assert_has(shop.run("issuer show shop").ok(), &[rule]);
    shop.run("role grant staff manage --machine app").failed(1, &["end users can have only"]);
    shop.run_with("issuer set shop --role", "root if a=b").failed(1, &["root"]);
    let owner = json!({ "realm_access": { "roles": ["user", "owner"] } });
    assert_eq!(shop.sign_in(&owner).json()["roles"], json!(["customer", "staff"]));
    ask(&shop.node, &shop.provider.token(1, "bob"), "GET notes", "").problem(403, "PERMISSION_DENIED", &[]);
    let token = shop.provider.sign(1, &json!({}), &owner);
    for (change, word, reason) in [
        ("issuer set shop --role customer --role", "staff if a=b", "PERMISSION_DENIED"),
        ("issuer set shop --require", "a=b", "UNAUTHENTICATED"),
    ] {
        let events = watch(&shop.node, &token);
        shop.run_with(change, word).ok();
        events.ends_with(reason);
        shop.run_with("issuer set shop --no-requirements --role customer --role", rule).ok();
    }
    shop.run("role remove staff").ok();
    assert_eq!(shop.sign_in(&owner).json()["roles"], json!(["customer"]));
}

#[test]
fn a_name_with_a_dot_overrides_no_nested_claim() {
    let shop = Shop::on(Node::temporary(&[]));
    for options in
        ["--require o.id=acme", "--no-requirements --claim o.id", "--claim a --user-claim o.id --same-users"]
    {
        shop.run(&format!("issuer set shop {options}")).ok();
        shop.sign_in(&json!({ "o.id": "acme" })).ok();
        shop.sign_in(&json!({ "o.id": "acme", "o": { "id": "acme" } })).ok();
        assert_invalid(shop.sign_in(&json!({ "o.id": "acme", "o": { "id": "globex" } })), "two values");
    }
}

#[test]
fn machines_see_nested_claims_and_200_groups() {
    let shop = Shop::on(Node::temporary(&[]));
    shop.run("issuer set shop --claim groups,app_metadata.plan").ok();
    let groups = Vec::from_iter((0..200).map(guid));
    let claims =
        json!({ "groups": groups, "app_metadata": { "plan": "pro", "unlisted": "a".repeat(2_000) } });
    let seen: Value = serde_json::from_str(shop.sign_in(&claims).json()["claims"].as_str().unwrap()).unwrap();
    assert_eq!(seen, json!({ "groups": groups, "app_metadata.plan": "pro" }));
    let token = shop.provider.sign(1, &json!({}), &claims);
    assert_has(run_as(&shop.node, &token, &["call", "app", "sign-in"]).ok(), &[&guid(199)]);
    for overage in [json!({ "_claim_names": { "groups": "src1" } }), json!({ "hasgroups": true })] {
        assert_invalid(shop.sign_in(&overage), "left the claim `groups` out");
    }
    shop.run("issuer set shop --claim a,a.b").ok();
    assert_invalid(shop.sign_in(&json!({ "a": { "b": groups } })), "the limit is 12288");
}

#[test]
fn a_provider_needs_neither_discovery_nor_an_audience_nor_new_key_ids() {
    let shop = Shop::on(Node::temporary(&[]));
    let (url, served) = (&shop.provider.url, &shop.provider.served);
    assert_invalid(shop.sign_in(&json!({ "aud": null })), "the audience `none`");
    shop.add_issuer(&format!("own {url}/own --audience none")).failed(1, &["404", "--keys-url"]);
    let settings = format!("{url}/own --audience none,page --keys-url {url}/keys");
    shop.add_issuer(&format!("own {settings}")).ok();
    shop.add_issuer(&format!("twin {}", settings.replace(",page", ""))).failed(1, &["\"own\" admits such"]);
    shop.run("issuer set own --keys-url ftp://127.0.0.1/keys").failed(2, &["use https://"]);
    let claims = |client: Option<&str>| json!({ "iss": format!("{url}/own"), "aud": null, "azp": client });
    for client in [None, Some("page")] {
        assert_eq!(shop.sign_in(&claims(client)).json()["user"], "own:ann");
    }
    assert_invalid(shop.sign_in(&claims(Some("other"))), "another audience");

    let with_key = |key| {
        ask(&shop.node, &shop.provider.sign(key, &json!({ "kid": "1" }), &claims(None)), "GET whoami", "")
    };
    assert_invalid(with_key(3), "signature is wrong");
    served.lock().documents.insert("/keys", key_set(&[2]).replace(r#""2""#, r#""1""#));
    with_key(2).ok();
    assert_invalid(with_key(1), "signature is wrong");
}

#[test]
fn each_tenant_has_its_own_users_and_keys() {
    let shop = Shop::on(Node::temporary(&[]));
    let url = |tenant: &str| format!("{}/{tenant}/v2.0", shop.provider.url);
    let (all, [one, two]) = (url("{tenantid}"), [1, 2].map(guid));
    let mut keys: Value = serde_json::from_str(&key_set(&[1, 2])).unwrap();
    (keys["keys"][0]["issuer"], keys["keys"][1]["issuer"]) = (json!(all), json!(url(&two)));
    let document = json!({ "issuer": all, "jwks_uri": url("keys") });
    shop.provider.served.lock().documents.extend([
        ("/common/v2.0/.well-known/openid-configuration", document.to_string()),
        ("/keys/v2.0", keys.to_string()),
    ]);
    shop.add_issuer(&format!("work {} --audience app", url("common"))).failed(1, &[&all]);
    shop.add_issuer(&format!("work {all} --audience app --user-claim oid")).ok();
    let single = format!("single {} --audience app --keys-url {}", url(&one), url("keys"));
    shop.add_issuer(&single).failed(1, &["\"work\" admits such"]);
    let call = |key, in_url: &str, tenant: &str| {
        let claims = json!({ "iss": url(in_url), "tid": tenant, "oid": "7" });
        ask(&shop.node, &shop.provider.sign(key, &json!({}), &claims), "GET whoami", "")
    };
    for (key, tenant) in [(1, &one), (1, &two), (2, &two)] {
        assert_eq!(call(key, tenant, tenant).json()["user"], format!("work:{tenant}/7"));
    }
    assert_invalid(call(2, &one, &one), "signs only for");
    for (in_url, tenant) in [(&*one, &*two), ("a/b", "a/b"), ("{tenantid}", "{tenantid}")] {
        assert_invalid(call(1, in_url, tenant), "not an issuer");
    }
    shop.run(&format!("issuer set work --require tid={one}")).ok();
    assert_invalid(call(1, &two, &two), "`tid`");
}

#[test]
fn every_algorithm_accepts_its_signature_and_no_other() {
    let (shop, random) = (Shop::on(Node::temporary(&[])), SystemRandom::new());
    let encoded = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let check = |algorithm: &str, key: Value, sign: &dyn Fn(&[u8]) -> Vec<u8>| {
        let path = shop.node.directory().join("keys.json");
        std::fs::write(&path, json!({ "keys": [key] }).to_string()).unwrap();
        shop.run(&format!("issuer set shop --keys {}", path.display())).ok();
        let token = shop.provider.sign(1, &json!({ "alg": algorithm }), &json!({}));
        let message = token.rsplit_once('.').unwrap().0;
        let [right, wrong] =
            [message, "other"].map(|it| format!("{message}.{}", encoded(&sign(it.as_bytes()))));
        ask(&shop.node, &right, "GET whoami", "").ok();
        assert_invalid(ask(&shop.node, &wrong, "GET whoami", ""), "signature is wrong");
    };
    let pair = signature::Ed25519KeyPair::generate().unwrap();
    for name in ["EdDSA", "Ed25519"] {
        let key =
            json!({ "kty": "OKP", "crv": "Ed25519", "alg": name, "x": encoded(pair.public_key().as_ref()) });
        check(name, key, &|message| pair.sign(message).as_ref().to_vec());
    }
    for (name, curve, algorithm) in [
        ("ES256", "P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        ("ES384", "P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        ("ES512", "P-521", &signature::ECDSA_P521_SHA512_FIXED_SIGNING),
    ] {
        let pair = EcdsaKeyPair::generate(algorithm).unwrap();
        let point = &pair.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        let key = json!({ "kty": "EC", "crv": curve, "x": encoded(x), "y": encoded(y) });
        check(name, key, &|message| pair.sign(&random, message).unwrap().as_ref().to_vec());
    }
    let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let RsaPublicKeyComponents::<Vec<u8>> { n, e } = pair.public_key().into();
    for (name, padding) in [
        ("RS256", &signature::RSA_PKCS1_SHA256),
        ("RS384", &signature::RSA_PKCS1_SHA384),
        ("RS512", &signature::RSA_PKCS1_SHA512),
        ("PS256", &signature::RSA_PSS_SHA256),
        ("PS384", &signature::RSA_PSS_SHA384),
        ("PS512", &signature::RSA_PSS_SHA512),
    ] {
        check(name, json!({ "kty": "RSA", "n": encoded(&n), "e": encoded(&e) }), &|message| {
            let mut signed = vec![0; pair.public_modulus_len()];
            pair.sign(padding, &random, message, &mut signed).unwrap();
            signed
        });
    }
}
