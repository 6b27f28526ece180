//! Clients that read, write and swap the values of keys at all nodes at once, and record the results.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use statehouse::Client;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::kv::messages::{
    Compare, CompareResult, PutRequest, RangeRequest, RequestOp, Response, TargetUnion, TxnRequest,
};
use statehouse::machine::outcome::Outcome;
use statehouse::messages::Consistency;
use tokio::task::JoinHandle;

use super::cluster::{Cluster, MACHINE, NODES};
use super::history::{self, Operation, Recorder, Swapped, Value};
use crate::harness::random::Random;

/// Number of clients.
const CLIENTS: usize = 9;

/// Timeout of a request. Longer than an election, so that a request that waits for one still gets an answer.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Pause of a client after each request: histories should be long in time, not in operations.
const REST: Duration = Duration::from_millis(4);

/// The next value to write. Each value is written once.
static NEXT_VALUE: AtomicU64 = AtomicU64::new(1);

/// Running clients, with a record of their operations.
pub struct Load {
    pub recorder: Arc<Recorder>,
    keys: std::ops::Range<u64>,
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    /// A load without clients.
    pub fn idle(keys: std::ops::Range<u64>) -> Load {
        Load { recorder: Arc::default(), keys, stop: Arc::default(), clients: Vec::new() }
    }

    /// Starts clients on `keys`. Each node is the first choice of a third of them.
    pub fn start(cluster: &Cluster, keys: std::ops::Range<u64>, random: &mut Random) -> Load {
        let mut load = Load::idle(keys);
        for number in 0..CLIENTS {
            let session = load.session(cluster.client_from(number % NODES).with_timeout(TIMEOUT));
            let work = session.work(load.keys.clone(), random.fork(), load.stop.clone());
            load.clients.push(tokio::spawn(work));
        }
        load
    }

    fn session(&self, client: Client) -> Session {
        Session { client, recorder: self.recorder.clone() }
    }

    /// Writes a key through one node. Returns the value if the write is acknowledged.
    pub async fn write_once(&self, cluster: &Cluster, node: usize, key: u64) -> Option<Value> {
        self.session(cluster.client_of(node)).write(key).await
    }

    /// Reads a key at one node. Returns its value if there is an answer.
    pub async fn read_once(
        &self,
        cluster: &Cluster,
        node: usize,
        key: u64,
        consistency: Consistency,
    ) -> Option<Value> {
        self.session(cluster.client_of(node).with_timeout(TIMEOUT)).read(key, consistency).await
    }

    /// Starts `readers` clients that read at one node without pauses until `enough` is set. Their last
    /// answers may arrive later.
    pub fn read_at(&mut self, cluster: &Cluster, node: usize, readers: u64, enough: &Arc<AtomicBool>) {
        let client = cluster.client_of(node).with_timeout(TIMEOUT);
        for number in 0..readers {
            let (session, enough) = (self.session(client.clone()), enough.clone());
            let key = self.keys.start + number % (self.keys.end - self.keys.start);
            let consistency = [Consistency::Linearizable, Consistency::Lease][number as usize % 2];
            self.clients.push(tokio::spawn(async move {
                while !enough.load(Ordering::SeqCst) {
                    session.read(key, consistency).await;
                }
            }));
        }
    }

    /// Stops the clients, and waits for the requests in flight.
    pub async fn end(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        for client in self.clients.drain(..) {
            client.await.expect("no client panics");
        }
    }

    /// Reads all keys at all nodes, which must answer.
    pub async fn read_everywhere(&self, cluster: &Cluster) {
        for node in 0..NODES {
            let session = self.session(cluster.client_of(node));
            for key in self.keys.clone() {
                let answered = session.read(key, Consistency::Linearizable).await;
                assert!(answered.is_some(), "{} does not answer although healthy", cluster.name(node));
            }
        }
    }
}

/// One client, with one request at a time.
struct Session {
    client: Client,
    recorder: Arc<Recorder>,
}

impl Session {
    async fn work(self, keys: std::ops::Range<u64>, mut random: Random, stop: Arc<AtomicBool>) {
        // The last known values: a swap that expects another value proves little.
        let mut seen = vec![0; (keys.end - keys.start) as usize];
        while !stop.load(Ordering::SeqCst) {
            let place = random.below(seen.len() as u64);
            let (key, known) = (keys.start + place, seen[place as usize]);
            let found = match random.below(10) {
                0..3 => self.read(key, Consistency::Linearizable).await,
                3 => self.read(key, Consistency::Lease).await,
                4..7 => self.write(key).await,
                _ => self.swap(key, known).await,
            };
            if let Some(value) = found {
                seen[place as usize] = value;
            }
            tokio::time::sleep(REST).await;
        }
    }

