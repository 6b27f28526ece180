//! The gRPC service `Replays`: records replay files.

use tonic::{Request, Response};

use crate::access::Right;
use crate::api::auth::Caller;
use crate::api::{GrpcResult, GrpcServices, audit, refused};
use crate::node::{ReplayAnswer, ReplayQuery};
use crate::proto::v1::replays_server::Replays;
use crate::proto::v1::{RecordReplayRequest, RecordReplayResponse};

#[tonic::async_trait]
impl Replays for GrpcServices {
    async fn record(&self, request: Request<RecordReplayRequest>) -> GrpcResult<RecordReplayResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let RecordReplayRequest { machine, from, to, crash, module, all_rows } = request.into_inner();
        caller.check(node, Right::Manage, &machine)?;
        caller.check(node, Right::Query, &machine)?;
        let module = match module.as_str() {
            "" => None,
            name => {
                let digest = self.0.module_digest(name).await.map_err(refused)?;
                Some(node.find_module(digest).await.map_err(refused)?.digest.0.to_vec())
            }
        };
        let query = ReplayQuery { machine, from, to, crash, module, all_rows };
        let ReplayAnswer { file, from, to, inputs, crashes, rows } =
            node.record_replay(query).await.map_err(refused)?;
        let scope = if all_rows { "all " } else { "" };
        audit::note_details(format_args!("index {from} to {to}: {inputs} inputs, {scope}{rows} rows"));
        Ok(Response::new(RecordReplayResponse { file, from, to, inputs, crashes, rows }))
    }
}
