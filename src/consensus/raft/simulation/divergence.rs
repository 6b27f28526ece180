//! Replicas whose states differ, and the beacons that show it.

use crate::entry::Entry;
use crate::id::{GroupId, NodeId};
use crate::raft::simulation::catalog::Coming;
use crate::raft::simulation::state::{State, beacons_of};
use crate::raft::simulation::world::World;

/// A state that was damaged on purpose, and the nodes involved.
pub(super) struct Damage {
    pub(super) group: GroupId,
    /// The node whose state was damaged.
    pub(super) victim: NodeId,
    /// The node that sent the beacon.
    pub(super) leader: NodeId,
}

impl World {
    /// Compares this replica's state with the beacons in an entry, which hold another replica's.
    pub(super) fn compare(&mut self, id: NodeId, group: GroupId, state: State, entry: &Entry) {
        for beacon in beacons_of(entry) {
            match state.agrees(beacon) {
                Some(true) => self.faults.count("beacon agreed"),
                Some(false) => drop(self.diverged.insert((id, group))),
                None => self.faults.count("beacon too old"),
            }
        }
        assert!(self.flipped || self.diverged.is_empty(), "replicas differ: {:?}", self.diverged);
    }

    /// Whether every node has a replica of every group, and there are others to compare it with.
    pub(super) fn is_full(&self) -> bool {
        self.ids.len() > 1 && self.coming != Coming::Anybody
    }

    /// Damages one replica's state, in memory and on disk, when everything is applied. Then sends a beacon.
    pub(super) fn damage_and_send_beacon(&mut self) -> Damage {
        self.idle_until_ms = u64::MAX;
        let group = self.some_group();
        // Commands that are still gathered would be applied first, and the beacon would be too old.
        self.wait_until("all is applied", |world| {
            let mut lives = world.nodes.values().filter_map(|node| node.life.as_ref());
            let is_idle = lives.all(|life| life.open.is_empty());
            is_idle && world.oracle.committed(group) > 0 && world.all_applied(group)
        });
        let (victim, bit) = (self.some_node(), self.rng.next());
        self.flipped = true;
        let node = self.node(victim);
        node.disk.flushed.get_mut(&group).unwrap().flip(bit);
        node.life.as_mut().unwrap().states.get_mut(&group).unwrap().flip(bit);
        let leader = self.deliver_beacon(group);
        Damage { group, victim, leader }
    }

    /// Sends beacons until one is applied everywhere, and returns the node that sent it. Beacons are
    /// commands, which may get lost when the leader changes.
    fn deliver_beacon(&mut self, group: GroupId) -> NodeId {
        loop {
            self.wait_until("somebody leads", |world| world.leader_of(group).is_some());
            let leader = self.leader_of(group).unwrap();
            let id = self.send_beacon(leader, group).expect("something is applied");
            self.wait_until("the beacon has an outcome", |world| !world.life(leader).open.contains_key(&id));
            if self.oracle.acknowledged.contains_key(&id) {
                self.wait_until("the beacon is applied", |world| world.all_applied(group));
                return leader;
            }
        }
    }

    fn all_applied(&self, group: GroupId) -> bool {
        let committed = self.oracle.committed(group);
        let mut lives = self.nodes.values().map(|node| node.life.as_ref());
        lives.all(|life| life.is_some_and(|life| life.states[&group].applied.0 == committed))
    }

    fn wait_until(&mut self, description: &str, done: impl Fn(&mut World) -> bool) {
        self.step_until(20, &format!("not within 20 seconds: {description}"), done);
    }
}
