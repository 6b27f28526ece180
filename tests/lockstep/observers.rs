//! Clients that watch keys and clients that compete for a lock while faults are injected. In the end, every
//! node must have the same history, and each watcher must have received all selected events, once and in
//! order. Replaying the history must give the current keys, and no client may have written under a lock that
//! it had lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use statehouse::Client;
use statehouse::error::Error;
use statehouse::id::Revision;
use statehouse::kv::Call;
use statehouse::kv::messages::{
    Compare, CompareResult, KeyValue, PutRequest, RangeRequest, RequestOp, TargetUnion, TxnRequest,
};
use statehouse::machine::event::EventKind;
use statehouse::machine::outcome::Outcome;
use statehouse::messages::{KeySpan, Selection, WatchEvents, WatchSpec, Watched};
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::task::JoinHandle;

use super::cluster::{Cluster, MACHINE, NODES, WAIT};
use crate::harness::random::Random;

/// The key of the lock, and the key that its holder writes.
const LOCK: &[u8] = b"lock";
const GUARDED: &[u8] = b"guarded";

/// Clients that compete for the lock.
const HOLDERS: usize = 4;

/// Time to live of a lock without renewals. Some holders wait longer before they write, and must be refused.
const TTL: Duration = Duration::from_millis(700);

/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(4);

/// An event: the revision, whether it is a put, the key, and the value.
type Seen = (u64, bool, Vec<u8>, Vec<u8>);

/// Running watchers and lock holders.
#[derive(Default)]
pub struct Observers {
    stop: Arc<AtomicBool>,
    /// Locked for reading by each holder while it works: locking it for writing pauses all holders.
    at_work: Arc<RwLock<()>>,
    holders: Vec<JoinHandle<()>>,
    watchers: Vec<Watcher>,
    written: Arc<AtomicU64>,
    refused: Arc<AtomicU64>,
}

/// A running watcher, with the events that it has received.
struct Watcher {
    selection: Selection,
    seen: Arc<Mutex<Vec<Seen>>>,
    task: JoinHandle<()>,
}

/// The selections to watch: everything, and parts of it.
fn selections() -> Vec<Selection> {
    let part = |span, puts, deletes| Selection::new(span, puts, deletes).expect("it is not empty");
    let mut all = vec![Selection::of(KeySpan::all()); NODES];
    all.push(part(KeySpan::key(GUARDED).expect("a key"), true, true));
    all.push(part(KeySpan::range(GUARDED, Some(LOCK.into())).expect("a span"), true, true));
    all.push(part(KeySpan::prefix("l").expect("a prefix"), false, true));
    all.push(part(KeySpan::all(), true, false));
    all
}

impl Observers {
    /// Starts the holders, and watchers from the first event on. Each node is the first choice of some.
    pub async fn start(cluster: &Cluster, random: &mut Random) -> Observers {
        let mut observers = Observers::default();
        for (number, selection) in selections().into_iter().enumerate() {
            let (client, seen) = (cluster.client_from(number % NODES), Arc::new(Mutex::new(Vec::new())));
            let task = tokio::spawn(watch(client, selection.clone(), seen.clone()));
            observers.watchers.push(Watcher { selection, seen, task });
        }
        for holder in 0..HOLDERS {
            let worker = Holder {
                client: cluster.client_from(holder).with_timeout(TIMEOUT),
                random: random.fork(),
                written: observers.written.clone(),
                refused: observers.refused.clone(),
            };
            let (stop, at_work) = (observers.stop.clone(), observers.at_work.clone());
            observers.holders.push(tokio::spawn(worker.work(stop, at_work)));
        }
        observers
    }

    /// Pauses the holders until the returned guard is dropped, so that all replicas can reach the same index.
    pub async fn rest(&self) -> OwnedRwLockWriteGuard<()> {
        self.at_work.clone().write_owned().await
    }

    /// Stops the holders, waits until the watchers have received every event, and checks the history. Returns
    /// the number of events, of writes under the lock, and of refused writes.
    pub async fn end(mut self, cluster: &Cluster) -> (usize, u64, u64) {
        self.stop.store(true, Ordering::SeqCst);
        for holder in self.holders.drain(..) {
            holder.await.expect("no holder panics");
        }
        let have_expired = async || cluster.client().leases(MACHINE).await.is_ok_and(|left| left.is_empty());
        WAIT.until_async("the remaining leases expire", have_expired).await;
        cluster.together().await;
        let machine = cluster.client().machine(MACHINE).await.expect("the cluster is healthy");
        let last = machine.replica.expect("each node has a replica").revision.0;
        let history = history_of(&cluster.client_from(0), last).await;
        for node in 1..NODES {
            check_same(&history_of(&cluster.client_from(node), last).await, &history);
        }
        for Watcher { selection, seen, task } in &self.watchers {
            let expected = selected(selection, &history);
            WAIT.until_async("the watchers have every event", async || seen.lock().len() >= expected.len())
                .await;
            task.abort();
            check_same(&seen.lock(), &expected);
        }
        check_order(&history);
        check_keys(cluster, &history).await;
        check_lock(&history);
        let counts = [&self.written, &self.refused].map(|count| count.load(Ordering::SeqCst));
        (history.len(), counts[0], counts[1])
    }
}

