//! Live queries as server-sent events: many calls by POST, or one by GET.
//!
//! Promises: each answer has the status and the body of a separate request; a guest's bytes cannot end a line
//! of the stream or forge another answer; a stream that the node ends has a problem as its last event; a
//! client that stops reading loses its stream.

use std::future::ready;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::{StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::calls::outcome_response;
use super::compression::{MessageWriter, accepts_gzip, mark_as_gzip};
use super::events::{EVENT_STREAM, event_stream};
use super::input::{BodyLimit, QueryString, single_header};
use super::live_request::{self, CallLabel, LabeledRequest};
use super::members::JsonMembers;
use super::problem::{self, Problem};
use super::route::SUBSCRIBE;
use super::{Admitted, ClientCheck, JSON, json_line};
use crate::api::audit;
use crate::api::http::connections::Busy;
use crate::api::live::LiveStream;
use crate::api::unsent::UnsentCounter;
use crate::error::Error;
use crate::interface::json_string;
use crate::machine::outcome::Outcome;
use crate::messages::live::LiveAnswer;
use crate::node::{EncodedAnswer, EncodedUpdate};

/// Time for a client to take a message.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// A stream keeps its calls as they were written, to encode them again after an upgrade.
const STRANGERS_LIMIT: BodyLimit = BodyLimit { bytes_max: 256 << 10, remedy: "open several streams" };

/// Whether a request accepts server-sent events, and not JSON.
pub fn is_wanted(head: &Parts) -> bool {
    let accepts = |wanted: &str| {
        let values = head.headers.get_all(header::ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split([',', ';'])).any(|part| part.trim().eq_ignore_ascii_case(wanted))
    };
    accepts(EVENT_STREAM) && !accepts(JSON)
}

/// How a stream of server-sent events writes its updates.
#[derive(Clone, Copy)]
enum EventForm {
    /// As objects with the changed answers.
    Messages,
    /// As the answer to the only call.
    Plain,
}

/// An open stream of live queries.
pub struct HttpFeed {
    stream: LiveStream,
    machine: String,
    labels: Vec<CallLabel>,
    client: ClientCheck,
    busy: Busy,
    writer: MessageWriter,
    pub unsent: UnsentCounter,
}

/// An event that reports when the library drops it, which it does once the system has taken all of it.
struct EventInFlight {
    text: Bytes,
    _written: oneshot::Sender<()>,
}

impl AsRef<[u8]> for EventInFlight {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

impl Admitted<'_> {
    /// Opens a stream for the calls in the body.
    pub(super) async fn live_calls(&self, machine: &str, body: &mut Body) -> Result<Response, Problem> {
        if self.head.method != Method::POST {
            let why = "GET on this path opens a WebSocket, but the request lacks `Upgrade: websocket`: use \
                POST, or let the proxy pass upgrades on";
            return Err(Error::Invalid(why.into()).into());
        }
        QueryString::of(self.head).finish("this path takes none")?;
        let bytes_max = self.api.context.limits.query_bytes_max;
        let remedy = "open several streams, or raise `limits.query_bytes_max`";
        let is_limited = self.caller.is_stranger() && bytes_max > STRANGERS_LIMIT.bytes_max;
        let limit = if is_limited { STRANGERS_LIMIT } else { BodyLimit { bytes_max, remedy } };
        let bytes = self.read_body(body, limit).await?;
        let encodings = single_header(self.head, "statehouse-encodings")?;
        let accepted = live_request::accepted_encodings(encodings, accepts_gzip(self.head));
        let request = live_request::from_json(machine, JsonMembers::parse(&bytes)?, accepted)?;
        let (feed, first) = self.open_feed(request, None).await?;
        feed.into_response(first, EventForm::Messages).await
    }

    /// Opens a stream for one query with its arguments in the query string.
    pub(super) async fn live_query(
        &self,
        machine: &str,
        name: &str,
        parameters: QueryString,
        body: &mut Body,
    ) -> Result<Response, Problem> {
        audit::note_reading_method(SUBSCRIBE);
        self.check_no_body(body, "put the arguments into the query string, or use POST /-/live").await?;
        let request = live_request::from_query_string(self.head, machine, name, parameters)?;
        let (feed, first) = self.open_feed(request, None).await?;
        // A crash depends on the state, so the next answer may be good.
        if let Some(LiveAnswer { outcome: Err(error), .. }) = first.update.answers.first()
            && !matches!(error, Error::Guest(_))
        {
            return Err(error.clone().into());
        }
        feed.into_response(first, EventForm::Plain).await
    }

    /// Subscribes to the calls, and returns their first answers. The stream takes the place of `replaced`.
    pub(super) async fn open_feed(
        &self,
        LabeledRequest { request, labels }: LabeledRequest,
        replaced: Option<HttpFeed>,
    ) -> Result<(HttpFeed, EncodedUpdate), Problem> {
        let (replaced, busy) = match replaced {
            Some(HttpFeed { stream, busy, .. }) => (Some(stream), busy),
            None => (None, self.begin_stream()?),
        };
        let (machine, mut client) = (request.machine.clone(), self.client_check());
        let opened = LiveStream::open(&self.api.context, self.caller.clone(), request, replaced);
        let (stream, first) = opened.await?;
        client.run()?;
        let unsent = UnsentCounter::of(&self.caller, &self.api.context.node);
        let is_gzip =
            first.encodings.iter().flatten().any(|it| matches!(it.answer, EncodedAnswer::Deflated(_)));
        let writer = MessageWriter::new(is_gzip);
        Ok((HttpFeed { stream, machine, labels, client, busy, writer, unsent }, first))
    }
}

impl HttpFeed {
    /// Waits for the next update. An error ends the stream. Cancel safe.
    pub async fn next(&mut self) -> Result<EncodedUpdate, Error> {
        let update = self.stream.next().await?;
        self.client.run()?;
        Ok(update)
    }

    /// An update as a message for the request with this number on a WebSocket.
    pub async fn message(&mut self, update: EncodedUpdate, request: u64) -> Vec<u8> {
        self.writer.push(&format!(r#"{{"request":{request},"#));
        self.write_members(update).await;
        self.writer.push("}");
        self.writer.take()
    }

    /// Writes the members of an update's JSON object, on one line.
    async fn write_members(&mut self, EncodedUpdate { update, encodings }: EncodedUpdate) {
        let reset = if update.is_reset { r#""reset":true,"# } else { "" };
        self.writer.push(&format!(
            r#""position":"{}","index":"{}","revision":"{}",{reset}"answers":["#,
            update.position, update.index.0, update.revision.0
        ));
        for (number, (answer, encoding)) in update.answers.into_iter().zip(encodings).enumerate() {
            let CallLabel { id, function } = &self.labels[answer.call];
            let (comma, is_json) = (if number == 0 { "" } else { "," }, function.is_some());
            self.writer.push(&format!(r#"{comma}{{"id":{},"hash":"{}","#, json_string(id), answer.hash));
            if let Some(encoding) = encoding {
                self.write_encoded(&encoding.answer, is_json);
            } else if let (Ok(Ok(bytes)), false) = (&answer.outcome, is_json) {
                self.writer.push(&format!(r#""status":200,"bytes":"{}""#, BASE64.encode(bytes)));
            } else {
                let (status, body) = self.status_and_body(answer).await;
                self.writer.push(&format!(r#""status":{},"body":{body}"#, status.as_str()));
            }
            self.writer.push("}");
        }
        self.writer.push("]");
    }

    fn write_encoded(&mut self, answer: &EncodedAnswer, is_json: bool) {
        self.writer.push(r#""status":200,"#);
        let (name, quote) = match answer {
            EncodedAnswer::Packed { base, is_gzip, .. } => {
                if let Some(base) = base {
                    self.writer.push(&format!(r#""base":"{base}","#));
                }
                if *is_gzip {
                    self.writer.push(r#""gzip":true,"#);
                }
                ("data", "\"")
            }
            _ if is_json => ("body", ""),
            _ => ("bytes", "\""),
        };
        self.writer.push(&format!(r#""{name}":{quote}"#));
        self.writer.push_answer(answer);
        self.writer.push(quote);
    }

    async fn status_and_body(&mut self, answer: LiveAnswer) -> (StatusCode, String) {
        let response = match answer.outcome {
            Ok(Ok(bytes)) => match json_line(&bytes) {
                Some(json) => return (StatusCode::OK, json),
                None => Problem::from(Error::Guest("the guest's answer is not JSON".into())).into_response(),
            },
            Ok(Err(refusal)) => {
                let (node, function) = (&self.client.api.context.node, &self.labels[answer.call].function);
                let outcome = Outcome::Refused(refusal);
                Box::pin(outcome_response(node, &self.machine, outcome, None, function.as_deref(), false))
                    .await
            }
            Err(error) => Problem::from(error).into_response(),
        };
        (response.status(), problem::document_in(response).await)
    }

    /// An update as a server-sent event. An error ends the stream.
    async fn event(&mut self, update: EncodedUpdate, form: EventForm) -> Result<Vec<u8>, Error> {
        match form {
            EventForm::Messages => {
                self.writer.push("data: {");
                self.write_members(update).await;
                self.writer.push("}");
            }
            EventForm::Plain => self.write_plain(update).await?,
        }
        self.writer.push("\n\n");
        Ok(self.writer.take())
    }

    async fn write_plain(&mut self, encoded: EncodedUpdate) -> Result<(), Error> {
        let EncodedUpdate { mut update, mut encodings } = encoded;
        match (update.answers.pop(), encodings.pop().flatten()) {
            (None, _) => self.writer.push(":"),
            (_, Some(encoding)) => {
                self.writer.push(&format!("id: {}\ndata: ", update.position));
                self.writer.push_answer(&encoding.answer);
            }
            (Some(answer), None) => {
                if let Err(lost @ (Error::Denied(_) | Error::Unauthenticated(_))) = &answer.outcome {
                    return Err(lost.clone());
                }
                let (status, body) = self.status_and_body(answer).await;
                let name = if status == StatusCode::OK { "" } else { "event: failure\n" };
                self.writer.push(&format!("{name}id: {}\ndata: {body}", update.position));
            }
        }
        Ok(())
    }

    /// The stream runs on a task of its own: the library does not poll a body whose client reads nothing, so
    /// the stream would outlast its token.
    async fn into_response(mut self, first: EncodedUpdate, form: EventForm) -> Result<Response, Problem> {
        let first = self.event(first, form).await?;
        let (machine_id, (sender, receiver)) = (self.stream.machine_id(), mpsc::channel(1));
        let is_gzip = self.writer.is_gzip();
        let task = tokio::spawn(async move {
            let why = self.forward(first, sender, form).await.err()?;
            Some(Bytes::from(self.writer.finish(Problem::from(why).to_event())))
        });
        let last = stream::once(task).filter_map(|ended| ready(ended.ok().flatten()));
        let mut response = event_stream(machine_id, ReceiverStream::new(receiver).chain(last));
        if is_gzip {
            mark_as_gzip(&mut response);
        }
        Ok(response)
    }

    /// Sends events until the client has left, or an error ends the stream.
    async fn forward(
        &mut self,
        mut text: Vec<u8>,
        sender: mpsc::Sender<Bytes>,
        form: EventForm,
    ) -> Result<(), Error> {
        loop {
            let (_written, written) = oneshot::channel();
            let event = Bytes::from_owner(EventInFlight { text: self.unsent.count(text), _written });
            let Ok(()) = sender.send(event).await else { return Ok(()) };
            // The next update is asked for only after this one has left, so a slow client gets the latest.
            if tokio::time::timeout(SEND_TIMEOUT, written).await.is_err() {
                let why = format!("the client took no message for {SEND_TIMEOUT:?}: resume");
                return Err(Error::Unavailable(why));
            }
            let update = tokio::select! {
                () = sender.closed() => return Ok(()),
                update = self.next() => update?,
            };
            text = self.event(update, form).await?;
        }
    }
}
