//! The gRPC service `Watches`: many watches on one stream.
//!
//! The stream's own task drives all its watches. While the client does not read, none of them is polled; a
//! watch that falls behind then reads from disk.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::Stream;
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use crate::api::auth::{Caller, WatchRights};
use crate::api::watch_set::{WatchSet, WatchUpdate};
use crate::api::{GrpcResult, GrpcServices, Stopping, refused};
use crate::error::Error;
use crate::messages::{WatchSpec, Watched};
use crate::node::Node;
use crate::node::watches::MachineId;
use crate::proto::v1::watch_request::Request as Asked;
use crate::proto::v1::watch_response::Response as WatchReply;
use crate::proto::v1::watches_server::Watches;
use crate::proto::v1::{self, WatchResponse};
use crate::proto::{MACHINE_ID, MACHINE_NAME, status, watches};

/// Ids that the server chooses are above this one, apart from those that clients choose.
const CHOSEN_IDS: u64 = 1 << 63;
/// While this many responses wait, no request is read.
const WAITING_RESPONSES_MAX: usize = 1_024;

#[tonic::async_trait]
impl Watches for GrpcServices {
    type WatchStream = BoxStream<WatchResponse>;

    async fn watch(&self, requests: Request<Streaming<v1::WatchRequest>>) -> GrpcResult<Self::WatchStream> {
        let watches_max = self.0.limits.stream_watches_max as usize;
        let caller = Caller::of(requests.extensions());
        let (headers, _, requests) = requests.into_parts();
        let pinned = pinned_machine(&self.0.node, &caller, &headers).await;
        let pinned = pinned.map_err(|why| refused(redacted(&self.0.node, &caller, why)))?;
        let machine_id = pinned.as_ref().map(|(_, id)| id.to_string());
        let stream = WatchStream {
            pinned,
            rights: WatchRights::new(self.0.node.clone(), caller.clone()),
            caller,
            node: self.0.node.clone(),
            requests: Some(requests),
            stopping: self.0.stopping(),
            watches_max,
            watches: WatchSet::new(),
            responses: VecDeque::new(),
            machine: String::new(),
            next_id: CHOSEN_IDS,
            last: None,
        };
        let mut response = Response::<Self::WatchStream>::new(Box::pin(stream));
        if let Some(id) = machine_id {
            response.metadata_mut().insert(MACHINE_ID, id.parse().expect("an id is printable ASCII"));
        }
        Ok(response)
    }
}

/// The machine that the headers of a stream name, with its id. Fails if they have the id of another one.
async fn pinned_machine(
    node: &Node,
    caller: &Caller,
    headers: &MetadataMap,
) -> Result<Option<(String, MachineId)>, Error> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default().to_owned());
    let (name, expected) = (text(MACHINE_NAME), text(MACHINE_ID));
    let invalid = || {
        Error::Invalid(format!(
            "the header `{MACHINE_ID}` takes an id from an earlier stream, and needs `{MACHINE_NAME}`"
        ))
    };
    let expected = expected.map(|id| MachineId::parse(&id).ok_or_else(invalid)).transpose()?;
    let Some(name) = name else { return if expected.is_some() { Err(invalid()) } else { Ok(None) } };
    if !caller.sees(node, &name) {
        // The client learns nothing here. Its watch is refused with the right that it lacks.
        return Ok(expected.map(|id| (name, id)));
    }
    let id = node.machine_id(&name, expected).await?;
    Ok(Some((name, id)))
}

/// All watches of a stream.
struct WatchStream {
    node: Node,
    rights: WatchRights<u64>,
    /// None when no more requests will come.
    requests: Option<Streaming<v1::WatchRequest>>,
    caller: Caller,
    stopping: Stopping,
    watches_max: usize,
    watches: WatchSet<u64>,
    /// Responses to be sent.
    responses: VecDeque<WatchResponse>,
    /// The machine of the last watch that named one.
    machine: String,
    /// Watches of the machine with this name begin only while it has this id.
    pinned: Option<(String, MachineId)>,
    next_id: u64,
    /// Error with which the stream ends, if there is one.
    last: Option<Status>,
}

impl WatchStream {
    fn respond(&mut self, id: u64, response: WatchReply) {
        self.responses.push_back(WatchResponse { id, response: Some(response) });
    }

    /// Reports that a watch has ended, or could not begin.
    fn cancel(&mut self, id: u64, why: Option<&Error>) {
        let failure = why.map(status::to_failure);
        self.respond(id, WatchReply::Canceled(v1::WatchCanceled { failure }));
    }

