//! The gRPC service `Balancing`: shows and steers the moves of leaders and replicas.

use std::sync::Arc;

use tonic::{Request, Response};

use super::auth::Caller;
use super::{GrpcResult, ServiceContext, audit, refused};
use crate::access::Right;
use crate::catalog::BalanceSettings;
use crate::node::BalanceReport;
use crate::proto::v1::balancing_server::Balancing;
use crate::proto::v1::{self, BalanceOptions, BalanceStatus};

/// Implements the gRPC service `Balancing`.
pub struct BalancingService(pub Arc<ServiceContext>);

#[tonic::async_trait]
impl Balancing for BalancingService {
    async fn get(&self, _request: Request<v1::GetBalanceRequest>) -> GrpcResult<BalanceStatus> {
        Ok(Response::new(status(self.0.node.balance())))
    }

    async fn configure(&self, request: Request<BalanceOptions>) -> GrpcResult<BalanceStatus> {
        let BalanceOptions { paused, moves_max, bytes_per_second, repair_after_ms, settle_ms } =
            request.into_inner();
        let numbers = [
            ("moves_max", moves_max),
            ("bytes_per_second", bytes_per_second),
            ("repair_after_ms", repair_after_ms),
            ("settle_ms", settle_ms),
        ];
        let numbers = numbers.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
        let changed =
            Vec::from_iter(paused.map(|paused| format!("paused={paused}")).into_iter().chain(numbers));
        audit::note_details(changed.join(" "));
        let change = BalanceSettings { paused, moves_max, bytes_per_second, repair_after_ms, settle_ms };
        self.0.node.configure_balance(change).await.map_err(refused)?;
        Ok(Response::new(status(self.0.node.balance())))
    }

    async fn unpin(&self, request: Request<v1::UnpinLeaderRequest>) -> GrpcResult<v1::UnpinLeaderResponse> {
        let machine = request.into_inner().machine;
        audit::note_machine(&machine);
        self.0.node.unpin_leader(&machine).await.map_err(refused)?;
        Ok(Response::new(v1::UnpinLeaderResponse {}))
    }

    async fn set_replicas(
        &self,
        request: Request<v1::SetReplicasRequest>,
    ) -> GrpcResult<v1::SetReplicasResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let v1::SetReplicasRequest { machine, replicas } = request.into_inner();
        caller.check(node, Right::Manage, &machine)?;
        audit::note_details(format_args!("{replicas} replicas"));
        let nodes = node.set_replicas(&machine, replicas).await.map_err(refused)?;
        Ok(Response::new(v1::SetReplicasResponse { nodes }))
    }
}

fn status(report: BalanceReport) -> BalanceStatus {
    let BalanceReport { settings, moving, moves, pinned, pins, lost_nodes } = report;
    let options = BalanceOptions {
        paused: Some(settings.paused()),
        moves_max: Some(settings.moves_max()),
        bytes_per_second: Some(settings.bytes_per_second()),
        repair_after_ms: Some(settings.repair_after_ms()),
        settle_ms: Some(settings.settle_ms()),
    };
    let moves = moves.into_iter().map(|it| v1::MovingReplica {
        machine: it.machine,
        from: it.from,
        to: it.to,
        reason: it.reason.name().into(),
    });
    let pins = pins.into_iter().map(|(machine, node)| v1::PinnedLeader { machine, node });
    BalanceStatus {
        options: Some(options),
        moving,
        moves: moves.collect(),
        pinned,
        pins: pins.collect(),
        lost_nodes,
    }
}
