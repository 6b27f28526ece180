//! `POST /v1/hooks/NAME`: receives the signed webhooks of other services.
//!
//! Promises: only a valid signature reaches the log; the status is 200 only once the event has succeeded; the
//! sender sees no answer, stack or node.

use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::response::Response;

use super::input::{self, BodyLimit, shown};
use super::problem::{self, Problem};
use super::route::check_method;
use super::{HttpApi, JSON, code_of, response};
use crate::api::audit;
use crate::api::auth::without_internals;
use crate::api::http::connections::HttpConnection;
use crate::bindings::signatures::Signatures;
use crate::error::Error;

/// The beginning of the paths of hooks.
pub const PREFIX: &str = "/v1/hooks/";

impl HttpApi {
    /// Answers a request to a hook, and writes it to the audit log.
    pub(super) async fn receive_event(
        &self,
        connection: &Arc<HttpConnection>,
        head: &Parts,
        name: &str,
        body: &mut Body,
    ) -> Result<Response, Problem> {
        let answer = self.apply_event(connection, head, name, body);
        let Some(log) = &self.context.audit else { return answer.await };
        let entry = log.entry(head.uri.path(), false, Some(&connection.client)).of_stranger();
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
        check_method(&head.method, "POST", "a hook")?;
        node.ready().map_err(without_internals)?;
        let found = node.hook(name);
        let Some((binding, hook)) = found.as_deref().and_then(|it| Some((it, it.hook.as_ref()?))) else {
            let why = format!("there is no hook {}: add `[hooks.NAME]` to statehouse.toml", shown(name));
            return Err(Error::NotFound(why).into());
        };
        let signatures = Signatures::read(hook, &head.headers, node.cluster_clock().wall_ms())?;
        // The other half is for the encoding of the call.
        let bytes_max = self.context.limits.command_bytes_max / 2;
        let limit = BodyLimit { bytes_max, remedy: "raise `limits.command_bytes_max` to twice its size" };
        let bytes = input::read_body(head, body, limit, &self.strangers_bodies).await?;
        let event = signatures.verify(&bytes)?;
        audit::note_user(&binding.user());
        audit::note_machine(&binding.machine);
        let _busy = connection.begin_call()?;
        let Some(refusal) = node.deliver_event(binding, &event).await.map_err(without_internals)? else {
            return Ok(response(JSON, "{}"));
        };
        audit::note_refusal();
        Ok(problem::refused(&refusal, Some(&binding.command)))
    }
}
