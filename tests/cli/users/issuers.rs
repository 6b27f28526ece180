//! Issuers: their tokens, their keys, and their way through restarts, backups and recoveries.

use serde_json::{Value, json};
use statehouse::proto::v1::commands_client::CommandsClient;
use tonic::transport::Endpoint;

use super::provider::{Provider, Shop, ask, key_set, now_seconds, send_as};
use super::{join, run_as};
use crate::etcd::with_metadata;
use crate::harness::cluster::{ThreeNodes, ports, serve};
use crate::harness::process::{LoggedProcess, Node, assert_has, directory, offline, write_file};
use crate::harness::wait::SOON;
use crate::http::wire::Events;

pub(super) fn watch(node: &Node, token: &str) -> Events {
    Events::open(&node.http, "/v1/machines/app/-/events", &[&format!("authorization: Bearer {token}")])
}

#[track_caller]
fn assert_is_ann(node: &Node, token: &str) {
    let expected = json!({ "user": "shop:ann", "roles": ["customer"], "claims": r#"{"email":"a@b"}"# });
    assert_eq!(ask(node, token, "POST sign-in", "").json(), expected);
}

#[test]
fn bad_tokens_get_their_cause_and_reach_neither_the_log_nor_their_addresses() {
    let (shop, other) = (Shop::on(Node::audited(&[])), Provider::start());
    let (node, provider, same) = (&shop.node, &shop.provider, json!({}));
    let ann = provider.token(1, "ann");
    assert_is_ann(node, &ann);
    let index = || ask(node, &ann, "GET whoami", "").headers["statehouse-index"].clone();
    let (before, elsewhere) = (index(), format!("{}/elsewhere", provider.url));
    for (token, cause) in [
        (provider.sign(1, &same, &json!({ "exp": now_seconds() - 1 })), "expired"),
        (ann[..=ann.rfind('.').unwrap()].to_owned(), "not signed"),
        (provider.sign(1, &json!({ "alg": "none" }), &same), "not signed"),
        (provider.sign(1, &json!({ "alg": "HS256" }), &same), "algorithm"),
        (provider.sign(1, &same, &json!({ "aud": "other" })), "meant for \"other\", but"),
        (provider.sign(2, &json!({ "kid": "1" }), &same), "signature is wrong"),
        (provider.sign(2, &json!({ "jku": elsewhere, "x5u": other.url }), &same), "no key \"2\""),
        (other.token(1, "ann"), "not an issuer"),
        (provider.sign(1, &same, &json!({ "cnf": { "jkt": "a" } })), "proof of possession"),
        (provider.sign(1, &json!({ "crit": ["x"], "x": 1 }), &same), "extension"),
        ("undefined".into(), "opaque"),
    ] {
        // Callers without a token may call this, so a bad token must not count as none.
        ask(node, &token, "POST sign-in", "").problem(401, "UNAUTHENTICATED", &[cause]);
        run_as(node, &token, &["call", "app", "sign-in"]).failed(1, &[cause]);
    }
    assert_eq!(index(), before);
    assert!(!provider.served.lock().paths.contains(&"/elsewhere".to_owned()));
    assert_eq!(other.served.lock().connections, 0);
    let log = node.audit_log();
    assert_has(&log, &[r#""user":"shop:ann""#, "set the issuer", "+call(app, sign-in)", "without a token"]);
    assert!(!log.contains(&ann) && !log.contains("a@b"));

    // A cached token follows the issuer's settings.
    shop.run("issuer set shop --claim phone").ok();
    assert_eq!(ask(node, &ann, "GET whoami", "").json()["claims"], r#"{"phone":"1"}"#);
    shop.run("role grant customer watch --machine app").ok();
    let brief = provider.sign(1, &same, &json!({ "exp": now_seconds() + 5 }));
    watch(node, &brief).ends_with("UNAUTHENTICATED");
    ask(node, &brief, "GET whoami", "").problem(401, "UNAUTHENTICATED", &["expired"]);
    let events = watch(node, &ann);
    shop.run("issuer remove shop").ok();
    events.ends_with("UNAUTHENTICATED");
    ask(node, &ann, "GET whoami", "").problem(401, "UNAUTHENTICATED", &["not an issuer"]);
}

#[test]
fn a_new_key_works_at_the_first_attempt_and_a_withdrawn_one_ends_its_streams() {
    let (shop, data) = (Shop::on(Node::temporary(&[])), directory());
    let second = Node::start(join(&shop.node, data.path()).env("STATEHOUSE_TOKEN", &shop.root));
    let (node, provider) = (&shop.node, &shop.provider);
    shop.run("role grant customer watch --machine app").ok();
    let [first_token, second_token, third_token] = [1, 2, 3].map(|key| provider.token(key, "ann"));
    let events = watch(node, &first_token);
    provider.served.lock().keys = vec![2, 1];
    assert_is_ann(node, &second_token);
    assert_is_ann(node, &first_token);

    // The node that sees this key does not lead the catalog.
    provider.served.lock().keys = vec![2, 3];
    assert_eq!(run_as(&second, &third_token, &["auth", "status", "--json"]).json()["user"], "shop:ann");
    events.ends_with("UNAUTHENTICATED");
    provider.served.lock().keys = vec![3];
    shop.run("issuer refresh shop").ok();

    provider.served.lock().paths.clear();
    let started = std::time::Instant::now();
    std::thread::scope(|scope| {
        for token in (10..40).map(|key| provider.token(key, "ann")).chain([second_token]) {
            let address = node.http.as_str();
            scope.spawn(move || {
                let reply = send_as(address, &token, "GET /v1/machines/app/whoami", &[], "");
                reply.problem(401, "UNAUTHENTICATED", &["no key"]);
            });
        }
    });
    let fetches = provider.served.lock().paths.iter().filter(|path| *path == "/keys").count() as u64;
    assert!(fetches <= 2 + started.elapsed().as_secs() / 3, "{fetches} fetches");
}

#[test]
fn issuers_outlast_a_restart_a_restore_and_a_recovery_while_the_provider_is_down() {
    let (shop, files) = (Shop::on(Node::temporary(&[])), directory());
    shop.run("issuer set shop --limit command-rate=70 --require sub=*").ok();
    shop.add_issuer(&format!("gone {} --audience gone", shop.provider.url)).ok();
    shop.run("issuer remove gone").ok();
    let keys = write_file(files.path(), "keys.json", key_set(&[7]));
    let heir = ["issuer", "add", "gone", "other", "--audience=a", "--role=customer", "--keys", &keys];
    let (ann, settings) = (shop.provider.token(1, "ann"), shop.run("issuer list --json").json());
    shop.provider.served.lock().keys.clear();
    let shop = Shop { node: shop.node.kill_and_restart(&[]), ..shop };
    assert_is_ann(&shop.node, &ann);
    SOON.every_ms(200).until("doctor warns", || shop.run("doctor").text().contains("cannot fetch the keys"));
    shop.run("issuer refresh shop").failed(1, &["503"]);
    shop.run("issuer set shop --role customer").ok();

    let [backup, data] = ["backup", "data"].map(|name| files.path().join(name).display().to_string());
    shop.run(&format!("backup {backup}")).ok();
    let check = |node: Node| {
        assert_is_ann(&node, &ann);
        ask(&node, &ann, "GET notes", "").problem(403, "PERMISSION_DENIED", &["notes"]);
        assert_eq!(ask(&node, "", "GET whoami", "").json()["roles"], json!(["visitor"]));
        assert_eq!(
            run_as(&node, &super::login(&node, "root"), &["issuer", "list", "--json"]).json(),
            settings
        );
        run_as(&node, &super::login(&node, "root"), &heir).failed(1, &["--same-users"]);
        node.stop();
    };
    let restored = Node::serve(data.as_ref(), &[]);
    restored.run(["restore", &backup]).ok();
    check(restored);
    offline(&["recover", "--data-dir", &data, "--yes"]).ok();
    check(Node::serve(data.as_ref(), &[]));
}

#[test]
fn repeated_changes_do_no_harm_and_mistakes_are_named() {
    let shop = Shop::on(Node::temporary(&[]));
    let (url, files) = (&shop.provider.url, shop.node.directory());
    let keys = write_file(files, "keys.json", format!("\u{feff}{}\r\n", key_set(&[7])));
    let authority = files.join("provider.pem").display().to_string();
    let add = format!("issuer add own {url}/own --audience app --role customer");
    for (line, code, cause) in [
        (add.clone(), 1, "cannot fetch the keys"),
        (format!("{add} --ca-file {authority}"), 1, "404"),
        (format!("{add} --ca-file {keys}"), 2, "no valid certificate"),
        (format!("{add} --keys {authority}"), 2, "JSON Web Key Set"),
        (format!("{add},nobody --keys {keys}"), 1, "no role \"nobody\""),
        (format!("{add} --keys {keys} --limit speed=1"), 2, "command-rate"),
        (add.replace("add own", "add machine"), 2, "reserved"),
        ("user add shop:ann --no-password".into(), 1, "end users"),
        ("role grant customer manage --machine app".into(), 1, "end users can have only"),
        ("role grant visitor query --machine app".into(), 1, "only `call`"),
        ("role grant customer call --machine app".into(), 2, "--function"),
        ("role grant customer query --machine app --function notes".into(), 2, "`call` by itself"),
        ("role grant customer call --machine app --function nots".into(), 1, "notes"),
        ("role grant customer call --machine later --function myNote".into(), 1, "my-orders"),
        ("role grant customer watch --machine App".into(), 1, "cannot name a machine"),
        ("role grant customer read --machine app --prefix lot/".into(), 1, "no effect"),
    ] {
        shop.run(&line).failed(code, &[cause]);
    }
    assert_has(&shop.run("role grant customer call --machine later --function f").stderr, &["no machine"]);
    assert_has(shop.run("doctor").text(), &["call(later, f)", "no effect"]);

    shop.run(&format!("{add} --keys {keys}")).ok();
    shop.run(&format!("{add} --keys {keys}")).failed(1, &["already"]);
    for _ in 0..2 {
        shop.run("issuer set own --limit state-bytes=1KiB,leases=none").ok();
        shop.run("issuer refresh shop").ok();
        shop.run("auth anonymous visitor --limit query-rate=7").ok();
    }
    let limits = &shop.run("issuer show own --json").json()["limits"];
    assert_eq!((&limits["state-bytes"], &limits["leases"]), (&json!(1_024), &Value::Null));
    assert_has(shop.run("auth anonymous").ok(), &["role: visitor", "query-rate=7"]);
    let token = shop.provider.sign(7, &json!({}), &json!({ "iss": format!("{url}/own") }));
    assert_eq!(ask(&shop.node, &token, "GET whoami", "").json()["user"], "own:ann");
    shop.run("issuer remove own").ok();
    shop.run("issuer remove own").failed(1, &["no issuer"]);
    shop.run("auth anonymous --none").ok();
    ask(&shop.node, "", "GET whoami", "").problem(401, "UNAUTHENTICATED", &[]);

    shop.run("auth disable").ok();
    assert_is_ann(&shop.node, &shop.provider.token(1, "ann"));
    assert_has(shop.run("doctor").text(), &["may do everything"]);
}

#[test]
fn a_starting_node_opens_no_stream_for_a_token_whose_issuer_it_may_not_know_yet() {
    let ports = std::sync::Arc::new([ports(), ports(), ports()]);
    let own_ports = ports.clone();
    let mut three = ThreeNodes::start_with(move |root, number| serve(root, number, &*own_ports));
    three.create("kv", "builtin:kv");
    (0..3).for_each(|number| three.kill(number));
    let _alone = LoggedProcess::spawn(&mut serve(three.directory.path(), 2, &*ports), directory());

    let bearer = format!("Bearer {}", Provider::start().token(1, "ann"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let endpoint = Endpoint::try_from(format!("http://{}", ports[2].client)).unwrap();
    let channel = SOON
        .until_ok("the node listens", || runtime.block_on(endpoint.connect()).map_err(|why| why.to_string()));
    let queries = with_metadata(futures_util::stream::pending(), "authorization", &bearer);
    let status = runtime.block_on(CommandsClient::new(channel).query_stream(queries)).unwrap_err();
    assert!(
        status.code() == tonic::Code::Unavailable && status.message().contains("is starting"),
        "{status}"
    );
}
