//! Open streams when tokens end or users are enabled: they stop serving, and clients with a password resume.

use std::time::Duration;

use statehouse::client::Client;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use statehouse::messages::{KeySpan, WatchSpec, Watched};
use statehouse::proto::etcd::etcdserverpb::WatchResponse;
use statehouse::proto::etcd::etcdserverpb::raw::watch_client::WatchClient;
use statehouse::proto::etcd::v3lockpb::lock_client::LockClient;
use statehouse::proto::etcd::v3lockpb::{LockRequest, UnlockRequest};
use tokio::time::timeout;
use tonic::{Code, Request, Streaming};

use super::{PASSWORD, TIMEOUT, add, channel, enable, run_as, serve};
use crate::etcd::{watch_of, with_metadata};
use crate::harness::process::{Node, run_with};

fn put() -> Vec<u8> {
    PutRequest { key: "a".into(), ..PutRequest::default() }.to_envelope()
}

/// Watches the key `b` through etcd's API, and waits until the watch has begun.
async fn etcd_watch(node: &Node, token: Option<&str>) -> Streaming<WatchResponse> {
    let request = match token {
        Some(token) => with_metadata(watch_of("b"), "token", token),
        None => Request::new(watch_of("b")),
    };
    let opened = WatchClient::new(channel(&node.etcd[0]).await).watch(request).await;
    let mut responses = opened.unwrap().into_inner();
    let created = responses.message().await.unwrap().unwrap();
    assert!(created.created && !created.canceled, "{created:?}");
    responses
}

/// Checks that a stream ends with a status after which etcd's Go client logs in and resumes its watches.
async fn assert_resumable(mut responses: Streaming<WatchResponse>, reason: &str) {
    let status = timeout(TIMEOUT, responses.message()).await.expect("the stream ends").unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    assert!(status.message().starts_with("statehouse: ") && status.message().contains(reason), "{status:?}");
}

#[tokio::test]
async fn open_streams_stop_when_their_token_expires() {
    let node = serve();
    let root = Client::new([&node.client]).unwrap().with_token(&enable(&node)).unwrap();
    let lease = root.grant_lease("kv", Duration::from_hours(1), None).await.unwrap();
    let token = root.issue_token("root", Some(Duration::from_secs(10))).await.unwrap().token;
    let client = root.clone().with_token(&token).unwrap();
    let (commands, mut outcomes) = client.apply_stream().await.unwrap();
    let (renewals, mut renewed) = client.keep_alive().await.unwrap();
    let mut watch = client.watch("kv", WatchSpec::of(KeySpan::key("b").unwrap())).await.unwrap();
    let etcd = etcd_watch(&node, Some(&token)).await;

    let ended = timeout(TIMEOUT, watch.next()).await.expect("the watch ends by itself");
    assert!(matches!(&ended, Err(Error::Unauthenticated(why)) if why.contains("expired")), "{ended:?}");
    assert_resumable(etcd, "expired").await;
    commands.send(1, "kv", put()).await.unwrap();
    assert!(matches!(outcomes.next().await.unwrap().unwrap().1, Err(Error::Unauthenticated(_))));
    renewals.send(1, "kv", vec![lease]).await.unwrap();
    assert!(matches!(renewed.next().await.unwrap().unwrap().1, Err(Error::Unauthenticated(_))));
}

#[tokio::test]
async fn etcd_watches_can_resume_after_a_new_login_but_not_without_the_right() {
    let node = serve();
    let anonymous = etcd_watch(&node, None).await;
    let root = enable(&node);
    assert_resumable(anonymous, "log in").await;

    let ann = add(&node, &root, "ann", &[&["read", "--prefix", "b"]]);
    let mut denied = etcd_watch(&node, Some(&ann)).await;
    run_as(&node, &root, &["role", "revoke", "ann", "read", "--prefix", "b"]).ok();
    let canceled = timeout(TIMEOUT, denied.message()).await.unwrap().unwrap().unwrap();
    assert!(canceled.canceled && canceled.cancel_reason.contains("permission denied"), "{canceled:?}");

    let revoked = etcd_watch(&node, Some(&root)).await;
    let mut same_password = node.command(["user", "password", "root"]);
    run_with(same_password.env("STATEHOUSE_TOKEN", &root), PASSWORD.as_bytes()).ok();
    assert_resumable(revoked, "revoked").await;
}

#[tokio::test]
async fn a_client_with_a_password_works_before_and_after_users_are_enabled() {
    let node = serve();
    let client = || Client::new([&node.client]).unwrap().with_password("root", PASSWORD);
    let (writer, streamer) = (client(), client());
    let mut watch = client().watch("kv", WatchSpec::of(KeySpan::all())).await.unwrap();
    let mut write_and_watch = async || {
        writer.apply("kv", put()).await.unwrap();
        let (commands, mut outcomes) = streamer.apply_stream().await.unwrap();
        commands.send(1, "kv", put()).await.unwrap();
        outcomes.next().await.unwrap().unwrap().1.unwrap();
        for _ in 0..2 {
            let next = watch.next_revision();
            let event = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
            assert!(matches!(&event, Watched::Events(events) if events.revision == next), "{event:?}");
        }
    };
    write_and_watch().await;
    let root = enable(&node);
    write_and_watch().await;
    let mut same_password = node.command(["user", "password", "root"]);
    run_with(same_password.env("STATEHOUSE_TOKEN", &root), PASSWORD.as_bytes()).ok();
    write_and_watch().await;
}

#[tokio::test]
async fn a_waiter_whose_token_has_ended_leaves_the_queue_of_a_lock() {
    let node = serve();
    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["read", "write", "--prefix", "l/"]]);
    let client = Client::new([&node.client]).unwrap().with_token(&root).unwrap();
    let mut locks = LockClient::new(channel(&node.etcd[0]).await);
    let lock = async |token: &str| {
        let lease = client.grant_lease("kv", Duration::from_hours(1), None).await.unwrap() as i64;
        with_metadata(LockRequest { name: "l".into(), lease }, "token", token)
    };
    let key = locks.lock(lock(&root).await).await.unwrap().into_inner().key;
    let mut queue = client.watch("kv", WatchSpec::of(KeySpan::all())).await.unwrap();
    let (mut waiter, request) = (locks.clone(), lock(&ann).await);
    let waiting = tokio::spawn(async move { waiter.lock(request).await });
    timeout(TIMEOUT, queue.next()).await.expect("the waiter enters the queue").unwrap();
    run_as(&node, &root, &["token", "revoke", "ann"]).ok();
    locks.unlock(with_metadata(UnlockRequest { key }, "token", &root)).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap_err().code(), Code::Unauthenticated);
    timeout(TIMEOUT, locks.lock(lock(&root).await)).await.expect("the lock is free").unwrap();
}
