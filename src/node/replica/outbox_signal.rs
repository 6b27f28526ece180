//! Passes the changes of an outbox from the applier to the task that delivers its entries.
//!
//! Promises: the task learns of queued entries in the order of their batches, and only after the state that
//! contains them is published.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::id::Term;
use crate::machine::outbox::Lane;

/// The link between a leading replica and its delivery task.
#[derive(Default)]
pub(in crate::node) struct OutboxSignal {
    state: Mutex<SignalState>,
    /// Wakes the task when the outbox, the replica's role or its halt changes.
    changed: Notify,
}

#[derive(Default)]
struct SignalState {
    /// The term for which a task was started.
    term: Option<Term>,
    /// The lanes with new entries.
    queued: HashMap<Lane, NewEntries>,
    /// Why lanes make no progress. Only the leader knows it.
    obstacles: BTreeMap<Lane, String>,
}

/// The earliest due time of a lane's new entries, and their least [hops](crate::machine::outbox::hops_after).
#[derive(Clone, Copy)]
pub(in crate::node) struct NewEntries {
    pub due_ms: u64,
    pub hops: u32,
}

impl OutboxSignal {
    /// Reports a change in `term`, which this replica leads. Returns true if the caller must start the task.
    pub(super) fn report(&self, term: Term, queued: impl Iterator<Item = (Lane, u64)>, hops: u32) -> bool {
        let mut state = self.state.lock();
        let is_first = state.term != Some(term);
        if is_first {
            *state = SignalState { term: Some(term), ..SignalState::default() };
        }
        for (lane, due_ms) in queued {
            let known = state.queued.entry(lane).or_insert(NewEntries { due_ms, hops });
            *known = NewEntries { due_ms: due_ms.min(known.due_ms), hops: hops.min(known.hops) };
        }
        drop(state);
        self.wake();
        is_first
    }

    /// Wakes the task, or makes its next wait end at once.
    pub(super) fn wake(&self) {
        // The task of an earlier term may still wait too.
        self.changed.notify_waiters();
        self.changed.notify_one();
    }

    /// Waits for the next change, unless there was one since the last wait.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Takes the lanes with new entries. `None` if the task of `term` was replaced.
    pub fn take(&self, term: Term) -> Option<HashMap<Lane, NewEntries>> {
        let mut state = self.state.lock();
        (state.term == Some(term)).then(|| std::mem::take(&mut state.queued))
    }

    /// Records why a lane makes no progress, or that it does.
    pub fn set_obstacle(&self, lane: &Lane, obstacle: Option<String>) {
        let obstacles = &mut self.state.lock().obstacles;
        match obstacle {
            Some(obstacle) => obstacles.insert(lane.clone(), obstacle),
            None => obstacles.remove(lane),
        };
    }

    /// The lanes that make no progress, with the reasons. They are current only while this replica leads.
    pub fn obstacles(&self) -> BTreeMap<Lane, String> {
        self.state.lock().obstacles.clone()
    }
}
