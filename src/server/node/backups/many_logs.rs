//! Moves an archiver's holds on many logs in one step, and tells it which logs have new entries. So idle
//! machines cost it no request of their own.
//!
//! The archiver counts as running on one replica of each machine, and as standing by on the others.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Backups, step_response};
use crate::backup::{ExportStep, HELD_LOGS_MAX};
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId};
use crate::messages::backup::{ExportRequest, HoldLogs, StepResponse};
use crate::node::rpc::RpcMethod;

/// Shorter than a client's timeout, so that one stalled node does not fail the step.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

impl Backups {
    /// Holds the logs on all replicas that can be reached.
    pub(super) async fn hold_logs(&self, request: &HoldLogs) -> Result<StepResponse, Error> {
        let count = request.logs.len();
        if count > HELD_LOGS_MAX {
            let text = format!("the step has {count} logs, the limit is {HELD_LOGS_MAX}: send several steps");
            return Err(Error::TooLarge(text));
        }
        let ask = |((node, standby), positions): ((NodeId, bool), Vec<usize>)| async move {
            let logs = positions.iter().map(|at| request.logs[*at]).collect();
            let part = HoldLogs { logs, archiver: request.archiver, standby };
            if node == self.id {
                return (positions, self.hold_logs_here(&part));
            }
            let question = RpcMethod::Export(ExportRequest { step: Some(ExportStep::HoldLogs(part)) });
            let answer = self.router.ask(node, question, ANSWER_TIMEOUT).await.and_then(step_response);
            let answer = answer.inspect_err(|why| tracing::debug!(%node, %why, "cannot hold logs on a node"));
            (positions, answer.unwrap_or_default())
        };
        let mut applied_indexes = vec![0; count];
        for (positions, answer) in join_all(self.logs_by_node(request).into_iter().map(ask)).await {
            for (at, applied) in positions.into_iter().zip(answer.applied_indexes) {
                applied_indexes[at] = applied.max(applied_indexes[at]);
            }
        }
        Ok(StepResponse { applied_indexes, ..StepResponse::default() })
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
