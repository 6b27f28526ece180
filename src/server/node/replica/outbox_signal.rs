//! Passes the changes of an outbox from the applier to the task that delivers its entries.
//!
//! Promises: the task learns of queued entries in the order of their batches, and only after the state that
//! contains them is published.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::id::Term;
use crate::machine::batch::{Act, Operation};
use crate::machine::outbox::{self, Lane, OutboxStep, Step};
use crate::machine::view::View;

/// Finds out why a lane makes no progress, if it makes none.
pub(in crate::node) type LaneCheck = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// The link between a leading replica and its delivery task.
#[derive(Default)]
pub(in crate::node) struct OutboxSignal {
    state: Mutex<SignalState>,
    /// Wakes the task when the outbox, the replica's role or its halt changes.
    changed: Notify,
    /// The outbox's last id when this replica last began to lead.
    inherited_id: AtomicU64,
}

#[derive(Default)]
struct SignalState {
    /// The term for which a task was started.
    term: Option<Term>,
    /// The lanes with new entries.
    queued: HashMap<Lane, NewEntries>,
    /// Why lanes make no progress. Only the leader knows it.
    obstacles: BTreeMap<Lane, String>,
    /// For obstacles that come and go while the task sleeps.
    checks: BTreeMap<Lane, LaneCheck>,
}

/// The earliest due time of a lane's new entries, and their least [hops](crate::machine::outbox::hops_after).
#[derive(Clone, Copy)]
pub(in crate::node) struct NewEntries {
    pub due_ms: u64,
    pub hops: u32,
    /// Whether an operator has retried entries.
    pub is_retry: bool,
}

impl OutboxSignal {
    /// Notes the entries that exist at the start of a term. Returns whether the machine has an outbox.
    pub(super) fn inherit(&self, view: &dyn View) -> bool {
        // The task reports a fault when it reads the outbox itself.
        let last_id = outbox::summary(view).map_or(Some(u64::MAX), |found| found.map(|found| found.last_id));
        self.inherited_id.store(last_id.unwrap_or(0), Ordering::Release);
        last_id.is_some()
    }

    /// Whether a former leader may have acted on an entry.
    pub fn is_inherited(&self, id: u64) -> bool {
        id <= self.inherited_id.load(Ordering::Acquire)
    }

    /// Reports a change in `term`, which this replica leads. Returns true if the caller must start the task.
    pub(super) fn report(
        &self,
        term: Term,
        queued: impl Iterator<Item = (Lane, u64)>,
        operations: &[Operation],
    ) -> bool {
        let hops = outbox::hops_after(operations);
        let is_retry = operations.iter().any(|operation| {
            matches!(operation.act, Some(Act::Outbox(OutboxStep { step: Some(Step::Retry(_)), .. })))
        });
        let mut state = self.state.lock();
        let is_first = state.term != Some(term);
        if is_first {
            *state = SignalState { term: Some(term), ..SignalState::default() };
        }
        for (lane, due_ms) in queued {
            let known = state.queued.entry(lane).or_insert(NewEntries { due_ms, hops, is_retry });
            *known = NewEntries {
                due_ms: due_ms.min(known.due_ms),
                hops: hops.min(known.hops),
                is_retry: is_retry || known.is_retry,
            };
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

    /// Sets the check that runs whenever the obstacles are read.
    pub fn set_check(&self, lane: Lane, check: LaneCheck) {
        self.state.lock().checks.insert(lane, check);
    }

    /// Forgets a lane that is empty.
    pub fn forget(&self, lane: &Lane) {
        let mut state = self.state.lock();
        state.obstacles.remove(lane);
        state.checks.remove(lane);
    }

    /// The lanes that make no progress, with the reasons. They are current only while this replica leads.
    pub fn obstacles(&self) -> BTreeMap<Lane, String> {
        let state = self.state.lock();
        let (recorded, checks) = (state.obstacles.clone(), state.checks.clone());
        drop(state);
        checks.into_iter().filter_map(|(lane, check)| Some((lane, check()?))).chain(recorded).collect()
    }
}
