//! Measures the rows of the table: requests of etcd's API through generated clients, one at a time from each.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use statehouse::kv::messages::{
    DeleteRangeRequest, EventType, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use statehouse::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use statehouse::proto::etcd::etcdserverpb::raw::kv_client::KvClient;
use statehouse::proto::etcd::etcdserverpb::raw::watch_client::WatchClient;
use statehouse::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use statehouse::proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest,
};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::servers::Servers;
use crate::harness::process;

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
/// The number of watchers of one key.
const WATCHERS: usize = 1_000;
const WATCHERS_PER_CONNECTION: usize = 100;
/// Their key.
const WATCHED: &str = "watched";
/// The number of keep-alives in flight on a stream.
const UNDER_WAY: usize = 100;

/// The kind of a request.
#[derive(Clone, Copy)]
pub enum Kind {
    Put,
    /// Puts a key that does not exist yet.
    Create,
    Linearizable,
    Serializable,
    /// Alternates puts and linearizable reads.
    Half,
    /// Alternates puts and linearizable reads of ten keys in a range.
    Ranges,
    Grant,
}

/// A row of the table.
#[derive(Clone, Copy)]
pub enum Row {
    /// Requests of one kind, with the numbers of connections and clients.
    Requests(Kind, usize, usize),
    KeepAlives,
    Watched,
    LeaseEnds,
    /// Pages of a long listing; the first one alone, or those after it.
    FirstPage,
    NextPages,
    /// A range one revision ago, with the number of its keys and of the versions of each.
    Past(usize, usize),
}

pub const ROWS: [(&str, Row); 20] = [
    ("put 1x1", Row::Requests(Kind::Put, 1, 1)),
    ("put 10x100", Row::Requests(Kind::Put, 10, 100)),
    ("put 100x1000", Row::Requests(Kind::Put, 100, 1_000)),
    ("linearizable read 1x1", Row::Requests(Kind::Linearizable, 1, 1)),
    ("linearizable read 10x100", Row::Requests(Kind::Linearizable, 10, 100)),
    ("linearizable read 100x1000", Row::Requests(Kind::Linearizable, 100, 1_000)),
    ("serializable read 10x100", Row::Requests(Kind::Serializable, 10, 100)),
    ("half and half 10x100", Row::Requests(Kind::Half, 10, 100)),
    ("puts and ranges 10x100", Row::Requests(Kind::Ranges, 10, 100)),
    ("new keys 10x100", Row::Requests(Kind::Create, 10, 100)),
    ("lease grants 10x100", Row::Requests(Kind::Grant, 10, 100)),
    ("keep-alives, one stream", Row::KeepAlives),
    ("watch, 1000 watchers", Row::Watched),
    ("lease ends, lateness", Row::LeaseEnds),
    ("list 2M keys, first page", Row::FirstPage),
    ("list 2M keys, next pages", Row::NextPages),
    ("past range, 1000 keys x 10", Row::Past(1_000, 10)),
    ("past range, 1000 keys x 70", Row::Past(1_000, 70)),
    ("past range, 4000 keys x 100", Row::Past(4_000, 100)),
    ("past range, 20000 keys x 2", Row::Past(20_000, 2)),
];

impl Row {
    /// Measures one server, for `time` where the row does not have its own.
    pub async fn measure(self, servers: &Servers, time: Duration) -> Figures {
        match self {
            Row::Requests(kind, connections, clients) => {
                requests(servers, kind, (connections, clients), time)
            }
            Row::KeepAlives => kept_alive(servers, time).await,
            Row::Watched => watched(servers, time).await,
            Row::LeaseEnds => ended(servers).await,
            Row::FirstPage => listed(servers, true, time).await,
            Row::NextPages => listed(servers, false, time).await,
            Row::Past(keys, versions) => read_past(servers, keys, versions, time).await,
        }
    }

    /// Whether the number of requests a second means anything. The number of leases that end is fixed.
    pub fn has_rate(self) -> bool {
        !matches!(self, Row::LeaseEnds)
    }
}

