//! The rules of issuers in the file, another provider under their names, and limits that the file lacks.

use serde_json::json;

use super::{Checkout, Node, SECRET, assert_stopped, run};
use crate::harness::process::{assert_has, program};
use crate::module::dev::Dev;
use crate::users::provider::Provider;

const STAFF: &str = r#"roles = ["customer", "visitor if o.rol=admin"]"#;

#[test]
fn another_provider_is_refused_also_after_the_issuer_was_removed() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.deploy(&node, "").ok();
    checkout.edit("login.invalid", "staging.invalid");
    let refusal = ["nothing was changed", "https://login.invalid", "--same-users"];
    assert_stopped(checkout.deploy(&node, "--unlisted revoke"), &refusal);
    run(&node, "issuer remove login").ok();
    assert_stopped(checkout.deploy(&node, "--dry-run"), &refusal);
    assert_eq!(checkout.steps(&node, "--same-users"), "create issuer login");
}

#[test]
fn limits_and_requirements_of_an_operator_need_a_decision() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.deploy(&node, "").ok();
    run(&node, "issuer set login --limit state-bytes=1KiB").ok();
    run(&node, "auth anonymous visitor --limit query-rate=7").ok();
    assert_stopped(checkout.deploy(&node, ""), &["state-bytes=1024", "query-rate=7", "--unlisted"]);
    run(&node, "issuer set login --require hd=a.test").ok();
    assert_stopped(checkout.deploy(&node, ""), &["requires `hd=a.test`"]);
    assert_eq!(checkout.steps(&node, "--unlisted keep"), "");
    assert_eq!(checkout.steps(&node, "--unlisted revoke"), "set anonymous role visitor, change issuer login");
    assert_eq!(checkout.steps(&node, ""), "");
}

#[test]
fn a_claim_that_users_write_or_may_write_is_refused() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.edit(r#"roles = ["customer"]"#, &STAFF.replace("o.rol", "user_metadata.role"));
    checkout.deploy(&node, "").failed(2, &["issuers.login", "`user_metadata.role`", "app_metadata"]);
    checkout.edit("user_metadata.role", "nickname");
    checkout.deploy(&node, "").failed(2, &["`nickname`", "nickname_verified=true,missing"]);
}

#[test]
fn an_environment_gets_all_rules_of_the_file() {
    let (node, checkout, provider) = (Node::temporary(&[]), Checkout::new(), Provider::start());
    let keys_url = format!("{}/keys", provider.url);
    checkout.write("ca.pem", &provider.certificate);
    checkout.edit("https://login.invalid", &provider.url);
    checkout.edit(r#"roles = ["customer"]"#, STAFF);
    let rules = format!(
        "keys_url = {keys_url:?}\nca = {{ file = 'ca.pem' }}\nuser_claim = 'uid'\nrequire = 'hd'\n\
         [env.test]\ndestinations.payments = false\nissuers.login.audience = 'none'"
    );
    checkout.edit(r#"keys = { file = "keys.json" }"#, &rules);
    checkout.deploy(&node, "--env test").failed(2, &["issuers.login.require", "CLAIM=VALUE"]);
    checkout.edit("'hd'", "'hd=a'");
    checkout.deploy(&node, "--env test").ok();
    let issuer = run(&node, "issuer show login@test --json").json();
    assert_eq!(
        json!(["audiences", "roles", "require", "user_claim", "keys_url"].map(|key| &issuer[key])),
        json!([["none"], ["customer@test", "visitor@test if o.rol=admin"], ["hd=a"], "uid", keys_url])
    );
    assert_eq!(checkout.steps(&node, "--env test"), "");
    checkout.edit("'hd=a'", "'hd=a,b'");
    assert_has(checkout.deploy(&node, "--env test --dry-run").ok(), &["require [\"hd=a,b\"] instead of"]);
    checkout.edit(STAFF, r#"roles = ["customer"]"#);
    assert_stopped(checkout.deploy(&node, "--env test"), &["gives the role \"visitor@test\""]);
}

#[test]
fn the_claims_of_a_developer_give_the_roles_of_the_file() {
    let checkout = Checkout::new();
    checkout.edit(r#"roles = ["customer"]"#, STAFF);
    let mut command = program();
    command.args(["module", "dev", "--no-checks"]).env("STATEHOUSE_CACHE_DIR", checkout.path("cache"));
    let mut dev = Dev::start(command.env("PAYMENTS_SECRET", SECRET).current_dir(checkout.path("")));
    dev.next("configured");
    dev.run(&["call", "shop", "open", "ann", "a", "--as", "ann"]).ok();
    let balance = |claims| dev.run(&["call", "shop", "balance", "ann", "--as", "ann", "--claims", claims]);
    balance(r#"{"o":{"rol":"member"}}"#).failed(1, &["no role"]);
    balance(r#"{"o":{"rol":"admin"}}"#).ok();
}
