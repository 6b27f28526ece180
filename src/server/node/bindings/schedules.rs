//! Runs the occurrences of schedules, on the node that leads each machine.
//!
//! The machine stores its last occurrence, and accepts the next only together with that one. So a second
//! leader or a late request repeats nothing, and a restored state gets the occurrences that it lacks.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};

use super::Bindings;
use crate::access::Binding;
use crate::bindings::{Calendar, occurrence_call};
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::interface::BAD_CALL_CODE;
use crate::machine::outbox::{self, Step};
use crate::machine::triggers::{self, FailedOccurrence, Trigger};
use crate::messages::Consistency;
use crate::node::replica::Replica;
use crate::tables::INDEX_NOT_READY_CODE;

/// The longest time between two looks at a machine, whose leader, state and time can change.
const LOOK_MS: u64 = 1_000;
/// The longest pause after a crash.
const RETRY_MS_MAX: u64 = 5 * 60_000;
/// The most overdue occurrences that run. Older ones are skipped.
const OVERDUE_MAX: usize = 1_000;
/// A stored time that is further ahead comes from a wrong clock, and must not stop the schedule until then.
const AHEAD_MS_MAX: u64 = 60 * 60_000;

impl Bindings {
    /// Keeps a task running for each schedule of the catalog.
    pub async fn keep_schedules(self: Arc<Self>) {
        let (mut changes, mut tasks) = (self.catalog.changes.subscribe(), JoinSet::new());
        let mut running: HashMap<(String, u64), AbortHandle> = HashMap::new();
        loop {
            let mut former = std::mem::take(&mut running);
            for binding in self.catalog.load().bindings.values().filter(|it| it.schedule.is_some()) {
                let key = (binding.name.clone(), binding.revision);
                let task = former.remove(&key).unwrap_or_else(|| {
                    let run = self.clone().run_schedule(binding.clone());
                    tasks.spawn(self.context.metrics.health.dead_tasks.supervise(run))
                });
                running.insert(key, task);
            }
            former.values().for_each(AbortHandle::abort);
            while tasks.try_join_next().is_some() {}
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stores an occurrence as a failed timer, which an operator can retry. Fails while the machine lacks the
    /// command, so that the occurrence waits for it.
    async fn keep_occurrence(&self, binding: &Binding, previous_ms: u64, at_ms: u64) -> Result<(), Error> {
        if self.catalog.load().version() < ClusterVersion::SAFE_DEFAULTS {
            return Ok(());
        }
        let command = self.input(binding, |function| occurrence_call(function, at_ms)).await?.into();
        let occurrence = FailedOccurrence { user: binding.user(), previous_ms, at_ms, command };
        let group = self.router.find_ready(&binding.machine).await?.record.group();
        self.router.propose_here(group, &Step::KeepOccurrence(Box::new(occurrence)).into()).await.map(drop)
    }

    async fn run_schedule(self: Arc<Self>, binding: Arc<Binding>) {
        let Some(schedule) = &binding.schedule else { return };
        let calendar = match Calendar::new(schedule) {
            Ok(calendar) => calendar,
            Err(why) => return self.health.note_binding(&binding, Some(why)),
        };
        let (since_ms, attempts) = (schedule.since_ms, OccurrenceAttempts::default());
        let mut runner = ScheduleRunner { bindings: &self, binding: &binding, calendar, since_ms, attempts };
        loop {
            let pause_ms = runner.step().await.unwrap_or_else(|why| {
                tracing::debug!(schedule = binding.name, %why, "an occurrence has to wait");
                LOOK_MS
            });
            tokio::time::sleep(Duration::from_millis(pause_ms.min(LOOK_MS))).await;
        }
    }
}

/// One schedule on this node.
struct ScheduleRunner<'a> {
    bindings: &'a Bindings,
    binding: &'a Binding,
    calendar: Calendar,
    since_ms: u64,
    attempts: OccurrenceAttempts,
}

/// This node's progress beyond the occurrence that the machine has stored.
#[derive(Default)]
struct OccurrenceAttempts {
    /// That occurrence.
    previous_ms: u64,
    /// The occurrences up to this time are given up.
    skipped_ms: u64,
    /// The last pause after a crash, and its end.
    pause_ms: u64,
    retry_ms: u64,
}

impl ScheduleRunner<'_> {
    /// Runs an occurrence if one is due. Returns the time until the next look.
    async fn step(&mut self) -> Result<u64, Error> {
        let Bindings { registry, router, context, health, .. } = self.bindings;
        let Some(machine) = registry.get(&self.binding.machine) else { return Ok(LOOK_MS) };
        let Some(replica) = machine.replica() else { return Ok(LOOK_MS) };
        let (created_ms, now_ms) = (machine.record.created_ms, context.cluster_clock.wall_ms());
        let Some(at_ms) = self.next(replica, created_ms, now_ms)? else { return Ok(LOOK_MS) };
        if !replica.is_leader() {
            health.note_binding(self.binding, None);
            if at_ms + LOOK_MS < now_ms {
                // An idle machine may have no leader.
                router.leader_node(replica.group).await?;
            }
            return Ok(LOOK_MS);
        }
        let now_ms = now_ms.min(replica.time_ms(&replica.read_state(), &context.clock));
        if let pause_ms @ 1.. = at_ms.max(self.attempts.retry_ms).saturating_sub(now_ms) {
            return Ok(pause_ms);
        }
        // A new leader may not have applied a pause or the last occurrence yet.
        router.wait_consistent(replica, Consistency::Linearizable).await?;
        if self.next(replica, created_ms, now_ms)? != Some(at_ms) {
            return Ok(0);
        }
        let pause_ms = self.run(at_ms, now_ms).await?;
        // The log's time can be behind that of queries. The machine has then ignored the occurrence.
        Ok(pause_ms.max(at_ms.saturating_sub(replica.read_state().applied.time.0)))
    }

