//! Quiescence: idle groups sleep, without ticks and heartbeats, until something happens.
//!
//! A leader puts its group to sleep when every replica has all entries and knows that they are committed, and
//! nothing is in progress. A replica wakes on a command or read, on a message that asks for something, and
//! when a node with a replica of the group falls silent. Sleep does not extend the leader lease: reads still
//! need a quorum. A lost sleep message costs a pre-vote, which wakes all replicas; then the leader tries
//! again.
//!
//! On a crowded node, a group also sleeps while replicas on absent nodes lag: see `wake_queue`.

use raft::{ProgressState, StateRole};

use super::Group;
use crate::id::{Index, NodeId, ReplicaId, Term};
use crate::raft::config::StepContext;
use crate::raft::message::{PeerBody, PeerMessage};
use crate::raft::output::PeerOut;
use crate::time::Now;

impl Group {
    /// Wakes the replica: it needs ticks again.
    pub(in crate::raft) fn wake(&mut self) {
        self.idle_ticks = 0;
        if !std::mem::take(&mut self.asleep) || !self.leads() {
            return;
        }
        // Nothing was received during the sleep: the engine would assume a lost quorum, and step down.
        for (_, progress) in self.node.raft.mut_prs().iter_mut() {
            progress.recent_active = true;
        }
    }

    /// Wakes the replica when its turn has come. One that has woken since stays as it is.
    pub(in crate::raft) fn wake_if_asleep(&mut self) {
        if self.asleep {
            self.wake_and_announce();
        }
    }

    /// Wakes the replica. A leader sends its heartbeats at once, because it may sleep again before they are
    /// due.
    pub(super) fn wake_and_announce(&mut self) {
        self.wake();
        self.node.ping();
    }

    /// Has a replica that was just opened sleep until its turn comes, or something happens.
    pub(in crate::raft) fn start_asleep(&mut self) {
        self.asleep = true;
    }

    /// Lets a sleeping follower vote at once, and campaign soon after it wakes. Its promise still binds it.
    pub(in crate::raft) fn doubt_leader(&mut self) {
        self.node.raft.election_elapsed = self.node.raft.election_timeout();
    }

    pub(in crate::raft) fn has_replica_on(&self, node: NodeId) -> bool {
        self.node.raft.prs().iter().any(|(id, _)| self.nodes.get(&ReplicaId(*id)) == Some(&node))
    }

    pub(in crate::raft) fn is_led_from(&self, node: NodeId) -> bool {
        self.leader_node() == Some(node)
    }

    pub(in crate::raft) fn slept_at_ms(&self) -> u64 {
        self.slept_at_ms
    }

    /// Counts the ticks in a row at which this leader is idle.
    pub(super) fn rest(&mut self, context: &StepContext) {
        self.idle_ticks = if self.is_idle(context) { self.idle_ticks + 1 } else { 0 };
    }

    /// Puts the group to sleep after enough idle ticks. Called last, so that nothing follows the sleep
    /// message.
    pub(super) fn fall_asleep(&mut self, context: &mut StepContext) {
        let usual = context.config.sleep_after_ticks;
        let due = if context.is_crowded { usual.min(1) } else { usual };
        if due == 0 || self.asleep || self.idle_ticks < due || !self.is_idle(context) {
            return;
        }
        (self.asleep, self.slept_at_ms) = (true, context.now.monotonic_ms);
        for node in self.lagging().filter_map(|replica| self.nodes.get(&replica)) {
            context.wake_queue.leave_behind(*node, self.id);
        }
        self.send_to_others(Term(self.node.raft.term), &PeerBody::Sleep { last: self.last() }, context);
    }

    /// Sends all other replicas a message that does not come from the engine.
    pub(super) fn send_to_others(&self, term: Term, body: &PeerBody, context: &mut StepContext) {
        for (&to, _) in self.node.raft.prs().iter().filter(|(id, _)| **id != self.replica.0) {
            let to = ReplicaId(to);
            let message = PeerMessage { from: self.replica, to, term, body: body.clone() };
            if let Some(&to) = self.nodes.get(&to) {
                context.out.messages.push(PeerOut { to, group: self.id, message });
            }
        }
    }

    fn last(&self) -> Index {
        Index(self.node.raft.raft_log.last_index())
    }

    /// The replicas that lack an entry, or do not know that all are committed.
    fn lagging(&self) -> impl Iterator<Item = ReplicaId> {
        let last = self.last().0;
        let lags = move |progress: &raft::Progress| {
            progress.state == ProgressState::Snapshot
                || progress.matched != last
                || progress.committed_index != last
        };
        self.node.raft.prs().iter().filter(move |(_, progress)| lags(progress)).map(|(id, _)| ReplicaId(*id))
    }

    /// Whether this replica leads a group in which all work is done. On a crowded node, that of replicas on
    /// absent nodes can wait.
    fn is_idle(&self, context: &StepContext) -> bool {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        let is_absent = |node: &NodeId| *node != self.own_node && context.wake_queue.is_absent(*node);
        let can_wait = |replica| context.is_crowded && self.nodes.get(&replica).is_some_and(is_absent);
        self.leads()
            && self.has_peers()
            && self.own_work_is_done()
            && self.applied.0 == last
            && self.held_bytes() == 0
            && raft.raft_log.committed == last
            && raft.pending_read_count() == 0
            && self.membership.1.voters_outgoing.is_empty()
            && self.lagging().all(can_wait)
    }

    pub(super) fn own_work_is_done(&self) -> bool {
        self.reads.is_empty()
            && !self.proposals.is_uncertain()
            && self.unsynced.is_empty()
            && !self.holds_messages()
            && self.transferring.is_none()
    }

    /// Handles a sleep message from the leader. A replica that knows of unfinished work stays awake.
    pub(super) fn sleep_with(&mut self, leader: ReplicaId, term: Term, last: Index, now: Now) {
        let raft = &self.node.raft;
        let follows = raft.state == StateRole::Follower && (raft.term, raft.leader_id) == (term.0, leader.0);
        let complete = self.last() == last && raft.raft_log.committed == last.0;
        if follows && complete && self.own_work_is_done() {
            (self.asleep, self.slept_at_ms) = (true, now.monotonic_ms);
        }
    }

    /// Whether a message wakes its receiver. Responses do not: they were in flight when the group fell
    /// asleep. Nor do messages from the current leader without news: they may be late, and would wake only
    /// this replica.
    pub(super) fn wakes(&self, message: &PeerMessage) -> bool {
        let raft = &self.node.raft;
        let of_leader = (raft.term, raft.leader_id) == (message.term.0, message.from.0);
        match &message.body {
            PeerBody::Appended { .. }
            | PeerBody::HeartbeatReply { .. }
            | PeerBody::ReadIndexReply { .. }
            | PeerBody::Vote { .. }
            | PeerBody::Sleep { .. } => false,
            PeerBody::Heartbeat { .. } => !of_leader,
            PeerBody::Append { previous, entries, commit } => {
                let end = previous.0.0 + entries.len() as u64;
                !of_leader || end > self.last().0 || commit.0 > raft.raft_log.committed
            }
            _ => true,
        }
    }
}
