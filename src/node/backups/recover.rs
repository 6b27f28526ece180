//! Makes a new cluster of one node from the data directory of a node whose cluster has lost its majority.
//!
//! Every entry in the node's log counts as committed, because the lost leader may have acknowledged it.
//!
//! Promises: the directory gets a new cluster id before its data changes, so the old and the new history
//! never meet; after a crash the node refuses to start until the recovery is repeated.

use std::collections::BTreeMap;
use std::path::Path;

use prost::Message;

use super::take_over;
use crate::catalog::{Catalog, Change, FOUNDER, MachineRecord, Survivor};
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, Digest, GroupId, Index, LogTime, NodeId, ReplicaId};
use crate::machine::batch::{AppliedState, Batch, KvModules};
use crate::machine::outbox;
use crate::machine::view::Table;
use crate::node::cluster::version::check_supported;
use crate::node::local_catalog::uncommitted::{foreseen, replay};
use crate::node::module_cache::builtin::kv_modules;
use crate::node::replica::open::StartupState;
use crate::storage::directory::Directory;
use crate::storage::entry::{Entry, EntryKind, GroupLog, LogWrite, Membership};
use crate::storage::log::{LogDb, LogThread};
use crate::storage::modules::Modules;
use crate::storage::snapshot::{Header, Kind, Snapshots};
use crate::storage::state::{StateDb, StateSizes};
use crate::time::{self, Clock};
use crate::wasm::validate;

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
    pub(crate) may_have_outbox: bool,
    group: GroupId,
    replica: ReplicaId,
}

impl Recovery {
    /// Examines the data directory of a stopped node. The node can still rejoin its cluster afterwards.
    pub fn examine(data_dir: &Path) -> Result<Recovery, Error> {
        let directory = Directory::open_existing(data_dir)?;
        let node = directory.node().unwrap_or_default();
        let (log, logs) = LogDb::open(&directory.log())?;
        let (state, opened) = StateDb::open(&directory.state(), StateSizes::default())?;
        let snapshots = Snapshots::open(&directory.snapshots())?;
        let found = StartupState::of(logs, opened, &state, &snapshots)?;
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
        Ok(Recovery {
            node: own.name.clone(),
            removed_nodes: others.map(|other| other.name.clone()).collect(),
            machines,
            lost_machines,
            survivor: Survivor { node: node.0, groups, lost_modules },
            kv_modules: kv_modules(&catalog),
            found,
            log,
            state,
            snapshots,
            directory,
        })
    }

    /// Makes the node a cluster of its own. This cannot be undone.
    pub fn recover(mut self) -> Result<(), Error> {
        self.directory.mark_unfinished("its recovery was interrupted: run `statehouse recover` again")?;
        self.directory.begin_new_cluster(time::seed(), FOUNDER.0)?;
        let mut writes = vec![self.stage_catalog()?];
        let fork = Batch::compacting_fork(Clock::start().now().wall_ms, self.kv_modules);
        for SurvivingMachine { group, replica, .. } in self.machines {
            writes.push(take_over(group, &mut self.found.take(group).0, replica, Some(fork.clone())));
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
        let batch = Batch::of_commands(0, [Change::Recover(self.survivor.clone()).command()]);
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
