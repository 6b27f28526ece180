//! Lets an archiver go on with the log of another replica, after the replica that it read has failed or
//! moved.
//!
//! The other replicas treat the archiver as one that stands by, so a deletion waits for it there only while
//! a replica is away.

use std::time::Duration;

use super::{Backups, step_response};
use crate::backup::ExportStep;
use crate::id::{GroupId, NodeId};
use crate::messages::backup::{ExportRequest, ReadLog, StepResponse};
use crate::node::rpc::RpcMethod;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

impl Backups {
    /// Has the other replicas keep the entries that this one holds for an archiver, if that is due.
    pub(super) fn share_hold(&self, group: GroupId, archiver: u64) {
        let Some(index) = self.context.log_holds.take_share(group, archiver) else { return };
        for node in self.other_replicas(group) {
            let router = self.router.clone();
            let hold = ReadLog { group: group.0, after: index.0, archiver, hold_only: true, standby: true };
            self.lifecycle.spawn(async move {
                if let Err(why) = router.ask(node, question(hold), ANSWER_TIMEOUT).await {
                    tracing::debug!(%group, %node, %why, "cannot share the hold on a log");
                }
            });
        }
    }

    /// Reads entries that one replica lacks from any other. A new replica has none before its snapshot.
    pub(super) async fn read_log_elsewhere(&self, request: ReadLog) -> Option<StepResponse> {
        for node in self.other_replicas(GroupId(request.group)) {
            let answer =
                self.router.ask(node, question(ReadLog { standby: true, ..request }), ANSWER_TIMEOUT).await;
            // A replica that lags answers without entries.
            if let Ok(response @ StepResponse { log: Some(_), .. }) = answer.and_then(step_response) {
                // The end of this replica's log is not confirmed, so the caller must ask again.
                return Some(StepResponse { applied: u64::MAX, ..response });
            }
        }
        None
    }

    /// The other nodes with a replica of a group.
    fn other_replicas(&self, group: GroupId) -> Vec<NodeId> {
        let catalog = self.catalog.load();
        let record = catalog.machine_of(group);
        record.map(|record| self.peers.replicas_elsewhere(record)).unwrap_or_default()
    }
}

fn question(request: ReadLog) -> RpcMethod {
    RpcMethod::Export(ExportRequest { step: Some(ExportStep::Log(request)) })
}
