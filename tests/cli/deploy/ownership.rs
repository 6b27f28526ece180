//! The records of applications: rights that leave a file, the parts of others, and renamed machines.
//!
//! After `application forget`, a cluster is as release 0.4.0 would have left it.

use serde_json::json;

use super::{Checkout, FILE, Node, Variant, assert_stopped, changes, records, run};
use crate::harness::process::{assert_has, directory};
use crate::users::{add, enable};

const PAYMENTS: &str = r#"[destinations.payments]
url = "https://live.invalid"
secret = { env = "PAYMENTS_SECRET" }
machines = ["*"]"#;
const VISITOR: &str = r#"[roles.visitor]
anonymous = true
grants = [{ right = "call", machine = "*", functions = ["deposit"] }]"#;
const STAFF: &str = r#"[roles.staff]
grants = [{ right = "command", machine = "shop" }]"#;

/// Gives the project's own file these tables.
fn describe_project(checkout: &Checkout, tables: &str) {
    let project = "name = \"shop\"\nlanguage = \"other\"\nworld = \"stored\"\n";
    checkout.write("shop/statehouse.toml", &format!("{project}{tables}"));
}

#[test]
fn a_second_name_does_not_redirect_the_webhooks_of_the_first() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    let deploy = |host: &str, options: &str| {
        describe_project(&checkout, &PAYMENTS.replace("live", host));
        checkout.deploy(&node, &format!("shop {options}"))
    };
    deploy("live", "--name prod").ok();
    assert_stopped(
        deploy("sandbox", "--name staging"),
        &["payments` also affects the application prod", "--env"],
    );
    run(&node, "application forget prod").ok();
    run(&node, "application forget prod").failed(1, &["prod"]);
    assert_stopped(deploy("sandbox", "--name staging"), &["also affects the machine prod"]);
    // Sharing it unchanged gives no right to change it later.
    deploy("live", "--name staging").ok();
    assert_stopped(deploy("sandbox", "--name staging"), &["also affects the machine prod"]);
    assert_has(run(&node, "destination list").ok(), &["live.invalid"]);

    deploy("moved", "--name prod --change-shared").ok();
    assert_has(run(&node, "destination list").ok(), &["moved.invalid"]);
    describe_project(&checkout, "");
    assert_stopped(checkout.deploy(&node, "shop --name staging --unlisted revoke"), &["stays open"]);
}

#[test]
fn a_new_wildcard_under_a_second_name_does_not_open_the_first() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.deploy(&node, "shop --name prod").ok();
    for tables in [VISITOR, PAYMENTS] {
        describe_project(&checkout, tables);
        assert_stopped(checkout.deploy(&node, "shop --name staging"), &["also affects the machine prod"]);
    }
}

#[test]
fn the_only_role_of_a_project_is_revoked_or_refused_once_it_leaves_the_file() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    let root = enable(&node);
    let ci = add(&node, &root, "ci", &[&["manage", "query", "--machine", "shop"]]);
    let deploy =
        |token: &str, options: &str| checkout.deploy(&node, &format!("shop --token={token} {options}"));
    let roles = || run(&node, &format!("role list --json --token={root}")).json();
    let before = roles();
    for role in [&VISITOR.replace('*', "shop"), VISITOR, STAFF] {
        describe_project(&checkout, role);
        deploy(&root, "").ok();
        describe_project(&checkout, "");
        assert_stopped(deploy(&root, ""), &["nothing was changed", "--unlisted revoke"]);
        assert_stopped(deploy(&ci, ""), &["has left the file", "administrator"]);
        deploy(&ci, "--machines-only").ok();
        run(&node, &format!("application forget shop --token={ci}")).failed(1, &["administer"]);
        deploy(&root, "--unlisted revoke").ok();
        assert_eq!(roles(), before);
        run(&node, "call shop deposit ann 1").failed(1, &["log in"]);
        assert_eq!(deploy(&ci, "").ok(), "nothing to change");
    }
    let outsider = add(&node, &root, "outsider", &[&["manage", "--machine", "other"]]);
    assert_eq!(run(&node, &format!("application list --json --token={outsider}")).ok(), "[]");
}

#[test]
fn without_a_record_a_public_wildcard_is_revoked_on_request() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.deploy(&node, "shop").ok();
    for line in [
        "role add visitor",
        "role grant visitor call --machine * --function deposit",
        "auth anonymous visitor",
    ] {
        run(&node, line).ok();
    }
    assert_eq!(checkout.steps(&node, "shop"), "");
    assert_eq!(checkout.steps(&node, "shop --unlisted revoke"), "revoke grants visitor");
}

