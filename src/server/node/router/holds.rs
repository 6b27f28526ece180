//! Holds back a machine's operations at its leader for a moment, so that a build of indexes can catch up.
//!
//! Promises: held operations keep their order, and every hold ends by itself. No result depends on a hold.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::Router;
use crate::id::GroupId;
use crate::machine::batch::{Act, Operation};
use crate::node::replica::raft_loop::{RaftRequest, Waiter};

/// The longest hold. Usually the change of module ends it after three commits.
const HOLD_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Holds {
    /// Spares other commands the lock.
    has_any: AtomicBool,
    last_id: AtomicU64,
    queues: Mutex<HashMap<GroupId, (u64, Vec<RaftRequest>)>>,
}

impl Router {
    /// Holds back the operations that run a machine's guest, until its module changes.
    pub fn hold(self: &Arc<Self>, group: GroupId) {
        let mut queues = self.holds.queues.lock();
        if queues.contains_key(&group) {
            return;
        }
        let (id, router) = (self.holds.last_id.fetch_add(1, Ordering::Relaxed), Arc::downgrade(self));
        queues.insert(group, (id, Vec::new()));
        self.holds.has_any.store(true, Ordering::Release);
        tokio::spawn(async move {
            tokio::time::sleep(HOLD_MAX).await;
            router.upgrade().inspect(|router| router.end_hold(group, Some(id)));
        });
    }

    pub fn release(&self, group: GroupId) {
        self.end_hold(group, None);
    }

    fn end_hold(&self, group: GroupId, only_id: Option<u64>) {
        let mut queues = self.holds.queues.lock();
        if queues.get(&group).is_some_and(|(id, _)| only_id.is_none_or(|only| only == *id)) {
            let held = queues.remove(&group).into_iter().flat_map(|(_, held)| held);
            held.for_each(|request| self.context.raft_loop.send(request));
            self.holds.has_any.store(!queues.is_empty(), Ordering::Release);
        }
    }

    /// Passes an operation to the raft loop, or to its machine's hold.
    pub(super) fn send_or_hold(&self, group: GroupId, operation: Operation, waiter: Waiter) {
        let is_private = self.is_private(group, &operation);
        let request = |operation| RaftRequest::Propose { group, operation, waiter: Some(waiter), is_private };
        if !self.holds.has_any.load(Ordering::Acquire) {
            return self.context.raft_loop.send(request(operation));
        }
        let may_write = matches!(
            operation.act,
            Some(Act::Command(_) | Act::Deliver(_) | Act::Outbox(_) | Act::Expire(_) | Act::Revoke(_))
        );
        if may_write && let Some((_, held)) = self.holds.queues.lock().get_mut(&group) {
            return held.push(request(operation));
        }
        let is_switch = operation.next_module().is_some();
        self.context.raft_loop.send(request(operation));
        if is_switch {
            self.release(group);
        }
    }
}
