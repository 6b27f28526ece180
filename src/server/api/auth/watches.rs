//! Ends the watches of a stream whose user has lost the right to them, or whose token has expired.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::{Caller, Refusal, RightsChanges};
use crate::api::audit::StreamEntries;
use crate::limit::Permit;
use crate::messages::KeySpan;
use crate::node::Node;

/// Follows the rules for the watches of a stream, by their ids on it.
pub struct WatchRights<Id> {
    node: Node,
    caller: Caller,
    entries: StreamEntries,
    changes: RightsChanges,
    watched: HashMap<Id, (Arc<str>, KeySpan, Option<Permit>)>,
    lost: VecDeque<(Id, Refusal)>,
}

impl<Id: Copy + Eq + Hash> WatchRights<Id> {
    /// Follows the rules for the client of the stream that the current call opens.
    pub fn new(node: Node, caller: Caller) -> WatchRights<Id> {
        let changes = RightsChanges::new(&node, &caller);
        WatchRights {
            node,
            caller,
            entries: StreamEntries::of_call(),
            changes,
            watched: HashMap::new(),
            lost: VecDeque::new(),
        }
    }

    /// Checks a new watch, and follows its right.
    pub fn add(&mut self, id: Id, machine: &str, span: &KeySpan) -> Result<(), Refusal> {
        let permit = self.entries.follow_at_once(|| {
            self.caller.check_watch(&self.node, machine, span)?;
            self.caller.count_watch(&self.node)
        })?;
        self.watched.insert(id, (machine.into(), span.clone(), permit));
        Ok(())
    }

    /// Forgets a watch that has ended.
    pub fn remove(&mut self, id: Id) {
        self.watched.remove(&id);
    }

    /// Returns the next watch that is not allowed any more.
    pub fn poll_lost(&mut self, context: &mut Context<'_>) -> Poll<(Id, Refusal)> {
        if self.changes.poll_changed(context).is_ready() {
            for (id, (machine, span, _)) in &self.watched {
                if let Err(refusal) = self.caller.check_watch(&self.node, machine, span) {
                    self.lost.push_back((*id, refusal));
                }
            }
        }
        let Some((id, refusal)) = self.lost.pop_front() else { return Poll::Pending };
        self.watched.remove(&id);
        Poll::Ready((id, refusal))
    }
}
