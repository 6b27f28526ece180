//! The HTTP API for machines: the paths under `/v1/`, as `docs/http.md` describes them.
//!
//! Each route stands for a gRPC method. A request is admitted as a call of that method, and runs the code of
//! its service, so users, rights, limits and the audit log are those of the client port.
//!
//! Promises: GET changes nothing; the body is not read, and nothing about a machine is revealed, before the
//! client has been admitted; every error is a problem document.
//!
//! # Layout
//! - `guard`: which clients and which pages are served; `route`: paths and methods
//! - `input`: reads bodies, headers and query strings; `problem`: writes errors; `compression`: gzip
//! - `calls`: commands and queries; `batch`: many of them in one request
//! - `exactly_once`: the headers for keys and sessions
//! - `resources`: logins, leases and sessions; `events`: event streams
//! - `live`: live queries; `live_request`: reads their requests; `members`: takes a JSON object apart
//! - `sockets`: live queries and events on a WebSocket; `websocket`: its messages and time limits
//! - `applications`: hooks, routes and environments
//! - `openapi`: describes a machine;  `schema`: its types as JSON Schema

mod applications;
mod batch;
mod calls;
mod compression;
mod events;
mod exactly_once;
mod guard;
pub mod input;
mod live;
mod live_request;
mod members;
mod openapi;
mod problem;
mod resources;
mod route;
mod schema;
mod sockets;
mod websocket;

use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Request, StatusCode, header};
use axum::response::Response;
use tonic::Code;

use self::applications::routed::RouteCall;
pub use self::applications::routed::RoutedRequest;
use self::applications::{environments, hooks, openapi_routes};
pub use self::guard::ApiGuard;
use self::input::BodyLimit;
use self::problem::Problem;
use self::route::{MachineAction, Route};
pub use self::sockets::SocketUpgrade;
use super::connections::{Busy, HttpConnection};
use crate::api::audit::AuditEntry;
use crate::api::auth::{self, Caller, Refusal};
use crate::api::bodies::IncompleteBodies;
use crate::api::{ServiceContext, audit};
use crate::error::Error;
use crate::interface::Interface;
use crate::node::json_line;

/// The beginning of all paths of the API.
pub const PREFIX: &str = "/v1/";

const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";

/// The HTTP API of a node.
pub struct HttpApi {
    pub context: Arc<ServiceContext>,
    guard: ApiGuard,
}

/// A request that was admitted.
struct Admitted<'a> {
    api: &'a Arc<HttpApi>,
    connection: &'a Arc<HttpConnection>,
    head: &'a Parts,
    caller: Caller,
    /// Whether the cluster had users before the guard checked the request.
    had_users: bool,
    /// The application's route that has led to the function, if one has.
    route: Option<RouteCall<'a>>,
}

/// Repeats the guard's check for an open stream when users are disabled.
struct ClientCheck {
    api: Arc<HttpApi>,
    connection: Arc<HttpConnection>,
    head: Parts,
    had_users: bool,
}

impl ClientCheck {
    fn run(&mut self) -> Result<(), Error> {
        let has_users = self.api.context.node.has_rules();
        if std::mem::replace(&mut self.had_users, has_users) && !has_users {
            self.api.guard.check_client(&self.api.context, &self.head, &self.connection.client)?;
        }
        Ok(())
    }
}

impl HttpApi {
    pub fn new(context: Arc<ServiceContext>, guard: ApiGuard) -> HttpApi {
        HttpApi { context, guard }
    }

    /// Answers one request.
    pub async fn answer(
        self: &Arc<Self>,
        connection: &Arc<HttpConnection>,
        request: Request<Body>,
    ) -> Response {
        let (head, mut body) = request.into_parts();
        let mut response = self.admit(connection, &head, &mut body).await.unwrap_or_else(|problem| {
            self.count_error(&problem);
            events::keep_reconnecting(&head, &problem).unwrap_or_else(|| problem.into_response())
        });
        self.complete(&head, &mut response);
        response
    }

