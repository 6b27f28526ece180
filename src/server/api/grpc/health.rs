//! gRPC's health service for load balancers and probes, the same on the client port and on the port of the
//! etcd API.
//!
//! `Check` reads the node's state when it is called. `Watch` reports each change, and ends with an error when
//! the node stops, so that clients connect to another one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::api::{GrpcResult, ServiceContext};

/// How often the node's state is read for `Watch` streams.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Implements gRPC's health service.
pub struct NodeHealth {
    context: Arc<ServiceContext>,
    /// Names of the services that it knows. The empty one is the node as a whole.
    services: &'static [&'static str],
    status: watch::Receiver<ServingStatus>,
}

impl NodeHealth {
    /// Creates the health service for `services`, which all have the status of the node.
    pub fn server(
        context: &Arc<ServiceContext>,
        services: &'static [&'static str],
    ) -> HealthServer<NodeHealth> {
        let (report, status) = watch::channel(status(context));
        tokio::spawn(context.node.supervised(follow(context.clone(), report)));
        HealthServer::new(NodeHealth { context: context.clone(), services, status })
    }

    fn knows(&self, request: &Request<HealthCheckRequest>) -> bool {
        self.services.contains(&request.get_ref().service.as_str())
    }
}

fn status(context: &ServiceContext) -> ServingStatus {
    match context.check_ready() {
        Ok(()) => ServingStatus::Serving,
        Err(_) => ServingStatus::NotServing,
    }
}

/// Keeps `report` in step with the node until the server stops.
async fn follow(context: Arc<ServiceContext>, report: watch::Sender<ServingStatus>) {
    loop {
        let status = status(&context);
        report.send_if_modified(|known| std::mem::replace(known, status) != status);
        if *context.stop.borrow() {
            return;
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK_INTERVAL) => {}
            () = context.node.draining_started(), if !context.node.is_leaving() => {}
            () = context.stopping() => {}
        }
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for NodeHealth {
    type WatchStream = BoxStream<HealthCheckResponse>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> GrpcResult<HealthCheckResponse> {
        match self.knows(&request) {
            true => Ok(Response::new(response(status(&self.context)))),
            false => Err(Status::not_found("unknown service")),
        }
    }

    /// A service that is unknown may appear later: gRPC demands that the stream reports `SERVICE_UNKNOWN` and
    /// stays open.
    async fn watch(&self, request: Request<HealthCheckRequest>) -> GrpcResult<Self::WatchStream> {
        let statuses: BoxStream<HealthCheckResponse> = match self.knows(&request) {
            true => Box::pin(WatchStream::new(self.status.clone()).map(|status| Ok(response(status)))),
            false => Box::pin(stream::iter([Ok(response(ServingStatus::ServiceUnknown))])),
        };
        Ok(Response::new(Box::pin(statuses.chain(stream::pending()))))
    }
}
