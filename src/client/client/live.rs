//! Live queries: many share one stream, which a task keeps open at any node.
//!
//! Every stream begins with a linearizable read. So answers never go back, a new subscription is as fresh as
//! a query, and opening a new stream is a way to catch up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::{Code, Streaming};

use super::progress::StreamProgress;
use super::session::retry::Retry;
use super::{ANSWER_BYTES_MAX, Client, Peer, RetryPolicy, is_temporary};
use crate::error::Error;
use crate::id::{Index, Revision};
use crate::messages::QueryResponse;
use crate::messages::live::{CALLS_MAX, LiveOutcome, LiveUpdate};
use crate::proto::live::v1::live_queries_client::LiveQueriesClient;
use crate::proto::live::v1::{Call, SubscribeRequest, SubscribeResponse};

/// A node that does not begin its first answers within this time is given up.
const OPENING_MAX: Duration = Duration::from_secs(15);
/// A node writes to a stream at least every four seconds, so after this silence its message is overdue.
const STALE_AFTER: Duration = Duration::from_secs(6);
/// After this silence, it has missed two turns and is given up.
const SILENCE_MAX: Duration = Duration::from_secs(9);
/// The pause before a stream that has ended is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(50);
/// How often a stream is tried again at a limit: the node may still count its predecessor.
const LIMIT_RETRIES: u32 = 10;

/// Subscribes to queries of one machine. Up to 256 subscriptions share a stream, also those of clones.
#[derive(Clone)]
pub struct LiveQueries {
    client: Client,
    machine: Arc<str>,
    streams: Arc<Mutex<Vec<watch::Sender<StreamState>>>>,
}

/// A query whose answer stays current, through failures of nodes and upgrades. Dropping it unsubscribes.
pub struct LiveQuery {
    stream: watch::Sender<StreamState>,
    id: u64,
    /// The version of the last outcome that was returned.
    seen: u64,
}

/// The state that a stream's task shares with its subscriptions.
#[derive(Default)]
struct StreamState {
    calls: BTreeMap<u64, CallSlot>,
    index: Index,
    revision: Revision,
    /// Counts the reasons to open a new stream.
    wanted: u64,
    /// The value of `wanted` when the last finished attempt to open one began.
    served: u64,
    /// Whether the task has ended, because no subscription was left.
    is_closed: bool,
    /// The progress of the stream, unless that is lost.
    progress: Option<StreamProgress>,
}

/// A stream with its first update.
type OpenedStream = (Streaming<SubscribeResponse>, StreamProgress, SubscribeResponse);

#[derive(Default)]
struct CallSlot {
    call: Call,
    outcome: Option<LiveOutcome>,
    /// Counts the outcomes.
    version: u64,
    is_ended: bool,
}

impl Client {
    /// Returns a handle for live queries of a machine.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
    /// let mut sum = client.live("sum").subscribe("", None);
    /// while let Some(response) = sum.next().await {
    ///     println!("{:?}", response?.outcome);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn live(&self, machine: &str) -> LiveQueries {
        LiveQueries { client: self.clone(), machine: machine.into(), streams: Arc::default() }
    }
}

impl LiveQueries {
    /// Subscribes to a query. With `refresh`, from 100 ms to a day, it also runs at that interval. Must be
    /// called within a tokio runtime.
    pub fn subscribe(&self, request: impl Into<Bytes>, refresh: Option<Duration>) -> LiveQuery {
        let refresh_ms = refresh.map(|interval| u64::try_from(interval.as_millis()).unwrap_or(u64::MAX));
        let call = Call { request: request.into(), hash: String::new(), refresh_ms };
        let mut streams = self.streams.lock();
        streams.retain(|stream| !stream.borrow().is_closed);
        streams.iter().find_map(|stream| LiveQuery::join(stream, &call)).unwrap_or_else(|| {
            let stream = watch::Sender::default();
            let query = LiveQuery::join(&stream, &call).expect("a new stream has room");
            streams.push(stream.clone());
            tokio::spawn(serve(self.client.clone(), self.machine.clone(), stream));
            query
        })
    }
}