    /// Adds the headers that all responses of the API have.
    fn complete(&self, head: &Parts, response: &mut Response) {
        if response.status() == StatusCode::UNAUTHORIZED && head.headers.contains_key(header::AUTHORIZATION) {
            // Libraries for OAuth renew their token after this challenge (RFC 6750, section 3.1).
            let challenge = HeaderValue::from_static(r#"Bearer error="invalid_token""#);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        } else if response.status() == StatusCode::UNAUTHORIZED {
            // A route may have chosen this status, which needs a challenge (RFC 9110, 15.5.2).
            response
                .headers_mut()
                .entry(header::WWW_AUTHENTICATE)
                .or_insert(HeaderValue::from_static("Bearer"));
        }
        if head.method == Method::HEAD {
            // With HTTP/2, the library would send the body.
            let length = std::mem::take(response.body_mut()).size_hint().exact();
            response
                .headers_mut()
                .extend(length.map(|length| (header::CONTENT_LENGTH, HeaderValue::from(length))));
        }
        let headers = response.headers_mut();
        // A browser must not take a machine's bytes for a page or a script.
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        if head.method == Method::GET || head.method == Method::HEAD {
            // Only the whole response of a route can have one already.
            headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        }
        self.guard.add_consent(head, headers);
    }

    fn count_error(&self, problem: &Problem) {
        self.context.node.count_client_error(format!("{:?}", problem.code()));
    }

    async fn admit(
        self: &Arc<Self>,
        connection: &Arc<HttpConnection>,
        head: &Parts,
        body: &mut Body,
    ) -> Result<Response, Problem> {
        let (context, client) = (&self.context, &connection.client);
        let had_users = context.node.has_rules();
        if let Some(preflight) = self.guard.preflight(head) {
            return Ok(preflight);
        }
        let path = route::normalize(head.uri.path());
        if let Some(name) = path.strip_prefix(hooks::PREFIX).filter(|_| !client.lacks_certificate()) {
            return Box::pin(self.receive_event(connection, head, name, body)).await;
        }
        self.guard.check(context, head, client)?;
        let route = Route::of(&head.method, &path)?;
        if let Some(switched) = sockets::accept(head, route) {
            return switched;
        }
        let (caller, entry) = self.identify(connection, head, route.grpc_method()).await?;
        let full_name;
        let route = match route {
            Route::Machine(name, action) => {
                full_name = environments::resolve(&context.node, head, client, name)
                    .inspect_err(|_| entry.iter().for_each(|entry| entry.finish(Code::PermissionDenied)))?;
                Route::Machine(&full_name, action)
            }
            Route::Login => Route::Login,
        };
        let request = Admitted { api: self, connection, head, caller, had_users, route: None };
        let answer = request.answer(route, body);
        let answer = match entry {
            None => answer.await,
            Some(entry) => Box::pin(audit::follow(entry, answer, code_of)).await,
        };
        let answer = match answer {
            Ok(large) if compression::is_worthwhile(head, &large) => {
                Ok(Box::pin(request.compress(large)).await)
            }
            answer => answer,
        };
        let Route::Machine(machine, _) = route else { return answer };
        answer.map_err(|problem| problem.redacted(|error| request.redact(machine, error)))
    }

    /// Finds the caller of a request that stands for a gRPC method, and begins its entry in the audit log.
    async fn identify(
        &self,
        connection: &HttpConnection,
        head: &Parts,
        method: &str,
    ) -> Result<(Caller, Option<AuditEntry>), Error> {
        auth::await_keys(&self.context.node, &head.headers).await;
        auth::admit_call(&self.context, method, &head.headers, Some(&connection.client)).map_err(explained)
    }
}

/// The outcome of a request, for the audit log.
fn code_of<T>(answer: &Result<T, Problem>) -> Code {
    answer.as_ref().map_or_else(Problem::code, |_| Code::Ok)
}

fn stopping_error() -> Error {
    Error::Unavailable("the node is stopping: continue at another node".into())
}

/// Converts a refusal, with the remedy for clients of HTTP.
fn explained(refusal: Refusal) -> Error {
    match refusal {
        Refusal::Anonymous => Error::Unauthenticated(
            "this cluster has users: send the header `Authorization: Bearer TOKEN`, with a token from \
             `POST /v1/login` or `statehouse login USER`"
                .into(),
        ),
        other => other.into(),
    }
}

impl Admitted<'_> {
    async fn answer(&self, route: Route<'_>, body: &mut Body) -> Result<Response, Problem> {
        // Rare requests are boxed, so that the futures of calls stay small.
        let Route::Machine(machine, action) = route else { return Box::pin(self.login(body)).await };
        let node = &self.api.context.node;
        match action {
            // The right `call` does not allow bytes.
            MachineAction::Apply | MachineAction::Query => self.caller.check_seen(node, machine)?,
            _ => self.caller.check_known(node, machine)?,
        }
        match action {
            MachineAction::Post(name) | MachineAction::Get(name) => {
                self.call_function(machine, name, body).await
            }
            MachineAction::Apply => self.apply_bytes(machine, body).await,
            MachineAction::Query => self.query_bytes(machine, body).await,
            MachineAction::Batch => Box::pin(self.batch(machine, body)).await,
            MachineAction::Events => Box::pin(self.events(machine, body)).await,
            MachineAction::Live => Box::pin(self.live_calls(machine, body)).await,
            MachineAction::Resource(resource) => Box::pin(self.resource(machine, resource, body)).await,
            MachineAction::Interface => {
                Ok(response("text/plain; charset=utf-8", self.typed(machine).await?.to_wit()))
            }
            MachineAction::OpenApi => {
                let interface = self.latest_interface(machine).await?;
                let description = openapi::describe(machine, interface.as_deref(), &node.all_routes());
                Ok(response(JSON, format!("{description:#}\n")))
            }
        }
    }

