//! Makes a new cluster of one node from the data directory of a node whose cluster has lost its majority.
//!
//! Every entry in the node's log counts as committed, because the lost leader may have acknowledged it.
//!
//! Promises: the directory has a new cluster id before the node can start, so the old and the new cluster
//! never meet; after a crash the node refuses to start until the recovery is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use prost::Message;

use super::{append_gap, batch_of, take_over, with_accounts};
use crate::backup::FenceChange;
use crate::catalog::{Catalog, Change, FOUNDER, MachineRecord, Succession, Survivor};
use crate::entry::{Entry, EntryKind, GroupLog, LogWrite, Membership};
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, Digest, GroupId, Index, LogTime, NodeId, ReplicaId};
use crate::machine::batch::{Act, AppliedState, Batch, KvModules};
use crate::machine::outbox::{self, Accounts, LogPoint, OutboxStep, Step};
use crate::machine::view::Table;
use crate::messages::{MessageEffects, PairEffect};
use crate::node::cluster::version::check_supported;
use crate::node::local_catalog::uncommitted::{foreseen, replay};
use crate::node::module_cache::builtin::kv_modules;
use crate::node::replica::open::StartupState;
use crate::storage::directory::Directory;
use crate::storage::log::{LogDb, LogThread};
use crate::storage::modules::Modules;
use crate::storage::snapshot::{Header, Kind, Snapshots};
use crate::storage::state::set_aside::SetAside;
use crate::storage::state::{StateDb, StateSizes};
use crate::time::{self, Clock};
use crate::wasm::validate;

/// The mark of a data directory whose recovery has not finished. Every release writes the same words.
const UNFINISHED_RECOVERY: &str = "its recovery was interrupted: run `statehouse recover` again";

