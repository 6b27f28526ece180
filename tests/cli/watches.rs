//! Watches through the command line, through the client library, which resumes them after failures, and
//! through the gRPC stream.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::json;
use statehouse::client::{Client, ClientWatch};
use statehouse::error::Error;
use statehouse::id::Revision;
use statehouse::kv::Call;
use statehouse::kv::messages::{KeyValue, PutRequest, RequestOp, TxnRequest};
use statehouse::messages::{KeySpan, WatchSpec, Watched};
use statehouse::proto::v1;
use statehouse::proto::v1::create_watch::Keys;
use statehouse::proto::v1::watch_request::Request as Asked;
use statehouse::proto::v1::watch_response::Response;
use statehouse::proto::v1::watches_client::WatchesClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::harness::cluster::ThreeNodes;
use crate::harness::process::{Node, channel};
use crate::sessions::reason;

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn the_command_shows_a_line_an_event() {
    let node = Node::temporary(&[]).with_kv();
    node.run(["kv", "put", "user/1", "ann"]).ok();
    node.run(["kv", "put", "colour", "green"]).ok();
    node.run(["kv", "put", "user/1", "bob"]).ok();
    node.run(["kv", "del", "user/1"]).ok();
    let all = node.run(["watch", "kv", "--from", "1", "--limit", "4"]);
    assert_eq!(
        all.ok(),
        "2\tput\tuser/1\tann\n3\tput\tcolour\tgreen\n4\tput\tuser/1\tbob\n5\tdelete\tuser/1"
    );
    let users = node.run(["watch", "kv", "--prefix", "user/", "--from", "2", "--prev", "--limit", "3"]);
    assert_eq!(
        users.ok(),
        "2\tput\tuser/1\tann\n4\tput\tuser/1\tbob\tbefore: ann\n5\tdelete\tuser/1\tbefore: bob"
    );
    let span = ["watch", "kv", "--span", "a", "d", "--from", "2", "--limit", "1", "--json"];
    let shown = node.run(span).json();
    assert_eq!((&shown["revision"], &shown["type"]), (&json!(3), &json!("put")));
    assert_eq!((&shown["key"], &shown["value"]), (&json!("colour"), &json!("green")));
    assert_eq!((&shown["version"], &shown["mod_revision"]), (&json!(1), &json!(3)));
    let puts = node.run(["watch", "kv", "--key", "user/1", "--no-puts", "--from", "2", "--limit", "1"]);
    assert_eq!(puts.ok(), "5\tdelete\tuser/1");
}

#[test]
fn a_watch_from_before_a_compaction_is_refused_and_later_ones_go_on() {
    let node = Node::temporary(&[]).with_kv();
    for value in ["1", "2", "3"] {
        node.run(["kv", "put", "k", value]).ok();
    }
    assert_eq!(node.run(["watch", "kv", "--from", "2", "--limit", "1"]).ok(), "2\tput\tk\t1");
    node.run(["kv", "compact", "3"]).ok();
    node.run(["watch", "kv", "--from", "2"]).failed(1, &["revision 2", "first that is kept is 3"]);
    assert_eq!(reason(&node.run(["watch", "kv", "--from", "2", "--json"])), "COMPACTED");
    // Like a read, a watch may start at the compacted revision.
    assert_eq!(node.run(["watch", "kv", "--from", "3", "--limit", "2"]).ok(), "3\tput\tk\t2\n4\tput\tk\t3");
    // Previous values are known back to the compacted revision.
    let previous = node.run(["watch", "kv", "--from", "3", "--limit", "2", "--prev"]);
    assert_eq!(previous.ok(), "3\tput\tk\t2\n4\tput\tk\t3\tbefore: 2");
}

#[test]
fn watches_that_make_no_sense_are_refused_with_the_reason() {
    let node = Node::temporary(&[]).with_kv();
    node.run(["watch", "kv", "--span", "b", "a"]).failed(1, &["inverted", "\"b\"", "\"a\""]);
    node.run(["watch", "kv", "--span", "a", "a"]).failed(1, &["empty"]);
    node.run(["watch", "kv", "--from", "9"]).failed(1, &["revision 9", "future", "at 1"]);
    node.run(["watch", "kv", "--no-puts", "--no-deletes"]).failed(1, &["see nothing"]);
    node.run(["watch", "nobody"]).failed(1, &["nobody"]);
    node.run(["watch", "kv", "--key", "a", "--prefix", "b"]).failed(2, &["--key"]);
    assert_eq!(reason(&node.run(["watch", "kv", "--from", "9", "--json"])), "INVALID");
}

