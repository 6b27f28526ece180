//! Wakes many sleeping groups in turn, so that a node's failure, return or start leaves the processor to the
//! groups that are in use. Those wake at their next request.
//!
//! A node is *absent* if no message has come from it for two election timeouts. Groups may sleep while their
//! replicas on it lag, and are queued when it is heard again. One of them wakes regularly, to reach a node
//! that has returned and has nothing to say.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::id::{GroupId, NodeId};

/// The most queued groups that wake at one tick.
pub(super) const TICK_GROUPS_MAX: usize = 50;

/// While this many groups are awake, only one queued group wakes at a tick, and groups open asleep.
pub(super) const AWAKE_GROUPS_MAX: usize = 1_200;

/// The sleeping groups that have work to do.
pub(super) struct WakeQueue {
    election_ticks: u64,
    ticks: u64,
    /// The tick at which each node was last heard.
    heard: BTreeMap<NodeId, u64>,
    /// The groups that sleep although their replica on a node lags.
    left_behind: BTreeMap<NodeId, BTreeSet<GroupId>>,
    queue: VecDeque<GroupId>,
}

impl WakeQueue {
    pub(super) fn new(election_ticks: usize) -> WakeQueue {
        WakeQueue {
            election_ticks: election_ticks as u64,
            ticks: 0,
            heard: BTreeMap::new(),
            left_behind: BTreeMap::new(),
            queue: VecDeque::new(),
        }
    }

    pub(super) fn push(&mut self, group: GroupId) {
        self.queue.push_back(group);
    }

    /// Records a message from a node.
    pub(super) fn heard(&mut self, node: NodeId) {
        self.heard.insert(node, self.ticks);
        self.queue.extend(self.left_behind.remove(&node).into_iter().flatten());
    }

    pub(super) fn is_absent(&self, node: NodeId) -> bool {
        self.ticks >= self.heard.get(&node).copied().unwrap_or(0) + 2 * self.election_ticks
    }

    /// Records that a group sleeps although its replica on an absent node lags.
    pub(super) fn leave_behind(&mut self, node: NodeId, group: GroupId) {
        self.left_behind.entry(node).or_default().insert(group);
    }

    /// Counts a tick at which `awake` groups are awake, and returns the groups to wake.
    pub(super) fn tick(&mut self, awake: usize) -> Vec<GroupId> {
        self.ticks += 1;
        let count = if awake < AWAKE_GROUPS_MAX { TICK_GROUPS_MAX } else { 1 };
        let mut due = Vec::from_iter(self.queue.drain(..count.min(self.queue.len())));
        if self.ticks.is_multiple_of(self.election_ticks) {
            // A group that still lacks the node is left behind again. One that was closed or has replaced the
            // replica makes way for the next.
            due.extend(self.left_behind.values_mut().filter_map(BTreeSet::pop_first));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_wake_in_turn_and_those_of_an_absent_node_once_it_is_heard() {
        let (mut queue, node) = (WakeQueue::new(10), NodeId(2));
        (0..120).for_each(|group| queue.leave_behind(node, GroupId(group)));
        let probes = Vec::from_iter((0..20).flat_map(|_| queue.tick(0)));
        assert_eq!(probes, [GroupId(0), GroupId(1)]);
        assert!(queue.is_absent(node));
        queue.heard(node);
        assert!(!queue.is_absent(node));
        assert_eq!([0, AWAKE_GROUPS_MAX, 0, 0, 0].map(|awake| queue.tick(awake).len()), [50, 1, 50, 17, 0]);
    }
}
