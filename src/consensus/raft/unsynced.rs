//! Log writes that are not synced yet, and the messages that must wait for them.
//!
//! Promises: a message that vouches for something on this disk is released only when the write that holds it
//! is synced, and no message is sent in a term before that term is on disk.

use std::collections::VecDeque;

use crate::entry::HardState;
use crate::id::Term;

/// A write that is not known to be synced.
#[derive(Debug)]
struct Write<M> {
    /// The number that the log thread reports.
    number: u64,
    /// The last `Ready` of the engine that is complete when this write is synced.
    covers: u64,
    /// The term that is on disk when this write is synced.
    term: Term,
    /// How many batches the write contains.
    batches: usize,
    /// Messages that may be sent only after the sync.
    messages: Vec<M>,
}

/// What may continue after a sync.
pub(super) struct Synced<M> {
    /// The last `Ready` of the engine that is complete now.
    pub(super) ready: u64,
    /// Messages that may be sent now.
    pub(super) messages: Vec<M>,
}

/// The writes in progress of one group. `M` is a message that may have to wait for them.
#[derive(Debug)]
pub(super) struct Unsynced<M> {
    /// In the order of their numbers.
    writes: VecDeque<Write<M>>,
    /// Batches that the engine has accepted, but that are in no write yet.
    batches_unwritten: usize,
    /// The hard state, if it changed since it was last written. If only its commit index changed, it waits
    /// for a write that is needed anyway.
    hard_state: Option<HardState>,
    /// The term that is on disk.
    durable_term: Term,
}

impl<M> Unsynced<M> {
    /// No writes in progress; `durable_term` is on disk.
    pub(super) fn new(durable_term: Term) -> Unsynced<M> {
        Unsynced { writes: VecDeque::new(), batches_unwritten: 0, hard_state: None, durable_term }
    }

    /// Whether everything is synced.
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The number of writes in progress.
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Frees unused memory.
    pub(super) fn shrink(&mut self) {
        self.writes.shrink_to_fit();
    }

    /// How many batches are not synced.
    pub(super) fn batches(&self) -> usize {
        self.writes.iter().map(|write| write.batches).sum::<usize>() + self.batches_unwritten
    }

    /// The term that is on disk.
    pub(super) fn durable_term(&self) -> Term {
        self.durable_term
    }

    /// Notes that the engine has accepted a batch.
    pub(super) fn add_batch(&mut self) {
        self.batches_unwritten += 1;
    }

    /// Notes that the engine's hard state has changed.
    pub(super) fn set_hard_state(&mut self, state: HardState) {
        self.hard_state = Some(state);
    }

    /// Adds a write for the log thread. Returns the hard state to include in it.
    pub(super) fn push(
        &mut self,
        number: u64,
        ready: u64,
        term: Term,
        messages: Vec<M>,
    ) -> Option<HardState> {
        let last_term = self.writes.back().map_or(self.durable_term, |write| write.term);
        assert!(term >= last_term, "the term falls from {last_term} to {term}");
        assert!(self.writes.back().is_none_or(|write| write.number < number), "writes are numbered in order");

        let batches = std::mem::take(&mut self.batches_unwritten);
        self.writes.push_back(Write { number, covers: ready, term, batches, messages });
        self.hard_state.take()
    }

    /// Adds a `Ready` that needs no write to the last write in progress; returns it if there is none.
    pub(super) fn follow(&mut self, ready: u64, messages: Vec<M>) -> Option<Synced<M>> {
        let Some(last) = self.writes.back_mut() else { return Some(Synced { ready, messages }) };
        last.covers = ready;
        last.messages.extend(messages);
        None
    }

    /// Handles the report that all writes up to `number` are synced. None if that was known.
    pub(super) fn synced(&mut self, number: u64) -> Option<Synced<M>> {
        let mut synced = None::<Synced<M>>;
        while let Some(write) = self.writes.pop_front_if(|write| write.number <= number) {
            self.durable_term = self.durable_term.max(write.term);
            let mut messages = synced.map_or_else(Vec::new, |earlier| earlier.messages);
            messages.extend(write.messages);
            synced = Some(Synced { ready: write.covers, messages });
        }
        synced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_without_a_write_waits_for_the_last_pending_write() {
        let mut unsynced = Unsynced::new(Term(1));
        assert_eq!(unsynced.follow(1, vec!["a"]).unwrap().messages, ["a"], "nothing is under way");
        unsynced.push(10, 2, Term(2), vec!["b"]);
        unsynced.push(11, 3, Term(2), vec!["c"]);
        assert!(unsynced.follow(4, vec!["d"]).is_none());
        assert!(unsynced.synced(9).is_none());
        let first = unsynced.synced(10).unwrap();
        assert_eq!((first.ready, first.messages), (2, vec!["b"]));
        let second = unsynced.synced(99).unwrap();
        assert_eq!((second.ready, second.messages), (4, vec!["c", "d"]));
        assert!(unsynced.is_empty() && unsynced.durable_term() == Term(2));
    }

    #[test]
    fn a_changed_hard_state_goes_with_the_next_write_and_only_once() {
        let mut unsynced = Unsynced::<()>::new(Term(1));
        let state = HardState { term: Term(1), ..HardState::default() };
        unsynced.set_hard_state(state);
        unsynced.add_batch();
        assert_eq!(unsynced.push(1, 1, Term(1), vec![]), Some(state));
        assert_eq!(unsynced.push(2, 2, Term(1), vec![]), None);
        assert_eq!(unsynced.batches(), 1);
        unsynced.synced(2);
        assert_eq!(unsynced.batches(), 0);
    }
}
