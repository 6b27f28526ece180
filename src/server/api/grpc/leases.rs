//! The gRPC service `Leases`: grants, renews, revokes and lists leases.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::stream::TryStreamExt;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Streaming};

use super::commands::{StreamMachine, bounds, failure};
use crate::access::Right;
use crate::api::audit::{StreamEntries, code_of_result};
use crate::api::auth::Caller;
use crate::api::in_flight::{InFlight, cutoff};
use crate::api::{GrpcResult, GrpcServices, refused};
use crate::error::Error;
use crate::messages::{LeaseInfo, LeasePage};
use crate::node::Node;
use crate::proto::v1::leases_server::Leases;
use crate::proto::v1::{self, keep_alive_response};

/// Bytes that a lease's id counts against the limit of its stream.
const LEASE_BYTES: usize = 8;
/// Bytes that the rest of a message counts.
const REQUEST_BYTES: usize = 64;

#[tonic::async_trait]
impl Leases for GrpcServices {
    type KeepAliveStream = BoxStream<v1::KeepAliveResponse>;

    async fn grant(&self, request: Request<v1::GrantLeaseRequest>) -> GrpcResult<v1::GrantLeaseResponse> {
        let caller = Caller::of(request.extensions());
        let v1::GrantLeaseRequest { machine, ttl_ms, id } = request.into_inner();
        caller.check_grant(&self.0.node, &machine)?;
        let node = caller.through(&self.0.node);
        let id = node.grant_lease(&machine, ttl_ms, id).await.map_err(refused)?;
        Ok(Response::new(v1::GrantLeaseResponse { id }))
    }

    async fn renew(&self, request: Request<v1::RenewLeasesRequest>) -> GrpcResult<v1::RenewLeasesResponse> {
        let client = (self.0.node.clone(), Caller::of(request.extensions()));
        let v1::RenewLeasesRequest { machine, leases } = request.into_inner();
        let ttls_ms = renew(client, Ok(machine.into()), leases).await.map_err(refused)?;
        Ok(Response::new(v1::RenewLeasesResponse { ttls_ms }))
    }

    async fn keep_alive(
        &self,
        requests: Request<Streaming<v1::KeepAliveRequest>>,
    ) -> GrpcResult<Self::KeepAliveStream> {
        let client = (self.0.node.clone(), Caller::of(requests.extensions()));
        let entries = StreamEntries::of_call();
        let mut addressee = StreamMachine::default();
        let begin = move |request: v1::KeepAliveRequest| {
            let v1::RenewLeasesRequest { machine, leases } = request.renew.unwrap_or_default();
            let bytes = REQUEST_BYTES + leases.len() * LEASE_BYTES;
            let renewing = renew(client.clone(), addressee.follow(&machine), leases);
            (bytes, entries.follow(renewing, code_of_result).map(move |renewed| (request.id, renewed)))
        };
        let cutoff = cutoff(&self.0, requests.extensions().get());
        let answers = InFlight::new(requests.into_inner(), bounds(&self.0), cutoff, begin);
        let node = self.0.node.clone();
        Ok(Response::new(Box::pin(answers.map_ok(move |(id, renewed)| answer(&node, id, renewed)))))
    }

    async fn revoke(&self, request: Request<v1::RevokeLeaseRequest>) -> GrpcResult<v1::RevokeLeaseResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::RevokeLeaseRequest { machine, id } = request.into_inner();
        caller.check_revoke(node, &machine, id).await.map_err(refused)?;
        node.revoke_lease(&machine, id).await.map_err(refused)?;
        Ok(Response::new(v1::RevokeLeaseResponse {}))
    }

    async fn get(&self, request: Request<v1::GetLeaseRequest>) -> GrpcResult<LeaseInfo> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::GetLeaseRequest { machine, id } = request.into_inner();
        caller.check_lease(node, Right::Read, &machine, id).await.map_err(refused)?;
        Ok(Response::new(node.lease(&machine, id).await.map_err(refused)?))
    }

    async fn list(&self, request: Request<v1::ListLeasesRequest>) -> GrpcResult<LeasePage> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::ListLeasesRequest { machine, after, limit } = request.into_inner();
        caller.check_all_leases(node, &machine)?;
        Ok(Response::new(node.leases(&machine, after, limit).await.map_err(refused)?))
    }
}

impl Caller {
    /// Checks that the user may end a lease or a session. The session of another user needs the right
    /// `lease`.
    ///
    /// # Errors
    /// `Denied`; `NotFound` if there is no lease to decide by: one that is granted next must not be ended.
    pub(in crate::api) async fn check_revoke(
        &self,
        node: &Node,
        machine: &str,
        id: u64,
    ) -> Result<(), Error> {
        if self.has_only_own_sessions(node, machine) {
            return self.check_own_session(node, machine, id).await;
        }
        if self.check(node, Right::Lease, machine).is_ok() {
            return Ok(());
        }
        self.check_seen(node, machine)?;
        self.check_owner(machine, id, &node.lease(machine, id).await?.owner)?;
        self.check_lease(node, Right::Write, machine, id).await
    }

    /// Checks that the lease `id` is not the session of another user. `owner` is empty if it has none.
    pub(in crate::api) fn check_owner(&self, machine: &str, id: u64, owner: &str) -> Result<(), Error> {
        if owner.is_empty() || self.name() == Some(owner) {
            return Ok(());
        }
        Err(Error::Denied(format!(
            "session {id} of {machine:?} belongs to another user: this needs the right `lease`"
        )))
    }
}

async fn renew(
    (node, caller): (Node, Caller),
    machine: Result<Arc<str>, Error>,
    leases: Vec<u64>,
) -> Result<Vec<u64>, Error> {
    let machine = machine?;
    let node = if caller.is_stranger() { caller.through(&node) } else { node };
    let redact = |error| caller.redact(&node, &machine, error);
    caller.check_leases(&node, Right::Write, &machine, &leases).await.map_err(redact)?;
    node.renew_leases(&machine, &leases).await.map_err(redact)
}

fn answer(node: &Node, id: u64, renewed: Result<Vec<u64>, Error>) -> v1::KeepAliveResponse {
    let result = match renewed {
        Ok(ttls_ms) => keep_alive_response::Result::Renewed(v1::RenewLeasesResponse { ttls_ms }),
        Err(error) => keep_alive_response::Result::Failure(failure(node, &error)),
    };
    v1::KeepAliveResponse { id, result: Some(result) }
}
