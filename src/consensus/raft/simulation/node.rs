//! One simulated node: the Raft core, a disk that syncs late, an apply worker, clocks that run at their own
//! speed, and what survives a crash or the loss of the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::entry::{Entry, LogWrite};
use crate::id::{GroupId, Index, LogTime, NodeId, ReplicaId, Term};
use crate::machine::plan::Plans;
use crate::machine::verdicts::Verdicts;
use crate::raft::input::{GroupStart, Input, ProposalId, ReadId};
use crate::raft::output::{ApplyJob, LogLoad};
use crate::raft::simulation::disk::Disk;
use crate::raft::simulation::state::{State, read_ahead};
use crate::raft::{MultiRaft, MultiRaftConfig};
use crate::time::Now;

/// What a node loses in a crash.
pub(super) struct Life {
    pub(super) multi_raft: MultiRaft,
    /// Distinguishes this run of the process from others.
    pub(super) number: u64,
    /// What a command takes of its budget here, in percent of the most frugal engine: each run has another
    /// build.
    pub(super) cost_percent: u64,
    /// The monotonic clock, which starts with the process.
    monotonic_us: u64,
    next_tick_ms: u64,
    pub(super) inbox: Vec<Input>,
    /// Inputs that were taken, with the clocks of that moment, but not handled when the process was paused.
    pub(super) held: Option<(Now, Vec<Input>)>,
    /// Handed to the log thread, not synced.
    pub(super) unsynced: VecDeque<LogWrite>,
    /// Handed to the apply workers, not applied.
    pub(super) jobs: VecDeque<ApplyJob>,
    pub(super) loads: VecDeque<LogLoad>,
    pub(super) states: BTreeMap<GroupId, State>,
    /// Entries that a machine has not applied, because the first of them needs an exhaustion decision.
    pub(super) stalled: BTreeMap<GroupId, Stalled>,
    /// Groups whose replica is halted until the node has memory for a command.
    pub(super) short_of_memory: BTreeSet<GroupId>,
    /// The last entry handed out to be applied.
    pub(super) delivered: BTreeMap<GroupId, Index>,
    /// The last entry that a halted replica skipped.
    pub(super) passed_over: BTreeMap<GroupId, Index>,
    /// Proposals in the log, to be answered when their index is applied.
    pub(super) proposed: BTreeMap<(GroupId, Index, Term), Vec<ProposalId>>,
    /// Proposals without an outcome, with their place in the log if they have one.
    pub(super) open: BTreeMap<ProposalId, Option<(GroupId, Index, Term)>>,
    /// Lease-based reads that arrived since the last call.
    pub(super) asked_by_lease: Vec<ReadId>,
}

/// Entries that wait for an exhaustion decision.
#[derive(Default)]
pub(super) struct Stalled {
    pub(super) entries: VecDeque<Entry>,
    pub(super) verdicts: Verdicts,
    pub(super) plans: Plans,
}

impl Stalled {
    /// Adds an entry. If another one waits before it, reads the exhaustion decisions in it.
    pub(super) fn push(&mut self, entry: Entry) {
        if !self.entries.is_empty() {
            self.verdicts.read(entry.term, Some(&read_ahead(&entry)), &mut self.plans);
        }
        self.entries.push_back(entry);
    }
}

#[derive(Default)]
pub(super) struct SimNode {
    pub(super) id: NodeId,
    /// How often the node has started with an empty disk.
    pub(super) incarnation: u64,
    pub(super) disk: Disk,
    pub(super) life: Option<Life>,
    pub(super) lives: u64,
    /// When a crashed node restarts.
    pub(super) back_at_ms: u64,
    /// Until then the process is paused, but its clocks run.
    pub(super) paused_until_ms: u64,
    /// Until then the disk is slow.
    pub(super) slow_until_ms: u64,
    /// The drift of the monotonic clock in thousandths: positive if it is fast.
    pub(super) drift_permille: i64,
    /// How far the wall clock is ahead.
    pub(super) wall_offset_ms: u64,
    /// Whether it has the bug [`Bug::LeaveStaged`](super::Bug).
    pub(super) leaves_staged: bool,
    /// How often a start found a restarted log whose snapshot was not installed.
    pub(super) installed_at_start: u64,
    /// What the disk really holds if it reports false syncs.
    pub(super) shadow: Disk,
}

