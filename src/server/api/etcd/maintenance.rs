//! etcd's service `Maintenance`: status, hashes and snapshots. The node maintains its storage itself, so
//! there is nothing to defragment, and no quota that could raise an alarm.

use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::context::{EtcdContext, EtcdServices};
use super::pages::Pages;
use super::{CLUSTER_VERSION, VERSION, snapshot, status};
use crate::access::{Keys, Right};
use crate::api::GrpcResult;
use crate::error::Error;
use crate::id::NodeId;
use crate::messages::ReplicaLog;
use crate::proto::etcd::etcdserverpb as pb;
use crate::proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcd::etcdserverpb::downgrade_request::DowngradeAction;
use crate::proto::etcd::etcdserverpb::maintenance_server::Maintenance;

/// Hashed before the keys, so that the hash of no keys is not 0.
const HASHED_FIRST: &[u8] = b"keys";
/// The compacted revision that `HashKV` reports for a store that was never compacted.
const NEVER_COMPACTED: i64 = -1;

#[tonic::async_trait]
impl Maintenance for EtcdServices {
    type SnapshotStream = BoxStream<pb::SnapshotResponse>;

    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> GrpcResult<pb::AlarmResponse> {
        if request.get_ref().action() == AlarmAction::Activate {
            return Err(Status::unimplemented(status::ours("there are no alarms that a client could raise")));
        }
        // An alarm ends by itself, so a request to deactivate one changes nothing.
        let full =
            self.0.node().full_disks().into_iter().filter(|_| request.get_ref().action() == AlarmAction::Get);
        let alarms = full
            .map(|node| pb::AlarmMember { member_id: node.0, alarm: pb::AlarmType::Nospace.into() })
            .collect();
        Ok(Response::new(pb::AlarmResponse { header: self.0.header().await?, alarms }))
    }

    async fn status(&self, _: Request<pb::StatusRequest>) -> GrpcResult<pb::StatusResponse> {
        let etcd = &self.0;
        let (log, leader) = etcd.standing().await.map_err(|why| status::of(&why))?;
        let disk = etcd.node().report().await.disk.unwrap_or_default();
        let errors = match leader {
            Some(_) => Vec::new(),
            None => vec![status::NO_LEADER.text().to_owned()],
        };
        Ok(Response::new(pb::StatusResponse {
            header: etcd.header().await?,
            version: VERSION.to_owned(),
            db_size: disk.state_bytes as i64,
            leader: leader.unwrap_or_default().0,
            raft_index: log.committed,
            raft_term: log.term,
            raft_applied_index: log.applied,
            errors,
            db_size_in_use: disk.state_bytes as i64,
            is_learner: log.role == "learner",
            storage_version: CLUSTER_VERSION.to_owned(),
            db_size_quota: 0,
            downgrade_info: Some(pb::DowngradeInfo::default()),
        }))
    }

    async fn defragment(&self, _: Request<pb::DefragmentRequest>) -> GrpcResult<pb::DefragmentResponse> {
        Ok(Response::new(pb::DefragmentResponse::default()))
    }

    async fn hash(&self, _: Request<pb::HashRequest>) -> GrpcResult<pb::HashResponse> {
        let (revision, hash) = self.0.as_node().hash_at(0).await?;
        let header = Some(self.0.header_at(revision));
        Ok(Response::new(pb::HashResponse { header, hash }))
    }

    /// As in etcd, a negative revision gives the hash of an empty store.
    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> GrpcResult<pb::HashKvResponse> {
        let (hash_revision, hash) = match request.get_ref().revision {
            before_all if before_all < 0 => (before_all, crc32fast::hash(HASHED_FIRST)),
            asked => self.0.as_node().hash_at(asked).await?,
        };
        let state = self.0.state().await?;
        let revision = state.header.unwrap_or_default().revision;
        let compacted = state.compact_revision;
        Ok(Response::new(pb::HashKvResponse {
            header: Some(self.0.header_at(revision)),
            hash,
            compact_revision: if compacted == 0 { NEVER_COMPACTED } else { compacted },
            hash_revision,
        }))
    }

    async fn snapshot(&self, request: Request<pb::SnapshotRequest>) -> GrpcResult<Self::SnapshotStream> {
        let etcd = self.0.called_by(request.extensions());
        etcd.caller
            .check_keys(etcd.node(), Right::Read, &etcd.machine, [Keys::ALL])
            .map_err(|refusal| status::of_refusal(&refusal))?;
        Ok(Response::new(Box::pin(snapshot::take(etcd).await?)))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> GrpcResult<pb::MoveLeaderResponse> {
        let (etcd, node) = (&self.0, self.0.node());
        if etcd.replica().and_then(|replica| replica.leader) != Some(node.id()) {
            return Err(status::NOT_LEADER.into());
        }
        let target = NodeId(request.get_ref().target_id);
        if !node.members().iter().any(|member| member.node == target) {
            return Err(status::BAD_TRANSFEREE.into());
        }
        let moved = node.transfer_leader(Some(&etcd.machine), &target.to_string()).await;
        moved.map_err(|why| match why {
            // The node has no replica that could lead.
            Error::Invalid(_) => status::BAD_TRANSFEREE.into(),
            why => status::of(&why),
        })?;
        Ok(Response::new(pb::MoveLeaderResponse::default()))
    }

    async fn downgrade(&self, request: Request<pb::DowngradeRequest>) -> GrpcResult<pb::DowngradeResponse> {
        match request.get_ref().action() {
            DowngradeAction::Cancel => Err(status::NO_DOWNGRADE.into()),
            DowngradeAction::Validate | DowngradeAction::Enable => Err(Status::unimplemented(status::ours(
                "the version of etcd's API has nothing to do with that of the nodes",
            ))),
        }
    }
}

impl EtcdContext {
    /// Returns the status of the machine's log on this node, and the leader that this node knows. A node
    /// without a replica reports the leader's log, or that of the replica that has applied most.
    async fn standing(&self) -> Result<(ReplicaLog, Option<NodeId>), Error> {
        self.node().check_started()?;
        let machine = self.node().machine(&self.machine)?;
        if let Some(replica) = machine.replica {
            return Ok((self.node().replica_log(machine.group).await?, replica.leader));
        }
        let replicas = self.node().replicas(&self.machine).await?;
        let logs = replicas.into_iter().filter_map(|replica| Some((replica.log.ok()?, replica.node)));
        let found = logs.max_by_key(|(log, _)| (log.role == "leader", log.term, log.applied));
        let (log, node) = found.ok_or_else(|| {
            Error::Unavailable(format!("no node with a replica of {:?} can be reached", self.machine))
        })?;
        let leader = (log.role == "leader").then_some(node);
        Ok((log, leader))
    }

    /// Returns a revision (`revision`, or for 0 the present one) and a hash of all keys at it. The hash is
    /// the same on every node.
    async fn hash_at(&self, revision: i64) -> Result<(i64, u32), Status> {
        let mut pages = Pages::of_all(self, revision).await?;
        let mut hash = crc32fast::Hasher::new();
        hash.update(HASHED_FIRST);
        while let Some(page) = pages.next().await? {
            for pair in page.kvs {
                hash.update(&prost::Message::encode_to_vec(&pair));
            }
        }
        Ok((pages.revision(), hash.finalize()))
    }
}
