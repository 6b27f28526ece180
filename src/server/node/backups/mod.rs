//! The node's part in backups, restores and recoveries.
//!
//! # Layout
//! - `export`, `import`: the steps of a backup and of a restore; `transfers`: those in progress
//! - `last_good`: exports a resident machine that cannot be saved; `resident_import`: proves a restored one
//! - `scheduled`: records the events of the node's schedule
//! - `majority`: keeps wrong replicas out of backups; `readiness`: watches whether one can be restored
//! - `deletion`: lets archivers finish with a machine that is deleted
//! - `other_replicas`: lets archivers go on with the log of another replica
//! - `many_logs`: tells archivers which of many logs have new entries
//! - `follow`: keeps a standby up to date; `copied_logs`: writes its logs; `promote`: makes it a cluster
//! - `takeover`: lets a standby fence the first cluster; `fence`: obeys another cluster's fence
//! - `stored_holds`: keeps the holds on logs through a restart
//! - `recover`: makes a cluster of one node from a data directory

mod copied_logs;
mod deletion;
mod export;
mod fence;
mod follow;
mod import;
mod last_good;
mod majority;
mod many_logs;
mod other_replicas;
mod promote;
mod readiness;
pub mod recover;
mod resident_import;
mod scheduled;
mod stored_holds;
mod takeover;
mod transfers;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;

pub use self::promote::{Promotion, PromotionRequest};
pub(in crate::node) use self::readiness::ReadinessWatch;
use self::transfers::Transfers;
use super::base::Base;
use super::cluster::reconcile::Reconciler;
use super::config::NodeConfig;
use super::consistency::ConsistencyChecker;
use super::leases::Leases;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::machines::Machines;
use super::module_cache::ModuleCache;
use super::modules::Modules;
use super::peers::Peers;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use super::report::Reports;
use super::requester::Requester;
use super::router::Router;
use super::rpc::{RpcMethod, RpcResult};
use super::users::Users;
use crate::backup::follow::ArchiveReader;
use crate::backup::{ExportStep, ImportStep};
use crate::entry::{Entry, EntryKind, GroupLog, HardState, LogWrite, Membership};
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, Digest, GroupId, Index, NodeId, ReplicaId, StateHash, Term};
use crate::machine::aging::TimeGap;
use crate::machine::batch::Batch;
use crate::messages::backup::{ExportRequest, ImportRequest, Piece, StepResponse};
use crate::storage::directory::Directory;

/// The mark of a data directory whose restore has not finished.
pub(in crate::node) const UNFINISHED_RESTORE: &str =
    "its restore did not finish: empty it, and restore again";

/// Timeout for a step on another node, which may have to install a large state.
const STEP_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Takes the steps of backups and restores.
pub(in crate::node) struct Backups {
    id: NodeId,
    config: Arc<NodeConfig>,
    directory: Arc<Directory>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    module_cache: Arc<ModuleCache>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    machines: Arc<Machines>,
    leases: Arc<Leases>,
    users: Arc<Users>,
    reconciler: Arc<Reconciler>,
    reports: Arc<Reports>,
    consistency: Arc<ConsistencyChecker>,
    /// The last hash of the catalog that a majority has confirmed.
    confirmed_catalog: Mutex<Option<StateHash>>,
    pub transfers: Transfers,
    /// For each module of a restored machine, whether it imports `messages`.
    message_importers: Mutex<HashMap<Digest, bool>>,
    /// The archive that a standby follows. Locked by the task that follows, and by a promotion.
    followed_archive: tokio::sync::Mutex<Option<ArchiveReader>>,
    /// Changes when a promotion waits for that lock, whose holder then stops reading.
    promotion_requests: watch::Sender<()>,
}