/// A data directory that was examined, and is locked until it is recovered or this is dropped.
pub struct Recovery {
    /// The name of the node.
    pub node: String,
    /// The names of the other nodes, which will be removed.
    pub removed_nodes: Vec<String>,
    /// The machines that will be kept.
    pub machines: Vec<SurvivingMachine>,
    /// The machines that will be deleted, each with the reason.
    pub lost_machines: Vec<(String, &'static str)>,
    survivor: Survivor,
    kv_modules: KvModules,
    version: ClusterVersion,
    /// The history that the new cluster continues.
    history: u64,
    found: StartupState,
    log: LogDb,
    state: StateDb,
    snapshots: Snapshots,
    directory: Directory,
}

/// What a node has of a machine.
#[derive(Clone, Debug)]
pub struct SurvivingMachine {
    /// The name of the machine.
    pub name: String,
    /// The last entry. Later ones that the other nodes had are lost.
    pub last: Index,
    /// The time of the last batch.
    pub time: LogTime,
    /// How many of the last entries are not known to be committed.
    pub unconfirmed: u64,
    /// Whether the replica was halted because it differed from the leader. It stays halted.
    pub halted: bool,
    /// Whether it has an outbox, or its module can use one. The recovery pauses it.
    pub may_have_outbox: bool,
    group: GroupId,
    replica: ReplicaId,
}

impl Recovery {
    /// Examines the data directory of a stopped node. The node can still rejoin its cluster afterwards.
    pub fn examine(data_dir: &Path) -> Result<Recovery, Error> {
        let directory = Directory::open_existing(data_dir)?;
        // A recovery would remove the mark of an interrupted restore.
        directory.check_finished_except(Some(UNFINISHED_RECOVERY))?;
        let node = directory.node().unwrap_or_default();
        let (log, logs) = LogDb::open(&directory.log())?;
        let (state, opened) = StateDb::open(&directory.state(), StateSizes::default())?;
        let snapshots = Snapshots::open(&directory.snapshots())?;
        let found = StartupState::of(logs, opened, &state, &snapshots)?;
        if found.halted.contains_key(&GroupId::CATALOG) {
            let why = "this node's catalog is damaged: recover another node, or restore a backup";
            return Err(Error::Damaged(why.into()));
        }
        let catalog = foreseen(&found, &*state.view(GroupId::CATALOG))?;
        check_supported(catalog.version(), ClusterVersion::NEWEST, "this program")
            .map_err(Error::FailedPrecondition)?;
        let own = catalog.nodes.get(&node).ok_or_else(|| {
            Error::FailedPrecondition(format!(
                "the node of {} was removed, or had not finished joining: recover another node, or restore a \
                 backup",
                data_dir.display()
            ))
        })?;
        let modules = Modules::open(&directory.modules(), u64::MAX)?;
        let (mut machines, mut lost_machines) = (Vec::new(), Vec::new());
        let mut lost_modules = catalog.modules.clone();
        lost_modules.retain(|digest, _| !modules.contains(*digest));
        let mut senders = BTreeMap::new();
        for record in catalog.machines.values() {
            match surviving(record, node, &found) {
                Ok(mut machine) => {
                    // The machine waits until the module is pushed again.
                    let module = record.module()?;
                    lost_modules.remove(&module);
                    // The saved state may be from before the first use of the outbox.
                    machine.may_have_outbox = outbox::summary(&*state.view(machine.group))?.is_some()
                        || *senders.entry(module).or_insert_with(|| imports_messages(&modules, module));
                    machines.push(machine);
                }
                Err(why) => lost_machines.push((record.name.clone(), why)),
            }
        }
        let mut groups: Vec<u64> = machines.iter().map(|machine| machine.group.0).collect();
        groups.sort_unstable();
        let lost_modules = lost_modules.into_values().map(|module| module.digest).collect();
        let others = catalog.nodes.values().filter(|other| other.node() != node);
        let cluster = directory.identity().map(|identity| identity.cluster).unwrap_or_default();
        Ok(Recovery {
            node: own.name.clone(),
            removed_nodes: others.map(|other| other.name.clone()).collect(),
            machines,
            lost_machines,
            survivor: Survivor { node: node.0, groups, lost_modules },
            kv_modules: kv_modules(&catalog),
            version: catalog.version(),
            history: catalog.succession.history.unwrap_or(cluster),
            found,
            log,
            state,
            snapshots,
            directory,
        })
    }

    /// The messages and outcomes that this node has, but whose cause had not reached its replica of the other
    /// machine. The numbers are estimates, because no module runs here.
    pub fn message_effects(&self) -> Result<MessageEffects, Error> {
        let cluster = self.directory.identity().map(|identity| identity.cluster).unwrap_or_default();
        let by_group = BTreeMap::from_iter(self.machines.iter().map(|machine| (machine.group.0, machine)));
        let behind = |source: LogPoint| {
            let other = *by_group.get(&source.group)?;
            (source.cluster == cluster && source.index > other.last.0).then_some(&other.name)
        };
        let (mut pairs, mut saved) = (BTreeMap::new(), Vec::new());
        for SurvivingMachine { name, group, .. } in &self.machines {
            let applied_state = self.found.heads.get(group).copied().unwrap_or_default();
            let entries = self.found.logs.get(group).into_iter().flat_map(|log| &log.entries);
            for entry in entries.filter(|entry| entry.index > applied_state.index) {
                for operation in Batch::read(batch_of(entry))?.operations {
                    let Some(other) = LogPoint::source_of(&operation).and_then(behind) else { continue };
                    match operation.act {
                        Some(Act::Deliver(delivery)) => {
                            pair_in(&mut pairs, other, name).repeated += delivery.messages.len() as u64
                        }
                        Some(Act::Outbox(OutboxStep { step: Some(Step::Settle(ended)), .. })) => {
                            pair_in(&mut pairs, name, other).lost += ended.receipts.len() as u64
                        }
                        _ => {}
                    }
                }
            }
            let accounts = Accounts::read(&*self.state.view(*group), name)?;
            saved.push(Accounts { saved_ms: Some(applied_state.time.0), ..accounts });
        }
        // The saved states count only where one is ahead of the other machine's whole log.
        let mut ahead = BTreeSet::new();
        for state in &saved {
            ahead.extend(state.sources().filter_map(behind).map(|other| (&state.name, other)));
        }
        for PairEffect { sender, receiver, lost, repeated, .. } in PairEffect::of_restore(&saved, &[]) {
            if ahead.contains(&(&sender, &receiver)) || ahead.contains(&(&receiver, &sender)) {
                let pair = pair_in(&mut pairs, &sender, &receiver);
                (pair.lost, pair.repeated) = (pair.lost + lost, pair.repeated + repeated);
            }
        }
        let is_uncounted =
            self.version < ClusterVersion::ACCOUNTS && saved.iter().any(|it| !it.peers.is_empty());
        let unchecked = is_uncounted.then(|| format!("the cluster has version {}", self.version));
        Ok(MessageEffects { pairs: pairs.into_values().collect(), unchecked: Vec::from_iter(unchecked) })
    }

