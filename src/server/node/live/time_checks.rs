//! Finds the live answers that change without a write.
//!
//! A run may depend on the time if it has asked for it, or if its guest cannot be observed. Such a run
//! that has lasted a second is repeated with a clock that is a minute ahead. If its answer and its reads are
//! the same, it is good for that minute. Otherwise it expires, and its successor is checked a second later.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::LiveServer;
use super::execution::reserve_resident;
use super::runs::{LiveRun, limited};
use crate::error::Error;
use crate::messages::World;
use crate::messages::live::LiveAnswer;
use crate::node::replica::machine::Machine;
use crate::node::replica::stored_queries::RecordedQuery;

/// The age of a run at its first check.
const FIRST_CHECK_MS: u64 = 1_000;
/// How far a check looks ahead. No round number, so that answers with a period differ too.
const AHEAD_MS: u64 = 61_373;
/// After a check, the next one waits this many times as long. So a machine's checks take 5 % of a core.
const PAUSE_FACTOR: u64 = 19;
/// A slow query delays the checks of the others by no more than this, besides its own time.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The runs of one replica, by the time of their next check.
#[derive(Default)]
pub struct TimeChecks(Mutex<BTreeMap<u64, Vec<Weak<LiveRun>>>>);

impl TimeChecks {
    pub fn add(&self, run: &Arc<LiveRun>) {
        self.schedule(run, run.at_ms + FIRST_CHECK_MS);
    }

    fn schedule(&self, run: &Arc<LiveRun>, due_ms: u64) {
        self.0.lock().entry(due_ms).or_default().push(Arc::downgrade(run));
    }

    /// Takes runs that are due, or returns how many milliseconds to wait.
    fn take_due(&self, now_ms: u64) -> Result<Vec<Weak<LiveRun>>, u64> {
        match self.0.lock().first_entry() {
            Some(first) if *first.key() <= now_ms => Ok(first.remove()),
            first => Err(first.map_or(u64::MAX, |first| first.key() - now_ms).min(FIRST_CHECK_MS)),
        }
    }

    /// Checks the runs, one at a time. Never returns.
    pub async fn run(self: Arc<Self>, server: Arc<LiveServer>, machine: Arc<Machine>) {
        // A resident machine keeps its instance, which must not see the future.
        let ahead_ms = if machine.world == World::Stored { AHEAD_MS } else { 0 };
        loop {
            let due = match self.take_due(server.now_ms()) {
                Ok(due) => due,
                Err(wait_ms) => {
                    sleep(Duration::from_millis(wait_ms)).await;
                    continue;
                }
            };
            for run in due {
                let Some(run) = run.upgrade().filter(|run| !run.reads.is_outdated()) else { continue };
                let (begun_ms, begun_ns) = (server.now_ms(), server.context.clock.elapsed_ns());
                let is_equal = stays_equal(&server, &machine, &run, ahead_ms).await;
                let pause =
                    Duration::from_nanos((server.context.clock.elapsed_ns() - begun_ns) * PAUSE_FACTOR);
                let interval_ms = ahead_ms.max(FIRST_CHECK_MS).max(pause.as_millis() as u64);
                match is_equal {
                    Ok(true) => self.schedule(&run, begun_ms + interval_ms),
                    // The subscribers learn of a lasting error from their own run.
                    Ok(false) | Err(_) => run.reads.expire(),
                }
                drop(run);
                sleep(pause.min(PAUSE_MAX)).await;
            }
        }
    }
}

async fn stays_equal(
    server: &LiveServer,
    machine: &Arc<Machine>,
    run: &LiveRun,
    ahead_ms: u64,
) -> Result<bool, Error> {
    let _reserved = reserve_resident(machine, None).await?;
    let query = RecordedQuery {
        state: machine.serving()?.replica.read_state(),
        user: run.user.clone(),
        request: run.request.clone(),
        verdict: run.verdict.clone(),
        check_ahead_ms: Some(ahead_ms),
    };
    let later = server.execute(machine, query, None).await?;
    server.context.metrics.live.time_checks.inc();
    Ok(later.is_personal == run.is_personal
        && later.reads == *run.reads.reads()
        && run.has_outcome(&limited(LiveAnswer::new(0, later.outcome)), &later.grant))
}
