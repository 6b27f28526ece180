//! Serves the routes of applications. A request that matches one is a call like any other: it is admitted,
//! limited and audited by the same code, and only its arguments and its response have another form.
//!
//! Promises: GET reaches only queries; a request whose arguments do not fit never enters the log.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Request, StatusCode, header};
use axum::response::Response;
use percent_encoding::percent_decode_str;
use tonic::Code;

use super::environments;
use super::routed_response::{self, ResponseShape};
use crate::access::v1::{Route, Routes};
use crate::access::{Binding, Segment};
use crate::api::audit;
use crate::api::http::connections::HttpConnection;
use crate::api::http::v1::calls::take_consistency;
use crate::api::http::v1::input::{BodyLimit, QueryString, shown};
use crate::api::http::v1::problem::Problem;
use crate::api::http::v1::route::{self, MachineAction};
use crate::api::http::v1::{Admitted, HttpApi, code_of, compression};
use crate::api::origins::{addressee, header_text, host_of};
use crate::bindings::routes::{METHODS, RouteArguments, is_own_path};
use crate::error::Error;
use crate::interface::{Function, FunctionKind};
use crate::node::Node;

/// The first segments of the pages for operators, which the public port lacks.
const OPERATORS_SEGMENTS: [&str; 5] = ["console", "dev-login", "healthz", "metrics", "readyz"];

/// A request whose path belongs to the routes of an application.
pub struct RoutedRequest {
    binding: Arc<Binding>,
    /// The decoded segments of its path.
    segments: Vec<String>,
    /// The position of its route, or else the methods that its path has, if any.
    position: Result<usize, Vec<&'static str>>,
}

/// A request with its route.
#[derive(Clone, Copy)]
pub(in crate::api::http::v1) struct RouteCall<'a> {
    pub api: &'a Routes,
    pub route: &'a Route,
    pub segments: &'a [String],
}

impl RoutedRequest {
    /// `None` unless a route has the request's path, or begins with its first segment.
    pub fn of(node: &Node, head: &Parts, is_public: bool) -> Option<RoutedRequest> {
        if is_own_path(&route::normalize(head.uri.path())) {
            return None;
        }
        let bindings = node.routes(&host_of(addressee(head)).unwrap_or_default());
        bindings.first()?;
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let segments = Vec::from_iter(head.uri.path().strip_prefix('/')?.split('/').map(decoded));
        if !is_public
            && (OPERATORS_SEGMENTS.contains(&&*segments[0]) || segments[0].starts_with("statehouse."))
        {
            return None;
        }
        let all = || {
            bindings.iter().flat_map(|it| {
                routes_of(it).routes.iter().enumerate().map(move |(at, route)| (it, at, route))
            })
        };
        let matching = || all().filter(|(.., route)| route.matches(&segments));
        let method = if head.method == Method::HEAD { "GET" } else { head.method.as_str() };
        // Routes do not overlap, so the one with the fewest parameters is the most specific.
        let found =
            matching().filter(|(.., it)| it.method == method).min_by_key(|(.., it)| it.parameters().count());
        let (binding, position) = match found {
            Some((binding, position, _)) => (binding, Ok(position)),
            None => {
                let first = Some(Segment::Text(&segments[0]));
                let (binding, ..) =
                    matching().chain(all().filter(|(.., it)| it.segments().next() == first)).next()?;
                let is_allowed = |method: &&str| matching().any(|(.., route)| route.method == *method);
                (binding, Err(METHODS.into_iter().filter(is_allowed).collect()))
            }
        };
        Some(RoutedRequest { binding: binding.clone(), position, segments })
    }

    /// Whether a file of the site with this path comes first. `deploy` refuses the files that other routes
    /// hide.
    pub fn yields_to_files(&self) -> bool {
        self.call().is_none_or(|call| matches!(call.route.segments().next(), Some(Segment::Parameter(_))))
    }

    pub fn has_route(&self) -> bool {
        self.position.is_ok()
    }