fn from_the_first(selection: Selection) -> WatchSpec {
    let first = Revision(Revision::FIRST.0 + 1);
    WatchSpec { selection, from: Some(first), ..WatchSpec::of(KeySpan::all()) }
}

fn seen_of(batch: WatchEvents) -> impl Iterator<Item = Seen> {
    batch.events.into_iter().map(move |event| {
        (batch.revision.0, event.kind == EventKind::Put, event.key.to_vec(), event.value.to_vec())
    })
}

/// The history of a node up to revision `last`, which must have events.
async fn history_of(client: &Client, last: u64) -> Vec<Seen> {
    let all = from_the_first(Selection::of(KeySpan::all()));
    let mut watch = client.watch(MACHINE, all).await.expect("the cluster is healthy");
    let mut history = Vec::new();
    loop {
        let Watched::Events(batch) = watch.next().await.expect("the cluster is healthy") else { continue };
        let revision = batch.revision.0;
        history.extend(seen_of(batch));
        if revision >= last {
            return history;
        }
    }
}

/// The events of a history that a selection includes.
fn selected(selection: &Selection, history: &[Seen]) -> Vec<Seen> {
    let kind = |put| if put { EventKind::Put } else { EventKind::Delete };
    let sees = |(_, put, key, _): &&Seen| selection.takes(kind(*put)) && selection.span.contains(key);
    history.iter().filter(sees).cloned().collect()
}

fn check_same(seen: &[Seen], history: &[Seen]) {
    let differs = seen.iter().zip(history).find(|(one, other)| one != other);
    assert_eq!(differs, None, "an event differs from the history");
    assert_eq!(seen.len(), history.len(), "the number of events differs from the history");
}

/// Checks that replaying the history gives the current keys, at each node.
async fn check_keys(cluster: &Cluster, history: &[Seen]) {
    let mut keys = BTreeMap::new();
    for (revision, put, key, _) in history {
        match put {
            true => keys.insert(key.clone(), *revision as i64),
            false => keys.remove(key),
        };
    }
    let all = RangeRequest { key: vec![0], range_end: vec![0], keys_only: true, ..RangeRequest::default() };
    for node in 0..NODES {
        let answered = cluster.client_from(node).query(MACHINE, all.to_envelope(), Default::default()).await;
        let answer = answered.expect("the cluster is healthy").outcome.expect("no refusal");
        let found = RangeRequest::answer(&answer).expect("an answer");
        let found: BTreeMap<_, _> = found.kvs.into_iter().map(|kv| (kv.key, kv.mod_revision)).collect();
        assert!(found == keys, "node {node} has {} keys, the history gives {}", found.len(), keys.len());
    }
}

/// Records all selected events from the first on, until the task is aborted.
async fn watch(client: Client, selection: Selection, seen: Arc<Mutex<Vec<Seen>>>) {
    let mut watch = client.watch(MACHINE, from_the_first(selection)).await.expect("the cluster is healthy");
    loop {
        match watch.next().await {
            Ok(Watched::Events(batch)) => seen.lock().extend(seen_of(batch)),
            Ok(Watched::Progress(_)) => {}
            // Nodes may be down for a while: the next call tries again.
            Err(Error::Unavailable(_)) => {}
            Err(why) => panic!("a watch failed: {why}"),
        }
    }
}

/// Checks that no revision is missing: the machine counts only revisions with events.
fn check_order(history: &[Seen]) {
    let mut last = Revision::FIRST.0;
    for (revision, ..) in history {
        assert!(*revision == last || *revision == last + 1, "revision {revision} follows {last}");
        last = *revision;
    }
}

/// Checks that every write under the lock happened while the writer held it. The value is the fencing token.
fn check_lock(history: &[Seen]) {
    // The revision at which the current holder took the lock.
    let mut held = None;
    let (mut takers, mut ends) = (0, 0);
    for (revision, put, key, value) in history {
        match (&key[..], put) {
            (LOCK, true) => {
                assert_eq!(held, None, "the lock was taken at revision {revision} although it was held");
                held = Some(*revision);
                takers += 1;
            }
            (LOCK, false) => {
                held = None;
                ends += 1;
            }
            (GUARDED, true) => {
                let pair = <KeyValue as prost::Message>::decode(&value[..]);
                let token = String::from_utf8(pair.expect("a pair").value).expect("a number");
                let token = token.parse::<u64>().expect("a number");
                assert_eq!(held, Some(token), "written at revision {revision} with the token {token}");
            }
            _ => {}
        }
    }
    assert!(takers > 0 && ends > 0, "the lock was never taken, or never released");
}

struct Holder {
    client: Client,
    random: Random,
    written: Arc<AtomicU64>,
    refused: Arc<AtomicU64>,
}

