//! [`Node`], the public interface of a node: opens it, shuts it down, and passes each call to a part.
//!
//! Only the files of this folder add methods to `Node`, each for its topic. The logic belongs in the parts.

mod applications;
mod backups;
mod balance;
mod bindings;
mod calls;
mod cluster;
mod commands;
mod development;
mod end_users;
mod issuers;
mod leases;
mod live;
mod machines;
mod modules;
mod outboxes;
mod rehearsals;
mod replays;
mod status;
mod strangers;
mod tables;
mod users;
mod versions;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;

use bytes::Bytes;

use super::background;
use super::backups::UNFINISHED_RESTORE;
use super::base::Base;
use super::cluster::join;
use super::config::{Join, NodeConfig, StartOptions};
use super::dispatch::background_tasks;
use super::dispatch::peer_handler::NodePeerHandler;
use super::parts::NodeParts;
use super::peers::addresses::LocatedNodes;
use super::requester::Requester;
use super::startup::{self, StartedNode};
use crate::backup::Repository;
use crate::catalog::{CATALOG_MODULE, Catalog, MachineRecord};
use crate::error::{Error, Fault};
use crate::id::{GroupId, NodeId};
use crate::machine::batch::Operation;
use crate::thread_safe::thread_safe;
use crate::time::Clock;

/// Default time that a stopping node waits for requests and running guests.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node. Clones share the same node.
///
/// # Examples
/// ```
/// # use statehouse_internal_server as statehouse;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// # let data_dir = directory.path().join("data");
/// # let component = std::fs::read("../../guests/notes/notes.component.wasm")?;
/// use statehouse::{Consistency, Digest, Node, NodeConfig, Outcome, Push};
///
/// let config = || NodeConfig { bootstrap: true, ..NodeConfig::new(&data_dir, "embedded") };
/// let node = Node::open(config()).await?;
///
/// // Upload the component `guests/notes` and create a machine that runs it.
/// let push = Push { digest: Digest::of(&component), label: "notes".into(), bytes: component.into() };
/// let module = node.push_module(push).await?;
/// node.create_machine("notes", module.digest, "".into()).await?;
///
/// // An answered command is durable and applied. A query sees every command acknowledged before it.
/// let applied = node.apply("notes", "milk=two pints".into()).await?;
/// assert_eq!(applied.outcome, Outcome::Ok("two pints".into()));
/// node.shutdown().await;
/// drop(node);
///
/// // The state is still there when the directory is opened again.
/// let node = Node::open(config()).await?;
/// let answered = node.query("notes", "milk".into(), Consistency::Linearizable).await?;
/// assert_eq!(answered.outcome, Ok("two pints".into()));
/// node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Node {
    pub(super) parts: Arc<NodeParts>,
    /// The user whose requests come through this handle.
    requester: Requester,
}

thread_safe!(Node: parts, requester);

/// Startup and shutdown.
impl Node {
    /// Opens the node of a data directory, and waits until its machines are open.
    ///
    /// # Errors
    /// `FailedPrecondition` if the directory is held by another process, or needs `bootstrap` or `join`;
    /// `Damaged` names the corrupt data.
    ///
    /// # Examples
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example() -> Result<(), statehouse::Error> {
    /// use statehouse::{Node, NodeConfig};
    ///
    /// let config = NodeConfig { bootstrap: true, ..NodeConfig::new("data", "node-1") };
    /// let node = Node::open(config).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn open(config: NodeConfig) -> Result<Node, Error> {
        Node::begin(config).await?.opened_or_shut_down().await
    }

