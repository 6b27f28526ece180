//! The gRPC service `Members`: lists and changes the nodes of the cluster.

use tonic::{Request, Response};

use crate::address;
use crate::api::{GrpcResult, GrpcServices, audit, refused};
use crate::config::{check_address, check_node_name};
use crate::error::Error;
use crate::messages::{ClusterUpgrade, JoinRequest};
use crate::node::{PromotionRequest, StandbyReport};
use crate::proto::v1;
use crate::proto::v1::members_server::Members;

fn introduction(request: v1::JoinRequest) -> Result<JoinRequest, Error> {
    check_node_name(&request.name).map_err(Error::Invalid)?;
    check_address(&request.peer_address).map_err(Error::Invalid)?;
    if request.node == 0 {
        return Err(Error::Invalid("a node's id cannot be 0".into()));
    }
    Ok(request.into())
}

#[deny(clippy::missing_trait_methods, reason = "the defaults only refuse")]
#[tonic::async_trait]
impl Members for GrpcServices {
    async fn list(&self, _request: Request<v1::ListMembersRequest>) -> GrpcResult<v1::ListMembersResponse> {
        let node = &self.0.node;
        let members = node.members().into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListMembersResponse { cluster: node.cluster(), members }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> GrpcResult<v1::JoinResponse> {
        let node = introduction(request.into_inner()).map_err(refused)?;
        audit::note_details(format_args!("the node {:?}", node.name));
        let invitation = self.0.node.introduce(node).await.map_err(refused)?;
        Ok(Response::new(invitation.into()))
    }

    async fn get_authority(&self, _request: Request<v1::GetAuthorityRequest>) -> GrpcResult<v1::Authority> {
        let authority = self.0.node.authority();
        // Otherwise anybody could take the key now, and use it once the cluster is closed.
        let knows_caller = self.0.node.has_rules() || self.0.requires_certificates;
        if !knows_caller || !authority.is_in_use() {
            let why = "this node has no authority to pass on, because its cluster has no users, or no \
                certificates of its own making: see `statehouse cluster close --help`";
            return Err(refused(Error::FailedPrecondition(why.into())));
        }

        let (certificate, key) = authority.read().map_err(refused)?;
        Ok(Response::new(v1::Authority { certificate, key }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> GrpcResult<v1::RemoveMemberResponse> {
        let name = request.into_inner().name;
        audit::note_details(format_args!("the node {name:?}"));
        self.0.node.remove_member(&name).await.map_err(refused)?;
        Ok(Response::new(v1::RemoveMemberResponse {}))
    }

    async fn update(
        &self,
        request: Request<v1::UpdateMemberRequest>,
    ) -> GrpcResult<v1::UpdateMemberResponse> {
        let v1::UpdateMemberRequest { name, peer_address } = request.into_inner();
        audit::note_details(format_args!("the node {name:?} at {peer_address:?}"));
        let address = address::host_and_port(&peer_address).and_then(|address| address::advertised(&address));
        let address = address.map_err(|why| refused(Error::Invalid(why)))?;
        self.0.node.update_member(&name, address).await.map_err(refused)?;
        Ok(Response::new(v1::UpdateMemberResponse {}))
    }

    async fn promote(
        &self,
        request: Request<v1::PromoteMemberRequest>,
    ) -> GrpcResult<v1::PromoteMemberResponse> {
        let name = request.into_inner().name;
        audit::note_details(format_args!("the node {name:?}"));
        self.0.node.promote_member(&name).await.map_err(refused)?;
        Ok(Response::new(v1::PromoteMemberResponse {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> GrpcResult<v1::TransferLeaderResponse> {
        let v1::TransferLeaderRequest { machine, to } = request.into_inner();
        audit::note_machine(&machine);
        audit::note_details(format_args!("to the node {to:?}"));
        let machine = Some(machine.as_str()).filter(|machine| !machine.is_empty());
        self.0.node.transfer_leader(machine, &to).await.map_err(refused)?;
        Ok(Response::new(v1::TransferLeaderResponse {}))
    }

    async fn describe_upgrade(
        &self,
        _request: Request<v1::DescribeUpgradeRequest>,
    ) -> GrpcResult<ClusterUpgrade> {
        Ok(Response::new(self.0.node.cluster_upgrade()))
    }

    async fn finalize_upgrade(
        &self,
        _request: Request<v1::FinalizeUpgradeRequest>,
    ) -> GrpcResult<ClusterUpgrade> {
        self.0.node.finalize_described().await.map(Response::new).map_err(refused)
    }

    async fn describe_standby(
        &self,
        _request: Request<v1::DescribeStandbyRequest>,
    ) -> GrpcResult<v1::StandbyStatus> {
        let node = &self.0.node;
        let status = node.standby_report().map(|report| standby_status(report, node.is_standby()));
        Ok(Response::new(status.unwrap_or_default()))
    }

    async fn promote_standby(
        &self,
        request: Request<v1::PromoteStandbyRequest>,
    ) -> GrpcResult<v1::PromoteStandbyResponse> {
        let v1::PromoteStandbyRequest { accept_data_loss, without_machines } = request.into_inner();
        let request = PromotionRequest { accept_data_loss, without_machines };
        let promotion = self.0.node.promote_standby(request).await.map_err(refused)?;
        Ok(Response::new(v1::PromoteStandbyResponse {
            status: Some(standby_status(promotion.report, false)),
            paused_outboxes: promotion.paused_outboxes,
            warnings: promotion.warnings,
        }))
    }
}

fn standby_status(report: StandbyReport, is_standby: bool) -> v1::StandbyStatus {
    let StandbyReport { record, complete_ms, lag_ms, problem } = report;
    let (cluster, location) = (record.cluster, record.location.clone());
    v1::StandbyStatus { is_standby, cluster, location, complete_ms, lag_ms, problem }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_request_is_validated() {
        let request = |node, name: &str, peer_address: &str| v1::JoinRequest {
            node,
            name: name.into(),
            peer_address: peer_address.into(),
            ..v1::JoinRequest::default()
        };
        assert!(introduction(request(1, "a", "host:1")).is_ok());
        for wrong in [request(0, "a", "host:1"), request(1, "a b", "host:1"), request(1, "a", "host")] {
            assert!(matches!(introduction(wrong), Err(Error::Invalid(_))));
        }
    }
}
