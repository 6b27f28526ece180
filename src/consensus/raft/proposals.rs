//! Pending commands, from their arrival to their outcome.
//!
//! Commands are gathered into batches. A batch in the log is in flight until an entry is committed at its
//! index: its own, which will be applied, or another leader's, and the batch is lost. A command is held, and
//! counts against the limits, until it is applied, refused or lost.

use std::collections::VecDeque;

use crate::id::{Index, Term};
use crate::machine::batch::Operation;
use crate::machine::principal::Principal;
use crate::raft::config::MultiRaftConfig;
use crate::raft::input::ProposalId;
use crate::raft::output::ProposeError;

/// What a held operation costs besides its bytes: ids, queues, framing. Keeps empty ones from being free.
const OVERHEAD_BYTES: usize = 64;
/// After a batch with at least this many operations, a smaller one waits until it is applied. With fewer
/// clients, the wait would cost more than the larger batches save.
const LARGE_BATCH_OPERATIONS: usize = 8;

/// A private command looks for its user's batch among this many.
const PASSED_BATCHES_MAX: usize = 64;

/// The fields of [`Input::Propose`](super::Input::Propose) for one group.
pub(super) struct Proposal {
    pub(super) id: ProposalId,
    pub(super) operation: Operation,
    pub(super) bytes: usize,
    pub(super) is_private: bool,
}

/// A batch that has not gone into the log yet.
#[derive(Debug, Default)]
pub(super) struct PendingBatch {
    /// The proposals of the operations, in the same order.
    pub(super) ids: Vec<ProposalId>,
    /// The operations.
    pub(super) operations: Vec<Operation>,
    /// The size of the operations.
    bytes: usize,
    /// Whether its one operation must be alone in the batch.
    is_alone: bool,
    /// Whether the machine may be blocked until the batch is in the log.
    unblocks_machine: bool,
    /// The user of its private commands.
    private_user: Option<String>,
    /// Whether it also has operations that are not private.
    is_mixed: bool,
}

/// A batch in the log whose outcome is unknown.
#[derive(Debug)]
struct InFlight {
    index: Index,
    term: Term,
    ids: Vec<ProposalId>,
    /// The bytes that count against the limits.
    held_bytes: usize,
}

/// All commands of one group.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// Full batches, and at the end the one that still gathers commands.
    gathered: VecDeque<PendingBatch>,
    /// By index. After changes of leader an index may occur twice, with different terms.
    in_flight: VecDeque<InFlight>,
    /// The index and the held bytes of committed batches that are not applied.
    committed: VecDeque<(Index, usize)>,
    /// The number of operations in the last batch that went into the log.
    last_operations: usize,
    /// The held bytes of all commands.
    held_bytes: usize,
    /// Since when this replica, as a former leader, waits for the outcome of its batches.
    doubt_since_ms: Option<u64>,
}

impl PendingBatch {
    /// A batch with an operation of the group itself, for which nobody waits.
    pub(super) fn of_group(operation: Operation) -> PendingBatch {
        PendingBatch { operations: vec![operation], is_alone: true, ..PendingBatch::default() }
    }

    /// The bytes that count against the limits.
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes + self.ids.len() * OVERHEAD_BYTES
    }

    fn has_room_for(&self, bytes: usize, private_user: Option<&String>, config: &MultiRaftConfig) -> bool {
        !self.is_alone
            && self.private_user.as_ref().zip(private_user).is_none_or(|(own, other)| own == other)
            && self.ids.len() < config.batch_operations_max
            && self.bytes + bytes <= config.batch_bytes_max
    }
}

impl Proposals {
    /// Whether no command and no membership change is pending.
    pub(super) fn is_empty(&self) -> bool {
        self.gathered.is_empty() && self.in_flight.is_empty() && self.committed.is_empty()
    }

    /// The bytes of all commands that are held.
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// How many batches are in the log and not known to be applied.
    pub(super) fn unapplied(&self) -> usize {
        self.in_flight.len() + self.committed.len()
    }

    /// Whether batches of an earlier leadership wait for their outcome.
    pub(super) fn is_uncertain(&self) -> bool {
        self.doubt_since_ms.is_some()
    }

