//! Starts the work that has become due in the machines that this node leads.
//!
//! - It proposes the deletion of expired idempotency keys. Only the timestamp of the batch decides which keys
//!   are deleted, so a proposal that is early or repeated does no harm.
//! - It starts the task of safeguards that need a step: for example, because the time of a kept state is
//!   over, or because the former leader left a rollback unfinished.
//! - It records the passing of time in an idle machine's log. Otherwise a restart would lose that time, and
//!   the machine's data would never expire on a node that restarts every day.
//!
//! Must cost nothing for idle machines: such a machine is read again only when it has applied a batch.

use std::collections::HashMap;

use crate::error::Fault;
use crate::id::{GroupId, Index};
use crate::machine::batch::Act;
use crate::machine::idempotency;
use crate::machine::versions::Safeguards;
use crate::node::replica::ReadState;
use crate::node::replica::background_tasks::BackgroundTask;
use crate::node::replica::context::NodeContext;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::sweep::Visit;
use crate::storage::damage::unless_bad_read;

/// An idle machine with data that expires gets a batch after this time, or after the node's uptime if that is
/// longer. So a restart loses at most half of the uptime, and a node that keeps running writes ever less.
const IDLE_MS_MIN: u64 = 15 * 60 * 1_000;
/// The most such batches in one round.
const RECORDS_MAX: usize = 64;

/// The index at which each machine was last read, and its next deadline, if it has one.
type KnownDeadlines = HashMap<GroupId, (Index, Option<u64>)>;

/// Remembers when each machine has keys to delete, and when its safeguards need their next step.
#[derive(Default)]
pub struct Deadlines {
    key_expiries: KnownDeadlines,
    version_steps: KnownDeadlines,
    time_records: KnownDeadlines,
}

impl Deadlines {
    pub fn round(&mut self, visit: &Visit, context: &NodeContext) -> Result<(), Fault> {
        let expiry_ms =
            |state: &ReadState, _: u64| idempotency::next_expiry_ms(&*state.view, &state.applied.settings);
        for_each_due(&mut self.key_expiries, visit, context, expiry_ms, |group| {
            let operation = Act::ExpireKeys(()).into();
            context.raft_loop.send(RaftRequest::of_host(group, operation));
        })?;
        let step_ms =
            |state: &ReadState, _: u64| Safeguards::read(&*state.view).map(|found| found.next_task_ms());
        for_each_due(&mut self.version_steps, visit, context, step_ms, |group| {
            context.background_tasks.submit(BackgroundTask::VersionStep(group));
        })?;
        let idle_ms = IDLE_MS_MIN.max(context.clock.now().monotonic_ms);
        let record_ms =
            |state: &ReadState, now_ms: u64| next_record_ms(state, now_ms.saturating_add(idle_ms));
        let mut records = 0;
        for_each_due(&mut self.time_records, visit, context, record_ms, |group| {
            records += 1;
            if records <= RECORDS_MAX {
                // An empty trim changes nothing but the machine's time.
                let operation = Act::Trim(0).into();
                context.raft_loop.send(RaftRequest::of_host(group, operation));
            }
        })
    }
}

/// The time at which a machine needs a batch, if it stays idle until `idle_until_ms`.
fn next_record_ms(state: &ReadState, idle_until_ms: u64) -> Result<Option<u64>, Fault> {
    let applied = &state.applied;
    let safeguards = Safeguards::read(&*state.view)?;
    // A guard seems to be over after a jump, until a batch has moved its end.
    if let Some(guard) = safeguards.guard_at(0).filter(|guard| !guard.has_fired()) {
        return Ok(Some(guard.until_ms.min(idle_until_ms)));
    }
    let has_aging_data = applied.history_first <= applied.revision && applied.event_bytes > 0
        || safeguards.kept_at(0).is_some()
        || idempotency::next_expiry_ms(&*state.view, &applied.settings)?.is_some();
    Ok(has_aging_data.then_some(idle_until_ms))
}

/// Calls `start` for each machine that this node leads and whose deadline has come. `read_deadline_ms` gets
/// the machine's state and time.
fn for_each_due(
    known: &mut KnownDeadlines,
    visit: &Visit,
    context: &NodeContext,
    read_deadline_ms: impl Fn(&ReadState, u64) -> Result<Option<u64>, Fault>,
    mut start: impl FnMut(GroupId),
) -> Result<(), Fault> {
    visit.forget_closed(known);
    let replicas = visit.machines.iter().filter_map(|machine| Some(&machine.serving().ok()?.replica));
    for replica in replicas.filter(|replica| replica.is_leader()) {
        let read_state = replica.read_state();
        let now_ms = || replica.time_ms(&read_state, &context.clock);
        let (index, due_ms) = known.entry(replica.group).or_default();
        if *index != read_state.applied.index {
            let Some(read_ms) = unless_bad_read(read_deadline_ms(&read_state, now_ms()))? else { continue };
            *due_ms = read_ms;
            *index = read_state.applied.index;
        }
        if due_ms.is_some_and(|due_ms| due_ms <= now_ms()) {
            start(replica.group);
        }
    }
    Ok(())
}
