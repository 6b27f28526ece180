//! Compares the replicas of a machine on demand.

use std::sync::Arc;
use std::time::Duration;

use super::ConsistencyChecker;
use crate::catalog::MachineRecord;
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId, StateHash};
use crate::messages::{Verified, VerifiedReplica};
use crate::node::modules::Quorum;
use crate::node::replica::machine::NotOpen;
use crate::node::rpc::{AppliedHash, LogPosition, RpcMethod, RpcResult};
use crate::time::Clock;

/// Pause between two checks whether a replica has applied the index.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// Pause before a halted leader's successor is asked.
const SUCCESSOR_INTERVAL: Duration = Duration::from_millis(100);

/// How long a replica waits for a decision in the log before it asks the leader for a hash check, and again.
const DECISION_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for another node's answer, in addition to the time that it may wait for its replica.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

impl ConsistencyChecker {
    /// Compares the state of each replica of a machine with the leader's.
    pub async fn verify_machine(&self, name: &str) -> Result<Verified, Error> {
        let record = self.router.find(name).await?.record.clone();
        let group = record.group();
        match self.modules.wait_replicas_compiled(record.module()?, &record, Quorum::Reachable).await {
            // A replica that cannot compile the module says so below.
            Err(Error::Invalid(_)) => {}
            waited => waited?,
        }
        let index = self.beacon_of_leader(&record).await?;
        let standings =
            record.replicas.iter().map(|replica| self.applied_hash_of(replica.node(), group, index));
        let standings = futures_util::future::join_all(standings).await;
        let replicas = record.replicas.iter().zip(standings).map(|(replica, standing)| VerifiedReplica {
            node: replica.node(),
            standing: standing.map_err(|why| why.to_string()),
        });
        Ok(Verified { index, replicas: replicas.collect() })
    }

    /// Has a machine's leader write its hash to the log. If that leader is outvoted, its successor does so.
    pub(super) async fn beacon_of_leader(&self, record: &MachineRecord) -> Result<Index, Error> {
        let (group, clock) = (record.group(), Clock::start());
        loop {
            let leader = self.router.leader_node(group).await?;
            let written = match leader == self.id {
                true => self.beacon_here(group).await,
                false => {
                    let asked = self.router.ask(leader, RpcMethod::Beacon(group.0), ANSWER_TIMEOUT).await;
                    asked.and_then(|answer| Ok(answer.applied()?.index))
                }
            };
            let may_wait =
                record.replicas.len() > 1 && clock.elapsed_ns() < self.config.leader_wait_ms * 1_000_000;
            if written.is_ok() || !may_wait || !self.has_halted(leader, group).await {
                return written;
            }
            tokio::time::sleep(SUCCESSOR_INTERVAL).await;
        }
    }

    async fn has_halted(&self, node: NodeId, group: GroupId) -> bool {
        matches!(self.applied_hash_of(node, group, Index(0)).await, Err(Error::FailedPrecondition(_)))
    }

    /// Writes this replica's hash to the log of a group that it leads, and waits until it has applied the
    /// entry. Fails instead if the vote on that hash is tied, and halts if another hash wins.
    pub async fn beacon_here(&self, group: GroupId) -> Result<Index, Error> {
        let applied_state = self.registry.serving(group)?.read_state().applied;
        // With damaged code, this hash would halt the healthy replicas.
        if let Some(module) = applied_state.module {
            self.modules.check_code(module).await?;
        }
        let own = self.confirm_own_state(group).await?;
        Ok(self.router.propose_here(group, &own.beacon()).await?.applied.index)
    }

    /// Has the group's leader write its hash to the log until this replica has applied the batch at `index`.
    /// An input of that batch ran out of budget here; the hash check shows that the leader completed it.
    pub async fn await_decision(self: Arc<Self>, group: GroupId, index: Index) {
        loop {
            tokio::time::sleep(DECISION_INTERVAL).await;
            let machine = self.registry.by_group(group);
            let Some(replica) = machine.as_ref().and_then(|machine| machine.replica()) else { return };
            if replica.read_state().applied.index >= index || replica.halted().is_some() {
                return;
            }
            let leader = replica.role().and_then(|role| role.leader).filter(|leader| *leader != self.id);
            if let Some(leader) = leader
                && let Err(why) = self.router.ask(leader, RpcMethod::Beacon(group.0), ANSWER_TIMEOUT).await
            {
                tracing::debug!(%group, %leader, %why, "no hash check from the leader yet");
            }
        }
    }

    async fn applied_hash_of(
        &self,
        node: NodeId,
        group: GroupId,
        index: Index,
    ) -> Result<(Index, StateHash), Error> {
        let standing = if node == self.id {
            self.applied_hash_here(group, index).await?
        } else {
            let timeout = Duration::from_millis(self.config.read_wait_ms) + ANSWER_TIMEOUT;
            let question = RpcMethod::GetHash(LogPosition { group: group.0, index: index.0 });
            match self.router.ask(node, question, timeout).await {
                Ok(RpcResult::Standing(standing)) => standing,
                Ok(_) => {
                    return Err(Error::Unknown("the node sent an unexpected answer".into()));
                }
                Err(Error::NotLeader { .. }) => {
                    return Err(Error::Unavailable("the node cannot be reached".into()));
                }
                Err(why) => return Err(why),
            }
        };
        match standing.halted {
            Some(why) => Err(Error::FailedPrecondition(why)),
            None => Ok((Index(standing.index), standing.state_hash()?)),
        }
    }

    /// The state of this node's replica once it has applied `index`, or has halted.
    pub async fn applied_hash_here(&self, group: GroupId, index: Index) -> Result<AppliedHash, Error> {
        let clock = Clock::start();
        let timeout_ns = self.config.read_wait_ms * 1_000_000;
        loop {
            let missing = || Error::Unavailable("the replica is not open on its node".into());
            let machine = self.registry.by_group(group).ok_or_else(missing)?;
            let info = machine.info().replica.ok_or_else(missing)?;
            // A replica opens a moment after its module is compiled.
            let is_opening = matches!(machine.open, Err(NotOpen::Waiting)) && !machine.record.restoring;
            let is_late = clock.elapsed_ns() >= timeout_ns;
            if info.applied >= index || (info.halted.is_some() && (is_late || !is_opening)) {
                return Ok(AppliedHash::new(info.applied, info.hash, info.halted));
            }
            if is_late {
                return Err(Error::DeadlineExceeded(format!(
                    "the replica has applied index {} so far, not {index}",
                    info.applied
                )));
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }
}
