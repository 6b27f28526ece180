//! Moves an archiver's holds on many logs in one step, and tells it which logs have new entries. So idle
//! machines cost it no request of their own.
//!
//! The archiver counts as running on one replica of each machine, and as standing by on the others.
//!
//! No applied index shows that a log has no new entries, because its replica may lag. A linearizable read
//! would wake every idle group. Instead, a majority of the voters must confirm that their logs end at the
//! archiver's index: each committed entry is in the log of one of them.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Backups, step_response};
use crate::backup::{ExportStep, HELD_LOGS_MAX};
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId};
use crate::messages::backup::{ExportRequest, HoldLogs, StepResponse};
use crate::node::rpc::{LogEnds, LogPosition, Quorums, RpcMethod, RpcResult};
use crate::raft::GroupStatus;

/// Shorter than a client's timeout, so that one stalled node does not fail the step.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

impl Backups {
    /// Holds the logs on all replicas that can be reached. Returns for each log an applied index after the
    /// caller's, or the caller's own if the log certainly ends there, or else 0.
    pub(super) async fn hold_logs(&self, request: &HoldLogs) -> Result<StepResponse, Error> {
        let count = request.logs.len();
        if count > HELD_LOGS_MAX {
            let text = format!("the step has {count} logs, the limit is {HELD_LOGS_MAX}: send several steps");
            return Err(Error::TooLarge(text));
        }
        let ask = |((node, standby), positions): ((NodeId, bool), Vec<usize>)| async move {
            let logs = positions.iter().map(|at| request.logs[*at]).collect();
            let part = HoldLogs { logs, archiver: request.archiver, standby };
            let applied = self.hold_logs_at(node, &part).await;
            let (held, mut idle, mut ends) = (positions.into_iter().zip(applied), Vec::new(), Vec::new());
            for (at, index) in held.clone().filter(|(at, index)| *index == request.logs[*at].after) {
                idle.push(at);
                ends.push(LogPosition { group: request.logs[at].group, index });
            }
            (held, idle.into_iter().zip(self.confirm_ends_at(node, LogEnds { ends }).await))
        };
        let (mut applied_indexes, mut votes) = (vec![0; count], vec![0; count]);
        for (held, quorums) in join_all(self.logs_by_node(request).into_iter().map(ask)).await {
            for (at, applied) in held.filter(|(at, applied)| *applied > request.logs[*at].after) {
                applied_indexes[at] = applied.max(applied_indexes[at]);
            }
            for (at, quorum) in quorums.filter(|(_, quorum)| *quorum > 0) {
                votes[at] += 1;
                if votes[at] >= quorum {
                    applied_indexes[at] = request.logs[at].after.max(applied_indexes[at]);
                }
            }
        }
        Ok(StepResponse { applied_indexes, ..StepResponse::default() })
    }

    /// Holds the logs of a node's replicas. Returns their applied indexes, or none without an answer.
    async fn hold_logs_at(&self, node: NodeId, request: &HoldLogs) -> Vec<u64> {
        if node == self.id {
            return self.hold_logs_here(request).applied_indexes;
        }
        let question = RpcMethod::Export(ExportRequest { step: Some(ExportStep::HoldLogs(request.clone())) });
        let answer = self.router.ask(node, question, ANSWER_TIMEOUT).await.and_then(step_response);
        let answer = answer.inspect_err(|why| tracing::debug!(%node, %why, "cannot hold logs on a node"));
        answer.unwrap_or_default().applied_indexes
    }

    /// Returns the [`Quorums`] of a node, or none without an answer.
    async fn confirm_ends_at(&self, node: NodeId, request: LogEnds) -> Vec<u32> {
        let answer = match node == self.id || request.ends.is_empty() {
            true => Ok(self.confirm_ends_here(request).await),
            false => self.router.ask(node, RpcMethod::ConfirmLogEnds(request), ANSWER_TIMEOUT).await,
        };
        match answer.inspect_err(|why| tracing::debug!(%node, %why, "cannot confirm the ends of logs")) {
            Ok(RpcResult::Quorums(quorums)) => quorums.sizes,
            _ => Vec::new(),
        }
    }

    /// Compares the ends of this node's logs with the expected indexes.
    pub async fn confirm_ends_here(&self, request: LogEnds) -> RpcResult {
        let confirm = |end: LogPosition| async move {
            let status = self.router.group_status(GroupId(end.group)).await;
            status.and_then(|status| quorum_at_end(&status, Index(end.index))).unwrap_or(0)
        };
        RpcResult::Quorums(Quorums { sizes: join_all(request.ends.into_iter().map(confirm)).await })
    }

    /// The positions of the request's logs, by the node of a replica and whether the archiver stands by
    /// there.
    fn logs_by_node(&self, request: &HoldLogs) -> HashMap<(NodeId, bool), Vec<usize>> {
        let others =
            self.peers.members().into_iter().filter(|member| member.reachable && member.node != self.id);
        let nodes = Vec::from_iter([self.id].into_iter().chain(others.map(|member| member.node)));
        let (catalog, mut parts) = (self.catalog.load(), HashMap::<_, Vec<_>>::new());
        for (at, log) in request.logs.iter().enumerate() {
            let Some(record) = catalog.machine_of(GroupId(log.group)) else { continue };
            for (rank, node) in nodes.iter().filter(|node| record.replica_on(**node).is_some()).enumerate() {
                parts.entry((*node, request.standby || rank > 0)).or_default().push(at);
            }
        }
        parts
    }

    /// Holds the logs of this node's replicas.
    pub(super) fn hold_logs_here(&self, request: &HoldLogs) -> StepResponse {
        let hold = |group: GroupId, after: Index| {
            let machine = self.registry.by_group(group)?;
            let applied = machine.serving().ok()?.replica.read_state().applied.index;
            self.context.log_holds.advance(group, request.archiver, after, request.standby);
            (!machine.is_read_elsewhere()).then_some(applied.0)
        };
        let applied = request.logs.iter().map(|log| hold(GroupId(log.group), Index(log.after)).unwrap_or(0));
        StepResponse { applied_indexes: applied.collect(), ..StepResponse::default() }
    }
}

/// The size of a group's majority, if the replica is a voter whose log ends at `index` and is applied. All
/// such replicas know the same membership.
fn quorum_at_end(status: &GroupStatus, index: Index) -> Option<u32> {
    let membership = &status.membership;
    let votes = membership.voters_outgoing.is_empty() && membership.voters.contains(&status.replica.0);
    let is_at_end = status.last == index && status.applied == index;
    (votes && is_at_end).then_some(membership.voters.len() as u32 / 2 + 1)
}