impl LiveQuery {
    fn join(stream: &watch::Sender<StreamState>, call: &Call) -> Option<LiveQuery> {
        let mut id = None;
        stream.send_if_modified(|state| {
            if !state.is_closed && state.calls.len() < CALLS_MAX {
                state.wanted += 1;
                state.calls.insert(state.wanted, CallSlot { call: call.clone(), ..CallSlot::default() });
                id = Some(state.wanted);
            }
            id.is_some()
        });
        id.map(|id| LiveQuery { stream: stream.clone(), id, seen: 0 })
    }

    /// Waits for the first answer, and later for a changed one. A slow reader gets only the latest. Cancel
    /// safe.
    ///
    /// The subscription continues after a crash of the query, and after `Unavailable`, which reports that no
    /// node has answered within the client's time limit. After an error that ends it, this returns `None`.
    pub async fn next(&mut self) -> Option<Result<QueryResponse, Error>> {
        let (id, seen) = (self.id, self.seen);
        let response = self.wait(|state| state.calls[&id].version > seen).await;
        (self.seen > seen).then_some(response)
    }

    /// Waits until all subscriptions of this stream reflect the commands that were acknowledged before the
    /// call. Returns this query's answer, changed or not.
    pub async fn caught_up(&mut self) -> Result<QueryResponse, Error> {
        self.stream.send_modify(|state| state.wanted += 1);
        let wanted = self.stream.borrow().wanted;
        self.wait(|state| state.served >= wanted).await
    }

    /// Whether the last answer may be outdated: there is no stream, or it has been silent for six seconds.
    pub fn is_stale(&self) -> bool {
        let state = self.stream.borrow();
        state.calls[&self.id].is_ended
            || state.progress.as_ref().is_none_or(|progress| progress.silence() >= STALE_AFTER)
    }

    async fn wait(&mut self, is_ready: impl Fn(&StreamState) -> bool) -> Result<QueryResponse, Error> {
        let (id, mut changes) = (self.id, self.stream.subscribe());
        let state = changes.wait_for(|state| state.calls[&id].is_ended || is_ready(state)).await;
        let state = state.expect("this subscription holds a sender");
        let slot = &state.calls[&id];
        self.seen = slot.version;
        let missing = || Error::Unknown("the node has left out the answer of a live query".into());
        let outcome = slot.outcome.clone().ok_or_else(missing)??;
        Ok(QueryResponse { index: state.index, revision: state.revision, outcome })
    }
}

impl Drop for LiveQuery {
    fn drop(&mut self) {
        self.stream.send_modify(|state| {
            state.calls.remove(&self.id);
            state.wanted += 1;
        });
    }
}

impl StreamState {
    /// Stores an update of a stream whose calls have these ids.
    fn update(&mut self, ids: &[u64], mut response: SubscribeResponse) {
        for answer in &mut response.answers {
            let Some(slot) = ids.get(answer.call as usize).and_then(|id| self.calls.get(id)) else {
                continue;
            };
            let last: &[u8] = if let Some(Ok(Ok(last))) = &slot.outcome { last } else { &[] };
            if !answer.unpack(&slot.call.hash, last) {
                // A new stream without the hash gets the whole answer.
                self.wanted += u64::from(!slot.call.hash.is_empty());
                answer.hash.clear();
            }
        }
        let update = LiveUpdate::from(response);
        (self.index, self.revision) = (update.index, update.revision);
        for answer in update.answers {
            if let Some(slot) = ids.get(answer.call).and_then(|id| self.calls.get_mut(id)) {
                (slot.call.hash, slot.outcome) = (answer.hash, Some(answer.outcome));
                slot.version += 1;
            }
        }
    }

    /// Reports an error to subscriptions, and ends them unless it is temporary.
    fn fail(&mut self, ids: &[u64], why: &Error) {
        for (_, slot) in self.calls.iter_mut().filter(|(id, _)| ids.contains(id)) {
            (slot.call.hash, slot.outcome) = (String::new(), Some(Err(why.clone())));
            slot.version += 1;
            slot.is_ended = !is_temporary(why);
        }
    }
}

