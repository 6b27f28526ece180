//! The gRPC service `Outboxes`: lists, retries and drops the entries of outboxes, and pauses them.

use tonic::{Request, Response, Status};

use crate::access::Right;
use crate::api::auth::Caller;
use crate::api::{GrpcResult, GrpcServices, audit, refused};
use crate::error::Error;
use crate::messages::{OutboxChange, OutboxPage};
use crate::node::Repair;
use crate::proto::v1;
use crate::proto::v1::outboxes_server::Outboxes;

impl GrpcServices {
    async fn repair(
        &self,
        request: Request<v1::ChangeOutboxRequest>,
        repair: Repair,
    ) -> GrpcResult<OutboxChange> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::ChangeOutboxRequest { machine, ids, sweep } = request.into_inner();
        caller.check(node, Right::Manage, &machine)?;
        let change = match (sweep, ids.is_empty()) {
            (None, false) => {
                audit::note_details(format_args!("the entries {ids:?}"));
                node.repair_outbox(&machine, repair, ids).await.map(|ids| OutboxChange { ids, next: None })
            }
            (Some(sweep), true) => {
                let scope = if sweep.failed_only { "the failed entries" } else { "all entries" };
                audit::note_details(scope);
                let swept = node.sweep_outbox(&machine, repair, sweep).await;
                swept.inspect(|change| audit::note_details(format_args!("{scope}: {:?}", change.ids)))
            }
            _ => Err(Error::Invalid("the request needs either `ids` or `sweep`".into())),
        };
        change.map(Response::new).map_err(refused)
    }

    async fn set_paused(&self, caller: Caller, machine: &str, is_paused: bool) -> Result<(), Status> {
        caller.check(&self.0.node, Right::Manage, machine)?;
        self.0.node.set_outbox_paused(machine, is_paused).await.map_err(refused)
    }
}

#[tonic::async_trait]
impl Outboxes for GrpcServices {
    async fn list(&self, request: Request<v1::ListOutboxRequest>) -> GrpcResult<OutboxPage> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::ListOutboxRequest { machine, failed, after, limit } = request.into_inner();
        caller.check(node, Right::Manage, &machine)?;
        caller.check(node, Right::Query, &machine)?;
        node.outbox_page(&machine, failed, after, limit).await.map(Response::new).map_err(refused)
    }

    async fn retry(&self, request: Request<v1::ChangeOutboxRequest>) -> GrpcResult<OutboxChange> {
        self.repair(request, Repair::Retry).await
    }

    async fn drop(&self, request: Request<v1::ChangeOutboxRequest>) -> GrpcResult<OutboxChange> {
        self.repair(request, Repair::Drop).await
    }

    async fn pause(&self, request: Request<v1::PauseOutboxRequest>) -> GrpcResult<v1::PauseOutboxResponse> {
        self.set_paused(Caller::of(request.extensions()), &request.get_ref().machine, true).await?;
        Ok(Response::new(v1::PauseOutboxResponse {}))
    }

    async fn resume(
        &self,
        request: Request<v1::ResumeOutboxRequest>,
    ) -> GrpcResult<v1::ResumeOutboxResponse> {
        self.set_paused(Caller::of(request.extensions()), &request.get_ref().machine, false).await?;
        Ok(Response::new(v1::ResumeOutboxResponse {}))
    }
}
