//! Batches: many commands and queries in one request, which costs both ends a fraction of separate ones.
//!
//! Promises: each call is admitted, audited and answered as if it had been sent alone with the batch's
//! headers. The batch makes no call wait for another. If it is refused as a whole, it has started no call.

use std::convert::Infallible;
use std::io::Write;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, Request, Uri};
use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};

use super::calls::{INDEX, REVISION};
use super::exactly_once::{IDEMPOTENCY_KEY, SESSION_HEADERS, check_unconditional};
use super::input::{BodyLimit, QueryString, shown};
use super::live::SEND_TIMEOUT;
use super::problem::Problem;
use super::route::{MachineAction, Route, normalize};
use super::{Admitted, BYTES, HttpApi, PREFIX, streamed};
use crate::api::audit::StreamEntries;
use crate::api::http::connections::HttpConnection;
use crate::api::unsent::UnsentCounter;
use crate::error::Error;
use crate::trace;

const CALLS_MAX: usize = 256;
const LIMIT: BodyLimit =
    BodyLimit { bytes_max: 4 << 20, remedy: "split the batch, and send large calls alone" };
/// Maximum size of the line in front of a call's body.
const LINE_BYTES_MAX: usize = 4 << 10;
/// A stranger has to take this much of its answers within each [`SEND_TIMEOUT`].
const PIECE_BYTES: usize = 64 << 10;

/// The line in front of a call's body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CallLine {
    /// Below the machine's path, with the query string.
    path: String,
    length: usize,
    #[serde(rename = "Idempotency-Key")]
    key: Option<String>,
    #[serde(rename = "Statehouse-Session")]
    session: Option<String>,
    #[serde(rename = "Statehouse-Number")]
    number: Option<String>,
    #[serde(rename = "Statehouse-Acknowledged")]
    acknowledged: Option<String>,
    traceparent: Option<String>,
}

impl Admitted<'_> {
    /// Starts the calls of a batch, and returns the stream of their answers.
    pub(super) async fn batch(&self, machine: &str, body: &mut Body) -> Result<Response, Problem> {
        QueryString::of(self.head).finish("each call of a batch has its own")?;
        check_unconditional(self.head)?;
        let mut exactly_once = SESSION_HEADERS.into_iter().chain([IDEMPOTENCY_KEY]);
        if let Some(name) = exactly_once.find(|name| self.head.headers.contains_key(*name)) {
            let why = format!("a batch does not take the header `{name}`: write it into each call's line");
            return Err(Error::Invalid(why).into());
        }
        let calls = parse(self.head, machine, self.read_body(body, LIMIT).await?)?;
        // Each call has a line in the audit log, and the batch has none.
        StreamEntries::of_call();
        let unsent = UnsentCounter::of(&self.caller, &self.api.context.node);
        let answers = start(self.api.clone(), self.connection.clone(), calls, unsent);
        let body = match self.caller.is_stranger() {
            true => while_taken(answers),
            false => Body::from_stream(UnboundedReceiverStream::new(answers).map(Ok::<_, Infallible>)),
        };
        Ok(streamed(BYTES, body))
    }
}

/// Converts the body of a batch to the requests that it stands for.
fn parse(head: &Parts, machine: &str, mut body: Bytes) -> Result<Vec<Request<Body>>, Error> {
    if body.starts_with(b"\xff\xfe") || body.starts_with(b"\xfe\xff") {
        return Err(Error::Invalid("the batch is in UTF-16: send it in UTF-8".into()));
    }
    body = body.slice_ref(body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body));
    let mut calls = Vec::new();
    loop {
        body = body.slice_ref(body.trim_ascii_start());
        if body.is_empty() {
            return Ok(calls);
        }
        if calls.len() == CALLS_MAX {
            return Err(Error::TooLarge(format!("the batch has more than {CALLS_MAX} calls: split it")));
        }
        let call = take_call(head, machine, &mut body);
        calls.push(call.map_err(|why| Error::Invalid(format!("call {} of the batch: {why}", calls.len())))?);
    }
}

