//! One build of a page in several environments. `tests/web` has the same in a browser.

use serde_json::json;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, Message};

use super::hooks::{PUBLIC, VISITORS, desk};
use super::{Checkout, KEYS, Node, run};
use crate::harness::process::assert_has;
use crate::http::wire::{Connection, send};

const SITES: &str = "[site]\npath = 'web'\n[env.test]\nsite.hosts = ['test.example', '127.0.0.2']\n";
const LOGINS: &str = "[issuers.login]
url = 'https://login.invalid'
audience = 'real'
roles = 'all'
keys.file = 'keys.json'
[site]
path = 'web'
login = 'login'
[env.test]
site.hosts = 'test.example'
issuers.login.audience = 'trial'
";
const SAME_ORIGIN: &str = "sec-fetch-site: same-origin";

fn with_page(tables: &str) -> Checkout {
    let checkout = desk(&format!("{VISITORS}{tables}"));
    checkout.write("web/index.html", "the page");
    checkout.write("keys.json", KEYS);
    checkout
}

/// The first message of a live query, which a page at `host` follows on a WebSocket.
fn follow(node: &Node, host: &str, machine: &str) -> String {
    let mut request = format!("ws://{host}/v1/machines/{machine}/-/live").into_client_request().unwrap();
    request.headers_mut().insert("origin", format!("http://{host}").parse().unwrap());
    let (mut socket, _) =
        tungstenite::client(request, Connection::open(&node.public).0.into_inner()).unwrap();
    socket.send(Message::text(r#"{"calls":[{"id":"1","function":"calls"}]}"#)).unwrap();
    let mut messages = std::iter::repeat_with(|| socket.read().unwrap().to_string());
    messages.find(|text| text.contains('{')).unwrap()
}

#[test]
fn a_site_selects_its_environment_and_its_pages_reach_no_other() {
    let (node, checkout) = (Node::temporary(&[PUBLIC[0], PUBLIC[1], "--http-origins=*"]), with_page(SITES));
    checkout.deploy(&node, "").ok();
    checkout.deploy(&node, "--env test").ok();
    // Returns the machine that has stored the note, or the refusal.
    let note = |address: &str, machine: &str, headers: &[&str]| {
        let text = format!("<{address} {machine} {}>", headers.join(" "));
        let request = format!("POST /v1/machines/{machine}/note");
        let reply = send(address, &request, headers, json!({ "text": text }).to_string());
        let mut machines = vec!["desk", "desk@test"];
        machines.retain(|it| run(&node, &format!("call {it} calls")).ok().contains(&text));
        if reply.status == 200 { machines.join(" ") } else { format!("{} {machines:?}", reply.status) }
    };
    let (test_host, test_origin) = ("host: Test.example.:8443", "origin: https://test.example");
    for (address, machine, headers, expected) in [
        (&node.public, "desk", &[test_host, SAME_ORIGIN][..], "desk@test"),
        (&node.public, "desk", &[test_host], "desk@test"),
        (&node.http, "desk", &["host: 127.0.0.2"], "desk@test"),
        (&node.public, "desk", &[SAME_ORIGIN], "desk"),
        // A page that calls the nodes by their own names.
        (&node.public, "desk", &[test_origin], "desk@test"),
        (&node.http, "desk", &[test_origin], "desk@test"),
        // A page behind a proxy, which may change the host.
        (&node.http, "desk", &[test_origin, SAME_ORIGIN], "desk@test"),
        (&node.public, "desk", &["referer: https://test.example/a", SAME_ORIGIN], "desk@test"),
        (&node.http, "desk@other", &[test_origin, SAME_ORIGIN], "403 []"),
        // The pages of 0.5.0 name their environment.
        (&node.public, "desk%40test", &[test_host, SAME_ORIGIN], "desk@test"),
        (&node.public, "desk@test", &[SAME_ORIGIN], "403 []"),
        (&node.public, "desk@test", &["origin: http://localhost"], "403 []"),
        (&node.public, "desk@other", &[test_origin], "403 []"),
        // Programs, pages that are hosted elsewhere, and the console.
        (&node.public, "desk@test", &[], "desk@test"),
        (&node.public, "desk@test", &["origin: https://elsewhere.example"], "desk@test"),
        (&node.http, "desk@test", &[SAME_ORIGIN], "desk@test"),
        (&node.http, "desk", &[test_origin, SAME_ORIGIN, "statehouse-console: 1"], "desk"),
    ] {
        assert_eq!(note(address, machine, headers), expected, "{address} {machine} {headers:?}");
    }
    send(&node.public, "GET /v1/machines/desk@test/calls", &["referer: http://localhost/a"], "").problem(
        403,
        "PERMISSION_DENIED",
        &["site web", "desk@test", "`hosts`"],
    );
    assert_has(&follow(&node, "test.example", "desk"), &["elsewhere.example"]);
    assert!(!follow(&node, "localhost", "desk").contains("elsewhere.example"));
    assert_has(&follow(&node, "localhost", "desk@test"), &["in another environment"]);

    // The hosts stay with their environment without its site, and then without its machine.
    let former = [&[test_host, SAME_ORIGIN][..], &[test_host], &[test_origin]];
    run(&node, "application unbind site web@test").ok();
    for headers in former {
        assert_eq!(note(&node.public, "desk", headers), "desk@test", "{headers:?}");
    }
    assert_eq!(send(&node.public, "GET /", &[test_host], "").status, 404);
    run(&node, "machine delete desk@test --yes").ok();
    for headers in former {
        assert_eq!(send(&node.public, "POST /v1/machines/desk/note", headers, r#"{"text":"x"}"#).status, 404);
    }

    checkout.edit("['test.example', '127.0.0.2']", "[]");
    checkout.deploy(&node, "--env test").failed(2, &["the list is empty"]);
    checkout.edit("hosts = []", "hosts = 'other.example'");
    checkout.edit("path = 'web'", "path = 'web'\nhosts = ['real.example', 'test.example']");
    checkout.deploy(&node, "").ok();
    checkout.deploy(&node, "--env test").ok();
    assert_eq!(note(&node.public, "desk", &[test_host, SAME_ORIGIN]), "desk");
    assert_eq!(note(&node.public, "desk", &["host: unknown.example", SAME_ORIGIN]), "403 []");
}

#[test]
fn each_site_serves_the_login_of_its_environment() {
    let (node, checkout) = (Node::temporary(&PUBLIC), with_page(LOGINS));
    let get = |host: &str| {
        send(&node.public, "GET /.well-known/statehouse/login.json", &[&format!("host: {host}")], "")
    };
    checkout.deploy(&node, "").ok();
    checkout.deploy(&node, "--env test").ok();
    for (host, id) in [("real.example", "real"), ("test.example", "trial")] {
        let settings = json!({ "authority": "https://login.invalid", "client_id": id, "audiences": [id] });
        assert_eq!(get(host).json(), settings);
        assert_eq!(get(host).headers["cache-control"], "no-cache");
    }
    assert_eq!(checkout.steps(&node, ""), "");

    let own_id = "login = { issuer = 'login', client_id = 'page' }";
    for (old, new, advice) in [
        ("login = 'login'", "login = 'logn'", "did you mean \"login\"?"),
        ("login = 'login'", own_id, "does not inherit the `client_id`"),
        ("'trial'", "['trial', 'api']", "has 2 audiences, so name the page's `client_id`"),
        ("login.invalid", "login.invalid/{tenantid}'\nrequire = 'tid=1", "name the page's `authority`"),
        ("issuers.login.audience = 'trial'", "issuers.login = false", "`login = false`"),
    ] {
        with_page(&LOGINS.replace(old, new)).deploy(&node, "--env test").failed(2, &[advice]);
    }
    checkout.edit("login = 'login'", own_id);
    assert_eq!(checkout.steps(&node, ""), "publish site web");
    assert_eq!(get("real.example").json()["client_id"], "page");
    checkout.edit(own_id, "");
    checkout.deploy(&node, "").ok();
    assert_eq!(get("real.example").status, 404);

    let with_file = with_page(LOGINS);
    with_file.write("web/.well-known/statehouse/login.json", "{}");
    with_file.deploy(&node, "").failed(2, &["login.json", "remove one of them"]);
}
