//! etcd's service `Watch`: many watches on one stream.
//!
//! Events are sent as the bytes that the machine wrote. A request is read only after the one before it is
//! settled, so answers have the order of the requests: clients that let the server choose ids rely on that.
//! A watch that cannot continue through this node ends the stream: etcd's clients then resume all watches at
//! another node. The end of the client's token ends the stream in the same way, so that it logs in again.

use std::collections::{HashMap, HashSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::Stream;

use crate::kv::messages::{EventType, ResponseHeader};
use prost::Message;
use tonic::body::Body;
use tonic::codegen::{Body as HttpBody, StdError, http};
use tonic::{Request, Status, Streaming};

use super::context::{EtcdContext, revision_of};
use super::message_size::MESSAGE_BYTES_MAX;
use super::methods::{Form, unknown_method};
use super::raw::{self, RawService};
use super::status;
use crate::api::Stopping;
use crate::api::auth::{Refusal, WatchRights};
use crate::api::transport::streaming;
use crate::api::watch_set::{WatchSet, WatchUpdate};
use crate::error::Error;
use crate::id::Revision;
use crate::machine::event::EventKind;
use crate::messages::{KeySpan, Selection, WatchEvent, WatchEvents, WatchSpec, Watched};
use crate::node::watches::Watch;
use crate::proto::etcd::etcdserverpb as pb;
use crate::proto::etcd::etcdserverpb::watch_create_request::FilterType;
use crate::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use crate::wakeup::Wakeup;

/// The id in an answer that is about no watch, or about all of them.
const NO_WATCH: i64 = -1;

/// Implements etcd's service `Watch`.
#[derive(Clone)]
pub struct WatchService(pub(super) Arc<EtcdContext>);

impl RawService for WatchService {
    const NAME: &'static str = "etcdserverpb.Watch";

    fn serve<B>(
        self,
        method: &str,
        request: http::Request<B>,
    ) -> impl Future<Output = http::Response<Body>> + Send + 'static
    where
        B: HttpBody<Data = Bytes> + Unpin + Send + 'static,
        B::Error: Into<StdError> + Send + 'static,
    {
        let (is_known, unknown) = (method == "Watch", unknown_method(Self::NAME, method));
        let answer = move |requests: Request<Streaming<Bytes>>| {
            WatchStream::new(self.0.called_by(requests.extensions()), requests.into_inner())
        };
        async move {
            match is_known {
                true => streaming::respond(raw::grpc::<raw::Answer>(), request, answer).await,
                false => unknown.into_http(),
            }
        }
    }
}

/// A `WatchResponse` whose events are bytes.
#[derive(Clone, PartialEq, Message)]
pub struct WatchAnswer {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(int64, tag = "2")]
    watch_id: i64,
    #[prost(bool, tag = "3")]
    created: bool,
    #[prost(bool, tag = "4")]
    canceled: bool,
    #[prost(int64, tag = "5")]
    compact_revision: i64,
    #[prost(string, tag = "6")]
    cancel_reason: String,
    #[prost(bool, tag = "7")]
    fragment: bool,
    #[prost(message, repeated, tag = "11")]
    events: Vec<EventBytes>,
}

/// An `Event` whose `KeyValue`s are bytes.
#[derive(Clone, PartialEq, Message)]
struct EventBytes {
    #[prost(enumeration = "EventType", tag = "1")]
    r#type: i32,
    #[prost(bytes = "bytes", tag = "2")]
    kv: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    prev_kv: Bytes,
}