#[test]
fn the_parts_of_another_application_are_not_changed_in_passing() {
    let (node, checkout, other) = (Node::audited(&[]), Checkout::new(), Checkout::new());
    checkout.deploy(&node, "").ok();
    assert_eq!(checkout.steps(&node, "shop"), "", "one project is deployed alone");
    assert_stopped(checkout.deploy(&node, "shop --unlisted revoke"), &["affects the application shop"]);
    let recorded = records(&node);
    let tables = &FILE[FILE.find("[roles").unwrap()..].replace("shop", "blog").replace("visitor", "reader");
    other.write("statehouse.toml", &format!("[machines.blog]\npath = \"shop\"\n{tables}"));
    let before = changes(&node);
    assert_stopped(
        other.deploy(&node, ""),
        &["with `--unlisted revoke`: ", "grants of customer` also affects"],
    );
    assert_eq!(changes(&node), before);
    for owner in ["application", "machine"] {
        let before = changes(&node);
        let steps = ["destination payments", "grants of customer", "anonymous role reader", "issuer login"];
        let findings = steps.map(|step| format!("{step}` also affects the {owner} shop"));
        assert_stopped(other.deploy(&node, "--unlisted revoke"), &findings.each_ref().map(String::as_str));
        assert_eq!(changes(&node), before);
        assert_eq!(run(&node, "application forget shop").code, i32::from(owner == "machine"));
    }
    assert_eq!(checkout.deploy(&node, "").ok(), "nothing to change");
    assert_eq!(records(&node), recorded);
}

#[test]
fn the_machine_of_another_application_is_not_rehearsed_without_consent() {
    let (node, checkout, other) = (Node::temporary(&[]), Checkout::new(), Checkout::new());
    checkout.deploy(&node, "").ok();
    let modules = || run(&node, "module list --json").json().as_array().unwrap().len();
    let before = modules();
    other.save("fees.wasm", Variant::RemovedFunction);
    other.write("statehouse.toml", "application = \"blog\"\n[machines.fees]\nmodule = \"fees.wasm\"");
    assert_stopped(other.deploy(&node, ""), &["is a part of the application shop", "was not checked"]);
    assert_eq!(modules(), before);
    assert_stopped(other.deploy(&node, "--change-shared"), &["would break clients"]);
}

#[test]
fn a_renamed_machine_starts_empty_only_on_request() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    let file = "[machines.shop]\npath = \"shop\"\n[machines.kv]\nmodule = \"builtin:kv\"";
    checkout.write("statehouse.toml", file);
    checkout.deploy(&node, "").ok();
    let refusal = "store would start empty, and the same project runs as the machine shop";
    checkout.write("statehouse.toml", "[machines.store]\npath = \"shop\"");
    assert_stopped(checkout.deploy(&node, "--dry-run"), &[refusal]);

    checkout.write("statehouse.toml", &file.replace(".shop", ".store"));
    assert_stopped(
        checkout.deploy(&node, ""),
        &[refusal, "kv is a part of the application shop", "`application = "],
    );
    checkout.edit("[machines.store]", "application = \"shop\"\n[machines.store]");
    assert_stopped(checkout.deploy(&node, ""), &[refusal, "--accept-data-loss"]);
    let done = checkout.deploy(&node, "--accept-data-loss");
    assert!(done.ok().ends_with("deployed"));
    assert_has(&done.stderr, &["the machine shop has left the file"]);
    assert_eq!(records(&node)[0]["machines"], json!(["kv", "store"]));
}

#[test]
fn a_record_survives_a_restart_and_a_restore() {
    let (node, checkout, backups) = (Node::temporary(&[]), Checkout::new(), directory());
    let location = backups.path().to_str().unwrap();
    describe_project(&checkout, &format!("{VISITOR}\n[env.staging]"));
    checkout.deploy(&node, "shop --env staging").ok();
    let recorded = records(&node);
    assert_eq!(recorded[0]["roles"], json!(["visitor@staging"]));
    node.kill_and_restart(&[]).run(["backup", location]).ok();

    // The new cluster's own record must not pass for roles of its own.
    let node = Node::temporary(&[]);
    checkout.write("statehouse.toml", "[machines.kv]\nmodule = \"builtin:kv\"");
    checkout.deploy(&node, "").ok();
    node.run(["restore", location]).ok();
    assert_eq!(records(&node)[1], recorded[0]);
    assert_eq!(checkout.steps(&node, "shop --env staging"), "");
    describe_project(&checkout, "[env.staging]");
    let steps =
        "revoke grants visitor@staging, revoke anonymous role visitor@staging, delete role visitor@staging";
    assert_eq!(checkout.steps(&node, "shop --env staging --unlisted revoke"), steps);
}
