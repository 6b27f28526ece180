//! Lets operators inspect and repair outboxes.
//!
//! Promises: the leader answers each listing, with all that was acknowledged before the call. A sweep ends,
//! because it passes each id once and ignores the entries that are added meanwhile.
//!
//! # Layout
//! - `pages`: reads entries in bounded pages
//! - `destinations`: checks and changes the destinations of webhooks

pub(in crate::node) mod destinations;
mod pages;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::error::{Error, Fault};
use crate::id::GroupId;
use crate::machine::outbox::{Ids, STEP_ENTRIES_MAX, Step};
use crate::machine::outcome::Outcome;
use crate::messages::{Consistency, OutboxChange, OutboxPage, OutboxStatus, OutboxSweep, UnattendedCrashes};
use crate::node::background;
use crate::node::base::Base;
use crate::node::config::NodeConfig;
use crate::node::lifecycle::Lifecycle;
use crate::node::replica::machine::OpenMachine;
use crate::node::replica::registry::Registry;
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::node::rpc::{EntryQuery, OutboxAnswer, OutboxPart, OutboxQuery, RpcMethod, RpcResult, SweepQuery};
use crate::time::Clock;

/// How long the description of a machine waits for the leader. Operators also describe machines without one.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the answer of another node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before the leader is sought again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// An operator's change of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    Retry,
    Drop,
}

/// Lists, retries and drops the entries of outboxes, and pauses them.
pub(in crate::node) struct Outboxes {
    config: Arc<NodeConfig>,
    registry: Arc<Registry>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
}

impl Outboxes {
    pub fn new(base: &Base, router: &Arc<Router>) -> Outboxes {
        Outboxes {
            config: base.config.clone(),
            registry: base.registry.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
        }
    }

    /// A machine's outbox and crashes, as far as they can be known at once. Wakes no Raft group.
    pub async fn describe(&self, machine: &str) -> (Option<OutboxStatus>, Option<UnattendedCrashes>) {
        let found = self.registry.get(machine).filter(|found| found.record.ready);
        let Some(found) = found else { return (None, None) };
        let local = found.open.as_deref().ok().and_then(|open| read(open, None).ok());
        // Only the leader knows the obstacles of an outbox.
        let answer = match local {
            Some(local) if local.status.is_none() => Some(local),
            local => {
                let asked = self.ask_leader(found.record.group(), None);
                tokio::time::timeout(DESCRIBE_TIMEOUT, asked).await.ok().and_then(Result::ok).or(local)
            }
        };
        answer.map_or((None, None), |answer| (answer.status, answer.crashes))
    }

    /// A page of the failed or of the waiting entries.
    pub async fn list(&self, machine: &str, query: EntryQuery) -> Result<OutboxPage, Error> {
        let group = self.find(machine).await?;
        let answer = self.ask_leader(group, Some(OutboxPart::Entries(query))).await?;
        Ok(OutboxPage { status: answer.status, entries: answer.entries, more: answer.more })
    }

    /// Retries or drops entries, and returns the ids of those that it has changed.
    pub async fn repair(&self, machine: &str, repair: Repair, ids: Vec<u64>) -> Result<Vec<u64>, Error> {
        if ids.len() > STEP_ENTRIES_MAX {
            return Err(Error::TooLarge(format!(
                "the request has {} ids, the limit is {STEP_ENTRIES_MAX}: send several requests",
                ids.len()
            )));
        }
        let group = self.find(machine).await?;
        if ids.is_empty() {
            return Ok(ids);
        }
        let step = match repair {
            Repair::Retry => Step::Retry(Ids { ids }),
            Repair::Drop => Step::Drop(Ids { ids }),
        };
        let changed = Ids::decode(self.propose(group, step).await?);
        Ok(changed.map_err(|why| Error::Unknown(format!("cannot decode the changed ids: {why}")))?.ids)
    }

