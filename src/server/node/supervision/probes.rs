//! Asks all other nodes for their vitals, and derives the cluster's time from the answers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::{ROUND, Supervision};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::id::{GroupId, NodeId, ReplicaId};
use crate::net::PeerCounters;
use crate::node::cluster_clock::{ClockRound, offset_ms};
use crate::node::rpc::{NodeVitals, RpcMethod, RpcResult};
use crate::node::vitals::Probe;

/// A later answer says too little about the other clock.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two rounds while a start waits for the cluster's time.
const START_ROUND: Duration = Duration::from_millis(20);

impl Supervision {
    /// The answer to another node's probe.
    pub fn vitals_here(&self) -> NodeVitals {
        let (context, speed) = (&self.context, self.context.log.disk_speed());
        NodeVitals {
            wall_ms: context.clock.now().wall_ms,
            cluster_ms: context.cluster_clock.now().wall_ms,
            sync_ms: speed.last_ms.max(speed.pending_ms),
            has_long_syncs: speed.long_syncs > 0,
            is_slow: context.vitals.is_slow(),
            hold_left_ms: *context.vitals.hold_left_ms.lock(),
            is_starting: self.lifecycle.ready().is_err(),
            is_damaged: context.damage.lock().state.is_some(),
            unresponsive: context.vitals.unresponsive().into_iter().map(|node| node.0).collect(),
        }
    }

    /// Sets the voters for the time in which the catalog is replayed. An early state has only the founder.
    pub fn expect_voters(&self, foreseen: &Catalog) {
        let voters = foreseen.nodes.values().filter(|node| node.voter).map(|node| node.node());
        *self.first_voters.lock() = Some(voters.collect());
    }

    /// Waits until this node knows the cluster's time. The catalog must have caught up.
    pub async fn learn_time(&self) {
        *self.first_voters.lock() = None;
        while !self.context.cluster_clock.is_known() {
            self.probe_all().await;
            if !self.context.cluster_clock.is_known() {
                tokio::time::sleep(START_ROUND).await;
            }
        }
    }

    /// Runs until it is dropped.
    pub async fn keep_probing(self: Arc<Self>) {
        loop {
            tokio::join!(self.probe_all(), tokio::time::sleep(ROUND));
        }
    }

    /// The nodes that vote in the catalog's group. Its records also count those that have yet to catch up.
    async fn voters(&self) -> Vec<NodeId> {
        let Some(status) = self.router.group_status(GroupId::CATALOG).await else { return Vec::new() };
        let node = |id: ReplicaId| match id == status.replica {
            true => self.id,
            false => self.catalog.load().node_of(GroupId::CATALOG, id).unwrap_or_default(),
        };
        status.membership.voters.iter().map(|id| node(ReplicaId(*id))).collect()
    }

    async fn probe_all(&self) {
        let context = &self.context;
        let first_voters = self.first_voters.lock().clone();
        let voters = match first_voters {
            Some(voters) => voters,
            None => self.voters().await,
        };
        let peers = context.net.as_ref().map(|net| net.counters().peers).unwrap_or_default();
        let sent_ms = self.now_ms();
        let probes =
            join_all(peers.iter().map(|peer| async { (peer.node, self.probe(peer, sent_ms).await) })).await;
        let own_ms = offset_ms(context.clock.now());
        let clocks_ms = Vec::from_iter(voters.contains(&self.id).then_some(own_ms));
        let mut round = ClockRound { voters: voters.len(), clocks_ms, relayed_ms: Vec::new() };
        for (node, probe) in &probes {
            let Probe::Answered(vitals, took_ms) = probe else { continue };
            // The other node read its clock at some time between the request and the response.
            let offset = |time_ms: u64| {
                let latest_ms = time_ms as i64 - sent_ms as i64;
                (time_ms > 0).then(|| own_ms.clamp(latest_ms - *took_ms as i64, latest_ms))
            };
            // A node of an earlier release does not tell its time, and does not dispute this one's.
            let votes = voters.contains(node);
            round.clocks_ms.extend(votes.then(|| offset(vitals.wall_ms).unwrap_or(own_ms)));
            round.relayed_ms.extend(offset(vitals.cluster_ms).map(|offset_ms| (offset_ms, votes)));
        }
        if !voters.is_empty() {
            context.cluster_clock.update(round);
        }
        context.vitals.record(probes);
    }

    async fn probe(&self, peer: &PeerCounters, sent_ms: u64) -> Probe {
        if !peer.connected || peer.silent {
            return Probe::Unsent;
        }
        let answer = self.router.ask(peer.node, RpcMethod::Vitals(()), PROBE_TIMEOUT).await;
        let took_ms = self.now_ms() - sent_ms;
        match answer {
            // This process may have been stopped, together with its timeouts.
            Ok(RpcResult::Vitals(vitals)) if Duration::from_millis(took_ms) <= PROBE_TIMEOUT => {
                Probe::Answered(vitals, took_ms)
            }
            Err(Error::NotLeader { .. }) => Probe::Unsent,
            _ => Probe::TimedOut,
        }
    }
}
