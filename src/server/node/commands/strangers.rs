//! Lets the commands and queries of strangers take turns, by their accounts of work.
//!
//! Promises: a query that has begun is charged and its crash is counted, also if its caller has left. A
//! command does not outlast its right by waiting for its turn. Queries are authorized again by the API, after
//! their run.

use std::borrow::Cow;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::unconstrained;
use tokio::time::sleep;

use super::Commands;
use crate::access::{Issuer, Rules};
use crate::error::Error;
use crate::machine::batch::{Act, Operation};
use crate::machine::outcome::Outcome;
use crate::machine::principal::{CallerKind, Principal};
use crate::messages::QueryResponse;
use crate::node::allowance::function_id;
use crate::node::module_cache::builtin::is_known_kv;
use crate::node::replica::machine::Machine;
use crate::node::requester::Requester;
use crate::node::router::stream_order;
use crate::node::rpc::OutcomeWithReason;
use crate::node::work::{WorkAccount, WorkKind, WorkTurn};

/// How often a forwarded command that waits for its turn checks that this node still leads.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Commands {
    /// Routes the operation for `command` when its turn has come.
    pub(super) async fn route_in_turn(
        &self,
        (requester, account): (&Requester, Arc<WorkAccount>),
        machine: &Machine,
        command: &[u8],
        operation: &Operation,
    ) -> Result<OutcomeWithReason, Error> {
        let (group, _in_progress) = (machine.record.group(), account.begin_call(command.len())?);
        // With the turn of an earlier command of its stream, it would wait for that command forever.
        stream_order::earlier_sent(group).await;
        let turns = machine.serving().ok().map(|open| &open.turns);
        let turn = account.command_turn(group, turns, function_id(&machine.record.name, command)).await?;
        // The commands before it may have crashed meanwhile.
        requester.check_crashes(&machine.record.name, command)?;
        let mut operation = Cow::Borrowed(operation);
        let now_ms = self.context.cluster_clock.token_ms();
        if let Some(admission) = requester.outdated_admission(self.catalog.rules_revision(), now_ms) {
            let present = (admission.repeat)().await?;
            self.router.set_user(&present, group, operation.to_mut());
        }
        let mut ended = self.router.route(group, &operation).await?;
        if let Outcome::Ok(answer) = &mut ended.applied.outcome {
            *answer = account.count_unsent(std::mem::take(answer));
        }
        turn.end(turns.is_some() && !is_known_kv(machine.module));
        Ok(ended)
    }

    /// Proposes an operation of another node. An end user's command takes a turn at the leader
    /// too: otherwise that user would have a long command in the log for each node.
    pub async fn propose_forwarded(
        &self,
        machine: &Machine,
        operation: &Operation,
    ) -> Result<OutcomeWithReason, Error> {
        let (group, principal) = (machine.record.group(), Principal::of(&operation.user));
        let mut proposal = pin!(self.router.propose_checked(group, operation));
        let (Some(Act::Command(command)), CallerKind::EndUser, Ok(open)) =
            (&operation.act, principal.kind, machine.serving())
        else {
            return proposal.await;
        };
        let (account, function) =
            (self.context.work.named(principal.name), function_id(&machine.record.name, command));
        let window = account.window_of(group);
        let (rules, issuer) = (self.catalog.rules(), self.catalog.issuer(principal.issuer()));
        // Commands must enter the log in the order of their arrival, so the lock's first poll has to queue.
        let order = unconstrained(window.forwarded.lock()).await;
        // A former leader's own commands may hold the window while they wait for a turn at the sender.
        let deposed = async {
            while open.replica.is_leader() {
                sleep(LEADER_CHECK_INTERVAL).await;
            }
        };
        let turn = tokio::select! {
            biased;
            turn = account.command_turn(group, Some(&open.turns), function) => turn?,
            () = deposed => return Err(Error::NotLeader { leader: None }),
        };
        // Only the node that has the user's token can authorize the command again.
        if issuer.is_some_and(|issuer| self.may_have_lost_rights(&issuer, &rules)) {
            let why =
                "roles have changed while the command waited for its turn; it was not applied: try again";
            return Err(Error::Unavailable(why.into()));
        }
        let first = poll_fn(|context| Poll::Ready(proposal.as_mut().poll(context))).await;
        drop(order);
        let ended = match first {
            Poll::Ready(ended) => ended?,
            Poll::Pending => proposal.await?,
        };
        turn.end(!is_known_kv(machine.module));
        Ok(ended)
    }

    /// Whether a user of `issuer` may have lost a role or a grant since it and the rules were as given.
    fn may_have_lost_rights(&self, issuer: &Issuer, rules: &Rules) -> bool {
        if self.catalog.rules_revision() == rules.settings.revision {
            return false;
        }
        let present = self.catalog.rules();
        let has_kept_grants = |name: &String| {
            let kept = present.roles.get(name).map_or(&[][..], |role| &role.grants[..]);
            rules.roles.get(name).is_none_or(|role| role.grants.iter().all(|grant| kept.contains(grant)))
        };
        let gives_same_roles = |now: Arc<Issuer>| now.roles == issuer.roles && now.rules == issuer.rules;
        !self.catalog.issuer(&issuer.name).is_some_and(gives_same_roles)
            || !issuer.all_roles().all(has_kept_grants)
    }

    /// While a query has waited, earlier queries may have crashed, or its user may have been banned.
    fn check_again(&self, requester: &Requester, machine: &str, request: &[u8]) -> Result<(), Error> {
        self.catalog.check_ban(requester.name()).map_err(Error::Denied)?;
        requester.check_crashes(machine, request)
    }

    /// Runs a query on this node's replica when its turn has come.
    pub(super) async fn query_in_turn(
        &self,
        (requester, account): (&Requester, Arc<WorkAccount>),
        machine: Arc<Machine>,
        user: &str,
        request: Bytes,
    ) -> Result<QueryResponse, Error> {
        let (name, turn) = (&machine.record.name, account.short_turn().await?);
        self.check_again(requester, name, &request)?;
        let (open, now_ns) = (machine.serving()?, self.context.clock.elapsed_ns());
        let attempt = || self.query_short(&machine, open, (user, &request), now_ns);
        let answered = WorkTurn::measure(Some(&turn), WorkKind::Query, attempt);
        if let Some(answered) = answered.inspect_err(|why| requester.count_failure(name, &request, why))? {
            return Ok(answered);
        }
        drop(turn);
        let mut turn = account.long_turn().await?;
        self.check_again(requester, name, &request)?;
        turn.wait_for_long_query(&open.turns).await;
        let answered = self.query_long(requester, machine.clone(), request, Some(turn)).await;
        answered.map_err(|why| self.lifecycle.stop_after_fault(why))
    }
}