impl From<WatchEvent> for EventBytes {
    fn from(event: WatchEvent) -> EventBytes {
        let kind = match event.kind {
            EventKind::Put => EventType::Put,
            EventKind::Delete => EventType::Delete,
        };
        EventBytes { r#type: kind.into(), kv: event.value, prev_kv: event.previous.unwrap_or_default() }
    }
}

/// Options of a watch that are handled here instead of by the node.
#[derive(Clone, Copy, Default, PartialEq)]
struct WatchOptions {
    /// Events before this revision are left out; 0: none are.
    start: i64,
    /// Whether the client wants no events at all.
    silent: bool,
    /// Whether large revisions are sent in parts.
    fragment: bool,
    /// Whether the client wants regular progress notifications.
    progress: bool,
}

/// A request for the progress of all watches of the stream.
struct ProgressRequest {
    /// Watches that have not yet reported their progress.
    waiting: HashSet<i64>,
    /// The lowest revision that the others have reported.
    revision: Option<i64>,
    /// How often the client has asked: it gets as many answers.
    asked: usize,
}

/// All watches of a stream.
pub struct WatchStream {
    etcd: Arc<EtcdContext>,
    rights: WatchRights<i64>,
    /// None when no more requests will come.
    requests: Option<Streaming<Bytes>>,
    stopping: Stopping,
    /// Woken by `rights`, `requests` and `stopping`, which are rare beside events.
    control: Wakeup,
    /// Whether reading has stopped at a request that created a watch.
    is_paused: bool,
    watches: WatchSet<i64>,
    /// Only of the watches that have other options than the default.
    options: HashMap<i64, WatchOptions>,
    /// The watch that is about to begin. No requests are read meanwhile.
    beginning: Option<i64>,
    next_id: i64,
    round: Option<ProgressRequest>,
    /// Answers to be sent.
    answers: VecDeque<WatchAnswer>,
    /// Error with which the stream ends, if there is one.
    last: Option<Status>,
}

impl WatchStream {
    fn new(etcd: Arc<EtcdContext>, requests: Streaming<Bytes>) -> WatchStream {
        WatchStream {
            stopping: etcd.context.stopping(),
            rights: WatchRights::new(etcd.node().clone(), etcd.caller.clone()),
            etcd,
            requests: Some(requests),
            control: Wakeup::nested(),
            is_paused: false,
            watches: WatchSet::new(),
            options: HashMap::new(),
            beginning: None,
            next_id: 0,
            round: None,
            answers: VecDeque::new(),
            last: None,
        }
    }

    /// The machine's revision, as far as this node knows.
    fn revision(&self) -> i64 {
        self.etcd.replica().map_or(0, |replica| revision_of(replica.revision))
    }

    fn respond(&mut self, revision: i64, answer: WatchAnswer) {
        let header = Some(self.etcd.header_at(revision));
        self.answers.push_back(WatchAnswer { header, ..answer });
    }

    /// Reports that a watch was not created.
    fn refuse(&mut self, why: String) {
        let refused = WatchAnswer { watch_id: NO_WATCH, created: true, canceled: true, ..Default::default() };
        self.respond(self.revision(), WatchAnswer { cancel_reason: why, ..refused });
    }

