//! Reads the stored outcome of a sequence number or an idempotency key, without sending a command.
//!
//! Promises: the read is linearizable, and a user never gets the outcome of another.

use super::Router;
use crate::error::{Error, Fault};
use crate::id::GroupId;
use crate::machine::batch::Operation;
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt};
use crate::machine::session::DedupDecision;
use crate::machine::{idempotency, session};
use crate::messages::Consistency;
use crate::node::replica::ReadState;
use crate::node::replica::machine::Machine;
use crate::node::rpc::{OutcomeWithReason, Propose, RpcMethod, RpcResult};

impl Router {
    /// The outcome for the user and the number or key of `operation`; `None` if they are unused.
    ///
    /// # Errors
    /// Also those that a command would get for its session, such as `SessionExpired`.
    pub async fn stored_outcome(
        &self,
        machine: &Machine,
        operation: Operation,
    ) -> Result<Option<OutcomeWithReason>, Error> {
        match machine.read_here(self.read_outcome(machine, &operation)).await {
            Err(why) if machine.is_read_elsewhere() || matches!(why, Error::NotLeader { .. }) => {}
            read => return read,
        }
        let question = RpcMethod::StoredOutcome(Propose { group: machine.record.group, operation });
        match self.ask_any(&machine.record, question).await? {
            RpcResult::Done(()) => Ok(None),
            answer => answer.into_outcome().map(Some),
        }
    }

    /// Reads an outcome for another node, from this node's replica.
    pub async fn stored_outcome_here(&self, question: Propose) -> Result<RpcResult, Error> {
        let machine = self.registry.by_group(GroupId(question.group)).filter(|it| !it.is_read_elsewhere());
        let machine = machine.ok_or(Error::NotLeader { leader: None })?;
        let stored = machine.read_here(self.read_outcome(&machine, &question.operation)).await?;
        Ok(stored.map_or(RpcResult::Done(()), RpcResult::from))
    }

    async fn read_outcome(
        &self,
        machine: &Machine,
        operation: &Operation,
    ) -> Result<Option<OutcomeWithReason>, Error> {
        let replica = &machine.serving()?.replica;
        self.wait_current(replica, Consistency::Linearizable).await?;
        let stored = outcome_in(&replica.read_state(), operation);
        let Some(first) = stored.map_err(|fault| self.lifecycle.stop_after_fault(fault.into()))? else {
            return Ok(None);
        };
        let reason = self.context.crash_reasons.recall(replica.group, operation, &first);
        Ok(Some(OutcomeWithReason { applied: self.as_answered(replica.group, operation, first)?, reason }))
    }
}

fn outcome_in(read_state: &ReadState, operation: &Operation) -> Result<Option<OutcomeAt>, Fault> {
    let (view, state) = (&*read_state.view, &read_state.applied);
    let rejected =
        |code| OutcomeAt { index: state.index, revision: state.revision, outcome: Outcome::Host(code) };
    if state.is_rolling_back {
        return Ok(Some(rejected(HostCode::RollingBack)));
    }
    let Some(numbered) = &operation.numbered else { return idempotency::outcome_in(view, operation) };
    Ok(match session::decision_in(view, numbered, operation.account())? {
        DedupDecision::Apply => None,
        DedupDecision::Again(first) => Some(first),
        DedupDecision::Refuse(code) => Some(rejected(code)),
    })
}