    /// Opens a node in a new data directory, which cannot be served until a restore has succeeded in
    /// [`all_or_nothing`](Node::all_or_nothing).
    #[doc(hidden)]
    #[inline(never)]
    pub fn open_for_restore(config: NodeConfig) -> BoxFuture<'static, Result<Node, Error>> {
        let start = StartOptions { unfinished: Some(UNFINISHED_RESTORE), ..StartOptions::default() };
        let begun = Node::join_and_open(config, start, None, Box::pin(std::future::pending()));
        Box::pin(async move { begun.await?.opened_or_shut_down().await })
    }

    async fn opened_or_shut_down(self) -> Result<Node, Error> {
        match self.opened().await {
            Ok(()) => Ok(self),
            Err(error) => {
                self.shutdown().await;
                Err(error)
            }
        }
    }

    /// Opens the node of a data directory without waiting for its machines, which open once enough nodes of
    /// the cluster are up. Until [`opened`](Node::opened) returns, requests fail with `Unavailable`.
    ///
    /// # Errors
    /// See [`open`](Node::open).
    pub async fn begin(config: NodeConfig) -> Result<Node, Error> {
        Node::begin_unless(config, StartOptions::default(), None, Box::pin(std::future::pending())).await
    }

    /// Like [`begin`](Node::begin), but stops waiting for the cluster to admit the node when `cancelled`
    /// completes. The node obeys a fence in the location of its `archive` before it opens any machine.
    ///
    /// Boxed, because the crate that awaits an `async fn` compiles it, with all the tasks that it spawns.
    #[inline(never)]
    pub(crate) fn begin_unless(
        config: NodeConfig,
        start: StartOptions,
        archive: Option<Arc<Repository>>,
        cancelled: BoxFuture<'_, ()>,
    ) -> BoxFuture<'_, Result<Node, Error>> {
        Box::pin(Node::join_and_open(config, start, archive, cancelled))
    }

    async fn join_and_open(
        mut config: NodeConfig,
        start: StartOptions,
        archive: Option<Arc<Repository>>,
        cancelled: BoxFuture<'_, ()>,
    ) -> Result<Node, Error> {
        let StartOptions { version_hold, is_insecure, unfinished } = start;
        config.zone.as_deref().map(crate::config::zone).transpose().map_err(Error::Invalid)?;
        let peer_handler = Arc::new(NodePeerHandler::default());
        let joined = tokio::select! {
            joined = join::enter(&config, peer_handler.clone(), unfinished, is_insecure) => joined?,
            () = cancelled => return Err(Error::Unavailable("the start was cancelled".into())),
        };
        // Kept only during the start, because it may keep another node of this process alive.
        let join = config.join.take();
        let net = joined.net.clone();
        let opened = background::blocking("opening the node", move || startup::open(config, joined)).await;
        let opened = opened.map_err(Error::from);
        let StartedNode { parts, foreseen, background_tasks: queue } = match opened.flatten() {
            Ok(opened) => opened,
            Err(why) => {
                if let Some(net) = net {
                    net.shutdown().await;
                }
                return Err(why);
            }
        };
        let node = Node { parts: Arc::new(parts), requester: Requester::NONE.clone() };
        node.register_peers(&peer_handler, &foreseen);
        let lifecycle = &node.parts.base.lifecycle;
        let running = lifecycle.spawn_to_end(background_tasks::run(node.parts.clone(), queue));
        node.parts.supervision.expect_voters(&foreseen);
        let probing = lifecycle.spawn(node.parts.supervision.clone().keep_probing());
        lifecycle.tasks.lock().extend([running, probing]);
        let taking_up = node.clone();
        *node.parts.startup_task.lock() =
            Some(tokio::spawn(async move { taking_up.start_serving(join, version_hold, archive).await }));
        Ok(node)
    }

    /// Waits until the machines are open. Only the first call waits; later ones return the present state.
    ///
    /// # Errors
    /// The reason, if they cannot be opened.
    pub async fn opened(&self) -> Result<(), Error> {
        let taking_up = self.parts.startup_task.lock().take();
        let Some(taking_up) = taking_up else { return self.ready() };
        taking_up.await.map_err(|e| Fault::new(format!("taking up the machines panicked: {e}")))?
    }

    /// Fails unless the node serves requests.
    pub fn ready(&self) -> Result<(), Error> {
        self.parts.base.lifecycle.ready()
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.parts.base.id
    }

    /// A handle for requests of this user.
    pub fn for_user(&self, user: Arc<str>) -> Node {
        Node { parts: self.parts.clone(), requester: Requester::user(user) }
    }

    /// Waits until the node has stopped serving because this computer failed, and returns the fault.
    pub async fn failed(&self) -> Fault {
        self.parts.base.lifecycle.failed().await
    }

    /// Shuts the node down: transfers its leaderships to other nodes, waits for requests in flight, makes a
    /// last checkpoint and closes everything. Later requests fail with an error that says that they were not
    /// done. The data directory is free once the last clone of the node is dropped and its calls have
    /// returned.
    ///
    /// Commands in the log are applied first, but after five seconds running guests are interrupted; the next
    /// start applies the rest. [`shutdown_within`](Node::shutdown_within) waits longer, or not at all.
    ///
    /// # Examples
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example(node: statehouse::Node) -> Result<(), statehouse::Error> {
    /// node.shutdown().await;
    /// drop(node); // Frees the data directory.
    /// # Ok(())
    /// # }
    /// ```
    pub async fn shutdown(&self) {
        self.shutdown_within(SHUTDOWN_TIMEOUT).await;
    }

    /// Shuts the node down, but waits up to `timeout` for requests and running guests.
    pub async fn shutdown_within(&self, timeout: Duration) {
        let clock = Clock::start();
        let left = || timeout.saturating_sub(Duration::from_nanos(clock.elapsed_ns()));
        self.hand_over_within(left()).await;
        self.close_door();
        if self.parts.base.context.failure().is_none() {
            // For commands that are still running after the timeout, the outcome is unknown.
            let _ = tokio::time::timeout(left(), self.parts.base.lifecycle.request_tracker.wait_idle()).await;
        }
        let timeout = left();
        self.parts.base.lifecycle.stopping.send_replace(true);
        self.parts.watches.end_watches();
        let stopped = self.stop_all();
        tokio::pin!(stopped);
        if tokio::time::timeout(timeout, &mut stopped).await.is_err() {
            let waited_ms = timeout.as_millis() as u64;
            tracing::warn!(
                waited_ms,
                "shutdown timed out: interrupting guest code; its batch is replayed at the next start"
            );
            self.parts.base.context.interrupted.store(true, Ordering::Release);
            self.parts.base.module_cache.interrupt();
            stopped.await;
        }
    }

    /// Waits until this node has fetched and compiled the modules of its machines.
    #[doc(hidden)]
    pub async fn modules_compiled(&self) {
        self.parts.modules.modules_compiled().await;
    }

    /// Announces the shutdown, and transfers this node's leaderships, as far as other nodes can take them.
    /// The node keeps serving: it forwards requests for groups that it does not lead.
    #[doc(hidden)]
    pub async fn hand_over_within(&self, timeout: Duration) {
        self.parts.membership.hand_over_within(timeout).await;
    }

    /// Refuses new requests from now on, with an error that says that they were not applied.
    #[doc(hidden)]
    pub fn close_door(&self) {
        self.parts.base.lifecycle.refuse_requests();
    }

    /// Whether the node is about to stop.
    #[doc(hidden)]
    pub fn is_leaving(&self) -> bool {
        self.parts.base.lifecycle.request_tracker.is_leaving()
    }

    /// Waits until the node is about to stop.
    #[doc(hidden)]
    pub async fn draining_started(&self) {
        self.parts.base.lifecycle.request_tracker.draining_started().await;
    }

    /// Sets whether this node is creating the first machine of its cluster. Its start includes that.
    pub(crate) fn set_creating_first_machine(&self, is_creating: bool) {
        self.parts.base.lifecycle.creating_first_machine.send_replace(is_creating);
    }

    /// Fails if the node has stopped serving.
    pub(crate) fn check_alive(&self) -> Result<(), Error> {
        self.parts.base.lifecycle.check_alive()
    }

    /// Fails until the node knows all machines that clients may expect.
    pub(crate) fn check_started(&self) -> Result<(), Error> {
        self.parts.base.lifecycle.check_started()
    }

    /// Waits until the start is complete, or the node has failed.
    pub(crate) async fn started(&self) {
        self.parts.base.lifecycle.started().await;
    }

    /// Waits until the replicas here have applied what was committed before this call. Does not wait for one
    /// that is halted or finds no leader: the health checks report those.
    pub(crate) async fn replicas_caught_up(&self) {
        self.parts.router.replicas_caught_up().await;
    }

    /// Wraps a background task, so that a health check fails if it panics.
    pub(crate) fn supervised<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        self.parts.base.lifecycle.supervised(task)
    }

    /// Starts to receive messages of other nodes, and registers their addresses.
    fn register_peers(&self, peer_handler: &NodePeerHandler, foreseen: &Catalog) {
        peer_handler.open(&self.parts);
        let Base { context, directory, peers, .. } = &self.parts.base;
        if let (Some(net), Some(identity)) = (&context.net, directory.identity()) {
            for contact in &identity.contacts {
                net.locate(NodeId(contact.node), Some(contact.peer_address.clone()));
            }
        }
        peers.locate_nodes(&mut LocatedNodes::default(), foreseen);
    }

    /// Updates the catalog, opens its machines, and finishes interrupted creations.
    async fn start_serving(
        &self,
        join: Option<Join>,
        version_hold: Duration,
        archive: Option<Arc<Repository>>,
    ) -> Result<(), Error> {
        let NodeParts { base, router, machines, membership, .. } = &*self.parts;
        let Base { context, catalog, lifecycle, peers, .. } = base;
        let caught_up = async {
            self.parts.healer.heal_catalog().await?;
            router.catch_up().await
        };
        tokio::select! {
            caught_up = caught_up => caught_up?,
            never = peers.discover(join) => match never {},
        }
        peers.locate_nodes(&mut LocatedNodes::default(), &catalog.load());
        tokio::select! {
            () = self.parts.supervision.learn_time() => {}
            fault = lifecycle.failed() => return Err(fault.into()),
        }
        if catalog.replica.read_state().applied.module.is_none() {
            let creation = Operation::create(CATALOG_MODULE, Bytes::new());
            router.propose(Requester::NONE, GroupId::CATALOG, creation).await?;
        }
        membership.prepare_version().await?;
        membership.register().await?;
        self.parts.balancer.register_zone().await;
        if let Some(archive) = archive {
            self.parts.backups.look_for_fence(self, &archive).await;
            self.watch_fence(archive);
        }
        self.spawn_tasks(version_hold);
        let mut ready = lifecycle.ready.subscribe();
        let mut failure = context.failure.subscribe();
        tokio::select! {
            _ = ready.wait_for(|ready| *ready) => {}
            _ = failure.wait_for(Option::is_some) => {}
        }
        lifecycle.check_alive()?;
        if context.net.is_none() {
            // A single node finishes what it began. In a cluster, the leader of the machine's group does.
            let catalog = catalog.load_full();
            for record in catalog.machines.values().filter(|record| !record.ready && !record.restoring) {
                machines.end_creation(MachineRecord::clone(record)).await;
            }
        }
        Ok(())
    }

    /// Spawns the background tasks of the parts.
    fn spawn_tasks(&self, version_hold: Duration) {
        let (parts, lifecycle) = (&self.parts, &self.parts.base.lifecycle);
        let mut tasks = vec![
            lifecycle.spawn(parts.backups.clone().discard_interrupted_restores()),
            lifecycle.spawn_to_end(parts.reconciler.clone().run()),
            lifecycle.spawn(parts.backups.transfers.clone().expire()),
            lifecycle.spawn(parts.backups.clone().keep_storing_holds()),
            lifecycle.spawn(parts.tables.snapshots.clone().expire()),
            lifecycle.spawn(parts.issuers.clone().keep_keys()),
            lifecycle.spawn(parts.bindings.clone().keep_schedules()),
            lifecycle.spawn(parts.leases.clone().end_leases()),
            lifecycle.spawn(parts.consistency.clone().keep_comparing()),
            lifecycle.spawn(parts.consistency.clone().keep_reviewing_disputes()),
            lifecycle.spawn(parts.membership.clone().hold_version(version_hold)),
            lifecycle.spawn(parts.disk_upkeep.clone().finish_compactions()),
            lifecycle.spawn(parts.supervision.clone().watch_disk()),
            lifecycle.spawn(parts.supervision.clone().follow_time()),
            lifecycle.spawn(parts.healer.clone().heal()),
            lifecycle.spawn(parts.healer.clone().keep_scrubbing()),
            lifecycle.spawn(parts.modules.clone().keep_unloading()),
            lifecycle.spawn(parts.modules.clone().keep_checking_code()),
            lifecycle.spawn(parts.modules.clone().keep_retrying_compilations()),
        ];
        if parts.base.context.net.is_some() {
            tasks.push(lifecycle.spawn(parts.controller.clone().run()));
            tasks.push(lifecycle.spawn(parts.balancer.clone().run()));
            tasks.push(lifecycle.spawn(parts.reconciler.clone().report_deleted()));
            tasks.push(lifecycle.spawn(parts.modules.clone().keep_fetching_missing()));
            tasks.push(lifecycle.spawn_to_end(parts.membership.clone().advance_counter()));
            tasks.push(lifecycle.spawn(parts.disk_upkeep.clone().send_disk_alarms()));
            tasks.push(lifecycle.spawn(parts.supervision.clone().shed_leaderships()));
            tasks.push(lifecycle.spawn(parts.supervision.clone().guard_streams()));
        }
        lifecycle.tasks.lock().append(&mut tasks);
    }

    async fn stop_all(&self) {
        let taking_up = self.parts.startup_task.lock().take();
        if let Some(taking_up) = taking_up {
            taking_up.abort();
        }
        let tasks = std::mem::take(&mut *self.parts.base.lifecycle.tasks.lock());
        for task in tasks {
            if let Err(panic) = task.await {
                tracing::error!(%panic, "a task of the node panicked");
            }
        }
        self.parts.backups.transfers.end_all();
        self.parts.tables.snapshots.close_all();
        if let Some(net) = &self.parts.base.context.net {
            net.shutdown().await;
        }
        let threads = self.parts.threads.lock().take();
        if let Some(threads) = threads
            && let Err(panic) = background::blocking("stopping the threads", move || threads.stop()).await
        {
            tracing::error!(%panic, "cannot stop the node's threads");
        }
    }
}
