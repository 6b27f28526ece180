//! Watches that resume by themselves when a node fails: at another one, from the next revision.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Streaming};

use super::{ANSWER_BYTES_MAX, Client, gives_no_answer, is_temporary};
use crate::error::Error;
use crate::id::Revision;
use crate::messages::{WatchSpec, Watched};
use crate::proto::v1::watch_request::Request as Asked;
use crate::proto::v1::watch_response::Response;
use crate::proto::v1::watches_client::WatchesClient;
use crate::proto::v1::{self, WatchRequest};
use crate::proto::watches::{self, Fragments};
use crate::proto::{MACHINE_ID, MACHINE_NAME, status};
use crate::time::Clock;

/// Id of the watch, the only one on its stream.
const ID: u64 = 1;

/// Limit on a name in a header. Those of machines are shorter.
const NAME_BYTES_MAX: usize = 1 << 10;

/// First pause before a retry. It doubles with each further one.
const PAUSE_MS: u64 = 20;
/// Maximum pause before a retry.
const PAUSE_MAX_MS: u64 = 2_000;

/// A watch of a machine. When its node fails, it resumes at another one, from the next revision: no event is
/// lost or repeated. A client that can renew its token also resumes it when that expires or is revoked.
/// It never resumes on another machine that has taken the name, but ends with `NotFound`.
pub struct ClientWatch {
    client: Client,
    machine: String,
    /// The machine's id, once a node has sent it.
    machine_id: Option<AsciiMetadataValue>,
    /// Has the next revision, once one is known.
    spec: WatchSpec,
    open: Option<OpenWatch>,
    /// Whether a progress mark was requested and has not arrived.
    progress_wanted: bool,
}

/// A watch's stream at a node.
struct OpenWatch {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<v1::WatchResponse>,
    /// The node's position in the client's list.
    number: usize,
    address: String,
    fragments: Fragments,
    machine_id: Option<AsciiMetadataValue>,
}

impl Client {
    /// Begins to watch a machine. Returns once a node has begun.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
    /// use statehouse::{KeySpan, WatchSpec, Watched};
    ///
    /// let mut watch = client.watch("sum", WatchSpec::of(KeySpan::all())).await?;
    /// if let Watched::Events(batch) = watch.next().await? {
    ///     println!("revision {}: {:?}", batch.revision, batch.events);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Compacted` if the events from the first revision on are no longer kept, `Invalid` for a future
    /// revision, `NotFound`; `Unavailable` if no node begins within the time limit of a request.
    pub async fn watch(&self, machine: &str, spec: WatchSpec) -> Result<ClientWatch, Error> {
        let (client, machine) = (self.clone(), machine.to_owned());
        let mut watch =
            ClientWatch { client, machine, machine_id: None, spec, open: None, progress_wanted: false };
        watch.connect().await?;
        Ok(watch)
    }
}

impl ClientWatch {
    /// The next revision that [`next`](ClientWatch::next) has not returned yet.
    pub fn next_revision(&self) -> Revision {
        self.spec.from.unwrap_or_default()
    }

    /// Requests a progress mark, which comes after all present events.
    pub fn want_progress(&mut self) {
        self.progress_wanted = true;
        if let Some(open) = &self.open {
            open.want_progress();
        }
    }

    /// Waits for the next events or progress mark. May be dropped while it waits, without loss.
    ///
    /// # Errors
    /// `Compacted`: the watch was interrupted for so long that events are gone. `Unavailable`: no node
    /// resumed it within the time limit of a request; call this again to retry. Others end it.
    pub async fn next(&mut self) -> Result<Watched, Error> {
        loop {
            if self.open.is_none() {
                self.connect().await?;
            }
            let Some(open) = &mut self.open else { continue };
            match open.next().await {
                Ok(update) => {
                    self.advance(&update);
                    return Ok(update);
                }
                Err(why) => {
                    let failed = self.open.take();
                    if matches!(why, Error::Unauthenticated(_)) && self.client.can_renew_token() {
                        continue;
                    }
                    if !passes(&why) {
                        return Err(why);
                    }
                    tracing::debug!(%why, machine = self.machine, "resuming a watch at another node");
                    if let Some(failed) = failed {
                        self.client.nodes.avoid(failed.number);
                    }
                }
            }
        }
    }

    fn advance(&mut self, update: &Watched) {
        let up_to = match update {
            Watched::Events(events) => events.revision,
            Watched::Progress(revision) => {
                self.progress_wanted = false;
                *revision
            }
        };
        self.spec.from = Some(up_to.next().max(self.next_revision()));
    }

    /// Begins or resumes the watch at a node. Retries for as long as a request may take.
    async fn connect(&mut self) -> Result<(), Error> {
        let clock = Clock::start();
        let mut pause_ms = PAUSE_MS;
        loop {
            let mut last = None;
            let nodes: Vec<usize> = self.client.nodes.in_turn().map(|(number, _)| number).collect();
            for number in nodes {
                match self.connect_to(number).await {
                    Ok(()) => return Ok(()),
                    Err(why) if passes(&why) => {
                        if gives_no_answer(&why) {
                            self.client.nodes.avoid(number);
                        }
                        last = Some(why);
                    }
                    Err(why) => return Err(why),
                }
            }
            if let Some(why @ Error::Overloaded(_)) = last {
                return Err(why);
            }
            let used = Duration::from_nanos(clock.elapsed_ns());
            let last = last.map_or_else(String::new, |why| why.to_string());
            if used + Duration::from_millis(pause_ms) >= self.client.timeout {
                let (machine, waited_ms) = (&self.machine, used.as_millis());
                return Err(Error::Unavailable(format!(
                    "no node began to watch {machine:?} within {waited_ms} ms: {last}"
                )));
            }
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            pause_ms = (pause_ms * 2).min(PAUSE_MAX_MS);
        }
    }