    fn call(&self) -> Option<RouteCall<'_>> {
        let api = routes_of(&self.binding);
        Some(RouteCall { api, route: &api.routes[*self.position.as_ref().ok()?], segments: &self.segments })
    }

    fn mismatch(&self, head: &Parts) -> Problem {
        let path = shown(head.uri.path());
        match self.position.as_ref().err().map(|methods| methods.join(", ").replace("GET", "GET, HEAD")) {
            Some(allowed) if !allowed.is_empty() => {
                let why = format!(
                    "{path} does not take the method {}, only {allowed}",
                    shown(head.method.as_str())
                );
                Problem::wrong_method(why, &allowed)
            }
            _ => Problem::public(Error::NotFound(format!("no route has the path {path}"))),
        }
    }
}

fn routes_of(binding: &Binding) -> &Routes {
    binding.routes.as_ref().expect("the node lists only bindings with routes")
}

/// Lets a token follow the application's own word as it follows `Bearer`.
fn accept_token_prefix(head: &mut Parts, prefix: &str) {
    let parts = header_text(head, "authorization").and_then(|text| text.trim().split_once(' '));
    if let Some((_, token)) = parts.filter(|(word, _)| word.eq_ignore_ascii_case(prefix))
        && let Ok(value) = HeaderValue::try_from(format!("Bearer {token}"))
    {
        head.headers.insert(header::AUTHORIZATION, value);
    }
}

impl HttpApi {
    /// Answers a request to an application's routes.
    pub async fn answer_routed(
        self: &Arc<Self>,
        connection: &Arc<HttpConnection>,
        request: Request<Body>,
        routed: &RoutedRequest,
    ) -> Response {
        let (mut head, mut body) = request.into_parts();
        let api = routes_of(&routed.binding);
        accept_token_prefix(&mut head, &api.token_prefix);
        let answer = match (self.guard.preflight(&head), routed.call()) {
            (Some(preflight), _) => Ok(preflight),
            (None, Some(call)) => self.admit_routed(connection, &head, &mut body, call).await,
            (None, None) => self.check_routed(&head, connection).and(Err(routed.mismatch(&head))),
        };
        let mut response = match answer {
            Ok(response) => response,
            Err(problem) => {
                self.count_error(&problem);
                let shape =
                    ResponseShape { api, route: routed.call().map(|call| call.route), function: None };
                shape.error(routed_response::collect(problem.into_response()).await)
            }
        };
        self.complete(&head, &mut response);
        routed_response::name_token_prefix(&mut response, &api.token_prefix);
        response
    }

    /// Another site may link to a route, as to a page. At the public port a browser adds no credential by
    /// itself, and GET changes nothing.
    fn check_routed(&self, head: &Parts, connection: &HttpConnection) -> Result<(), Problem> {
        let client = &connection.client;
        if client.is_public && [Method::GET, Method::HEAD].contains(&head.method) {
            return Ok(self.guard.check_client(&self.context, head, client)?);
        }
        Ok(self.guard.check(&self.context, head, client)?)
    }

    async fn admit_routed(
        self: &Arc<Self>,
        connection: &Arc<HttpConnection>,
        head: &Parts,
        body: &mut Body,
        call: RouteCall<'_>,
    ) -> Result<Response, Problem> {
        let (node, Route { machine, function, method, .. }) = (&self.context.node, call.route);
        let had_users = node.has_rules();
        self.check_routed(head, connection)?;
        let action =
            if method == "GET" { MachineAction::Get(function) } else { MachineAction::Post(function) };
        let grpc_method = route::Route::Machine(machine, action).grpc_method();
        let (caller, entry) = self.identify(connection, head, grpc_method).await?;
        environments::check_route(node, head, &connection.client, machine)
            .inspect_err(|_| entry.iter().for_each(|entry| entry.finish(Code::PermissionDenied)))?;
        let request = Admitted { api: self, connection, head, caller, had_users, route: Some(call) };
        let answer = request.answer(route::Route::Machine(machine, action), body);
        let answer = match entry {
            None => answer.await,
            Some(entry) => audit::follow(entry, answer, code_of).await,
        };
        let shaped = match answer {
            Ok(response) => request.shape(call, response).await,
            problem => problem,
        };
        match shaped {
            Ok(large) if compression::is_worthwhile(head, &large) => Ok(request.compress(large).await),
            shaped => shaped.map_err(|problem| problem.redacted(|error| request.redact(machine, error))),
        }
    }
}

