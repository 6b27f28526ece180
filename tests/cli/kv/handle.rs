//! The library's handle for key-value machines, against real nodes.

use std::time::Duration;

use futures_util::FutureExt;
use statehouse::Client;
use statehouse::client::{Kv, KvWatch};
use statehouse::error::Error;
use statehouse::kv::messages::{Compare, Event, EventType, KeyValue, PutRequest, RequestOp, TxnRequest};
use statehouse::messages::{KeySpan, WatchSpec};
use tokio::time::timeout;

use crate::harness::cluster::ThreeNodes;
use crate::harness::process::Node;
use crate::harness::wait::Wait;
use crate::sessions::Between;
use crate::users;

/// Time limit of each request and wait. Generous, because computers that run tests are busy.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The time to live of locks and leases that must not expire during a test.
const HOUR: Duration = Duration::from_secs(3_600);

fn client(node: &Node) -> Client {
    Client::new([&node.client]).unwrap().with_timeout(TIMEOUT)
}

async fn pair(kv: &Kv, key: &str) -> KeyValue {
    kv.get(key).await.unwrap().unwrap_or_else(|| panic!("{key} does not exist"))
}

async fn next(watch: &mut KvWatch) -> Vec<Event> {
    timeout(TIMEOUT, watch.next()).await.expect("an event arrives").unwrap()
}

/// Waits until exactly `count` keys begin with `prefix`.
async fn wait_for_keys(kv: &Kv, prefix: &str, count: i64) {
    let has_keys = async || kv.get_prefix(prefix).await.unwrap().count == count;
    Wait::up_to(TIMEOUT).until_async(&format!("{prefix} has {count} keys"), has_keys).await;
}

