//! Leadership transfers to another voter.
//!
//! During a transfer commands wait, and the leader lease is invalid until the next term. The result is
//! reported once: either another replica leads, or the transfer failed and this replica still leads.

use super::Group;
use crate::id::{ReplicaId, Term};
use crate::raft::config::StepContext;
use crate::raft::input::ProposalId;
use crate::raft::output::ProposeError;
#[cfg(test)]
use crate::raft::simulation::Bug;

impl Group {
    /// Starts a transfer to another voter, or refuses it.
    pub(in crate::raft) fn transfer(&mut self, id: ProposalId, to: ReplicaId, context: &mut StepContext) {
        self.wake();
        let voters = &self.membership.1.voters;
        let refusal = if !self.leads() {
            ProposeError::NotLeader { leader: self.leader_node() }
        } else if to == self.replica {
            ProposeError::InvalidTransfer(format!("replica {to} leads already"))
        } else if !voters.contains(&to.0) {
            ProposeError::InvalidTransfer(format!(
                "replica {to} is not a voter of the group; its voters are {voters:?}"
            ))
        } else if let Some((_, other)) = self.transferring {
            ProposeError::TransferFailed(format!("a transfer to replica {other} is in progress"))
        } else {
            let term = Term(self.node.raft.term);
            #[cfg(test)]
            let term = if context.config.bug == Some(Bug::KeepLeaseInTransfer) { Term(0) } else { term };
            self.lease.forfeit(term);
            self.node.transfer_leader(to.0);
            self.transferring = Some((id, to));
            return;
        };
        context.out.refused.push((id, refusal));
    }

    /// Reports the result of a transfer that has ended.
    pub(super) fn end_transfer(&mut self, context: &mut StepContext) {
        let Some((id, to)) = self.transferring else { return };
        if !self.leads() {
            context.out.transferred.push(id);
        } else if self.node.raft.lead_transferee.is_none() {
            // The engine gives up after an election timeout, or when that voter is removed.
            let reason = format!("replica {to} did not take over within an election timeout");
            context.out.refused.push((id, ProposeError::TransferFailed(reason)));
        } else {
            return;
        }
        self.transferring = None;
    }
}