impl Admitted<'_> {
    /// Calls the function of a route.
    pub(in crate::api::http::v1) async fn call_routed(
        &self,
        call: RouteCall<'_>,
        (kind, function): (FunctionKind, &Function),
        body: &mut Body,
    ) -> Result<Response, Problem> {
        let (machine, name) = (call.route.machine.as_str(), function.name.as_str());
        self.caller.check_call(&self.api.context.node, machine, kind, name)?;
        let mut parameters = QueryString::of(self.head);
        if kind == FunctionKind::Query {
            audit::note_reading_method(route::QUERY);
            let consistency = take_consistency(&mut parameters)?;
            let request = self.routed_input(call, function, parameters, body, self.query_limit()).await?;
            return self.query(machine, request, consistency, Some(name)).await;
        }
        if call.route.method == "GET" {
            let why =
                format!("an upgrade has made `{name}` a command, which GET cannot call: deploy other routes");
            return Err(Error::FailedPrecondition(why).into());
        }
        let command = self.routed_input(call, function, parameters, body, self.command_limit()).await?;
        self.apply(machine, command, Some(name)).await
    }

    async fn routed_input(
        &self,
        RouteCall { api, route, segments }: RouteCall<'_>,
        function: &Function,
        parameters: QueryString,
        body: &mut Body,
        limit: BodyLimit,
    ) -> Result<Bytes, Problem> {
        if percent_decode_str(self.head.uri.path()).decode_utf8().is_err() {
            return Err(Error::Invalid("the path is not UTF-8: encode its text in that".into()).into());
        }
        let mut arguments = RouteArguments::new(function, api.style.unwrap_or_default());
        for (segment, word) in route.segments().zip(segments) {
            if let Segment::Parameter(name) = segment {
                arguments.add_path(name, word).map_err(Error::Invalid)?;
            }
        }
        arguments.add_query(parameters.into_pairs(), route.method == "GET").map_err(Error::Invalid)?;
        let mut sent_bytes = 0;
        if route.method == "GET" {
            self.check_no_body(body, "put the arguments into the query string").await?;
        } else {
            let bytes = self.read_body(body, limit).await?;
            sent_bytes = bytes.len();
            self.add_body(&mut arguments, route, &bytes)?;
            if !route.cleared.is_empty() {
                arguments.add_cleared(&route.cleared, &bytes).map_err(Error::Invalid)?;
            }
        }
        limit.check_encoded(arguments.encode().map_err(Error::Invalid)?.into(), sent_bytes)
    }

    fn add_body(&self, arguments: &mut RouteArguments, route: &Route, body: &[u8]) -> Result<(), Problem> {
        let content_type = header_text(self.head, "content-type").unwrap_or_default().to_ascii_lowercase();
        // `curl -d` calls any body a form, but a form would have escaped the brace.
        let is_form = content_type.starts_with("application/x-www-form-urlencoded")
            && !body.trim_ascii().starts_with(b"{");
        let added = if !route.body.is_empty() {
            arguments.add_body(&route.body, body)
        } else if content_type.starts_with("multipart/") {
            let why = "the body is multipart: send JSON, or a form as application/x-www-form-urlencoded";
            return Err(
                Problem::from(Error::Invalid(why.into())).with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE)
            );
        } else if is_form {
            let text = str::from_utf8(body).map_err(|_| Error::Invalid("the form is not UTF-8".into()))?;
            arguments.add_form(QueryString::parse_form(text)?.into_pairs())
        } else {
            arguments.add_json(body)
        };
        Ok(added.map_err(Error::Invalid)?)
    }
}
