//! Snapshots: for followers that need entries the log no longer has, and to replace this replica's log or
//! state.
//!
//! The data is sent out of band; this file handles only positions. A leader reports which replica needs a
//! snapshot, and waits for the end of the transfer. A follower whose snapshot is staged on disk first
//! restarts its log after the snapshot and syncs that, and only then has the state installed. A crash thus
//! leaves either the old log with the old state, or a log that begins where the staged snapshot ends.
//!
//! A replica that needs a new state although its log is good gets a snapshot that ends within its log. The
//! log does not change then, and what it has acknowledged still counts.
//!
//! Must never: let a snapshot replace anything newer, or lose what this replica has acknowledged.

use raft::eraftpb::{self, MessageType};
use raft::{ProgressState, SnapshotStatus, StateRole};

use super::Group;
use crate::entry::LogWrite;
use crate::id::{GroupId, Index, LogTime, ReplicaId, Term};
use crate::raft::config::{MultiRaftConfig, StepContext};
use crate::raft::group::membership;
use crate::raft::log_cache::LogCache;
use crate::raft::output::{ApplyJob, SnapshotHead, SnapshotWanted};
#[cfg(test)]
use crate::raft::simulation::Bug;

/// A staged snapshot whose log write is not synced yet. Its state is installed after that.
#[derive(Debug)]
pub(super) struct Staged {
    /// The number of the write that restarts the log.
    number: u64,
    head: SnapshotHead,
}

/// A snapshot that is staged on this node's disk.
#[derive(Debug)]
pub(in crate::raft) struct ReceivedSnapshot {
    /// The replica that sent it, and the term in which it was requested.
    pub(in crate::raft) from: ReplicaId,
    pub(in crate::raft) term: Term,
    /// Its position in the log, and the membership.
    pub(in crate::raft) head: SnapshotHead,
    /// The timestamp of the last batch in it.
    pub(in crate::raft) time_floor: LogTime,
    /// Whether it may replace the state alone.
    pub(in crate::raft) reseed: bool,
}

/// Truncates a log up to an applied entry, in memory and on disk.
pub(super) fn truncate_log(group: GroupId, log: &mut LogCache, to: Index, context: &mut StepContext) {
    if to > log.start() {
        *context.last_write += 1;
        let (number, truncate) = (*context.last_write, Some((to, log.truncate(to))));
        context.out.log.push(LogWrite { group, number, truncate, ..LogWrite::default() });
    }
}

impl Group {
    /// Truncates the log up to `to`, except for entries that are not applied or that other replicas need.
    pub(in crate::raft) fn truncate(&mut self, to: Index, context: &mut StepContext) {
        self.discard(to.min(self.needed_by_others(context.config)), context);
    }

    /// Truncates the log up to `to`, except for entries that are not applied.
    pub(in crate::raft) fn discard(&mut self, to: Index, context: &mut StepContext) {
        truncate_log(self.id, self.node.mut_store(), to.min(self.applied), context);
    }

    /// The last entry that the log need not keep for other replicas. A replica that lags beyond the limits
    /// will need a snapshot. While it is sent one, the entries after that snapshot are kept.
    pub(super) fn needed_by_others(&self, config: &MultiRaftConfig) -> Index {
        if !self.has_peers() {
            return Index(u64::MAX);
        }
        let many = Index(self.applied.0.saturating_sub(config.lag_entries_max));
        let far = many.max(self.node.store().truncation_index(config.lag_bytes_max));
        if !self.leads() {
            // Only the leader knows how far each replica lags, and this replica may become the leader.
            return far;
        }
        let others = self.node.raft.prs().iter().filter(|(id, _)| **id != self.replica.0);
        others
            .map(|(_, progress)| match progress.state {
                ProgressState::Snapshot => Index(progress.pending_snapshot),
                _ => Index(progress.matched).max(far),
            })
            .min()
            .unwrap_or(Index(u64::MAX))
    }

    /// Reports that a replica needs a snapshot, in place of the engine's message.
    pub(super) fn offer_snapshot(&self, message: &eraftpb::Message, context: &mut StepContext) {
        let to = ReplicaId(message.to);
        let least = Index(message.get_snapshot().get_metadata().index);
        let (group, term) = (self.id, Term(message.term));
        // A replica that needs entries has sent a message, so its node is known. Otherwise nobody could
        // report the end of the transfer.
        if let Some(&node) = self.nodes.get(&to) {
            context.out.snapshots.push(SnapshotWanted { group, to, node, term, least });
        }
    }

    /// Handles the end of a transfer that was requested.
    pub(in crate::raft) fn snapshot_sent(&mut self, to: ReplicaId, arrived: bool) {
        self.wake();
        let end = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(to.0, end);
    }

    /// The metadata for a snapshot of the state at an index that is applied here.
    pub(in crate::raft) fn snapshot_head(&self, index: Index) -> Option<SnapshotHead> {
        let term = self.node.store().applied_term(index)?;
        Some(SnapshotHead { index, term, membership: self.membership.clone() })
    }

