//! Nodes that now and then lack memory for a command, although the machine's limit allows it.
//!
//! The guest must not learn of that, because other replicas have the memory. The replica halts instead, with
//! a valid state, and tries again later.

use crate::entry::Entry;
use crate::id::{GroupId, NodeId};
use crate::raft::input::Input;
use crate::raft::output::Role;
use crate::raft::simulation::state::large_command_in;
use crate::raft::simulation::world::World;

/// How long a node has enough memory, or too little.
const SPELL_MS: u64 = 2_000;

impl World {
    /// The offset of the first command of an entry for which the node has no memory now.
    pub(super) fn lacks_memory_for(&self, id: NodeId, entry: &Entry) -> Option<u32> {
        let is_short = !self.calm && (self.now_ms / SPELL_MS + id.0).is_multiple_of(8);
        if is_short { large_command_in(entry) } else { None }
    }

    /// Halts a replica until its node has memory. Its waiting entries stay in the log.
    pub(super) fn halt_for_memory(&mut self, id: NodeId, group: GroupId) {
        let life = self.life(id);
        life.short_of_memory.insert(group);
        life.inbox.push(Input::Halted { group, halted: true });
        self.pass_over_stalled(id, group);
        self.faults.count("out of memory");
    }

    /// Acts for the replicas that halted for lack of memory: those that lead transfer their leadership, and
    /// all try again.
    pub(super) fn tend_short_of_memory(&mut self) {
        for id in self.ids.clone() {
            let node = &self.nodes[&id];
            let Some(life) = node.life.as_ref().filter(|_| node.is_running(self.now_ms)) else { continue };
            for group in life.short_of_memory.clone() {
                let status = self.life(id).multi_raft.group_status(group);
                let leads = status.is_some_and(|status| status.standing.role == Role::Leader);
                if leads && self.rng.one_in(20) {
                    self.hand_over(id, group);
                }
                if self.rng.one_in(50) {
                    self.try_again(id, group);
                }
            }
        }
    }

    /// Applies the entries that a replica skipped for lack of memory, as far as its node has memory now.
    fn try_again(&mut self, id: NodeId, group: GroupId) {
        let log_start = self.nodes[&id].disk.logs[&group].start.0;
        let life = self.life(id);
        if life.states[&group].applied < log_start {
            // A snapshot that is about to be installed has replaced the log.
            return;
        }
        life.short_of_memory.remove(&group);
        life.inbox.push(Input::Halted { group, halted: false });
        self.faults.count("tried again");
        self.catch_up(id, group);
    }
}
