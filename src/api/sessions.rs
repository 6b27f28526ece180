//! The gRPC service `Sessions`: opens and closes sessions. Their commands go through `Commands`; `Leases`
//! keeps them alive.

use std::sync::Arc;
use std::time::Duration;

use tonic::{Request, Response, Status};

use super::auth::Caller;
use super::{ServiceContext, refused};
use crate::proto::v1;
use crate::proto::v1::sessions_server::Sessions;

/// Implements the gRPC service `Sessions`.
pub struct SessionsService {
    context: Arc<ServiceContext>,
}

impl SessionsService {
    /// Creates the service of a node.
    pub fn new(context: Arc<ServiceContext>) -> SessionsService {
        SessionsService { context }
    }
}

#[tonic::async_trait]
impl Sessions for SessionsService {
    async fn open(
        &self,
        request: Request<v1::OpenSessionRequest>,
    ) -> Result<Response<v1::OpenSessionResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let v1::OpenSessionRequest { machine, ttl_ms } = request.into_inner();
        caller.check_session(&self.context.node, &machine)?;
        let node = caller.through(&self.context.node);
        let opened = node.open_session(&machine, Duration::from_millis(ttl_ms)).await;
        Ok(Response::new(opened.map_err(refused)?.into()))
    }

    async fn close(
        &self,
        request: Request<v1::CloseSessionRequest>,
    ) -> Result<Response<v1::CloseSessionResponse>, Status> {
        let caller = Caller::of(request.extensions());
        let v1::CloseSessionRequest { machine, session } = request.into_inner();
        caller.check_session(&self.context.node, &machine)?;
        caller.check_revoke(&self.context.node, &machine, session).await.map_err(refused)?;
        self.context.node.close_session(&machine, session).await.map_err(refused)?;
        Ok(Response::new(v1::CloseSessionResponse {}))
    }
}
