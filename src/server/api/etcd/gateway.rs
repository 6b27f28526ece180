//! etcd's API as JSON over HTTP: the paths of its gateway, on the port of its gRPC services.
//!
//! A request is converted to a message with the descriptors of the services and handed to those services
//! within this process. The answer is converted to JSON: names as in the protocol's files, 64-bit numbers as
//! strings, bytes in base64, empty fields left out.
//!
//! Promises: etcd's paths, shapes, codes and HTTP statuses. Must never interpret a request: that is left to
//! the gRPC services. `api::origins` checks the origin and the host of a request before it gets here.
//!
//! # Layout
//! - `paths`: maps paths to methods; `convert`: messages to JSON and back; `health`: version and health
//!   checks
//! - `answers`: reads the answers of a service as JSON
//! - this file: requests in, answers out

mod answers;
mod convert;
mod health;
mod paths;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri, Version, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use futures_util::stream;
use futures_util::{Stream, StreamExt};
use prost::Message;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataKey, MetadataMap, MetadataValue};
use tower::ServiceExt;

use self::answers::JsonAnswers;
use self::convert::{Messages, next_chunk};
use self::health::Check;
use super::reply::InParts;
use crate::api::bodies::PartialMessage;
use crate::api::console::transcode::http_status;
use crate::api::origins::is_grpc;
use crate::api::proxies::copy_forwarded_for;
use crate::api::socket::ClientInfo;
use crate::api::transport::begin_message;
use crate::api::transport::unread::HoldsMemory;

/// Maximum size of a request's JSON: etcd's limit of 2 MiB in base64, and as much again.
const REQUEST_BYTES_MAX: usize = 6 << 20;
/// Prefix of the headers that etcd's gateway passes on as metadata.
const METADATA_PREFIX: &str = "grpc-metadata-";
/// The paths for probes, and what each checks.
const PROBES: [(&str, &[Check]); 5] = [
    // Whether the process should be left running: a restart makes no read succeed.
    ("/livez", &[]),
    ("/livez/serializable_read", &[Check::SerializableRead]),
    ("/readyz", &[Check::SerializableRead, Check::LinearizableRead]),
    ("/readyz/serializable_read", &[Check::SerializableRead]),
    ("/readyz/linearizable_read", &[Check::LinearizableRead]),
];

/// Adds the paths of the gateway to the gRPC services `grpc`.
pub fn routes(grpc: Router) -> Router {
    let methods = paths::methods();
    let gateway = Arc::new(Gateway { grpc: grpc.clone(), methods });
    let mut router = grpc;
    for path in gateway.methods.keys() {
        let gateway = gateway.clone();
        router = router.route(path, any(move |request| async move { gateway.serve(request).await }));
    }
    for (path, checks) in PROBES {
        let gateway = gateway.clone();
        let serve = get(move |uri: Uri| async move { health::checks(&gateway.grpc, checks, uri).await });
        router = router.route(path, serve.fallback(not_allowed));
    }
    router
        .route("/version", get(health::version).fallback(not_allowed))
        .route(
            "/health",
            get(move |uri: Uri| async move { health::health(&gateway.grpc, uri).await })
                .fallback(not_allowed),
        )
        .fallback(unknown)
}

/// State that all requests share.
struct Gateway {
    grpc: Router,
    /// By path.
    methods: HashMap<String, Call>,
}

/// A method of a service.
struct Call {
    path: PathAndQuery,
    method: MethodDescriptor,
}

impl Gateway {
    /// Answers one request.
    async fn serve(&self, request: Request) -> Response {
        if request.method() == Method::OPTIONS {
            return StatusCode::OK.into_response();
        }
        let call = self.methods.get(request.uri().path());
        let Some(call) = call.filter(|_| request.method() == Method::POST) else {
            return refusal(&Status::unimplemented("Method Not Allowed"), false);
        };
        self.forward(call, request).await.unwrap_or_else(|status| refusal(&status, false))
    }

