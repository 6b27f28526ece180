//! etcd's service `Election`: the candidate that is first in the queue for a name leads. The value of its key
//! is what it proclaims.

use crate::kv::messages::{
    DeleteRangeRequest, KeyValue, PutRequest, Request as Step, ResponseHeader, TxnRequest,
};
use futures_util::stream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::concurrency::{LockQueue, QueueEntry, created_at, prefix, step, to_status};
use super::context::EtcdServices;
use crate::api::GrpcResult;
use crate::id::Revision;
use crate::messages::{KeySpan, WatchSpec, Watched};
use crate::node::watches::Watch;
use crate::proto::etcd::v3electionpb as pb;
use crate::proto::etcd::v3electionpb::election_server::Election;

#[tonic::async_trait]
impl Election for EtcdServices {
    type ObserveStream = BoxStream<pb::LeaderResponse>;

    async fn campaign(&self, request: Request<pb::CampaignRequest>) -> GrpcResult<pb::CampaignResponse> {
        let store = LockQueue(self.0.called_by(request.extensions()));
        let pb::CampaignRequest { name, lease, value } = request.into_inner();
        let lease = store.lease(lease).await?;
        let entry = store.take_place(&name, &value, lease).await?;
        if entry.value != *value {
            store.proclaim(&entry.key, entry.revision, lease, &value).await?;
        }
        let header = self.0.until_stop(store.wait_or_leave(&name, &entry)).await?;
        let QueueEntry { key, revision, .. } = entry;
        let leader = pb::LeaderKey { name, key: key.into(), rev: revision, lease };
        Ok(Response::new(pb::CampaignResponse { header, leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<pb::ProclaimRequest>) -> GrpcResult<pb::ProclaimResponse> {
        let store = LockQueue(self.0.called_by(request.extensions()));
        let pb::ProclaimRequest { leader, value } = request.into_inner();
        let leader = named(leader)?;
        let header = store.proclaim(&leader.key, leader.rev, leader.lease, &value).await?;
        Ok(Response::new(pb::ProclaimResponse { header }))
    }

    async fn leader(&self, request: Request<pb::LeaderRequest>) -> GrpcResult<pb::LeaderResponse> {
        let store = LockQueue(self.0.called_by(request.extensions()));
        let found = store.first(&prefix(&request.get_ref().name)).await?;
        match found.kvs.into_iter().next() {
            Some(kv) => Ok(Response::new(pb::LeaderResponse { header: found.header, kv: Some(kv) })),
            None => Err(Status::unknown("election: no leader")),
        }
    }

    async fn observe(&self, request: Request<pb::LeaderRequest>) -> GrpcResult<Self::ObserveStream> {
        let observer = Observer {
            store: LockQueue(self.0.called_by(request.extensions())),
            prefix: prefix(&request.get_ref().name),
            watch: None,
            last_reported: None,
        };
        let leaders = stream::try_unfold(observer, |mut observer| async move {
            let leader = observer.next().await?;
            Ok::<_, Status>(Some((leader, observer)))
        });
        Ok(Response::new(Box::pin(leaders)))
    }

    async fn resign(&self, request: Request<pb::ResignRequest>) -> GrpcResult<pb::ResignResponse> {
        let store = LockQueue(self.0.called_by(request.extensions()));
        let leader = named(request.into_inner().leader)?;
        let delete = DeleteRangeRequest { key: leader.key.to_vec(), ..DeleteRangeRequest::default() };
        let txn = TxnRequest {
            compare: vec![created_at(&leader.key, leader.rev)],
            success: vec![step(Step::RequestDeleteRange(delete))],
            failure: Vec::new(),
        };
        let done = store.txn(&txn).await?;
        Ok(Response::new(pb::ResignResponse { header: done.header }))
    }
}

fn named(leader: Option<pb::LeaderKey>) -> Result<pb::LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

impl LockQueue {
    /// Writes the value that a leader proclaims, if it still leads.
    async fn proclaim(
        &self,
        key: &[u8],
        revision: i64,
        lease: i64,
        value: &[u8],
    ) -> Result<Option<ResponseHeader>, Status> {
        let put = PutRequest { key: key.to_vec(), value: value.to_vec(), lease, ..PutRequest::default() };
        let txn = TxnRequest {
            compare: vec![created_at(key, revision)],
            success: vec![step(Step::RequestPut(put))],
            failure: Vec::new(),
        };
        let done = self.txn(&txn).await?;
        if !done.succeeded {
            return Err(Status::unknown("election: not leader"));
        }
        Ok(done.header)
    }
}

/// Reports the leader and its value each time that one of them changes.
struct Observer {
    store: LockQueue,
    prefix: Vec<u8>,
    /// Begins at the revision after the last read.
    watch: Option<Watch>,
    /// The key and revision that were reported last.
    last_reported: Option<(Vec<u8>, i64)>,
}

impl Observer {
    async fn next(&mut self) -> Result<pb::LeaderResponse, Status> {
        loop {
            let found = self.store.first(&self.prefix).await?;
            let (header, leader) = (found.header, found.kvs.into_iter().next());
            if let Some(kv) = leader.filter(|kv| self.is_unreported(kv)) {
                self.last_reported = Some((kv.key.clone(), kv.mod_revision));
                return Ok(pb::LeaderResponse { header, kv: Some(kv) });
            }
            self.wait(header.unwrap_or_default().revision).await?;
        }
    }

    fn is_unreported(&self, kv: &KeyValue) -> bool {
        self.last_reported
            .as_ref()
            .is_none_or(|(key, revision)| *key != kv.key || *revision != kv.mod_revision)
    }

    /// Waits for a change of the keys after the revision `seen`.
    async fn wait(&mut self, seen: i64) -> Result<(), Status> {
        let seen = Revision(seen.unsigned_abs());
        let mut watch = match self.watch.take() {
            Some(watch) => watch,
            None => {
                let spec = WatchSpec::of(KeySpan::prefix(self.prefix.clone()).map_err(to_status)?);
                let spec = WatchSpec { from: Some(seen.next()), ..spec };
                let etcd = &self.store.0;
                etcd.node().watch_as_etcd(&etcd.machine, spec).await.map_err(to_status)?
            }
        };
        loop {
            match watch.next().await.map_err(to_status)? {
                Watched::Events(events) if events.revision > seen => break,
                Watched::Events(_) | Watched::Progress(_) => {}
            }
        }
        self.watch = Some(watch);
        Ok(())
    }
}