    /// Retries or drops the next page of a sweep.
    pub async fn sweep(
        &self,
        machine: &str,
        repair: Repair,
        sweep: OutboxSweep,
    ) -> Result<OutboxChange, Error> {
        let query = SweepQuery { sweep, attempted_only: repair == Repair::Retry };
        let answer = self.ask_leader(self.find(machine).await?, Some(OutboxPart::Sweep(query))).await?;
        let OutboxChange { ids, next, .. } = answer.selected.unwrap_or_default();
        Ok(OutboxChange { ids: self.repair(machine, repair, ids).await?, next })
    }

    /// Pauses an outbox, or resumes it.
    pub async fn set_paused(&self, machine: &str, is_paused: bool) -> Result<(), Error> {
        self.propose(self.find(machine).await?, Step::Pause(is_paused)).await.map(drop)
    }

    async fn find(&self, machine: &str) -> Result<GroupId, Error> {
        Ok(self.router.find_ready(machine).await?.record.group())
    }

    async fn propose(&self, group: GroupId, step: Step) -> Result<Bytes, Error> {
        match self.router.propose(Requester::NONE, group, step.into()).await?.outcome {
            Outcome::Ok(answer) => Ok(answer),
            outcome => {
                Err(Error::FailedPrecondition(format!("the change of the outbox ended as {outcome:?}")))
            }
        }
    }

    async fn ask_leader(&self, group: GroupId, part: Option<OutboxPart>) -> Result<OutboxAnswer, Error> {
        let _inside = self.lifecycle.enter()?;
        let (clock, query, mut hint) = (Clock::start(), OutboxQuery { group: group.0, part }, None);
        while clock.elapsed_ns() / 1_000_000 < self.config.leader_wait_ms {
            let node = match hint.take() {
                Some(node) => Ok(node),
                None => self.router.leader_node(group).await,
            };
            let Ok(node) = node else { break };
            let answer = match node == self.router.id() {
                true => self.read_here(query).await,
                false => {
                    let asked = self.router.ask(node, RpcMethod::Outbox(query), ANSWER_TIMEOUT);
                    asked.await.and_then(RpcResult::outbox)
                }
            };
            match answer {
                Err(Error::NotLeader { leader }) => hint = leader.filter(|leader| *leader != node),
                // A read can be repeated.
                Err(Error::Unknown(_)) => {}
                answer => return answer,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(Error::Unavailable(format!(
            "no leader of the machine's group answered within {} ms: try again",
            self.config.leader_wait_ms
        )))
    }

    /// Reads the outbox of a machine that this node leads.
    pub async fn read_here(&self, query: OutboxQuery) -> Result<OutboxAnswer, Error> {
        let machine = self.registry.by_group(GroupId(query.group));
        let open = machine.and_then(|machine| machine.open.clone().ok());
        let open = open.filter(|open| open.replica.halted().is_none());
        let open = open.ok_or(Error::NotLeader { leader: None })?;
        if !open.replica.is_leader() {
            return Err(Error::NotLeader { leader: open.replica.role().and_then(|role| role.leader) });
        }
        if query.part.is_some() {
            self.router.wait_consistent(&open.replica, Consistency::Linearizable).await?;
        }
        let answer = background::blocking("reading an outbox", move || read(&open, query.part)).await?;
        answer.map_err(|fault| self.lifecycle.stop_after_fault(fault.into()))
    }
}

/// Answers a query from the last applied state. Blocks if it has a part.
fn read(open: &OpenMachine, part: Option<OutboxPart>) -> Result<OutboxAnswer, Fault> {
    let state = open.replica.read_state();
    let mut answer = OutboxAnswer { status: open.outbox_status(&state)?, ..OutboxAnswer::default() };
    match part {
        None => answer.crashes = open.crashes()?,
        Some(OutboxPart::Entries(query)) => {
            (answer.entries, answer.more) = pages::entries(&*state.view, query, &open.obstacles())?;
            let bytes_max = state.applied.settings.in_force().outbox_bytes;
            answer.status.get_or_insert(OutboxStatus { bytes_max, ..OutboxStatus::default() });
        }
        Some(OutboxPart::Sweep(query)) => answer.selected = Some(pages::select(&*state.view, query)?),
    }
    Ok(answer)
}
