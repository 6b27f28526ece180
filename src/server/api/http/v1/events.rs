//! The events of a machine as server-sent events.
//!
//! Promises: each id is the place of the next event, so a client that sends its last id to any node continues
//! without gap or duplicate, also within a revision; a guest's bytes cannot end a line of the stream; a
//! stream that the node ends has a problem as its last event; a client that sends the machine's id, alone or
//! in the id of an event, never continues on another machine of that name.

use std::convert::Infallible;
use std::fmt;
use std::future::{poll_fn, ready};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{Method, header};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::{Stream, StreamExt, stream};
use serde_json::Value;
use tokio::time::{Interval, MissedTickBehavior};

use super::input::{QueryString, shown, single_header};
use super::problem::Problem;
use super::{Admitted, ClientCheck, explained, json_line, live, stopping_error, streamed};
use crate::api::Stopping;
use crate::api::auth::{Caller, WatchRights};
use crate::api::http::connections::Busy;
use crate::error::Error;
use crate::id::Revision;
use crate::machine::event::EventKind;
use crate::messages::{KeySpan, WatchEvent, WatchEvents, WatchSpec, Watched};
use crate::node::watches::{MachineId, Watch};
use crate::proto::MACHINE_ID;

/// The content type of event streams.
pub const EVENT_STREAM: &str = "text/event-stream";
/// Time between two comment lines, which show clients and proxies that the stream is alive.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);

/// The place of an event: its revision, and its position among the selected events of that revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EventId {
    revision: u64,
    position: usize,
}

impl EventId {
    fn first_of(revision: Revision) -> EventId {
        EventId { revision: revision.0, position: 0 }
    }

    /// Parses `REVISION.POSITION`, which `.MACHINE` may follow.
    fn parse(text: &str) -> Result<(EventId, Option<MachineId>), Error> {
        let parsed = text.split_once('.').and_then(|(revision, rest)| {
            let (position, machine) = match rest.split_once('.') {
                Some((position, machine)) => (position, Some(MachineId::parse(machine)?)),
                None => (rest, None),
            };
            Some((EventId { revision: revision.parse().ok()?, position: position.parse().ok()? }, machine))
        });
        parsed.filter(|(id, _)| id.revision > 0).ok_or_else(|| {
            Error::Invalid(format!(
                "Last-Event-ID: expected an id from an event stream, found {}",
                shown(text)
            ))
        })
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.revision, self.position)
    }
}

/// An open stream.
struct EventStream {
    client: ClientCheck,
    caller: Caller,
    machine: String,
    rights: WatchRights<()>,
    watch: Watch,
    writer: EventWriter,
    heartbeat: Interval,
    stopping: Stopping,
    _busy: Busy,
}

impl Admitted<'_> {
    /// Opens a stream of events.
    pub(super) async fn events(&self, machine: &str, body: &mut Body) -> Result<Response, Problem> {
        let context = &self.api.context;
        let (span, from, expected) = selection(self.head)?;
        self.check_no_body(body, "put `key`, `prefix` and `from` into the query string").await?;
        let mut rights = WatchRights::new(context.node.clone(), self.caller.clone());
        rights.add((), machine, &span)?;
        let busy = self.begin_stream()?;
        let is_typed = context.node.interface(machine).await?.is_some();
        let spec = WatchSpec { from: from.map(|id| Revision(id.revision)), ..WatchSpec::of(span) };
        let watch = context.node.watch_same(machine, expected, spec).await?;
        let machine_id = watch.machine_id();
        let id_suffix = format!(".{machine_id}");
        let first = EventId::first_of(watch.first());
        let next = from.map_or(first, |from| from.max(first));
        let opening = format!("event: ready\nid: {next}{id_suffix}\ndata: {{}}\n\n");
        let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        heartbeat.reset();
        let open = EventStream {
            client: self.client_check(),
            caller: self.caller.clone(),
            machine: machine.to_owned(),
            rights,
            watch,
            writer: EventWriter { next, id_suffix, is_typed },
            heartbeat,
            stopping: context.stopping(),
            _busy: busy,
        };
        let rest = stream::unfold(Some(Box::new(open)), |open| async {
            let mut open = open?;
            Some(match open.next().await {
                Ok(text) => (text, Some(open)),
                Err(why) => {
                    let why = open.caller.redact(&open.client.api.context.node, &open.machine, why);
                    (Problem::from(why).to_event(), None)
                }
            })
        });
        Ok(event_stream(machine_id, stream::once(ready(opening)).chain(rest)))
    }
}

