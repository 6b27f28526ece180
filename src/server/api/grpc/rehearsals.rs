//! The gRPC service `Rehearsals`: tries upgrades on copies of machines.

use tonic::{Request, Response, Status};

use crate::access::Right;
use crate::api::auth::Caller;
use crate::api::{GrpcResult, GrpcServices, audit, refused};
use crate::error::Error;
use crate::id::NodeId;
use crate::proto::v1::rehearsals_server::Rehearsals;
use crate::proto::v1::{self, RehearsalId, RehearsalProgress};

impl GrpcServices {
    /// A rehearsal runs the caller's code on the machine's state, and its report shows any of that state.
    fn check(&self, caller: &Caller, machine: &str) -> Result<(), Status> {
        caller.check(&self.0.node, Right::Manage, machine)?;
        Ok(caller.check(&self.0.node, Right::Query, machine)?)
    }

    fn checked(&self, caller: &Caller, id: Option<RehearsalId>) -> Result<(String, (NodeId, u64)), Status> {
        self.check(caller, id.as_ref().map_or("", |id| id.machine.as_str()))?;
        let missing = || refused(Error::Invalid("the request needs the `id` that `Start` returned".into()));
        let RehearsalId { machine, node, number } = id.ok_or_else(missing)?;
        Ok((machine, (NodeId(node), number)))
    }
}

#[tonic::async_trait]
impl Rehearsals for GrpcServices {
    async fn start(
        &self,
        request: Request<v1::StartRehearsalRequest>,
    ) -> GrpcResult<v1::StartRehearsalResponse> {
        let wrap = |it| v1::StartWithInvariantsRequest { rehearsal: Some(it), invariants: Vec::new() };
        self.start_with_invariants(request.map(wrap)).await
    }

    async fn start_with_invariants(
        &self,
        request: Request<v1::StartWithInvariantsRequest>,
    ) -> GrpcResult<v1::StartRehearsalResponse> {
        let caller = Caller::of(request.extensions());
        let v1::StartWithInvariantsRequest { rehearsal, invariants } = request.into_inner();
        let v1::StartRehearsalRequest { machine, module, argument, follow } = rehearsal.unwrap_or_default();
        self.check(&caller, &machine)?;
        let (bytes, bytes_max) = (argument.len() as u64, self.0.limits.command_bytes_max);
        if bytes > bytes_max {
            return Err(refused(Error::TooLarge(format!(
                "the argument has {bytes} bytes, the limit is {bytes_max}: raise `limits.command_bytes_max`"
            ))));
        }
        let module = self.0.module_digest(&module).await.map_err(refused)?;
        audit::note_details(format_args!("the module {module}{}", if follow { ", following" } else { "" }));
        let started = caller
            .through(&self.0.node)
            .start_rehearsal(&machine, module, argument, follow, invariants)
            .await;
        let (node, number) = started.map_err(refused)?;
        let id = Some(RehearsalId { machine, node: node.0, number });
        Ok(Response::new(v1::StartRehearsalResponse { id }))
    }

    async fn poll(&self, request: Request<v1::PollRehearsalRequest>) -> GrpcResult<RehearsalProgress> {
        let caller = Caller::of(request.extensions());
        let v1::PollRehearsalRequest { id, seen } = request.into_inner();
        let (machine, place) = self.checked(&caller, id)?;
        let (sequence, report) = self.0.node.poll_rehearsal(&machine, place, seen).await.map_err(refused)?;
        Ok(Response::new(RehearsalProgress { sequence, report }))
    }

    async fn stop(&self, request: Request<v1::StopRehearsalRequest>) -> GrpcResult<RehearsalProgress> {
        let (machine, place) = self.checked(&Caller::of(request.extensions()), request.into_inner().id)?;
        let (sequence, report) = self.0.node.stop_rehearsal(&machine, place).await.map_err(refused)?;
        Ok(Response::new(RehearsalProgress { sequence, report }))
    }
}
