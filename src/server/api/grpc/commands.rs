//! The gRPC service `Commands`: apply and query, one at a time or many on a stream.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::stream::TryStreamExt;
use tonic::codegen::{BoxStream, http};
use tonic::{Code, Request, Response, Streaming};

use crate::api::audit::{StreamEntries, code_of_result};
use crate::api::auth::Caller;
use crate::api::commands::{apply, query, trace_of};
use crate::api::in_flight::{InFlight, StreamLimits, boxed, cutoff};
use crate::api::{GrpcResult, GrpcServices, ServiceContext, refused};
use crate::error::Error;
use crate::messages::{Applied, QueryResponse};
use crate::node::{Node, StreamOrder};
use crate::proto::v1::commands_server::Commands;
use crate::proto::v1::{self, apply_stream_response, query_stream_response};
use crate::proto::{LEADER, UNORDERED, convert, status};

/// Bytes that a request counts against the limit of its stream, in addition to its payload.
const REQUEST_BYTES: usize = 64;

impl GrpcServices {
    /// The client of a request, and the node as its requests reach it.
    fn client(&self, extensions: &http::Extensions) -> (Node, Caller) {
        let caller = Caller::of(extensions);
        (caller.through(&self.0.node), caller)
    }
}

/// The configured limits on the requests of one stream that are in flight.
pub(super) fn bounds(context: &ServiceContext) -> StreamLimits {
    let limits = &context.limits;
    StreamLimits {
        requests_max: limits.stream_requests_max as usize,
        bytes_max: usize::try_from(limits.stream_bytes_max).unwrap_or(usize::MAX),
    }
}

/// The machine that the messages of a stream are for. A message without a machine's name is for the machine
/// of the message before.
#[derive(Default)]
pub(super) struct StreamMachine {
    name: Arc<str>,
}

impl StreamMachine {
    /// Returns the machine for a message that names `name`, which may be empty.
    pub(super) fn follow(&mut self, name: &str) -> Result<Arc<str>, Error> {
        if !name.is_empty() && *name != *self.name {
            self.name = name.into();
        }
        if self.name.is_empty() {
            let text = "the first message of a stream must name its machine";
            return Err(Error::Invalid(text.into()));
        }
        Ok(self.name.clone())
    }
}

#[tonic::async_trait]
impl Commands for GrpcServices {
    type ApplyStreamStream = BoxStream<v1::ApplyStreamResponse>;
    type QueryStreamStream = BoxStream<v1::QueryStreamResponse>;

    async fn apply(&self, request: Request<v1::ApplyRequest>) -> GrpcResult<v1::ApplyResponse> {
        let trace = trace_of(request.metadata().as_ref());
        let client = self.client(request.extensions());
        let v1::ApplyRequest { machine, command, numbered, idempotency_key } = request.into_inner();
        let machine: Arc<str> = machine.into();
        let caller = client.1.clone();
        let applied = apply(client, Ok(machine.clone()), command, numbered, idempotency_key, trace).await;
        let mut answer = Response::new(applied.map_err(refused)?.into());
        let leader = leader_for(&self.0.node, &caller, &machine);
        // Skip an address that is no valid header value.
        if let Some(leader) = leader.and_then(|address| address.parse().ok()) {
            answer.metadata_mut().insert(LEADER, leader);
        }
        Ok(answer)
    }

    async fn apply_stream(
        &self,
        requests: Request<Streaming<v1::ApplyStreamRequest>>,
    ) -> GrpcResult<Self::ApplyStreamStream> {
        let (node, caller) = (self.0.node.clone(), Caller::of(requests.extensions()));
        let entries = StreamEntries::of_call();
        let mut addressee = StreamMachine::default();
        let (mut order, is_ordered) = (StreamOrder::default(), !requests.metadata().contains_key(UNORDERED));
        let begin = move |request: v1::ApplyStreamRequest| {
            let v1::ApplyStreamRequest { id, command, numbered, idempotency_key, name_leader, .. } = request;
            let bytes = command.len() + idempotency_key.as_ref().map_or(0, String::len) + REQUEST_BYTES;
            let trace = request.traceparent.parse().ok();
            let machine = addressee.follow(&request.machine);
            let leader_of = machine.as_ref().ok().filter(|_| name_leader).cloned();
            let ordered_in = machine.as_ref().ok().filter(|_| is_ordered).cloned();
            let client = (caller.through(&node), caller.clone());
            let applying = boxed(|| apply(client, machine, command, numbered, idempotency_key, trace));
            let applying = order.follow(ordered_in, applying);
            (bytes, entries.follow(applying, code_of_result).map(move |applied| (id, applied, leader_of)))
        };
        let cutoff = cutoff(&self.0, requests.extensions().get());
        let (node, caller) = (self.0.node.clone(), Caller::of(requests.extensions()));
        let answers = InFlight::new(requests.into_inner(), bounds(&self.0), cutoff, begin);
        let answer = move |(id, applied, leader_of)| apply_answer(&node, &caller, id, applied, leader_of);
        Ok(Response::new(Box::pin(answers.map_ok(answer))))
    }