/// The keys of the long listing, and how many a page has.
const LISTED: usize = 2_000_000;
const PAGE: i64 = 500;
/// The number of puts in one transaction that adds them, and of clients that do so.
const ADDED_TOGETHER: usize = 100;
const ADDING_CLIENTS: usize = 20;

/// The number of leases that expire, each with a key, and their time to live in seconds.
const ENDING: usize = 500;
const ENDING_TTL_S: u64 = 5;

/// The results of a row.
#[derive(Clone, Copy, Debug)]
pub struct Figures {
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub cpu_us_each: f64,
}

/// Calculates the results of a row from the servers' processor time and the latency of each request.
fn figures(cpu_us: u64, time: Duration, mut took_us: Vec<u32>) -> Figures {
    assert!(!took_us.is_empty(), "no request was completed");
    took_us.sort_unstable();
    let at = |share: f64| f64::from(took_us[(share * (took_us.len() - 1) as f64) as usize]) / 1_000.0;
    let count = took_us.len() as f64;
    Figures {
        per_second: count / time.as_secs_f64(),
        p50_ms: at(0.5),
        p99_ms: at(0.99),
        cpu_us_each: cpu_us as f64 / count,
    }
}

fn single_threaded() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

async fn connect(servers: &Servers) -> Channel {
    process::channel(&servers.leader).await
}