    /// Passes a request to its service, and converts the answers.
    async fn forward(&self, call: &Call, request: Request) -> Result<Response, Status> {
        let (parts, body) = request.into_parts();
        if call.method.is_client_streaming() {
            let (complaint, complained) = oneshot::channel();
            let messages = Messages::new(call.method.input(), body, complaint).into_stream();
            let answers = self.send(call, passed_on(call, &parts, messages)?).await;
            return Ok(lines(answers, Some(complained)).await);
        }

        let message = one_message(call, body).await?;
        let mut request = passed_on(call, &parts, stream::iter([message]))?;
        if call.method.is_server_streaming() {
            return Ok(lines(self.send(call, request).await, None).await);
        }

        request.extensions_mut().insert(InParts);
        let answers = self.send(call, request).await?;
        let holds_memory = answers.holds_memory();
        Ok(answered_large(answers.into_one().await?, holds_memory))
    }

    async fn send(&self, call: &Call, request: Request) -> Result<JsonAnswers, Status> {
        let Ok(response) = self.grpc.clone().oneshot(request).await;
        JsonAnswers::of(response, call.method.output())
    }
}

/// Reads the only message of a request. An empty body is an empty message.
async fn one_message(call: &Call, body: Body) -> Result<DynamicMessage, Status> {
    let mut body = body.into_data_stream();
    let mut partial = PartialMessage::new(true);
    let mut text = Vec::new();
    while let Some(chunk) = next_chunk(&mut body, &mut partial, text.len()).await? {
        match chunk {
            Ok(chunk) if text.len() + chunk.len() <= REQUEST_BYTES_MAX => text.extend_from_slice(&chunk),
            _ => {
                return Err(Status::resource_exhausted(format!(
                    "statehouse: the request is over {REQUEST_BYTES_MAX} bytes of JSON, or was cut off"
                )));
            }
        }
    }

    let message = Messages::of_whole(call.method.input(), &text).next_whole()?;
    Ok(message.unwrap_or_else(|| DynamicMessage::new(call.method.input())))
}

/// The request to a service, from the same client.
fn passed_on(
    call: &Call,
    parts: &Parts,
    messages: impl Stream<Item = DynamicMessage> + Send + 'static,
) -> Result<Request, Status> {
    let frames = messages.map(|message| {
        let mut frame = Vec::new();
        begin_message(&mut frame, message.encoded_len())?;
        message.encode_raw(&mut frame);
        Ok::<_, Status>(frame)
    });
    let mut request = Request::new(Body::from_stream(frames));
    *request.method_mut() = Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = call.path.clone().into();
    *request.headers_mut() = metadata_of(&parts.headers)?.into_headers();
    request.headers_mut().insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    if let Some(client) = parts.extensions.get::<ClientInfo>() {
        request.extensions_mut().insert(client.clone());
    }
    Ok(request)
}

/// Converts the headers of a request to metadata, as etcd's gateway does.
fn metadata_of(headers: &HeaderMap) -> Result<MetadataMap, Status> {
    let mut metadata = MetadataMap::new();
    for (name, value) in headers {
        let name = match name.as_str() {
            "authorization" => "authorization",
            // Binary metadata in base64, which no service of etcd uses.
            name if name.ends_with("-bin") => continue,
            name => match name.strip_prefix(METADATA_PREFIX) {
                Some(name) => name,
                None => continue,
            },
        };
        let odd = || Status::invalid_argument(format!("statehouse: the header {name} cannot be passed on"));
        let key = MetadataKey::from_bytes(name.as_bytes()).map_err(|_| odd())?;
        metadata.append(key, MetadataValue::try_from(value.as_bytes()).map_err(|_| odd())?);
    }
    copy_forwarded_for(headers, metadata.as_mut());
    Ok(metadata)
}