impl Holder {
    async fn work(mut self, stop: Arc<AtomicBool>, at_work: Arc<RwLock<()>>) {
        while !stop.load(Ordering::SeqCst) {
            let _at_work = at_work.read().await;
            let rest = Duration::from_millis(20 + self.random.below(60));
            if let Some((lease, token)) = self.take().await {
                // Some holders wait longer than the lease lasts.
                tokio::time::sleep(TTL.mul_f64(self.random.below(20) as f64 / 10.0)).await;
                self.write(token).await;
                // Some holders do not release the lock: it ends with its lease.
                if self.random.below(2) == 0 {
                    // The result does not matter: the lease expires anyway.
                    let _ = self.client.revoke_lease(MACHINE, lease).await;
                }
            }
            tokio::time::sleep(rest).await;
        }
    }

    /// Takes the lock if it is free. Returns the lease and the fencing token.
    async fn take(&self) -> Option<(u64, u64)> {
        let lease = self.client.grant_lease(MACHINE, TTL, None).await.ok()?;
        let txn = put_if_locked_at(0, PutRequest::new(LOCK, "").with_lease(lease));
        let applied = self.client.apply(MACHINE, txn.to_envelope()).await.ok()?;
        // The lease may have expired before the transaction: then the lock is not taken.
        let Outcome::Ok(answer) = applied.outcome else { return None };
        let answer = TxnRequest::answer(&answer).expect("an answer");
        answer.succeeded.then_some((lease, applied.revision.0))
    }

    /// Writes if the lock still has this fencing token.
    async fn write(&self, token: u64) {
        let txn = put_if_locked_at(token, PutRequest::new(GUARDED, token.to_string()));
        let Ok(applied) = self.client.apply(MACHINE, txn.to_envelope()).await else { return };
        let Outcome::Ok(answer) = applied.outcome else { panic!("{:?}", applied.outcome) };
        let done = TxnRequest::answer(&answer).expect("an answer").succeeded;
        let count = if done { &self.written } else { &self.refused };
        count.fetch_add(1, Ordering::SeqCst);
    }
}

/// A transaction that does `put` if the lock was taken at `revision`; 0 if it must be free.
fn put_if_locked_at(revision: u64, put: PutRequest) -> TxnRequest {
    let compare = Compare::new(LOCK, CompareResult::Equal, TargetUnion::CreateRevision(revision as i64));
    TxnRequest::when([compare]).then([RequestOp::from(put)])
}

mod tests {
    //! The checks detect every kind of violation.

    use super::*;

    fn refuses(history: &[Seen], check: fn(&[Seen])) -> bool {
        std::panic::catch_unwind(|| check(history)).is_err()
    }

    fn seen(revision: u64, put: bool, key: &[u8], token: u64) -> Seen {
        let pair = KeyValue { value: token.to_string().into(), ..Default::default() };
        (revision, put, key.to_vec(), prost::Message::encode_to_vec(&pair))
    }

    #[test]
    fn a_gap_and_a_step_back_are_noticed() {
        let at = |revisions: &[u64]| revisions.iter().map(|r| seen(*r, true, b"k", 0)).collect::<Vec<_>>();
        assert!(!refuses(&at(&[2, 2, 3]), check_order));
        assert!(refuses(&at(&[2, 4]), check_order) && refuses(&at(&[3]), check_order));
        assert!(refuses(&at(&[2, 3, 2]), check_order));
    }

    #[test]
    fn an_event_that_is_missing_or_comes_twice_is_noticed_within_a_revision_and_at_the_end() {
        let history: Vec<Seen> =
            [(2, b"a"), (2, b"b"), (3, b"a")].iter().map(|(at, key)| seen(*at, true, *key, 0)).collect();
        let differs = |seen: &[Seen]| std::panic::catch_unwind(|| check_same(seen, &history)).is_err();
        assert!(!differs(&history));
        assert!(differs(&history[..2]) && differs(&history[1..]));
        assert!(differs(&[&history[..2], &history[1..]].concat()));
        assert!(differs(&[&history[..], &history[2..]].concat()));
        let of_a = Selection::of(KeySpan::key("a").unwrap());
        assert_eq!(selected(&of_a, &history).iter().map(|seen| seen.0).collect::<Vec<_>>(), [2, 3]);
    }

    #[test]
    fn a_write_under_a_lock_that_is_gone_is_noticed() {
        let taken = [seen(2, true, LOCK, 0), seen(3, true, GUARDED, 2), seen(4, false, LOCK, 0)];
        assert!(!refuses(&taken, check_lock));
        let late = [&taken[..], &[seen(5, true, GUARDED, 2)]].concat();
        assert!(refuses(&late, check_lock));
        let other = [&taken[..], &[seen(5, true, LOCK, 0), seen(6, true, GUARDED, 2)]].concat();
        assert!(refuses(&other, check_lock));
        let twice = [seen(2, true, LOCK, 0), seen(3, true, LOCK, 0), seen(4, false, LOCK, 0)];
        assert!(refuses(&twice, check_lock));
    }
}