    /// Handles a snapshot that is staged on this node's disk: accepts it, or reports it as unwanted.
    pub(in crate::raft) fn snapshot_received(
        &mut self,
        received: ReceivedSnapshot,
        context: &mut StepContext,
    ) {
        let ReceivedSnapshot { from, term, head, time_floor, reseed } = received;
        self.wake();
        // Earlier inputs get their own `Ready`, so that the snapshot's holds nothing else.
        self.take_readies(context);
        let free = self.staged.is_none() && self.reseeding.is_none();
        let taken =
            free && self.step_snapshot(from, term, &head) && self.take_snapshot(&head, time_floor, context);
        if free && !taken && reseed && self.halted && self.is_within_log(&head) {
            self.reseeding = Some(head);
            self.reseed_if_due(context);
        } else if !taken {
            context.out.unwanted.push((self.id, head.index));
        }
        self.set_election_timeout();
    }

    /// Whether the log holds the snapshot's last entry as committed, so that only the state need be replaced.
    fn is_within_log(&self, head: &SnapshotHead) -> bool {
        let log = &self.node.raft.raft_log;
        let known = self.node.store().start().0..=log.committed;
        known.contains(&head.index.0) && log.term(head.index.0).ok() == Some(head.term.0)
    }

    /// Has the state replaced once all entries up to the snapshot's end were handed out. Those are on this
    /// node's disk, so that a crash leaves no state that is ahead of its log.
    pub(super) fn reseed_if_due(&mut self, context: &mut StepContext) {
        let delivered = self.delivered;
        #[cfg(test)]
        let delivered =
            if context.config.bug == Some(Bug::HastyReseed) { Index(u64::MAX) } else { delivered };
        if let Some(head) = self.reseeding.take_if(|head| head.index <= delivered) {
            context.out.apply.push(ApplyJob { group: self.id, snapshot: Some(head), entries: Vec::new() });
        }
    }

    /// Passes a snapshot to the engine. False if this replica does not need it.
    fn step_snapshot(&mut self, from: ReplicaId, term: Term, head: &SnapshotHead) -> bool {
        let raft = &self.node.raft;
        if raft.state != StateRole::Follower || head.index.0 <= raft.raft_log.committed {
            return false;
        }
        // The leader may have changed since the transfer began. The snapshot is still valid, but the response
        // must go to the new leader.
        let outdated = term.0 < raft.term;
        if outdated && raft.leader_id == raft::INVALID_ID {
            return false;
        }
        let (from, term) = if outdated { (raft.leader_id, raft.term) } else { (from.0, term.0) };
        let mut message = eraftpb::Message { from, term, to: self.replica.0, ..Default::default() };
        message.set_msg_type(MessageType::MsgSnapshot);
        let metadata = message.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term) = (head.index.0, head.term.0);
        metadata.set_conf_state(membership::to_engine(&head.membership.1));
        // The engine accepts every message from a leader while this replica follows.
        self.node.step(message).is_ok()
    }

    /// Replaces the log with the snapshot, if the engine accepted it. It refuses if the log holds that entry
    /// already, or if this replica is not a member.
    fn take_snapshot(&mut self, head: &SnapshotHead, time_floor: LogTime, context: &mut StepContext) -> bool {
        if self.node.snap().is_none() {
            return false;
        }
        let SnapshotHead { index, term, membership } = head.clone();
        let mut ready = self.node.ready();
        let number = ready.number();
        assert!(ready.entries().is_empty() && ready.committed_entries().is_empty(), "the snapshot is alone");
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        if let Some(changed) = ready.hs() {
            self.unsynced.set_hard_state(crate::raft::startup_check::from_engine(changed));
        }
        self.node.mut_store().restart((index, term), time_floor);
        self.clock.note_batch(context.steady_now());
        self.node.advance_append_async(ready);
        // Reported before it is true: if this replica campaigned meanwhile, the engine would look for entries
        // before the snapshot and panic. Still, nothing is sent before the write is synced: every message of
        // a follower waits for the last write.
        self.node.on_persist_ready(number);
        self.node.advance_apply_to(index.0);
        (self.membership, self.delivered) = (membership.clone(), index);
        let lost = self.proposals.give_up_in_flight(None).into_iter();
        context.out.refused.extend(lost.map(|id| (id, crate::raft::ProposeError::Unknown)));
        *context.last_write += 1;
        let number_of_write = *context.last_write;
        let own_term = Term(self.node.raft.term);
        context.out.log.push(LogWrite {
            group: self.id,
            number: number_of_write,
            hard_state: self.unsynced.push(number_of_write, number, own_term, messages),
            truncate: Some((index, term)),
            membership: Some(membership),
            ..LogWrite::default()
        });
        self.staged = Some(Staged { number: number_of_write, head: head.clone() });
        true
    }

    /// Has the staged snapshot installed once the log begins after it.
    pub(super) fn install_staged(&mut self, number: u64, context: &mut StepContext) {
        if let Some(staged) = self.staged.take_if(|staged| staged.number <= number) {
            context.out.apply.push(ApplyJob {
                group: self.id,
                snapshot: Some(staged.head),
                entries: Vec::new(),
            });
        }
    }
}
