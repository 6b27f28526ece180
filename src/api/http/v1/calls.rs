//! Commands and queries: the functions of typed machines, and bytes for any machine.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{HeaderName, Method};
use axum::response::Response;

use super::input::{BodyLimit, QueryString, parse_number, shown, single_header};
use super::problem::{self, Problem};
use super::route::{QUERY, check_method};
use super::{Admitted, BYTES, JSON, response};
use crate::access::Right;
use crate::api::audit;
use crate::api::commands::{self, trace_of};
use crate::error::Error;
use crate::id::{Index, Revision};
use crate::interface::{Function, FunctionKind, Interface};
use crate::machine::outcome::{HostCode, Outcome};
use crate::node::types::Consistency;
use crate::proto::v1::Numbered;

/// The header with the key that makes a command exactly-once.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The headers with the fields of [`Numbered`].
pub const SESSION_HEADERS: [&str; 3] = ["statehouse-session", "statehouse-number", "statehouse-acknowledged"];

pub static INDEX: HeaderName = HeaderName::from_static("statehouse-index");
pub static REVISION: HeaderName = HeaderName::from_static("statehouse-revision");

/// The remedy for arguments in the query string of a POST.
const ARGUMENTS_IN_BODY: &str =
    "POST takes its arguments in the body, and only queries take `_consistency` and `_min_index`";

impl Admitted<'_> {
    /// Calls a function of a typed machine.
    pub(super) async fn call_function(
        &self,
        machine: &str,
        name: &str,
        body: &mut Body,
    ) -> Result<Response, Problem> {
        let interface = match self.api.context.node.interface(machine).await? {
            Some(interface) => interface,
            None => self.typed(machine).await?,
        };
        let answer = self.call_by(&interface, machine, name, body).await;
        // Clients give up after a mismatch, so it must not come from an interface that is out of date.
        if answer.as_ref().is_err_and(Problem::is_mismatch)
            && self.typed(machine).await.is_ok_and(|latest| !Arc::ptr_eq(&latest, &interface))
        {
            let why = format!("the machine {machine:?} is being upgraded: try again");
            return Err(Error::Unavailable(why).into());
        }
        answer
    }

    async fn call_by(
        &self,
        interface: &Interface,
        machine: &str,
        name: &str,
        body: &mut Body,
    ) -> Result<Response, Problem> {
        let (node, method) = (&self.api.context.node, &self.head.method);
        let (kind, function) = interface.function(name).map_err(Error::NotFound)?;
        audit::note_details(format_args!("the function {name}"));
        let mut parameters = QueryString::of(self.head)?;
        if kind == FunctionKind::Command {
            check_method(method, "POST", "a command")?;
            self.caller.check(node, Right::Command, machine)?;
            parameters.finish(ARGUMENTS_IN_BODY)?;
            let command = encode(function, &self.read_body(body, self.command_limit()).await?)?;
            return self.apply(machine, command, Some(name)).await;
        }
        audit::note_reading_method(QUERY);
        check_method(method, "GET, POST", "a query")?;
        self.caller.check(node, Right::Query, machine)?;
        let consistency = take_consistency(&mut parameters)?;
        let request = if method == Method::GET {
            function.encode_words(parameters.into_words()?).map_err(Error::Invalid)?.into()
        } else {
            parameters.finish(ARGUMENTS_IN_BODY)?;
            encode(function, &self.read_body(body, self.query_limit()).await?)?
        };
        self.query(machine, request, consistency, Some(name)).await
    }

    /// Sends the body as a command.
    pub(super) async fn apply_bytes(&self, machine: &str, body: &mut Body) -> Result<Response, Problem> {
        QueryString::of(self.head)?.finish(ARGUMENTS_IN_BODY)?;
        let command = self.read_body(body, self.command_limit()).await?;
        self.apply(machine, command, None).await
    }

    /// Sends the body as a query.
    pub(super) async fn query_bytes(&self, machine: &str, body: &mut Body) -> Result<Response, Problem> {
        let mut parameters = QueryString::of(self.head)?;
        let consistency = take_consistency(&mut parameters)?;
        parameters.finish(ARGUMENTS_IN_BODY)?;
        let request = self.read_body(body, self.query_limit()).await?;
        self.query(machine, request, consistency, None).await
    }

    fn command_limit(&self) -> BodyLimit {
        let bytes_max = self.api.context.limits.command_bytes_max;
        BodyLimit { bytes_max, remedy: "split the command, or raise `limits.command_bytes_max`" }
    }

    fn query_limit(&self) -> BodyLimit {
        let bytes_max = self.api.context.limits.query_bytes_max;
        BodyLimit { bytes_max, remedy: "ask for less, or raise `limits.query_bytes_max`" }
    }

    async fn apply(
        &self,
        machine: &str,
        command: Bytes,
        function: Option<&str>,
    ) -> Result<Response, Problem> {
        let numbered = numbered(self.head)?;
        let key = single_header(self.head, IDEMPOTENCY_KEY)?.map(str::to_owned);
        let _busy = self.connection.begin_call()?;
        let client = (self.caller.through(&self.api.context.node), self.caller.clone());
        let trace = trace_of(&self.head.headers);
        let (applied, reason) =
            commands::apply(client, Ok(machine.into()), command, numbered, key, trace).await?;
        Ok(at(applied.index, applied.revision, answer(applied.outcome, reason, function)))
    }

    async fn query(
        &self,
        machine: &str,
        request: Bytes,
        consistency: Consistency,
        function: Option<&str>,
    ) -> Result<Response, Problem> {
        let _busy = self.connection.begin_call()?;
        let client = (self.caller.through(&self.api.context.node), self.caller.clone());
        let (bytes_max, trace) = (self.api.context.limits.query_bytes_max, trace_of(&self.head.headers));
        let read =
            commands::query(client, Ok(machine.into()), request, Ok(consistency), bytes_max, trace).await?;
        Ok(at(read.index, read.revision, answer(read.outcome.into(), None, function)))
    }
}