    /// Adds a command to the gathering batch, if the group may hold more. An operation that unblocks the
    /// machine gets a batch of its own, before all others and regardless of the limits: without it, the
    /// commands that count against them may never be applied.
    pub(super) fn gather(
        &mut self,
        proposal: Proposal,
        config: &MultiRaftConfig,
    ) -> Result<(), ProposeError> {
        let Proposal { id, operation, bytes, is_private } = proposal;
        if bytes > config.batch_bytes_max {
            return Err(ProposeError::TooLarge { bytes, bytes_max: config.batch_bytes_max });
        }
        let cost = bytes + OVERHEAD_BYTES;
        if operation.unblocks_machine() && !config.holds_verdicts_back() {
            self.held_bytes += cost;
            self.gathered.push_front(PendingBatch {
                ids: vec![id],
                operations: vec![operation],
                bytes,
                is_alone: true,
                unblocks_machine: true,
                private_user: None,
                is_mixed: true,
            });
            return Ok(());
        }
        if self.held_bytes + cost > config.group_held_bytes_max {
            let bytes_max = config.group_held_bytes_max;
            return Err(ProposeError::Overloaded { held_bytes: self.held_bytes, bytes_max });
        }
        let is_alone = operation.is_alone();
        let private_user = is_private.then_some(&operation.user);
        let fits = |position: &usize| {
            !is_alone && self.gathered[*position].has_room_for(bytes, private_user, config)
        };
        let position = self.batch_for(private_user).filter(fits);
        if position.is_none() {
            // Operations are large, and the batch is probably as long as the last one.
            let operations =
                Vec::with_capacity(if self.gathered.is_empty() { self.last_operations } else { 0 });
            self.gathered.push_back(PendingBatch { operations, is_alone, ..PendingBatch::default() });
        }

        let position = position.unwrap_or(self.gathered.len() - 1);
        let batch = &mut self.gathered[position];
        if batch.private_user.is_none() {
            batch.private_user = private_user.cloned();
        }
        batch.is_mixed |= !is_private;
        batch.ids.push(id);
        batch.operations.push(operation);
        batch.bytes += bytes;
        self.held_bytes += cost;
        Ok(())
    }

    /// The position of the batch that an operation may join: the last one. A private command may pass the
    /// private commands of other users, because none of them has an outcome yet.
    fn batch_for(&self, private_user: Option<&String>) -> Option<usize> {
        let last = self.gathered.len().checked_sub(1)?;
        let Some(user) = private_user else { return Some(last) };

        // By the name, since a user's roles may change within a stream, whose order must hold.
        let name = Principal::of(user).name;
        let may_pass = |batch: &PendingBatch| {
            !batch.is_mixed
                && batch.private_user.as_ref().is_some_and(|other| Principal::of(other).name != name)
        };
        let passed =
            self.gathered.iter().rev().take(PASSED_BATCHES_MAX).position(|batch| !may_pass(batch))?;
        Some(last - passed)
    }

    /// Takes the next batch that is due. Unless there `is_room`, only one that unblocks the machine.
    pub(super) fn next_batch(&mut self, is_room: bool) -> Option<PendingBatch> {
        let is_due = is_room && !self.waits_for_more();
        self.gathered.pop_front_if(|batch| is_due || batch.unblocks_machine)
    }

    /// Whether the next batch should gather more commands. While a larger batch is not applied, more are
    /// likely to come, and each batch costs every replica a sync, messages and wake-ups.
    fn waits_for_more(&self) -> bool {
        let can_grow = |batch: &PendingBatch| self.gathered.len() == 1 && !batch.is_alone;
        // A batch of an earlier leadership may be gone from the log, and would never be applied.
        self.unapplied() > 0
            && !self.is_uncertain()
            && self.last_operations >= LARGE_BATCH_OPERATIONS
            && self
                .gathered
                .front()
                .is_some_and(|next| can_grow(next) && next.ids.len() < self.last_operations)
    }

    /// Notes that a batch from [`next_batch`](Self::next_batch) goes into the log at this index. Called
    /// before the engine gets it, so that no command is forgotten if the engine panics.
    pub(super) fn sent(&mut self, index: Index, term: Term, ids: Vec<ProposalId>, held_bytes: usize) {
        self.last_operations = ids.len();
        self.in_flight.push_back(InFlight { index, term, ids, held_bytes });
    }

    /// Takes back the batch that [`sent`](Self::sent) noted last, because the engine refused it.
    pub(super) fn not_sent(&mut self) -> Vec<ProposalId> {
        let Some(batch) = self.in_flight.pop_back() else { return Vec::new() };
        self.held_bytes -= batch.held_bytes;
        batch.ids
    }

