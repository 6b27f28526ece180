//! End users and anonymous callers: what machines see of them, their limits, and acting as one offline.

use serde_json::{Value, json};

use crate::harness::process::{
    Node, assert_has, component, directory, offline, program, run_with, write_file,
};
use crate::harness::wait::SOON;
use crate::users::provider::{Shop, ask, send_as};
use crate::users::{add, join};

/// A node whose end users may call everything, and the tokens of three of them.
fn shop() -> (Shop, [String; 3]) {
    let shop = Shop::on(Node::temporary(&[]));
    shop.run("role grant customer call --machine * --function *").ok();
    shop.run("role grant visitor call --machine * --function *").ok();
    let tokens = ["ann", "bob", "eve"].map(|name| shop.provider.token(1, name));
    (shop, tokens)
}

#[test]
fn roles_and_claims_reach_other_nodes_rehearsals_and_replays() {
    let ((shop, [ann, ..]), module, folder) = (shop(), component("visitors"), directory());
    // One of the two nodes forwards its calls.
    shop.run(&format!("machine create m --module {module} --replicas 1")).ok();
    let mut joining = join(&shop.node, &folder.path().join("b"));
    let second = Node::start(joining.args(["--http", "127.0.0.1:0"]).env("STATEHOUSE_TOKEN", &shop.root));
    let clerk = add(&shop.node, &shop.root, "clerk", &[&["command", "query", "--machine", "m"]]);
    let renamed = shop.provider.sign(1, &json!({}), &json!({ "email": "é" }));
    for (token, seen) in [
        (ann.as_str(), json!({ "user": "shop:ann", "roles": ["customer"], "claims": r#"{"email":"a@b"}"# })),
        (&renamed, json!({ "user": "shop:ann", "roles": ["customer"], "claims": r#"{"email":"é"}"# })),
        (&clerk, json!({ "user": "clerk", "roles": ["clerk"], "claims": "{}" })),
        ("", json!({ "roles": ["visitor"], "claims": "{}" })),
    ] {
        // The first query meets the instance that has just answered another caller in the same state.
        for request in ["GET whoami", "POST sign-in", "GET whoami"] {
            let request = request.replace(' ', " /v1/machines/m/");
            for node in [&shop.node, &second] {
                assert_eq!(send_as(&node.http, token, &request, &[], "").json(), seen, "{request}");
            }
        }
    }

    let replay = shop.run("machine replay m --output -").ok().to_owned();
    assert_has(&replay, &[r#""user":"shop:ann","roles":["customer"],"claims":"{\"email\":\"é\"}""#]);
    let file = write_file(folder.path(), "m.jsonl", &replay);
    assert_has(offline(&["module", "run", &module, "--replay", &file]).ok(), &[" 0 failed"]);
    assert_has(shop.run(&format!("machine rehearse m --module {module}")).ok(), &["sign-in"]);
}

#[test]
fn one_user_neither_fires_a_guard_nor_closes_a_function_to_others() {
    let (shop, [ann, bob, eve]) = shop();
    let copy = [std::fs::read(component("visitors")).unwrap(), b"\0\x05\x04copy".to_vec()].concat();
    let copy = write_file(shop.node.directory(), "copy.wasm", copy);
    shop.run(&format!("machine upgrade app --module {copy} --guard 1h")).ok();
    for (token, limit) in [(eve.as_str(), "10 crashes"), ("", "30 crashes")] {
        for request in ["GET crash-query", "POST crash"] {
            let crash = || Some(ask(&shop.node, token, request, "")).filter(|reply| reply.status != 500);
            assert!(crash().is_none());
            (0..200).find_map(|_| crash()).expect("the limit is reached").problem(
                429,
                "LIMIT_REACHED",
                &[limit],
            );
        }
        ask(&shop.node, token, "POST sign-in", "").ok();
    }
    let versions = || shop.run("machine history app --json").json()["versions"].take();
    assert_eq!(versions()["guard"]["crashes"], 1);

    assert_eq!(ask(&shop.node, &ann, "GET crash-query", "").status, 500);
    SOON.until("the query has counted", || versions()["guard"]["crashes"] == 2);
    assert_eq!(ask(&shop.node, &bob, "POST crash", "").status, 500);
    SOON.until("the guard has fired", || !versions()["alarm"].is_null());
}

#[test]
fn one_user_leaves_sessions_keys_the_outbox_and_the_rates_to_the_others() {
    let (shop, [ann, _, eve]) = shop();
    let send = |token: &str, request: &str, key: &str, body: &str| {
        let (request, header) =
            (request.replace(' ', " /v1/machines/app/"), format!("idempotency-key: {key}"));
        let headers = Vec::from_iter((!key.is_empty()).then_some(header.as_str()));
        send_as(&shop.node.http, token, &request, &headers, body)
    };
    let exhaust = |request: &str, has_keys: bool, body: &str, parts: &[&str]| {
        let key = |number: u32| if has_keys { number.to_string() } else { String::new() };
        let refused = (0..40).map(|at| send(&eve, request, &key(at), body)).find(|reply| reply.status >= 300);
        refused.expect("a limit is reached").problem(429, "LIMIT_REACHED", &[parts, &["shop:eve"]].concat());
        assert!(send(&ann, request, &key(0), body).status < 300, "{request}");
    };
    shop.run("machine set app sessions_max=200 outbox_bytes=10000000 idempotency_bytes=1024").ok();
    exhaust("POST -/sessions", false, r#"{"ttl-ms":600000}"#, &["2 sessions", "sessions_max"]);
    let long = json!({ "text": "x".repeat(40_000) }).to_string();
    exhaust("POST remind", false, &long, &["100000 bytes", "outbox_bytes"]);
    exhaust("POST sign-in", true, "", &["idempotency_bytes"]);
    shop.run("issuer set shop --limit leases=6").ok();
    exhaust("POST remind", false, r#"{"text":""}"#, &["6 leases", "issuer set shop --limit leases"]);

    shop.run("issuer set shop --limit command-rate=2 --limit query-rate=2").ok();
    exhaust("POST sign-in", false, "", &["2 commands a second"]);
    exhaust("GET whoami", false, "", &["2 queries a second"]);

    send("", "POST sign-in", "1", "").problem(400, "INVALID", &["at least 20"]);
    send("", "POST sign-in", "4e1c7a90d2b35f68a1c04e77", "").ok();
}

#[test]
fn module_run_and_module_check_act_as_a_named_user() {
    let (module, folder) = (component("visitors"), directory());
    let options = ["--as", "shop:ann", "--role", "moderator", "--claims", r#"{"verified":true}"#];
    let line = format!("user {}", options[1..].join(" "));
    let run =
        |script: &str| run_with(program().args(["module", "run", &module]).args(options), script.as_bytes());
    let script = format!("call moderate\nuser Ann Lee\n!1 call moderate\ncall whoami\n{line}\ncall moderate");
    assert_has(run(&script).ok(), &["Ann Lee"]);
    assert_has(&run("user ann --claims [1]").stderr, &["not a JSON object"]);
    assert_has(&run("user ann --roles a").stderr, &["--role ROLE"]);

    let check = |commands: &str, more: &[&str]| -> Value {
        let file = write_file(folder.path(), "commands.txt", commands);
        offline(&[&["module", "check", &module, "--json", "--commands", &file], more].concat()).json()
    };
    let counts = |report: Value| json!([report["inputs"]["commands_accepted"], report["inputs"]["refused"]]);
    assert_eq!(
        counts(check("call moderate\nuser bob\ncall moderate\ncall moderate", &options)),
        json!([1, 2])
    );
    assert_eq!(counts(check(&format!("call moderate\n{line}\ncall moderate"), &[])), json!([1, 1]));
    let accepted = |line: &str| counts(check(line, &["--count", "40"]))[0].as_u64().unwrap();
    assert!(accepted(&line) > accepted(r#"{"as_user":"bob"}"#), "generated commands have the named user");
}