    async fn query(&self, request: Request<v1::QueryRequest>) -> GrpcResult<v1::QueryResponse> {
        let trace = trace_of(request.metadata().as_ref());
        let client = self.client(request.extensions());
        let asked = request.into_inner();
        let consistency = convert::consistency(&asked);
        let bytes_max = self.0.limits.query_bytes_max;
        let answered =
            query(client, Ok(asked.machine.into()), asked.request, consistency, bytes_max, trace).await;
        Ok(Response::new(answered.map_err(refused)?.into()))
    }

    async fn query_stream(
        &self,
        requests: Request<Streaming<v1::QueryStreamRequest>>,
    ) -> GrpcResult<Self::QueryStreamStream> {
        let (node, caller) = (self.0.node.clone(), Caller::of(requests.extensions()));
        let entries = StreamEntries::of_call();
        let mut addressee = StreamMachine::default();
        let request_bytes_max = self.0.limits.query_bytes_max;
        let begin = move |request: v1::QueryStreamRequest| {
            let asked = request.query.unwrap_or_default();
            let consistency = convert::consistency(&asked);
            let bytes = asked.request.len() + REQUEST_BYTES;
            let machine = addressee.follow(&asked.machine);
            let client = (caller.through(&node), caller.clone());
            let asking =
                boxed(|| query(client, machine, asked.request, consistency, request_bytes_max, None));
            (bytes, entries.follow(asking, code_of_result).map(move |answer| (request.id, answer)))
        };
        let cutoff = cutoff(&self.0, requests.extensions().get());
        let answers = InFlight::new(requests.into_inner(), bounds(&self.0), cutoff, begin);
        let node = self.0.node.clone();
        Ok(Response::new(Box::pin(answers.map_ok(move |(id, answer)| query_answer(&node, id, answer)))))
    }
}

/// Converts the error of one request on a stream, and counts it.
pub(super) fn failure(node: &Node, error: &Error) -> v1::Failure {
    let failure = status::to_failure(error);
    node.count_client_error(format!("{:?}", Code::from(failure.code)));
    failure
}

/// The address of a machine's leader, if that is another node and the caller may know it.
fn leader_for(node: &Node, caller: &Caller, machine: &str) -> Option<String> {
    node.leader_elsewhere(machine).filter(|_| caller.sees_internals(node, machine))
}

/// The response to a command on a stream. It names the leader of the machine `leader_of`.
fn apply_answer(
    node: &Node,
    caller: &Caller,
    id: u64,
    applied: Result<(Applied, Option<String>), Error>,
    leader_of: Option<Arc<str>>,
) -> v1::ApplyStreamResponse {
    let result = match applied {
        Ok(applied) => apply_stream_response::Result::Applied(applied.into()),
        Err(error) => apply_stream_response::Result::Failure(failure(node, &error)),
    };
    let leader = leader_of.and_then(|machine| leader_for(node, caller, &machine));
    v1::ApplyStreamResponse { id, result: Some(result), leader }
}

fn query_answer(node: &Node, id: u64, answer: Result<QueryResponse, Error>) -> v1::QueryStreamResponse {
    let result = match answer {
        Ok(answered) => query_stream_response::Result::Answered(answered.into()),
        Err(error) => query_stream_response::Result::Failure(failure(node, &error)),
    };
    v1::QueryStreamResponse { id, result: Some(result) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_without_a_machine_is_for_that_of_the_message_before() {
        let mut addressee = StreamMachine::default();
        assert!(matches!(addressee.follow(""), Err(Error::Invalid(_))));
        let said = [("a", "a"), ("", "a"), ("b", "b"), ("", "b"), ("", "b"), ("a", "a")];
        for (name, meant) in said {
            assert_eq!(&*addressee.follow(name).unwrap(), meant);
        }
    }
}
