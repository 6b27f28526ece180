//! Snapshots resident machines, on a thread of its own: a guest may take a minute to write a snapshot, and
//! nothing else should wait for it.
//!
//! Promises: a snapshot takes effect only when the state is flushed up to it, so that a restart never finds
//! older rows; only then is the log truncated up to it. Nothing remains of a machine that was deleted while
//! it was saved.

use std::collections::HashMap;
use std::sync::Arc;

use super::checkpoint::checkpoint_changed;
use super::periodic::PeriodicThread;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index};
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, OpenMachine, QueryExecutor, ResidentQueries};
use crate::node::replica::registry::Registry;

/// Starts the thread. A resident machine is saved every `entries` log entries.
pub fn start(
    entries: u64,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
) -> Result<PeriodicThread, Fault> {
    let mut snapshotter = Snapshotter { entries, context: context.clone(), registry, tried: HashMap::new() };
    PeriodicThread::start("snapshotter", context, move |_| snapshotter.round())
}

struct Snapshotter {
    entries: u64,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    /// The index at which each resident machine was last asked to save.
    tried: HashMap<GroupId, Index>,
}

impl Snapshotter {
    fn round(&mut self) -> Result<(), Fault> {
        self.tried.retain(|group, _| self.registry.replica_of(*group).is_some());
        self.registry.resident().iter().try_for_each(|machine| self.save_if_due(machine))
    }

    /// Saves a resident machine if it has applied enough entries since its last snapshot.
    fn save_if_due(&mut self, machine: &Machine) -> Result<(), Fault> {
        let Ok(parts) = machine.serving() else { return Ok(()) };
        let QueryExecutor::Resident(resident) = &parts.queries else { return Ok(()) };
        let (group, read_state) = (parts.replica.group, parts.replica.read_state());
        // If a guest fails to save, it is asked again only after another `entries` entries.
        let tried = self.tried.get(&group).copied().unwrap_or_default().max(resident.saved());
        if read_state.applied.index.0.saturating_sub(tried.0) < self.entries {
            return Ok(());
        }
        self.tried.insert(group, read_state.applied.index);
        match save(&self.context, &self.registry, parts, resident) {
            Ok(_) => Ok(()),
            // The previous snapshot stays, and the log after it.
            Err(Error::Fault(_)) if self.context.is_interrupted() => Ok(()),
            // The machine was deleted meanwhile, and its log with it: the failed read says nothing about the
            // disk.
            Err(Error::Fault(_)) if parts.replica.halted().is_some() => Ok(()),
            Err(Error::Fault(fault)) => {
                // A new snapshot is built from the last one. The node's healing takes over from here.
                let Err(Error::Damaged(problem)) = self.context.snapshots.verify_latest(group) else {
                    return Err(fault);
                };
                self.context.damage.lock().note_snapshot(group, problem);
                Ok(())
            }
            Err(why) => {
                let name = &machine.record.name;
                tracing::error!(machine = name, %why, "cannot save the machine: the previous snapshot stays, \
                    and the log grows");
                Ok(())
            }
        }
    }
}

/// Saves a resident machine, unless its last snapshot is up to date, and truncates its log. Returns the index
/// of the snapshot. Blocks for as long as the guest takes.
pub(in crate::node) fn save(
    context: &NodeContext,
    registry: &Registry,
    parts: &OpenMachine,
    resident: &ResidentQueries,
) -> Result<Index, Error> {
    let _one_at_a_time = resident.saving();
    let (group, read_state) = (parts.replica.group, parts.replica.read_state());
    let index = read_state.applied.index;
    if resident.saved() >= index {
        return Ok(resident.saved());
    }
    let pending = resident.save(&parts.replica, context, &read_state);
    if matches!(pending, Ok(_) | Err(Error::Guest(_))) {
        parts.replica.usage.lock().has_failed_save = pending.is_err();
    }
    let pending = pending?;
    // The state is flushed first, so that a restart that finds the snapshot finds no older rows.
    checkpoint_changed(context, registry)?;
    pending.finish()?;
    // A deleted machine leaves the registry before its data is deleted. So either this check notices that, or
    // the deletion that follows finds the new snapshot too.
    if registry.replica_of(group).is_none() {
        context.snapshots.remove_all(group)?;
        return Err(Error::NotFound("the machine was deleted".into()));
    }
    // Waits until the applier is free: it may be restoring the previous snapshot, and needs the log after it.
    let applier = parts.replica.applier();
    resident.set_saved(index);
    context.snapshots.remove_before(group, index)?;
    // A machine that is being deleted is halted first, and its rows are deleted once its applier is free.
    if parts.replica.halted().is_none() {
        applier.forget_settled(index, context)?;
    }
    drop(applier);
    context.truncate_log(group, index);
    Ok(index)
}
