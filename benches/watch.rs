//! Measures what watchers add to the cost of a batch, with watchers of other keys and with watchers of its
//! key, and how long an event takes from its commit to a subscriber in the same process.
//!
//! `benches/apply.rs` measures the batch itself. Each figure is the median of several rounds.

use std::hint::black_box;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use statehouse::id::Revision;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use statehouse::machine::event::{EventKind, EventRows};
use statehouse::machine::outcome::Context;
use statehouse::machine::view::MemoryView;
use statehouse::messages::{KeySpan, Selection, WatchSpec, Watched};
use statehouse::node::config::NodeConfig;
use statehouse::watch::{Bounds, Budget, HistoryView, Hub, Step, Watcher};
use statehouse::{Node, time};

const ROUNDS: usize = 15;

/// The key that [`one_key`] writes.
const WRITTEN: &str = "watched/00050000/written";

/// A machine that consists only of its hub.
struct Machine {
    hub: Arc<Hub>,
    revision: u64,
    written: Written,
}

/// Returns the key that a revision writes.
type Written = fn(u64) -> String;

fn one_key(_: u64) -> String {
    WRITTEN.to_owned()
}

/// Returns keys in no order, so that a search seldom reads the same memory as the last one. Their numbers are
/// even, because those with odd numbers match the prefixes of [`keys_and_prefixes`].
fn any_key(revision: u64) -> String {
    format!("watched/{:08}/written", revision * 15_838 % 100_000)
}

impl Machine {
    fn new(written: Written) -> Machine {
        let hub = Hub::new(Revision::FIRST, Budget::new(1 << 30), Bounds::default(), time::seed());
        Machine { hub: Arc::new(hub), revision: 1, written }
    }

    /// Adds a watcher that is up to date.
    fn watch(&self, span: KeySpan) -> Watcher {
        let revision = Revision(self.revision);
        let mut watcher = Watcher::new(self.hub.clone(), Selection::of(span), revision.next());
        let (first, view) = (Revision(2), MemoryView::default());
        watcher.read(HistoryView { revision, first, view: &view }).expect("there are no events to read");
        watcher
    }

    /// Returns the rows of the next batch: one put of a 256-byte value.
    fn batch(&mut self) -> Vec<(Vec<u8>, Bytes)> {
        self.revision += 1;
        let mut rows = EventRows::default();
        rows.savepoint();
        let context = Context { index: 1, offset: 0, time: 1, revision: self.revision };
        let key = (self.written)(self.revision).into_bytes();
        rows.push(&context, EventKind::Put, key, vec![b'v'; 256]);
        rows.into_rows().collect()
    }

    fn publish(&self, rows: &[(Vec<u8>, Bytes)]) {
        self.hub.publish(Revision(self.revision), rows.iter().map(|(key, row)| (&key[..], row)));
    }
}

/// Returns the span of the watcher with a number. The written keys lie between these spans, not in them.
type Elsewhere = fn(usize) -> KeySpan;

/// Half of the watchers watch a key, half a prefix.
fn keys_and_prefixes(number: usize) -> KeySpan {
    let key = format!("watched/{number:08}");
    if number.is_multiple_of(2) { KeySpan::key(key) } else { KeySpan::prefix(key) }.expect("a short key")
}

