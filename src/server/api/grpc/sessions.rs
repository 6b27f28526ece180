//! The gRPC service `Sessions`: opens and closes sessions. Their commands go through `Commands`; `Leases`
//! keeps them alive.

use std::time::Duration;

use tonic::{Request, Response};

use crate::api::auth::Caller;
use crate::api::{GrpcResult, GrpcServices, refused};
use crate::proto::v1;
use crate::proto::v1::sessions_server::Sessions;

#[tonic::async_trait]
impl Sessions for GrpcServices {
    async fn open(&self, request: Request<v1::OpenSessionRequest>) -> GrpcResult<v1::OpenSessionResponse> {
        let caller = Caller::of(request.extensions());
        let v1::OpenSessionRequest { machine, ttl_ms } = request.into_inner();
        caller.check_session(&self.0.node, &machine)?;
        let node = caller.through(&self.0.node);
        let opened = node.open_session(&machine, Duration::from_millis(ttl_ms)).await;
        Ok(Response::new(opened.map_err(|why| refused(caller.redact(&node, &machine, why)))?.into()))
    }

    async fn close(&self, request: Request<v1::CloseSessionRequest>) -> GrpcResult<v1::CloseSessionResponse> {
        let caller = Caller::of(request.extensions());
        let v1::CloseSessionRequest { machine, session } = request.into_inner();
        caller.check_session(&self.0.node, &machine)?;
        let node = if caller.is_stranger() { caller.through(&self.0.node) } else { self.0.node.clone() };
        let failed = |why| refused(caller.redact(&node, &machine, why));
        caller.check_revoke(&node, &machine, session).await.map_err(failed)?;
        node.close_session(&machine, session).await.map_err(failed)?;
        Ok(Response::new(v1::CloseSessionResponse {}))
    }
}
