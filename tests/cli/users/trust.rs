//! A claim that its provider marks as untrusted gives no right.

use serde_json::{Value, json};
use statehouse::Client;
use statehouse_internal_client::access::Issuer;

use super::issuers::watch;
use super::provider::{Shop, ask, assert_invalid};
use crate::harness::process::{Node, assert_has};
use crate::harness::wait::SOON;

/// A shop with the role `staff`, which alone may call `notes`.
fn shop_with_staff() -> Shop {
    let shop = Shop::on(Node::temporary(&[]));
    shop.run("role add staff").ok();
    shop.run("role grant staff watch query --machine app").ok();
    shop
}

/// Checks that a user lacks the role `staff`, and that the refusal has these parts.
#[track_caller]
fn assert_no_staff(shop: &Shop, claims: &Value, parts: &[&str]) {
    assert_eq!(shop.sign_in(claims).json()["roles"], json!(["customer"]));
    let token = shop.provider.sign(1, &json!({}), claims);
    ask(&shop.node, &token, "GET notes", "").problem(403, "PERMISSION_DENIED", parts);
}

/// The flags of the standard, of Cognito, of Better Auth and of Entra, with their two values.
fn email_flags() -> [(&'static str, Value, Value); 5] {
    [
        ("email_verified", json!(true), json!(false)),
        ("email_verified", json!("true"), json!("false")),
        ("emailVerified", json!(true), json!(false)),
        ("xms_edov", json!(true), json!(false)),
        ("xms_edov", json!("1"), json!("0")),
    ]
}

#[test]
fn an_unverified_address_meets_no_requirement() {
    let shop = Shop::on(Node::temporary(&[]));
    for condition in ["email=*@a.test", "email!=*@b.test", "firebase.identities.email=*@a.test"] {
        shop.run_with("issuer set shop --require", condition).ok();
        for (flag, verified, unverified) in email_flags() {
            let firebase = json!({ "identities": { "email": ["x@a.test"] } });
            let claims = |value| json!({ "email": "x@a.test", "firebase": firebase, flag: value });
            shop.sign_in(&claims(verified)).ok();
            assert_invalid(
                shop.sign_in(&claims(unverified)),
                &format!("email` is not verified, as `{flag}`"),
            );
        }
    }
    shop.run("issuer set shop --require phone_number=+49*").ok();
    shop.sign_in(&json!({ "phone_number": "+491", "email": "x@a.test", "email_verified": false })).ok();
    let unverified = json!({ "phone_number": "+491", "phone_number_verified": false });
    assert_invalid(shop.sign_in(&unverified), "`phone_number` is not verified");
}

#[test]
fn an_unverified_address_gives_no_role_unless_the_condition_tests_its_flag() {
    let shop = shop_with_staff();
    let set = |rule: &str| shop.run_with("issuer set shop --role customer --role", rule).ok().to_owned();
    let claims = |flag: Value| json!({ "email": "x@a.test", "email_verified": flag });
    set("staff if email=*@a.test");
    assert_eq!(shop.sign_in(&claims(json!(true))).json()["roles"], json!(["customer", "staff"]));
    assert_no_staff(&shop, &claims(json!(false)), &["\"staff\"", "`email` is not verified"]);
    let unflagged = json!({ "email": "x@a.test" });
    assert_no_staff(&shop, &unflagged, &["\"staff\"", "`email`"]);
    set("staff if email=*@a.test and email_verified=true,missing");
    assert_eq!(shop.sign_in(&unflagged).json()["roles"], json!(["customer", "staff"]));
    set("staff if email=*@a.test and email_verified=*");
    assert_no_staff(&shop, &claims(json!("false")), &[]);
    set("staff if email=*@a.test and email_verified!=false");
    assert_no_staff(&shop, &claims(json!("False")), &["`email` is not verified"]);

    set("staff if email=*@a.test and email_verified=true,false");
    let events = watch(&shop.node, &shop.provider.sign(1, &json!({}), &claims(json!(false))));
    set("staff if email=*@a.test");
    events.ends_with("PERMISSION_DENIED");
}

#[test]
fn a_machine_sees_an_unverified_address_only_with_its_flag_and_never_as_the_user() {
    let shop = Shop::on(Node::temporary(&[]));
    let seen = |claims: &Value| -> Value {
        serde_json::from_str(shop.sign_in(claims).json()["claims"].as_str().unwrap()).unwrap()
    };
    for (flag, verified, unverified) in email_flags() {
        let [verified, unverified] =
            [verified, unverified].map(|it| json!({ "email": "x@a.test", flag: it }));
        shop.run("issuer set shop --claim email --user-claim sub --same-users").ok();
        assert_eq!(seen(&verified), json!({ "email": "x@a.test" }));
        assert_eq!(seen(&unverified), json!({}));
        shop.run(&format!("issuer set shop --claim email,{flag}")).ok();
        assert_eq!(seen(&unverified), unverified);
        shop.run("issuer set shop --user-claim email --same-users").ok();
        assert_eq!(shop.sign_in(&verified).json()["user"], "shop:x@a.test");
        assert_invalid(shop.sign_in(&unverified), flag);
    }
}

#[test]
fn a_pending_session_is_refused() {
    let shop = Shop::on(Node::temporary(&[]));
    shop.sign_in(&json!({ "sts": "active" })).ok();
    assert_invalid(shop.sign_in(&json!({ "sts": "pending" })), "`sts`");
}

#[test]
fn the_command_line_refuses_claims_that_users_may_write() {
    let shop = shop_with_staff();
    for claim in ["user_metadata.role", "https://a.test/user_metadata.role", "unsafe_metadata.role"] {
        for (option, value) in [
            ("--require", format!("{claim}=admin")),
            ("--role", format!("staff if sub=ann and {claim}!=guest")),
            ("--same-users --user-claim", claim.to_owned()),
            ("--same-users --user-claim", format!("sub per {claim}")),
        ] {
            shop.run_with(&format!("issuer set shop {option}"), &value).failed(2, &[claim, "app_metadata"]);
        }
    }
    let warnings = |line: &str| {
        let done = shop.run(line);
        done.ok();
        done.stderr
    };
    assert_eq!(warnings("issuer set shop --claim user_metadata.name --require app_metadata.role=a"), "");
    assert_eq!(warnings("issuer set shop --require email=*@a.test"), "");
    for claim in ["preferred_username", "custom:role"] {
        shop.run(&format!("issuer set shop --require {claim}=a")).failed(2, &[claim]);
    }
    let url = &shop.provider.url;
    let tenants = format!("work {url}/{{tenantid}} --audience app --keys-url {url}/keys --user-claim email");
    assert_has(&shop.add_issuer(&tenants).stderr, &["warning", "`email`", "any tenant"]);
    assert_eq!(warnings("issuer set work --require xms_edov=true"), "");
}

#[test]
fn a_stored_rule_on_a_claim_that_users_write_gives_no_right() {
    let shop = shop_with_staff();
    // Release 0.5.0 stored such rules.
    let store = |change: fn(&mut Issuer)| {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let client = Client::new([&shop.node.client]).unwrap().with_token(&shop.root).unwrap();
            let mut issuer = client.public_access().await.unwrap().issuers.remove(0);
            change(&mut issuer);
            client.set_issuer(issuer, true).await.unwrap();
        });
    };
    let claims = json!({ "user_metadata": { "role": "admin", "id": "bob" } });
    store(|issuer| issuer.add_role("staff", Some("user_metadata.role=admin")));
    assert_no_staff(&shop, &claims, &["\"staff\"", "users write the claim `user_metadata.role`"]);
    SOON.every_ms(200).until("doctor warns", || shop.run("doctor").text().contains("`user_metadata.role`"));
    store(|issuer| issuer.rules_mut().requirements.push("user_metadata.role=admin".into()));
    assert_invalid(shop.sign_in(&claims), "users write the claim `user_metadata.role`");
    store(|issuer| issuer.rules_mut().user_claim = "user_metadata.id".into());
    assert_invalid(shop.sign_in(&claims), "users write the claim `user_metadata.id`");
}

