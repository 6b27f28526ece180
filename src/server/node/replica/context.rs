//! State that a node's threads share: databases, queues, and whether the node has failed.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::channel::Sender;
use crate::error::Fault;
use crate::id::{GroupId, Index};
use crate::limit::Limit;
use crate::machine::versions::UndoMemory;
use crate::net::Net;
use crate::node::cluster_clock::ClusterClock;
use crate::node::disk::{DiskAlarms, DiskLevel};
use crate::node::following::Following;
use crate::node::metrics::Metrics;
use crate::node::module_cache::function_names::FunctionNames;
use crate::node::replica::background_tasks::BackgroundTasks;
use crate::node::replica::calls::LogBuffers;
use crate::node::replica::consistency_check::EffectBudget;
use crate::node::replica::crash_reasons::CrashReasons;
use crate::node::replica::damage::Damage;
use crate::node::replica::disputes::Disputes;
use crate::node::replica::inline_sync::InlineSync;
use crate::node::replica::leader_wait::LeaderWaitQueue;
use crate::node::replica::log_holds::LogHolds;
use crate::node::replica::prefetch::Prefetcher;
use crate::node::replica::query_cache::QueryCache;
use crate::node::replica::raft_loop::{RaftHandle, RaftRequest};
use crate::node::replica::sweep::Activity;
use crate::node::replica::workers::fairness::Fairness;
use crate::node::replica::{Job, Replica};
use crate::node::vitals::Vitals;
use crate::node::work::WorkAccounts;
use crate::raft::{Input, PeerOut};
use crate::storage::log::{LogQueue, LogReader};
use crate::storage::snapshot::Snapshots;
use crate::storage::state::StateDb;
use crate::thread_safe::thread_safe;
use crate::time::Clock;
use crate::watch::Budget;

/// A batch that has run keeps its writes and perhaps an instance, as long as its group has no quorum.
pub(in crate::node) const SPECULATIONS_MAX: usize = 4;

/// State that the threads of a node share.
pub struct NodeContext {
    /// The node's name.
    pub name: String,
    /// Queues writes for the log thread.
    pub log: LogQueue,
    /// Reads the log.
    pub log_reader: LogReader,
    /// The entries that backups have yet to archive.
    pub log_holds: LogHolds,
    /// The hashes that need further votes.
    pub(in crate::node) disputes: Disputes,
    /// Whether the node is a standby.
    pub(in crate::node) following: Following,
    /// All machines' rows.
    pub state: Arc<StateDb>,
    /// Snapshots of machines.
    pub snapshots: Snapshots,
    /// Sends requests to the raft loop.
    pub raft_loop: RaftHandle,
    /// Connections to other nodes; `None` on a single node.
    pub net: Option<Arc<Net>>,
    /// Queues background tasks, such as sending snapshots.
    pub background_tasks: BackgroundTasks,
    /// Counts the changes of replicas' roles.
    pub roles: watch::Sender<u64>,
    /// The groups that the replication controller has to check.
    pub(in crate::node) unchecked: Mutex<BTreeSet<GroupId>>,
    /// The replicas that have applied something, for periodic work.
    pub(in crate::node) activity: Activity,
    /// Lowers the priority of heavy machines beside light ones.
    pub(in crate::node) fairness: Fairness,
    /// The work of each stranger.
    pub(in crate::node) work: WorkAccounts,
    /// Requests that wait for a leader.
    pub leader_wait: Arc<LeaderWaitQueue>,
    /// The memory budget for the queues of all watches.
    pub watch_budget: Arc<Budget>,
    /// The answers of repeated queries.
    pub(in crate::node) query_cache: QueryCache,
    /// Groups that are receiving a snapshot, or have a received one that is not installed yet.
    pub incoming: Mutex<HashSet<GroupId>>,
    /// Bounds the memory for the remembered effects of recent batches.
    pub effect_budget: EffectBudget,
    /// Counts the batches that have run and wait for their commit, up to [`SPECULATIONS_MAX`].
    pub(in crate::node) speculations: Limit,
    /// Decides whether a connection's thread syncs the log.
    pub(in crate::node) inline_sync: InlineSync,
    /// The memory for the indexes of undo rows.
    pub(in crate::node) undo_memory: Arc<UndoMemory>,
    /// Loads blocks for the commands that wait.
    pub(in crate::node) prefetcher: Arc<Prefetcher>,
    /// Why the latest commands crashed.
    pub(in crate::node) crash_reasons: CrashReasons,
    /// The latest lines and crashes of all machines.
    pub(in crate::node) log_buffers: LogBuffers,
    pub(in crate::node) function_names: Arc<FunctionNames>,
    /// How full the disks of the nodes are.
    pub disks: DiskAlarms,
    /// The node's clock.
    pub clock: Clock,
    /// The time of day that a majority of the nodes confirms.
    pub(in crate::node) cluster_clock: Arc<ClusterClock>,
    pub(in crate::node) vitals: Vitals,
    pub(in crate::node) damage: Mutex<Damage>,
    /// The groups whose replicas may have watches or live queries.
    pub(in crate::node) streamed: Mutex<HashSet<GroupId>>,
    /// The node's metrics.
    pub metrics: Metrics,
    /// Bytes written to the state since the last checkpoint.
    pub unflushed_bytes: AtomicU64,
    /// Replicas with entries to apply, for the apply workers; `None` stops one worker.
    pub(in crate::node) ready: Sender<Option<Arc<Replica>>>,
    /// Set once, by the first failure.
    pub(in crate::node) failure: watch::Sender<Option<Fault>>,
    /// Whether the node is stopping and interrupts guests.
    pub(in crate::node) interrupted: AtomicBool,
}

