//! The node's part in backups, restores and recoveries.
//!
//! # Layout
//! - `export`, `import`: the steps of a backup and of a restore; `transfers`: those in progress
//! - `scheduled`: runs the node's schedule; `deletion`: lets archivers finish with a machine that is deleted
//! - `recover`: makes a cluster of one node from a data directory

mod deletion;
mod export;
mod import;
pub mod recover;
mod scheduled;
pub(in crate::node) mod transfers;

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::backup::messages::{ExportRequest, ImportRequest, Piece, StepResponse};
use crate::backup::{BackupEndpoint, ExportStep, ImportStep};
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, GroupId, Index, NodeId, ReplicaId, Term};
use crate::machine::batch::Batch;
use crate::node::Node;
use crate::node::rpc::{RpcMethod, RpcResult};
use crate::storage::entry::{Entry, EntryKind, GroupLog, HardState, LogWrite, Membership};

/// Timeout for a step on another node, which may have to install a large state.
const STEP_PATIENCE: Duration = Duration::from_secs(3_600);

impl BackupEndpoint for Node {
    async fn export(&self, step: ExportStep) -> Result<StepResponse, Error> {
        self.ready()?;
        self.check_version(ClusterVersion::BACKUPS, "backups").await?;
        let forwarded = || RpcMethod::Export(ExportRequest { step: Some(step.clone()) });
        let group = match &step {
            ExportStep::Read(cursor) if cursor.node != self.id().0 => {
                return step_response(self.ask(NodeId(cursor.node), forwarded(), STEP_PATIENCE).await?);
            }
            ExportStep::Machine(request) => request.group,
            ExportStep::Log(request) => request.group,
            _ => return Box::pin(self.export_here(step)).await,
        };
        let serves =
            self.inner.registry.by_group(GroupId(group)).is_some_and(|machine| machine.serving().is_ok());
        let catalog = self.inner.catalog.load_full();
        match catalog.machine_of(GroupId(group)) {
            Some(record) if !serves && !self.replicas_elsewhere(record).is_empty() => {
                step_response(self.ask_any(record, forwarded()).await?)
            }
            _ => Box::pin(self.export_here(step)).await,
        }
    }

    async fn import(&self, step: ImportStep) -> Result<StepResponse, Error> {
        self.ready()?;
        self.check_version(ClusterVersion::BACKUPS, "restores").await?;
        match step {
            ImportStep::Write(Piece { cursor: Some(cursor), .. })
            | ImportStep::Finish(cursor)
            | ImportStep::Cancel(cursor)
                if cursor.node != self.id().0 =>
            {
                let forwarded = RpcMethod::Import(ImportRequest { step: Some(step) });
                step_response(self.ask(NodeId(cursor.node), forwarded, STEP_PATIENCE).await?)
            }
            step => Box::pin(self.import_here(step)).await,
        }
    }
}

fn step_response(result: RpcResult) -> Result<StepResponse, Error> {
    match result {
        RpcResult::Step(response) => Ok(*response),
        _ => Err(Fault::new("another node sent an unexpected answer").into()),
    }
}

/// The batch of an entry. A change of membership has none: it means nothing in another cluster.
fn batch_of(entry: &Entry) -> Bytes {
    if entry.kind == EntryKind::Batch { entry.data.clone() } else { Bytes::new() }
}

/// Turns a log into that of a group whose only voter is `replica`, and in which all entries are committed.
/// Appends one entry in a new term, with the batch `fork` if history may have forked. Returns the
/// write that stores the result.
fn take_over(group: GroupId, log: &mut GroupLog, replica: ReplicaId, fork: Option<Batch>) -> LogWrite {
    for entry in &mut log.entries {
        (entry.data, entry.kind) = (batch_of(entry), EntryKind::Batch);
    }
    let (last, last_term) = log.entries.last().map_or(log.start, |entry| (entry.index, entry.term));
    let (index, term) = (last.next(), Term(last_term.max(log.hard_state.term).0 + 1));
    let data = fork.map(|fork| fork.encode_to_vec()).unwrap_or_default();
    log.entries.push(Entry { index, term, kind: EntryKind::Batch, data: data.into() });
    log.hard_state = HardState { term, vote: 0, commit: index };
    log.membership = (Index(0), Membership { voters: vec![replica.0], ..Membership::default() });
    LogWrite {
        group,
        entries: log.entries.clone(),
        hard_state: Some(log.hard_state),
        membership: Some(log.membership.clone()),
        truncate: Some(log.start),
        ..LogWrite::default()
    }
}