fn of_tenant(tenant: &str, id: &str) -> Value {
    json!({ "sub": id, "firebase": { "tenant": tenant } })
}

#[test]
fn equal_ids_in_two_tenants_are_two_users() {
    let shop = Shop::on(Node::temporary(&[]));
    let set = |claim: &str| shop.run_with("issuer set shop --same-users --user-claim", claim);
    let user = |claims: &Value| shop.sign_in(claims).json()["user"].clone();
    let of_project = json!({ "firebase": { "sign_in_provider": "password" } });
    assert_eq!(user(&of_project), "shop:ann");
    assert_invalid(shop.sign_in(&of_tenant("acme", "ann")), "sub per firebase.tenant");
    shop.run("issuer set shop --require firebase.tenant=acme,globex").ok();
    assert_invalid(shop.sign_in(&of_tenant("acme", "ann")), "`firebase.tenant`");
    shop.run("issuer set shop --no-requirements").ok();

    shop.run_with("issuer set shop --user-claim", "sub per firebase.tenant").failed(1, &["--same-users"]);
    for (exceptions, acme, globex) in [
        ("", "shop:acme/ann", "shop:globex/ann"),
        (" except acme,initech", "shop:ann", "shop:globex/ann"),
        (" except *", "shop:ann", "shop:ann"),
    ] {
        set(&format!("sub per firebase.tenant{exceptions}")).ok();
        assert_eq!(user(&of_tenant("acme", "ann")), acme);
        assert_eq!(user(&of_tenant("globex", "ann")), globex);
        assert_eq!(user(&of_project), "shop:ann");
        assert_invalid(shop.sign_in(&json!({ "sub": "globex/ann" })), "`sub` is \"globex/ann\"");
    }
    set("sub per firebase.tenant except acme").ok();
    assert_invalid(shop.sign_in(&of_tenant("acme", "globex/ann")), "slash");
    assert_invalid(shop.sign_in(&of_tenant("globex/a", "b")), "slash");
    assert_eq!(user(&of_tenant("globex", "a/b")), "shop:globex/a/b");

    set("sub per org").ok();
    assert_eq!(user(&json!({ "org": 7 })), "shop:7/ann");
    assert_invalid(shop.sign_in(&json!({})), "`org`");
    for claim in ["sub per a b", "sub per a except b, c", "sub per a except b,"] {
        set(claim).failed(2, &["cannot read the user claim"]);
    }
}

