//! The invariant of service: while a healthy majority exists, every client makes progress within a bound.
//!
//! At each node begin five of the Rust library's clients, which know all nodes: one each for commands,
//! queries, keep-alives, a live query and a watch. They use two machines of their own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use statehouse::{Client, Consistency, Error, KeySpan, Outcome, QueryResponse, WatchSpec, Watched};
use tokio::task::JoinSet;

use super::WAIT;

/// A machine of `guests/courier`, and one of `builtin:kv`.
pub const PULSE: &str = "pulse";
pub const KEYS: &str = "keys";

const PAUSE: Duration = Duration::from_millis(200);

/// The progress of one client.
struct Progress {
    last: Instant,
    longest_pause: Duration,
    steps: u64,
    error: String,
}

#[derive(Default)]
struct Shared {
    clients: Mutex<BTreeMap<(&'static str, usize), Progress>>,
    /// The commands that were begun, and the highest count that one has answered.
    begun: AtomicU64,
    acknowledged: AtomicU64,
}

/// One client.
struct Witness {
    client: Client,
    name: (&'static str, usize),
    shared: Arc<Shared>,
}

/// All clients. They end when this is dropped.
pub struct Witnesses {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    bound: Duration,
}

impl Witnesses {
    /// Starts the clients, and waits until all are served.
    pub fn start(addresses: &[String], bound: Duration) -> Witnesses {
        let (shared, mut tasks) = (Arc::<Shared>::default(), JoinSet::new());
        for first in 0..addresses.len() {
            let witness = |kind| {
                let progress = Progress {
                    last: Instant::now(),
                    longest_pause: Duration::ZERO,
                    steps: 0,
                    error: String::new(),
                };
                shared.clients.lock().insert((kind, first), progress);
                let client =
                    Client::new([&addresses[first..], &addresses[..first]].concat()).expect("addresses");
                Witness { client, name: (kind, first), shared: shared.clone() }
            };
            tasks.spawn(witness("commands").send_commands());
            tasks.spawn(witness("queries").send_queries());
            tasks.spawn(witness("keep-alives").keep_alive());
            tasks.spawn(witness("live answers").subscribe());
            tasks.spawn(witness("events").watch());
        }
        let mut witnesses = Witnesses { shared, tasks, bound };
        witnesses.wait_for_progress();
        witnesses
    }

    /// Waits until each client has taken three more steps.
    pub fn wait_for_progress(&mut self) {
        let before = Vec::from_iter(self.shared.clients.lock().values().map(|progress| progress.steps));
        WAIT.until("all clients make progress", || {
            self.longest_pauses();
            self.shared.clients.lock().values().zip(&before).all(|(now, before)| now.steps >= before + 3)
        });
    }

    /// Forgets the pauses so far.
    pub fn excuse_pauses(&self) {
        for progress in self.shared.clients.lock().values_mut() {
            (progress.last, progress.longest_pause) = (Instant::now(), Duration::ZERO);
        }
    }

    /// The longest pause of each client. Fails if one is beyond the bound.
    pub fn longest_pauses(&mut self) -> Vec<(&'static str, Duration)> {
        assert!(self.tasks.try_join_next().is_none(), "a client has failed");
        let checked = |((kind, first), progress): (&(&'static str, usize), &Progress)| {
            let (pause, error) = (progress.longest_pause.max(progress.last.elapsed()), &progress.error);
            assert!(pause <= self.bound, "the {kind} of client {first} have paused for {pause:?}: {error}");
            (*kind, pause)
        };
        self.shared.clients.lock().iter().map(checked).collect()
    }
}

fn number(answer: &[u8]) -> u64 {
    String::from_utf8_lossy(answer).parse().expect("a number")
}

fn count_in(response: QueryResponse) -> u64 {
    number(&response.outcome.expect("an answer"))
}

impl Witness {
    /// Records a step or an error.
    fn note<T>(&self, result: Result<T, Error>) -> Option<T> {
        let mut clients = self.shared.clients.lock();
        let progress = clients.get_mut(&self.name).expect("it was added");
        let value = result.inspect_err(|why| progress.error = why.to_string()).ok()?;
        progress.longest_pause = progress.longest_pause.max(progress.last.elapsed());
        (progress.last, progress.steps) = (Instant::now(), progress.steps + 1);
        Some(value)
    }

    async fn send_commands(self) {
        loop {
            let key = self.shared.begun.fetch_add(1, Ordering::SeqCst).to_string();
            let put = PutRequest::new("key", key.as_str()).to_envelope();
            let (added, put) = tokio::join!(
                self.client.apply_idempotent(PULSE, "add 1", &key),
                self.client.apply_idempotent(KEYS, put, &key)
            );
            if let Some(applied) = self.note(put.and(added)) {
                let Outcome::Ok(count) = applied.outcome else { panic!("{applied:?}") };
                assert!(number(&count) <= self.shared.begun.load(Ordering::SeqCst), "a command was repeated");
                self.shared.acknowledged.fetch_max(number(&count), Ordering::SeqCst);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn send_queries(self) {
        loop {
            let least = self.shared.acknowledged.load(Ordering::SeqCst);
            let response = self.note(self.client.query(PULSE, "count", Consistency::Linearizable).await);
            assert!(response.is_none_or(|response| count_in(response) >= least), "a query was stale");
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn keep_alive(self) {
        let grant = async || self.client.grant_lease(KEYS, Duration::from_secs(60), None).await;
        let lease = loop {
            if let Some(lease) = self.note(grant().await) {
                break lease;
            }
        };
        loop {
            let renewed = self.note(self.client.renew_leases(KEYS, &[lease]).await);
            assert_ne!(renewed, Some(vec![None]), "a lease has ended although it was renewed");
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn subscribe(self) {
        let (queries, mut last) = (self.client.live(PULSE), 0);
        let mut query = queries.subscribe("count", None);
        while let Some(answer) = query.next().await {
            if let Some(count) = self.note(answer).map(count_in) {
                assert!(count >= std::mem::replace(&mut last, count), "a live answer went back");
            }
        }
    }

    async fn watch(self) {
        let spec = WatchSpec::of(KeySpan::prefix("key").expect("a prefix"));
        let (mut watch, mut last) = (self.client.watch(KEYS, spec).await.expect("the watch begins"), None);
        loop {
            if let Watched::Events(events) = watch.next().await.expect("the watch moves by itself") {
                let before = last.replace(events.revision);
                assert!(before.is_none_or(|before| before.next() == events.revision), "events are missing");
                self.note(Ok(()));
            }
        }
    }
}
