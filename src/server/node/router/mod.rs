//! Routes requests to the leader: handles them here if this node leads the group, forwards them to the node
//! that does, and holds them while there is no leader.
//!
//! Promises: a request that may have been done is never sent again, unless it is a command with a sequence
//! number or an idempotency key, which is applied once however often it arrives; one that was certainly not
//! done is sent again until its deadline. A caller never gets an error that says "not done" if the outcome of
//! an earlier attempt is unknown.
//!
//! # Layout
//! - `find`: finds machines by name; `wait`: waits until a replica is up to date
//! - `catalog`: changes the catalog, and waits for its changes; `groups`: the Raft groups on this node
//! - `disk_full`: refuses operations that a full disk has no room for; `handover_check`: tests upgrades first
//! - `disk_low`: keeps strangers from filling the rest of a nearly full disk
//! - `readiness`: asks replicas whether they can serve, and transfers leaderships to them
//! - `impairment`: turns requests away from a slow disk or a broken link
//! - `module_switch`: keeps the module of an upgrade from being deleted
//! - `stored_outcome`: reads the outcome of a sequence number or an idempotency key
//! - `principals`: adds a user's roles and quota to a request
//! - `stream_order`: keeps the order of a stream's commands; `holds`: delays commands before an upgrade
//! - `long_queries`: runs the queries that need the full budget
//! - `accounts`: reads and compares the accounts that machines keep of their messages
//! - `host_codes`, `compiling`, `damage`: the errors that clients get

mod accounts;
mod catalog;
mod compiling;
mod damage;
pub(super) mod disk_full;
mod disk_low;
mod find;
mod groups;
mod handover_check;
mod holds;
mod host_codes;
mod impairment;
mod long_queries;
mod module_switch;
mod principals;
mod readiness;
mod stored_outcome;
pub(super) mod stream_order;
mod wait;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};

use super::base::Base;
use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::metrics::seconds;
use super::module_cache::ModuleCache;
use super::module_cache::builtin::is_builtin_kv;
use super::peers::Peers;
use super::replica::context::NodeContext;
use super::replica::machine::Machine;
use super::replica::raft_loop::Waiter;
use super::replica::registry::Registry;
use super::request_tracker;
use super::requester::Requester;
use super::rpc::{OutcomeWithReason, Propose, RpcMethod, RpcResult, decode_reply};
use crate::catalog::MachineRecord;
use crate::error::{Error, RATE_UNIT};
use crate::id::{ClusterVersion, GroupId, NodeId};
use crate::machine::batch::{Act, Operation};
use crate::machine::guest::World;
use crate::machine::isolation::InstanceRule;
use crate::machine::principal::Principal;
use crate::memory;
use crate::messages::Applied;
use crate::net::RpcError;
use crate::raft::Role;
use crate::thread_safe::thread_safe;
use crate::time::Clock;
use crate::trace::TraceContext;

/// Timeout for another node's answer, after which the outcome is unknown. Guests may take long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Fuel for which a forwarded operation gets another second. An input that runs out takes three times its
/// fuel on the leader, and a slow computer burns half a billion a second.
const FUEL_PER_SECOND: u64 = 150_000_000;

/// Timeout for an upgrade on another node, which may save and restore the state of a machine twice.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(600);

/// How many leader hints in a row are followed at once. Nodes that name each other are asked again later.
const HOPS_MAX: u32 = 3;

/// Who leads a group, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leader {
    Here,
    At(NodeId),
    Unknown,
}

/// Queries that may run with the full budget at the same time: each may take a thread and an instance's
/// memory.
const LONG_QUERIES_MAX: usize = 8;

/// The permits that long queries divide: a multiple of each number up to [`LONG_QUERIES_MAX`].
const LONG_QUERY_PERMITS: usize = 840;

/// The permits of one long query. As many run as fit into half of the present budget of memory, if each takes
/// all that an instance of its machine may have.
fn long_query_permits(machine: &Machine) -> u32 {
    let queries_max = memory::budget_bytes() / 2 / machine.memory_bytes_max().max(1) as usize;
    (LONG_QUERY_PERMITS / queries_max.clamp(1, LONG_QUERIES_MAX)) as u32
}

