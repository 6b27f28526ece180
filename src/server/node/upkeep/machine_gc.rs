//! Deletes the state of removed machines as soon as nothing can write to it any more.
//!
//! When a machine is deleted, its guest may still run for long, and its applier writes the result at the end.
//! Nothing waits for that: a machine whose applier is busy is remembered, and a thread of its own tries again
//! periodically.
//!
//! Promises: rows and snapshots are deleted only while the applier of a halted replica is locked, so that
//! nothing is written after them. What a stop or a crash leaves is deleted at the next start, because the
//! catalog has no replica of its group on this node, and places none here before it is deleted. Must never
//! wait for a guest.

use std::sync::Arc;

use parking_lot::Mutex;

use super::periodic::PeriodicThread;
use crate::error::Fault;
use crate::id::GroupId;
use crate::node::replica::Replica;
use crate::node::replica::context::NodeContext;

/// Deletes the state of removed machines.
pub struct Removal {
    context: Arc<NodeContext>,
    /// Replicas whose appliers were busy.
    busy: Mutex<Vec<Arc<Replica>>>,
}

impl Removal {
    /// Starts the thread. Stop it after the apply workers, so that its last round finds all appliers free.
    pub fn start(context: Arc<NodeContext>) -> Result<(Arc<Removal>, PeriodicThread), Fault> {
        let removal = Arc::new(Removal { context: context.clone(), busy: Mutex::default() });
        let looking = removal.clone();
        let rounds = PeriodicThread::start("removal", context, move |_| looking.look())?;
        Ok((removal, rounds))
    }

    /// Deletes the state of a halted replica that gets no more entries: at once, or after the running batch.
    pub fn remove(&self, replica: Arc<Replica>) -> Result<(), Fault> {
        if !self.try_remove(&replica)? {
            tracing::info!(group = %replica.group, "a deleted machine is still running a batch; its state is \
                deleted afterwards");
            self.busy.lock().push(replica);
        }
        Ok(())
    }

    /// Whether the deletion of a group's state waits for its applier.
    pub fn is_pending(&self, group: GroupId) -> bool {
        self.busy.lock().iter().any(|replica| replica.group == group)
    }

    /// Deletes the state of a group that is not open here.
    pub fn remove_group(&self, group: GroupId) -> Result<(), Fault> {
        self.context.state.drop_group(group)?;
        // Only a flush frees the space, and an idle node flushes only after a write.
        self.context.note_written(1);
        self.context.snapshots.drop_all_staged(group)?;
        self.context.incoming.lock().remove(&group);
        self.context.snapshots.remove_all(group)
    }

    fn look(&self) -> Result<(), Fault> {
        let busy = self.busy.lock().clone();
        for replica in busy {
            if self.try_remove(&replica)? {
                self.busy.lock().retain(|other| !Arc::ptr_eq(other, &replica));
            }
        }
        Ok(())
    }

    /// Returns false if the applier is busy.
    fn try_remove(&self, replica: &Replica) -> Result<bool, Fault> {
        let Some(mut applier) = replica.try_applier() else { return Ok(false) };
        applier.refuse_stalled(replica);
        self.remove_group(replica.group)?;
        Ok(true)
    }
}