    /// Removes the details of an error that the caller may not see.
    fn redact(&self, machine: &str, error: Error) -> Error {
        self.caller.redact(&self.api.context.node, machine, error)
    }

    fn begin_call(&self) -> Result<Busy, Problem> {
        self.connection.begin_call().map_err(Problem::public)
    }

    fn begin_stream(&self) -> Result<Busy, Problem> {
        self.connection.begin_stream(self.caller.is_stranger()).map_err(Problem::public)
    }

    fn client_check(&self) -> ClientCheck {
        ClientCheck {
            api: self.api.clone(),
            connection: self.connection.clone(),
            head: self.head.clone(),
            had_users: self.had_users,
        }
    }

    /// The latest interface of a machine. It costs a linearizable read, so it counts as a stranger's query.
    async fn latest_interface(&self, machine: &str) -> Result<Option<Arc<Interface>>, Error> {
        let node = &self.api.context.node;
        self.caller.through(node).count_stranger_read()?;
        Box::pin(node.confirmed_interface(machine)).await
    }

    /// The latest interface of a machine that must have one.
    async fn typed(&self, machine: &str) -> Result<Arc<Interface>, Error> {
        self.latest_interface(machine).await?.ok_or_else(|| {
            Error::FailedPrecondition(format!(
                "the machine {machine:?} has no types: send it bytes with POST \
                 /v1/machines/{machine}/-/apply or /v1/machines/{machine}/-/query"
            ))
        })
    }

    /// Refuses arguments in the body of a GET, which proxies may drop.
    async fn check_no_body(&self, body: &mut Body, remedy: &'static str) -> Result<(), Problem> {
        if body.is_end_stream() {
            return Ok(());
        }
        let limit = BodyLimit { bytes_max: self.api.context.limits.query_bytes_max, remedy };
        let bytes = Box::pin(self.read_body(body, limit)).await?;
        // Some libraries send these for "no data".
        if matches!(bytes.trim_ascii(), b"" | b"{}" | b"null") {
            return Ok(());
        }
        let why =
            format!("{} takes no body, but has one of {} bytes: {remedy}", self.head.method, bytes.len());
        Err(Error::Invalid(why).into())
    }

    async fn read_body(&self, body: &mut Body, limit: BodyLimit) -> Result<Bytes, Problem> {
        let bodies = IncompleteBodies::of(self.caller.is_stranger());
        let bytes = input::read_body(self.head, body, limit, bodies).await?;
        // Users may have been disabled while the body arrived.
        if self.had_users && !self.api.context.node.has_rules() {
            self.api.guard.check_client(&self.api.context, self.head, &self.connection.client)?;
        }
        Ok(bytes)
    }
}

/// A response with the status 200.
fn response(content_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// A response whose body is passed on piece by piece.
fn streamed(content_type: &'static str, body: Body) -> Response {
    let mut response = response(content_type, body);
    // nginx would hold the pieces back until its buffer is full.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}