/// Converts a stream of answers to lines. The HTTP status depends on the first one.
async fn lines(
    answers: Result<JsonAnswers, Status>,
    complained: Option<oneshot::Receiver<Status>>,
) -> Response {
    let mut rest = match answers {
        Ok(answers) => Lines { answers, complained, ended: false },
        Err(status) => return refusal(&status, true),
    };
    let holds_memory = rest.answers.holds_memory();
    let first = match rest.next().await {
        Some(Ok(first)) => first,
        Some(Err(status)) => return refusal(&status, true),
        None => Bytes::new(),
    };
    let rest = stream::unfold(rest, async |mut rest| {
        let line = rest.next().await?.unwrap_or_else(|status| error_line(&status));
        Some((line, rest))
    });
    let all = stream::once(std::future::ready(first)).chain(rest);
    answered_large(Body::from_stream(all.map(Ok::<_, std::convert::Infallible>)), holds_memory)
}

/// The remaining answers of a stream.
struct Lines {
    answers: JsonAnswers,
    /// Receives the error in the client's requests, if there is one.
    complained: Option<oneshot::Receiver<Status>>,
    ended: bool,
}

impl Lines {
    /// Returns the next line. An error is the last.
    async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        if self.ended {
            return None;
        }
        let answer = tokio::select! {
            answer = self.answers.next() => match answer {
                Some(answer) => Some(answer),
                // An error in the requests also ends the answers, and may arrive at the same time.
                None => self.complained.take().and_then(|mut receiver| receiver.try_recv().ok()).map(Err),
            },
            complaint = next_complaint(&mut self.complained) => Some(Err(complaint)),
        };
        let line = answer?.map(|json| Bytes::from([b"{\"result\":", &json[..], b"}\n"].concat()));
        self.ended = line.is_err();
        Some(line)
    }
}

/// Waits for an error in the client's requests; forever if there is none.
async fn next_complaint(complained: &mut Option<oneshot::Receiver<Status>>) -> Status {
    if let Some(receiver) = complained
        && let Ok(complaint) = receiver.await
    {
        return complaint;
    }
    *complained = None;
    std::future::pending().await
}

fn error_json(status: &Status) -> Value {
    // Empty fields are left out, as in answers.
    match status.message() {
        "" => json!({ "code": status.code() as i32 }),
        message => json!({ "code": status.code() as i32, "message": message }),
    }
}

fn error_line(status: &Status) -> Bytes {
    Bytes::from(format!("{}\n", json!({ "error": error_json(status) })))
}

/// The response to a failed request, with the HTTP status for its code. On a stream, `error` wraps the error.
fn refusal(status: &Status, in_stream: bool) -> Response {
    let body = if in_stream { error_line(status) } else { Bytes::from(error_json(status).to_string()) };
    let mut answer = answered(body.into());
    *answer.status_mut() = http_status(status.code());
    answer
}

fn answered(body: Body) -> Response {
    let content = [
        (header::CONTENT_TYPE, "application/json"),
        (header::HeaderName::from_static("grpc-metadata-content-type"), "application/grpc"),
    ];
    (content, body).into_response()
}

/// Like [`answered`], and passes on the mark of a service's response that holds memory.
fn answered_large(body: Body, holds_memory: bool) -> Response {
    let mut response = answered(body);
    if holds_memory {
        response.extensions_mut().insert(HoldsMemory);
    }
    response
}

async fn not_allowed() -> Response {
    let allow = [(header::ALLOW, "GET")];
    (StatusCode::METHOD_NOT_ALLOWED, allow, "Method Not Allowed\n").into_response()
}

/// Refuses an unknown path, in the form that the client expects.
async fn unknown(request: Request) -> Response {
    if is_grpc(&request) {
        let path = request.uri().path().trim_start_matches('/');
        let service = path.rsplit_once('/').map_or(path, |(service, _)| service);
        return Status::unimplemented(format!("unknown service {service}")).into_http();
    }
    if request.uri().path().starts_with(paths::PREFIX) {
        return refusal(&Status::not_found("Not Found"), false);
    }
    (StatusCode::NOT_FOUND, "404 page not found\n").into_response()
}
