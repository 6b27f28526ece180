//! etcd's service `KV`: passes requests to the machine unchanged, and completes the header of its answers.

use std::sync::Arc;

use crate::kv::Kind;
use crate::kv::messages::{RangeRequest, SortOrder, SortTarget};
use bytes::Bytes;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Body as HttpBody, StdError, http};

use super::context::{EtcdContext, consistency};
use super::methods::{Form, unknown_method};
use super::pages::is_too_large;
use super::raw::{self, Answer, RawService};
use super::reply::{InParts, KvReply};
use crate::api::transport::unary;
use crate::messages::Consistency;
use crate::responses::{self, LARGE_BYTES, Reservation};

/// Implements etcd's service `KV`.
#[derive(Clone)]
pub struct KvService(pub(super) Arc<EtcdContext>);

impl RawService for KvService {
    const NAME: &'static str = "etcdserverpb.KV";

    fn serve<B>(
        self,
        method: &str,
        request: http::Request<B>,
    ) -> impl Future<Output = http::Response<Body>> + Send + 'static
    where
        B: HttpBody<Data = Bytes> + Unpin + Send + 'static,
        B::Error: Into<StdError> + Send + 'static,
    {
        let (kind, streams) = match method {
            "Range" => (Ok(Kind::Range), false),
            "RangeStream" => (Ok(Kind::Range), true),
            "Put" => (Ok(Kind::Put), false),
            "DeleteRange" => (Ok(Kind::DeleteRange), false),
            "Txn" => (Ok(Kind::Txn), false),
            "Compact" => (Ok(Kind::Compaction), false),
            _ => (Err(unknown_method(Self::NAME, method)), false),
        };
        let etcd = self.0;
        async move {
            let kind = match kind {
                Ok(kind) => kind,
                Err(unknown) => return unknown.into_http(),
            };

            let (head, body) = request.into_parts();
            let etcd = etcd.called_by(&head.extensions);
            let in_parts = head.extensions.get::<InParts>().is_some();
            let message = match unary::read(&head.headers, body).await {
                Ok(message) => {
                    // Freed while it is in the processor's cache.
                    drop(head);
                    message
                }
                Err(body) => {
                    let request = http::Request::from_parts(head, body);
                    match Box::pin(unary::read_with(raw::grpc::<Answer>(), request)).await {
                        Ok(request) => request.into_inner(),
                        Err(refusal) => return refusal,
                    }
                }
            };

            let response = if streams {
                Box::pin(range_stream(&etcd, &message)).await
            } else {
                etcd.answer(kind, &message).await.and_then(|reply| reply.into_response(in_parts))
            };
            response.unwrap_or_else(Status::into_http)
        }
    }
}

/// The field of a `RangeRequest` that says how fresh its answer must be.
#[derive(Clone, PartialEq, Message)]
struct Freshness {
    #[prost(bool, tag = "7")]
    serializable: bool,
}

/// The fields of a `TxnRequest` that say whether it writes.
#[derive(Clone, PartialEq, Message)]
struct TxnShape {
    #[prost(message, repeated, tag = "2")]
    success: Vec<StepShape>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<StepShape>,
}

/// One step of a transaction.
#[derive(Clone, PartialEq, Message)]
struct StepShape {
    #[prost(message, optional, tag = "1")]
    range: Option<Freshness>,
    #[prost(message, optional, tag = "2")]
    put: Option<()>,
    #[prost(message, optional, tag = "3")]
    delete: Option<()>,
    #[prost(message, optional, tag = "4")]
    txn: Option<TxnShape>,
}

impl TxnShape {
    fn steps(&self) -> impl Iterator<Item = &StepShape> {
        self.success.iter().chain(&self.failure)
    }

    fn writes(&self) -> bool {
        self.steps().any(|step| {
            step.put.is_some() || step.delete.is_some() || step.txn.as_ref().is_some_and(TxnShape::writes)
        })
    }

    /// Whether it has only ranges that accept a stale answer. As in etcd, a nested transaction does not.
    fn serializable(&self) -> bool {
        self.steps().all(|step| step.range.as_ref().is_some_and(|range| range.serializable))
    }
}

