//! The gRPC service `Calls`: checks the rights to a machine's log and figures.

use tonic::{Request, Response};

use crate::access::Right;
use crate::api::auth::Caller;
use crate::api::{GrpcResult, GrpcServices, refused};
use crate::messages::calls::calls_server::Calls;
use crate::messages::calls::{
    GetFiguresRequest, GetFiguresResponse, ListHeaviestUsersRequest, ListHeaviestUsersResponse,
    ReadLogRequest, ReadLogResponse,
};

#[tonic::async_trait]
impl Calls for GrpcServices {
    async fn read_log(&self, request: Request<ReadLogRequest>) -> GrpcResult<ReadLogResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let request = request.into_inner();
        // Lines may show the data of any user, as the rows of tables do.
        caller.check(node, Right::Manage, &request.machine)?;
        caller.check(node, Right::Query, &request.machine)?;
        Ok(Response::new(node.machine_log(request).await.map_err(refused)?))
    }

    async fn list_heaviest_users(
        &self,
        _: Request<ListHeaviestUsersRequest>,
    ) -> GrpcResult<ListHeaviestUsersResponse> {
        Ok(Response::new(self.0.node.heaviest_users().await.map_err(refused)?))
    }

    async fn get_figures(&self, request: Request<GetFiguresRequest>) -> GrpcResult<GetFiguresResponse> {
        let (node, machine) = (&self.0.node, &request.get_ref().machine);
        Caller::of(request.extensions()).check_upkeep(node, machine)?;
        Ok(Response::new(node.function_figures(machine).await.map_err(refused)?))
    }
}