    /// The next occurrence for the state of this node's replica. `None` while its outbox is paused.
    fn next(&mut self, replica: &Replica, created_ms: u64, now_ms: u64) -> Result<Option<u64>, Error> {
        let state = replica.read_state();
        if outbox::summary(&*state.view)?.is_some_and(|summary| summary.is_paused) {
            return Ok(None);
        }
        let previous_ms = triggers::last_occurrence_ms(&*state.view, &self.binding.user())?;
        let (attempts, horizon_ms) = (&mut self.attempts, now_ms + AHEAD_MS_MAX);
        if attempts.previous_ms != previous_ms || attempts.skipped_ms.max(attempts.retry_ms) > horizon_ms {
            *attempts = OccurrenceAttempts { previous_ms, ..OccurrenceAttempts::default() };
        }
        let mut after_ms = if previous_ms == 0 { created_ms.max(self.since_ms) } else { previous_ms };
        if self.since_ms <= horizon_ms {
            after_ms = after_ms.max(self.since_ms);
        }
        if after_ms > horizon_ms && attempts.skipped_ms == 0 {
            attempts.skipped_ms = now_ms;
        }
        Ok(self.calendar.next_after(if attempts.skipped_ms > 0 { attempts.skipped_ms } else { after_ms }))
    }

    async fn run(&mut self, at_ms: u64, now_ms: u64) -> Result<u64, Error> {
        let ScheduleRunner { bindings, binding, calendar, attempts, .. } = self;
        if let Some(last_ms) = calendar.before_latest(OVERDUE_MAX, at_ms - 1, now_ms) {
            let [first, last] = [at_ms, last_ms].map(|time_ms| calendar.shown(time_ms));
            tracing::warn!(
                schedule = binding.name,
                first,
                last,
                "skipping occurrences: too many are overdue"
            );
            attempts.skipped_ms = last_ms;
            return Ok(0);
        }
        let trigger = Trigger::Occurrence { previous_ms: attempts.previous_ms, at_ms };
        match bindings.call(binding, trigger, |function| occurrence_call(function, at_ms)).await {
            Ok(Some(refusal)) if matches!(refusal.code, BAD_CALL_CODE | INDEX_NOT_READY_CODE) => {
                return Ok(LOOK_MS);
            }
            Err(Error::Guest(_)) => {}
            result => return result.map(|_| 0),
        }
        let following_ms = calendar.next_after(at_ms).unwrap_or(u64::MAX);
        if following_ms <= now_ms {
            let at = calendar.shown(at_ms);
            tracing::warn!(schedule = binding.name, at, "giving up a failed occurrence: the next is due");
            bindings.keep_occurrence(binding, attempts.previous_ms, at_ms).await?;
            (attempts.skipped_ms, attempts.pause_ms) = (at_ms, 0);
        } else {
            attempts.pause_ms = (2 * attempts.pause_ms).clamp(LOOK_MS, RETRY_MS_MAX);
            attempts.retry_ms = following_ms.min(now_ms + attempts.pause_ms);
        }
        Ok(0)
    }
}
