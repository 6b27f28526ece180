//! Membership changes: when one may be proposed, what follows when it is committed, and their conversion
//! between the project's types and the engine's.
//!
//! A change takes effect when it is handed out to be applied, at the same index on every replica. Only one
//! may be in progress at a time. Several steps take effect together, through a joint configuration.
//!
//! Committed membership changes are decoded here, by prost: they came over the network, and the engine's own
//! decoder must not see such bytes (see `message`).

use crate::entry::Membership;
use crate::id::ReplicaId;
use crate::id::{Index, Term};
use crate::raft::config::StepContext;
use crate::raft::group::Group;
use crate::raft::input::{MembershipStep, ProposalId};
use crate::raft::output::{ProposeError, Proposed};
use prost::Message as _;
use raft::eraftpb::{self, ConfChangeTransition, ConfChangeType};
use raft::{Changer, ProgressTracker, StateRole};

/// The stored form of a change: the engine's encoding, field by field.
#[derive(Clone, PartialEq, prost::Message)]
struct ChangeRow {
    #[prost(int32, tag = "1")]
    transition: i32,
    #[prost(message, repeated, tag = "2")]
    steps: Vec<StepRow>,
}

/// One step of a change.
#[derive(Clone, PartialEq, prost::Message)]
struct StepRow {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "2")]
    replica: u64,
}

/// Converts `steps` to a change for the engine, whose own rules for `members` decide whether it is valid.
pub(in crate::raft) fn plan(
    steps: &[MembershipStep],
    members: &ProgressTracker,
    leader: ReplicaId,
) -> Result<eraftpb::ConfChangeV2, String> {
    if steps.is_empty() {
        return Err("there is nothing to change".to_owned());
    }
    let mut change = eraftpb::ConfChangeV2::default();
    for step in steps {
        let (kind, replica) = match *step {
            MembershipStep::AddVoter(replica) => (ConfChangeType::AddNode, replica),
            MembershipStep::AddLearner(replica) => (ConfChangeType::AddLearnerNode, replica),
            MembershipStep::Remove(replica) => (ConfChangeType::RemoveNode, replica),
        };
        if change.changes.iter().any(|other| other.node_id == replica.0) {
            return Err(format!("replica {replica} is named twice: name each once, with its new role"));
        }
        if replica.0 == 0 {
            return Err("a replica's id cannot be 0".to_owned());
        }
        if replica == leader && kind != ConfChangeType::AddNode {
            return Err(format!("replica {replica} leads the group: transfer the leadership first"));
        }
        let mut step = eraftpb::ConfChangeSingle { node_id: replica.0, ..Default::default() };
        step.set_change_type(kind);
        change.mut_changes().push(step);
    }
    let mut trial = Changer::new(members);
    let outcome = match change.enter_joint() {
        Some(auto_leave) => trial.enter_joint(auto_leave, &change.changes),
        None => trial.simple(&change.changes),
    };
    outcome.map_err(|e| e.to_string())?;
    Ok(change)
}

/// The data of an entry that makes a replica a learner.
#[cfg(test)]
pub(in crate::raft) fn learner_added(replica: ReplicaId) -> bytes::Bytes {
    ChangeRow { transition: 0, steps: vec![StepRow { kind: 2, replica: replica.0 }] }.encode_to_vec().into()
}

/// Decodes a committed change. An empty one ends a joint configuration.
pub(in crate::raft) fn read_change(data: &[u8]) -> Result<eraftpb::ConfChangeV2, String> {
    let row = ChangeRow::decode(data).map_err(|e| format!("cannot decode a membership change: {e}"))?;
    let transition = match row.transition {
        0 => ConfChangeTransition::Auto,
        1 => ConfChangeTransition::Implicit,
        2 => ConfChangeTransition::Explicit,
        other => return Err(format!("a membership change has the unknown transition {other}")),
    };
    let mut change = eraftpb::ConfChangeV2::default();
    change.set_transition(transition);
    for row in row.steps {
        let mut step = eraftpb::ConfChangeSingle { node_id: row.replica, ..Default::default() };
        step.set_change_type(match row.kind {
            0 => ConfChangeType::AddNode,
            1 => ConfChangeType::RemoveNode,
            2 => ConfChangeType::AddLearnerNode,
            other => return Err(format!("a membership change has a step of the unknown kind {other}")),
        });
        change.mut_changes().push(step);
    }
    Ok(change)
}

