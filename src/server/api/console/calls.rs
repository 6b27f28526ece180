//! Converts the console's requests to gRPC calls, and their answers to JSON.
//!
//! Messages use protobuf's JSON mapping. A watch answers with one line for each message. An upload has the
//! module as its body.
//!
//! Promises: bodies are bounded in size and time; a module is not read before its sender has been admitted.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use prost_reflect::{DynamicMessage, MethodDescriptor, SerializeOptions};
use serde_json::{Value, json};
use tonic::Status;
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use super::guard;
use super::transcode::{DynamicCodec, http_status};
use crate::api::auth::Admitting;
use crate::api::proxies::copy_forwarded_for;
use crate::api::socket::ClientInfo;
use crate::api::{CHUNK_BYTES_MAX, OVERHEAD_BYTES, ServiceContext};
use crate::id::Digest;
use crate::json::Document;
use crate::proto::v1::modules_client::ModulesClient;
use crate::proto::v1::push_module_request::Part;
use crate::proto::v1::{PushModuleHeader, PushModuleRequest};

/// Time limit for receiving a message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for receiving a module.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);
/// The header with the label of an upload, in UTF-8.
const LABEL_HEADER: &str = "statehouse-label";

/// One method of the console's API.
pub struct Endpoint {
    pub context: Arc<ServiceContext>,
    pub services: Admitting<Routes>,
    pub method: MethodDescriptor,
    /// The gRPC path of the method.
    pub path: PathAndQuery,
}

impl Endpoint {
    /// Answers one request.
    pub async fn serve(&self, client: ClientInfo, request: Request) -> Response {
        let content = [(header::CONTENT_TYPE, "application/json")];
        match self.call(client, request).await {
            Ok(body) => (content, body).into_response(),
            Err(status) => {
                (http_status(status.code()), content, error_json(&status).to_string()).into_response()
            }
        }
    }

    async fn call(&self, client: ClientInfo, request: Request) -> Result<Body, Status> {
        let (head, body) = request.into_parts();
        guard::check(&self.context, self.path.path(), &head, &client)?;
        if self.method.name() == "Push" {
            return self.upload(&head, client, body).await;
        }
        let message = self.read_message(body).await?;
        // Users may have been disabled while the body arrived.
        guard::check(&self.context, self.path.path(), &head, &client)?;
        let request = grpc_request(&head, client, message);
        let (path, codec) = (self.path.clone(), DynamicCodec(self.method.output()));
        // The services bound the size of their answers.
        let mut grpc = Grpc::new(self.services.clone()).max_decoding_message_size(usize::MAX);
        if !self.method.is_server_streaming() {
            let answer = grpc.unary(request, path, codec).await?;
            return Ok(to_json(answer.get_ref())?.to_string().into());
        }
        let answers = grpc.server_streaming(request, path, codec).await?.into_inner();
        Ok(Body::from_stream(answers.map(|answer| {
            let line = answer.and_then(|message| to_json(&message));
            Ok::<_, Infallible>(format!("{}\n", line.unwrap_or_else(|status| error_json(&status))))
        })))
    }

    async fn read_message(&self, body: Body) -> Result<DynamicMessage, Status> {
        let limits = &self.context.limits;
        // Base64 takes four bytes for three.
        let bytes_max = limits.command_bytes_max.max(limits.query_bytes_max) / 3 * 4 + OVERHEAD_BYTES;
        let length = content_length(&body)?;
        if length > bytes_max {
            return Err(Status::invalid_argument(format!(
                "the request has {length} bytes of JSON, the limit is {bytes_max}: send less, or raise \
                 `limits.command_bytes_max`"
            )));
        }
        let text = receive(body, length, MESSAGE_TIMEOUT).await.ok_or_else(|| {
            Status::deadline_exceeded(format!(
                "the request did not arrive in {MESSAGE_TIMEOUT:?}: send it again"
            ))
        })?;
        let input = self.method.input();
        let invalid = |why| Status::invalid_argument(format!("expected {} as JSON: {why}", input.name()));
        let Document { value, repeated } = serde_json::from_slice(&text).map_err(invalid)?;
        if let Some(place) = repeated {
            return Err(Status::invalid_argument(format!("`{place}` is there twice; write it once")));
        }
        DynamicMessage::deserialize(input.clone(), value).map_err(invalid)
    }

    /// Uploads a module. The digest is computed here, because browsers offer SHA-256 only on secure pages.
    async fn upload(&self, head: &Parts, client: ClientInfo, body: Body) -> Result<Body, Status> {
        let label = head.headers.get(LABEL_HEADER).map(|label| String::from_utf8_lossy(label.as_bytes()));
        let label = label.unwrap_or_default().into_owned();
        let total_bytes = content_length(&body)?;
        let fits = total_bytes <= self.context.limits.module_bytes_max;
        // Runs when the service asks for the first message: after it has checked the user and waited its
        // turn.
        let parts = stream::once(async move {
            // Given the header alone, the service reports that the module is too large or incomplete.
            let module = if fits { receive(body, total_bytes, UPLOAD_TIMEOUT).await } else { None };
            let module = module.unwrap_or_default();
            let header = PushModuleHeader { digest: Digest::of(&module).to_string(), label, total_bytes };
            let chunks: Vec<Part> =
                module.chunks(CHUNK_BYTES_MAX).map(|chunk| Part::Chunk(module.slice_ref(chunk))).collect();
            stream::once(ready(Part::Header(header))).chain(stream::iter(chunks))
        });
        let messages = parts.flatten().map(|part| PushModuleRequest { part: Some(part) });
        let module =
            ModulesClient::new(self.services.clone()).push(grpc_request(head, client, messages)).await?;
        Ok(json!({ "digest": module.get_ref().digest }).to_string().into())
    }
}

fn content_length(body: &Body) -> Result<u64, Status> {
    HttpBody::size_hint(body)
        .exact()
        .ok_or_else(|| Status::invalid_argument("the request needs the header `content-length`"))
}

/// Reads a body. Returns `None` if it is cut off or takes too long.
async fn receive(body: Body, length: u64, timeout: Duration) -> Option<Bytes> {
    let length = usize::try_from(length).ok()?;
    tokio::time::timeout(timeout, axum::body::to_bytes(body, length)).await.ok()?.ok()
}

/// The request to a service, with the token, the address and the certificate of the browser.
fn grpc_request<M>(head: &Parts, client: ClientInfo, message: M) -> tonic::Request<M> {
    let mut headers = HeaderMap::new();
    if let Some(token) = head.headers.get(header::AUTHORIZATION) {
        headers.insert(header::AUTHORIZATION, token.clone());
    }
    copy_forwarded_for(&head.headers, &mut headers);
    let mut extensions = tonic::Extensions::default();
    extensions.insert(client);
    tonic::Request::from_parts(MetadataMap::from_headers(headers), extensions, message)
}

fn to_json(message: &DynamicMessage) -> Result<Value, Status> {
    let options = SerializeOptions::new().skip_default_fields(false);
    let json = message.serialize_with_options(serde_json::value::Serializer, &options);
    json.map_err(|why| Status::internal(format!("cannot convert the answer to JSON: {why}")))
}

fn error_json(status: &Status) -> Value {
    json!({ "error": { "code": status.code() as i32, "message": status.message() } })
}
