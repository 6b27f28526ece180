//! Compiles modules ahead of their use, and waits until enough nodes have done so.
//!
//! A replica takes part in its group only once its module is compiled, which can take minutes. So requests
//! that need a module's replicas wait here first.
//!
//! Must never wait for a node that cannot be reached, or report success while the needed nodes still compile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};

use super::Modules;
use super::replication::RETRY_INTERVAL;
use crate::catalog::MachineRecord;
use crate::error::Error;
use crate::id::{Digest, GroupId, NodeId};
use crate::memory;
use crate::messages::World;
use crate::node::replica::machine::{Machine, NotOpen};
use crate::node::rpc::{RpcMethod, RpcResult};
use crate::node::{background, request_tracker};
use crate::time::Clock;
use crate::wasm::compile::Urgency;

/// Timeout for other nodes to compile a module. With the default settings, their own limit ends it earlier.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(1_800);

/// How long needed nodes may be unreachable before the wait ends: a node that has just joined, or lost its
/// connection, connects within this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between two checks of which nodes can be reached.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Pause before a compilation that has found no memory is repeated, unless the budget grows.
const SHORTAGE_PAUSE: Duration = Duration::from_secs(120);
const BUDGET_INTERVAL: Duration = Duration::from_secs(2);

/// The nodes that must have compiled a module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Quorum {
    /// More than half, so that a new group can elect a leader.
    Majority,
    /// All that can be reached, so that no running replica has to stop for a compilation.
    Reachable,
}

impl Modules {
    /// Waits until the nodes with a replica of a machine have compiled a module. See
    /// [`wait_compiled`](Self::wait_compiled).
    pub async fn wait_replicas_compiled(
        self: &Arc<Self>,
        digest: Digest,
        record: &MachineRecord,
        quorum: Quorum,
    ) -> Result<(), Error> {
        let nodes = record.replicas.iter().map(|replica| replica.node());
        self.wait_compiled(digest, nodes.collect(), quorum).await
    }

    /// Has `nodes` compile a module, and waits until a quorum has. If too few can be reached, it succeeds
    /// nevertheless: the caller's next step reports the missing majority.
    ///
    /// # Errors
    /// `Invalid` if needed nodes cannot compile the module; `Unavailable` if they take too long, or this node
    /// stops.
    pub(super) async fn wait_compiled(
        self: &Arc<Self>,
        digest: Digest,
        nodes: BTreeSet<NodeId>,
        quorum: Quorum,
    ) -> Result<(), Error> {
        if self.context.net.is_none() {
            return Ok(());
        }
        let (clock, majority) = (Clock::start(), nodes.len() / 2 + 1);
        let compile = |node| async move { (node, self.compile_on(node, digest).await) };
        let mut compiling: FuturesUnordered<_> = nodes.iter().copied().map(compile).collect();
        let (mut pending, mut compiled, mut failures) = (nodes, 0, Vec::new());
        let mut last_reached = Duration::ZERO;
        while !pending.is_empty() {
            if let Ok(Some((node, result))) = tokio::time::timeout(CHECK_INTERVAL, compiling.next()).await {
                pending.remove(&node);
                match result {
                    Ok(()) => compiled += 1,
                    Err(why @ (Error::Invalid(_) | Error::TooLarge(_))) => {
                        failures.push(format!("on node {}, {why}", self.catalog.node_name(node)));
                    }
                    Err(why) => tracing::warn!(%node, %digest, %why, "a node has not compiled a module"),
                }
            }
            if quorum == Quorum::Majority && compiled >= majority {
                return Ok(());
            }
            let (waited, busy) = (Duration::from_nanos(clock.elapsed_ns()), self.reachable_names(&pending));
            if !busy.is_empty() {
                last_reached = waited;
            } else if compiled >= majority || waited > last_reached + CONNECT_TIMEOUT {
                break;
            }
            self.lifecycle.check_alive()?;
            if self.lifecycle.request_tracker.is_closed() {
                return Err(request_tracker::stopping());
            }
            if waited > COMPILE_TIMEOUT {
                return Err(Error::Unavailable(format!(
                    "the module {digest} is still being compiled on {} after {} s: try again",
                    busy.join(", "),
                    COMPILE_TIMEOUT.as_secs()
                )));
            }
        }
        if failures.is_empty() {
            return Ok(());
        }
        Err(Error::Invalid(format!("{}. Push the module again once that is mended", failures.join("; "))))
    }

