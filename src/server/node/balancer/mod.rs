//! Moves leaders and replicas between nodes: for balance, into their zones, and away from lost nodes.
//!
//! The leader of the catalog works in rounds. It collects a report from each node, plans, has the leaders
//! transferred, and writes the moves of replicas to the catalog. The replication controllers carry those out.
//! A new leader needs nothing of the former one.
//!
//! # Layout
//! - `planner`: decides what moves; `rounds`: gives it a picture of the cluster, and begins its moves
//! - `loads`: measures the machines on a node, and smooths the measurements
//! - `operator`: the status and the settings

mod loads;
mod operator;
mod planner;
mod rounds;

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;

use self::loads::Meter;
pub(crate) use self::operator::{BalanceReport, MoveReport};
use self::rounds::Rounds;
use super::background;
use super::base::Base;
use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::peers::Peers;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use super::requester::Requester;
use super::router::Router;
use super::rpc::{LeaderMoves, LoadReport, RpcResult, Transfer, Transfers};
use crate::catalog::{BalanceChange, NodeUpdate};
use crate::error::Error;
use crate::id::{GroupId, NodeId, ReplicaId};
use crate::raft::plan::Readiness;

/// Pause between two looks at the nodes.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Leaderships that a node transfers at the same time.
const TRANSFERS_AT_A_TIME: usize = 16;

/// Balances the cluster while this node leads the catalog, and answers the balancer of another node.
pub(in crate::node) struct Balancer {
    id: NodeId,
    config: Arc<NodeConfig>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    meter: Mutex<Meter>,
    /// The last round on this node that moved leaders, and its time.
    leader_moves: Mutex<(LeaderMoves, u64)>,
}

impl Balancer {
    pub fn new(base: &Base, router: &Arc<Router>) -> Balancer {
        Balancer {
            id: base.id,
            config: base.config.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            peers: base.peers.clone(),
            router: router.clone(),
            meter: Mutex::default(),
            leader_moves: Mutex::default(),
        }
    }

    fn now_ms(&self) -> u64 {
        self.context.clock.elapsed_ns() / 1_000_000
    }

    /// Runs until it is dropped.
    pub async fn run(self: Arc<Self>) {
        let mut rounds = Rounds::new(self.clone());
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            self.register_zone().await;
            if let Err(why) = rounds.look().await {
                tracing::debug!(%why, "a round of the balancer has failed; retrying later");
            }
        }
    }

    /// Records this node's zone in the catalog, if that is due. [`run`](Self::run) repeats a failed attempt.
    pub async fn register_zone(&self) {
        let zone = self.config.zone.as_deref();
        let is_due = {
            let catalog = self.catalog.load();
            catalog.zone_of(self.id) != zone || catalog.is_zone_pending(self.id)
        };
        let update =
            || NodeUpdate { node: self.id.0, zone: Some(zone.unwrap_or_default().into()), is_lost: None };
        if is_due
            && let Err(why) = self.router.change_balance(Requester::NONE, BalanceChange::Node(update())).await
        {
            tracing::info!(%why, "cannot record this node's zone in the catalog; retrying");
        }
    }

    /// This node's report. Fails while it starts or stops, so that it gets no work.
    pub async fn load_here(self: &Arc<Self>) -> Result<LoadReport, Error> {
        // A shutdown waits for the measurement, which holds the databases open.
        let _inside = self.lifecycle.enter()?;
        self.lifecycle.ready()?;
        if self.lifecycle.request_tracker.is_leaving() {
            return Err(Error::Unavailable("the node is stopping".into()));
        }
        let balancer = self.clone();
        let measure = move || balancer.meter.lock().report(&balancer.registry.all(), &balancer.context);
        let report = background::blocking("measuring the machines", measure).await?;
        let reached =
            self.peers.members().into_iter().filter(|it| it.reachable).map(|it| it.node.0).collect();
        Ok(LoadReport { reached, is_slow: self.context.vitals.is_slow(), ..report })
    }

    /// Transfers leaderships of this node, except those whose targets are not ready.
    pub async fn transfer_here(&self, Transfers(transfers): Transfers) -> RpcResult {
        let transfer = |Transfer { group, to }| async move {
            let (group, to) = (GroupId(group), ReplicaId(to));
            if let Some(status) = self.router.group_status(group).await
                && self.router.readiness(&status, to).await == Readiness::Ready
                // An operator may have placed the leader since the round was planned.
                && self.catalog.load().pinned(group) != Some(self.id)
                && let Err(why) = self.router.transfer_to_ready(group, to).await
            {
                tracing::debug!(%group, %to, %why, "cannot transfer a leadership for balance");
            }
        };
        stream::iter(transfers).for_each_concurrent(TRANSFERS_AT_A_TIME, transfer).await;
        RpcResult::Done(())
    }
}