    /// Makes the node a cluster of its own. This cannot be undone.
    pub fn recover(mut self) -> Result<(), Error> {
        self.directory.mark_unfinished(UNFINISHED_RECOVERY)?;
        SetAside::of(&self.directory.state()).keep()?;
        // The catalog takes its history from the former id, which a repeated recovery would no longer find.
        let mut writes = vec![self.stage_catalog()?];
        self.directory.begin_new_cluster(time::seed(), FOUNDER.0, self.version)?;
        let fork = Batch::compacting_fork(Clock::start().now().wall_ms, self.kv_modules);
        let fork = with_accounts(fork, self.version);
        for SurvivingMachine { group, replica, .. } in self.machines {
            let mut log = self.found.take(group).0;
            append_gap(&mut log, &fork, self.version);
            writes.push(take_over(group, &mut log, replica, Some(fork.clone())));
        }
        let log = LogThread::start(self.log, drop, drop)?;
        log.queue().write(writes)?;
        log.stop()?;
        Ok(self.directory.mark_finished()?)
    }

    /// Writes the catalog of the new cluster as a snapshot, which the next start installs. Returns the write
    /// that makes the log begin after it, so that new nodes never replay the former membership.
    fn stage_catalog(&mut self) -> Result<LogWrite, Error> {
        let group = GroupId::CATALOG;
        let (mut log, applied_state) = self.found.take(group);
        let (last, term) = log.entries.last().map_or(log.start, |entry| (entry.index, entry.term));
        // After an interrupted recovery, the state can be ahead of the log.
        let index = last.max(applied_state.index).next();
        let mut commands = vec![Change::Recover(self.survivor.clone()).command()];
        if self.version >= ClusterVersion::FENCES {
            commands.push(Succession::command(FenceChange::History(self.history)));
        }
        let batch = Batch::of_commands(0, commands);
        log.entries.push(Entry { index, term, kind: EntryKind::Batch, data: batch.encode_to_vec().into() });
        let (applied_state, rows) = replay(&applied_state, &*self.state.view(group), &log.entries)?;
        if Catalog::load(&*rows)?.nodes.len() != 1 {
            return Err(Fault::new("the catalog is too large to be recovered: restore a backup").into());
        }
        let header = Header {
            group,
            kind: Kind::Stored,
            head: applied_state,
            term,
            membership: Membership::default(),
            engine: String::new(),
        };
        let mut snapshot = self.snapshots.create(&header)?;
        for (table, key, value) in rows.rows().filter(|(table, ..)| *table != Table::Head) {
            snapshot.put(table, key, value)?;
        }
        snapshot.finish()?;
        let mut emptied = GroupLog { start: (index, term), entries: Vec::new(), ..log };
        Ok(take_over(group, &mut emptied, FOUNDER, None))
    }
}

fn pair_in<'a>(
    pairs: &'a mut BTreeMap<[String; 2], PairEffect>,
    sender: &str,
    receiver: &str,
) -> &'a mut PairEffect {
    pairs
        .entry([sender, receiver].map(str::to_owned))
        .or_insert_with(|| PairEffect::new(sender, receiver, false))
}