    /// Has a node compile a module. Asks again as long as the node cannot be reached.
    async fn compile_on(self: &Arc<Self>, node: NodeId, digest: Digest) -> Result<(), Error> {
        if node == self.id {
            return self.compile_module(node, digest).await.map(drop);
        }
        loop {
            match self.router.ask(node, RpcMethod::CompileModule(digest.0.to_vec()), COMPILE_TIMEOUT).await {
                Err(Error::NotLeader { .. } | Error::Unknown(_)) => tokio::time::sleep(RETRY_INTERVAL).await,
                answer => return answer.map(drop),
            }
        }
    }

    /// The names of those among `nodes` that can be reached, and whose disks work.
    fn reachable_names(&self, nodes: &BTreeSet<NodeId>) -> Vec<String> {
        let members = self.peers.members().into_iter();
        let is_fit = |node| nodes.contains(&node) && !self.context.vitals.is_peer_slow(node);
        members.filter(|member| member.reachable && is_fit(member.node)).map(|it| it.name).collect()
    }

    /// Fetches a module, from the node `from` if that has it, and answers once it is compiled.
    pub async fn compile_module(self: &Arc<Self>, from: NodeId, digest: Digest) -> Result<RpcResult, Error> {
        if self.module_cache.is_loaded(digest) {
            return Ok(RpcResult::Done(()));
        }
        let mut sources = self.peers.other_nodes();
        sources.retain(|node| *node != from);
        if from != self.id {
            sources.insert(0, from);
        }
        self.fetch_module(digest, &sources).await?;
        self.compile_ahead(digest, self.urgency()).await?;
        let is_resident = self.catalog.load().modules.get(&digest).map(|record| record.resident);
        if let Some(is_resident) = is_resident {
            // A machine is about to run it. Its commands would wait while a large module is checked and
            // loaded.
            let (modules, world) = (self.clone(), if is_resident { World::Resident } else { World::Stored });
            background::blocking("loading a module", move || modules.module_cache.load(digest, world))
                .await??;
        }
        Ok(RpcResult::Done(()))
    }

    /// The urgency of a compilation that no running replica waits for.
    pub(super) fn urgency(&self) -> Urgency {
        let now_ms = self.context.clock.elapsed_ns() / 1_000_000;
        match self.context.fairness.has_light_neighbour(GroupId::CATALOG, now_ms) {
            true => Urgency::GiveWay,
            false => Urgency::Normal,
        }
    }

    /// Compiles a module that machines may soon run here. The thread has normal priority, because a client or
    /// a replica waits for it, and other compilations wait behind it.
    pub(super) async fn compile_ahead(
        self: &Arc<Self>,
        digest: Digest,
        urgency: Urgency,
    ) -> Result<(), Error> {
        // The thread keeps the data directory locked through `modules`.
        let modules = self.clone();
        let compile = move || modules.module_cache.compile_ahead(digest, urgency);
        match background::run_at_normal_priority("compilation", compile).await {
            // The caller that needs the module reports the error.
            Ok(compiled) => compiled
                .inspect_err(|why| tracing::debug!(%digest, %why, "cannot compile a module in advance")),
            Err(fault) => {
                self.context.fail(fault.clone());
                Err(fault.into())
            }
        }
    }

    /// Repeats the compilations that machines here need, and that have failed for a lack of memory or
    /// processes. Runs until it is dropped.
    pub async fn keep_retrying_compilations(self: Arc<Self>) {
        loop {
            let budget_bytes = memory::budget_bytes();
            let has_grown = async {
                while memory::budget_bytes() <= budget_bytes {
                    tokio::time::sleep(BUDGET_INTERVAL).await;
                }
            };
            // Either outcome is a reason to try again.
            let _ = tokio::time::timeout(SHORTAGE_PAUSE, has_grown).await;

            if self.module_cache.forget_shortages() {
                self.catalog.changes.send_modify(|count| *count += 1);
            }
        }
    }

    /// Waits until this node has fetched and compiled the modules of its machines.
    pub async fn modules_compiled(&self) {
        let is_open = |machine: &Arc<Machine>| !matches!(machine.open, Err(NotOpen::Waiting));
        self.registry.wait(|registry| registry.all().iter().all(is_open).then_some(())).await;
    }
}
