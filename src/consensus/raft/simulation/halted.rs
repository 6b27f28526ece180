//! Halted replicas, whose state is unreliable: they keep their log and their vote, skip the entries that they
//! would apply, and get the state of another replica.

use super::workload::{Fate, Token};
use crate::entry::Entry;
use crate::id::{GroupId, NodeId, ReplicaId};
use crate::raft::input::Input;
use crate::raft::output::{ProposeError, Role, SnapshotHead, SnapshotWanted};
use crate::raft::simulation::Bug;
use crate::raft::simulation::catalog::Coming;
use crate::raft::simulation::disk::Disk;
use crate::raft::simulation::world::World;

impl World {
    /// Damages a replica's state. Its node notices and records that before anything else. Only one replica of
    /// a group is halted at a time, because another one must have the state.
    pub(super) fn halt(&mut self, victim: NodeId) {
        let (group, bit) = (self.some_group(), self.rng.next());
        let members = self.oracle.members(group);
        let replica = self.nodes[&victim].replica();
        let is_member = members.voters.contains(&replica.0) || members.learners.contains(&replica.0);
        if !is_member
            || members.voters.len() < 2
            || !members.voters_outgoing.is_empty()
            || self.lost.is_some()
            || self.is_halted_somewhere(group)
            // Random changes make voters of replicas that have no data yet, and then no other replica has the
            // state (found by seed 274). The catalog never does that.
            || self.coming == Coming::Anybody
        {
            return;
        }
        let Some(applied) = self.nodes[&victim].life.as_ref().map(|life| life.states[&group].applied) else {
            return;
        };
        // Another voter must be able to continue from there: a new one may have no data yet (found by seed
        // 131).
        let others = members.voters.iter().filter(|voter| **voter != replica.0);
        let has_log = |disk: &Disk| disk.term_at(group, applied).is_some();
        if applied.0 == 0 || !others.filter_map(|voter| self.disk_of(*voter)).any(has_log) {
            return;
        }
        let node = self.nodes.get_mut(&victim).unwrap();
        let Some(life) = node.life.as_mut() else { return };
        let state = life.states.get_mut(&group).unwrap();
        state.flip(bit);
        node.disk.flushed.insert(group, *state);
        node.disk.halted.insert(group);
        life.inbox.push(Input::Halted { group, halted: true });
        life.short_of_memory.remove(&group);
        self.pass_over_stalled(victim, group);
        self.faults.count("halted");
    }

    /// Whether a replica of the group is halted.
    pub(super) fn is_halted_somewhere(&self, group: GroupId) -> bool {
        self.nodes.values().any(|node| node.disk.halted.contains(&group))
    }

    /// Whether a node's replica of the group is halted, for whatever reason.
    pub(super) fn is_halted(&self, id: NodeId, group: GroupId) -> bool {
        let node = &self.nodes[&id];
        let short_of_memory = node.life.as_ref().is_some_and(|life| life.short_of_memory.contains(&group));
        node.disk.halted.contains(&group) || short_of_memory
    }

    /// Acts for the halted replicas: those that lead transfer their leadership, the others request the
    /// leader's state.
    pub(super) fn tend_halted(&mut self) {
        let running = self.nodes.values().filter(|node| node.is_running(self.now_ms));
        let halted = running.flat_map(|node| node.disk.halted.iter().map(move |group| (node.id, *group)));
        let all: Vec<(NodeId, GroupId)> = halted.collect();
        for (id, group) in all {
            if self.rng.one_in(20) {
                let status = self.life(id).multi_raft.group_status(group);
                match status.map(|status| status.standing.role) {
                    Some(Role::Leader) => self.hand_over(id, group),
                    Some(_) => self.reseed(id, group),
                    None => {}
                }
            }
        }
    }

    pub(super) fn hand_over(&mut self, from: NodeId, group: GroupId) {
        self.faults.count("halted leader");
        let own = self.nodes[&from].replica();
        let voters = &self.oracle.members(group).voters;
        let other = |replica: &ReplicaId| *replica != own && voters.contains(&replica.0);
        let others: Vec<ReplicaId> =
            self.replicas().into_iter().map(|(replica, _)| replica).filter(other).collect();
        if !others.is_empty() {
            let to = others[self.rng.below(others.len() as u64) as usize];
            let id = self.next_proposal(from);
            self.queue_input(from, Input::Transfer { group, id, to });
        }
    }