fn take_call(head: &Parts, machine: &str, rest: &mut Bytes) -> Result<Request<Body>, String> {
    let end = rest.iter().take(LINE_BYTES_MAX + 1).position(|byte| *byte == b'\n');
    let end = end.ok_or_else(|| format!("its first line does not end within {LINE_BYTES_MAX} bytes"))?;
    let line: CallLine = serde_json::from_slice(&rest.split_to(end + 1)).map_err(|why| {
        format!(r#"expected a line of UTF-8 such as {{"path":"deposit","length":28}}: {why}"#)
    })?;
    if line.length > rest.len() {
        return Err(format!("its `length` is {}, but only {} bytes follow", line.length, rest.len()));
    }
    let mut head = head.clone();
    head.headers.remove("accept-encoding");
    head.uri = uri_of(&head.uri, machine, &line.path).ok_or_else(|| {
        format!("{} is not the path of a call: give a function, `-/apply` or `-/query`", shown(&line.path))
    })?;
    let [session, number, acknowledged] = SESSION_HEADERS;
    for (name, value) in [
        (IDEMPOTENCY_KEY, line.key),
        (session, line.session),
        (number, line.number),
        (acknowledged, line.acknowledged),
        (trace::HEADER, line.traceparent),
    ] {
        let Some(text) = value else { continue };
        // HTTP drops the spaces around a value too, so a key is the same in a batch and alone.
        let value = HeaderValue::from_bytes(text.trim_matches([' ', '\t']).as_bytes());
        let value = value.map_err(|_| format!("`{name}` has a control character: {}", shown(&text)))?;
        head.headers.insert(HeaderName::from_static(name), value);
    }
    Ok(Request::from_parts(head, rest.split_to(line.length).into()))
}

/// The URI for the path in a call's line, if it is that of a command or a query.
fn uri_of(batch: &Uri, machine: &str, path: &str) -> Option<Uri> {
    // With HTTP/2, the URI also has the host, which the guard checks.
    let mut parts = batch.clone().into_parts();
    parts.path_and_query = Some(format!("{PREFIX}machines/{machine}/{path}").try_into().ok()?);
    let uri = Uri::from_parts(parts).ok()?;
    let path = normalize(uri.path()).into_owned();
    let Route::Machine(_, action) = Route::of(&Method::POST, &path).ok()? else { return None };
    matches!(action, MachineAction::Post(_) | MachineAction::Apply | MachineAction::Query).then_some(uri)
}

/// Answers the calls on a task, so that they end even if the client reads nothing.
fn start(
    api: Arc<HttpApi>,
    connection: Arc<HttpConnection>,
    calls: Vec<Request<Body>>,
    unsent: UnsentCounter,
) -> mpsc::UnboundedReceiver<Bytes> {
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let unsent = &unsent;
        let answer = |(call, request)| {
            let response = api.answer(&connection, request);
            // Otherwise the answers that wait for their chunk would not hold back the next calls.
            async move { unsent.count(encode(call, response.await).await) }
        };
        let answers: FuturesUnordered<_> = calls.into_iter().enumerate().map(answer).collect();
        let answers = answers.ready_chunks(CALLS_MAX).take_until(sender.closed());
        let chunks = answers.map(|ready| ready.concat());
        // Sending fails if the client is gone, which also ends the stream.
        chunks.for_each(|chunk| std::future::ready(_ = sender.send(unsent.count(chunk)))).await;
    });
    receiver
}

/// Passes answers on. If the client stops reading, it drops them and the remaining calls, and fails the body.
fn while_taken(mut answers: mpsc::UnboundedReceiver<Bytes>) -> Body {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Some(bytes) =
            tokio::select! { bytes = answers.recv() => bytes, () = sender.closed() => None }
        {
            // Copies, because a slice that is stuck in the connection would keep all of `bytes`.
            for piece in bytes.chunks(PIECE_BYTES) {
                if sender.send_timeout(Ok(piece.to_vec()), SEND_TIMEOUT).await.is_err() {
                    drop((answers, bytes));
                    let _ = sender.send(Err("the client has stopped reading")).await;
                    return;
                }
            }
        }
    });
    Body::from_stream(ReceiverStream::new(receiver))
}

