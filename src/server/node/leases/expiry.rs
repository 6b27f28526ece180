//! Expires leases of the machines that this node leads.
//!
//! Finds due leases and proposes their end. Only the timestamp of the batch decides whether a lease ends, so
//! a proposal that is early or repeated does no harm. If very many end together, operations of bounded size
//! are proposed one after another, so that commands get in between.
//!
//! A period in which no lease was due is not scanned again while this node leads: the log's clock never goes
//! back, so no lease can become due before the clock of a state that was scanned.
//!
//! A new leader's extension of leases counts from its first batch. In an idle machine, that batch is an
//! operation from here, even if no lease is due.
//!
//! Must never let a slow guest delay the end of other machines' leases.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;

use super::Leases;
use crate::error::{Error, Fault};
use crate::id::GroupId;
use crate::machine::batch::{Act, Expire};
use crate::machine::lease;
use crate::node::replica::machine::Machine;
use crate::node::replica::sweep::{Sweep, Sweeper};

/// How often machines with leases are checked.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The list of machines with leases is renewed after this many checks.
const SEARCH_LOOKS: u32 = 3;

/// Leases in one operation. The end of each is an input of the guest.
const EXPIRE_MAX: usize = 1_000;

/// Results of the last checks, by group.
type Known = Arc<Mutex<HashMap<GroupId, ExpiryCheck>>>;

/// Result of the last check of a machine.
#[derive(Clone, Copy, Default)]
struct ExpiryCheck {
    /// Whether its due leases are being ended.
    busy: bool,
    /// No lease is due before this time.
    none_before_ms: u64,
    /// The time breaks of the machine before that was found. A rollback restores leases that were due
    /// earlier.
    breaks: u64,
}

/// Due leases of a machine.
struct Due {
    ids: Vec<u64>,
    /// When the last of `ids` was due. Leases that were left out are not due before it.
    last_ms: u64,
    /// If `ids` is empty: no lease is due before this time, now or later.
    none_before_ms: u64,
    /// Whether this leader's term still lacks its first batch.
    is_term_empty: bool,
}

impl Leases {
    /// Expires leases until the node stops.
    pub async fn end_leases(self: Arc<Self>) {
        let (known, sweep) = (Known::default(), Sweep::new(Sweeper::Leases));
        let mut leasing: BTreeMap<GroupId, Arc<Machine>> = BTreeMap::new();
        loop {
            let former = leasing.keys().filter_map(|group| self.registry.by_group(*group));
            let machines = former.chain(sweep.active(&self.registry, &self.context));
            leasing = machines.filter(|it| has_leases(it)).map(|it| (it.record.group(), it)).collect();
            known.lock().retain(|group, looked| looked.busy || leasing.contains_key(group));
            for _ in 0..SEARCH_LOOKS {
                leasing.values().for_each(|machine| self.end_leases_of(machine, &known));
                tokio::time::sleep(LOOK_INTERVAL).await;
                if leasing.is_empty() {
                    // Wakes an idle node as rarely as possible.
                    tokio::time::sleep(LOOK_INTERVAL * (SEARCH_LOOKS - 1)).await;
                    break;
                }
            }
        }
    }

    /// Ends no more leases until the node is opened again. Its next term then extends them.
    pub fn pause_expiry(&self) {
        self.is_expiry_paused.store(true, Ordering::Release);
    }

    /// Starts to end the due leases of a machine, unless that is already in progress.
    fn end_leases_of(self: &Arc<Self>, machine: &Arc<Machine>, known: &Known) {
        let group = machine.record.group();
        let mut looked = *known.lock().entry(group).or_default();
        if looked.busy || self.is_expiry_paused.load(Ordering::Acquire) {
            return;
        }
        let breaks = machine.replica().map_or(0, |replica| replica.time_breaks());
        if looked.breaks != breaks {
            looked = ExpiryCheck { breaks, ..ExpiryCheck::default() };
        }
        let due = match self.due_leases(machine, looked.none_before_ms) {
            Ok(Some(due)) => due,
            Ok(None) => {
                // Its state may have been replaced by the time this node leads again.
                known.lock().remove(&group);
                return;
            }
            Err(fault) => return self.context.fail(fault),
        };
        if due.ids.is_empty() && !due.is_term_empty {
            known.lock().insert(group, ExpiryCheck { none_before_ms: due.none_before_ms, ..looked });
            return;
        }
        known.lock().insert(group, ExpiryCheck { busy: true, ..looked });
        let (leases, machine, known) = (self.clone(), machine.clone(), known.clone());
        // The task ends by itself, at the latest when the node stops.
        drop(self.lifecycle.spawn(async move {
            match leases.end_due(&machine, due).await {
                Ok(()) => {}
                Err(Error::Fault(fault)) => leases.context.fail(fault),
                // The new leader retries, or this node at its next check.
                Err(why) => tracing::debug!(%group, %why, "could not expire leases"),
            }
            known.lock().insert(group, looked);
        }));
    }

    /// Ends the given leases, and those that are due after them.
    async fn end_due(&self, machine: &Machine, mut due: Due) -> Result<(), Error> {
        while !due.ids.is_empty() || due.is_term_empty {
            let Due { ids, last_ms, .. } = due;
            let operation = Act::Expire(Expire { leases: ids.clone() }).into();
            self.router.propose_here(machine.record.group(), &operation).await?;
            due = match self.due_leases(machine, last_ms)? {
                // The same ids: the log's clock may be slightly behind the clock that found them.
                Some(next) if next.ids != ids => next,
                _ => return Ok(()),
            };
        }
        Ok(())
    }

    /// The due leases of a machine, or `None` if this node does not lead it or its state is being rolled
    /// back.
    fn due_leases(&self, machine: &Machine, none_before_ms: u64) -> Result<Option<Due>, Fault> {
        let Ok(parts) = machine.serving() else { return Ok(None) };
        let read_state = parts.replica.read_state();
        if !parts.replica.is_leader() || read_state.applied.is_rolling_back {
            return Ok(None);
        }
        let (view, now_ms) = (&*read_state.view, parts.replica.time_ms(&read_state, &self.context.clock));
        let ids = lease::due_since(view, none_before_ms, now_ms, EXPIRE_MAX)?;
        let last = ids.last().map(|&id| lease::find_in(view, id)).transpose()?.flatten();
        let last_ms = last.map_or(none_before_ms, |lease| lease.due_ms);
        let is_term_empty = read_state.is_term_empty;
        // The log's time, because this node's clock may be ahead of the next timestamp.
        Ok(Some(Due { ids, last_ms, none_before_ms: read_state.applied.time.0, is_term_empty }))
    }
}

fn has_leases(machine: &Machine) -> bool {
    machine.replica().is_some_and(|replica| replica.read_state().applied.leases.live > 0)
}
