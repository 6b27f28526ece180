//! Live queries of users: in the Rust client, on the command line, and when a right or a token ends.

use std::future::ready;
use std::sync::Arc;

use parking_lot::Mutex;
use statehouse::{Client, Error, LiveQuery};

use super::stream::{Subscriber, soon, text_of};
use super::{MY_NOTE, NOTES, apply, metric, serve};
use crate::harness::cluster::ThreeNodes;
use crate::harness::process::{LoggedProcess, Node, assert_has, component, directory, wait};
use crate::harness::wait::SOON;
use crate::users::provider::Shop;
use crate::users::{add, enable, run_as};

async fn next(query: &mut LiveQuery) -> String {
    text_of(&soon(query.next()).await.unwrap().map(|response| response.outcome))
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_survive_their_node_and_catch_up_with_commands() {
    let mut three = ThreeNodes::start_empty(&[]);
    three.create("m", &component("notes"));
    let client = Client::new(three.addresses()).unwrap();
    let live = client.live("m");
    let mut all: Vec<_> = (0..300).map(|number| live.subscribe(format!("k{number}"), None)).collect();
    for query in &mut all {
        assert_eq!(next(query).await, "refused 2");
    }
    three.kill(0);
    client.apply_idempotent("m", "k299=last", "1").await.unwrap();
    assert_eq!(next(&mut all[299]).await, "last");
    let applied = client.apply_idempotent("m", "k0=first", "2").await.unwrap();
    assert!(soon(all[1].caught_up()).await.unwrap().index >= applied.index);
    assert_eq!(next(&mut all[0]).await, "first");
    client.delete_machine("m").await.unwrap();
    assert_has(&next(&mut all[0]).await, &["NOT_FOUND"]);
    assert!(all[0].next().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_over_the_limit_fails_alone() {
    let node = Node::configured("[limits]\nwatches_max = 2", &[]).with_machine("m", &component("notes"));
    let client = Client::new([&node.client]).unwrap();
    let (live, mut all) = (client.live("m"), Vec::new());
    for (key, expected) in [("a", "refused 2"), ("b", "refused 2"), ("c", "limits.watches_max")] {
        let mut query = live.subscribe(key, None);
        assert_has(&next(&mut query).await, &[expected]);
        all.push(query);
    }
    apply(&client, "a=1").await;
    assert_eq!(next(&mut all[0]).await, "1");
    drop(all);
    SOON.until("the stream ends", || metric(&node, "live_subscriptions") == 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn users_share_only_impersonal_runs_and_a_stream_ends_with_its_right_or_token() {
    let (node, client) = serve("visitors");
    let root = enable(&node);
    let functions = "my-note,notes,note,crash-query";
    let rights = ["call", "--machine", "m", "--function", functions];
    let [ann, bob] = ["ann", "bob"].map(|name| add(&node, &root, name, &[&rights]));
    run_as(&node, &ann, &["call", "m", "note", "secret"]).ok();
    let calls = [MY_NOTE, NOTES, r#"{"whoami":{}}"#, r#"{"crash-query":{}}"#];
    let subscribe = |token: &str| Subscriber::new("m", &calls).with_token(token).at(&node);
    let (mut of_ann, mut of_bob) = tokio::join!(subscribe(&ann), subscribe(&bob));
    assert_eq!(of_ann.answers[..2], ["\"secret\"", "1"]);
    assert_eq!(of_bob.answers[..2], ["null", "1"]);
    assert_has(&of_bob.answers[2], &["PERMISSION_DENIED", "whoami"]);
    assert!(of_bob.answers[3].starts_with("GUEST_FAILED") && !of_bob.answers[3].contains("purpose"));
    run_as(&node, &root, &["role", "grant", "bob", "call", "--machine", "m", "--function", "whoami"]).ok();
    of_bob.until(2, r#""user":"bob""#).await;
    run_as(&node, &root, &[&["role", "revoke", "ann"], &rights[..]].concat()).ok();
    assert!(matches!(of_ann.end().await, Error::Denied(_)));

    let short = run_as(&node, &root, &["token", "create", "bob", "--expires", "5s"]).ok().to_owned();
    let tokens = Arc::new(Mutex::new(vec![bob.clone(), short.clone()]));
    let source = tokens.clone();
    let client = client.with_token_source(move || ready(Ok(source.lock().pop().unwrap())));
    let mut renewed = client.live("m").subscribe(MY_NOTE, None);
    assert!(matches!(subscribe(&short).await.end().await, Error::Unauthenticated(_)));
    assert_eq!(next(&mut renewed).await, "null");
    SOON.until("the client asks for a new token", || tokens.lock().is_empty());
    run_as(&node, &bob, &["call", "m", "note", "later"]).ok();
    assert_eq!(next(&mut renewed).await, "\"later\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_majority_refuses_a_resumed_stream() {
    let mut three = ThreeNodes::start_empty(&[]);
    three.create("m", &component("notes"));
    let (address, mut subscriber) = (three.addresses()[0].clone(), Subscriber::new("m", &["a"]));
    subscriber.open(&address).await.unwrap();
    three.kill(1);
    three.kill(2);
    assert!(matches!(subscriber.open(&address).await, Err(Error::Unavailable(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_stream_gets_the_claims_that_its_issuer_lists_now() {
    let shop = Shop::on(Node::temporary(&[]));
    let subscriber = Subscriber::new("app", &[r#"{"whoami":{}}"#]).with_token(&shop.provider.token(1, "ann"));
    let mut subscriber = subscriber.at(&shop.node).await;
    assert_has(&subscriber.answers[0], &["email"]);
    shop.run("issuer set shop --claim phone").ok();
    subscriber.until(0, "phone").await;
    assert!(!subscriber.answers[0].contains("email"));
}

#[test]
fn the_command_line_prints_each_answer() {
    let node = Node::temporary(&[]).with_machine("m", &component("visitors"));
    let mut command = node.command(["call", "m", "my-note", "--watch", "--limit", "2"]);
    let mut watcher = LoggedProcess::spawn(&mut command, directory());
    SOON.until("the first answer", || watcher.output().contains("null"));
    node.run(["call", "m", "note", "hello"]).ok();
    assert!(wait(&mut watcher.process.0).success());
    assert_eq!(watcher.output().trim(), "null\nhello");
    node.run(["call", "m", "note", "a", "--watch"]).failed(2, &["is a command"]);
    node.run(["call", "m", "crash-query", "--watch", "--limit", "1"]).failed(1, &["on purpose"]);
    node.run(["call", "m", "notes", "--watch", "--refresh", "5ms"]).failed(1, &["from 100"]);
}