    /// The value of a key; none without an answer.
    async fn read(&self, key: u64, consistency: Consistency) -> Option<Value> {
        let request = RangeRequest { key: name(key), ..Default::default() }.to_envelope();
        let call = self.recorder.call(key);
        match self.client.query(MACHINE, request, consistency).await {
            Ok(answered) => {
                let answer = answered.outcome.expect("the guest refuses no range");
                let found = RangeRequest::answer(&answer).expect("an answer").kvs.pop();
                let value = found.map_or(0, |kv| value_of(&kv.value));
                self.recorder.done(call, Operation::Read(value));
                Some(value)
            }
            Err(error) => {
                // Only records and checks the error: a read has no effect.
                self.may_be_applied(&error);
                self.recorder.not_done(call);
                None
            }
        }
    }

    async fn write(&self, key: u64) -> Option<Value> {
        let value = NEXT_VALUE.fetch_add(1, Ordering::SeqCst);
        let put = PutRequest { prev_kv: true, ..PutRequest::new(name(key), text(value)) };
        let operation = |before| Operation::Write { value, before };
        let (call, answer) = self.apply(key, put.to_envelope(), operation(None)).await?;
        let before = PutRequest::answer(&answer).expect("an answer").prev_kv;
        self.recorder.done(call, operation(Some(before.map_or(0, |kv| value_of(&kv.value)))));
        Some(value)
    }

    async fn swap(&self, key: u64, expected: Value) -> Option<Value> {
        let value = NEXT_VALUE.fetch_add(1, Ordering::SeqCst);
        let operation = |found| Operation::Swap { expected, value, found };
        let (call, answer) =
            self.apply(key, swap(key, expected, value).to_envelope(), operation(None)).await?;
        let mut answer = TxnRequest::answer(&answer).expect("an answer");
        if answer.succeeded {
            self.recorder.done(call, operation(Some(Swapped::Done)));
            return Some(value);
        }
        let found = answer.responses.pop().and_then(|step| step.response);
        let Some(Response::ResponseRange(mut range)) = found else { panic!("the range is missing") };
        let held = range.kvs.pop().map_or(0, |kv| value_of(&kv.value));
        self.recorder.done(call, operation(Some(Swapped::Held(held))));
        Some(held)
    }

    /// Sends a command, and returns its call and its answer. If its fate is unknown, records `unanswered`.
    async fn apply(
        &self,
        key: u64,
        command: Vec<u8>,
        unanswered: Operation,
    ) -> Option<(history::Call, Bytes)> {
        let call = self.recorder.call(key);
        match self.client.apply(MACHINE, command).await.map(|applied| applied.outcome) {
            Ok(Outcome::Ok(answer)) => return Some((call, answer)),
            Ok(other) => panic!("the guest refuses a valid command: {other:?}"),
            Err(error) if self.may_be_applied(&error) => self.recorder.unknown(call, unanswered),
            Err(_) => self.recorder.not_done(call),
        }
        None
    }

    /// Whether a command that failed may have been applied. Panics at errors that no fault of a node or a
    /// network explains.
    fn may_be_applied(&self, error: &Error) -> bool {
        self.recorder.error(format!("{error:?}"));
        match error {
            Error::Unavailable(_) | Error::NotLeader { .. } | Error::Overloaded(_) => false,
            Error::Unknown(_) | Error::DeadlineExceeded(_) | Error::Fault(_) => true,
            other => panic!("no fault explains this error: {other:?}"),
        }
    }
}

fn swap(key: u64, expected: Value, value: Value) -> TxnRequest {
    let compare = match expected {
        0 => Compare::new(name(key), CompareResult::Equal, TargetUnion::Version(0)),
        expected => Compare::value_is(name(key), text(expected)),
    };
    let put = RequestOp::put(name(key), text(value));
    TxnRequest::when([compare]).then([put]).otherwise([RequestOp::get(name(key))])
}

fn name(key: u64) -> Vec<u8> {
    format!("key-{key}").into_bytes()
}

fn text(value: Value) -> Vec<u8> {
    value.to_string().into_bytes()
}

fn value_of(text: &[u8]) -> Value {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).expect("the load has written the value")
}
