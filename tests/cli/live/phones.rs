//! The Rust client as on an end user's phone: with a slow link, a dead one, and changing claims.

use std::future::ready;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use statehouse::client::SessionOptions;
use statehouse::{Client, Consistency, Error};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::serve;
use super::stream::soon;
use crate::harness::process::{Node, assert_has};
use crate::harness::random::Random;
use crate::harness::wait::SOON;
use crate::users::provider::Shop;

/// Starts a link of 400 kbit/s to a node. Returns its address, and the switch that lets bytes pass.
async fn slow_link(node: &Node) -> (String, watch::Sender<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, target) = (listener.local_addr().unwrap().to_string(), node.client.clone());
    let (switch, is_up) = watch::channel(true);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let (near, far) = (near.into_split(), TcpStream::connect(&target).await.unwrap().into_split());
            tokio::spawn(trickle(near.0, far.1, is_up.clone()));
            tokio::spawn(trickle(far.0, near.1, is_up.clone()));
        }
    });
    (address, switch)
}

async fn trickle(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, mut is_up: watch::Receiver<bool>) {
    let mut bytes = [0; 2_500];
    while let Ok(count @ 1..) = from.read(&mut bytes).await {
        tokio::time::sleep(Duration::from_micros(20 * count as u64)).await;
        let has_ended = is_up.wait_for(|is_up| *is_up).await.is_err();
        if has_ended || to.write_all(&bytes[..count]).await.is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_answer_outlasts_the_time_limit_while_it_arrives_and_is_stale_on_a_dead_link() {
    let (node, direct) = serve("notes");
    // Random bytes, which compression does not shorten.
    let mut random = Random::new(1);
    let note = Vec::from_iter("a=".bytes().chain((0..367_000).map(|_| random.below(256) as u8)));
    direct.apply("m", note).await.unwrap();
    let (address, is_up) = slow_link(&node).await;
    let client = Client::new([address]).unwrap().with_timeout(Duration::from_secs(5));
    let mut query = client.live("m").subscribe("a", None);
    assert_eq!(soon(query.next()).await.unwrap().unwrap().outcome.unwrap().len(), 367_000);
    assert!(!query.is_stale());
    is_up.send_replace(false);
    SOON.until("the answer is stale", || query.is_stale());
    is_up.send_replace(true);
    SOON.until("the answer is current", || !query.is_stale());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_client_sends_and_reads_a_long_note_over_a_slow_link() {
    let (node, _) = serve("notes");
    let (address, _is_up) = slow_link(&node).await;
    let client = Client::new([address]).unwrap().with_timeout(Duration::from_secs(90));
    client.apply_idempotent("m", format!("a={}", "x".repeat(367_000)), "key").await.unwrap();
    // These open the shared stream.
    for _ in 0..30 {
        client.query("m", "b", Consistency::Linearizable).await.unwrap();
    }
    let response =
        client.with_timeout(Duration::from_secs(5)).query("m", "a", Consistency::Linearizable).await;
    assert_eq!(response.unwrap().outcome.unwrap().len(), 367_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_takes_a_renewed_token_but_none_of_another_organization() {
    const SIGN_IN: &str = r#"{"sign-in":{}}"#;
    let shop = Shop::on(Node::temporary(&[]));
    let sign = |claims| shop.provider.sign(1, &json!({}), &claims);
    for way in ["plain", "key", "session"] {
        for organization in ["acme", "globex"] {
            let tokens = Mutex::new(vec![
                sign(json!({ "org": organization, "groups": ["b", "a"], "jti": "2" })),
                sign(json!({ "org": "acme", "groups": ["a", "b"], "exp": 1 })),
            ]);
            let client = Client::new([&shop.node.client]).unwrap();
            let client = client.with_token_source(move || ready(Ok(tokens.lock().pop().unwrap())));
            let session = client.auto_session("app", SessionOptions::default());
            let send = async || match way {
                "plain" => client.apply("app", SIGN_IN).await,
                "key" => client.apply_idempotent("app", SIGN_IN, organization).await,
                _ => session.apply(SIGN_IN).await,
            };
            if organization == "globex" {
                let refused = send().await.expect_err(way);
                assert!(matches!(refused, Error::Unauthenticated(_)), "{way}: {refused:?}");
                assert_has(&refused.to_string(), &[r#"the claim "org" has changed"#]);
            }
            send().await.expect(way);
        }
    }
}