/// Proposes operations, finds machines, waits for replicas and asks other nodes, on behalf of all features.
pub(in crate::node) struct Router {
    id: NodeId,
    config: Arc<NodeConfig>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    module_cache: Arc<ModuleCache>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    peers: Arc<Peers>,
    /// Permits for guest calls with the full budget outside the log: long queries, and tests of upgrades.
    pub long_queries: Arc<Semaphore>,
    holds: holds::Holds,
}

thread_safe!(Router: id, config, context, registry, module_cache, catalog, lifecycle, peers, long_queries,
    holds);

impl Router {
    pub fn new(base: &Base) -> Router {
        Router {
            id: base.id,
            config: base.config.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            module_cache: base.module_cache.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            peers: base.peers.clone(),
            holds: holds::Holds::default(),
            long_queries: Semaphore::new(LONG_QUERY_PERMITS).into(),
        }
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Appends an operation to a group's log, wherever its leader is, and waits for the outcome.
    pub async fn propose(
        &self,
        requester: &Requester,
        group: GroupId,
        operation: Operation,
    ) -> Result<Applied, Error> {
        Ok(self.propose_explained(requester, group, operation).await?.applied)
    }

    /// Like [`propose`](Self::propose), but also returns the reason if the host ended the operation.
    pub async fn propose_explained(
        &self,
        requester: &Requester,
        group: GroupId,
        operation: Operation,
    ) -> Result<OutcomeWithReason, Error> {
        self.route(group, &self.with_user(requester, group, operation)).await
    }

    /// Proposes an operation that has its user already. It is borrowed, so that a command's future holds it
    /// only once.
    pub async fn route(&self, group: GroupId, operation: &Operation) -> Result<OutcomeWithReason, Error> {
        let _inside = self.lifecycle.enter()?;
        self.context.following.check_led(group)?;
        self.check_version_of(operation).await?;
        if self.context.net.is_none() {
            stream_order::turn(group, false, || Leader::Here).await?;
            return self.propose_checked(group, operation).await;
        }
        let mut doubt = None;
        let ended = self.propose_until_answered(group, operation, &mut doubt).await;
        match doubt {
            Some(doubt) => ended.map_err(|why| in_doubt(why, &doubt)),
            None => ended,
        }
    }

    /// Tries until the outcome is known or the time is up. `doubt` is set if the outcome of an attempt is
    /// unknown.
    async fn propose_until_answered(
        &self,
        group: GroupId,
        operation: &Operation,
        doubt: &mut Option<Error>,
    ) -> Result<OutcomeWithReason, Error> {
        let clock = Clock::start();
        let timeout = Duration::from_millis(self.config.leader_wait_ms);
        let (mut place, mut hint, mut hops, mut is_damage_checked) = (None, None, 0, false);
        loop {
            let named = hint.take();
            let leader =
                stream_order::turn(group, doubt.is_some(), || self.leader_for(group, named, operation))
                    .await?;
            let tried = match leader {
                Leader::Here => self.propose_checked(group, operation).await,
                // Boxed, so that the futures of all commands stay small.
                Leader::At(node) => Box::pin(self.propose_at(node, group, operation.clone())).await,
                Leader::Unknown => Err(Error::NotLeader { leader: None }),
            };
            stream_order::note_attempt(group, tried.as_ref().err());
            match tried {
                Err(Error::NotLeader { leader: named }) => {
                    let elsewhere = |node: &NodeId| leader != Leader::At(*node) && *node != self.id;
                    hint = named.filter(elsewhere).filter(|_| hops < HOPS_MAX);
                    hops = if hint.is_some() { hops + 1 } else { 0 };
                }
                Err(why @ Error::Unknown(_)) if operation.is_deduplicated() => {
                    self.context.leader_wait.count_repeated();
                    *doubt = Some(why);
                }
                ended => return ended,
            }
            if group != GroupId::CATALOG && self.catalog.load().machine_of(group).is_none() {
                return Err(Error::NotFound("the machine was deleted".into()));
            }
            if self.lifecycle.request_tracker.is_closed() {
                return Err(request_tracker::stopping());
            }
            let used = Duration::from_nanos(clock.elapsed_ns());
            if used >= timeout {
                self.context.leader_wait.count_expired();
                let no_leader = Error::Unavailable(format!(
                    "no leader of the machine's group was found within {} ms; the request was not done: try \
                     again",
                    timeout.as_millis()
                ));
                return Err(Box::pin(self.explain_compiling(group, no_leader)).await);
            }
            if hint.is_none() {
                self.check_links(group, used)?;
                if !is_damage_checked
                    && operation.replacement().is_none()
                    && self.suspects_damage(group, used)
                {
                    is_damage_checked = true;
                    Box::pin(self.check_damage(group)).await?;
                }
                if place.is_none() {
                    place = Some(self.context.leader_wait.enter(operation.size())?);
                }
                self.wake_if_orphaned(group);
                Box::pin(self.wait_for_other_leader(group, leader, timeout - used)).await;
                self.lifecycle.check_alive()?;
            }
        }
    }

    /// Proposes an operation to a group that this node leads, and waits for its outcome.
    pub async fn propose_here(
        &self,
        group: GroupId,
        operation: &Operation,
    ) -> Result<OutcomeWithReason, Error> {
        self.check_version_of(operation).await?;
        self.propose_checked(group, operation).await
    }

    /// Waits for the cluster version that an operation needs. The proposing node checks it, because the
    /// leader may learn of a new version later.
    async fn check_version_of(&self, operation: &Operation) -> Result<(), Error> {
        let needed = operation.needed_version();
        // The operations that precede the rise to the oldest version need none.
        if needed == ClusterVersion::OLDEST {
            return Ok(());
        }
        Box::pin(self.catalog.check_version(needed, "requests of this kind")).await
    }

    /// Like [`propose_here`](Self::propose_here), for an operation whose version some node has checked.
    pub async fn propose_checked(
        &self,
        group: GroupId,
        operation: &Operation,
    ) -> Result<OutcomeWithReason, Error> {
        self.check_fence(group, operation)?;
        self.check_ban_of(operation)?;
        self.check_disks_of(group, operation)?;
        let frozen = self.freeze_strangers(group, operation)?;
        let operation = frozen.as_deref().unwrap_or(operation);
        if let Some(module) = operation.next_module()
            && !operation.rollback().is_some_and(|rollback| rollback.with_state)
            && operation.replacement().is_none()
        {
            let by_guard = operation.rollback().is_some_and(|rollback| rollback.by_guard);
            Box::pin(self.rehearse_upgrade(group, module, by_guard)).await?;
        }
        let used = match operation.next_module() {
            Some(module) => Some(Box::pin(self.admit_switch(group, module)).await?),
            None => None,
        };
        let (waiter, reply) = oneshot::channel();
        self.submit(group, operation, waiter)?;
        let reply = match used {
            Some(used) => module_switch::hold_until(used, reply),
            None => reply,
        };
        match reply.await {
            // The successor is sure to have only the commands that were acknowledged before the fence.
            Ok(Ok(_)) if let Err(why) = self.check_fence(group, operation) => Err(Error::Unknown(format!(
                "the command may be missing from the history that goes on: {why}"
            ))),
            Ok(answer) => answer.and_then(|OutcomeWithReason { applied, reason }| {
                Ok(OutcomeWithReason { applied: self.as_answered(group, operation, applied)?, reason })
            }),
            Err(_) => Err(Error::Unknown(self.stopped("it is unknown whether the command was applied"))),
        }
    }

    /// Fails if the cluster is fenced, and the operation may change a machine.
    fn check_fence(&self, group: GroupId, operation: &Operation) -> Result<(), Error> {
        if group == GroupId::CATALOG || matches!(operation.act, Some(Act::Beacon(_))) {
            return Ok(());
        }
        self.catalog.check_unfenced()
    }

    /// Sends a copy of an operation to the raft loop, within the machine's rate. Inside an async function,
    /// the copy would enlarge the future of every command.
    fn submit(&self, group: GroupId, operation: &Operation, waiter: Waiter) -> Result<(), Error> {
        let mut admitted = operation.clone();
        match &mut admitted.act {
            Some(Act::Command(_)) if group != GroupId::CATALOG => self.check_rate(group)?,
            Some(Act::Deliver(delivery)) if !delivery.is_denied => {
                self.check_rate(group)?;
                // Each message counts as a command. The sender delivers the others again.
                let more =
                    (1..delivery.messages.len()).take_while(|_| self.check_rate(group).is_ok()).count();
                delivery.messages.truncate(1 + more);
            }
            _ => {}
        }
        self.send_or_hold(group, admitted, waiter);
        Ok(())
    }

    /// Whether only separate batches can keep a command from seeing the globals of another user's. While the
    /// cluster's version is held, the cluster's users share the instance of their batch.
    fn is_private(&self, group: GroupId, operation: &Operation) -> bool {
        let has_globals = |machine: &Machine| {
            let rule = machine.open.as_ref().map(|open| InstanceRule::read(&*open.replica.read_state().view));
            machine.world == World::Stored
                && !is_builtin_kv(machine.module)
                && !matches!(rule, Ok(Ok(InstanceRule::Shared | InstanceRule::Isolated)))
        };
        matches!(operation.act, Some(Act::Command(_)))
            && self.catalog.load().version() < ClusterVersion::PRISTINE
            && !Principal::of(&operation.user).is_stranger()
            && self.registry.by_group(group).is_some_and(|machine| has_globals(&machine))
    }

    /// Counts a command for a machine that this node leads.
    fn check_rate(&self, group: GroupId) -> Result<(), Error> {
        let Some(machine) = self.registry.by_group(group) else { return Ok(()) };
        let Ok(open) = &machine.open else { return Ok(()) };
        open.replica.standing.check()?;
        open.replica.snapshot_findings.check_log(&machine.record.name)?;
        let Some(rate) = open.replica.read_state().applied.settings.command_rate else { return Ok(()) };
        if !open.replica.is_leader() || open.commands.take(rate, self.context.clock.elapsed_ns()) {
            return Ok(());
        }
        Err(Error::LimitReached(format!(
            "the machine {:?} accepts {rate} {RATE_UNIT}: send fewer, or raise its setting \
             `command_rate`",
            machine.record.name
        )))
    }

    /// The message for a request that the raft loop has dropped.
    fn stopped(&self, consequence: &str) -> String {
        match self.context.failure() {
            Some(fault) => format!("the node failed ({fault}); {consequence}"),
            None => format!("the node is stopping; {consequence}"),
        }
    }

    /// The client address of the node that leads a machine, if that is another one and known here.
    pub fn leader_elsewhere(&self, machine: &str) -> Option<String> {
        let machine = self.registry.get(machine)?;
        let role = machine.replica()?.role().filter(|role| role.role != Role::Leader)?;
        let catalog = self.catalog.load();
        Some(catalog.nodes.get(&role.leader?)?.client_address.clone())
    }

    /// Waits until a group has a leader, and returns its node.
    pub async fn leader_node(&self, group: GroupId) -> Result<NodeId, Error> {
        self.context.following.check_led(group)?;
        let clock = Clock::start();
        let timeout = Duration::from_millis(self.config.leader_wait_ms);
        loop {
            let leader = match self.registry.replica_of(group) {
                Some(_) => self.leader_of(group, None),
                None => Box::pin(self.find_leader(group)).await.map_or(Leader::Unknown, Leader::At),
            };
            match leader {
                Leader::Here => return Ok(self.id),
                Leader::At(node) if self.peers.is_reachable(node) => return Ok(node),
                Leader::At(_) | Leader::Unknown => self.wake_if_orphaned(group),
            }
            let used = Duration::from_nanos(clock.elapsed_ns());
            if used >= timeout {
                return Err(Error::NotLeader { leader: None });
            }
            self.wait_for_other_leader(group, leader, timeout - used).await;
        }
    }

    /// Waits until a group's leader may be another than `known`, at most for `timeout`.
    async fn wait_for_other_leader(&self, group: GroupId, known: Leader, timeout: Duration) {
        let changed = self.context.leader_wait.wait(group, timeout);
        // The replica here may have learned of a leader since the caller looked.
        let is_known =
            || self.local_leader(group).is_some() && self.leader_of(group, None) != Leader::Unknown;
        if known != Leader::Unknown || !is_known() {
            changed.await;
        }
    }

    /// The leader that this node's replica of a group knows.
    fn local_leader(&self, group: GroupId) -> Option<NodeId> {
        self.registry.replica_of(group)?.role()?.leader
    }

    /// Whether this node's replica of a group learns of a leader within `timeout`.
    pub async fn is_led_within(&self, group: GroupId, timeout: Duration) -> bool {
        let led = async {
            while self.registry.replica_of(group).is_some() {
                let changed = self.context.leader_wait.wait(group, timeout);
                if self.local_leader(group).is_some() {
                    return true;
                }
                changed.await;
            }
            false
        };
        tokio::time::timeout(timeout, led).await.unwrap_or(false)
    }

    /// Like [`leader_of`](Self::leader_of). A halted leader takes the operation that ends its halt.
    fn leader_for(&self, group: GroupId, hint: Option<NodeId>, operation: &Operation) -> Leader {
        let leads = || self.registry.replica_of(group).is_some_and(|replica| replica.is_leader());
        if operation.replacement().is_some() && leads() { Leader::Here } else { self.leader_of(group, hint) }
    }

    /// Finds the leader of a group. `hint`, which another node has just given, precedes what this node
    /// believes.
    fn leader_of(&self, group: GroupId, hint: Option<NodeId>) -> Leader {
        let replica = self.registry.replica_of(group);
        let role = replica.as_ref().and_then(|replica| replica.role());
        let known = hint.or_else(|| role.and_then(|role| role.leader)).filter(|node| *node != self.id);
        if replica.as_ref().is_some_and(|replica| replica.halted().is_some()) && self.context.net.is_some() {
            // A halted replica must not append what it cannot apply: another one is about to lead.
            return known.map_or(Leader::Unknown, Leader::At);
        }
        if role.is_some_and(|role| role.role == Role::Leader) {
            return Leader::Here;
        }
        match known {
            Some(node) => Leader::At(node),
            None if replica.is_none() => self.some_replica(group),
            None => Leader::Unknown,
        }
    }

    /// A node that has a replica of a group without one here: it leads, or knows more about the leader.
    fn some_replica(&self, group: GroupId) -> Leader {
        let last_leader = self.registry.by_group(group).and_then(|machine| *machine.last_leader.lock());
        if let Some(node) = last_leader.filter(|node| self.peers.is_reachable(*node)) {
            return Leader::At(node);
        }
        let catalog = self.catalog.load();
        let Some(record) = catalog.machine_of(group) else { return Leader::Unknown };
        self.peers.replicas_elsewhere(record).first().map_or(Leader::Unknown, |node| Leader::At(*node))
    }

    async fn propose_at(
        &self,
        node: NodeId,
        group: GroupId,
        mut operation: Operation,
    ) -> Result<OutcomeWithReason, Error> {
        self.context.leader_wait.count_forwarded();
        let traced = TraceContext::from_bytes(&operation.trace).map(|context| context.forward(node));
        let span = traced.map(|(span, within)| {
            operation.trace = within.to_bytes();
            span
        });
        let timeout = if operation.next_module().is_some() { UPGRADE_TIMEOUT } else { ANSWER_TIMEOUT };
        let fuel = self.registry.by_group(group).map_or(0, |machine| machine.input_fuel());
        let timeout = timeout.max(Duration::from_secs(fuel / FUEL_PER_SECOND));
        let question = RpcMethod::Propose(Propose { group: group.0, operation });
        let clock = self.context.clock;
        let begun_ns = clock.elapsed_ns();
        let answer = self.ask(node, question, timeout).await;
        self.context.metrics.stages.forward.observe(seconds(clock.elapsed_ns() - begun_ns));
        drop(span);
        if let Some(machine) = self.registry.by_group(group).filter(|machine| machine.open.is_err()) {
            *machine.last_leader.lock() = answer.is_ok().then_some(node);
        }
        answer?.into_outcome()
    }

    /// Sends a request that changes nothing to a node that has a replica of the machine.
    pub async fn ask_any(&self, record: &MachineRecord, question: RpcMethod) -> Result<RpcResult, Error> {
        let mut last = Error::Unavailable(format!("no other node has a replica of {:?}", record.name));
        // The next node can be asked after any of these errors, because the request changes nothing.
        for node in self.peers.replicas_elsewhere(record) {
            match self.ask(node, question.clone(), ANSWER_TIMEOUT).await {
                Ok(answer) => return Ok(answer),
                Err(why @ (Error::NotLeader { .. } | Error::Unavailable(_) | Error::Unknown(_))) => {
                    last = why;
                }
                Err(why) => return Err(why),
            }
        }
        if matches!(last, Error::NotLeader { .. }) {
            Box::pin(self.check_damage(record.group())).await?;
        }
        match last {
            Error::NotLeader { .. } | Error::Unknown(_) => Err(Error::Unavailable(format!(
                "no node with a replica of {:?} answered the query: {last}",
                record.name
            ))),
            other => Err(other),
        }
    }

    /// Sends a request to another node. `NotLeader` means that it was certainly not handled: it can be sent
    /// again.
    pub async fn ask(
        &self,
        node: NodeId,
        question: RpcMethod,
        timeout: Duration,
    ) -> Result<RpcResult, Error> {
        let net = self.context.net.as_ref().ok_or_else(alone)?;
        match net.ask(node, question.into_bytes(), timeout).await {
            Ok(reply) => decode_reply(reply),
            Err(RpcError::NotSent(why) | RpcError::Refused(why)) => {
                tracing::debug!(%node, why, "cannot send a request to another node");
                Err(Error::NotLeader { leader: None })
            }
            Err(RpcError::Unknown(why)) => Err(Error::Unknown(format!(
                "the request was forwarded to node {}, and whether it was done is unknown: {why}",
                self.catalog.node_name(node)
            ))),
        }
    }
}

/// The error of a command that was sent again after an attempt with an unknown outcome: a later
/// error says nothing about the earlier attempt.
fn in_doubt(why: Error, doubt: &Error) -> Error {
    match why {
        // These errors say so already. `SessionExpired` is not among them: a client that sent the command
        // only once takes it as proof that the command was not applied, and sends it in a new session.
        Error::NumberPassed(_) | Error::AnswerGone(_) | Error::Unknown(_) | Error::Fault(_) => why,
        // The key belongs to another command, so no attempt was applied.
        Error::KeyReused(_) => why,
        why => Error::Unknown(format!("{doubt}; it was sent again, which failed: {why}")),
    }
}

fn alone() -> Error {
    Error::FailedPrecondition("this node has no peer address, so it cannot reach other nodes".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_after_an_attempt_in_doubt_does_not_deny_that_attempt() {
        let after_doubt = |why| in_doubt(why, &Error::Unknown("the leader is gone".into()));
        for why in [Error::SessionExpired("ended".into()), Error::LimitReached("full".into())] {
            let error = after_doubt(why.clone());
            assert!(matches!(&error, Error::Unknown(text) if text.contains(&why.to_string())), "{error:?}");
        }
        assert!(matches!(after_doubt(Error::KeyReused("other".into())), Error::KeyReused(_)));
    }
}