#[test]
fn an_issuer_of_one_tenant_keeps_its_names_and_passes_them_on_only_on_request() {
    let shop = Shop::on(Node::temporary(&[]));
    let url = &shop.provider.url;
    shop.add_issuer(&format!("acme {url} --audience own --require firebase.tenant=acme")).ok();
    let sign_in = |tenant: &str| shop.sign_in(&json!({ "aud": "own", "firebase": { "tenant": tenant } }));
    assert_eq!(sign_in("acme").json()["user"], "acme:ann");
    assert_invalid(sign_in("globex"), "`firebase.tenant`");
    shop.run("issuer set acme --require firebase.tenant=acme --require sub=ann").ok();
    for change in ["--require firebase.tenant=globex", "--no-requirements"] {
        shop.run(&format!("issuer set acme {change}")).failed(1, &["`firebase.tenant`", "--same-users"]);
    }
    shop.run("issuer remove acme").ok();
    let other = format!("acme {url} --audience own --require firebase.tenant=globex");
    shop.add_issuer(&other).failed(1, &["--same-users"]);
    shop.add_issuer(&format!("{other} --same-users")).ok();
    assert_eq!(sign_in("globex").json()["user"], "acme:ann");
}

#[test]
fn a_copy_of_an_unverified_address_identifies_no_user_and_reaches_no_machine() {
    const COPY: &str = "https://app.test/email";
    let shop = Shop::on(Node::temporary(&[]));
    let claims = |flag: bool| json!({ COPY: "x@a.test", "email_verified": flag });
    shop.run(&format!("issuer set shop --claim {COPY}")).ok();
    assert_has(shop.sign_in(&claims(true)).ok(), &["x@a.test"]);
    assert!(!shop.sign_in(&claims(false)).ok().contains("x@a.test"));

    shop.run(&format!("issuer set shop --user-claim {COPY} --same-users")).ok();
    assert_eq!(shop.sign_in(&claims(true)).json()["user"], "shop:x@a.test");
    assert_invalid(shop.sign_in(&claims(false)), "is not verified");
    shop.run("issuer set shop --user-claim login --same-users").ok();
    let named = json!({ "login": "x@a.test", "email": "x@a.test", "email_verified": false });
    assert_invalid(shop.sign_in(&named), "`login` is not verified");
}

#[test]
fn a_list_in_brackets_is_refused_where_it_would_exclude_nobody() {
    let shop = Shop::on(Node::temporary(&[]));
    let refused = shop.run_with("issuer set shop --require", "groups!=[banned,guests]");
    assert!(refused.code != 0 && refused.stderr.contains("`groups!=A,B`"), "{refused:?}");
    shop.run_with("issuer set shop --require", "groups!=\"[banned]\"").ok();
}
