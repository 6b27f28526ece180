//! Bans and erasures of end users.

use serde_json::{Value, json};

use super::provider::{Shop, ask, send_as};
use super::{join, login, run_as};
use crate::harness::process::{Node, assert_has, directory};
use crate::http::wire::Events;

/// A shop in which Ann and Eve each have a reminder, and their tokens.
fn shop() -> (Shop, [String; 2]) {
    let shop = Shop::on(Node::temporary(&[]));
    shop.run("role grant customer call --machine app --function remind").ok();
    let tokens = ["ann", "eve"].map(|name| shop.provider.token(1, name));
    for token in &tokens {
        ask(&shop.node, token, "POST remind", r#"{"text":"milk"}"#).ok();
    }
    (shop, tokens)
}

fn owners(shop: &Shop) -> Value {
    let listing = shop.run("outbox list app --json").json();
    listing["entries"].as_array().unwrap().iter().map(|entry| entry["owner"].clone()).collect()
}

/// A new cluster, restored from a backup of the shop.
fn restored(shop: &Shop) -> Node {
    let (backup, node) = (shop.node.directory().join("backup").display().to_string(), Node::temporary(&[]));
    shop.run(&format!("backup {backup}")).ok();
    node.run(["restore", &backup]).ok();
    node
}

#[test]
fn a_ban_ends_calls_streams_and_timers_at_all_nodes_until_it_is_lifted() {
    let ((shop, [ann, eve]), folder) = (shop(), directory());
    shop.run("role grant customer watch --machine app").ok();
    let mut joining = join(&shop.node, folder.path());
    let second = Node::start(joining.args(["--http", "127.0.0.1:0"]).env("STATEHOUSE_TOKEN", &shop.root));
    let bearer = format!("authorization: Bearer {eve}");
    let streams = [&shop.node, &second].map(|node| {
        let headers = [bearer.as_str(), "accept: text/event-stream"];
        let mut live = Events::request(&node.http, "GET /v1/machines/app/whoami", &headers, "");
        live.event();
        [live, Events::open(&node.http, "/v1/machines/app/-/events", &headers)]
    });

    shop.run("user ban shop:eve --reason spam").ok();
    for stream in streams.into_iter().flatten() {
        stream.ends_with("PERMISSION_DENIED");
    }
    let is_banned_at = |node: &Node| {
        for request in ["GET whoami", "POST sign-in", "POST -/sessions"] {
            ask(node, &eve, request, "").problem(403, "PERMISSION_DENIED", &["banned"]);
        }
        run_as(node, &eve, &["apply", "app", r#"{"sign-in":{}}"#]).failed(1, &["banned"]);
        ask(node, &ann, "POST sign-in", "").ok();
    };
    [&shop.node, &second].into_iter().for_each(is_banned_at);

    let bans = shop.run("user bans --json").json();
    assert_has(shop.run("user bans").ok(), &["shop:eve", "spam"]);
    assert_has(shop.run("outbox list app").ok(), &["OWNER", "shop:ann", "shop:eve"]);
    for dropped in [1, 0] {
        assert_eq!(shop.run("user ban shop:eve --drop-timers --json").json()["timers"], dropped);
        assert_eq!(owners(&shop), json!(["shop:ann"]));
    }
    let copy = restored(&shop).kill_and_restart(&[]);
    is_banned_at(&copy);
    assert_eq!(run_as(&copy, &login(&copy, "root"), &["user", "bans", "--json"]).json(), bans);

    shop.run("user unban shop:eve").ok();
    shop.run("user unban shop:eve").failed(1, &["not banned"]);
    ask(&second, &eve, "POST sign-in", "").ok();
}

#[test]
fn an_erased_user_has_no_stored_answer_and_no_command_runs_twice() {
    let (shop, [ann, eve]) = shop();
    let sign_in = |node: &Node, token: &str, headers: &[&str]| {
        send_as(&node.http, token, "POST /v1/machines/app/sign-in", headers, "")
    };
    let opened = ask(&shop.node, &ann, "POST -/sessions", r#"{"ttl-ms":600000}"#).json();
    let session = format!("statehouse-session: {}", opened["id"].as_str().unwrap());
    let (keyed, numbered) = (["idempotency-key: k"], [session.as_str(), "statehouse-number: 1"]);
    assert_has(sign_in(&shop.node, &ann, &keyed).ok(), &["a@b"]);
    assert_has(sign_in(&shop.node, &ann, &numbered).ok(), &["a@b"]);
    let spared = sign_in(&shop.node, &eve, &keyed);
    ask(&shop.node, &ann, "POST note", r#"{"text":"mine"}"#).ok();

    shop.run("user erase shop:ann").failed(1, &["--yes"]);
    let partly = shop.run("user erase shop:ann --yes");
    assert_eq!(partly.code, 1);
    assert_has(partly.text(), &["answers 1, sessions 1, timers 0"]);
    assert_has(&partly.stderr, &["app keeps 1 of the rows", "1 in app", "--drop-timers"]);
    for timers in [1, 0] {
        let erased = shop.run("user erase shop:ann --yes --drop-timers --json").json();
        assert!(erased["timers"] == timers && erased["machines"][0]["rows_left"] == 1, "{erased}");
        assert_eq!(owners(&shop), json!(["shop:eve"]));
    }
    for node in [&shop.node, &restored(&shop)] {
        assert_eq!(
            sign_in(node, &ann, &keyed).problem(409, "ANSWER_GONE", &["erased"])["applied"],
            "unknown"
        );
        sign_in(node, &ann, &numbered).problem(409, "SESSION_EXPIRED", &[]);
        assert_eq!(
            sign_in(node, &eve, &keyed).headers["statehouse-index"],
            spared.headers["statehouse-index"]
        );
    }
}

#[test]
fn a_command_for_the_wrong_kind_of_user_names_the_right_command() {
    let (shop, _) = shop();
    for (line, remedy) in [
        ("token revoke shop:ann", "user ban"),
        ("user remove shop:ann", "user erase"),
        ("user limit shop:ann --leases 1", "issuer set --limit"),
        ("user grant shop:ann customer", "issuer set"),
        ("user remove shp:ann", "no user"),
        ("user ban root", "user remove"),
        ("user ban shp:ann", "no issuer"),
        ("user erase ann --yes", "ISSUER:SUBJECT"),
        ("user erase shp:ann --yes", "no issuer"),
        ("user erase shop:ann --yes --machine ap", "no machine"),
        (&format!("user ban shop:ann --reason {}", "x".repeat(256)), "255"),
    ] {
        shop.run(line).failed(1, &[remedy]);
    }
    assert_eq!(shop.run("user bans --json").json(), json!([]));
}

#[test]
#[ignore = "waits for 21 minutes: `make test-erasure`"]
fn the_arguments_of_an_erased_user_leave_the_files_of_the_log() {
    let (shop, [ann, _]) = shop();
    ask(&shop.node, &ann, "POST remind", r#"{"text":"pw-4711-secret"}"#).ok();
    let files = || {
        let mut search = std::process::Command::new("grep");
        search.args(["-rl", "pw-4711-secret"]).arg(shop.node.directory());
        Vec::from_iter(
            String::from_utf8(search.output().unwrap().stdout)
                .unwrap()
                .lines()
                .filter(|file| file.contains("/log/"))
                .map(String::from),
        )
    };
    assert!(!files().is_empty());
    shop.run("user erase shop:ann --yes --drop-timers").ok();
    // After a start, the first two passes over the log are ten minutes apart.
    let wait = crate::harness::wait::Wait::up_to(std::time::Duration::from_secs(23 * 60)).every_ms(10_000);
    wait.until("no file of the log has the argument", || files().is_empty());
}
