//! No end user becomes another: by a change of the issuers, or by a global of the machine.

use futures_util::future;
use serde_json::json;
use statehouse::{Client, Outcome};

use super::issuers::watch;
use super::provider::{Shop, ask, assert_invalid, key_set, send_as};
use crate::harness::process::{Node, write_file};
use crate::harness::wait::SOON;
use crate::text::{component_of, guest_text};

#[test]
fn another_provider_or_user_claim_gets_a_name_only_on_request() {
    let shop = Shop::on(Node::temporary(&[]));
    let (url, keys) = (&shop.provider.url, write_file(shop.node.directory(), "keys.json", key_set(&[1])));
    shop.run("issuer remove shop").ok();
    let add = format!("issuer add shop {url}/staging --audience app --role customer --keys {keys}");
    shop.run(&add).failed(1, &[url, "get their data", "--same-users"]);
    shop.add_issuer(&format!("shop {url}/ --audience app")).ok();
    for change in
        [format!("--url {url}/staging"), format!("--keys-url {url}/keys"), "--user-claim uid".into()]
    {
        shop.run(&format!("issuer set shop {change}")).failed(1, &["--same-users"]);
    }

    shop.run("issuer set shop --user-claim uid --same-users").ok();
    assert_eq!(shop.sign_in(&json!({ "uid": 17 })).json()["user"], "shop:17");
    assert_invalid(shop.sign_in(&json!({})), "`uid`");
    shop.run("issuer set shop --user-claim email --same-users").ok();
    assert_eq!(shop.sign_in(&json!({ "email": "a@b", "email_verified": true })).json()["user"], "shop:a@b");
    assert_invalid(shop.sign_in(&json!({ "email": "a@b", "email_verified": false })), "not verified");
    shop.run("issuer remove shop").ok();
    shop.run(&format!("{add} --same-users")).ok();
}

#[test]
fn a_token_for_two_issuers_belongs_to_that_of_its_client() {
    let shop = Shop::on(Node::temporary(&[]));
    let claims = |client| json!({ "aud": ["backoffice", "app"], "azp": client });
    shop.run("role grant customer watch --machine app").ok();
    let cached = shop.provider.sign(1, &json!({}), &claims("third"));
    let events = watch(&shop.node, &cached);
    shop.add_issuer(&format!("backoffice {} --audience backoffice", shop.provider.url)).ok();
    assert_eq!(shop.sign_in(&claims("app")).json()["user"], "shop:ann");
    assert_eq!(shop.sign_in(&claims("backoffice")).json()["user"], "backoffice:ann");
    assert_invalid(ask(&shop.node, &cached, "GET whoami", ""), "backoffice and shop");
    events.ends_with("UNAUTHENTICATED");
}

#[test]
fn a_key_gives_its_answer_to_a_renewed_token_and_not_to_another_organization() {
    let shop = Shop::on(Node::temporary(&[]));
    shop.run("role grant customer command --machine app").ok();
    for (path, body) in [("sign-in", ""), ("-/apply", r#"{"sign-in":{}}"#)] {
        shop.run("issuer set shop --claim org,groups,sid").ok();
        let call = |org: Option<&str>, groups: [u8; 2], sid: u8| {
            let claims = json!({ "org": org, "groups": groups, "sid": sid, "unlisted": sid });
            let (token, key) =
                (shop.provider.sign(1, &json!({}), &claims), format!("idempotency-key: #1:{path}"));
            send_as(&shop.node.http, &token, &format!("POST /v1/machines/app/{path}"), &[&key], body)
        };
        let first = call(Some("acme"), [1, 2], 1);
        for other in [Some("globex"), None] {
            call(other, [1, 2], 1).problem(422, "KEY_REUSED", &["another organization"]);
        }
        assert_eq!(call(Some("acme"), [2, 1], 2).ok(), first.ok());
        shop.run("issuer set shop --claim org").ok();
        assert_eq!(call(Some("acme"), [1, 2], 1).ok(), first.ok());
    }
}

/// A guest that asks for its user only once in an instance, and answers with that name.
pub fn leaking_guest() -> Vec<u8> {
    let items = r#"(import "statehouse:machine/identity@0.1.0" "user" (func $user (param i32)))"#;
    let apply = "(if (i32.eqz (i32.load8_u (i32.const 200))) (then (call $user (i32.const 200))))
        (call $answer (i32.load (i32.const 204)) (i32.load (i32.const 208)))";
    component_of(&guest_text(items, apply, "(call $ok)"), &[], "stored-extended")
}

#[test]
fn a_global_gives_no_command_another_user() {
    let shop = Shop::on(Node::temporary(&[]));
    let module = write_file(shop.node.directory(), "guest.wasm", leaking_guest());
    shop.run(&format!("machine create leaky --module {module}")).ok();
    shop.run("role grant customer command --machine leaky").ok();
    let call = async |user: u32| {
        let token = shop.provider.token(1, &user.to_string());
        let client = Client::new([&shop.node.client]).unwrap().with_token(&token).unwrap();
        for _ in 0..5 {
            let applied = client.apply("leaky", "me").await.unwrap();
            assert_eq!(applied.outcome, Outcome::Ok(format!("shop:{user}").into()));
        }
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    SOON.until("two users share a batch", || {
        runtime.block_on(future::join_all((0..40).map(&call)));
        let metrics = send_as(&shop.node.http, &shop.root, "GET /metrics", &[], "");
        let total = |part: &str| -> f64 {
            let name = format!("statehouse_batch_operations_{part}");
            let lines = metrics.text().lines().filter(|line| line.starts_with(&name));
            lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
        };
        total("sum") > total("count") + 100.0
    });
}
