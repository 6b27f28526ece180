//! Measures live queries on one node: the cost of subscriptions that writes do not concern, the delay of an
//! answer beside that of an event, and the runs for many subscribers of one query.
//!
//! `cargo bench --profile release --bench live -- [SUBSCRIPTIONS] [CALLS_OF_A_STREAM] [WRITES]`
//!
//! With `STATEHOUSE_PROGRAM=/path`, it measures that program, and `cargo test --bench live` suffices.
//!
//! Targets: 10,000 subscriptions cost writers at most a tenth of their rate, and 10 KiB each. An answer takes
//! at most twice as long as an event. 1,000 subscribers cause one run.

#[path = "process/mod.rs"]
mod process;

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use process::{Node, apply, median, numbers, report};
use statehouse::{Client, KeySpan, LiveQuery, WatchSpec};

const ROUNDS: usize = 7;
const WRITERS: u64 = 100;
const STREAMS_OF_A_CONNECTION: u64 = 100;

fn balance(account: &str) -> String {
    format!(r#"{{"balance":{{"account":"{account}"}}}}"#)
}

async fn deposit(client: &Client, account: &str) {
    apply(client, "bank", format!(r#"{{"deposit":{{"account":"{account}","amount":"1"}}}}"#)).await;
}

async fn next(query: &mut LiveQuery) {
    query.next().await.expect("it is subscribed").expect("an answer");
}

/// Opens streams with `calls` subscriptions each, and waits for their first answers.
async fn subscribe(node: &Node, streams: u64, calls: u64, account: impl Fn(u64) -> String) -> Vec<LiveQuery> {
    let (mut all, mut client) = (Vec::new(), node.client());
    for stream in 0..streams {
        if stream.is_multiple_of(STREAMS_OF_A_CONNECTION) {
            client = node.client();
        }
        let (live, first) = (client.live("bank"), all.len());
        all.extend((0..calls).map(|call| live.subscribe(balance(&account(stream * calls + call)), None)));
        join_all(all[first..].iter_mut().map(next)).await;
    }
    all
}

/// Returns the commands a second, and the node's microseconds of processor time for each.
async fn write(node: &Node, writes: u64) -> (f64, f64) {
    let (client, begun, cpu_us) = (&node.client(), Instant::now(), node.cpu_us());
    let writer = |number| async move {
        for _ in 0..writes / WRITERS {
            deposit(client, &format!("writer-{number}")).await;
        }
    };
    join_all((0..WRITERS).map(writer)).await;
    (writes as f64 / begun.elapsed().as_secs_f64(), (node.cpu_us() - cpu_us) as f64 / writes as f64)
}

async fn unconcerned(node: &Node, subscriptions: u64, calls: u64, writes: u64) {
    let (mut with, mut without) = (Vec::new(), Vec::new());
    drop(subscribe(node, 1, 50, |number| format!("warm-{number}")).await);
    for round in 0..ROUNDS {
        let before = node.memory_bytes();
        let open = subscribe(node, subscriptions / calls, calls, |number| format!("idle-{number}")).await;
        if round == 0 {
            let bytes = node.memory_bytes().saturating_sub(before) / subscriptions;
            println!("{subscriptions} subscriptions, {calls} to a stream: {bytes} bytes each");
            write(node, writes).await;
        }
        with.push(write(node, writes).await);
        drop(open);
        while node.metric("live_subscriptions") > 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        without.push(write(node, writes).await);
    }
    report(
        "rate with them, % of that without",
        with.iter().zip(&without).map(|(a, b)| 100.0 * a.0 / b.0).collect(),
    );
    for (label, rounds) in [("without", without), ("with", with)] {
        let (rates, costs) = rounds.into_iter().unzip();
        report(&format!("commands a second {label} them"), rates);
        report(&format!("the node's us for a command {label} them"), costs);
    }
}

/// The microseconds from sending a command until `arrival`.
async fn delay_us(client: &Client, account: &str, arrival: impl Future) -> f64 {
    let begun = Instant::now();
    let arrived = async {
        arrival.await;
        begun.elapsed().as_secs_f64() * 1e6
    };
    tokio::join!(deposit(client, account), arrived).1
}

async fn delays(node: &Node, samples: u64) {
    let (writer, reader) = (node.client(), node.client());
    let spec = WatchSpec::of(KeySpan::key("watched").expect("short"));
    let mut watch = reader.watch("bank", spec).await.expect("the watch begins");
    let mut query = reader.live("bank").subscribe(balance("subscribed"), None);
    next(&mut query).await;
    let (mut events, mut answers) = (Vec::new(), Vec::new());
    for _ in 0..samples {
        events.push(delay_us(&writer, "watched", async { watch.next().await.expect("an event") }).await);
        answers.push(delay_us(&writer, "subscribed", next(&mut query)).await);
    }
    let (event, answer) = (median(events), median(answers));
    println!(
        "from sending a command: event {event:.0} us, live answer {answer:.0} us, {:.2} times",
        answer / event
    );
}

async fn shared(node: &Node, subscribers: u64) {
    let (mut all, client) = (subscribe(node, subscribers, 1, |_| "popular".into()).await, node.client());
    let before = node.metric("live_runs_total");
    let took_us = delay_us(&client, "popular", join_all(all.iter_mut().map(next))).await;
    let runs = node.metric("live_runs_total") - before;
    println!(
        "{subscribers} streams of one query: {runs} run for a write, the last answer after {took_us:.0} us"
    );
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let [subscriptions, calls, writes] = numbers([10_000, 10, 100_000]);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Node::start(directory.path());
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/bank/bank.component.wasm");
    node.run(&["machine", "create", "bank", "--module", module]);
    unconcerned(&node, subscriptions, calls, writes).await;
    delays(&node, writes / 100).await;
    shared(&node, subscriptions / 10).await;
}
