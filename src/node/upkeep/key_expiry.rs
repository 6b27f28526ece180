//! Proposes the deletion of expired idempotency keys, for the machines that this node leads.
//!
//! Only the timestamp of the batch decides which keys are deleted, so a proposal that is early or repeated
//! does no harm. Must cost nothing for idle machines: such a machine is checked again only when its oldest
//! key expires.

use std::collections::HashMap;

use crate::error::Fault;
use crate::id::{GroupId, Index};
use crate::machine::batch::Act;
use crate::machine::idempotency;
use crate::node::replica::context::NodeContext;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::sweep::Visit;

/// Remembers when each machine has keys to delete.
#[derive(Default)]
pub struct KeyExpiry {
    /// The index at which each machine was last read, and the time of its next expiry, if it has keys.
    next: HashMap<GroupId, (Index, Option<u64>)>,
}

impl KeyExpiry {
    /// Proposes one step of deletion for each machine that has expired keys.
    pub fn round(&mut self, visit: &Visit, context: &NodeContext) -> Result<(), Fault> {
        visit.forget_closed(&mut self.next);
        let replicas = visit.machines.iter().filter_map(|machine| Some(&machine.serving().ok()?.replica));
        for replica in replicas.filter(|replica| replica.is_leader()) {
            let (group, read_state) = (replica.group, replica.read_state());
            let (index, expiry_ms) = self.next.entry(group).or_default();
            if *index != read_state.applied.index {
                *expiry_ms = idempotency::next_expiry_ms(&*read_state.view, &read_state.applied.settings)?;
                *index = read_state.applied.index;
            }
            if expiry_ms.is_some_and(|expiry_ms| expiry_ms <= replica.time_ms(&read_state, &context.clock)) {
                let operation = Act::ExpireKeys(()).into();
                context.raft_loop.send(RaftRequest::Propose { group, operation, waiter: None });
            }
        }
        Ok(())
    }
}
