//! `POST /v1/hooks/NAME`: receives the signed webhooks of other services.
//!
//! Promises: only a valid signature reaches the log; an event is acknowledged only once it has succeeded; the
//! sender sees no answer, stack or node.

use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;

use crate::access::v1::ResponseOccasion;
use crate::api::audit;
use crate::api::auth::without_internals;
use crate::api::bodies::IncompleteBodies;
use crate::api::http::connections::HttpConnection;
use crate::api::http::v1::input::{self, BodyLimit, shown};
use crate::api::http::v1::problem::{self, Problem};
use crate::api::http::v1::route::check_method;
use crate::api::http::v1::{HttpApi, JSON, code_of, response};
use crate::api::origins::addressee;
use crate::bindings::HookRequest;
use crate::bindings::schemes::{SenderResponse, response_to};
use crate::bindings::signatures::{self, HookFault};
use crate::error::Error;

/// The beginning of the paths of hooks.
pub const PREFIX: &str = "/v1/hooks/";

impl HttpApi {
    /// Answers a request to a hook, and writes it to the audit log.
    pub(in crate::api::http::v1) async fn receive_event(
        &self,
        connection: &Arc<HttpConnection>,
        head: &Parts,
        name: &str,
        body: &mut Body,
    ) -> Result<Response, Problem> {
        let answer = self.apply_event(connection, head, name, body);
        let Some(log) = &self.context.audit else { return answer.await };
        let sender = self.context.proxies.sender(&head.headers, Some(&connection.client));
        let entry = log.entry(head.uri.path(), false, Some(&connection.client)).at(sender).of_stranger();
        audit::follow(entry, answer, code_of).await
    }

    async fn apply_event(
        &self,
        connection: &Arc<HttpConnection>,
        head: &Parts,
        name: &str,
        body: &mut Body,
    ) -> Result<Response, Problem> {
        let node = &self.context.node;
        // Some senders verify an address with GET.
        if head.method != Method::GET {
            check_method(&head.method, "POST", "a hook")?;
        }
        node.ready().map_err(without_internals)?;
        let found = node.hook(name);
        let Some((binding, hook)) = found.as_deref().and_then(|it| Some((it, it.hook.as_ref()?))) else {
            let why = format!("there is no hook {}: add `[hooks.NAME]` to statehouse.toml", shown(name));
            return Err(Error::NotFound(why).into());
        };
        // The other half is for the encoding of the call.
        let bytes_max = self.context.limits.command_bytes_max / 2;
        let limit = BodyLimit { bytes_max, remedy: "raise `limits.command_bytes_max` to twice its size" };
        let bytes =
            input::read_body(head, body, limit, IncompleteBodies::of(true)).await.inspect_err(|problem| {
                if problem.is_too_large() {
                    node.note_hook_request(binding, Some(HookFault::TooLarge));
                } else if input::content_coding(head).is_some() {
                    node.note_hook_request(binding, Some(HookFault::Compressed));
                }
            })?;
        let target = head.uri.path_and_query().map_or("", |target| target.as_str());
        let request = HookRequest::new(&head.headers, addressee(head), target, &bytes);
        if let Some(answer) = response_to(hook, ResponseOccasion::UnsignedChallenge, &request) {
            return Ok(for_sender(answer));
        }
        check_method(&head.method, "POST", "a hook")?;
        let refused = |(fault, error)| {
            node.note_hook_request(binding, Some(fault));
            error
        };
        let verified = signatures::verify(hook, &request, node.cluster_clock().wall_ms()).map_err(refused)?;
        if let Some(answer) = response_to(hook, ResponseOccasion::Challenge, &request) {
            node.note_hook_request(binding, None);
            return Ok(for_sender(answer));
        }
        let event = verified.into_event().map_err(refused)?;
        node.note_hook_request(binding, None);
        let acknowledgement = response_to(hook, ResponseOccasion::Event, &request).map(for_sender);
        audit::note_user(&binding.user());
        audit::note_machine(&binding.machine);
        let _busy = connection.begin_call()?;
        let Some(refusal) = node.deliver_event(binding, &event).await.map_err(without_internals)? else {
            return Ok(acknowledgement.unwrap_or_else(|| response(JSON, "{}")));
        };
        audit::note_refusal();
        Ok(problem::refused(&refusal, Some(&binding.command)))
    }
}

fn for_sender(SenderResponse { status, content_type, body }: SenderResponse) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::OK);
    response
        .headers_mut()
        .extend(HeaderValue::try_from(content_type).map(|value| (header::CONTENT_TYPE, value)));
    response
}
