//! Answers that are reused for repeated queries, and runs that users share.

mod access;
mod histories;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;
use statehouse::{Client, Consistency};

use super::stream::{Subscriber, text_of};
use super::{apply, metric, serve};
use crate::harness::process::{Node, assert_has, component};
use crate::users::provider::{Shop, send_as};

const REFUSED: &str = "refused 1";

fn page(function: &str, room: u64, limit: u64) -> String {
    format!(r#"{{"{function}":{{"room":{room},"limit":{limit}}}}}"#)
}

fn bare(function: &str) -> String {
    format!(r#"{{"{function}":{{}}}}"#)
}

fn post(room: u64, number: u64, text: &str) -> String {
    format!(r#"{{"post":{{"room":{room},"number":{number},"text":"{text}"}}}}"#)
}

fn membership(function: &str, room: u64, user: &str) -> String {
    format!(r#"{{"{function}":{{"room":{room},"user":"{user}"}}}}"#)
}

/// The same request with other white space for each number, so that no earlier run can answer it.
fn unique(request: &str, number: u64) -> String {
    format!("{request}{}", format!("{number:b}").replace('0', " ").replace('1', "\n"))
}

/// Queries `m`, and returns the index and the answer.
async fn ask(client: &Client, request: &str) -> (u64, String) {
    let response =
        client.query_with_retries("m", request.to_owned(), Consistency::Linearizable).await.unwrap();
    (response.index.0, text_of(&Ok(response.outcome)))
}

/// Asks often enough for a hit. All answers must be equal.
async fn ask_thrice(client: &Client, request: &str) -> String {
    let first = ask(client, request).await.1;
    for _ in 0..2 {
        assert_eq!(ask(client, request).await.1, first);
    }
    first
}

/// The cache's hits and recordings.
fn counts(node: &Node) -> (u64, u64) {
    (metric(node, "query_cache_hits_total"), metric(node, "query_cache_recordings_total"))
}

/// A counter of a node with users.
fn counter(node: &Node, token: &str, name: &str) -> u64 {
    let page = String::from_utf8(send_as(&node.http, token, "GET /metrics", &[], "").body).unwrap();
    let prefix = format!("statehouse_{name}_total ");
    page.lines().find_map(|line| line.strip_prefix(&prefix)).expect(name).parse().unwrap()
}

fn client_of(node: &Node, token: &str) -> Client {
    Client::new([&node.client]).unwrap().with_token(token).unwrap()
}

/// A node whose end users may call the rooms.
fn shop() -> Shop {
    let shop = Shop::on(Node::temporary(&[]).with_machine("m", &component("rooms")));
    shop.run("role grant customer call --machine m --function *").ok();
    shop
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_query_runs_again_only_after_a_write_to_its_rows() {
    let ((node, client), latest) = (serve("rooms"), page("public", 0, 1));
    apply(&client, &post(0, 1, "a")).await;
    for number in 0..10 {
        assert_eq!(ask(&client, &unique(&latest, number)).await.1, r#"["a"]"#);
    }
    assert_eq!(counts(&node), (0, 0));
    assert_eq!(ask_thrice(&client, &latest).await, r#"["a"]"#);
    let unrelated = apply(&client, &post(1, 1, "b")).await;
    assert!(ask(&client, &latest).await.0 >= unrelated);
    assert_eq!(counts(&node), (2, 1));
    apply(&client, &post(0, 2, "c")).await;
    assert_eq!(ask_thrice(&client, &latest).await, r#"["c"]"#);
    assert_eq!(counts(&node), (4, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn another_machine_gets_no_answer_of_the_first() {
    let ((node, client), latest) = (serve("rooms"), page("public", 0, 1));
    let node = node.with_machine("other", &component("rooms"));
    assert_eq!(ask_thrice(&client, &latest).await, "[]");
    for number in ["1", "2", "3"] {
        node.run(["call", "other", "post", "0", number, "elsewhere"]).ok();
        let response = client.query("other", latest.clone(), Consistency::Linearizable).await.unwrap();
        assert_eq!(response.outcome.unwrap(), r#"["elsewhere"]"#);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_uses_its_position_or_cannot_be_observed_always_runs() {
    let (node, client) = serve("rooms");
    let lease = node.run(["call", "m", "grant"]).ok().to_owned();
    let remaining = format!(r#"{{"remaining":{{"lease":"{lease}"}}}}"#);
    let mut former = (0, u64::MAX);
    for round in 0..10 {
        let written = apply(&client, &post(0, round, "a")).await;
        let number =
            async |request: &str| ask(&client, request).await.1.trim_matches('"').parse::<u64>().unwrap();
        assert!(number(&bare("index")).await >= written && number(&bare("revision")).await == 1);
        let now = (number(&bare("time")).await, number(&remaining).await);
        assert!(now.0 > former.0 && now.1 < former.1, "{now:?} after {former:?}");
        former = now;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(counts(&node), (0, 4 * 3), "only the second, fourth and eighth run are recorded");

    let (node, client) = serve("notes");
    ask_thrice(&client, "a").await;
    assert_eq!(counts(&node), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_during_writes_are_those_of_their_index() {
    let ((node, client), is_done) = (serve("rooms"), AtomicBool::new(false));
    let mut written = vec![apply(&client, &post(0, 0, "0")).await];
    let writer = async {
        while written.len() < 100 || counts(&node).0 < 100 {
            written.push(apply(&client, &post(0, 0, &written.len().to_string())).await);
            assert_eq!(ask(&client, &bare("remembered")).await.1, format!(r#"["{}"]"#, written.len() - 1));
        }
        is_done.store(true, Ordering::Relaxed);
    };
    let readers = join_all((0..4).map(|_| async {
        let mut answers = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            answers.push(ask(&client, &bare("remembered")).await);
        }
        answers
    }));
    let ((), answers) = tokio::join!(super::soon(writer), readers);
    for (index, answer) in answers.concat() {
        assert_eq!(answer, format!(r#"["{}"]"#, written.partition_point(|at| *at <= index) - 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reused_answer_reflects_the_writes_of_its_access_check() {
    let node = Node::temporary(&[]).with_machine("m", &component("rooms"));
    let client = Client::new([&node.client]).unwrap();
    for expected in ["false", "true"] {
        let (hits, _) = counts(&node);
        for place in ["static", "local", "box", "text", "large"] {
            let request = format!(r#"{{"flagged":{{"place":"{place}"}}}}"#);
            assert_eq!(ask_thrice(&client, &request).await, expected, "{place}");
        }
        assert!(counts(&node).0 > hits);
        apply(&client, &membership("join", 9, "")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_after_an_access_check_is_reused_only_for_its_user() {
    let (shop, latest) = (shop(), page("checked", 0, 1));
    let root = client_of(&shop.node, &shop.root);
    apply(&root, &post(0, 1, "hello")).await;
    for user in ["ann", "bob"] {
        apply(&root, &membership("join", 0, &format!("shop:{user}"))).await;
    }
    // Each user's second run is recorded, and answers the third call.
    for (users, (user, expected)) in
        (1..).zip([("ann", r#"["hello"]"#), ("bob", r#"["hello"]"#), ("eve", REFUSED)])
    {
        let client = client_of(&shop.node, &shop.provider.token(1, user));
        assert_eq!(ask_thrice(&client, &latest).await, expected);
        let counts =
            ["query_cache_hits", "query_cache_recordings"].map(|it| counter(&shop.node, &shop.root, it));
        assert_eq!(counts, [users, users], "after {user}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_stays_within_its_memory_and_keeps_the_answers_in_use() {
    let node = Node::configured("[limits]\nwatch_queue_bytes_max = 1048576", &[]);
    let node = node.with_machine("m", &component("rooms"));
    let (client, popular) = (Client::new([&node.client]).unwrap(), bare("edition"));
    apply(&client, &post(0, 0, &"x".repeat(25_000))).await;
    apply(&client, &post(1, 0, &"x".repeat(40_000))).await;
    ask_thrice(&client, &page("public", 1, 1)).await;
    assert_eq!(metric(&node, "query_cache_bytes"), 0, "the answer is too large");
    ask_thrice(&client, &popular).await;
    for limit in 1..=200 {
        for request in [&page("public", 0, limit), &page("public", 0, limit), &popular] {
            ask(&client, request).await;
        }
    }
    assert_eq!(counts(&node).0, 201);
    assert!((2_000_000..=2 << 20).contains(&metric(&node, "query_cache_bytes")));
    apply(&client, &post(0, 0, "short")).await;
    super::SOON.until("outdated answers are dropped", || metric(&node, "query_cache_bytes") < 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_personal_answer_serves_only_an_equal_user_with_equal_claims() {
    let shop = shop();
    for (user, email) in [("ann", "first"), ("ann", "second"), ("bob", "first")] {
        let token = shop.provider.sign(1, &json!({}), &json!({ "sub": user, "email": email }));
        assert_has(&ask_thrice(&client_of(&shop.node, &token), &bare("whoami")).await, &[user, email]);
    }
    assert_eq!(counter(&shop.node, &shop.root, "query_cache_hits"), 3);
}
