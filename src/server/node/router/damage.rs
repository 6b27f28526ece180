//! Ends the requests for a machine whose replicas are all damaged. They would wait for a leader in vain.

use std::time::Duration;

use futures_util::future::join_all;

use super::Router;
use crate::error::Error;
use crate::id::{GroupId, NodeId};
use crate::node::replica::damage::{DAMAGED, RESTORE};
use crate::node::rpc::{RpcMethod, RpcResult};

/// Timeout for another node to say whether its replica is damaged.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A node without a replica asks after this time, so that requests during a handover cost no questions.
const SUSPICION_WAIT: Duration = Duration::from_secs(1);

impl Router {
    /// Whether a request that has `waited` for a leader should [check for damage](Self::check_damage).
    pub(super) fn suspects_damage(&self, group: GroupId, waited: Duration) -> bool {
        self.registry.replica_of(group).map_or(waited >= SUSPICION_WAIT, |replica| replica.is_damaged())
    }

    /// Fails if every replica of a machine reports that it is damaged.
    pub(super) async fn check_damage(&self, group: GroupId) -> Result<(), Error> {
        let Some(record) = self.catalog.load().shared_machine_of(group).cloned() else { return Ok(()) };
        if record.replicas.len() > 1 && self.context.damage.lock().is_under_repair(group) {
            return Ok(());
        }
        let reports = join_all(record.replicas.iter().map(|it| self.is_damaged_on(it.node(), group))).await;
        if reports.contains(&false) {
            return Ok(());
        }
        Err(Error::FailedPrecondition(format!(
            "every replica of the machine {:?} is damaged, and `statehouse doctor` names the files. If their \
             repair fails, {RESTORE}",
            record.name
        )))
    }

    async fn is_damaged_on(&self, node: NodeId, group: GroupId) -> bool {
        if node == self.id {
            return self.registry.replica_of(group).is_some_and(|replica| replica.is_damaged());
        }
        match self.ask(node, RpcMethod::ReplicaLog(group.0), ANSWER_TIMEOUT).await {
            Ok(RpcResult::ReplicaLog(log)) => log.halted.is_some_and(|why| why.contains(DAMAGED)),
            Ok(_) | Err(_) => false,
        }
    }
}
