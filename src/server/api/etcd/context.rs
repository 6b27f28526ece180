//! What all of etcd's services share: the machine behind them, and requests to it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;
use tonic::Status;
use tonic::codegen::http;

use super::message_size::REQUEST_BYTES_MAX;
use super::status;
use crate::api::ServiceContext;
use crate::api::auth::Caller;
use crate::id::{Index, Revision};
use crate::kv::messages::{self, ResponseHeader};
use crate::kv::{Call, Kind, check};
use crate::machine::outcome::{Outcome, Refusal};
use crate::messages::{Consistency, ReplicaInfo};
use crate::node::Node;

/// Implements etcd's services other than `KV` and `Watch`. They share a type for the same reason as
/// [`GrpcServices`](crate::api::GrpcServices).
pub(super) struct EtcdServices(pub(super) Arc<EtcdContext>);

/// State that all of etcd's services share.
pub(in crate::api) struct EtcdContext {
    pub(super) context: Arc<ServiceContext>,
    pub(super) machine: Arc<str>,
    /// Notified when there was no leader for too long.
    pub(super) leader_lost: watch::Receiver<()>,
    /// The client of a request.
    pub(super) caller: Caller,
}

impl EtcdContext {
    /// The same for the client of a request, whose rights then apply.
    pub(super) fn called_by(self: &Arc<Self>, extensions: &http::Extensions) -> Arc<EtcdContext> {
        match Caller::of(extensions) {
            Caller::Anonymous => self.clone(),
            caller => self.with(caller),
        }
    }

    /// The same for the node itself, after its caller's rights were checked.
    pub(super) fn as_node(self: &Arc<Self>) -> Arc<EtcdContext> {
        self.with(Caller::Node)
    }

    fn with(&self, caller: Caller) -> Arc<EtcdContext> {
        let EtcdContext { context, machine, leader_lost, .. } = self;
        let (context, machine, leader_lost) = (context.clone(), machine.clone(), leader_lost.clone());
        Arc::new(EtcdContext { context, machine, leader_lost, caller })
    }

    pub(super) fn node(&self) -> &Node {
        &self.context.node
    }

    /// This node's replica of the machine, if it has one with a state: one that still waits for its module or
    /// its first snapshot does not count.
    pub(super) fn replica(&self) -> Option<ReplicaInfo> {
        self.node().replica(&self.machine).ok().flatten().filter(|replica| replica.applied > Index(0))
    }

    /// The header of an answer of this node, at a revision.
    pub(super) fn header_at(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.node().cluster(),
            member_id: self.node().id().0,
            revision,
            raft_term: self.node().term(&self.machine).map_or(0, |term| term.0),
        }
    }

    /// The header of an answer that does not come from the machine.
    pub(super) async fn header(&self) -> Result<Option<ResponseHeader>, Status> {
        Ok(Some(self.header_at(self.revision().await?)))
    }

    /// The machine's revision, as far as this node knows. Without a replica, it asks another node.
    pub(super) async fn revision(&self) -> Result<i64, Status> {
        if let Some(replica) = self.replica() {
            return Ok(revision_of(replica.revision));
        }
        Ok(self.state().await?.header.unwrap_or_default().revision)
    }

    /// A revision that includes all writes that were acknowledged before the call.
    pub(super) async fn confirmed_revision(&self) -> Result<i64, Status> {
        let answer = self.query(Kind::Status, &[], Consistency::Linearizable).await?;
        let state = messages::StatusRequest::answer(&answer).map_err(unexpected_response)?;
        Ok(state.header.unwrap_or_default().revision)
    }

    /// The status of the machine, as far as this node knows.
    pub(super) async fn state(&self) -> Result<messages::StatusResponse, Status> {
        let answer = self.query(Kind::Status, &[], STALE).await?;
        messages::StatusRequest::answer(&answer).map_err(unexpected_response)
    }

    /// Waits for `answer`, but no longer than until the server stops.
    pub(super) async fn until_stop<T>(
        &self,
        answer: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            answer = answer => answer,
            () = self.context.stopping() => Err(status::STOPPED.into()),
        }
    }

    /// Applies a request to the machine, and returns the bytes of its answer.
    pub(super) async fn apply(&self, kind: Kind, request: &[u8]) -> Result<Bytes, Status> {
        if request.len() > REQUEST_BYTES_MAX {
            // As in etcd, which checks the size last.
            check::request(kind, request).map_err(|why| {
                status::refused(&Refusal { code: why.code, message: why.message.into_owned() })
            })?;
            return Err(status::REQUEST_TOO_LARGE.into());
        }
        self.check_rights(kind, request).await?;
        self.caller.count_command(self.node()).map_err(|why| status::of(&why))?;
        let node = self.caller.through(self.node());
        let applied = node.apply(&self.machine, kind.envelope(request).into()).await;
        match applied.map_err(|why| self.unchanged(&why))?.outcome {
            Outcome::Ok(answer) => Ok(answer),
            Outcome::Refused(refusal) => Err(status::refused(&refusal)),
            Outcome::Host(code) => {
                Err(Status::internal(status::ours(format_args!("the machine failed: {code:?}"))))
            }
        }
    }

    /// Queries the machine, and returns the bytes of its answer.
    pub(super) async fn query(
        &self,
        kind: Kind,
        request: &[u8],
        consistency: Consistency,
    ) -> Result<Bytes, Status> {
        // The status has only revisions, which are in every answer.
        if kind != Kind::Status {
            self.check_rights(kind, request).await?;
        }
        let node = self.caller.through(self.node());
        let answered = node.query(&self.machine, kind.envelope(request).into(), consistency).await;
        let answered = answered.map_err(|why| self.read_error(&why))?;
        answered.outcome.map_err(|refusal| status::refused(&refusal))
    }

    async fn check_rights(&self, kind: Kind, request: &[u8]) -> Result<(), Status> {
        let checked = self.caller.check_request(self.node(), &self.machine, kind, request).await;
        checked.map_err(|why| status::of(&why))
    }
}

/// Reads whatever state a replica has.
pub(super) const STALE: Consistency = Consistency::Local { min_index: Index(0) };

/// The consistency of a read that is `serializable` in etcd's sense, or not.
pub(super) fn consistency(serializable: bool) -> Consistency {
    if serializable { STALE } else { Consistency::Linearizable }
}

/// Converts a revision to the type that etcd's messages have.
pub(super) fn revision_of(revision: Revision) -> i64 {
    i64::try_from(revision.0).unwrap_or(i64::MAX)
}

/// The error for an answer of the machine that cannot be decoded.
pub(super) fn unexpected_response(why: impl std::fmt::Display) -> Status {
    Status::internal(status::ours(format_args!("the machine's answer does not read: {why}")))
}
