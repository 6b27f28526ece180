//! Lets archivers read the last entries of a machine before it is deleted with its log.
//!
//! Must never prevent a deletion, which may be the remedy for a full disk.

use std::time::Duration;

use futures_util::future::join_all;

use super::{Backups, step_response};
use crate::backup::{DELETION_WAIT, ExportStep};
use crate::error::Error;
use crate::id::{GroupId, NodeId};
use crate::messages::Consistency;
use crate::messages::backup::{ExportRequest, StepResponse};
use crate::node::rpc::RpcMethod;
use crate::time::Clock;

/// The time beyond the wait in which another node must answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Backups {
    /// Waits until the running archivers have all entries of a machine, on whichever replica they read.
    ///
    /// A replica that does not answer, or has forgotten its holds, may be the one that an archiver was
    /// reading. That archiver gets the time to go on at another replica.
    pub async fn await_archive(&self, group: GroupId) {
        let catalog = self.catalog.load_full();
        let Some(record) = catalog.machine_of(group) else {
            return;
        };
        let (clock, mut first_end) = (Clock::start(), None);
        loop {
            let answers =
                join_all(record.replicas.iter().map(|it| self.await_archive_at(it.node(), group))).await;
            let held = Vec::from_iter(answers.iter().filter_map(|answer| answer.applied_indexes.first()));
            // A busy machine always has a few more entries.
            let end = *first_end.get_or_insert(answers.iter().map(|it| it.applied).max().unwrap_or(0));
            if held.is_empty() || held.len() == answers.len() || held.iter().any(|index| **index >= end) {
                return;
            }
            if Duration::from_nanos(clock.elapsed_ns()) >= DELETION_WAIT {
                return self.report_gap(&record.name);
            }
            tokio::time::sleep(FAILOVER_POLL_INTERVAL).await;
        }
    }

    /// Returns an empty response if the node gives none.
    async fn await_archive_at(&self, node: NodeId, group: GroupId) -> StepResponse {
        if node == self.id {
            return self.await_archive_here(group).await.unwrap_or_default();
        }
        if !self.peers.is_reachable(node) {
            return StepResponse::default();
        }
        let question = RpcMethod::Export(ExportRequest { step: Some(ExportStep::AwaitArchive(group.0)) });
        let answer = self.router.ask(node, question, DELETION_WAIT + ANSWER_TIMEOUT).await;
        answer.and_then(step_response).unwrap_or_default()
    }

    /// Waits until the archivers that read a machine's log from this node have all of it. If the log is held,
    /// returns its end as `applied`, and the furthest hold as the only one of the `applied_indexes`.
    pub(super) async fn await_archive_here(&self, group: GroupId) -> Result<StepResponse, Error> {
        let holds = &self.context.log_holds;
        if holds.furthest(group).is_none() {
            return Ok(StepResponse::default());
        }
        let machine = self.exported_machine(group)?;
        let replica = machine.serving()?.replica.clone();
        let mut last = replica.read_state().applied.index;
        let archived = async {
            // A machine without a majority has only what this replica has.
            let _ = self.router.wait_consistent(&replica, Consistency::Linearizable).await;
            last = replica.read_state().applied.index;
            while holds.archived(group).is_some_and(|archived| archived < last) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(DELETION_WAIT, archived).await.is_err() {
            self.report_gap(&machine.record.name);
        }
        let applied_indexes = Vec::from_iter(holds.furthest(group).map(|index| index.0));
        Ok(StepResponse { applied: last.0, applied_indexes, ..StepResponse::default() })
    }

    fn report_gap(&self, machine: &str) {
        tracing::warn!(machine, "the machine is deleted before its last entries were archived");
        self.context.metrics.health.backup_archive_gaps.inc();
    }
}
