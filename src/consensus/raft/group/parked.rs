//! Parks an idle group: drops its engine and its buffers, and keeps the little that rebuilds them.
//!
//! Unlike a restart, this loses nothing: a leader resumes in its term, with its lease and its knowledge of
//! the followers. Only its count of ticks since the last heartbeat begins again. Nothing is sent or written.

use raft::{ProgressState, RaftState, StateRole};

use super::commit_broadcast::CommitBroadcast;
use super::election::ElectionTimeout;
use super::read::Reads;
use super::thrifty::Thrifty;
use super::{Group, membership, snapshot, start_engine};
use crate::entry::{HardState, Membership};
use crate::id::{GroupId, Index, LogTime, NodeId, ReplicaId};
use crate::raft::config::{MultiRaftConfig, StepContext};
use crate::raft::leader_lease::{LeaderLease, VotePromise};
use crate::raft::log_cache::LogCache;
use crate::raft::log_clock::LogClock;
use crate::raft::output::{GroupStatus, Role, RoleChange, SnapshotHead};
use crate::raft::proposals::Proposals;
#[cfg(test)]
use crate::raft::simulation::Bug;
use crate::raft::startup_check;
use crate::raft::unsynced::Unsynced;
use crate::time::Now;

/// A group without its engine. The fields that [`Group`] has too mean the same here.
pub(in crate::raft) struct ParkedGroup {
    standing: RoleChange,
    replica: ReplicaId,
    nodes: Box<[(ReplicaId, NodeId)]>,
    log: LogCache,
    /// The engine's vote, leader and ticks since it heard from that leader.
    vote: u64,
    leader: u64,
    election_elapsed: usize,
    /// A leader's knowledge of all replicas, itself included.
    progress: Box<[ReplicaProgress]>,
    /// The last entry that no other replica needs.
    unneeded: Index,
    reads: Reads,
    lease: LeaderLease,
    vote_promise: VotePromise,
    clock: LogClock,
    unsynced: Unsynced<raft::eraftpb::Message>,
    commit_broadcast: CommitBroadcast,
    membership: (Index, Membership),
    /// Also the commit index.
    applied: Index,
    asleep: bool,
    slept_at_ms: u64,
    idle_ticks: usize,
    election_timeout: ElectionTimeout,
}

struct ReplicaProgress {
    replica: u64,
    matched: u64,
    committed: u64,
    /// Where the leader looks for the end of the replica's log; `None` if the replica has all entries.
    probed: Option<u64>,
    is_active: bool,
}

impl Group {
    /// Whether nothing is in progress, so that [`park`](Self::park) loses nothing.
    pub(in crate::raft) fn can_park(&self) -> bool {
        let raft = &self.node.raft;
        let log = &raft.raft_log;
        let has_led_all = || {
            log.committed == log.last_index()
                && raft.commit_to_current_term()
                && self.clock.term().0 == raft.term
                && raft.pending_read_count() == 0
                && raft.lead_transferee.is_none()
                && raft.prs().iter().all(|(_, progress)| progress.state != ProgressState::Snapshot)
        };
        !(self.awake || self.touched || self.halted || self.node.has_ready())
            && (raft.state == StateRole::Follower || self.leads() && has_led_all())
            && self.own_work_is_done()
            && self.proposals.is_empty()
            && self.missing_entries.is_empty()
            && self.staged.is_none()
            && self.reseeding.is_none()
            && self.membership.1.voters_outgoing.is_empty()
            && [self.applied.0, self.delivered.0, log.applied] == [log.committed; 3]
            && log.persisted == log.last_index()
            && self.announced == Some(self.standing())
    }

    /// A leader's knowledge of all replicas. Empty for a follower.
    fn progress(&self) -> Box<[ReplicaProgress]> {
        let known = self.node.raft.prs().iter().filter(|_| self.leads());
        let progress = known.map(|(&replica, progress)| ReplicaProgress {
            replica,
            matched: progress.matched,
            committed: progress.committed_index,
            probed: match progress.state {
                ProgressState::Replicate => Some(progress.matched + 1).filter(|next| *next <= self.applied.0),
                _ => Some(progress.next_idx),
            },
            is_active: progress.recent_active,
        });
        progress.collect()
    }

    /// Parks a group that [can be parked](Self::can_park).
    pub(in crate::raft) fn park(mut self, config: &MultiRaftConfig) -> ParkedGroup {
        #[cfg(test)]
        assert_ne!(config.bug, Some(Bug::PanicInParking));
        let (standing, unneeded, progress) =
            (self.standing(), self.needed_by_others(config), self.progress());
        self.reads.shrink();
        self.unsynced.shrink();
        // Names all fields, so that a new one cannot be forgotten.
        let Group {
            node,
            replica,
            nodes,
            reads,
            lease,
            vote_promise,
            clock,
            unsynced,
            commit_broadcast,
            membership,
            applied,
            asleep,
            slept_at_ms,
            idle_ticks,
            election_timeout,
            id: _,
            own_node: _,
            proposals: _,
            thrifty: _,
            visit_ms: _,
            delivered: _,
            staged: _,
            reseeding: _,
            halted: _,
            held_back_ticks: _,
            transferring: _,
            led_by: _,
            announced: _,
            missing_entries: _,
            touched: _,
            awake: _,
            is_parking: _,
        } = self;
        let mut raft = node.raft.r;
        raft.raft_log.store.shrink();
        ParkedGroup {
            standing,
            replica,
            nodes: nodes.into_iter().collect(),
            log: raft.raft_log.store,
            vote: raft.vote,
            leader: raft.leader_id,
            election_elapsed: raft.election_elapsed,
            progress,
            unneeded,
            reads,
            lease,
            vote_promise,
            clock,
            unsynced,
            commit_broadcast,
            membership,
            applied,
            asleep,
            slept_at_ms,
            idle_ticks,
            election_timeout,
        }
    }
}