impl EtcdContext {
    /// Answers a request of the service.
    pub(super) async fn answer(&self, kind: Kind, request: &[u8]) -> Result<KvReply, Status> {
        let answer = match kind {
            Kind::Range => {
                let serializable = shape::<Freshness>(Form::Single, request)?.serializable;
                match self.read(kind, request, consistency(serializable)).await {
                    Err(why) if is_too_large(&why) => {
                        return Box::pin(self.large_range(request)).await.map(KvReply::long);
                    }
                    answered => answered?,
                }
            }
            Kind::Txn => match shape::<TxnShape>(Form::Single, request)? {
                txn if txn.writes() => self.apply(kind, request).await?,
                txn => self.read(kind, request, consistency(txn.serializable())).await?,
            },
            _ => {
                // A malformed request must not enter the log.
                shape::<()>(Form::Single, request)?;
                match self.apply(kind, request).await {
                    Err(why) if kind == Kind::DeleteRange && is_too_large(&why) => {
                        return Box::pin(self.large_delete(request, why)).await.map(KvReply::long);
                    }
                    answered => answered?,
                }
            }
        };
        Answer::complete(answer, |header| self.header_at(header.revision)).map(KvReply::Short)
    }

    /// Queries the machine. A large answer that finds no room is dropped, and read again when its turn comes.
    async fn read(&self, kind: Kind, request: &[u8], consistency: Consistency) -> Result<Bytes, Status> {
        let mut reservation = None;
        loop {
            let answer = self.query(kind, request, consistency).await?;
            let bytes = answer.len();
            if bytes <= LARGE_BYTES || reservation.is_some() || responses::has_room() {
                return Ok(answer);
            }

            drop(answer);
            reservation = Some(Box::pin(Reservation::wait(bytes)).await);
        }
    }
}

fn shape<T: Message + Default>(form: Form, request: &[u8]) -> Result<T, Status> {
    T::decode(request).map_err(|why| form.unreadable(why))
}

/// Answers a range as a stream.
async fn range_stream(etcd: &EtcdContext, request: &[u8]) -> Result<http::Response<Body>, Status> {
    check_streamed(&shape(Form::Stream, request)?)?;
    Ok(etcd.answer(Kind::Range, request).await?.into_range_stream())
}

/// Refuses a range that etcd does not stream, unless the machine will refuse it for another reason.
fn check_streamed(request: &RangeRequest) -> Result<(), Status> {
    let known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok()
        && !request.key.is_empty();
    let sorted = match request.sort_order() {
        SortOrder::None => false,
        SortOrder::Ascend => request.sort_target() != SortTarget::Key,
        SortOrder::Descend => true,
    };
    let revisions = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if known && sorted {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    if known && revisions.iter().any(|revision| *revision != 0) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::messages::{PutRequest, RangeRequest, Request as Step, RequestOp, TxnRequest};

    fn txn(steps: Vec<Step>) -> TxnRequest {
        let success = steps.into_iter().map(|step| RequestOp { request: Some(step) }).collect();
        TxnRequest { success, ..TxnRequest::default() }
    }

    fn range(serializable: bool) -> Step {
        Step::RequestRange(RangeRequest { key: b"k".into(), serializable, ..RangeRequest::default() })
    }

    #[test]
    fn a_transaction_is_a_query_if_nothing_in_it_writes() {
        let put = || Step::RequestPut(PutRequest { key: b"k".into(), ..PutRequest::default() });
        for (request, writes, serializable) in [
            (txn(vec![range(true)]), false, true),
            (txn(vec![range(true), range(false)]), false, false),
            (txn(vec![range(true), put()]), true, false),
            (txn(vec![Step::RequestTxn(txn(vec![put()]))]), true, false),
            (txn(vec![Step::RequestTxn(txn(vec![range(true)]))]), false, false),
            (txn(vec![]), false, true),
            (TxnRequest { failure: txn(vec![put()]).success, ..TxnRequest::default() }, true, false),
        ] {
            let shape = TxnShape::decode(&*request.encode_to_vec()).unwrap();
            assert_eq!((shape.writes(), shape.serializable()), (writes, serializable), "{request:?}");
        }
    }
}
