//! Reports the crashes of queries to the metrics, the node's log, `doctor` and the guard of an upgrade.
//!
//! Promises: a query never waits for its report. A replica has at most one report on its way to the leader,
//! and sends none unless a guard is counting. No crash counts twice, or against another module.

use std::sync::Arc;
use std::time::Duration;

use super::Commands;
use crate::error::Error;
use crate::id::Index;
use crate::machine::batch::AppliedState;
use crate::machine::versions::{CrashedQueries, History, Safeguards, VersionAct};
use crate::node::module_cache::builtin::is_builtin_kv;
use crate::node::replica::Replica;
use crate::node::replica::machine::{Machine, exhausted};
use crate::node::replica::query_crashes::QueryFailure;
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::time::Clock;

/// The pause between two reports of a replica.
const REPORT_PAUSE: Duration = Duration::from_millis(100);

impl Commands {
    /// Reports the error of a query if it is a crash. The query has read `applied`, or a later state.
    pub fn report_failure(&self, machine: &Machine, applied: &AppliedState, user: &str, error: &Error) {
        let (Error::Guest(why), Some(replica), Some(module)) = (error, machine.replica(), applied.module)
        else {
            return;
        };
        let failure = if matches!(exhausted(), Error::Guest(own) if own == *why) {
            replica.usage.lock().query_exhausted += 1;
            QueryFailure::Exhausted
        } else {
            replica.usage.lock().query_traps += 1;
            QueryFailure::Trapped
        };
        // The request was too large, and clients of this machine then read in smaller pages.
        if is_builtin_kv(module) {
            return;
        }
        let clock = self.context.clock;
        if let Some(crashes) = replica.query_crashes.record(failure, module, clock.now().monotonic_ms) {
            let (name, index) = (&machine.record.name, applied.index);
            tracing::warn!(machine = name, %index, crashes, "a query crashed: {why}");
        }
        if let Some(last_index) = guarded_upgrade(replica, &clock).filter(|at| Index(*at) <= applied.index)
            && replica.query_crashes.queue(CrashedQueries::of(last_index, user))
        {
            drop(self.lifecycle.spawn(report_to_guard(self.router.clone(), replica.clone(), clock)));
        }
    }
}

/// The index of the last upgrade, if its guard is counting.
fn guarded_upgrade(replica: &Replica, clock: &Clock) -> Option<u64> {
    let state = replica.read_state();
    // A view that cannot be read shows elsewhere.
    let safeguards = Safeguards::read(&*state.view).ok()?;
    safeguards.guard_at(replica.time_ms(&state, clock)).filter(|guard| !guard.has_fired())?;
    Some(History::read(&*state.view).ok()?.last_index())
}

/// Proposes a replica's queued crashes until none are left.
async fn report_to_guard(router: Arc<Router>, replica: Arc<Replica>, clock: Clock) {
    let group = replica.group;
    while let Some(crashed) = replica.query_crashes.take_queued() {
        if replica.halted().is_some() || guarded_upgrade(&replica, &clock) != Some(crashed.last_index) {
            continue;
        }
        match router.propose(Requester::NONE, group, VersionAct::CrashedQueries(crashed.clone()).into()).await
        {
            Ok(_) => {}
            // After these errors the report is certainly not in the log.
            Err(Error::Unavailable(_) | Error::Overloaded(_) | Error::NotLeader { .. }) => {
                replica.query_crashes.queue(crashed);
            }
            Err(why) => tracing::warn!(%group, %why, "the guard may have missed crashes of queries"),
        }
        tokio::time::sleep(REPORT_PAUSE).await;
    }
}
