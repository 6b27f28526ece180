//! Ends the requests for a machine whose replicas are all damaged, or all wait for a corrected module. They
//! would wait for a leader in vain.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::Router;
use crate::error::Error;
use crate::id::{GroupId, NodeId};
use crate::node::replica::Replica;
use crate::node::replica::damage::{DAMAGED, RESTORE};
use crate::node::replica::snapshot_findings::UNRESTORABLE;
use crate::node::rpc::{RpcMethod, RpcResult};

/// Timeout for another node to say why its replica is halted.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A node without a replica asks after this time, so that requests during a handover cost no questions.
const SUSPICION_WAIT: Duration = Duration::from_secs(1);

impl Router {
    /// Whether a request that has `waited` for a leader should [check for damage](Self::check_damage).
    pub(super) fn suspects_damage(&self, group: GroupId, waited: Duration) -> bool {
        let is_suspect = |replica: Arc<Replica>| replica.is_damaged() || replica.is_unrestorable();
        self.registry.replica_of(group).map_or(waited >= SUSPICION_WAIT, is_suspect)
    }

    /// Fails if every replica of a machine reports that it is damaged, or if all that answer are halted
    /// because of its module.
    pub(super) async fn check_damage(&self, group: GroupId) -> Result<(), Error> {
        let Some(record) = self.catalog.load().shared_machine_of(group).cloned() else { return Ok(()) };
        if record.replicas.len() > 1 && self.context.damage.lock().is_under_repair(group) {
            return Ok(());
        }
        let halts = join_all(record.replicas.iter().map(|it| self.halt_on(it.node(), group))).await;
        let is_unrestorable =
            |halt: &Option<String>| halt.as_ref().is_some_and(|why| why.starts_with(UNRESTORABLE));
        if halts.iter().flatten().all(is_unrestorable)
            && let Some(why) = halts.iter().flatten().flatten().next()
        {
            return Err(Error::FailedPrecondition(format!("the machine {:?} is halted: {why}", record.name)));
        }
        let is_damaged =
            |halt: Option<Option<String>>| halt.flatten().is_some_and(|why| why.contains(DAMAGED));
        if !halts.into_iter().all(is_damaged) {
            return Ok(());
        }
        Err(Error::FailedPrecondition(format!(
            "every replica of the machine {:?} is damaged, and `statehouse doctor` names the files. If their \
             repair fails, {RESTORE}",
            record.name
        )))
    }

    /// Why the replica on a node is halted, if it is. The outer `None` is a node that does not answer.
    async fn halt_on(&self, node: NodeId, group: GroupId) -> Option<Option<String>> {
        if node == self.id {
            return self.registry.replica_of(group).map(|replica| replica.halted());
        }
        match self.ask(node, RpcMethod::ReplicaLog(group.0), ANSWER_TIMEOUT).await {
            Ok(RpcResult::ReplicaLog(log)) => Some(log.halted),
            Ok(_) | Err(_) => None,
        }
    }
}
