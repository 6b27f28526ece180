//! A watch stream of one server, and its responses in comparable form.
//!
//! A server may send the events of several revisions in one response or in many, and report progress at any
//! time. So for each watch, the order of its creation, its events and its end is compared. Some rules are
//! checked for each server alone: a revision is split only into fragments, no event follows a progress report
//! of its revision or a later one, and every response has a complete header.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use statehouse::kv::messages::Event;
use statehouse::proto::etcd::etcdserverpb::raw::watch_client::WatchClient;
use statehouse::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use statehouse::proto::etcd::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use super::answer::{Answer, readable};

/// Timeout for a response that the server must send.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Time between requests for progress: etcd does not answer them while a watch is behind.
const ASK_AGAIN: Duration = Duration::from_millis(40);

/// The watch id in responses about the whole stream, or about a watch that never existed.
const NO_WATCH: i64 = -1;

/// A watch stream. Dropping it closes the stream.
pub struct Watching {
    requests: mpsc::Sender<WatchRequest>,
    seen: Arc<Seen>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Seen {
    responses: Mutex<Responses>,
    changed: Notify,
}

/// The responses on a stream.
#[derive(Default)]
struct Responses {
    /// For each watch: its creation, its events and its end.
    lines: BTreeMap<i64, Vec<String>>,
    /// The answers to creations, in order: the id, and whether the watch was canceled at once.
    created: Vec<(i64, bool)>,
    /// How often each watch was canceled.
    canceled: BTreeMap<i64, usize>,
    /// The revision of the last event of each watch, and whether more fragments of it follow.
    last: BTreeMap<i64, (i64, bool)>,
    /// The live watches, each with the revision of its last progress report.
    announced: BTreeMap<i64, i64>,
    /// The highest revision of a progress report for the whole stream.
    progress: i64,
    /// Violations of the rules for every server.
    broken: Vec<String>,
    ended: Option<String>,
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Watching {
    pub fn open(client: WatchClient<Channel>) -> Watching {
        let (requests, receiver) = mpsc::channel(16);
        let seen = Arc::new(Seen::default());
        let noting = seen.clone();
        let task = tokio::spawn(async move {
            let ended = match noting.receive(client, ReceiverStream::new(receiver)).await {
                Ok(()) => "closed".to_owned(),
                Err(status) => format!("{:?}: {}", status.code(), status.message()),
            };
            noting.responses.lock().ended = Some(ended);
            noting.changed.notify_waiters();
        });
        Watching { requests, seen, task }
    }

    async fn send(&self, request: RequestUnion) {
        // If the stream has ended, the wait for the answer notices it.
        let _ = self.requests.send(WatchRequest { request_union: Some(request) }).await;
    }

    /// Creates a watch, and returns its id if it is live. `ends` is set if its first revision is compacted:
    /// the call then waits until the server cancels the watch.
    pub async fn create(&self, create: WatchCreateRequest, ends: bool) -> (Answer, Option<i64>) {
        let known = self.seen.read(|responses| responses.created.len());
        let before = self.seen.read(|responses| responses.canceled.clone());
        self.send(RequestUnion::CreateRequest(create)).await;
        let begun = self.seen.wait(|responses| responses.created.get(known).copied()).await;
        let Some((id, failed)) = begun else { return (self.silent("a creation"), None) };
        if ends && !failed {
            let ended = |responses: &Responses| (responses.canceled.get(&id) > before.get(&id)).then_some(());
            if self.seen.wait(ended).await.is_none() {
                return (self.silent("the end of a watch of a compacted revision"), None);
            }
            // On etcd, the id stays in use until the client cancels the watch as well, which etcd answers
            // with a second cancellation.
            self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })).await;
        }
        let live = (!failed && !ends).then_some(id);
        (Answer::of(format!("watch {id}, failed {failed}")), live)
    }

    /// Cancels a watch, and waits for its end if it is live.
    pub async fn cancel(&self, id: i64, live: bool) -> Answer {
        let before = self.seen.read(|responses| responses.canceled.get(&id).copied());
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })).await;
        let ended = |responses: &Responses| (responses.canceled.get(&id).copied() > before).then_some(());
        if live && self.seen.wait(ended).await.is_none() {
            return self.silent("a cancellation");
        }
        Answer::of(format!("canceled {id}"))
    }

    /// Waits until every watch of the stream has received all events up to `revision`.
    pub async fn settle(&self, revision: i64) -> Answer {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
            let caught_up = |responses: &Responses| (responses.progress >= revision).then_some(());
            let soon = deadline.min(Instant::now() + ASK_AGAIN);
            if self.seen.wait_until(soon, caught_up).await.is_some() {
                return Answer::of("caught up".into());
            }
            if self.seen.read(|responses| responses.ended.is_some()) {
                break;
            }
        }
        self.silent(&format!("progress up to revision {revision}"))
    }

    fn silent(&self, of: &str) -> Answer {
        let ended = self.seen.read(|responses| responses.ended.clone());
        Answer::of(format!("no response about {of} within {TIMEOUT:?}; the stream: {ended:?}"))
    }

    /// The lines of each watch, for comparison.
    pub fn lines(&self) -> BTreeMap<i64, Vec<String>> {
        self.seen.read(|responses| responses.lines.clone())
    }

    /// The rules that this server broke.
    pub fn broken(&self) -> Vec<String> {
        self.seen.read(|responses| responses.broken.clone())
    }
}