/// The line and the body that answer a call.
async fn encode(call: usize, response: Response) -> Vec<u8> {
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.expect("the answer to a call is in memory");
    let mut bytes = Vec::with_capacity(body.len() + 128);
    // Writing to memory cannot fail.
    let _ = write!(bytes, r#"{{"call":{call},"status":{},"length":{}"#, head.status.as_u16(), body.len());
    for (field, name) in [("Statehouse-Index", &INDEX), ("Statehouse-Revision", &REVISION)] {
        if let Some(number) = head.headers.get(name).and_then(|value| value.to_str().ok()) {
            let _ = write!(bytes, r#","{field}":"{number}""#);
        }
    }
    for part in [b"}\n", &body[..], b"\n"] {
        bytes.extend_from_slice(part);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn parsed(body: impl Into<Bytes>) -> Result<Vec<Request<Body>>, Error> {
        let batch = Request::post("http://node/v1/machines/m/-/batch").header("authorization", "Bearer t");
        parse(&batch.body(()).unwrap().into_parts().0, "m", body.into())
    }

    fn body_of(call: Request<Body>) -> Bytes {
        axum::body::to_bytes(call.into_body(), usize::MAX).now_or_never().unwrap().unwrap()
    }

    #[test]
    fn a_call_has_its_own_path_and_headers_besides_those_of_the_batch() {
        let batch = "\u{feff}{\"path\":\"f?_consistency=lease\",\"length\":2}\r\n{}\r\n\r\n\
            {\"length\":0,\"path\":\"-/apply\",\"Idempotency-Key\":\" ä 1 \"}\n";
        let [first, second] = parsed(batch).unwrap().try_into().unwrap();
        assert_eq!(first.uri(), "http://node/v1/machines/m/f?_consistency=lease");
        assert_eq!((first.headers().len(), second.headers().len()), (1, 2));
        assert_eq!(second.headers()["authorization"], "Bearer t");
        assert_eq!(second.headers()[IDEMPOTENCY_KEY].as_bytes(), "ä 1".as_bytes());
        assert_eq!([body_of(first), body_of(second)], ["{}", ""]);
    }

    #[test]
    fn mistakes_are_named_with_their_call() {
        let good = "{\"path\":\"f\",\"length\":0}\n";
        for (bad, part) in [
            (r#"{"path":"f","length":2}"#, "only 1 bytes follow"),
            (r#"{"path":"f"}"#, "missing field `length`"),
            (r#"{"path":"f","length":0,"Authorization":"x"}"#, "unknown field `Authorization`"),
            (r#"{"path":"f","length":0,"Idempotency-Key":"a\nb"}"#, "control character"),
            (r#"{"path":"-/batch","length":0}"#, "not the path of a call"),
            (r#"{"path":"-/leases","length":0}"#, "not the path of a call"),
            (r#"{"path":"../other/f","length":0}"#, "not the path of a call"),
            (r#"{"path":"a b","length":0}"#, "not the path of a call"),
            (&"x".repeat(LINE_BYTES_MAX + 1), "4096 bytes"),
        ] {
            let message = parsed(format!("{good}{bad}\n\n")).unwrap_err().to_string();
            assert!(message.contains("call 1 of the batch") && message.contains(part), "{message}");
        }
        assert!(parsed(&b"\xff\xfe{\0"[..]).unwrap_err().to_string().contains("UTF-16"));
        assert_eq!(parsed(good.repeat(CALLS_MAX)).unwrap().len(), CALLS_MAX);
        assert!(matches!(parsed(good.repeat(CALLS_MAX + 1)), Err(Error::TooLarge(_))));
    }

    proptest! {
        #[test]
        fn any_bodies_arrive_unchanged_and_a_cut_batch_never_has_a_cut_call(
            bodies in vec(vec(select(b"\n\r {\xff".to_vec()), 0..6), 0..4),
        ) {
            let line = |body: &[u8]| format!("{{\"path\":\"-/apply\",\"length\":{}}}\n", body.len());
            let calls = bodies.iter().flat_map(|body| [line(body).as_bytes(), body].concat());
            let batch = Vec::from_iter(calls);
            for length in 0..=batch.len() {
                let Ok(calls) = parsed(batch[..length].to_vec()) else { continue };
                let received: Vec<Bytes> = calls.into_iter().map(body_of).collect();
                prop_assert_eq!(&received[..], &bodies[..received.len()]);
            }
            prop_assert_eq!(parsed(batch).unwrap().len(), bodies.len());
        }
    }
}
