//! Sets of watches on a real node, polled only when they wake their task.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::kv::Call;
use crate::kv::messages::PutRequest;
use crate::messages::{KeySpan, WatchSpec};
use crate::wakeup::Wakeup;
use crate::{Node, NodeConfig};

struct Fixture {
    node: Node,
    set: WatchSet<u32>,
    /// The task that polls the set.
    task: Wakeup,
    _directory: TempDir,
}

impl Fixture {
    async fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let config = NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "alone") };
        // Tests share this process's address space, of which a default node reserves an eighth.
        let node = Node::open(NodeConfig { instances_max: 16, ..config }).await.unwrap();
        node.create_machine("kv", node.builtin("kv").await.unwrap(), Bytes::new()).await.unwrap();
        Fixture { node, set: WatchSet::new(), task: Wakeup::nested(), _directory: directory }
    }

    fn begin(&mut self, id: u32, spec: WatchSpec) {
        let node = self.node.clone();
        self.set.begin(id, async move { node.watch("kv", spec).await });
        self.task.waker().wake_by_ref();
    }

    /// Begins a watch of a key, and polls it until it waits for events.
    async fn watch(&mut self, id: u32, key: &'static str) {
        self.begin(id, WatchSpec::of(KeySpan::key(key).unwrap()));
        assert_eq!(self.next().await, format!("{id} began"));
        self.assert_waits();
    }

    async fn put(&self, key: &str) {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        self.node.apply("kv", put.to_envelope().into()).await.unwrap();
    }

    /// Puts keys, and returns once their events are queued.
    async fn put_all(&self, keys: &[&str]) {
        // Events are queued after the answer to their put, and before the next batch.
        for key in keys.iter().chain(&["unwatched"]) {
            self.put(key).await;
        }
    }

    fn assert_waits(&mut self) {
        self.task.take();
        assert!(self.set.poll_update(&mut self.task.context()).is_pending());
    }

    async fn next(&mut self) -> String {
        let next = poll_fn(|context| {
            let polled = self.task.take().then(|| self.set.poll_update(&mut self.task.context()));
            if polled.as_ref().is_some_and(Poll::is_ready) {
                self.task.waker().wake_by_ref();
            }
            self.task.resume(context);
            polled.unwrap_or(Poll::Pending)
        });
        match tokio::time::timeout(Duration::from_secs(20), next).await.expect("the set wakes its task") {
            Some((id, WatchUpdate::Began(_))) => format!("{id} began"),
            Some((id, WatchUpdate::Delivered(Watched::Events(events)))) => {
                format!("{id} at {}", events.revision)
            }
            Some((id, WatchUpdate::Delivered(Watched::Progress(revision)))) => {
                format!("{id} up to {revision}")
            }
            Some((id, WatchUpdate::Ended(Error::Unavailable(_)))) => format!("{id} unavailable"),
            Some((_, WatchUpdate::Ended(why))) => panic!("{why}"),
            None => "empty".into(),
        }
    }

    async fn expect(&mut self, updates: &[&str]) {
        for update in updates {
            assert_eq!(self.next().await, *update);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_watch_continues_when_others_begin_and_end() {
    let mut fixture = Fixture::new().await;
    fixture.watch(1, "a").await;
    fixture.put("a").await;
    fixture.expect(&["1 at 2"]).await;
    fixture.assert_waits();
    fixture.watch(2, "b").await;
    fixture.put_all(&["a", "b"]).await;
    assert!(fixture.set.end(2) && !fixture.set.end(2));
    fixture.expect(&["1 at 3"]).await;
    fixture.assert_waits();
    assert!(fixture.set.ask_progress(1) && !fixture.set.ask_progress(2));
    fixture.expect(&["1 up to 5"]).await;
    fixture.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_is_never_behind_the_answer_to_a_put() {
    let mut fixture = Fixture::new().await;
    fixture.watch(1, "a").await;
    for revision in 2..500 {
        fixture.put("b").await;
        assert!(fixture.set.ask_progress(1));
        fixture.task.waker().wake_by_ref();
        assert_eq!(fixture.next().await, format!("1 up to {revision}"));
    }
    fixture.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_with_events_take_turns() {
    let mut fixture = Fixture::new().await;
    fixture.watch(1, "a").await;
    fixture.watch(2, "b").await;
    fixture.put_all(&["a", "a", "a", "b", "b"]).await;
    fixture.expect(&["1 at 2", "2 at 5", "1 at 3", "2 at 6", "1 at 4"]).await;
    fixture.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_that_is_requested_before_the_beginning_follows_the_history() {
    let mut fixture = Fixture::new().await;
    fixture.put_all(&["a", "a"]).await;
    fixture.begin(1, WatchSpec { from: Some(Revision(2)), ..WatchSpec::of(KeySpan::key("a").unwrap()) });
    assert!(fixture.set.ask_progress(1));
    fixture.expect(&["1 began", "1 at 2", "1 at 3", "1 up to 4"]).await;
    fixture.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_waits_for_its_queue_ends_with_the_node() {
    let mut fixture = Fixture::new().await;
    fixture.watch(1, "a").await;
    fixture.put("a").await;
    fixture.expect(&["1 at 2"]).await;
    fixture.assert_waits();
    fixture.node.shutdown().await;
    fixture.expect(&["1 unavailable", "empty"]).await;
}

#[test]
fn ended_watches_take_no_memory_in_a_set_that_is_not_polled() {
    let mut set = WatchSet::new();
    set.begin(0, std::future::pending());
    for id in 1..10_000 {
        set.begin(id, std::future::pending());
        assert!(set.end(id));
    }
    assert_eq!(set.woken.lock().ids.front(), Some(&0));
    assert!(set.woken.lock().ids.len() <= 2);
}