fn key(number: u64) -> Vec<u8> {
    format!("key{:05}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % KEYS).into_bytes()
}

/// A key that was not used before, at a random place among the others.
fn new_key() -> Vec<u8> {
    static CREATED: AtomicU64 = AtomicU64::new(0);
    let number = CREATED.fetch_add(1, Ordering::Relaxed);
    format!("new{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into_bytes()
}

async fn one(channel: &Channel, kind: Kind, number: u64) {
    let mut kv = KvClient::new(channel.clone());
    let serializable = matches!(kind, Kind::Serializable);
    match kind {
        Kind::Grant => {
            let grant = LeaseGrantRequest { ttl: 600, id: 0 };
            LeaseClient::new(channel.clone()).lease_grant(grant).await.expect("granted");
        }
        Kind::Put => put(&mut kv, key(number)).await,
        Kind::Create => put(&mut kv, new_key()).await,
        Kind::Half | Kind::Ranges if number.is_multiple_of(2) => put(&mut kv, key(number)).await,
        Kind::Ranges => {
            // The keys that differ only in their last digit. A colon follows the digits.
            let mut prefix = key(number);
            prefix.pop();
            let range_end = [&prefix[..], b":"].concat();
            kv.range(RangeRequest { key: prefix, range_end, ..RangeRequest::default() })
                .await
                .expect("answered");
        }
        Kind::Half | Kind::Linearizable | Kind::Serializable => {
            let range = RangeRequest { key: key(number), serializable, ..RangeRequest::default() };
            kv.range(range).await.expect("answered");
        }
    }
}

/// The range from `key` to the end of the long listing.
fn listing(key: Vec<u8>) -> RangeRequest {
    RangeRequest { key, range_end: b"listed0".to_vec(), ..RangeRequest::default() }
}

/// Adds the keys of the long listing, unless they are there.
async fn add_listed(servers: &Servers) {
    let mut kv = KvClient::new(connect(servers).await);
    let last = format!("listed/{:08}", LISTED - 1).into_bytes();
    let last = RangeRequest { key: last, ..RangeRequest::default() };
    if kv.range(last).await.expect("answered").into_inner().count == 1 {
        return;
    }
    let clients = (0..ADDING_CLIENTS).map(|client| {
        let mut kv = kv.clone();
        tokio::spawn(async move {
            for first in (client * ADDED_TOGETHER..LISTED).step_by(ADDING_CLIENTS * ADDED_TOGETHER) {
                let put =
                    |number: usize| RequestOp::put(format!("listed/{number:08}"), vec![b'v'; VALUE_BYTES]);
                let txn = TxnRequest::default().then((first..first + ADDED_TOGETHER).map(put));
                kv.txn(txn).await.expect("written");
            }
        })
    });
    try_join_all(clients).await.expect("a client does not panic");
}

/// Measures pages of a listing of two million keys: the first one repeatedly, each at a new revision, or
/// those that follow it.
async fn listed(servers: &Servers, first_only: bool, time: Duration) -> Figures {
    add_listed(servers).await;
    let mut kv = KvClient::new(connect(servers).await).max_decoding_message_size(usize::MAX);
    let (mut page, mut took) = (listing(b"listed/".to_vec()), Vec::new());
    page.limit = PAGE;
    if !first_only {
        next_page(&mut kv, &mut page, LISTED).await;
    }
    let (mut cpu, mut start) = (servers.cpu_us(), Instant::now());
    let mut left = LISTED - if first_only { 0 } else { PAGE as usize };
    while took.is_empty() || start.elapsed() < time && left > 0 {
        if first_only {
            let (before, begun) = (servers.cpu_us(), Instant::now());
            put(&mut kv, key(0)).await;
            (cpu, start) = (cpu + servers.cpu_us() - before, start + begun.elapsed());
            page = RangeRequest { limit: PAGE, ..listing(b"listed/".to_vec()) };
            left = LISTED;
        }
        let begun = Instant::now();
        next_page(&mut kv, &mut page, left).await;
        took.push(begun.elapsed().as_micros() as u32);
        left -= PAGE as usize;
    }
    figures(servers.cpu_us() - cpu, start.elapsed(), took)
}

/// Reads a page, of which the listing has `left` keys, and makes `page` the request for the next one.
async fn next_page(kv: &mut KvClient<Channel>, page: &mut RangeRequest, left: usize) {
    let answer = kv.range(page.clone()).await.expect("answered").into_inner();
    assert_eq!((answer.count as usize, answer.kvs.len()), (left, PAGE as usize));
    page.revision = answer.header.expect("a header").revision;
    page.key = [&answer.kvs.last().expect("a key").key[..], &[0]].concat();
}

/// Measures ranges one revision ago. A put before each makes that a revision which nobody has read yet.
async fn read_past(servers: &Servers, keys: usize, versions: usize, time: Duration) -> Figures {
    let mut kv = KvClient::new(connect(servers).await).max_decoding_message_size(usize::MAX);
    let prefix = format!("past/{keys}x{versions}");
    let mut range = RangeRequest {
        key: format!("{prefix}/").into_bytes(),
        range_end: format!("{prefix}0").into_bytes(),
        ..RangeRequest::default()
    };
    if kv.range(range.clone()).await.expect("answered").into_inner().count == 0 {
        for first in (0..keys * versions).step_by(ADDED_TOGETHER) {
            let put = |number| RequestOp::put(format!("{prefix}/{:08}", number % keys), vec![b'v'; 100]);
            let txn = TxnRequest::default().then((first..first + ADDED_TOGETHER).map(put));
            kv.txn(txn).await.expect("written");
        }
    }

    let (cpu, start) = (servers.cpu_us(), Instant::now());
    let mut took = Vec::new();
    while took.is_empty() || start.elapsed() < time {
        let written = kv.put(PutRequest::new(key(0), "v")).await.expect("written").into_inner();
        range.revision = written.header.expect("a header").revision - 1;

        let begun = Instant::now();
        let answer = kv.range(range.clone()).await.expect("answered").into_inner();
        took.push(begun.elapsed().as_micros() as u32);
        assert_eq!(answer.kvs.len(), keys);
    }
    figures(servers.cpu_us() - cpu, start.elapsed(), took)
}

async fn put(kv: &mut KvClient<Channel>, key: Vec<u8>) {
    kv.put(PutRequest::new(key, vec![b'v'; VALUE_BYTES])).await.expect("written");
}

/// Measures requests from many clients, each with one at a time. `shape` has the numbers of connections and
/// clients.
///
/// Each core runs a share of the connections on a runtime of its own, which polls its clients in turn. On a
/// runtime that steals work, a thousand clients overflow the threads' queues; those in the shared queue then
/// wait many times longer than others, and the 99th percentile would measure the generator.
pub fn requests(servers: &Servers, kind: Kind, shape: (usize, usize), time: Duration) -> Figures {
    let (connections, clients) = shape;
    let threads = thread::available_parallelism().map_or(1, usize::from).min(connections);
    let prepare = |first: usize| {
        let runtime = single_threaded();
        let own = Vec::from_iter((first..connections).step_by(threads));
        let channels = runtime.block_on(join_all(own.iter().map(|_| connect(servers))));
        (runtime, Vec::from_iter(own.into_iter().zip(channels)))
    };
    let generate = |(runtime, channels): (Runtime, Vec<(usize, Channel)>)| {
        let (end, mut tasks) = (Instant::now() + time, JoinSet::new());
        for (connection, channel) in channels {
            for client in (connection..clients).step_by(connections) {
                tasks.spawn_on(repeat(channel.clone(), kind, client, end), runtime.handle());
            }
        }
        runtime.block_on(tasks.join_all()).concat()
    };
    thread::scope(|scope| {
        // On other threads, because this one is within a runtime already.
        let connecting = Vec::from_iter((0..threads).map(|first| scope.spawn(move || prepare(first))));
        let shares = Vec::from_iter(connecting.into_iter().map(|thread| thread.join().expect("connected")));
        let cpu = servers.cpu_us();
        let running = Vec::from_iter(shares.into_iter().map(|share| scope.spawn(move || generate(share))));
        let took = running.into_iter().flat_map(|thread| thread.join().expect("a client does not panic"));
        let took = took.collect();
        figures(servers.cpu_us() - cpu, time, took)
    })
}

/// Sends the requests of one client until `end`. Returns their latencies, in microseconds.
async fn repeat(channel: Channel, kind: Kind, client: usize, end: Instant) -> Vec<u32> {
    let mut took = Vec::new();
    for number in client as u64 * 7_919.. {
        let begun = Instant::now();
        if begun >= end {
            break;
        }
        one(&channel, kind, number).await;
        took.push(begun.elapsed().as_micros() as u32);
    }
    took
}

/// Counts the answers of all watchers, and notifies when each has got one more.
#[derive(Default)]
struct Arrivals {
    count: AtomicUsize,
    complete: Notify,
}

/// Measures the time from sending a put until each of a thousand watchers receives its event. The next put
/// follows the last event. As in [`requests`], each core has a runtime with a share of the connections.
async fn watched(servers: &Servers, time: Duration) -> Figures {
    let (arrivals, connections) = (Arc::new(Arrivals::default()), WATCHERS / WATCHERS_PER_CONNECTION);
    let threads = thread::available_parallelism().map_or(1, usize::from).min(connections);
    let watch_share = |first: usize| {
        let (leader, arrivals) = (servers.leader.clone(), arrivals.clone());
        let share = async move {
            let mut watchers = JoinSet::new();
            for _ in (first..connections).step_by(threads) {
                for channel in std::iter::repeat_n(process::channel(&leader).await, WATCHERS_PER_CONNECTION) {
                    watchers.spawn(watch(channel, arrivals.clone()));
                }
            }
            watchers.join_all().await
        };
        thread::spawn(|| single_threaded().block_on(share))
    };
    let shares = Vec::from_iter((0..threads).map(watch_share));
    let mut kv = KvClient::new(connect(servers).await);
    let all_arrived = async || {
        let arrived = tokio::time::timeout(Duration::from_secs(60), arrivals.complete.notified());
        arrived.await.expect("every watcher gets its answer");
    };
    all_arrived().await;
    let (cpu, start, mut sent) = (servers.cpu_us(), Instant::now(), Vec::new());
    while start.elapsed() < time {
        sent.push(Instant::now());
        put(&mut kv, WATCHED.into()).await;
        all_arrived().await;
    }
    let (time, cpu_until_end) = (start.elapsed(), servers.cpu_us());
    let delete = DeleteRangeRequest { key: WATCHED.into(), ..DeleteRangeRequest::default() };
    kv.delete_range(delete).await.expect("deleted");
    let mut took = Vec::new();
    for received in shares.into_iter().flat_map(|share| share.join().expect("a watcher does not panic")) {
        assert_eq!(received.len(), sent.len(), "an event for each put");
        took.extend(
            received.iter().zip(&sent).map(|(received, sent)| (*received - *sent).as_micros() as u32),
        );
    }
    figures(cpu_until_end - cpu, time, took)
}

/// Watches [`WATCHED`] until it is deleted. Returns when each put's event arrived.
async fn watch(channel: Channel, arrivals: Arc<Arrivals>) -> Vec<Instant> {
    let (_open, requests) = watch_of(WATCHED, "").await;
    let mut answers = WatchClient::new(channel).watch(requests).await.expect("a stream").into_inner();
    let mut received = Vec::new();
    loop {
        let answer = answers.next().await.expect("the watch continues").expect("no error");
        match answer.events.first().map(|event| event.r#type()) {
            None => assert!(answer.created),
            Some(EventType::Put) => received.push(Instant::now()),
            Some(EventType::Delete) => return received,
        }
        if (arrivals.count.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(WATCHERS) {
            arrivals.complete.notify_one();
        }
    }
}

/// Measures the time from a lease's deadline, counted from the response to its grant, until its key's
/// deletion event.
async fn ended(servers: &Servers) -> Figures {
    let channel = connect(servers).await;
    let (_open, requests) = watch_of("ending/", "ending0").await;
    let mut watch = WatchClient::new(channel.clone());
    let mut events = watch.watch(requests).await.expect("a stream").into_inner();
    assert!(events.next().await.expect("an answer").expect("no error").created);
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
    let (cpu, start) = (servers.cpu_us(), Instant::now());
    let mut over_at = HashMap::new();
    for number in 0..ENDING {
        let grant = LeaseGrantRequest { ttl: ENDING_TTL_S as i64, id: 0 };
        let lease = leases.lease_grant(grant).await.expect("granted").into_inner().id;
        let key = format!("ending/{number}").into_bytes();
        over_at.insert(key.clone(), Instant::now() + Duration::from_secs(ENDING_TTL_S));
        kv.put(PutRequest { key, lease, ..PutRequest::default() }).await.expect("written");
    }
    let mut late_us = Vec::new();
    while late_us.len() < ENDING {
        let answer = events.next().await.expect("the watch continues").expect("no error");
        let now = Instant::now();
        for event in answer.events.iter().filter(|event| event.r#type() == EventType::Delete) {
            let key = &event.kv.as_ref().expect("a key").key;
            late_us.push(now.saturating_duration_since(over_at[&key[..]]).as_micros() as u32);
        }
    }
    figures(servers.cpu_us() - cpu, start.elapsed(), late_us)
}

/// Returns the requests of a stream with one watch, of a key or a range. The stream stays open until the
/// sender is dropped.
async fn watch_of(
    start: &'static str,
    end: &'static str,
) -> (mpsc::Sender<WatchRequest>, ReceiverStream<WatchRequest>) {
    let (sender, requests) = mpsc::channel(1);
    let create =
        WatchCreateRequest { key: start.into(), range_end: end.into(), ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    sender.send(request).await.expect("there is room for one");
    (sender, ReceiverStream::new(requests))
}

/// Measures keep-alives of one lease on one stream, with a hundred in flight.
async fn kept_alive(servers: &Servers, time: Duration) -> Figures {
    let mut client = LeaseClient::new(connect(servers).await);
    let id =
        client.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await.expect("granted").into_inner().id;
    let (sender, requests) = mpsc::channel(UNDER_WAY);
    let mut sent = std::collections::VecDeque::new();
    for _ in 0..UNDER_WAY {
        sent.push_back(Instant::now());
        sender.send(LeaseKeepAliveRequest { id }).await.expect("there is room");
    }
    let mut answers =
        client.lease_keep_alive(ReceiverStream::new(requests)).await.expect("a stream").into_inner();
    let (cpu, end, mut took) = (servers.cpu_us(), Instant::now() + time, Vec::new());
    while Instant::now() < end {
        let answer = answers.next().await.expect("an answer").expect("no error");
        assert_eq!(answer.ttl, 600, "the lease exists");
        took.push(sent.pop_front().expect("a request for each response").elapsed().as_micros() as u32);
        sent.push_back(Instant::now());
        sender.send(LeaseKeepAliveRequest { id }).await.expect("the stream is open");
    }
    figures(servers.cpu_us() - cpu, time, took)
}