    /// Sends the leader's state to a halted replica, if it is newer than the replica's own.
    fn reseed(&mut self, to: NodeId, group: GroupId) {
        let under_way =
            self.transfers.iter().any(|other| other.reseed && (other.to, other.group) == (to, group));
        let Some(from) = self.leader_of(group).filter(|from| *from != to && !under_way) else { return };
        let stopped = self.life(to).states[&group].applied;
        let leader = self.life(from);
        let Some(status) = leader.multi_raft.group_status(group) else { return };
        if leader.states[&group].applied > stopped {
            let (receiver, term) = (self.nodes[&to].replica(), status.standing.term);
            let wanted = SnapshotWanted { group, to: receiver, node: to, term, least: stopped };
            self.post_state(from, wanted, true);
        }
    }

    /// Replaces the state by the staged one.
    pub(super) fn install(&mut self, id: NodeId, group: GroupId, head: &SnapshotHead) {
        let node = self.nodes.get_mut(&id).unwrap();
        let life = node.life.as_mut().unwrap();
        let state = life.states.get_mut(&group).unwrap();
        let staged = node.disk.staged.remove(&group).expect("what is to be installed is staged");
        assert_eq!(staged.head, *head);
        assert!(head.index > state.applied, "a snapshot replaces a newer state");
        *state = staged.state;
        node.disk.flushed.insert(group, staged.state);
        if life.short_of_memory.remove(&group) | node.disk.halted.remove(&group) {
            life.inbox.push(Input::Halted { group, halted: false });
            self.faults.count("reseeded");
        }
        let state = *state;
        life.inbox.push(Input::Applied { group, index: state.applied });
        self.oracle.state(id, group, state);
        self.faults.count("snapshot installed");
    }

    /// Applies the entries that a replica skipped while it was halted, as far as it can.
    pub(super) fn catch_up(&mut self, id: NodeId, group: GroupId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let life = node.life.as_mut().unwrap();
        let (applied, passed) = (life.states[&group].applied, life.passed_over.remove(&group));
        let passed = passed.unwrap_or_default();
        let stalled = life.stalled.entry(group).or_default();
        for entry in &node.disk.logs[&group].entries {
            if applied < entry.index && entry.index <= passed {
                stalled.push(entry.clone());
            }
        }
        let last = stalled.entries.back().map_or(applied, |entry| entry.index);
        let hasty = self.bug == Some(Bug::HastyReseed);
        assert!(last >= passed || hasty, "skipped entries are not in the log");
        self.go_on(id, group);
    }

    /// Skips the entries that wait to be applied.
    pub(super) fn pass_over_stalled(&mut self, id: NodeId, group: GroupId) {
        let stalled = self.life(id).stalled.remove(&group).unwrap_or_default();
        self.pass_over(id, group, &Vec::from(stalled.entries));
    }

    /// Skips entries. The outcome of their proposals on this node is unknown.
    fn pass_over(&mut self, id: NodeId, group: GroupId, entries: &[Entry]) {
        let mut unknown: Vec<Token> = Vec::new();
        let life = self.nodes.get_mut(&id).unwrap().life.as_mut().unwrap();
        for entry in entries {
            let key = (group, entry.index, entry.term);
            for id in life.proposed.remove(&key).unwrap_or_default() {
                assert_eq!(life.open.remove(&id), Some(Some(key)), "{id:?}");
                self.oracle.refuse(id, &ProposeError::Unknown);
                unknown.extend(self.tokens.remove(&id));
            }
            life.passed_over.insert(group, entry.index);
            life.inbox.push(Input::Applied { group, index: entry.index });
            self.faults.count("passed over");
        }
        self.notify_tenant(|tenant| {
            unknown.into_iter().for_each(|token| tenant.note_result(token, Fate::Unknown))
        });
    }
}
