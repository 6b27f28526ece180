//! Clients that count through sessions while faults are injected: they put one key, whose version is the
//! number of applied puts. It must equal the number of acknowledged puts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use statehouse::Client;
use statehouse::client::{Session, SessionOptions};
use statehouse::kv::Call;
use statehouse::kv::messages::{PutRequest, RangeRequest};
use statehouse::machine::batch::SequenceInfo;
use statehouse::machine::outcome::Outcome;
use statehouse::messages::Consistency;
use tokio::task::JoinHandle;

use super::cluster::{Cluster, MACHINE, WAIT, WAIT_TIMEOUT};

/// Sessions, and commands in flight in each.
const SESSIONS: usize = 4;
const UNDER_WAY: usize = 4;

/// Clients of one node, each with one command in flight.
const ASKERS: usize = 16;

/// Commands that must be acknowledged after a fault.
const COMMANDS: u64 = 50;

/// The key that is put.
const KEY: &str = "counted";

/// Running clients that count through sessions.
#[derive(Default)]
pub struct Counters {
    sessions: Vec<Arc<Session>>,
    acknowledged: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl Counters {
    pub async fn start(cluster: &Cluster) -> Counters {
        let mut counters = Counters::default();
        // No session expires, and no command times out, during any fault.
        let options = SessionOptions::default().with_ttl(2 * WAIT_TIMEOUT).with_patience(2 * WAIT_TIMEOUT);
        for first in 0..SESSIONS {
            let client = cluster.client_from(first);
            let session = Arc::new(client.session(MACHINE, options).await.expect("the cluster is healthy"));
            for _ in 0..UNDER_WAY {
                let (session, acknowledged) = (session.clone(), counters.acknowledged.clone());
                counters.clients.push(tokio::spawn(count(session, acknowledged, counters.stop.clone())));
            }
            counters.sessions.push(session);
        }
        counters
    }

    /// Starts clients that send each session command once, to one node. If the leader fails, the node must
    /// repeat the command.
    pub fn start_at(cluster: &Cluster, node: usize) -> Counters {
        let mut counters = Counters::default();
        let client = cluster.client_of(node).with_timeout(WAIT_TIMEOUT);
        for _ in 0..ASKERS {
            let (client, acknowledged) = (client.clone(), counters.acknowledged.clone());
            counters.clients.push(tokio::spawn(ask(client, acknowledged, counters.stop.clone())));
        }
        counters
    }

    /// Waits until [`COMMANDS`] more commands are acknowledged.
    pub async fn go_on(&self) {
        let before = self.acknowledged.load(Ordering::SeqCst);
        let goes_on = async || self.acknowledged.load(Ordering::SeqCst) >= before + COMMANDS;
        WAIT.every_ms(5).until_async("more commands are acknowledged", goes_on).await;
    }

    /// Number of repeated commands.
    pub fn repeated(&self) -> u64 {
        self.sessions.iter().map(|session| session.repeated()).sum()
    }

    /// Stops the clients, and returns the number of acknowledged commands.
    pub async fn end(&mut self) -> u64 {
        self.stop.store(true, Ordering::SeqCst);
        for client in self.clients.drain(..) {
            client.await.expect("no client panics");
        }
        self.acknowledged.load(Ordering::SeqCst)
    }
}

async fn count(session: Arc<Session>, acknowledged: Arc<AtomicU64>, stop: Arc<AtomicBool>) {
    let put = PutRequest::new(KEY, "x").to_envelope();
    while !stop.load(Ordering::SeqCst) {
        let applied = session.apply(put.clone()).await.expect("the session repeats the command");
        assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}");
        acknowledged.fetch_add(1, Ordering::SeqCst);
    }
}

/// How often the key was put.
pub async fn counted(cluster: &Cluster) -> u64 {
    let range = RangeRequest { key: KEY.into(), ..Default::default() }.to_envelope();
    let answered = cluster.client().query(MACHINE, range, Consistency::Linearizable).await;
    let answer = answered.expect("the cluster is healthy").outcome.expect("no refusal");
    let found = RangeRequest::answer(&answer).expect("an answer");
    found.kvs.first().map_or(0, |kv| kv.version as u64)
}

async fn ask(client: Client, acknowledged: Arc<AtomicU64>, stop: Arc<AtomicBool>) {
    let put = PutRequest::new(KEY, "x").to_envelope();
    let session =
        client.open_session(MACHINE, 2 * WAIT_TIMEOUT).await.expect("the cluster is healthy").session;
    for number in 1.. {
        if stop.load(Ordering::SeqCst) {
            return;
        }
        let place = SequenceInfo { session, number, acknowledged: number - 1 };
        let applied = client.apply_numbered(MACHINE, put.clone(), place).await;
        let applied = applied.expect("the node repeats a command until it is applied");
        assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}");
        acknowledged.fetch_add(1, Ordering::SeqCst);
    }
}

/// How often a node has repeated a session command by itself.
pub fn sent_again_by(cluster: &Cluster, node: usize) -> u64 {
    let (_, metrics) = cluster.process(node).page("/metrics");
    let line = metrics.lines().find_map(|line| line.strip_prefix("statehouse_requests_repeated_total "));
    line.expect("the metric exists").parse().expect("a number")
}