/// The response for a stream of server-sent events about a machine.
pub fn event_stream(
    machine_id: MachineId,
    texts: impl Stream<Item: Into<Bytes> + 'static> + Send + 'static,
) -> Response {
    let mut response = streamed(EVENT_STREAM, Body::from_stream(texts.map(Ok::<_, Infallible>)));
    let machine_id = machine_id.to_string().parse().expect("an id is printable ASCII");
    response.headers_mut().insert(MACHINE_ID, machine_id);
    response
}

/// Reports a passing problem to an `EventSource` as an event, because any status but 200 ends it for good.
/// The HTML standard has it bypass caches, which tells it from clients that act on the status.
pub fn keep_reconnecting(head: &Parts, problem: &Problem) -> Option<Response> {
    let is_event_source = head.method == Method::GET
        && live::is_wanted(head)
        && head.headers.get(header::CACHE_CONTROL).is_some_and(|value| value == "no-cache");
    (is_event_source && problem.will_pass()).then(|| streamed(EVENT_STREAM, problem.to_event().into()))
}

/// The keys that a request selects, the place of its first event, and the machine that it expects.
fn selection(head: &Parts) -> Result<(KeySpan, Option<EventId>, Option<MachineId>), Error> {
    let mut parameters = QueryString::of(head);
    let span = match (parameters.take_bytes("key")?, parameters.take_bytes("prefix")?) {
        (Some(key), None) => KeySpan::key(key)?,
        (None, prefix) => KeySpan::prefix(prefix.unwrap_or_default())?,
        (Some(_), Some(_)) => return Err(Error::Invalid("give `key` or `prefix`, not both".into())),
    };
    // As in gRPC, 0 stands for the next revision.
    let from = parameters.take_number("from")?.filter(|from| *from > 0).map(Revision);
    let machine = parameters.take_text("_machine")?.map(|text| {
        let why =
            format!("_machine: expected a stream's header `Statehouse-Machine`, found {}", shown(&text));
        MachineId::parse(&text).ok_or(Error::Invalid(why))
    });
    parameters.finish("events take `key`, `prefix`, `from` and `_machine`")?;
    let last = single_header(head, "last-event-id")?.filter(|id| !id.is_empty());
    let (last, machine_of_last) = last.map(EventId::parse).transpose()?.unzip();
    let machine = match (machine.transpose()?, machine_of_last.flatten()) {
        (Some(one), Some(other)) if one != other => {
            let why =
                format!("`_machine` is {one}, but `Last-Event-ID` is from the machine {other}: send one");
            return Err(Error::Invalid(why));
        }
        (one, other) => one.or(other),
    };
    Ok((span, last.or(from.map(EventId::first_of)), machine))
}

impl EventStream {
    /// Waits for the next part of the stream. An error ends the stream.
    async fn next(&mut self) -> Result<String, Error> {
        let context = &self.client.api.context;
        let text = tokio::select! {
            biased;
            ((), lost) = poll_fn(|task| self.rights.poll_lost(task)) => return Err(explained(lost)),
            () = &mut self.stopping => return Err(stopping_error()),
            _ = self.heartbeat.tick() => {
                // A node that is cut off would send heartbeats forever, and no events.
                context.node.check_majority()?;
                self.watch.asker().want_progress();
                ":\n\n".to_owned()
            }
            watched = self.watch.next() => match watched? {
                Watched::Events(events) => self.writer.events(&events),
                Watched::Progress(revision) => self.writer.progress(revision),
            },
        };
        self.client.run()?;
        Ok(text)
    }
}

