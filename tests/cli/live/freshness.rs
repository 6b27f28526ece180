//! No answer is old while its stream says that it is current.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use statehouse::{KeySpan, WatchSpec};

use super::*;
use crate::harness::cluster::{ThreeNodes, lead};
use crate::harness::queries::TIME;

fn time_of(subscriber: &Subscriber) -> u64 {
    subscriber.answers[0].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_answer_is_not_older_than_a_plain_query_before_it() {
    let node = with_query(Node::temporary(&[]), TIME);
    let mut subscribers = Vec::new();
    for _ in 0..5 {
        let plain: u64 = node.run(["query", "m", ""]).ok().parse().unwrap();
        subscribers.insert(0, Subscriber::new("m", &[""]).at(&node).await);
        assert!(time_of(&subscribers[0]) >= plain);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn time_goes_on_at_a_follower_after_an_election() {
    const IDLE_MS: u64 = 6_000;
    let three = ThreeNodes::start_empty(&[]);
    three.create(
        "m",
        &write_file(three.directory.path(), "m.wasm", stored(&guest_text("", "(call $ok)", TIME))),
    );
    // The error was as large as the time since the last command.
    tokio::time::sleep(Duration::from_millis(IDLE_MS)).await;
    lead(three.node(0), "m", "n1");
    let mut subscriber = Subscriber::new("m", &[""]).at(three.node(2)).await;
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let later_ms = time_of(&subscriber) + 1_000;
    soon(async {
        while time_of(&subscriber) < later_ms.max(now_ms() - IDLE_MS / 2) {
            subscriber.next().await.unwrap();
        }
    })
    .await;
}

/// The cluster keeps its majority, and the idle machine loses its own.
#[tokio::test(flavor = "multi_thread")]
async fn the_streams_of_a_replica_without_a_leader_end_and_can_begin_again_with_one() {
    let three = ThreeNodes::start();
    let create = ["machine", "create", "m", "--module", &component("notes"), "--replicas", "2"];
    three.node(0).run(create).ok();
    let shown = three.node(0).run(["machine", "show", "m", "--json"]).json();
    let [kept, frozen] = [0, 1]
        .map(|at| three.node(shown["replica_logs"][at]["name"].as_str().unwrap()[1..].parse().unwrap()));
    let client = Client::new([&kept.client]).unwrap().with_timeout(Duration::from_secs(5));
    let mut watch = client.watch("m", WatchSpec::of(KeySpan::prefix("a").unwrap())).await.unwrap();
    let mut subscriber = Subscriber::new("m", &["a"]).at(kept).await;

    frozen.signal(Signal::STOP);
    for ended in [subscriber.end().await, soon(watch.next()).await.unwrap_err()] {
        assert!(matches!(&ended, Error::Unavailable(why) if why.contains("cannot follow")), "{ended}");
    }
    frozen.signal(Signal::CONT);
    SOON.until_async("the stream resumes", async || subscriber.open(&kept.client).await.is_ok()).await;
}