/// Each watcher watches its own span.
fn spans(number: usize) -> KeySpan {
    let (start, end) = (format!("watched/{number:08}"), format!("watched/{number:08}/k"));
    KeySpan::range(start, Some(end.into())).expect("the span is not empty")
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

/// Measures the time to publish a batch, in nanoseconds. Returns the median of many short measurements, which
/// other work on the computer hardly affects.
fn publish_ns(machine: &mut Machine, mut drain: impl FnMut(), step: usize) -> f64 {
    let mut times = Vec::new();
    for _ in 0..ROUNDS * 50 {
        let first = machine.revision;
        let made: Vec<_> = (0..step).map(|_| machine.batch()).collect();
        machine.revision = first;
        let begun = Instant::now();
        for rows in &made {
            machine.revision += 1;
            machine.publish(black_box(rows));
        }
        times.push(begun.elapsed().as_nanos() as f64 / step as f64);
        drain();
    }
    median(times)
}

fn not_concerned(of: &str, elsewhere: Elsewhere, written: Written) {
    println!("publishing a batch of one put, with watchers that it does not concern, of {of}:");
    let mut none = 0.0;
    for count in [0, 1, 10, 100, 100_000] {
        let mut machine = Machine::new(written);
        let watchers: Vec<Watcher> = (0..count).map(|number| machine.watch(elsewhere(number))).collect();
        assert_eq!(machine.hub.present(), count);
        let ns = publish_ns(&mut machine, || (), 200);
        if count == 0 {
            none = ns;
        }
        println!("{count:>9} watchers {ns:>9.1} ns   {:>+7.1} ns", ns - none);
        drop(watchers);
    }
}

fn concerned() {
    println!("publishing a batch of one put, with watchers of its key:");
    for count in [1, 10, 100, 1_000] {
        let mut machine = Machine::new(one_key);
        let span = || KeySpan::key(WRITTEN).expect("a short key");
        let mut watchers: Vec<Watcher> = (0..count).map(|_| machine.watch(span())).collect();
        let drain = || {
            for watcher in &mut watchers {
                let polled = watcher.poll(Waker::noop());
                assert!(matches!(polled, Poll::Ready(Ok(Step::Events(_)))), "the watcher keeps up");
                assert!(watcher.poll(Waker::noop()).is_pending());
            }
        };
        let ns = publish_ns(&mut machine, drain, 1);
        println!("{count:>9} watchers {:>9.2} us", ns / 1e3);
    }
}

fn shown(label: &str, mut all: Vec<Duration>) {
    all.sort();
    let at = |part: f64| all[(all.len() as f64 * part) as usize].as_nanos() as f64 / 1e3;
    println!("{label}: median {:.1} us, p99 {:.1} us", at(0.5), at(0.99));
}

/// Measures the time from publishing an applied batch until a task receives its event.
async fn delivery() {
    let mut machine = Machine::new(one_key);
    let mut watcher = machine.watch(KeySpan::all());
    let (received, arrivals) = std::sync::mpsc::channel();
    tokio::spawn(async move {
        while let Ok(Step::Events(_)) = std::future::poll_fn(|context| watcher.poll(context.waker())).await {
            if received.send(Instant::now()).is_err() {
                return;
            }
        }
    });
    let measure = move || {
        let mut all = Vec::new();
        for _ in 0..5_000 {
            std::thread::sleep(Duration::from_micros(200));
            let rows = machine.batch();
            let begun = Instant::now();
            machine.publish(&rows);
            all.push(arrivals.recv().expect("the task is running") - begun);
        }
        all
    };
    let all = tokio::task::spawn_blocking(measure).await.expect("the measurement does not panic");
    shown("from the commit to a subscriber", all);
}

/// Opens a node with a machine `kv`.
async fn node_with_kv(directory: &tempfile::TempDir) -> Node {
    let config = NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "bench") };
    let node = Node::open(config).await.expect("the node opens");
    let kv = node.builtin("kv").await.expect("the built-in module");
    node.create_machine("kv", kv, Bytes::new()).await.expect("the machine is created");
    node
}

/// Measures, with a whole node, how much later subscribers of a key receive an event than the writer its
/// response.
async fn beside_the_writer(subscribers: usize, puts: usize) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = node_with_kv(&directory).await;
    let (sender, mut received) = tokio::sync::mpsc::unbounded_channel();
    for _ in 0..subscribers {
        let span = KeySpan::key("k").expect("a short key");
        let mut watch = node.watch("kv", WatchSpec::of(span)).await.expect("the watch begins");
        let sender = sender.clone();
        tokio::spawn(async move {
            while let Ok(Watched::Events(_)) = watch.next().await {
                if sender.send(Instant::now()).is_err() {
                    return;
                }
            }
        });
    }
    let (mut written, mut behind) = (Vec::new(), Vec::new());
    for number in 0..puts {
        let put = PutRequest { key: b"k".into(), value: format!("{number}").into(), ..Default::default() };
        let begun = Instant::now();
        node.apply("kv", put.to_envelope().into()).await.expect("the put is applied");
        let answered = Instant::now();
        written.push(answered - begun);
        for _ in 0..subscribers {
            let at = received.recv().await.expect("the tasks are running");
            behind.push(at.saturating_duration_since(answered));
        }
    }
    shown("a put, until its writer is answered", written);
    shown(&format!("from then until {subscribers} subscribers have it (0: before)"), behind);
    node.shutdown().await;
}

fn main() {
    not_concerned("keys and prefixes", keys_and_prefixes, one_key);
    not_concerned("keys and prefixes, another key each time", keys_and_prefixes, any_key);
    not_concerned("spans", spans, one_key);
    not_concerned("spans, another key each time", spans, any_key);
    concerned();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(delivery());
    runtime.block_on(beside_the_writer(1, 2_000));
    runtime.block_on(beside_the_writer(1_000, 200));
}
