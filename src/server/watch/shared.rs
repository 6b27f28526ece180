//! Queued events, shared by all watchers that match the same events of a revision.
//!
//! Promises: a queue holds only a pointer for each revision. Everything behind it counts against the budget.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::RevisionEvents;
use super::budget::Budget;
use crate::limit::Permit;
use crate::machine::event::Event;

/// Some events of one revision, in any number of queues.
pub struct SharedEvents {
    pub events: RevisionEvents,
    /// The size that counts against the limit of each queue.
    pub bytes: usize,
    _permit: Permit,
    /// Keys and values are slices of their row.
    _row_permit: Arc<Permit>,
}

/// The events of a row while it is published.
pub struct SharedRow<'a> {
    events: &'a [Event],
    budget: &'a Budget,
    /// `None` if the budget has no room for the row.
    permit: Option<Arc<Permit>>,
    /// The earlier results of [`select`](Self::select).
    selected: BTreeMap<&'a [usize], Arc<SharedEvents>>,
}

impl<'a> SharedRow<'a> {
    pub fn new(events: &'a [Event], row_bytes: usize, budget: &'a Budget) -> SharedRow<'a> {
        let permit = budget.take_to_queue(row_bytes).map(Arc::new);
        SharedRow { events, budget, permit, selected: BTreeMap::new() }
    }

    /// The events with these numbers: at least one, all of one revision. `None` if the budget has no room.
    pub fn select(&mut self, numbers: &'a [usize]) -> Option<Arc<SharedEvents>> {
        if let Some(shared) = self.selected.get(numbers) {
            return Some(shared.clone());
        }
        let _row_permit = self.permit.clone()?;
        let _permit =
            self.budget.take_to_queue(size_of::<SharedEvents>() + numbers.len() * size_of::<Event>())?;
        let Event { revision, index, time_ms, .. } = self.events[numbers[0]];
        let events = numbers.iter().map(|&number| self.events[number].clone()).collect();
        let events = RevisionEvents { revision, index, time_ms, events };
        let shared = Arc::new(SharedEvents { bytes: events.bytes(), events, _permit, _row_permit });
        self.selected.insert(numbers, shared.clone());
        Some(shared)
    }
}