    fn take(&mut self, request: v1::WatchRequest) {
        match request.request {
            Some(Asked::Create(create)) => self.create(create),
            Some(Asked::Cancel(v1::CancelWatch { id })) if self.watches.end(id) => {
                self.rights.remove(id);
                self.responses.retain(|response| response.id != id);
                self.cancel(id, None);
            }
            Some(Asked::Progress(v1::AskProgress { id })) if self.watches.ask_progress(id) => {}
            Some(Asked::Cancel(v1::CancelWatch { id }) | Asked::Progress(v1::AskProgress { id })) => {
                self.cancel(id, Some(&unknown(id)));
            }
            None => {
                let text = "a watch request that is none of create, cancel and progress: the client \
                            may be newer than the node";
                self.end(status::to_status(&Error::Invalid(text.into())));
            }
        }
    }

    fn create(&mut self, mut create: v1::CreateWatch) {
        let id = match create.id {
            0 => {
                self.next_id += 1;
                self.next_id
            }
            id => id,
        };
        let checked = self.check_new(id, &mut create).and_then(|()| {
            let spec = WatchSpec::try_from(create)?;
            self.rights.add(id, &self.machine, &spec.selection.span)?;
            Ok(spec)
        });
        match checked {
            Ok(spec) => {
                let (node, machine) = (self.node.clone(), self.machine.clone());
                let expected = self.pinned.as_ref().filter(|(name, _)| *name == machine).map(|(_, id)| *id);
                self.watches.begin(id, async move { node.watch_same(&machine, expected, spec).await });
            }
            Err(why) => self.cancel(id, Some(&why)),
        }
    }

    fn check_new(&mut self, id: u64, create: &mut v1::CreateWatch) -> Result<(), Error> {
        if !create.machine.is_empty() {
            self.machine = std::mem::take(&mut create.machine);
        }
        if self.machine.is_empty() {
            return Err(Error::Invalid("the first watch of a stream must name its machine".into()));
        }
        if self.watches.contains(id) {
            return Err(Error::AlreadyExists(format!(
                "the stream has a watch {id} already: choose another id, or 0 to have one chosen"
            )));
        }
        if self.watches.len() >= self.watches_max {
            return Err(Error::Overloaded(format!(
                "the stream has {} watches, the limit is {}: open another stream, or raise \
                 `limits.stream_watches_max`",
                self.watches.len(),
                self.watches_max
            )));
        }
        Ok(())
    }

    fn handle_update(&mut self, id: u64, update: WatchUpdate) {
        match update {
            WatchUpdate::Began(revision) => {
                self.respond(id, WatchReply::Created(v1::WatchCreated { revision: revision.0 }));
            }
            WatchUpdate::Delivered(Watched::Events(events)) => {
                watches::fragments(events)
                    .into_iter()
                    .for_each(|part| self.respond(id, WatchReply::Events(part)));
            }
            WatchUpdate::Delivered(Watched::Progress(revision)) => {
                self.respond(id, WatchReply::Progress(v1::WatchProgress { revision: revision.0 }));
            }
            WatchUpdate::Ended(why) => {
                self.rights.remove(id);
                let why = redacted(&self.node, &self.caller, why);
                self.cancel(id, Some(&why));
            }
        }
    }

    /// Ends watches that are not allowed any more, before they report anything else.
    fn end_lost(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready((id, refusal)) = self.rights.poll_lost(context) {
            if self.watches.end(id) {
                self.responses.retain(|response| response.id != id);
                self.cancel(id, Some(&refusal.into()));
            }
        }
    }

    /// Reads the requests that have arrived.
    fn read(&mut self, context: &mut Context<'_>) {
        while self.responses.len() < WAITING_RESPONSES_MAX
            && let Some(requests) = &mut self.requests
        {
            match Pin::new(requests).poll_next(context) {
                Poll::Ready(Some(Ok(request))) => self.take(request),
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
        self.last = Some(last);
    }
}

/// Hides nodes and files from end users and anonymous callers, whichever machine they watch.
fn redacted(node: &Node, caller: &Caller, why: Error) -> Error {
    if caller.is_stranger() { caller.redact(node, "", why) } else { why }
}

fn unknown(id: u64) -> Error {
    Error::NotFound(format!("the stream has no watch {id}: it has ended, or was never created"))
}

impl Stream for WatchStream {
    type Item = Result<WatchResponse, Status>;

    /// Sends queued responses first; polls the watches only when there are none.
    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let stream = self.get_mut();
        loop {
            stream.read(context);
            stream.end_lost(context);
            let goes_on = stream.requests.is_some() || !stream.watches.is_empty();
            if goes_on && stream.stopping.as_mut().poll(context).is_ready() {
                let text = "the node is stopping: continue from the next revision at another node";
                stream.end(status::to_status(&Error::Unavailable(text.into())));
            }
            if let Some(response) = stream.responses.pop_front() {
                return Poll::Ready(Some(Ok(response)));
            }
            match stream.watches.poll_update(context) {
                Poll::Ready(Some((id, update))) => stream.handle_update(id, update),
                Poll::Ready(None) if stream.requests.is_none() => {
                    return Poll::Ready(stream.last.take().map(Err));
                }
                Poll::Ready(None) | Poll::Pending => return Poll::Pending,
            }
        }
    }
}