impl ParkedGroup {
    /// Rebuilds the group as it was.
    pub(in crate::raft) fn resume(self, config: &MultiRaftConfig) -> Group {
        let ParkedGroup { standing, replica, applied, vote, leader, .. } = self;
        let hard_state = HardState { term: standing.term, vote, commit: applied };
        let initial = RaftState {
            hard_state: startup_check::to_engine(hard_state),
            conf_state: membership::to_engine(&self.membership.1),
        };
        let mut node = start_engine(replica, applied, self.log.with_initial(initial), config)
            .expect("the engine accepts a state that it had");
        // `become_leader` would begin a leadership, with a new entry.
        if standing.role == Role::Leader {
            node.raft.state = StateRole::Leader;
        }
        (node.raft.leader_id, node.raft.election_elapsed) = (leader, self.election_elapsed);
        for known in &self.progress {
            let progress = node.raft.mut_prs().get_mut(known.replica).expect("the membership is the same");
            (progress.matched, progress.committed_index) = (known.matched, known.committed);
            progress.recent_active = known.is_active;
            match known.probed {
                Some(next) => progress.next_idx = next,
                None => progress.become_replicate(),
            }
        }
        let mut group = Group {
            id: standing.group,
            replica,
            node,
            own_node: config.node,
            nodes: self.nodes.into_iter().collect(),
            proposals: Proposals::default(),
            reads: self.reads,
            lease: self.lease,
            vote_promise: self.vote_promise,
            clock: self.clock,
            unsynced: self.unsynced,
            commit_broadcast: self.commit_broadcast,
            thrifty: Thrifty::default(),
            visit_ms: None,
            membership: self.membership,
            delivered: applied,
            applied,
            staged: None,
            reseeding: None,
            halted: false,
            held_back_ticks: 0,
            transferring: None,
            asleep: self.asleep,
            slept_at_ms: self.slept_at_ms,
            idle_ticks: self.idle_ticks,
            led_by: (standing.term.0, leader),
            election_timeout: self.election_timeout,
            announced: Some(standing),
            missing_entries: Vec::new(),
            touched: false,
            awake: false,
            is_parking: false,
        };
        group.set_election_timeout();
        group
    }
}

/// The work that concerns all groups of a node, and so must not resume them. See the methods of [`Group`]
/// with the same names.
impl ParkedGroup {
    pub(in crate::raft) fn truncate(&mut self, to: Index, context: &mut StepContext) {
        #[cfg(test)]
        assert_ne!(context.config.bug, Some(Bug::PanicWhileParked));
        let to = to.min(self.unneeded).min(self.applied);
        snapshot::truncate_log(self.id(), &mut self.log, to, context);
    }

    pub(in crate::raft) fn has_replica_on(&self, node: NodeId) -> bool {
        let Membership { voters, learners, .. } = &self.membership.1;
        let is_member = |replica: &ReplicaId| voters.contains(&replica.0) || learners.contains(&replica.0);
        self.nodes.iter().any(|(replica, on)| *on == node && is_member(replica))
    }

    pub(in crate::raft) fn is_led_from(&self, node: NodeId) -> bool {
        self.standing.leader == Some(node)
    }

    pub(in crate::raft) fn slept_at_ms(&self) -> u64 {
        self.slept_at_ms
    }

    pub(in crate::raft) fn doubt_leader(&mut self, config: &MultiRaftConfig) {
        self.election_elapsed = config.election_ticks;
    }

    pub(in crate::raft) fn applied(&self) -> Index {
        self.applied
    }

    pub(in crate::raft) fn log_time(&self, now: Now) -> Option<LogTime> {
        self.leads().then(|| self.clock.read(now))
    }

    pub(in crate::raft) fn snapshot_head(&self, index: Index) -> Option<SnapshotHead> {
        let term = self.log.applied_term(index)?;
        Some(SnapshotHead { index, term, membership: self.membership.clone() })
    }

    pub(in crate::raft) fn status(&self) -> GroupStatus {
        let others = self.progress.iter().filter(|known| known.replica != self.replica.0);
        let mut matched = Vec::from_iter(others.map(|it| (ReplicaId(it.replica), Index(it.matched))));
        matched.sort_unstable();
        GroupStatus {
            replica: self.replica,
            standing: self.standing,
            serving: self.leads(),
            start: self.log.start(),
            last: Index(self.log.last()),
            committed: self.applied,
            applied: self.applied,
            membership: self.membership.1.clone(),
            held_bytes: 0,
            cache_bytes: self.log.bytes(),
            awake: false,
            matched,
        }
    }

    fn id(&self) -> GroupId {
        self.standing.group
    }

    /// Whether it leads, and a replica lacks entries.
    pub(in crate::raft) fn has_lag(&self) -> bool {
        self.progress.iter().any(|known| known.matched < self.applied.0)
    }

    pub(in crate::raft) fn leads(&self) -> bool {
        self.standing.role == Role::Leader
    }
}