    async fn connect_to(&mut self, number: usize) -> Result<(), Error> {
        self.client.log_in().await.map_err(|why| match why {
            // The delay after wrong passwords, which may be those of another client, passes by itself.
            Error::Overloaded(why) => Error::Unavailable(why),
            why => why,
        })?;
        let (client, machine, spec) = (&self.client, &self.machine, &self.spec);
        let id = self.machine_id.as_ref();
        let (open, revision) =
            client.with_login(|| OpenWatch::begin(client, number, machine, id, spec)).await?;
        self.machine_id = open.machine_id.clone().or(self.machine_id.take());
        self.spec.from = Some(self.spec.from.unwrap_or_default().max(revision));
        if self.progress_wanted {
            open.want_progress();
        }
        self.open = Some(open);
        Ok(())
    }
}

/// Whether the watch may resume at another node, or at the same one later.
fn passes(why: &Error) -> bool {
    is_temporary(why) || matches!(why, Error::Fault(_))
}

impl OpenWatch {
    /// Begins a watch at the client's node `number`. Also returns its first revision.
    async fn begin(
        client: &Client,
        number: usize,
        machine: &str,
        machine_id: Option<&AsciiMetadataValue>,
        spec: &WatchSpec,
    ) -> Result<(OpenWatch, Revision), Error> {
        let peer = &client.nodes.nodes[number];
        let address = peer.address.clone();
        let (requests, queue) = mpsc::channel(4);
        let create = Asked::Create(watches::create(ID, machine, spec));
        let first = requests.send(WatchRequest { request: Some(create) });
        first.await.map_err(|_| Error::Unavailable("the stream ended before it began".into()))?;
        let mut watches =
            WatchesClient::new(client.connection(peer)).max_decoding_message_size(ANSWER_BYTES_MAX);
        let mut request = Request::new(ReceiverStream::new(queue));
        // No machine has another name, and the node reports that when it creates the watch.
        let is_plain = (1..=NAME_BYTES_MAX).contains(&machine.len())
            && machine.bytes().all(|byte| byte.is_ascii_graphic());
        if is_plain {
            request.metadata_mut().insert(MACHINE_NAME, machine.parse().expect("it is printable ASCII"));
        }
        if let Some(id) = machine_id {
            request.metadata_mut().insert(MACHINE_ID, id.clone());
        }
        let opened = tokio::time::timeout(client.timeout, watches.watch(request));
        let late = || Error::DeadlineExceeded(format!("{address} did not begin to watch in time"));
        let (headers, responses, _) =
            opened.await.map_err(|_| late())?.map_err(|e| peer.error(&e))?.into_parts();
        let (fragments, machine_id) = (Fragments::default(), headers.get(MACHINE_ID).cloned());
        let mut open =
            OpenWatch { requests, responses, number, address: address.clone(), fragments, machine_id };
        let began = tokio::time::timeout(client.timeout, open.began()).await;
        Ok((open, began.map_err(|_| late())??))
    }

    /// Waits until the watch has begun, and returns its first revision.
    async fn began(&mut self) -> Result<Revision, Error> {
        match self.response().await? {
            Response::Created(v1::WatchCreated { revision }) => Ok(Revision(revision)),
            _ => Err(unexpected()),
        }
    }

    async fn next(&mut self) -> Result<Watched, Error> {
        loop {
            match self.response().await? {
                Response::Events(events) => {
                    if let Some(events) = self.fragments.take(events)? {
                        return Ok(Watched::Events(events));
                    }
                }
                Response::Progress(v1::WatchProgress { revision }) => {
                    return Ok(Watched::Progress(Revision(revision)));
                }
                Response::Created(_) | Response::Canceled(_) => return Err(unexpected()),
            }
        }
    }

    async fn response(&mut self) -> Result<Response, Error> {
        let response = self.responses.message().await.map_err(|e| status::from_status(&e, &self.address))?;
        let ended = || Error::Unavailable(format!("{} ended the watch without a reason", self.address));
        match response.ok_or_else(ended)?.response {
            Some(Response::Canceled(v1::WatchCanceled { failure: Some(failure) })) => {
                Err(status::from_failure(failure))
            }
            Some(update) => Ok(update),
            None => Err(unexpected()),
        }
    }

    fn want_progress(&self) {
        let request = WatchRequest { request: Some(Asked::Progress(v1::AskProgress { id: ID })) };
        // Fails if such requests fill the queue, or if the stream has ended: the next stream repeats it.
        let _ = self.requests.try_send(request);
    }
}

fn unexpected() -> Error {
    Error::Invalid("unexpected answer on a watch: the node may be newer".into())
}