/// Keeps a stream open for as long as it has subscriptions.
async fn serve(client: Client, machine: Arc<str>, stream: watch::Sender<StreamState>) {
    // Stays open until the next one has begun, so that the node can reuse its answers.
    let mut former = None;
    let (mut accepted, mut retries_left) = (Vec::new(), 0);
    loop {
        let (mut ids, mut calls, mut wanted) = (Vec::new(), Vec::new(), 0);
        stream.send_modify(|state| {
            let open = state.calls.iter().filter(|(_, slot)| !slot.is_ended);
            (ids, calls) = open.map(|(id, slot)| (*id, slot.call.clone())).unzip();
            (wanted, state.is_closed) = (state.wanted, ids.is_empty());
        });
        if ids.is_empty() {
            return;
        }
        let request = SubscribeRequest {
            machine: machine.to_string(),
            calls,
            accept_patch: true,
            accept_gzip: true,
            ..SubscribeRequest::default()
        };
        let opened = open(&client, &request).await;
        drop(former.take());
        let added: Vec<u64> = ids.iter().copied().filter(|id| !accepted.contains(id)).collect();
        match opened {
            Ok((mut responses, progress, first)) => {
                stream.send_modify(|state| {
                    state.update(&ids, first);
                    state.progress = Some(progress.clone());
                    state.served = wanted;
                });
                (accepted, retries_left) = (ids, LIMIT_RETRIES);
                let node = client.nodes.in_turn().next().map(|(number, _)| number);
                if follow(&mut responses, &progress, &stream, &accepted).await {
                    former = Some(responses);
                    continue;
                }
                // A frozen node would take as long again to fail the next stream.
                node.into_iter().for_each(|number| client.nodes.avoid(number));
            }
            Err(Error::LimitReached(_)) if retries_left > 0 => retries_left -= 1,
            Err(why @ (Error::LimitReached(_) | Error::TooLarge(_))) if !added.is_empty() => {
                stream.send_modify(|state| state.fail(&added, &why));
            }
            Err(why) => stream.send_modify(|state| {
                state.fail(&ids, &why);
                state.served = wanted;
            }),
        }
        stream.send_modify(|state| state.progress = None);
        sleep(REOPEN_PAUSE).await;
    }
}

/// Stores updates until a new stream is needed. Returns whether this one is still open.
async fn follow(
    responses: &mut Streaming<SubscribeResponse>,
    progress: &StreamProgress,
    stream: &watch::Sender<StreamState>,
    ids: &[u64],
) -> bool {
    let mut changes = stream.subscribe();
    loop {
        let is_outdated = async { changes.wait_for(|state| state.wanted > state.served).await.is_ok() };
        let response = tokio::select! {
            response = progress.unless_silent(SILENCE_MAX, responses.message()) => response,
            _ = is_outdated => return true,
        };
        // If the cause of the end lasts, the next attempt reports it.
        let Some(Ok(Some(response))) = response else { return false };
        stream.send_modify(|state| state.update(ids, response));
    }
}

/// Opens a stream at any node, within the client's time limit. Also returns its first update.
async fn open(client: &Client, request: &SubscribeRequest) -> Result<OpenedStream, Error> {
    let mut tries = Retry::within(client.timeout);
    loop {
        let opened = client.call_first(None, RetryPolicy::Always, |peer| open_at(client, peer, request));
        let why = match opened.await {
            Ok(opened) => return Ok(opened),
            Err(why) if why.may_have_been_applied() || why.is_rate_limit() => {
                Error::Unavailable(why.to_string())
            }
            Err(why) => why,
        };
        tries.again(&format!("a live query of {:?}", request.machine), why).await?;
    }
}

async fn open_at(client: &Client, peer: &Peer, request: &SubscribeRequest) -> Result<OpenedStream, Error> {
    let unavailable = |why: &str| Error::Unavailable(format!("{} {why}", peer.address));
    let progress = StreamProgress::default();
    let connection = progress.observe(client.connection(peer));
    let mut stub = LiveQueriesClient::new(connection).max_decoding_message_size(ANSWER_BYTES_MAX);
    let opened = async {
        let response = stub.subscribe(request.clone()).await.map_err(|status| match status.code() {
            Code::Unimplemented => unavailable("has no live queries: upgrade it to a release after 0.3.0"),
            _ => peer.error(&status),
        })?;
        let mut responses = response.into_inner();
        let first = responses.message().await.map_err(|status| peer.error(&status))?;
        let first = first.ok_or_else(|| unavailable("ended the stream without an answer"))?;
        Ok((responses, progress.clone(), first))
    };
    progress
        .unless_silent(OPENING_MAX.min(client.timeout), opened)
        .await
        .ok_or_else(|| unavailable("did not answer in time"))?
}