thread_safe!(NodeContext: name, log, log_reader, log_holds, state, snapshots, raft_loop, net, query_cache,
    background_tasks, roles, unchecked, activity, fairness, leader_wait, watch_budget, incoming, work,
    effect_budget, speculations, inline_sync, disks, clock, metrics, unflushed_bytes, ready, failure,
    disputes, following, prefetcher, undo_memory,
    interrupted, log_buffers, function_names, crash_reasons, cluster_clock, vitals, damage, streamed);

impl NodeContext {
    /// Notifies the replication controller, and the requests that wait for a leader, that the roles of these
    /// groups may have changed.
    pub fn roles_changed(&self, groups: impl IntoIterator<Item = GroupId> + Clone) {
        self.check_later(groups.clone());
        self.roles.send_modify(|changes| *changes += 1);
        groups.into_iter().for_each(|group| self.leader_wait.call(group));
    }

    /// Has the replication controller check these groups when it next wakes.
    pub fn check_later(&self, groups: impl IntoIterator<Item = GroupId>) {
        if self.net.is_some() {
            self.unchecked.lock().extend(groups);
        }
    }

    /// The number of machines in the catalog.
    pub fn machines(&self) -> usize {
        usize::try_from(self.metrics.machines.get()).unwrap_or(0)
    }

    /// Sends Raft messages to other nodes.
    pub fn send(&self, messages: Vec<PeerOut>) {
        if let Some(net) = &self.net {
            net.send(messages);
        }
    }

    /// Queues entries for a replica, and gives it to a worker unless one has it.
    pub fn enqueue_apply(&self, replica: &Arc<Replica>, job: Job) {
        self.prefetcher.offer(replica, job.entries.iter().map(|committed| &committed.entry));
        if replica.push(job) {
            self.schedule(replica.clone());
        }
    }

    /// Has a replica apply the entries that it could not apply before, because something was missing.
    pub fn resume(&self, replica: &Arc<Replica>) {
        let since_ns = self.clock.elapsed_ns();
        self.enqueue_apply(replica, Job { snapshot: None, entries: Vec::new(), since_ns });
    }

    /// Gives a replica with entries to apply to a worker.
    pub(in crate::node) fn schedule(&self, replica: Arc<Replica>) {
        if let Some(replica) = self.fairness.divert(replica, &self.clock) {
            // Fails only when the node stops and the workers have ended.
            let _ = self.ready.send(Some(replica));
        }
    }

    /// Stops serving, because this computer failed. Only the first failure is recorded.
    pub fn fail(&self, fault: Fault) {
        record_failure(&self.failure, &self.raft_loop, self.state.stop_if_bad_read(fault));
    }

    /// Whether the node is stopping and interrupts guests. A call that then ends as a fault says nothing
    /// about this computer.
    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Acquire)
    }

    /// The failure that stopped the node, if one did.
    pub fn failure(&self) -> Option<Fault> {
        self.failure.borrow().clone()
    }

    /// Counts the bytes of a batch that was applied and written.
    pub fn note_written(&self, bytes: u64) {
        self.unflushed_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Truncates a group's log up to `to`. Entries that a backup holds remain, unless the disk is full.
    /// During a tie all remain, unless it is nearly full.
    pub fn truncate_log(&self, group: GroupId, to: Index) {
        self.raft_loop.send(RaftRequest::Input(Input::Truncate { group, to: self.unheld(group, to) }));
    }

    /// The same, but also for entries that another replica might ask for. It then gets a snapshot.
    /// Returns the last index that no hold keeps.
    pub fn discard_log(&self, group: GroupId, to: Index) -> Index {
        let to = self.unheld(group, to);
        self.raft_loop.send(RaftRequest::Input(Input::Discard { group, to }));
        to
    }

    fn unheld(&self, group: GroupId, to: Index) -> Index {
        if self.disputes.holds_log(group) && self.disks.own() < DiskLevel::Low {
            return Index(0);
        }
        let held = self.log_holds.limit(group).filter(|_| self.disks.own() < DiskLevel::Full);
        held.map_or(to, |held| held.min(to))
    }

    /// Reports to the raft loop up to which index a group is applied.
    pub fn applied(&self, group: GroupId, index: Index) {
        self.raft_loop.send(RaftRequest::Input(Input::Applied { group, index }));
    }
}

/// Records the first failure and stops the raft loop, so that pending commands end at once with an unknown
/// outcome.
pub(in crate::node) fn record_failure(
    failure: &watch::Sender<Option<Fault>>,
    raft_loop: &RaftHandle,
    fault: Fault,
) {
    let first = failure.send_if_modified(|failure| {
        if failure.is_some() {
            return false;
        }
        tracing::error!(%fault, "the node stops serving");
        *failure = Some(fault);
        true
    });
    if first {
        raft_loop.end();
    }
}