impl Backups {
    #[expect(clippy::too_many_arguments, reason = "a part names each part that it uses")]
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        modules: &Arc<Modules>,
        machines: &Arc<Machines>,
        leases: &Arc<Leases>,
        users: &Arc<Users>,
        reconciler: &Arc<Reconciler>,
        consistency: &Arc<ConsistencyChecker>,
        reports: &Arc<Reports>,
    ) -> Backups {
        Backups {
            id: base.id,
            config: base.config.clone(),
            directory: base.directory.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            module_cache: base.module_cache.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            peers: base.peers.clone(),
            router: router.clone(),
            modules: modules.clone(),
            machines: machines.clone(),
            leases: leases.clone(),
            users: users.clone(),
            reconciler: reconciler.clone(),
            reports: reports.clone(),
            consistency: consistency.clone(),
            confirmed_catalog: Mutex::default(),
            transfers: Transfers::default(),
            message_importers: Mutex::default(),
            followed_archive: tokio::sync::Mutex::default(),
            promotion_requests: watch::Sender::new(()),
        }
    }

    /// Takes a step of a backup, here or on the node that has the data.
    pub async fn export(self: &Arc<Self>, step: ExportStep) -> Result<StepResponse, Error> {
        self.lifecycle.ready()?;
        let forwarded = || RpcMethod::Export(ExportRequest { step: Some(step.clone()) });
        let group = match &step {
            ExportStep::Read(cursor) if cursor.node != self.id.0 => {
                return step_response(self.router.ask(NodeId(cursor.node), forwarded(), STEP_TIMEOUT).await?);
            }
            ExportStep::Machine(request) => request.group,
            ExportStep::Log(request) => request.group,
            ExportStep::HoldLogs(request) => return self.hold_logs(request).await,
            _ => return Box::pin(self.export_here(step)).await,
        };
        self.check_saved_state(&step)?;

        let catalog = self.catalog.load_full();
        let record_elsewhere = || {
            let machine = self.registry.by_group(GroupId(group));
            let serves =
                machine.is_some_and(|machine| machine.serving().is_ok() && !machine.is_read_elsewhere());
            let record = catalog.machine_of(GroupId(group));
            record.filter(|record| !serves && !self.peers.replicas_elsewhere(record).is_empty())
        };
        let response = match record_elsewhere() {
            Some(record) => self.router.ask_any(record, forwarded()).await.and_then(step_response),
            None => match (Box::pin(self.export_here(step.clone())).await, record_elsewhere()) {
                // The vote on the state has halted this node's replica.
                (Err(Error::Unavailable(_)), Some(record)) => {
                    self.router.ask_any(record, forwarded()).await.and_then(step_response)
                }
                (response, _) => response,
            },
        };
        match (response, step) {
            (Err(why @ Error::NotFound(_)), ExportStep::Log(request)) => {
                self.read_log_elsewhere(request).await.ok_or(why)
            }
            (response, _) => response,
        }
    }

    /// Takes a step of a restore, here or on the node that began it.
    pub async fn import(
        self: &Arc<Self>,
        requester: &Requester,
        step: ImportStep,
    ) -> Result<StepResponse, Error> {
        self.lifecycle.ready()?;
        match step {
            ImportStep::Write(Piece { cursor: Some(cursor), .. })
            | ImportStep::Finish(cursor)
            | ImportStep::Cancel(cursor)
                if cursor.node != self.id.0 =>
            {
                let forwarded = RpcMethod::Import(ImportRequest { step: Some(step) });
                step_response(self.router.ask(NodeId(cursor.node), forwarded, STEP_TIMEOUT).await?)
            }
            step => Box::pin(self.import_here(requester, step)).await,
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

/// Gives the batch that marks a fork the rules of version 9, if the cluster has them.
fn with_accounts(fork: Batch, version: ClusterVersion) -> Batch {
    if version < ClusterVersion::ACCOUNTS {
        fork
    } else {
        Batch { version: ClusterVersion::ACCOUNTS.0, ..fork }
    }
}

/// Keeps the time up to a fork from aging the machine's data: either clock may be wrong.
fn append_gap(log: &mut GroupLog, fork: &Batch, version: ClusterVersion) {
    if version < ClusterVersion::ELAPSED_TIME {
        return;
    }
    let gap = Batch {
        // A fork trusts the clock only if that is ahead of the last batch.
        time_ms: fork.time_ms.saturating_sub(1),
        operations: vec![TimeGap { from_ms: 0 }.into()],
        begins_term: true,
        version: ClusterVersion::ELAPSED_TIME.0,
    };
    append_batch(log, &gap);
}

/// Appends a batch in the term of the last entry, and returns its index.
fn append_batch(log: &mut GroupLog, batch: &Batch) -> Index {
    let (last, term) = log.entries.last().map_or(log.start, |entry| (entry.index, entry.term));
    let index = last.next();
    log.entries.push(Entry { index, term, kind: EntryKind::Batch, data: batch.encode_to_vec().into() });
    index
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
