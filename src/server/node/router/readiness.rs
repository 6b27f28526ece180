//! Asks the replicas of a group whether they can serve, and transfers the leadership to those that can.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;

use super::Router;
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId, ReplicaId};
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::rpc::{RpcMethod, RpcResult};
use crate::raft::plan::{self, Goal, Readiness};
use crate::raft::{GroupStatus, Input, Role};
use crate::time::Clock;

/// A replica is ready if it applies an entry at most this long after the leader.
const LAG_MS_MAX: u64 = 500;

/// The longest wait for the leader itself to apply that entry.
const LEADER_LAG_MS_MAX: u64 = 10_000;

/// Timeout for a replica's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between two requests for the report of a replica that lags.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long an operator's transfer waits for its target to become ready.
const TRANSFER_WAIT_MS: u64 = 5_000;

impl Router {
    /// Asks a replica of a group that this node leads whether it has caught up with `status`.
    pub async fn readiness(&self, status: &GroupStatus, replica: ReplicaId) -> Readiness {
        self.poll_readiness(status, replica, LEADER_LAG_MS_MAX).await
    }

    /// Asks until the replica is ready, has lagged for too long, or `wait_ms` have passed.
    async fn poll_readiness(&self, status: &GroupStatus, replica: ReplicaId, wait_ms: u64) -> Readiness {
        let (group, clock) = (status.standing.group, Clock::start());
        let node = self.catalog.load().node_of(group, replica);
        let Some(node) = node.filter(|node| self.peers.is_reachable(*node)) else { return Readiness::Silent };
        if self.context.vitals.is_peer_slow(node) {
            return Readiness::Halted("its disk is much slower than the others".into());
        }
        // A replica that has just joined, or needs a snapshot, is not worth the wait.
        let first = status.start.max(Index(1));
        let follows_log = status.matched.iter().any(|(id, matched)| *id == replica && *matched >= first);
        let mut deadline_ms = LAG_MS_MAX;
        loop {
            let readiness = self.ask_readiness(status, node).await;
            if !matches!(readiness, Readiness::Lagging(_)) {
                return readiness;
            }
            if !status.awake {
                // A replica that has restarted may have forgotten the commit index.
                self.context.raft_loop.send(RaftRequest::Input(Input::Wake(group)));
            }
            let now_ms = clock.elapsed_ns() / 1_000_000;
            if self.applied_here(group) < plan::required_index(status) {
                deadline_ms = wait_ms.min(now_ms + LAG_MS_MAX);
            }
            if !follows_log || now_ms >= deadline_ms {
                return readiness;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn ask_readiness(&self, status: &GroupStatus, node: NodeId) -> Readiness {
        match self.ask(node, RpcMethod::ReplicaLog(status.standing.group.0), REPORT_TIMEOUT).await {
            Ok(RpcResult::ReplicaLog(log)) => Readiness::of(status, Index(log.applied), log.halted),
            Ok(_) | Err(_) => Readiness::Silent,
        }
    }

    fn applied_here(&self, group: GroupId) -> Index {
        self.registry.replica_of(group).map(|replica| replica.read_state().applied.index).unwrap_or_default()
    }

    /// Chooses the successor of a leader that is halted or stopping: the first voter that is ready, or else
    /// the furthest that runs and is not behind this replica. The followers may all wait for a decision that
    /// only a new leader can make. Those that are `avoided`, or are to lose their votes, come last.
    pub async fn successor(&self, status: &GroupStatus, avoided: &[ReplicaId]) -> Option<ReplicaId> {
        let group = status.standing.group;
        let others =
            status.membership.voters.iter().map(|id| ReplicaId(*id)).filter(|id| *id != status.replica);
        let (preferred, rest): (Vec<_>, Vec<_>) =
            others.partition(|id| !avoided.contains(id) && !self.is_losing_vote(group, *id));
        let (own, mut lagging) = (self.applied_here(group), Vec::new());
        for candidates in [preferred, rest] {
            let ask = |id: ReplicaId| async move { (id, self.poll_readiness(status, id, LAG_MS_MAX).await) };
            let mut answers = FuturesUnordered::from_iter(candidates.into_iter().map(ask));
            while let Some((id, readiness)) = answers.next().await {
                match readiness {
                    Readiness::Ready => return Some(id),
                    Readiness::Lagging(applied) if applied >= own => lagging.push((applied, id)),
                    Readiness::Lagging(_) | Readiness::Halted(_) | Readiness::Silent => {}
                }
            }
        }
        lagging.into_iter().max().map(|(_, id)| id)
    }

    /// Finds another voter that is ready now and keeps its vote, for a leader that lags.
    pub async fn ready_voter(&self, status: &GroupStatus) -> Option<ReplicaId> {
        for &voter in &status.membership.voters {
            let id = ReplicaId(voter);
            if id != status.replica
                && !self.is_losing_vote(status.standing.group, id)
                && self.poll_readiness(status, id, 0).await == Readiness::Ready
            {
                return Some(id);
            }
        }
        None
    }

    fn is_losing_vote(&self, group: GroupId, replica: ReplicaId) -> bool {
        let wanted = self.catalog.load().wanted(group).unwrap_or_default();
        wanted.iter().any(|it| it.replica == replica && it.goal != Goal::Voter)
    }

    /// Transfers the leadership of a group that this node leads, for an operator. Waits a while for the
    /// replica to become ready.
    pub async fn transfer_here(&self, group: GroupId, to: ReplicaId) -> Result<(), Error> {
        let clock = Clock::start();
        let node = self.catalog.load().node_of(group, to);
        let name = node.map_or_else(|| "that node".to_owned(), |node| self.catalog.node_name(node));
        let refusal = |why: &str| format!("the replica on {name} cannot lead, because {why}");
        // Raft refuses the transfer in all other cases, with the reason.
        while let Some(status) = self.group_status(group).await
            && status.standing.role == Role::Leader
            && status.replica != to
            && status.membership.voters.contains(&to.0)
        {
            if self.is_losing_vote(group, to) {
                return Err(Error::FailedPrecondition(refusal(
                    "it is giving up its vote: choose another node",
                )));
            }
            let why = match self.poll_readiness(&status, to, TRANSFER_WAIT_MS).await {
                Readiness::Ready => break,
                Readiness::Halted(why) => {
                    let why = format!("it is halted ({why}): choose another node");
                    return Err(Error::FailedPrecondition(refusal(&why)));
                }
                Readiness::Lagging(applied) => format!(
                    "it has applied only {applied} of {} entries: try again when it has caught up",
                    plan::required_index(&status)
                ),
                Readiness::Silent => "it does not answer: try again when its node is ready".to_owned(),
            };
            if clock.elapsed_ns() / 1_000_000 >= TRANSFER_WAIT_MS {
                return Err(Error::Unavailable(refusal(&why)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.transfer_to_ready(group, to).await
    }

    /// Transfers the leadership of a group that this node leads to a replica that the caller has just asked.
    pub async fn transfer_to_ready(&self, group: GroupId, to: ReplicaId) -> Result<(), Error> {
        let (waiter, reply) = oneshot::channel();
        self.context.raft_loop.send(RaftRequest::Transfer { group, to, waiter });
        reply.await.unwrap_or_else(|_| Err(Error::Unavailable("the node is stopping".into())))
    }
}
