//! Opens a replica with what the databases contained of it when the node started.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::applier::{Applier, Executor, OnChange};
use super::context::NodeContext;
use super::halt_record::HaltRecord;
use super::raft_loop::RaftRequest;
use super::{ReadState, Replica, recovery};
use crate::entry::{EntryKind, GroupLog, Membership};
use crate::error::Error;
use crate::id::{GroupId, Index, LogTime, NodeId, ReplicaId, Term};
use crate::machine::batch::{AppliedState, Batch};
use crate::raft::{GroupStart, Input};
use crate::storage::snapshot::Snapshots;
use crate::storage::state::holes::Holes;
use crate::storage::state::{self, StateDb};
use crate::time;
use crate::watch::{Bounds, Hub};

/// The timestamp of the last batch that a log has in memory. A damaged batch is reported when it is applied.
fn last_stamp(log: &GroupLog) -> LogTime {
    let last = log.entries.iter().rfind(|entry| entry.kind == EntryKind::Batch && !entry.data.is_empty());
    LogTime(last.and_then(|entry| Batch::read(entry.data.clone()).ok()).map_or(0, |batch| batch.time_ms))
}

/// Contents of the databases at startup, of groups that are not open yet.
#[derive(Default)]
pub struct StartupState {
    pub(in crate::node) logs: BTreeMap<GroupId, GroupLog>,
    pub(in crate::node) heads: BTreeMap<GroupId, AppliedState>,
    /// Machines whose state is incomplete, with the reason.
    pub(in crate::node) broken: BTreeMap<GroupId, String>,
    /// Halt records of machines whose state cannot be trusted.
    pub(in crate::node) halted: BTreeMap<GroupId, HaltRecord>,
    /// Those of them that a salvage has left without some or all of their rows.
    pub(in crate::node) salvaged: BTreeSet<GroupId>,
}

impl StartupState {
    /// Collects the contents of the databases, after finishing interrupted snapshot installs.
    pub fn of(
        logs: BTreeMap<GroupId, GroupLog>,
        opened: state::Opened,
        state: &StateDb,
        snapshots: &Snapshots,
    ) -> Result<StartupState, Error> {
        let halted = opened.halted.iter().map(|(group, note)| (*group, HaltRecord::read(note))).collect();
        let mut found = StartupState { logs, heads: opened.heads, halted, ..StartupState::default() };
        for (group, record) in &found.halted {
            let is_empty = found.heads.get(group).is_none_or(|head| head.module.is_none());
            if record.is_damaged && (is_empty || Holes::read(&*state.view(*group))?.is_some()) {
                found.salvaged.insert(*group);
            }
        }
        recovery::finish(state, snapshots, &opened.interrupted, &mut found)?;
        Ok(found)
    }

    /// The latest timestamp of all these groups.
    pub(in crate::node) fn last_time(&self) -> LogTime {
        let applied = self.heads.values().map(|head| head.time);
        self.logs.values().map(last_stamp).chain(applied).max().unwrap_or_default()
    }

    /// Groups that have data here but are not in `known`.
    pub fn unknown_groups(&self, known: &BTreeSet<GroupId>) -> BTreeSet<GroupId> {
        let groups = self.logs.keys().chain(self.heads.keys()).chain(self.broken.keys());
        groups.copied().filter(|group| !known.contains(group)).collect()
    }

    /// Why the state of a group must not be served, if it is incomplete.
    pub fn broken(&self, group: GroupId) -> Option<&str> {
        self.broken.get(&group).map(String::as_str)
    }

    /// Adds a group that was restored from a backup.
    pub fn insert(&mut self, group: GroupId, log: GroupLog, applied_state: AppliedState) {
        self.logs.insert(group, log);
        self.heads.insert(group, applied_state);
    }

    /// Removes all that is known of a group.
    pub fn forget(&mut self, group: GroupId) {
        self.take(group);
        self.broken.remove(&group);
        self.halted.remove(&group);
        self.salvaged.remove(&group);
    }

    /// Removes and returns the log and the applied state of a group.
    pub fn take(&mut self, group: GroupId) -> (GroupLog, AppliedState) {
        (self.logs.remove(&group).unwrap_or_default(), self.heads.remove(&group).unwrap_or_default())
    }
}

/// Parameters to open a replica.
pub struct ReplicaStart {
    /// Its group.
    pub group: GroupId,
    /// The machine's name, for the log.
    pub machine: String,
    /// Its id.
    pub replica: ReplicaId,
    /// The replicas that the group began with.
    pub founders: Vec<u64>,
    /// The node of each replica of the group.
    pub nodes: Vec<(ReplicaId, NodeId)>,
}

/// Creates a group's replica on this node, and opens the group in the raft loop.
pub fn open_replica(
    context: &Arc<NodeContext>,
    found: &mut StartupState,
    start: ReplicaStart,
    executor: Executor,
    on_change: Option<OnChange>,
) -> Arc<Replica> {
    let ReplicaStart { group, machine, replica: id, founders, nodes } = start;
    let (mut log, applied_state) = found.take(group);
    context.cluster_clock.note_logged(last_stamp(&log).max(applied_state.time));
    let note = found.halted.remove(&group);
    if log.membership.1.voters.is_empty() {
        // A new replica starts with the group's first membership, and learns of the changes from the log.
        log.membership = (Index(0), Membership { voters: founders, ..Membership::default() });
    }
    let opened_ms = context.clock.now().monotonic_ms;
    let read_state = ReadState {
        applied: applied_state,
        term: Term(0),
        is_term_empty: false,
        view: context.state.snapshot_view(group),
        at_ms: opened_ms,
    };
    let applier = Applier::new(
        group,
        applied_state,
        context.state.view(group),
        executor,
        on_change,
        context.effect_budget.clone(),
    )
    .named(machine);
    let hub = Hub::new(applied_state.revision, context.watch_budget.clone(), Bounds::default(), time::seed());
    let replica = Arc::new(Replica::new(group, applier, read_state, Arc::new(hub)));
    replica.time.follow(context.cluster_clock.steady.clone(), applied_state.time, opened_ms);
    context.disputes.inform(&replica);
    let mut requests = vec![RaftRequest::Attach(replica.clone())];
    let start = GroupStart {
        group,
        replica: id,
        log,
        applied: applied_state.index,
        time_floor: applied_state.time,
        nodes,
    };
    requests.push(RaftRequest::Input(Input::Open(Box::new(start))));
    if let Some(note) = note {
        tracing::warn!(%group, why = note.why, "the machine stays halted here");
        replica.halt(&note.why, note.end());
        if note.contradicted.is_some() {
            context.disputes.suspect(group);
        }
        requests.push(RaftRequest::Input(Input::Halted { group, halted: true }));
    }
    context.raft_loop.send_all(requests);
    replica
}