/// Converts a membership to the engine's form.
pub(in crate::raft) fn to_engine(membership: &Membership) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: membership.voters.clone(),
        learners: membership.learners.clone(),
        voters_outgoing: membership.voters_outgoing.clone(),
        learners_next: membership.learners_next.clone(),
        auto_leave: membership.auto_leave,
        ..eraftpb::ConfState::default()
    }
}

/// Converts a membership from the engine's form, with sorted ids: the engine keeps sets.
pub(in crate::raft) fn from_engine(state: &eraftpb::ConfState) -> Membership {
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    Membership {
        voters: sorted(&state.voters),
        learners: sorted(&state.learners),
        voters_outgoing: sorted(&state.voters_outgoing),
        learners_next: sorted(&state.learners_next),
        auto_leave: state.auto_leave,
    }
}

impl Group {
    /// Proposes a membership change, or refuses it. The engine would turn one that comes at the wrong time
    /// into an empty entry.
    pub(in crate::raft) fn change(
        &mut self,
        id: ProposalId,
        steps: &[MembershipStep],
        context: &mut StepContext,
    ) {
        self.wake();
        let raft = &self.node.raft;
        let refusal = if !self.leads() || raft.lead_transferee.is_some() {
            ProposeError::NotLeader { leader: self.leader_node() }
        } else if raft.has_pending_conf() || !self.membership.1.voters_outgoing.is_empty() {
            ProposeError::ChangePending
        } else {
            match plan(steps, raft.prs(), self.replica) {
                Err(reason) => ProposeError::InvalidChange(reason),
                Ok(change) => return self.propose_change(id, change, context),
            }
        };
        context.out.refused.push((id, refusal));
    }

    fn propose_change(&mut self, id: ProposalId, change: eraftpb::ConfChangeV2, context: &mut StepContext) {
        let (index, term) = (Index(self.node.raft.raft_log.last_index() + 1), Term(self.node.raft.term));
        self.proposals.sent(index, term, vec![id], 0);
        if self.node.propose_conf_change(Vec::new(), change).is_ok() {
            context.out.proposed.push(Proposed { group: self.id, index, term, ids: vec![id] });
        } else {
            let refuse = |id| (id, ProposeError::NotLeader { leader: None });
            context.out.refused.extend(self.proposals.not_sent().into_iter().map(refuse));
        }
    }

    /// Puts a committed membership change into force. False if it is in force already, or if it is invalid,
    /// which it then is on every replica.
    pub(super) fn change_membership(&mut self, index: Index, data: &[u8]) -> bool {
        if index <= self.membership.0 {
            return false;
        }
        let change = read_change(data).unwrap_or_else(|reason| panic!("entry {index}: {reason}"));
        let Ok(state) = self.node.apply_conf_change(&change) else { return false };
        self.membership = (index, from_engine(&state));
        if !self.node.raft.promotable() && self.node.raft.state != StateRole::Follower {
            // No longer a voter. The engine would continue to lead or to campaign, and would fail if it won.
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, raft::INVALID_ID);
        }
        self.set_election_timeout();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protobuf::Message as _;

    #[test]
    fn a_change_reads_as_the_engine_wrote_it() {
        let mut change = eraftpb::ConfChangeV2::default();
        change.set_transition(ConfChangeTransition::Explicit);
        let kinds = [ConfChangeType::AddNode, ConfChangeType::RemoveNode, ConfChangeType::AddLearnerNode];
        for (replica, kind) in (u64::MAX - 2..=u64::MAX).zip(kinds) {
            let mut step = eraftpb::ConfChangeSingle::default();
            step.set_change_type(kind);
            step.node_id = replica;
            change.mut_changes().push(step);
        }
        assert_eq!(read_change(&change.write_to_bytes().unwrap()).unwrap(), change);
        assert_eq!(read_change(&[]).unwrap(), eraftpb::ConfChangeV2::default());
    }

    #[test]
    fn unknown_changes_are_named() {
        let row = ChangeRow { transition: 0, steps: vec![StepRow { kind: 9, replica: 1 }] };
        assert!(read_change(&row.encode_to_vec()).unwrap_err().contains("kind 9"));
        let row = ChangeRow { transition: 8, steps: vec![] };
        assert!(read_change(&row.encode_to_vec()).unwrap_err().contains("transition 8"));
        assert!(read_change(&[0xff]).is_err());
    }
}