fn imports_messages(modules: &Modules, module: Digest) -> bool {
    modules.load(module).is_ok_and(|bytes| validate::imports(&bytes, "messages"))
}

/// What the node has of a machine, or why the machine is lost.
fn surviving(
    record: &MachineRecord,
    node: NodeId,
    found: &StartupState,
) -> Result<SurvivingMachine, &'static str> {
    let (group, replica) = (record.group(), record.replica_on(node).ok_or("this node has no replica of it")?);
    let applied_state: AppliedState = found.heads.get(&group).copied().unwrap_or_default();
    let log = found.logs.get(&group).filter(|_| !record.restoring && found.broken(group).is_none());
    let log = log.ok_or(INCOMPLETE)?;
    if found.salvaged.contains(&group) {
        return Err(
            "its state on this node is damaged; a copy of the data directory keeps its readable rows",
        );
    }
    let entries = log.entries.iter().filter(|entry| entry.kind == EntryKind::Batch && !entry.data.is_empty());
    let mut batches = entries.filter_map(|entry| Batch::read(entry.data.clone()).ok());
    if applied_state.module.is_none()
        && !batches.clone().any(|batch| batch.component(&applied_state).is_some())
    {
        return Err(INCOMPLETE);
    }
    let last = log.entries.last().map_or(log.start.0, |entry| entry.index);
    Ok(SurvivingMachine {
        name: record.name.clone(),
        last,
        time: batches.next_back().map_or(applied_state.time, |batch| LogTime(batch.time_ms)),
        unconfirmed: last.0.saturating_sub(log.hard_state.commit.max(applied_state.index).0),
        halted: found.halted.contains_key(&group),
        may_have_outbox: false,
        group,
        replica,
    })
}

const INCOMPLETE: &str = "this node had not received its state";

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::machine::outbox::{Delivery, Envelope, Receipt, Receipts};
    use crate::{Node, NodeConfig};

    #[tokio::test(flavor = "multi_thread")]
    async fn messages_and_outcomes_whose_cause_is_missing_are_announced() {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::open(NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "test") })
            .await
            .unwrap();
        for name in ["a", "z"] {
            node.create_machine(name, node.builtin("kv").await.unwrap(), Bytes::new()).await.unwrap();
        }
        node.shutdown().await;
        drop(node);

        let mut recovery = Recovery::examine(directory.path()).unwrap();
        let (a, z) = (recovery.machines[0].clone(), recovery.machines[1].clone());
        let cluster = recovery.directory.identity().unwrap().cluster;
        let mut batch = Batch::default();
        for index in [a.last.0, a.last.0 + 1] {
            let source = Some(LogPoint { cluster, group: a.group.0, index });
            let delivery = Delivery { source, messages: vec![Envelope::default(); 2], ..Delivery::default() };
            batch.operations.push(Act::Deliver(delivery).into());
            batch.operations.push(
                Step::Settle(Receipts { source, ..Receipts::from(vec![Receipt::default(); 3]) }).into(),
            );
        }
        let log = recovery.found.logs.get_mut(&z.group).unwrap();
        let (term, data) = (log.hard_state.term, batch.encode_to_vec().into());
        log.entries.push(Entry { index: z.last.next(), term, kind: EntryKind::Batch, data });
        let repeated = PairEffect { repeated: 2, ..PairEffect::new("a", "z", false) };
        let lost = PairEffect { lost: 3, ..PairEffect::new("z", "a", false) };
        assert_eq!(recovery.message_effects().unwrap().pairs, [repeated, lost]);
    }
}
