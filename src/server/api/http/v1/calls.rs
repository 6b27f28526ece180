//! Commands and queries: the functions of typed machines, and bytes for any machine.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::{HeaderName, Method};
use axum::response::Response;

use super::input::{BodyLimit, QueryString, shown};
use super::problem::{self, Problem};
use super::route::{QUERY, check_method};
use super::{Admitted, BYTES, JSON, exactly_once, live, response};
use crate::api::audit;
use crate::api::commands::{self, EarlierAttempt, trace_of};
use crate::error::Error;
use crate::id::{Index, Revision};
use crate::interface::{Function, FunctionKind, Interface, Type};
use crate::machine::outcome::{HostCode, Outcome};
use crate::messages::Consistency;
use crate::node::Node;
use crate::tables::{DUPLICATE_CODE, INDEX_NOT_READY_CODE};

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
            None => match self.typed(machine).await {
                Err(why @ Error::FailedPrecondition(_)) => {
                    return Box::pin(self.reject(machine, name, why.into())).await;
                }
                latest => latest?,
            },
        };
        let mismatch = match self.call_by(&interface, machine, name, body).await {
            Err(problem) if problem.is_mismatch() => problem,
            answer => return answer,
        };
        // Clients give up after a mismatch, so it must not come from an interface that is out of date.
        match self.typed(machine).await {
            Ok(latest) if !Arc::ptr_eq(&latest, &interface) => {
                let why = format!("the machine {machine:?} is being upgraded: try again");
                Err(Error::Unavailable(why).into())
            }
            Err(why @ Error::LimitReached(_)) => Err(why.into()),
            _ => Box::pin(self.reject(machine, name, mismatch)).await,
        }
    }

    /// Answers a call that does not fit the machine, and may repeat a command that did.
    async fn reject(&self, machine: &str, name: &str, problem: Problem) -> Result<Response, Problem> {
        let node = self.caller.through(&self.api.context.node);
        let (numbered, key) = exactly_once::read(self.head).unwrap_or_default();
        let may_change =
            self.route.map_or(self.head.method == Method::POST, |call| call.route.method != "GET");
        let may_repeat = may_change && numbered.is_some() != key.is_some();
        // Anonymous callers have keys, but no sessions.
        let may_send = self.caller.check_session(&node, machine).is_ok()
            || key.is_some() && self.caller.check_call(&node, machine, FunctionKind::Command, name).is_ok();
        if !may_repeat || !may_send {
            return Err(problem);
        }
        let _busy = self.begin_call()?;
        match commands::earlier_attempt(&node, &self.caller, machine, (numbered, key)).await? {
            EarlierAttempt::NotApplied => Err(problem),
            EarlierAttempt::Answered(first, reason) => {
                let response =
                    outcome_response(&node, machine, first.outcome, reason, Some(name), true).await;
                Ok(at(first.index, first.revision, response))
            }
            EarlierAttempt::InDoubt(doubt) => Err(problem.with_doubt(doubt.to_string())),
        }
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
        if let Some(call) = self.route {
            return Box::pin(self.call_routed(call, (kind, function), body)).await;
        }
        let mut parameters = QueryString::of(self.head);
        if kind == FunctionKind::Command {
            check_method(method, "POST", "a command")?;
            self.caller.check_call(node, machine, kind, name)?;
            parameters.finish(ARGUMENTS_IN_BODY)?;
            let command = self.read_arguments(function, body, self.command_limit()).await?;
            return self.apply(machine, command, Some(name)).await;
        }
        audit::note_reading_method(QUERY);
        check_method(method, "GET, HEAD, POST", "a query")?;
        self.caller.check_call(node, machine, kind, name)?;
        if method == Method::GET && live::is_wanted(self.head) {
            return Box::pin(self.live_query(machine, name, parameters, body)).await;
        }
        let consistency = take_consistency(&mut parameters)?;
        let request = if method != Method::POST {
            self.check_no_body(body, "put the arguments into the query string, or use POST").await?;
            encode_query_string(function, parameters.into_words()?)?
        } else {
            parameters.finish(ARGUMENTS_IN_BODY)?;
            self.read_arguments(function, body, self.query_limit()).await?
        };
        self.query(machine, request, consistency, Some(name)).await
    }

    /// Reads the arguments in a body, and returns the machine's input. The limit applies to both.
    async fn read_arguments(
        &self,
        function: &Function,
        body: &mut Body,
        limit: BodyLimit,
    ) -> Result<Bytes, Problem> {
        let arguments = self.read_body(body, limit).await?;
        limit.check_encoded(encode(function, &arguments)?, arguments.len())
    }

    /// Sends the body as a command.
    pub(super) async fn apply_bytes(&self, machine: &str, body: &mut Body) -> Result<Response, Problem> {
        QueryString::of(self.head).finish(ARGUMENTS_IN_BODY)?;
        let command = self.read_body(body, self.command_limit()).await?;
        self.apply(machine, command, None).await
    }

    /// Sends the body as a query.
    pub(super) async fn query_bytes(&self, machine: &str, body: &mut Body) -> Result<Response, Problem> {
        let mut parameters = QueryString::of(self.head);
        let consistency = take_consistency(&mut parameters)?;
        parameters.finish(ARGUMENTS_IN_BODY)?;
        let request = self.read_body(body, self.query_limit()).await?;
        self.query(machine, request, consistency, None).await
    }

    pub(super) fn command_limit(&self) -> BodyLimit {
        let bytes_max = self.api.context.limits.command_bytes_max;
        BodyLimit { bytes_max, remedy: "split the command, or raise `limits.command_bytes_max`" }
    }

    pub(super) fn query_limit(&self) -> BodyLimit {
        let bytes_max = self.api.context.limits.query_bytes_max;
        BodyLimit { bytes_max, remedy: "ask for less, or raise `limits.query_bytes_max`" }
    }

    pub(super) async fn apply(
        &self,
        machine: &str,
        command: Bytes,
        function: Option<&str>,
    ) -> Result<Response, Problem> {
        let (numbered, key) = exactly_once::read(self.head)?;
        let (is_numbered, key) = (numbered.is_some(), key.map(str::to_owned));
        let _busy = self.begin_call()?;
        let client = (self.caller.through(&self.api.context.node), self.caller.clone());
        let trace = trace_of(&self.head.headers);
        let (applied, reason) =
            commands::apply(client, Ok(machine.into()), command, numbered, key, trace).await?;
        let response =
            outcome_response(&self.api.context.node, machine, applied.outcome, reason, function, is_numbered)
                .await;
        Ok(at(applied.index, applied.revision, response))
    }

    pub(super) async fn query(
        &self,
        machine: &str,
        request: Bytes,
        consistency: Consistency,
        function: Option<&str>,
    ) -> Result<Response, Problem> {
        let _busy = self.begin_call()?;
        let client = (self.caller.through(&self.api.context.node), self.caller.clone());
        let (bytes_max, trace) = (self.api.context.limits.query_bytes_max, trace_of(&self.head.headers));
        let read =
            commands::query(client, Ok(machine.into()), request, Ok(consistency), bytes_max, trace).await?;
        let response =
            outcome_response(&self.api.context.node, machine, read.outcome.into(), None, function, false)
                .await;
        Ok(at(read.index, read.revision, response))
    }
}