impl Seen {
    fn read<T>(&self, of: impl FnOnce(&Responses) -> T) -> T {
        of(&self.responses.lock())
    }

    async fn wait<T>(&self, extract: impl Fn(&Responses) -> Option<T>) -> Option<T> {
        self.wait_until(Instant::now() + TIMEOUT, extract).await
    }

    async fn wait_until<T>(&self, deadline: Instant, extract: impl Fn(&Responses) -> Option<T>) -> Option<T> {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            // Registered before the check, so that no change in between is missed.
            changed.as_mut().enable();
            if let Some(found) = self.read(&extract) {
                return Some(found);
            }
            if self.read(|responses| responses.ended.is_some())
                || timeout_at(deadline, changed).await.is_err()
            {
                return self.read(&extract);
            }
        }
    }

    /// Records the responses of a stream until it ends.
    async fn receive(
        &self,
        mut client: WatchClient<Channel>,
        requests: ReceiverStream<WatchRequest>,
    ) -> Result<(), Status> {
        let mut answers = client.watch(requests).await?.into_inner();
        while let Some(response) = answers.message().await? {
            self.responses.lock().note(response);
            self.changed.notify_waiters();
        }
        Ok(())
    }
}

impl Responses {
    fn note(&mut self, mut response: WatchResponse) {
        let id = response.watch_id;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        self.check(&response, revision);
        let events = std::mem::take(&mut response.events);
        // The second cancellation of a watch that the server had canceled.
        if response.canceled && !response.created && self.announced.remove(&id).is_none() {
            return;
        }
        if response.created {
            self.created.push((id, response.canceled));
        }
        if response.canceled && !response.created {
            *self.canceled.entry(id).or_default() += 1;
        }
        if response.created || response.canceled {
            self.lines.entry(id).or_default().push(described(&response, revision));
        } else if events.is_empty() {
            self.progressed(id, revision);
        }
        if !events.is_empty() {
            let lines = events.iter().map(|event| readable(&format!("{event:?}")));
            self.lines.entry(id).or_default().extend(lines);
        }
    }

    fn progressed(&mut self, id: i64, revision: i64) {
        if id == NO_WATCH {
            self.progress = self.progress.max(revision);
        }
        for (watch, announced) in &mut self.announced {
            if id == NO_WATCH || id == *watch {
                *announced = revision.max(*announced);
            }
        }
    }

    /// Checks the rules for every server.
    fn check(&mut self, response: &WatchResponse, revision: i64) {
        let id = response.watch_id;
        let head = response.header.unwrap_or_default();
        if head.cluster_id == 0 || head.member_id == 0 || head.raft_term == 0 {
            self.broken.push(format!("watch {id}: an incomplete header: {head:?}"));
        }
        let of = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let reported = response.events.iter().map(of);
        if let Some(first) = reported.clone().min() {
            let (last, partly) = self.last.get(&id).copied().unwrap_or_default();
            let progress = self.announced.get(&id).copied().unwrap_or_default();
            if first <= progress {
                self.broken.push(format!("watch {id}: revision {first} after progress up to {progress}"));
            }
            if first == last && !partly {
                self.broken.push(format!("watch {id}: revision {first} in two responses"));
            }
        }
        let highest = reported.max().unwrap_or_default();
        if highest > revision {
            self.broken
                .push(format!("watch {id}: an event of revision {highest} in a response of {revision}"));
        }
        if response.created || response.canceled {
            self.last.remove(&id);
        }
        if response.created && !response.canceled {
            self.announced.insert(id, 0);
        }
        if highest > 0 {
            self.last.insert(id, (highest, response.fragment));
        }
    }
}

/// The creation or the end of a watch as text. The revision is left out if the server chose the moment of the
/// end.
fn described(response: &WatchResponse, revision: i64) -> String {
    let WatchResponse { created, canceled, compact_revision, cancel_reason, .. } = response;
    let revision = if *compact_revision == 0 { revision } else { 0 };
    format!(
        "created {created}, canceled {canceled}, at {revision}, compacted {compact_revision}, because \
         {cancel_reason:?}"
    )
}
