//! Requests of clients to the nodes, and their results.

use super::workload::fate_of;
use crate::id::{GroupId, NodeId};
use crate::machine::batch::Operation;
use crate::raft::input::{Input, ProposalId, ReadId};
use crate::raft::output::{ProposeError, Proposed, ReadReady, Role};
use crate::raft::simulation::state::{beacon, command};
use crate::raft::simulation::world::World;

impl World {
    /// Sends requests to this node; most go to leaders.
    pub(super) fn clients_ask(&mut self, id: NodeId) {
        for group in self.groups.clone() {
            let led = self.life(id).multi_raft.group_status(group);
            let led = led.filter(|group| group.standing.role == Role::Leader);
            let leads = led.is_some();
            if led.is_some_and(|group| !group.awake && !group.standing.sole_voter) {
                self.faults.count("asleep");
            }
            self.tenant_asks(id, group, leads);
            if self.now_ms < self.idle_until_ms {
                continue;
            }
            let only_reads =
                self.only_read.is_some_and(|(node, until_ms)| node == id && self.now_ms < until_ms);
            if !only_reads && self.rng.one_in(self.command_rarity * if leads { 3 } else { 40 }) {
                for _ in 0..1 + self.rng.below(8) {
                    let padding = self.rng.below(200) as usize;
                    self.propose(id, group, |id| command(id, padding));
                }
            }
            if !only_reads && leads && self.rng.one_in(30) && !self.is_halted(id, group) {
                self.send_beacon(id, group);
            }
            if self.rng.one_in(if leads { 5 } else { 20 }) {
                self.read(id, group);
            }
        }
    }

    pub(super) fn propose(
        &mut self,
        node: NodeId,
        group: GroupId,
        operation: impl FnOnce(ProposalId) -> Operation,
    ) -> ProposalId {
        let id = self.next_proposal(node);
        let operation = operation(id);
        let bytes = operation.size();
        self.queue_input(node, Input::Propose { group, id, operation, bytes, is_private: false });
        id
    }

    /// Proposes a beacon, with which the other replicas check their states against the leader's.
    pub(super) fn send_beacon(&mut self, node: NodeId, group: GroupId) -> Option<ProposalId> {
        let seen = self.life(node).states[&group].beacon()?;
        Some(self.propose(node, group, |id| beacon(id, seen)))
    }

    fn read(&mut self, node: NodeId, group: GroupId) {
        self.last_id += 1;
        let id = ReadId(self.last_id);
        let lease = self.rng.one_in(2);
        self.oracle.ask(id, group);
        let life = self.life(node);
        life.inbox.push(Input::Read { group, id, lease });
        if lease {
            life.asked_by_lease.push(id);
            self.faults.count("read by lease asked");
        }
    }

    /// Checks the results of reads.
    pub(super) fn note_reads(&mut self, node: NodeId, reads: Vec<ReadReady>) {
        let asked = std::mem::take(&mut self.life(node).asked_by_lease);
        for read in reads {
            let index = read.point.as_ref().ok().map(|point| point.index);
            let status = self.life(node).multi_raft.group_status(read.group);
            let alone = status.is_none_or(|status| status.standing.sole_voter);
            for id in read.ids {
                self.oracle.answer(id, index);
                if index.is_some() && !alone && asked.contains(&id) {
                    self.faults.count("read answered by lease");
                }
            }
        }
    }

    /// Notes the outcome of proposals: in the log, refused, or not applied at their index.
    pub(super) fn note_fates(
        &mut self,
        node: NodeId,
        proposed: Vec<Proposed>,
        refused: Vec<(ProposalId, ProposeError)>,
    ) {
        let life = self.life(node);
        for batch in proposed {
            let key = (batch.group, batch.index, batch.term);
            for id in &batch.ids {
                life.open.insert(*id, Some(key));
            }
            assert!(life.proposed.insert(key, batch.ids).is_none(), "two batches at {key:?}");
        }
        for (id, error) in refused {
            self.oracle.refuse(id, &error);
            self.report_fate(id, fate_of(&error));
            match error {
                ProposeError::Lost => self.faults.count("lost proposal"),
                ProposeError::ChangePending | ProposeError::InvalidChange(_) => {
                    self.faults.count("membership refused");
                }
                ProposeError::TransferFailed(_) => self.faults.count("transfer failed"),
                ProposeError::Unknown => self.faults.count("unknown fate"),
                _ => {}
            }
            let life = self.life(node);
            let place =
                life.open.remove(&id).unwrap_or_else(|| panic!("{id:?} has a second outcome: {error}"));
            if let Some(key) = place {
                life.proposed.remove(&key);
            }
        }
    }
}
