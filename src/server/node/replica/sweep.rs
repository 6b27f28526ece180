//! Selects the machines that a round of periodic work visits, so that its cost does not grow with the number
//! of idle machines.
//!
//! A round has every machine whose replica has applied something since the last round, and the next
//! [`TURN_MACHINES`] of all. So work that only time makes due can be one cycle late. The search for
//! leases needs only the active machines.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::Replica;
use super::context::NodeContext;
use super::machine::Machine;
use super::registry::Registry;
use crate::id::GroupId;

/// The machines whose turn it is in one round.
const TURN_MACHINES: usize = 1_000;

/// The periodic jobs. Each has one [`Sweep`].
#[derive(Clone, Copy)]
pub enum Sweeper {
    Upkeep = 0,
    Leases = 1,
    Hashes = 2,
}

/// For each sweep, the groups that have been active since its last round.
#[derive(Default)]
pub struct Activity([Mutex<Vec<GroupId>>; 3]);

impl Activity {
    /// Records that a replica has published a new state.
    pub(super) fn note(&self, replica: &Replica) {
        let known = replica.sweeps.swap(u8::MAX, Ordering::AcqRel);
        for (_, active) in self.0.iter().enumerate().filter(|(bit, _)| known & (1 << bit) == 0) {
            active.lock().push(replica.group);
        }
    }

    /// Records that a replica has entered the registry. Sweeps could not find it before, although it may have
    /// been active, or have leases from before the start.
    pub(in crate::node) fn note_registered(&self, replica: &Replica) {
        if replica.sweeps.swap(0, Ordering::AcqRel) != 0 || replica.read_state().applied.leases.live > 0 {
            self.note(replica);
        }
    }
}

/// The position of a periodic job among the machines.
pub struct Sweep {
    sweeper: Sweeper,
    /// The name of the last machine that had its turn; empty at the start of a cycle.
    after: String,
    /// The registry's count of changes at the end of the last cycle.
    changes: u64,
}

/// The machines of one round.
pub struct Visit<'a> {
    /// Some may occur twice.
    pub machines: Vec<Arc<Machine>>,
    /// The first this many are those whose turn it is.
    turn: usize,
    /// The registry, if the round ends a cycle in which it has changed.
    cycle_end: Option<&'a Registry>,
}

impl Sweep {
    pub fn new(sweeper: Sweeper) -> Sweep {
        Sweep { sweeper, after: String::new(), changes: 0 }
    }

    pub fn next<'a>(&mut self, registry: &'a Registry, context: &NodeContext) -> Visit<'a> {
        let is_first = self.after.is_empty();
        let mut visit = self.next_turn(registry);
        let active = self.active(registry, context);
        let has_all = is_first && visit.turn < TURN_MACHINES;
        if !has_all {
            visit.machines.extend(active);
        }
        visit
    }

    fn next_turn<'a>(&mut self, registry: &'a Registry) -> Visit<'a> {
        // Counted first, so that the next cycle sees the removal of any machine of this round.
        let changes = registry.changes();
        let machines = registry.page(&self.after, TURN_MACHINES);
        self.after = machines.get(TURN_MACHINES - 1).map(|it| it.record.name.clone()).unwrap_or_default();
        let has_changed = self.after.is_empty() && std::mem::replace(&mut self.changes, changes) != changes;
        Visit { turn: machines.len(), machines, cycle_end: has_changed.then_some(registry) }
    }

    /// Only the machines that have been active since the last round.
    pub fn active(&self, registry: &Registry, context: &NodeContext) -> Vec<Arc<Machine>> {
        let bit = self.sweeper as usize;
        let groups = std::mem::take(&mut *context.activity.0[bit].lock());
        let machines = Vec::from_iter(groups.into_iter().filter_map(|group| registry.by_group(group)));
        for replica in machines.iter().filter_map(|machine| machine.replica()) {
            replica.sweeps.fetch_and(!(1 << bit), Ordering::AcqRel);
        }
        machines
    }
}

impl Visit<'_> {
    /// The machines whose turn it is.
    pub fn in_turn(&self) -> &[Arc<Machine>] {
        &self.machines[..self.turn]
    }

    /// At the end of a cycle, removes the entries of the groups that have no replica here any more.
    pub fn forget_closed<T>(&self, entries: &mut HashMap<GroupId, T>) {
        if let Some(registry) = self.cycle_end {
            entries.retain(|group, _| registry.replica_of(*group).is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_searched_for_closed_groups_once_after_each_change() {
        let (registry, mut sweep) = (Registry::default(), Sweep::new(Sweeper::Upkeep));
        let mut is_searched = || {
            let mut entries = HashMap::from([(GroupId(7), ())]);
            sweep.next_turn(&registry).forget_closed(&mut entries);
            entries.is_empty()
        };
        for _ in 0..2 {
            assert!(!is_searched());
            registry.remove("a");
            assert!(is_searched());
        }
    }
}