/// Like [`answer`], but gives the refusals of indexes and counts their own reasons.
pub async fn outcome_response(
    node: &Node,
    machine: &str,
    outcome: Outcome,
    reason: Option<String>,
    function: Option<&str>,
    is_numbered: bool,
) -> Response {
    if let (Outcome::Refused(refusal), Some(function)) = (&outcome, function)
        && matches!(refusal.code, DUPLICATE_CODE | INDEX_NOT_READY_CODE)
        && let Some(reason) = Box::pin(node.refusal_reason(machine, refusal.code)).await
    {
        return problem::refused_by_table(refusal, function, reason, is_numbered);
    }
    answer(outcome, reason, function)
}

/// Checks the arguments in a body, and returns the machine's input.
pub fn encode(function: &Function, body: &[u8]) -> Result<Bytes, Error> {
    Ok(function.encode_arguments(body).map_err(Error::Invalid)?.into())
}

/// Checks the arguments in a query string, and returns the machine's input.
pub fn encode_query_string(function: &Function, mut words: Vec<(String, String)>) -> Result<Bytes, Error> {
    for (name, word) in &mut words {
        let is_timestamp = function.parameter(name).is_ok_and(|parameter| match &parameter.ty {
            Type::Option(inner) => **inner == Type::Timestamp,
            ty => *ty == Type::Timestamp,
        });
        // The `+` of an offset arrives as a space unless it was escaped.
        if is_timestamp
            && let Some((time, offset)) = word.rsplit_once(' ')
            && time.contains(':')
        {
            *word = format!("{time}+{offset}");
        }
    }
    Ok(function.encode_words(words).map_err(Error::Invalid)?.into())
}

pub(super) fn take_consistency(parameters: &mut QueryString) -> Result<Consistency, Error> {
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
        Outcome::Host(HostCode::Exhausted) => {
            failed("used up its fuel (the machine's setting `input_fuel`) or its stack")
        }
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