/// Writes events in the format of the stream.
struct EventWriter {
    /// The place of the first event that the client does not have.
    next: EventId,
    /// The part of each id that names the machine. Empty while a node would refuse it.
    id_suffix: String,
    is_typed: bool,
}

impl EventWriter {
    fn events(&mut self, events: &WatchEvents) -> String {
        let (revision, index, time_ms) = (events.revision.0, events.index.0, events.time.0);
        let known = if revision == self.next.revision { self.next.position } else { 0 };
        let mut text = String::new();
        for (position, event) in events.events.iter().enumerate().skip(known) {
            self.next = match position + 1 {
                position if position < events.events.len() => EventId { revision, position },
                _ => EventId::first_of(events.revision.next()),
            };
            text += &format!(
                "id: {}{}\ndata: \
                 {{\"revision\":\"{revision}\",\"index\":\"{index}\",\"time-ms\":\"{time_ms}\",{}}}\n\n",
                self.next,
                self.id_suffix,
                self.fields(event)
            );
        }
        text
    }

    fn fields(&self, event: &WatchEvent) -> String {
        let kind = match event.kind {
            EventKind::Put => "put",
            EventKind::Delete => "delete",
        };
        let key = match str::from_utf8(&event.key) {
            Ok(key) => format!("\"key\":{}", Value::from(key)),
            Err(_) => format!("\"key-base64\":\"{}\"", BASE64.encode(&event.key)),
        };
        match self.is_typed.then(|| json_line(&event.value)).flatten() {
            Some(json) => format!("\"kind\":\"{kind}\",{key},\"event\":{json}"),
            None => format!("\"kind\":\"{kind}\",{key},\"value\":\"{}\"", BASE64.encode(&event.value)),
        }
    }

    /// Moves the id past revisions without selected events, so that the client does not resume in history
    /// that is gone by then.
    fn progress(&mut self, complete: Revision) -> String {
        let next = EventId::first_of(complete.next());
        if next <= self.next {
            return String::new();
        }
        self.next = next;
        format!("id: {next}{}\n\n", self.id_suffix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Index, LogTime};

    fn revision(events: &[(&'static [u8], &'static [u8])]) -> WatchEvents {
        let event = |&(key, value): &(&'static [u8], &'static [u8])| WatchEvent {
            kind: EventKind::Put,
            key: key.into(),
            value: value.into(),
            previous: None,
        };
        let events = events.iter().map(event).collect();
        WatchEvents { revision: Revision(5), index: Index(9), time: LogTime(1), events }
    }

    #[test]
    fn a_guests_bytes_stay_on_their_line() {
        let mut writer =
            EventWriter { next: EventId::first_of(Revision(5)), id_suffix: String::new(), is_typed: true };
        let text = writer.events(&revision(&[
            (b"a\n\nevent: problem", b"{\"b\":\r\n\n0.10}"),
            (b"\xff", b"1}\n\ndata: {"),
        ]));
        let place = r#""revision":"5","index":"9","time-ms":"1","kind":"put""#;
        let first = format!(r#"data: {{{place},"key":"a\n\nevent: problem","event":{{"b":   0.10}}}}"#);
        let second = format!(r#"data: {{{place},"key-base64":"/w==","value":"MX0KCmRhdGE6IHs="}}"#);
        assert_eq!(text, format!("id: 5.1\n{first}\n\nid: 6.0\n{second}\n\n"));
    }

    #[test]
    fn progress_never_moves_the_id_back() {
        let mut writer =
            EventWriter { next: EventId::parse("5.1").unwrap().0, id_suffix: ".3-a".into(), is_typed: false };
        assert_eq!(writer.progress(Revision(4)), "");
        assert_eq!(writer.events(&revision(&[(b"a", b""), (b"b", b"")])).matches("data:").count(), 1);
        assert_eq!(writer.progress(Revision(5)), "");
        assert_eq!(writer.progress(Revision(8)), "id: 9.0.3-a\n\n");
    }
}