    fn take(&mut self, request: &[u8]) {
        let request = match pb::WatchRequest::decode(request) {
            Ok(request) => request,
            Err(why) => return self.end(Form::Stream.unreadable(why)),
        };
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                if let Err(why) = self.create(create) {
                    self.refuse(why);
                }
            }
            Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }))
                if self.watches.end(watch_id) =>
            {
                self.forget(watch_id);
                self.answers.retain(|answer| answer.watch_id != watch_id);
                let canceled = WatchAnswer { watch_id, canceled: true, ..WatchAnswer::default() };
                self.respond(self.revision(), canceled);
            }
            Some(RequestUnion::ProgressRequest(_)) => self.ask_progress(),
            // Ignored, as in etcd.
            Some(RequestUnion::CancelRequest(_)) | None => {}
        }
    }

    /// Creates a watch.
    ///
    /// # Errors
    /// The reason why it does not begin, for the client.
    fn create(&mut self, create: pb::WatchCreateRequest) -> Result<(), String> {
        if create.start_revision < 0 {
            return Err(status::COMPACTED.text().to_owned());
        }
        let span = span(create.key, create.range_end)?;
        let filtered = |filter: FilterType| create.filters.contains(&(filter as i32));
        let (no_puts, no_deletes) = (filtered(FilterType::Noput), filtered(FilterType::Nodelete));
        let silent = no_puts && no_deletes;
        let selection = Selection::new(span, silent || !no_puts, !no_deletes).map_err(status::ours)?;
        let watches_max = self.etcd.context.limits.stream_watches_max as usize;
        if self.watches.len() >= watches_max {
            return Err(status::ours(format_args!("a stream may have {watches_max} watches")));
        }
        let id = match create.watch_id {
            0 => {
                while self.watches.contains(self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id if self.watches.contains(id) => return Err(status::watch::DUPLICATE_ID.to_owned()),
            id => id,
        };
        match self.rights.add(id, &self.etcd.machine, &selection.span) {
            Ok(()) => {}
            Err(refusal) if refusal.is_retryable() => {
                self.end_for_login(&refusal);
                return Ok(());
            }
            Err(refusal) => return Err(status::watch::not_allowed(&refusal)),
        }
        let (start, progress) = (create.start_revision, create.progress_notify);
        let options = WatchOptions { start, silent, fragment: create.fragment, progress };
        if options != WatchOptions::default() {
            self.options.insert(id, options);
        }
        let spec = WatchSpec { selection, from: None, progress, previous: create.prev_kv };
        self.watches.begin(id, begin(self.etcd.clone(), spec, start));
        self.beginning = Some(id);
        Ok(())
    }

    fn ask_progress(&mut self) {
        if let Some(round) = &mut self.round {
            round.asked += 1;
            return;
        }
        let waiting: HashSet<i64> = self.watches.ids().collect();
        for id in &waiting {
            self.watches.ask_progress(*id);
        }
        if !waiting.is_empty() {
            self.round = Some(ProgressRequest { waiting, revision: None, asked: 1 });
        }
    }

    /// Notes for a progress request that a watch has sent everything up to `revision`, or has ended. Returns
    /// whether the request was waiting for it.
    fn settle(&mut self, id: i64, revision: Option<i64>) -> bool {
        let Some(round) = self.round.as_mut() else { return false };
        if !round.waiting.remove(&id) {
            return false;
        }
        round.revision = round.revision.into_iter().chain(revision).min();
        if round.waiting.is_empty() {
            let (revision, asked) = (round.revision, round.asked);
            self.round = None;
            if let Some(revision) = revision {
                for _ in 0..asked {
                    self.respond(revision, WatchAnswer { watch_id: NO_WATCH, ..WatchAnswer::default() });
                }
            }
        }
        true
    }

    fn forget(&mut self, id: i64) {
        self.settle(id, None);
        self.rights.remove(id);
        self.options.remove(&id);
    }

    /// Ends watches that are not allowed any more, before they report anything else.
    fn end_lost(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready((id, refusal)) = self.rights.poll_lost(context) {
            if refusal.is_retryable() {
                self.end_for_login(&refusal);
            } else if self.watches.end(id) {
                self.forget(id);
                if self.beginning == Some(id) {
                    self.beginning = None;
                }
                self.answers.retain(|answer| answer.watch_id != id);
                let canceled = WatchAnswer { watch_id: id, canceled: true, ..WatchAnswer::default() };
                let cancel_reason = status::watch::not_allowed(&refusal);
                self.respond(self.revision(), WatchAnswer { cancel_reason, ..canceled });
            }
        }
    }

    /// Ends the stream of a client whose token has ended, or that needs one now. A canceled watch would be
    /// lost; after this error the client resumes it.
    fn end_for_login(&mut self, refusal: &Refusal) {
        let why = match refusal {
            Refusal::Invalid(why) | Refusal::Starting(why) => why,
            _ => "authentication was enabled: log in",
        };
        self.answers.clear();
        self.end(status::retry_login(why));
    }

    /// Handles an update while no answers are queued. Returns the answer that is next, unless it is queued.
    fn handle_update(&mut self, id: i64, update: WatchUpdate) -> Option<WatchAnswer> {
        match update {
            WatchUpdate::Began(first) => {
                self.beginning = None;
                let revision = match self.etcd.replica() {
                    Some(replica) => revision_of(replica.revision),
                    None => revision_of(first) - 1,
                };
                self.respond(revision, WatchAnswer { watch_id: id, created: true, ..WatchAnswer::default() });
            }
            WatchUpdate::Delivered(Watched::Events(events)) => return self.pass_on(id, events),
            WatchUpdate::Delivered(Watched::Progress(revision)) => {
                let revision = revision_of(revision);
                let asked = self.settle(id, Some(revision));
                if !asked && self.options_of(id).progress {
                    self.respond(revision, WatchAnswer { watch_id: id, ..WatchAnswer::default() });
                }
            }
            WatchUpdate::Ended(why) => self.ended(id, &why),
        }
        None
    }

    fn options_of(&self, id: i64) -> WatchOptions {
        self.options.get(&id).copied().unwrap_or_default()
    }

    /// Returns the answer with the events of a revision, or queues its fragments.
    fn pass_on(&mut self, id: i64, batch: WatchEvents) -> Option<WatchAnswer> {
        let (options, revision) = (self.options_of(id), revision_of(batch.revision));
        if options.silent || revision < options.start {
            return None;
        }
        let events = batch.events.into_iter().map(EventBytes::from).collect();
        let whole = WatchAnswer { watch_id: id, events, ..WatchAnswer::default() };
        if options.fragment {
            fragments(whole).into_iter().for_each(|part| self.respond(revision, part));
            return None;
        }
        Some(WatchAnswer { header: Some(self.etcd.header_at(revision)), ..whole })
    }

    fn ended(&mut self, id: i64, why: &Error) {
        let began = self.beginning.take_if(|beginning| *beginning == id).is_none();
        self.forget(id);
        match why {
            Error::Compacted { first, .. } => {
                if !began {
                    let created = WatchAnswer { watch_id: id, created: true, ..WatchAnswer::default() };
                    self.respond(self.revision(), created);
                }
                let compact_revision = revision_of(*first);
                let canceled = WatchAnswer { watch_id: id, canceled: true, ..WatchAnswer::default() };
                self.respond(0, WatchAnswer { compact_revision, ..canceled });
            }
            Error::Invalid(_) | Error::TooLarge(_) | Error::Overloaded(_) if !began => {
                self.refuse(status::ours(why));
            }
            passing => self.end(status::of(passing)),
        }
    }

    /// Handles new requests, lost rights, and the end of the server.
    fn poll_control(&mut self) {
        let waker = self.control.waker().clone();
        let context = &mut Context::from_waker(&waker);
        self.read(context);
        self.is_paused = self.beginning.is_some();
        self.end_lost(context);
        let goes_on = self.requests.is_some() || !self.watches.is_empty();
        if goes_on && self.stopping.as_mut().poll(context).is_ready() {
            self.end(status::STOPPED.into());
        }
    }

    /// Reads requests until one creates a watch, which takes a while.
    fn read(&mut self, context: &mut Context<'_>) {
        while self.beginning.is_none()
            && let Some(requests) = &mut self.requests
        {
            match Pin::new(requests).poll_next(context) {
                Poll::Ready(Some(Ok(request))) => self.take(&request),
                Poll::Ready(Some(Err(status))) => self.end(status),
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return,
            }
        }
    }

    /// Stops reading requests, and ends all watches.
    fn end(&mut self, last: Status) {
        self.requests = None;
        self.watches.end_all();
        self.beginning = None;
        self.last = Some(last);
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchAnswer, Status>;

    /// Sends queued answers first; polls the watches only when there are none.
    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let stream = self.get_mut();
        loop {
            if stream.control.take() || stream.is_paused {
                stream.poll_control();
            }
            if let Some(answer) = stream.answers.pop_front() {
                return Poll::Ready(Some(Ok(answer)));
            }
            match stream.watches.poll_update(context) {
                Poll::Ready(Some((id, update))) => {
                    let Some(answer) = stream.handle_update(id, update) else { continue };
                    if !stream.control.take() {
                        return Poll::Ready(Some(Ok(answer)));
                    }
                    // The watch may have lost its rights before these events.
                    stream.answers.push_back(answer);
                    stream.poll_control();
                }
                Poll::Ready(None) if stream.requests.is_none() => {
                    return Poll::Ready(stream.last.take().map(Err));
                }
                Poll::Ready(None) | Poll::Pending => {
                    stream.control.resume(context);
                    return Poll::Pending;
                }
            }
        }
    }
}

/// Converts a key and a range's end, as in etcd's requests, to a range of keys.
fn span(mut key: Bytes, end: Bytes) -> Result<KeySpan, String> {
    const FIRST: &[u8] = &[0];
    if key.is_empty() {
        key = Bytes::from_static(FIRST);
    }
    match &*end {
        [] => KeySpan::key(key),
        FIRST => KeySpan::range(key, None),
        _ if key >= end => return Err(status::watch::EMPTY_RANGE.to_owned()),
        _ => KeySpan::range(key, Some(end)),
    }
    .map_err(status::ours)
}

/// Begins a watch at revision `start` (0: the next one), which may be compacted, or far in the future.
async fn begin(etcd: Arc<EtcdContext>, spec: WatchSpec, start: i64) -> Result<Watch, Error> {
    let node = etcd.node();
    let Some(start) = u64::try_from(start).ok().filter(|start| *start > 0).map(Revision) else {
        return node.watch_as_etcd(&etcd.machine, spec).await;
    };
    let state = etcd.state().await.map_err(|why| Error::Unavailable(why.message().to_owned()))?;
    let revision = Revision(state.header.unwrap_or_default().revision.unsigned_abs());
    let compacted = Revision(u64::try_from(state.compact_revision).unwrap_or(0));
    if start < compacted {
        return Err(Error::Compacted { asked: start, first: compacted });
    }
    if start > revision.next() {
        let watch = node.watch_as_etcd(&etcd.machine, spec.clone()).await?;
        // Events before `start` are left out when they are passed on.
        if watch.first() <= start {
            return Ok(watch);
        }
    }
    node.watch_as_etcd(&etcd.machine, WatchSpec { from: Some(start), ..spec }).await
}

/// Splits an answer into parts that are not too large for a message, unless a single event is.
fn fragments(whole: WatchAnswer) -> Vec<WatchAnswer> {
    if whole.events.len() < 2 || whole.encoded_len() < MESSAGE_BYTES_MAX {
        return vec![whole];
    }
    let head = WatchAnswer { events: Vec::new(), ..whole.clone() };
    let mut parts: Vec<WatchAnswer> = Vec::new();
    let mut bytes = usize::MAX;
    for event in whole.events {
        let size = event.encoded_len() + prost::length_delimiter_len(event.encoded_len()) + 1;
        match parts.last_mut() {
            Some(part) if bytes.saturating_add(size) < MESSAGE_BYTES_MAX => part.events.push(event),
            before => {
                if let Some(before) = before {
                    before.fragment = true;
                }
                bytes = head.encoded_len();
                parts.push(WatchAnswer { events: vec![event], ..head.clone() });
            }
        }
        bytes += size;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_named_as_in_etcd() {
        let named = |key: &'static str, end: &'static str| span(key.into(), end.into());
        assert_eq!(named("k", ""), Ok(KeySpan::key("k").unwrap()));
        assert_eq!(named("", ""), Ok(KeySpan::key("\0").unwrap()));
        assert_eq!(named("k", "\0"), Ok(KeySpan::range("k", None).unwrap()));
        assert_eq!(named("", "\0"), Ok(KeySpan::range("\0", None).unwrap()));
        assert_eq!(named("a", "b"), Ok(KeySpan::range("a", Some("b".into())).unwrap()));
        for (key, end) in [("b", "a"), ("a", "a")] {
            assert_eq!(named(key, end), Err(status::watch::EMPTY_RANGE.to_owned()));
        }
    }

    #[test]
    fn large_answers_go_in_parts_that_come_back_whole() {
        let event = |size: usize| EventBytes { kv: vec![7; size].into(), ..EventBytes::default() };
        for (sizes, parts_due) in [
            (vec![1; 3], 1),
            (vec![MESSAGE_BYTES_MAX], 1),
            (vec![900 << 10; 5], 3),
            (vec![3 << 20, 1, 3 << 20], 3),
        ] {
            let events: Vec<_> = sizes.iter().map(|size| event(*size)).collect();
            let whole = WatchAnswer { watch_id: 4, events: events.clone(), ..WatchAnswer::default() };
            let parts = fragments(whole);
            assert_eq!(parts.len(), parts_due, "{sizes:?}");
            let marks: Vec<bool> = parts.iter().map(|part| part.fragment).collect();
            assert!(marks[..parts_due - 1].iter().all(|more| *more) && !marks[parts_due - 1]);
            assert!(parts.iter().all(|part| part.watch_id == 4));
            let back: Vec<_> = parts.into_iter().flat_map(|part| part.events).collect();
            assert!(back == events);
        }
    }
}
