//! Environments of one file, in one cluster and in several.

use std::fs;

use serde_json::{Value, json};

use super::{Checkout, FILE, Node, SECRET, assert_stopped, changes, records, run, run_with};
use crate::delivery::receiver::{Receiver, response};
use crate::delivery::wait_rows;
use crate::harness::process::{assert_has, component, directory, program};
use crate::users::provider::{Provider, key_set, send_as};
use crate::users::{enable, run_as};

const STAGING: &str = r#"
[env.staging]
machines.shop.settings = { history_age = "1h" }
machines.fees = false
issuers.login.audience = "test"

[env.staging.destinations.payments]
url = "https://sandbox.invalid"
secret = { env = "PAYMENTS_SECRET" }
headers = {}
"#;

#[test]
fn an_environment_has_its_own_parts_and_leaves_the_others_unchanged() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    checkout.write("statehouse.toml", &format!("{FILE}{STAGING}"));
    checkout.deploy(&node, "").ok();
    let plan = checkout.deploy(&node, "--env staging --dry-run");
    assert_has(
        plan.ok(),
        &["application shop@staging in the cluster ", &node.client, "leases_max=50", "history_age=1h"],
    );
    let steps = "create destination payments@staging, create machine shop@staging, create role \
        customer@staging, create role visitor@staging, set anonymous role visitor@staging, create issuer \
        login@staging";
    assert_eq!(checkout.steps(&node, "--env staging --unlisted revoke"), steps);
    assert_eq!(checkout.steps(&node, "--env staging"), "");
    assert_eq!(checkout.steps(&node, "--unlisted revoke"), "");
    run(&node, "call shop@staging open ann a").ok();

    // Only an environment's own clients name it.
    let has_suffix = |folder: &str| {
        let files = fs::read_dir(checkout.path(folder)).unwrap().map(|entry| entry.unwrap().path());
        files.flat_map(fs::read_to_string).any(|text| text.contains("shop@staging"))
    };
    fs::remove_dir_all(checkout.path("client")).unwrap();
    assert_has(checkout.deploy(&node, "--env staging").ok(), &["it calls shop;", "the machine shop@staging"]);
    checkout.edit(
        "machines.fees = false",
        "machines.fees = false\nmachines.shop.clients = { lang = 'python', out = 'own' }",
    );
    assert_eq!(checkout.steps(&node, "--env staging"), "write client ./own");
    assert_eq!(["client", "own"].map(has_suffix), [false, true]);

    checkout.edit("audience = \"test\"", "audience = \"shop\"");
    checkout.edit("sandbox.invalid", "pay.invalid/hidden-path");
    checkout.edit("headers = {}", "headers = { Authorization = { file = \"key.txt\" } }");
    assert_stopped(
        checkout.deploy(&node, "--env staging"),
        &["would open the other", "tell the environments apart"],
    );
}

#[test]
fn a_client_for_an_environment_differs_only_in_its_default_machine() {
    let checkout = Checkout::new();
    for language in ["ts", "python", "go", "rust"] {
        let [plain, staging] = ["shop", "shop@staging"].map(|name| {
            let folder = directory();
            let mut command = program();
            command.args(["client", "generate", name, "--lang", language, "--out=.", "--interface"]);
            let done = run_with(command.arg(checkout.path("fees.wasm")).current_dir(&folder), b"");
            let read = |path| format!("{path}\n{}", fs::read_to_string(folder.path().join(path)).unwrap());
            String::from_iter(done.ok().lines().map(read))
        });
        assert!(staging.contains("\"shop@staging\""), "{language}");
        let words =
            |text: &str| String::from_iter(text.replace("@staging", "").replace("//", "").split_whitespace());
        assert!(words(&staging) == words(&plain), "{language}");
    }
}