    /// Gives up all commands that are not in the log, and returns their proposals.
    pub(super) fn give_up_gathered(&mut self) -> Vec<ProposalId> {
        let mut ids = Vec::new();
        for batch in self.gathered.drain(..) {
            self.held_bytes -= batch.held_bytes();
            ids.extend(batch.ids);
        }
        ids
    }

    /// Handles a committed entry. Returns the proposals of another batch that was in the log at its index.
    pub(super) fn commit(&mut self, index: Index, term: Term) -> Vec<ProposalId> {
        let mut lost = Vec::new();
        if self.in_flight.front().is_none_or(|front| front.index > index) && self.doubt_since_ms.is_none() {
            return lost;
        }
        // An index occurs twice, or out of order, only after changes of leader: few batches, rarely.
        let mut open = VecDeque::with_capacity(self.in_flight.len());
        for batch in self.in_flight.drain(..) {
            if batch.index != index {
                open.push_back(batch);
            } else if batch.term == term {
                self.committed.push_back((index, batch.held_bytes));
            } else {
                self.held_bytes -= batch.held_bytes;
                lost.extend(batch.ids);
            }
        }
        self.in_flight = open;
        if self.in_flight.is_empty() {
            self.doubt_since_ms = None;
        }
        lost
    }

    /// Handles the report that all entries up to `index` are applied.
    pub(super) fn applied(&mut self, index: Index) {
        while let Some(&(first, held_bytes)) = self.committed.front()
            && first <= index
        {
            self.committed.pop_front();
            self.held_bytes -= held_bytes;
        }
    }

    /// Notes that this replica no longer leads: another leader decides on the batches in flight.
    pub(super) fn mark_uncertain(&mut self, now_ms: u64) {
        if !self.in_flight.is_empty() {
            self.doubt_since_ms.get_or_insert(now_ms);
        }
    }

    /// After `wait_ms` without an outcome, gives up the batches in flight, except those of `term`.
    pub(super) fn give_up_doubt(&mut self, now_ms: u64, wait_ms: u64, term: Option<Term>) -> Vec<ProposalId> {
        match self.doubt_since_ms {
            Some(since_ms) if now_ms.saturating_sub(since_ms) >= wait_ms => self.give_up_in_flight(term),
            _ => Vec::new(),
        }
    }

    /// Gives up the batches in flight, except those of `term`, and returns their proposals.
    pub(super) fn give_up_in_flight(&mut self, term: Option<Term>) -> Vec<ProposalId> {
        let mut ids = Vec::new();
        let (open, given_up): (VecDeque<_>, VecDeque<_>) =
            self.in_flight.drain(..).partition(|batch| Some(batch.term) == term);
        for batch in given_up {
            self.held_bytes -= batch.held_bytes;
            ids.extend(batch.ids);
        }
        self.in_flight = open;
        self.doubt_since_ms = None;
        ids
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::id::NodeId;

    fn command(id: u64, user: &str, is_private: bool) -> Proposal {
        let operation = Operation { user: user.into(), ..Operation::command(Bytes::new()) };
        Proposal { id: ProposalId(id), operation, bytes: 0, is_private }
    }

    #[test]
    fn private_commands_join_their_users_batch_and_pass_only_private_ones() {
        let (mut proposals, config) = (Proposals::default(), MultiRaftConfig::new(NodeId(1), 1));
        for (id, user) in (0..).zip(["", "ann", "bob", "ann", "bob", "cy", "", "ann", "cy"]) {
            proposals.gather(command(id, user, !user.is_empty()), &config).unwrap();
        }

        let batches = std::iter::from_fn(|| proposals.next_batch(true));
        let ids = Vec::from_iter(batches.map(|batch| Vec::from_iter(batch.ids.iter().map(|id| id.0))));
        assert_eq!(ids, [vec![0, 1, 3], vec![2, 4], vec![5, 6, 8], vec![7]]);
    }

    #[test]
    fn no_batch_waits_for_one_of_an_earlier_leadership() {
        let (mut proposals, config) = (Proposals::default(), MultiRaftConfig::new(NodeId(1), 1));
        proposals.sent(Index(9), Term(1), (0..100).map(ProposalId).collect(), 0);
        proposals.gather(command(100, "", false), &config).unwrap();
        assert!(proposals.next_batch(true).is_none());
        proposals.mark_uncertain(0);
        assert_eq!(proposals.next_batch(true).unwrap().ids, [ProposalId(100)]);
    }
}
