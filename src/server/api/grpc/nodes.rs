//! The gRPC service `Nodes`: reports the status of nodes.

use tonic::{Request, Response};

use crate::api::auth::Caller;
use crate::api::{GrpcResult, GrpcServices, refused};
use crate::proto::convert;
use crate::proto::v1;
use crate::proto::v1::nodes_server::Nodes;

#[tonic::async_trait]
impl Nodes for GrpcServices {
    async fn status(&self, request: Request<v1::StatusRequest>) -> GrpcResult<v1::StatusResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        if caller.check_colleague(node).is_err() {
            // Clients need the version before they send an idempotency key.
            let cluster_version = node.catalog_version().0;
            return Ok(Response::new(v1::StatusResponse { cluster_version, ..Default::default() }));
        }
        let not_ready = self.0.check_ready().err().map(|error| error.to_string());
        let mut status = node.status();
        // The names of machines are only for those that may use them.
        status.machines.retain(|machine| caller.sees(node, &machine.name));
        status.outdated_machines.retain(|machine| caller.sees(node, machine));
        Ok(Response::new(convert::status(status, not_ready)))
    }

    async fn survey(&self, _request: Request<v1::SurveyRequest>) -> GrpcResult<v1::SurveyResponse> {
        // A node that has stopped serving reaches no other, and would blame them.
        self.0.node.check_alive().map_err(refused)?;
        let nodes = self.0.node.survey().await.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::SurveyResponse { nodes }))
    }
}
