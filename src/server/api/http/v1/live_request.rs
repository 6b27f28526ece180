//! Reads the requests for live queries: a JSON object with many calls, or the query string of one call.

use axum::http::request::Parts;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::calls::{encode, encode_query_string};
use super::compression::accepts_gzip;
use super::input::{QueryString, shown, single_header};
use super::members::JsonMembers;
use crate::api::live::{CALLS_MAX, CallInput, StreamCall, StreamRequest};
use crate::error::Error;
use crate::id::Index;
use crate::interface::{Function, json_elements};
use crate::node::{AcceptedEncodings, AnswerSyntax};

/// Maximum size of the id of a call.
pub const ID_BYTES_MAX: usize = 64;

/// A request for live queries.
pub struct LabeledRequest {
    pub request: StreamRequest,
    /// One for each call.
    pub labels: Vec<CallLabel>,
}

/// How the answers to a call are written.
pub struct CallLabel {
    /// The client's name for the call.
    pub id: String,
    /// `None` for a call by bytes.
    pub function: Option<String>,
}

/// Reads a list such as `patch, gzip`. Unknown names are ignored, since a client may be newer.
pub fn accepted_encodings(list: Option<&str>, accepts_gzip_stream: bool) -> AcceptedEncodings {
    let has = |name: &str| list.unwrap_or_default().split(',').any(|it| it.trim().eq_ignore_ascii_case(name));
    let (patch, gzip) = (has("patch"), has("gzip"));
    AcceptedEncodings { patch, gzip, gzip_stream: accepts_gzip_stream && !patch && !gzip }
}

/// Reads an object with many calls. Their arguments are checked later, each by itself.
pub fn from_json(
    machine: &str,
    mut members: JsonMembers<'_>,
    accepted: AcceptedEncodings,
) -> Result<LabeledRequest, Error> {
    let list = members.take("calls");
    let after = members.take_text("after")?.unwrap_or_default();
    let min_index = Index(members.take_number("min-index")?.unwrap_or(0));
    members.finish("a request has `calls`, `after` and `min-index`")?;
    let list = json_elements(list.unwrap_or("[]")).map_err(|why| Error::Invalid(format!("calls: {why}")))?;
    if list.is_empty() {
        let why = r#"the request has no calls: send {"calls":[{"id":"1","function":"QUERY"}]}"#;
        return Err(Error::Invalid(why.into()));
    }
    if list.len() > CALLS_MAX {
        return Err(Error::TooLarge(format!(
            "the request has {} calls, the limit is {CALLS_MAX}: open several streams",
            list.len()
        )));
    }
    let (mut calls, mut labels) = (Vec::with_capacity(list.len()), Vec::with_capacity(list.len()));
    for (number, text) in list.into_iter().enumerate() {
        let read = read_call(text, &labels);
        let (call, label) = read.map_err(|why| Error::Invalid(format!("calls[{number}]: {why}")))?;
        calls.push(call);
        labels.push(label);
    }
    let request = StreamRequest { machine: machine.into(), calls, after, min_index, accepted };
    Ok(LabeledRequest { request, labels })
}

fn read_call(text: &str, earlier: &[CallLabel]) -> Result<(StreamCall, CallLabel), Error> {
    let mut members = JsonMembers::parse(text.as_bytes())?;
    let id = members.take_text("id")?.unwrap_or_default();
    let (function, arguments) = (members.take_text("function")?, members.take("arguments"));
    let bytes = members.take_text("bytes")?;
    let hash = members.take_text("hash")?.unwrap_or_default();
    let refresh_ms = members.take_number("refresh-ms")?;
    members.finish("a call has `id`, `function`, `arguments`, `bytes`, `hash` and `refresh-ms`")?;
    if !(1..=ID_BYTES_MAX).contains(&id.len()) {
        return Err(Error::Invalid(format!("id: expected 1 to {ID_BYTES_MAX} bytes, found {}", id.len())));
    }
    if earlier.iter().any(|label| label.id == id) {
        return Err(Error::Invalid(format!("duplicate id {}: give each call its own", shown(&id))));
    }
    let input = match (function.clone(), arguments, bytes) {
        (Some(name), arguments, None) => {
            let arguments = arguments.unwrap_or_default().to_owned();
            let encode = move |function: &Function| encode(function, arguments.as_bytes());
            CallInput::Function { name, encode: Box::new(encode) }
        }
        (None, None, Some(text)) => {
            let invalid = |_| Error::Invalid(format!("bytes: expected base64, found {}", shown(&text)));
            CallInput::Bytes(BASE64.decode(&text).map_err(invalid)?.into())
        }
        _ => return Err(Error::Invalid("give either `function` with its `arguments`, or `bytes`".into())),
    };
    let syntax = if function.is_some() { AnswerSyntax::Json } else { AnswerSyntax::Base64 };
    Ok((StreamCall { input, syntax, hash, refresh_ms }, CallLabel { id, function }))
}

/// Reads the GET of one query.
pub fn from_query_string(
    head: &Parts,
    machine: &str,
    name: &str,
    mut parameters: QueryString,
) -> Result<LabeledRequest, Error> {
    if parameters.take_text("_consistency")?.is_some() {
        let why = "a live query begins with a linearizable read: leave `_consistency` out";
        return Err(Error::Invalid(why.into()));
    }
    let refresh_ms = parameters.take_number("_refresh_ms")?;
    let min_index = Index(parameters.take_number("_min_index")?.unwrap_or(0));
    let after = single_header(head, "last-event-id")?.unwrap_or_default().to_owned();
    let words = parameters.into_words()?;
    let encode = move |function: &Function| encode_query_string(function, words.clone());
    let input = CallInput::Function { name: name.into(), encode: Box::new(encode) };
    let accepted = accepted_encodings(None, accepts_gzip(head));
    let calls = vec![StreamCall { input, syntax: AnswerSyntax::Json, hash: String::new(), refresh_ms }];
    let labels = vec![CallLabel { id: String::new(), function: Some(name.into()) }];
    let request = StreamRequest { machine: machine.into(), calls, after, min_index, accepted };
    Ok(LabeledRequest { request, labels })
}
