//! etcd's service `Lock`: the client that is first in the queue for a name holds the lock.

use tonic::{Request, Response};

use super::concurrency::LockQueue;
use super::context::EtcdServices;
use crate::api::GrpcResult;
use crate::proto::etcd::v3lockpb as pb;
use crate::proto::etcd::v3lockpb::lock_server::Lock;

#[tonic::async_trait]
impl Lock for EtcdServices {
    async fn lock(&self, request: Request<pb::LockRequest>) -> GrpcResult<pb::LockResponse> {
        let store = LockQueue(self.0.called_by(request.extensions()));
        let pb::LockRequest { name, lease } = request.into_inner();
        let lease = store.lease(lease).await?;
        let entry = store.take_place(&name, b"", lease).await?;
        let header = self.0.until_stop(store.wait_or_leave(&name, &entry)).await?;
        Ok(Response::new(pb::LockResponse { header, key: entry.key.into() }))
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> GrpcResult<pb::UnlockResponse> {
        let store = LockQueue(self.0.called_by(request.extensions()));
        let header = store.delete(&request.get_ref().key).await?;
        Ok(Response::new(pb::UnlockResponse { header }))
    }
}
