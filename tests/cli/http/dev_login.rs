//! The login for development: its code flow, its key, and the clients and pages that it refuses.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::wire::{Reply, send};
use super::{bearer, get};
use crate::harness::process::{Node, assert_has, component, directory, offline, program};
use crate::users::enable;

const PAGE: &str = "http://localhost:5173";
/// The example of RFC 7636, appendix B.
const VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
const AUTHORIZE: &str = "/dev-login/authorize?client_id=app&response_type=code&state=a%26b&nonce=n&\
    code_challenge_method=S256&code_challenge=E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";
const DISCOVERY: &str = "GET /dev-login/.well-known/openid-configuration";

fn dev(data: &Path, origins: &str) -> Node {
    let mut dev = program();
    dev.args(["dev", "--json", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    Node::start(dev.args(["--http-origins", origins, "--data-dir"]).arg(data))
}

fn submit(node: &Node, redirect_uri: &str, headers: &[&str], name: &str) -> Reply {
    send(
        &node.http,
        &format!("POST {AUTHORIZE}&redirect_uri={redirect_uri}"),
        headers,
        format!("name={name}"),
    )
}

/// Logs in, and returns the form that exchanges the code.
fn code_grant(node: &Node, name: &str) -> String {
    let location = &submit(node, PAGE, &["origin: http://localhost"], name).headers["location"];
    let code = location.strip_prefix(&format!("{PAGE}/?")).unwrap().strip_suffix("&state=a%26b").unwrap();
    format!("grant_type=authorization_code&{code}&client_id=app&redirect_uri={PAGE}&code_verifier={VERIFIER}")
}

fn exchange(node: &Node, form: &str) -> Reply {
    send(&node.http, "POST /dev-login/token", &[&format!("origin: {PAGE}")], form)
}

#[track_caller]
fn refused(reply: &Reply, status: u16, part: &str) {
    assert!(reply.status == status && !reply.headers.contains_key("location"), "{reply:?}");
    assert_has(reply.text(), &[part]);
}

#[test]
fn a_login_outlasts_a_restart_and_means_nothing_to_serve() {
    let data = directory();
    let node = dev(data.path(), PAGE).with_machine("bank", &component("visitors"));
    assert_eq!(send(&node.http, DISCOVERY, &[], "").json()["issuer"], "http://localhost/dev-login");
    let key = send(&node.http, "GET /dev-login/keys", &[], "").json()["keys"][0].take();
    assert!(key["x"].is_string() && key["d"].is_null(), "{key}");
    let form = send(&node.http, &format!("GET {AUTHORIZE}&redirect_uri={PAGE}"), &[], "");
    assert_has(form.ok(), &[r#"name="name""#]);
    assert_has(&form.headers["content-security-policy"], &["frame-ancestors 'none'"]);

    let grant = code_grant(&node, "Zo%C3%AB+K");
    let issued = exchange(&node, &grant);
    assert_eq!(issued.headers["access-control-allow-origin"], PAGE);
    refused(&exchange(&node, &grant), 400, "invalid_grant");
    let issued = issued.json();
    let [access, id, refresh] =
        ["access_token", "id_token", "refresh_token"].map(|name| issued[name].as_str().unwrap());
    let claims = URL_SAFE_NO_PAD.decode(id.split('.').nth(1).unwrap()).unwrap();
    let claims: Value = serde_json::from_slice(&claims).unwrap();
    assert_eq!(json!([claims["aud"], claims["nonce"], claims["name"]]), json!(["app", "n", "Zoë K"]));
    let user_info = |token| send(&node.http, "GET /dev-login/userinfo", &[&bearer(token)], "");
    assert_eq!(user_info(access).json()["sub"], "Zoë K");
    refused(&user_info(refresh), 401, "invalid_token");
    get(&node, "whoami", &[&bearer(refresh)]).problem(401, "UNAUTHENTICATED", &[]);
    assert_has(node.run(["call", "bank", "whoami", "--as", "bob"]).ok(), &["dev:bob"]);

    node.stop();
    let node = dev(data.path(), PAGE);
    let renew =
        |token| exchange(&node, &format!("grant_type=refresh_token&client_id=app&refresh_token={token}"));
    refused(&renew(access), 400, "invalid_grant");
    for token in [access, id, renew(refresh).json()["id_token"].as_str().unwrap()] {
        assert_eq!(get(&node, "whoami", &[&bearer(token)]).json()["user"], "dev:Zoë K");
    }
    // With users, only an issuer's roles give rights.
    enable(&node);
    get(&node, "whoami", &[&bearer(access)]).problem(403, "PERMISSION_DENIED", &[]);

    node.stop();
    let mut serve = program();
    serve.args(["serve", "--json", "--name", "node-1", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let node = Node::start(serve.args(["--peer", "127.0.0.1:0", "--data-dir"]).arg(data.path()));
    refused(&send(&node.http, DISCOVERY, &[], ""), 404, "statehouse dev");
    get(&node, "whoami", &[&bearer(access)]).problem(401, "UNAUTHENTICATED", &[]);
    node.run(["call", "bank", "whoami", "--as", "bob"]).failed(1, &["`--as` needs"]);
    node.run(["login", "bob", "--dev"]).failed(1, &["`--dev` needs"]);
}

#[test]
fn foreign_pages_addresses_and_proxies_get_no_code_even_if_all_origins_are_allowed() {
    let data = directory();
    let node = dev(data.path(), "*");
    for header in ["origin: https://other.example", "origin: null", "host: other.example", "via: 1.1 proxy"] {
        for reply in [send(&node.http, DISCOVERY, &[header], ""), submit(&node, PAGE, &[header], "ann")] {
            refused(&reply, 403, "access_denied");
            assert!(!reply.headers.contains_key("access-control-allow-origin"));
        }
    }
    refused(&submit(&node, PAGE, &[&format!("origin: {PAGE}")], "ann"), 403, "own form");
    let log_out =
        |uri| send(&node.http, &format!("GET /dev-login/logout?post_logout_redirect_uri={uri}"), &[], "");
    for (uri, status) in [
        ("https://other.example", 403),
        ("http://localhost.other.example", 403),
        ("http://localhost:5173@other.example", 403),
        ("http://other.example%5C@localhost", 403),
        ("//other.example", 400),
        ("javascript://localhost/", 400),
    ] {
        refused(&submit(&node, uri, &[], "ann"), status, "error");
        refused(&log_out(uri), status, "error");
    }
    assert_eq!(log_out(PAGE).headers["location"], format!("{PAGE}/"));
    let silent = format!("GET {AUTHORIZE}&redirect_uri={PAGE}/?a=1&prompt=none&response_mode=fragment");
    let location = format!("{PAGE}/?a=1#error=login_required&state=a%26b");
    assert_eq!(send(&node.http, &silent, &[], "").headers["location"], location);
    refused(&send(&node.http, &silent.replace("S256", "plain"), &[], ""), 400, "PKCE");
    refused(&submit(&node, PAGE, &[], "a%0Ab"), 400, "control characters");
    for field in ["code_verifier", "redirect_uri", "client_id"] {
        let form = code_grant(&node, "ann").replace(&format!("&{field}="), &format!("&{field}=x"));
        refused(&exchange(&node, &form), 400, field);
    }
    let without_form = send(&node.http, "POST /v1/login", &[], r#"{"user": "dev:ann", "password": ""}"#);
    without_form.problem(403, "PERMISSION_DENIED", &["/dev-login"]);
}

#[test]
fn chosen_claims_reach_the_machine_and_outlast_a_renewal() {
    let data = directory();
    let node = dev(data.path(), PAGE).with_machine("bank", &component("visitors"));
    let claims = r#"{"email":"a@b","groups":["staff"]}"#;
    let issued = exchange(&node, &code_grant(&node, &format!("ann&claims={claims}"))).json();
    let refresh = issued["refresh_token"].as_str().unwrap();
    let renewed = exchange(&node, &format!("grant_type=refresh_token&client_id=app&refresh_token={refresh}"));
    for tokens in [issued, renewed.json()] {
        let header = bearer(tokens["access_token"].as_str().unwrap());
        assert_eq!(get(&node, "whoami", &[&header]).json()["claims"], claims);
    }
    refused(&submit(&node, PAGE, &[], "ann&claims=staff"), 400, "JSON object");
    refused(&submit(&node, PAGE, &[], r#"ann&claims={"sub":"bob"}"#), 400, "`sub`");
}

#[test]
fn origins_of_installed_applications_and_of_previews_can_be_allowed() {
    let data = directory();
    let node = dev(data.path(), "capacitor://localhost,https://*.shop.test,https://pr-*.b.test:8443")
        .with_machine("bank", &component("visitors"));
    let from = |origin: &str| get(&node, "whoami", &[&format!("origin: {origin}")]);
    for origin in ["capacitor://localhost", "https://a-1.shop.test", "https://pr-7.b.test:8443"] {
        assert_eq!(from(origin).headers["access-control-allow-origin"], origin);
    }
    for host in
        ["shop.test", "ashop.test", "a.b.shop.test", "a.shop.test.x", "a.shop.test:1", "a.b.test:8443"]
    {
        assert_eq!(from(&format!("https://{host}")).status, 403, "{host}");
    }
    assert_eq!(from("http://a.shop.test").status, 403);
    for pattern in ["https://*", "https://*.test", "https://*shop.test", "https://a.*.b.test", "file://a"] {
        offline(&["serve", "--print-config", "--http-origins", pattern]).failed(2, &["not an origin"]);
    }
}