/// Checks the arguments in a body, and returns the machine's input.
pub fn encode(function: &Function, body: &[u8]) -> Result<Bytes, Error> {
    Ok(function.encode_arguments(body).map_err(Error::Invalid)?.into())
}

fn take_consistency(parameters: &mut QueryString) -> Result<Consistency, Error> {
    match (parameters.take_text("_consistency")?.as_deref(), parameters.take_number("_min_index")?) {
        (None | Some("linearizable"), None) => Ok(Consistency::Linearizable),
        (Some("lease"), None) => Ok(Consistency::Lease),
        (Some("local"), index) => Ok(Consistency::Local { min_index: Index(index.unwrap_or(0)) }),
        (None | Some("linearizable" | "lease"), Some(index)) => {
            Err(Error::Invalid(format!("`_min_index={index}` goes with `_consistency=local` only")))
        }
        (Some(other), _) => Err(Error::Invalid(format!(
            "_consistency: expected linearizable, lease or local, found {}",
            shown(other)
        ))),
    }
}

/// The session and the numbers in the headers of a command.
fn numbered(head: &Parts) -> Result<Option<Numbered>, Error> {
    let number = |name| single_header(head, name)?.map(|text| parse_number(name, text)).transpose();
    let [session, sequence, acknowledged] = SESSION_HEADERS.map(number);
    match (session?, sequence?, acknowledged?) {
        (None, None, None) => Ok(None),
        (Some(session), Some(number), acknowledged) => {
            Ok(Some(Numbered { session, number, acknowledged: acknowledged.unwrap_or(0) }))
        }
        _ => Err(Error::Invalid(
            "a command in a session needs both headers, `Statehouse-Session` and `Statehouse-Number`".into(),
        )),
    }
}

/// The response for an outcome. `reason` says why the host ended a command, if that is known.
fn answer(outcome: Outcome, reason: Option<String>, function: Option<&str>) -> Response {
    let failed = |how: &str| {
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        Error::Guest(format!("the guest {how}, and the command changed nothing{reason}"))
    };
    let error = match outcome {
        Outcome::Ok(bytes) => return response(if function.is_some() { JSON } else { BYTES }, bytes),
        Outcome::Refused(refusal) => return problem::refused(&refusal, function),
        Outcome::Host(HostCode::Trapped) => failed("trapped"),
        Outcome::Host(HostCode::Exhausted) => failed("used up its fuel"),
        Outcome::Host(HostCode::NotCreated) => Error::Unavailable("the machine is being created".into()),
        // The node has turned the codes about sessions and limits into errors.
        Outcome::Host(code) => Error::FailedPrecondition(format!("the host rejected the command: {code:?}")),
    };
    Problem::from(error).into_response()
}

/// Adds the place of an outcome in the machine's history.
fn at(index: Index, revision: Revision, mut response: Response) -> Response {
    response.headers_mut().insert(&INDEX, index.0.into());
    response.headers_mut().insert(&REVISION, revision.0.into());
    response
}