/// A gRPC stream of watches.
struct Stream {
    requests: mpsc::Sender<v1::WatchRequest>,
    responses: tonic::Streaming<v1::WatchResponse>,
}

impl Stream {
    async fn open(node: &Node) -> Stream {
        let (requests, queue) = mpsc::channel(64);
        let mut client = WatchesClient::new(channel(&node.client).await);
        let responses = client.watch(ReceiverStream::new(queue)).await.unwrap().into_inner();
        Stream { requests, responses }
    }

    async fn ask(&self, request: Asked) {
        self.requests.send(v1::WatchRequest { request: Some(request) }).await.unwrap();
    }

    async fn create(&self, create: v1::CreateWatch) {
        self.ask(Asked::Create(create)).await;
    }

    async fn next(&mut self) -> (u64, Response) {
        let next = tokio::time::timeout(TIMEOUT, self.responses.next()).await.expect("in time");
        let response = next.expect("an open stream").unwrap();
        (response.id, response.response.expect("a response with content"))
    }

    async fn reason(&mut self, id: u64) -> String {
        match self.next().await {
            (watch_id, Response::Canceled(canceled)) if watch_id == id => canceled.failure.unwrap().reason,
            other => panic!("the watch {id} was not refused: {other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_watches_share_a_stream_and_end_one_by_one() {
    let node = Node::configured("[limits]\nstream_watches_max = 3\n", &[]).with_kv();
    node.run(["machine", "create", "other", "--module", "builtin:kv"]).ok();
    let client = Client::connect([&node.client]).await.unwrap();
    let mut stream = Stream::open(&node).await;
    let watch =
        |id, machine: &str, keys| v1::CreateWatch { id, machine: machine.into(), keys, ..Default::default() };
    let key = |key: &'static str| Some(Keys::Key(key.into()));
    stream.create(watch(1, "", None)).await;
    assert_eq!(stream.reason(1).await, "INVALID");
    for (id, machine, keys) in [(1, "kv", key("a")), (2, "", key("b")), (3, "other", None)] {
        stream.create(watch(id, machine, keys)).await;
        let (watch_id, Response::Created(created)) = stream.next().await else {
            panic!("{id} was not created")
        };
        assert_eq!((watch_id, created.revision), (id, 2));
    }
    stream.create(watch(2, "kv", None)).await;
    assert_eq!(stream.reason(2).await, "ALREADY_EXISTS");
    stream.create(watch(4, "kv", None)).await;
    assert_eq!(stream.reason(4).await, "OVERLOADED");

    client.apply("kv", PutRequest::new("b", "1").to_envelope()).await.unwrap();
    assert!(
        matches!(stream.next().await, (2, Response::Events(events)) if events.revision == 2 && !events.more)
    );
    client.apply("other", PutRequest::new("x", "1").to_envelope()).await.unwrap();
    assert!(matches!(stream.next().await, (3, Response::Events(events)) if events.events[0].key == "x"));
    stream.ask(Asked::Progress(v1::AskProgress { id: 1 })).await;
    assert!(matches!(stream.next().await, (1, Response::Progress(progress)) if progress.revision == 2));

    stream.ask(Asked::Cancel(v1::CancelWatch { id: 2 })).await;
    assert!(matches!(stream.next().await, (2, Response::Canceled(canceled)) if canceled.failure.is_none()));
    stream.ask(Asked::Cancel(v1::CancelWatch { id: 2 })).await;
    assert_eq!(stream.reason(2).await, "NOT_FOUND");
    client.apply("kv", PutRequest::new("b", "2").to_envelope()).await.unwrap();
    client.apply("kv", PutRequest::new("a", "2").to_envelope()).await.unwrap();
    assert!(matches!(stream.next().await, (1, Response::Events(events)) if events.events[0].key == "a"));

    // A watch that starts in the past, with an id that the server chooses.
    stream.create(v1::CreateWatch { from_revision: 2, ..watch(0, "kv", None) }).await;
    let (chosen, watch_id) = stream.next().await;
    assert!(chosen >= 1 << 63 && matches!(watch_id, Response::Created(_)), "{chosen} {watch_id:?}");
    for revision in 2..5 {
        let (watch_id, Response::Events(events)) = stream.next().await else {
            panic!("events were expected")
        };
        assert_eq!((watch_id, events.revision), (chosen, revision));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_revision_comes_in_fragments_that_are_marked_and_the_client_puts_them_together() {
    let node = Node::temporary(&[]).with_kv();
    let client = Client::connect([&node.client]).await.unwrap();
    let mut stream = Stream::open(&node).await;
    stream.create(v1::CreateWatch { id: 7, machine: "kv".into(), ..Default::default() }).await;
    assert!(matches!(stream.next().await, (7, Response::Created(_))));
    let mut watch = client.watch("kv", WatchSpec::of(KeySpan::all())).await.unwrap();
    let large =
        TxnRequest::default().then(["a", "b", "c"].map(|key| RequestOp::put(key, "x".repeat(600_000))));
    client.apply("kv", large.to_envelope()).await.unwrap();
    let mut sizes = Vec::new();
    loop {
        let (_, Response::Events(events)) = stream.next().await else { panic!("events were expected") };
        sizes.push(events.events.len());
        assert_eq!(events.revision, 2);
        if !events.more {
            break;
        }
    }
    assert_eq!(sizes, [1, 1, 1]);
    let Watched::Events(whole) = tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap().unwrap() else {
        panic!("progress was reported without a request");
    };
    let keys: Vec<&Bytes> = whole.events.iter().map(|event| &event.key).collect();
    assert_eq!(keys, ["a", "b", "c"]);
}

/// Watches a key until it has the value `last`. Returns the revisions and values of its events, and the
/// watch.
async fn follow_to(mut watch: ClientWatch, last: u64) -> (Vec<Revision>, Vec<u64>, ClientWatch) {
    let (mut revisions, mut values) = (Vec::new(), Vec::new());
    while values.last() != Some(&last) {
        match tokio::time::timeout(TIMEOUT, watch.next()).await.expect("in time").unwrap() {
            Watched::Events(batch) => {
                let pair: KeyValue = prost::Message::decode(batch.events[0].value.clone()).unwrap();
                revisions.push(batch.revision);
                values.push(std::str::from_utf8(&pair.value).unwrap().parse().unwrap());
            }
            Watched::Progress(_) => panic!("progress was reported without a request"),
        }
    }
    (revisions, values, watch)
}

/// Writes a number, and repeats the write until a node acknowledges it.
async fn write(client: &Client, number: u64) {
    loop {
        match client.apply("kv", PutRequest::new("k", number.to_string()).to_envelope()).await {
            Ok(_) => return,
            // The write may have been applied: the next one then writes the same value again.
            Err(Error::Unavailable(_) | Error::Unknown(_) | Error::DeadlineExceeded(_)) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(why) => panic!("{why}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_watches_on_at_another_node_when_its_own_is_killed_and_misses_nothing() {
    const WRITES: u64 = 300;
    let mut three = ThreeNodes::start();
    let client = Client::connect(three.addresses()).await.unwrap();
    let watch = client.watch("kv", WatchSpec::of(KeySpan::key("k").unwrap())).await.unwrap();
    let watching = tokio::spawn(follow_to(watch, WRITES));
    for number in 1..=WRITES {
        // Each node is killed once, and so also the leader and the node that serves the watch.
        let killed = (number / 100) as usize;
        if number % 100 == 50 {
            three.kill(killed);
        }
        write(&client, number).await;
        if number % 100 == 50 {
            three.restart(killed);
        }
    }
    let (revisions, mut values, mut watch) = watching.await.unwrap();
    let due: Vec<Revision> = (2..2 + revisions.len() as u64).map(Revision).collect();
    assert_eq!(revisions, due, "a revision is missing or was received twice");
    values.dedup();
    assert_eq!(values, (1..=WRITES).collect::<Vec<_>>());
    watch.want_progress();
    // The last write may have been applied twice.
    let up_to = loop {
        let update = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("in time").unwrap();
        if let Watched::Progress(revision) = update {
            break revision;
        }
    };
    assert!(up_to >= *revisions.last().unwrap());
    assert_eq!(three.node(1).run(["watch", "kv", "--from", "2", "--limit", "1"]).ok(), "2\tput\tk\t1");
}