#[test]
fn messages_and_webhooks_stay_in_their_environment() {
    let (node, checkout, backups) = (Node::temporary(&[]), Checkout::new(), directory());
    let [live, sandbox] = [(); 2].map(|()| Receiver::start(|_, _| Some(response(200, "", ""))));
    let destination =
        |url: &str| format!("{{ url = {url:?}, secret.env = \"PAYMENTS_SECRET\", machines = \"*\" }}");
    let (module, of_live, of_sandbox) =
        (component("courier"), destination(&live.url), destination(&sandbox.url));
    let file = format!(
        "machines = {{ a.module = {module:?}, b.module = {module:?}, vault.module = {module:?} }}
        destinations = {{ payments = {of_live}, mail = {of_live} }}
        [env.staging]
        machines.vault = false
        destinations = {{ payments = {of_sandbox}, mail = false }}"
    );
    checkout.write("statehouse.toml", &file);
    checkout.deploy(&node, "").ok();
    checkout.deploy(&node, "--env staging").ok();
    let location = backups.path().to_str().unwrap();
    node.run(["backup", location]).ok();
    let commands = [
        ("ask b note test", "answered"),
        ("call payments test", "answered"),
        ("ask vault note test", "no machine is called \"vault@staging\""),
        ("call mail test", "no destination is called \"mail@staging\""),
    ];
    for (position, (command, outcome)) in commands.into_iter().enumerate() {
        node.run(["apply", "a@staging", command]).ok();
        assert_has(&wait_rows(&node, "a@staging", position + 1)[position], &[outcome]);
    }
    assert_has(&wait_rows(&node, "b@staging", 1)[0], &["test from=a at="]);
    assert_eq!([run(&node, "query b log").ok(), run(&node, "query vault log").ok()], ["", ""]);
    node.run(["apply", "a", "send b@staging note real"]).failed(1, &["bad-name"]);
    node.run(["apply", "a", "call payments real"]).ok();
    wait_rows(&node, "a", 1);

    node.run(["restore", location, "--machine", "a", "--as", "copy@staging"]).ok();
    run(&node, "outbox resume copy@staging").ok();
    node.run(["apply", "copy@staging", "call payments copied"]).ok();
    wait_rows(&node, "copy@staging", 1);
    let bodies = |receiver: &Receiver| Vec::from_iter(receiver.requests().into_iter().map(|it| it.body));
    assert_eq!(bodies(&live), ["real"]);
    assert_eq!(bodies(&sandbox), ["test", "copied"]);
    node.run(["destination", "set", "mail", &live.url, "--machine", "a@staging"])
        .failed(1, &["stay in their"]);

    run(&node, "machine delete b@staging --yes").ok();
    let preview = node.run(["restore", location, "--machine", "b@staging", "--dry-run", "--json"]);
    assert_has(preview.ok(), &[r#""sender":"a@staging""#, r#""receiver":"b@staging""#, r#""lost":1"#]);
}

#[test]
fn users_have_rights_only_in_their_environment_and_machines_see_the_roles_of_the_file() {
    let (node, checkout) = (Node::temporary(&[]), Checkout::new());
    let (root, provider) = (enable(&node), Provider::start());
    let file = format!(
        r#"machines.app.module = {:?}
        roles.moderator.grants = {{ right = "call", machine = "*", functions = "*" }}
        roles.visitor.anonymous = true
        roles.visitor.grants = {{ right = "call", machine = "*", functions = "notes" }}
        [issuers.login]
        url = {:?}
        audience = "app"
        roles = "moderator"
        claims = "verified"
        keys.file = "keys.json"
        [env.staging]
        issuers.login.audience = "test"
        roles.visitor.grants = {{ right = "call", machine = "*", functions = "whoami" }}"#,
        component("visitors"),
        provider.url
    );
    checkout.write("statehouse.toml", &file);
    checkout.write("keys.json", &key_set(&[1]));
    checkout.deploy(&node, &format!("--token={root}")).ok();
    checkout.deploy(&node, &format!("--token={root} --env staging")).ok();
    let [real, tester] =
        ["app", "test"].map(|it| provider.sign(1, &json!({}), &json!({ "aud": it, "verified": true })));
    run_as(&node, &root, &["user", "add", "bob", "--role", "moderator@staging", "--no-password"]).ok();
    let bob = run_as(&node, &root, &["token", "create", "bob"]).ok().to_owned();
    let get =
        |token: &str, path: &str| send_as(&node.http, token, &format!("GET /v1/machines/{path}"), &[], "");
    for (token, own, other, role) in [
        (real.as_str(), "app", "app@staging", "moderator"),
        (&tester, "app%40staging", "app", "moderator"),
        (&bob, "app@staging", "app", "moderator"),
        ("", "app@staging", "app", "visitor"),
    ] {
        let caller: Value = get(token, &format!("{own}/whoami")).json();
        assert_eq!(caller["roles"], json!([role]), "{caller}");
        assert_eq!(get(token, &format!("{other}/whoami")).status, if token.is_empty() { 401 } else { 403 });
    }
    // A moderator of the other environment is none in this one.
    let roles = ["--role", "moderator", "--role", "visitor@staging"];
    run_as(&node, &root, &[&["user", "add", "eve", "--no-password"][..], &roles].concat()).ok();
    let eve = run_as(&node, &root, &["token", "create", "eve"]).ok().to_owned();
    assert_eq!(get(&eve, "app@staging/whoami").json()["roles"], json!(["visitor"]));
    run_as(&node, &tester, &["call", "app@staging", "moderate"]).ok();
    assert_eq!(get("", "app@staging/notes").status, 401);
    let grant = ["role", "grant", "visitor@staging", "manage", "--machine", "app@staging"];
    run_as(&node, &root, &grant).failed(1, &["only `call`"]);
    run_as(&node, &root, &["auth", "anonymous", "--env", "staging", "moderator"])
        .failed(1, &["outside the environment staging", "*@staging"]);
    // Grants by hand open nothing outside, either.
    for role in ["visitor@staging", "moderator@staging"] {
        run_as(&node, &root, &["role", "grant", role, "call", "--machine", "app", "--function", "*"]).ok();
    }
    assert_eq!([get("", "app/whoami").status, get(&tester, "app/whoami").status], [401, 403]);
    run_as(&node, &root, &["auth", "anonymous", "visitor@staging"]).failed(2, &["--env staging"]);
    run_as(&node, &root, &["auth", "anonymous", "--env", "staging", "--none"]).ok();
    assert_eq!([get("", "app@staging/whoami").status, get("", "app/notes").status], [401, 200]);
}

#[test]
fn an_environment_with_endpoints_is_deployed_only_to_them() {
    let (production, staging, checkout) = (Node::temporary(&[]), Node::temporary(&[]), Checkout::new());
    let own = format!("[env.staging]\nendpoints = [{:?}]\nsuffix = false", staging.client);
    checkout.write("statehouse.toml", &format!("machines.kv.module = \"builtin:kv\"\n{own}"));
    checkout.deploy(&production, "--env staging").failed(2, &[&staging.client, &production.client]);
    checkout
        .deploy(&staging, &format!("--env staging --endpoints {}", production.client))
        .failed(2, &["not at"]);
    let mut command = checkout.command(&production, "--env staging --json");
    let plan = run_with(command.env("STATEHOUSE_ENDPOINTS", ""), b"").json();
    assert_eq!(plan["cluster"]["endpoints"], json!([staging.client]));
    assert_eq!(records(&staging)[0]["machines"], json!(["kv"]));
    assert_eq!(records(&production), json!([]));
    assert_stopped(checkout.deploy(&staging, ""), &["kv is a part of the application kv@staging"]);
}

#[test]
fn a_mistake_in_an_environment_changes_nothing() {
    let (node, checkout) = (Node::audited(&[]), Checkout::new());
    let (fees, secret) = ("machines.fees = false", "secret = { env = \"PAYMENTS_SECRET\" }");
    for (old, new, advice) in [
        ("staging", "stagin", "did you mean \"stagin\"?"),
        ("staging", "Staging", "a-z"),
        ("machines.fees", "machine.fees", "did you mean \"machines\"?"),
        ("machines.fees", "machines.fee", "did you mean \"fees\"?"),
        ("history_age", "history_ag", ":31: env.staging.machines.shop.settings.history_ag"),
        ("false", "true", "expected a table"),
        (fees, "suffix = false", "its `endpoints`"),
        (fees, "roles.ops.grants = [{ right = \"administer\" }]", "beyond the environment"),
        ("issuers.login.audience = \"test\"", "", "own `url` or `audience` for login"),
        ("url = \"https://sandbox.invalid\"", "", "own `url` for payments"),
        (secret, "", "own `secret`"),
        (secret, &format!("secret = {SECRET:?}"), "does not belong"),
        ("headers = {}", "", "own `headers`"),
    ] {
        checkout.write("statehouse.toml", &format!("{FILE}{}", STAGING.replace(old, new)));
        checkout.deploy(&node, "--env staging").failed(2, &[advice]);
    }
    assert_eq!(changes(&node), 0);
}
