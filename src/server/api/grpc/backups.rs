//! The gRPC service `Backups`: the steps of backups and restores.

use prost::Message;
use tonic::{Request, Response};

use crate::api::{GrpcResult, GrpcServices, audit, refused};
use crate::backup::{self, BackupEndpoint, ImportStep};
use crate::messages::backup::{
    ChangeFenceRequest, DescribeFenceRequest, ExportRequest, FenceStatus, ImportRequest, RestoreMachine,
    StepResponse,
};
use crate::proto::v1::backups_server::Backups;
use crate::proto::v1::{ReadAccountsRequest, ReadAccountsResponse};

#[tonic::async_trait]
impl Backups for GrpcServices {
    async fn export(&self, request: Request<ExportRequest>) -> GrpcResult<StepResponse> {
        let step = backup::step(request.into_inner().step).map_err(refused)?;
        self.0.node.export(step).await.map(Response::new).map_err(refused)
    }

    async fn read_accounts(&self, request: Request<ReadAccountsRequest>) -> GrpcResult<ReadAccountsResponse> {
        let (found, unchecked) =
            self.0.node.accounts_with(request.into_inner().machines).await.map_err(refused)?;
        let accounts = found.iter().map(|accounts| accounts.encode_to_vec().into()).collect();
        Ok(Response::new(ReadAccountsResponse { accounts, unchecked }))
    }

    async fn describe_fence(&self, request: Request<DescribeFenceRequest>) -> GrpcResult<FenceStatus> {
        self.0.node.describe_fence(request.into_inner().confirm).await.map(Response::new).map_err(refused)
    }

    async fn change_fence(&self, request: Request<ChangeFenceRequest>) -> GrpcResult<FenceStatus> {
        let change = backup::step(request.into_inner().change).map_err(refused)?;
        audit::note_details(format_args!("{change:x?}"));
        self.0.node.change_fence(change).await.map(Response::new).map_err(refused)
    }

    async fn import(&self, request: Request<ImportRequest>) -> GrpcResult<StepResponse> {
        let step = backup::step(request.into_inner().step).map_err(refused)?;
        match &step {
            ImportStep::Machine(RestoreMachine { machine: Some(machine), .. }) => {
                audit::note_machine(&machine.name)
            }
            ImportStep::Rules(rules) => audit::note_details(format_args!("{} users", rules.users.len())),
            ImportStep::Destination(_) => audit::note_details("a destination"),
            _ => {}
        }
        self.0.node.import(step).await.map(Response::new).map_err(refused)
    }
}
