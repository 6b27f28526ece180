//! Finds the machines that this node leads and whose safeguards need a step: for example, because the time of
//! a kept state is over, or because the former leader left a rollback unfinished.
//!
//! Must cost nothing for idle machines: such a machine is read again only when it has applied a batch.

use std::collections::HashMap;

use crate::error::Fault;
use crate::id::{GroupId, Index};
use crate::machine::versions::Safeguards;
use crate::node::replica::background_tasks::BackgroundTask;
use crate::node::replica::context::NodeContext;
use crate::node::replica::sweep::Visit;

/// Remembers when each machine needs its next step.
#[derive(Default)]
pub struct VersionSteps {
    /// The index at which each machine was last read, and the time of its next step.
    next: HashMap<GroupId, (Index, Option<u64>)>,
}

impl VersionSteps {
    /// Starts the task of each machine that needs a step.
    pub fn round(&mut self, visit: &Visit, context: &NodeContext) -> Result<(), Fault> {
        visit.forget_closed(&mut self.next);
        let replicas = visit.machines.iter().filter_map(|machine| Some(&machine.serving().ok()?.replica));
        for replica in replicas.filter(|replica| replica.is_leader()) {
            let (group, read_state) = (replica.group, replica.read_state());
            let (index, step_ms) = self.next.entry(group).or_default();
            if *index != read_state.applied.index {
                *step_ms = Safeguards::read(&*read_state.view)?.next_step_ms();
                *index = read_state.applied.index;
            }
            if step_ms.is_some_and(|step_ms| step_ms <= replica.time_ms(&read_state, &context.clock)) {
                context.background_tasks.submit(BackgroundTask::VersionStep(group));
            }
        }
        Ok(())
    }
}