/// The ids of the open sessions of `kv`.
async fn sessions(client: &Client) -> Vec<u64> {
    let leases = client.leases("kv").await.unwrap();
    leases.iter().filter(|lease| lease.is_session).map(|lease| lease.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_written_read_compared_and_deleted() {
    let node = Node::temporary(&[]).with_kv();
    let client = client(&node);
    let kv = client.kv("kv");
    assert_eq!(kv.get("colour").await.unwrap(), None);
    assert_eq!(sessions(&client).await, [0; 0], "a read needs no session");
    let revision = kv.put("colour", "green").await.unwrap();
    let colour = pair(&kv, "colour").await;
    assert_eq!((colour.value, colour.mod_revision), (b"green".to_vec(), revision));
    assert_eq!(node.run(["kv", "get", "colour"]).ok(), "green");

    let claim = |name: &str| {
        let steps = [RequestOp::put("owner", name), RequestOp::delete("colour")];
        TxnRequest::when([Compare::absent("owner")]).then(steps).otherwise([RequestOp::get("owner")])
    };
    let (first, second) = (kv.txn(claim("ann")).await.unwrap(), kv.txn(claim("bob")).await.unwrap());
    assert_eq!((first.succeeded, first.revision(), first.found().count()), (true, revision + 1, 0));
    assert_eq!((second.succeeded, &second.found().next().unwrap().value[..]), (false, &b"ann"[..]));
    assert_eq!(kv.get("colour").await.unwrap(), None);
    for (value, holds) in [("ann", true), ("bob", false)] {
        let answer = kv.txn(TxnRequest::when([Compare::value_is("owner", value)])).await.unwrap();
        assert_eq!(answer.succeeded, holds);
    }
    assert!(kv.delete("owner").await.unwrap() && !kv.delete("owner").await.unwrap());

    let lease = client.keep_lease("kv", HOUR, None).await.unwrap();
    kv.put_with_lease("leased", "1", lease.id()).await.unwrap();
    kv.put_with_ttl("timed", "1", HOUR).await.unwrap();
    assert_eq!(pair(&kv, "leased").await.lease.cast_unsigned(), lease.id());
    assert_ne!(pair(&kv, "timed").await.expires_at_ms, 0);
    let ended = lease.id();
    lease.revoke().await.unwrap();
    assert_eq!(kv.get("leased").await.unwrap(), None);

    let refused = [
        kv.put("", "1").await.unwrap_err(),
        kv.put_with_ttl("a", "1", Duration::from_micros(5)).await.unwrap_err(),
        kv.lock("a", Duration::from_millis(499)).await.unwrap_err(),
        kv.watch_after(KeySpan::all(), -1).await.unwrap_err(),
        kv.put_with_lease("a", "1", ended).await.unwrap_err(),
        client.kv("nobody").put("a", "1").await.unwrap_err(),
    ];
    use Error::{Invalid, NotFound};
    let has_kinds =
        matches!(refused, [Invalid(_), Invalid(_), Invalid(_), Invalid(_), NotFound(_), NotFound(_)]);
    assert!(has_kinds && !refused.iter().any(Error::may_have_been_applied), "{refused:?}");

    assert_eq!(sessions(&client).await.len(), 1);
    kv.close().await.unwrap();
    assert_eq!(sessions(&client).await, [0; 0]);
    kv.put("after", "closing").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_decodes_the_events_of_each_revision() {
    let node = Node::temporary(&[]).with_kv();
    let kv = client(&node).kv("kv");
    let before = kv.put("user/ann", "1").await.unwrap();
    let users = || KeySpan::prefix("user/").unwrap();
    let mut watch = kv.watch_with(WatchSpec { previous: true, ..WatchSpec::of(users()) }).await.unwrap();
    kv.put("other", "1").await.unwrap();
    let brief = PutRequest::new("user/bob", "2").with_ttl(Duration::from_millis(1));
    let both = TxnRequest::default().then([RequestOp::put("user/ann", "3"), brief.into()]);
    let revision = kv.txn(both).await.unwrap().revision();

    let shown = |events: Vec<Event>| -> Vec<String> {
        let text = |pair: &KeyValue| format!("{}={}", pair.key.escape_ascii(), pair.value.escape_ascii());
        let line = |event: &Event| {
            let previous = event.prev_kv.as_ref().map(text).unwrap_or_default();
            format!("{:?} {} ({previous})", event.r#type(), text(event.kv.as_ref().unwrap()))
        };
        events.iter().map(line).collect()
    };
    assert_eq!(shown(next(&mut watch).await), ["Put user/ann=3 (user/ann=1)", "Put user/bob=2 ()"]);
    assert_eq!(watch.revision(), revision);
    assert_eq!(shown(next(&mut watch).await), ["Delete user/bob= (user/bob=2)"]);
    let mut again = kv.watch_after(users(), before).await.unwrap();
    assert_eq!(shown(next(&mut again).await), ["Put user/ann=3 ()", "Put user/bob=2 ()"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_prefix_is_read_and_deleted_at_one_revision() {
    const KEYS: usize = 10_100;
    let node = Node::temporary(&[]).with_kv();
    let kv = client(&node).kv("kv");
    let key = |number: usize| format!("row/{number:05}");
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100).map(|number| RequestOp::put(key(number), "old"));
        kv.txn(TxnRequest::default().then(puts)).await.unwrap();
    }
    let revision = kv.put("row0", "beside the prefix").await.unwrap();

    let mut pages = kv.pages("row/");
    let mut read = pages.next().await.unwrap().unwrap();
    assert_eq!((read.len(), pages.revision()), (5_000, revision));
    kv.put(key(KEYS - 1), "new").await.unwrap();
    kv.put(key(KEYS), "new").await.unwrap();
    kv.delete(key(KEYS - 2)).await.unwrap();
    while let Some(page) = pages.next().await.unwrap() {
        read.extend(page);
    }
    assert!(read.iter().map(|pair| pair.key.clone()).eq((0..KEYS).map(|number| key(number).into_bytes())));
    assert!(read.iter().all(|pair| pair.value == b"old"));

    let mut overtaken = kv.pages("row/");
    overtaken.next().await.unwrap();
    node.run(["kv", "compact", &kv.put("row0", "again").await.unwrap().to_string()]).ok();
    let compacted = overtaken.next().await.unwrap_err();
    assert!(matches!(&compacted, Error::FailedPrecondition(why) if why.contains("compacted")), "{compacted}");

    // Together they are larger than an answer can be.
    for number in 0..10 {
        kv.put(format!("large/{number}"), vec![number; 500_000]).await.unwrap();
    }
    let large = kv.get_prefix("large/").await.unwrap();
    assert!(large.kvs.iter().map(|pair| pair.value[0]).eq(0..10) && large.count == 10 && !large.more);
    assert_eq!(kv.delete_prefix("large/").await.unwrap(), 10);
    assert_eq!(kv.delete_prefix("row/").await.unwrap(), KEYS as u64);
    assert_eq!(kv.get_prefix("").await.unwrap().kvs, [pair(&kv, "row0").await]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_moves_to_a_new_session_only_if_it_was_certainly_not_applied() {
    let node = Node::temporary(&[]).with_kv();
    let (direct, between) = (client(&node), Between::start(&node.client));
    let kv = Client::new([&between.address]).unwrap().with_timeout(TIMEOUT).kv("kv");
    let end_session = async || direct.revoke_lease("kv", sessions(&direct).await[0]).await.unwrap();
    // Starts a write, and returns when it is applied and its answer is lost.
    #[allow(clippy::async_yields_async, reason = "the caller awaits the write later")]
    let put_unanswered = async |key: &'static str| {
        between.mute(true);
        let kv = kv.clone();
        let put = tokio::spawn(async move { kv.put(key, "1").await });
        wait_for_keys(&direct.kv("kv"), key, 1).await;
        put
    };

    kv.put("first", "1").await.unwrap();
    end_session().await;
    kv.put("replaced", "1").await.expect("nothing is in doubt");

    let put = put_unanswered("repeated").await;
    between.mute(false);
    assert_eq!(put.await.unwrap().unwrap(), pair(&kv, "repeated").await.create_revision);

    let put = put_unanswered("doubted").await;
    end_session().await;
    between.mute(false);
    let why = put.await.unwrap().unwrap_err();
    assert!(matches!(why, Error::Unknown(_)) && why.may_have_been_applied(), "{why:?}");

    kv.put("last", "1").await.expect("the handle opens a new session");
    let all = kv.get_prefix("").await.unwrap();
    assert_eq!(Vec::from_iter(all.kvs.iter().map(|pair| pair.version)), [1; 5]);

    node.signal(rustix::process::Signal::STOP);
    let hasty = direct.clone().with_timeout(Duration::from_millis(300)).kv("kv");
    let why = hasty.put("unsent", "1").await.unwrap_err();
    assert!(!why.may_have_been_applied(), "a write without a session is not sent: {why:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_a_watch_and_a_lock_outlast_a_killed_leader() {
    const WRITERS: i64 = 8;
    const WRITES: i64 = 50;
    let mut three = ThreeNodes::start();
    // The first node leads, and serves the watch.
    let kv = Client::new(three.addresses()).unwrap().with_timeout(TIMEOUT).kv("kv");
    let lock = kv.lock("work", TIMEOUT).await.unwrap();
    let mut watch = kv.watch(KeySpan::key("count").unwrap()).await.unwrap();
    let write = |kv: Kv| async move {
        for _ in 0..WRITES {
            let revision = kv.put("count", "").await.unwrap();
            assert!(pair(&kv, "count").await.mod_revision >= revision);
        }
    };
    let writers = Vec::from_iter((0..WRITERS).map(|_| tokio::spawn(write(kv.clone()))));
    for version in 1..=WRITERS * WRITES {
        let [event] = &next(&mut watch).await[..] else { panic!("each write has its own revision") };
        assert_eq!((event.r#type(), event.kv.as_ref().unwrap().version), (EventType::Put, version));
        if version == WRITERS {
            three.kill(0);
            assert!(!writers.iter().all(|writer| writer.is_finished()), "the leader was killed too late");
        }
    }
    for writer in writers {
        writer.await.unwrap();
    }
    assert_eq!(pair(&kv, "count").await.version, WRITERS * WRITES, "each write counts once");
    assert!(lock.lost().now_or_never().is_none());
    assert!(kv.txn(TxnRequest::when([lock.fence()])).await.unwrap().succeeded);
    lock.unlock().await.unwrap();
    assert_eq!(kv.get_prefix("work/").await.unwrap().count, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_contenders_hold_a_lock_in_turn() {
    const TURNS: usize = 10;
    let node = Node::temporary(&[]).with_kv();
    // Without mutual exclusion, one would overwrite what the other has appended.
    let contend = |kv: Kv| async move {
        for _ in 0..TURNS {
            let lock = kv.lock("work", HOUR).await.unwrap();
            let tokens = kv.get("tokens").await.unwrap().unwrap_or_default().value;
            kv.put("tokens", [&tokens[..], &lock.token().to_be_bytes()].concat()).await.unwrap();
            lock.unlock().await.unwrap();
        }
    };
    for contender in [(); 2].map(|()| tokio::spawn(contend(client(&node).kv("kv")))) {
        timeout(TIMEOUT, contender).await.unwrap().unwrap();
    }
    let tokens = pair(&client(&node).kv("kv"), "tokens").await.value;
    assert_eq!(tokens.len(), 2 * TURNS * 8);
    assert!(tokens.chunks(8).is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_released_when_dropped_and_reports_its_loss() {
    let node = Node::temporary(&[]).with_kv();
    let client = client(&node);
    let kv = client.kv("kv");
    let wait = || {
        let kv = kv.clone();
        tokio::spawn(async move { kv.lock("work", HOUR).await.unwrap() })
    };
    let first = kv.lock("work", HOUR).await.unwrap();
    node.run(["kv", "lock", "work", "--wait", "100ms", "--", "true"]).failed(1, &["not free"]);

    let leaves = wait();
    wait_for_keys(&kv, "work/", 2).await;
    leaves.abort();
    wait_for_keys(&kv, "work/", 1).await;

    let second = wait();
    wait_for_keys(&kv, "work/", 2).await;
    assert!(!second.is_finished());
    let token = first.token();
    drop(first);
    let second = timeout(TIMEOUT, second).await.unwrap().unwrap();
    assert!(second.token() > token);

    // An operator breaks the lock, by its lease or by its key.
    assert!(timeout(Duration::from_millis(200), second.lost()).await.is_err());
    client.revoke_lease("kv", second.lease()).await.unwrap();
    let third = kv.lock("work", HOUR).await.unwrap();
    assert_eq!(kv.delete_prefix("work/").await.unwrap(), 1);
    for lock in [second, third] {
        let why = timeout(TIMEOUT, lock.lost()).await.unwrap();
        assert!(matches!(why, Error::NotFound(_)), "{why:?}");
        assert!(!kv.txn(TxnRequest::when([lock.fence()])).await.unwrap().succeeded);
        lock.unlock().await.unwrap();
    }

    let cut_off = kv.lock("work", Duration::from_secs(6)).await.unwrap();
    node.kill();
    let why = timeout(TIMEOUT, cut_off.lost()).await.unwrap();
    assert!(matches!(&why, Error::Unavailable(text) if text.contains("could not be renewed")), "{why:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_rights_on_a_prefix_uses_the_whole_handle_there_and_nowhere_else() {
    let node = Node::temporary(&[]).with_kv();
    let root = users::enable(&node);
    let (read, write) = (["read", "--prefix", "app/"], ["write", "--prefix", "app/"]);
    let handle = |token: String| client(&node).with_token(&token).unwrap().kv("kv");
    let writer = handle(users::add(&node, &root, "writer", &[&read, &write]));
    let reader = handle(users::add(&node, &root, "reader", &[&read]));

    let mut watch = reader.watch(KeySpan::prefix("app/").unwrap()).await.unwrap();
    writer.put("app/a", "1").await.unwrap();
    assert_eq!(next(&mut watch).await[0].kv, Some(pair(&reader, "app/a").await));
    let lock = writer.lock("app/lock", HOUR).await.unwrap();
    let fenced = TxnRequest::when([lock.fence()]).then([RequestOp::put("app/b", "2")]);
    assert!(writer.txn(fenced).await.unwrap().succeeded);
    lock.unlock().await.unwrap();
    assert_eq!(reader.get_prefix("app/").await.unwrap().count, 2);

    let denied = [
        writer.put("other", "1").await.unwrap_err(),
        writer.get_prefix("").await.unwrap_err(),
        writer.watch(KeySpan::all()).await.unwrap_err(),
        writer.lock("other", HOUR).await.unwrap_err(),
        reader.put("app/a", "2").await.unwrap_err(),
        reader.lock("app/lock", HOUR).await.unwrap_err(),
    ];
    assert!(denied.iter().all(|why| matches!(why, Error::Denied(_))), "{denied:?}");
    let stranger = client(&node).kv("kv").put("app/a", "3").await.unwrap_err();
    assert!(matches!(stranger, Error::Unauthenticated(_)), "{stranger:?}");
    assert_eq!(writer.delete_prefix("app/").await.expect("a denied write does not end the session"), 2);
    writer.close().await.unwrap();
}
