//! Lets archivers read the last entries of a machine before it is deleted with its log.
//!
//! Must never prevent a deletion, which may be the remedy for a full disk.

use std::time::Duration;

use futures_util::future::join_all;

use super::Backups;
use crate::backup::ExportStep;
use crate::error::Error;
use crate::id::{ClusterVersion, GroupId, NodeId};
use crate::messages::Consistency;
use crate::messages::backup::{ExportRequest, StepResponse};
use crate::node::rpc::RpcMethod;

/// How long a deletion waits. Archivers read the log every five seconds.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(12);
/// The further time in which another node must answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Backups {
    /// Waits until the running archivers have all entries of a machine, on whichever replica they read.
    pub async fn await_archive(&self, group: GroupId) {
        let catalog = self.catalog.load_full();
        let Some(record) = catalog.machine_of(group).filter(|_| catalog.version() >= ClusterVersion::BACKUPS)
        else {
            return;
        };
        let replicas =
            self.peers.members().into_iter().filter(|member| member.reachable).map(|member| member.node);
        let others = replicas.filter(|node| *node != self.id && record.replica_on(*node).is_some());
        let ask = |node: NodeId| {
            let request = ExportRequest { step: Some(ExportStep::AwaitArchive(group.0)) };
            self.router.ask(node, RpcMethod::Export(request), ARCHIVE_TIMEOUT + ANSWER_TIMEOUT)
        };
        // A node whose archiver is late logs that itself. Nodes of release 0.2.0 refuse the step.
        let _ = tokio::join!(self.await_archive_here(group), join_all(others.map(ask)));
    }

    /// Waits until the archivers that read a machine's log from this node have all of it.
    pub(super) async fn await_archive_here(&self, group: GroupId) -> Result<StepResponse, Error> {
        let holds = &self.context.log_holds;
        if holds.archived(group).is_none() {
            return Ok(StepResponse::default());
        }
        let machine = self.exported_machine(group)?;
        let replica = machine.serving()?.replica.clone();
        let archived = async {
            // A machine without a majority has only what this replica has.
            let _ = self.router.wait_consistent(&replica, Consistency::Linearizable).await;
            let last = replica.read_state().applied.index;
            while holds.archived(group).is_some_and(|archived| archived < last) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(ARCHIVE_TIMEOUT, archived).await.is_err() {
            let machine = &machine.record.name;
            tracing::warn!(machine, "the machine is deleted before its last entries were archived");
            self.context.metrics.health.backup_archive_gaps.inc();
        }
        Ok(StepResponse::default())
    }
}