/// A replica's id consists of its node's incarnation and id.
const INCARNATION: u64 = 100;

/// The node of a replica, also of a lost one.
pub(super) fn node_of(replica: ReplicaId) -> NodeId {
    NodeId(replica.0 % INCARNATION)
}

/// The id of a node's first replica.
pub(super) fn first_replica_of(node: NodeId) -> ReplicaId {
    ReplicaId(INCARNATION + node.0)
}

impl SimNode {
    /// A node that has never run.
    pub(super) fn new(id: NodeId, disk: Disk) -> SimNode {
        SimNode { id, incarnation: 1, shadow: disk.clone(), disk, ..SimNode::default() }
    }

    /// The id of its replica in every group.
    pub(super) fn replica(&self) -> ReplicaId {
        ReplicaId(self.incarnation * INCARNATION + self.id.0)
    }

    /// Advances the monotonic clock.
    pub(super) fn pass(&mut self, elapsed_ms: u64) {
        if let Some(life) = &mut self.life {
            life.monotonic_us += elapsed_ms * 1_000u64.saturating_add_signed(self.drift_permille);
        }
    }

    /// The node's clocks.
    pub(super) fn now(&self, world_ms: u64) -> Now {
        let monotonic_ms = self.life.as_ref().map_or(0, |life| life.monotonic_us / 1_000);
        Now { monotonic_ms, wall_ms: world_ms + self.wall_offset_ms }
    }

    /// Adds the inputs that are due: ticks, many of them after a pause, and the deadline.
    pub(super) fn tick(&mut self, tick_ms: u64) {
        let Some(life) = &mut self.life else { return };
        let now_ms = life.monotonic_us / 1_000;
        while life.next_tick_ms <= now_ms {
            life.next_tick_ms += tick_ms;
            life.inbox.push(Input::Tick);
        }
        if life.multi_raft.due_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            life.inbox.push(Input::Due);
        }
    }

    /// Whether the process is up and not paused.
    pub(super) fn is_running(&self, world_ms: u64) -> bool {
        self.life.is_some() && self.paused_until_ms <= world_ms
    }

    /// Completes what a crash interrupted: a log that begins after the state needs the staged snapshot.
    fn install_staged(&mut self) {
        for (group, staged) in std::mem::take(&mut self.disk.staged) {
            let log_start = self.disk.logs[&group].start.0;
            if self.disk.flushed[&group].applied < log_start && !self.leaves_staged {
                assert_eq!(staged.head.index, log_start, "the log begins where the staged snapshot ends");
                self.disk.flushed.insert(group, staged.state);
                self.disk.halted.remove(&group);
                self.installed_at_start += 1;
            }
        }
    }

    /// Starts the process with what the disk holds.
    pub(super) fn start(
        &mut self,
        config: MultiRaftConfig,
        replicas: &[(ReplicaId, NodeId)],
        floor: impl Fn(GroupId, Index) -> LogTime,
    ) {
        self.install_staged();
        let mut inbox = Vec::new();
        for (&group, log) in &self.disk.logs {
            let applied = self.disk.flushed[&group].applied;
            inbox.push(Input::Open(Box::new(GroupStart {
                group,
                replica: self.replica(),
                log: log.clone(),
                applied,
                time_floor: floor(group, applied),
                nodes: replicas.to_vec(),
            })));
            if self.disk.halted.contains(&group) {
                inbox.push(Input::Halted { group, halted: true });
            }
        }
        self.lives += 1;
        (self.paused_until_ms, self.slow_until_ms) = (0, 0);
        self.life = Some(Life {
            next_tick_ms: config.tick_ms,
            multi_raft: MultiRaft::new(config),
            number: self.lives,
            cost_percent: [100, 105, 130, 200][((self.id.0 + self.lives) % 4) as usize],
            monotonic_us: 0,
            inbox,
            held: None,
            unsynced: VecDeque::new(),
            jobs: VecDeque::new(),
            loads: VecDeque::new(),
            states: self.disk.flushed.clone(),
            stalled: BTreeMap::new(),
            short_of_memory: BTreeSet::new(),
            passed_over: BTreeMap::new(),
            delivered: self.disk.flushed.iter().map(|(group, state)| (*group, state.applied)).collect(),
            proposed: BTreeMap::new(),
            open: BTreeMap::new(),
            asked_by_lease: Vec::new(),
        });
    }
}
