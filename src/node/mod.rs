//! A node: opens a data directory, serves its machines, and shuts down.
//!
//! # Layout
//! - [`types`]: requests, responses and status types; [`config`]: the settings
//! - `inner`: the state of a running node
//! - `startup`: builds a node from its parts; `readiness`: the last steps of its start; `report`: the status
//!   of nodes and replicas; `health`: its checks
//!
//! Of the folders, each may use those below it (`tests/tidy` checks this):
//! - `requests`: clients' commands and queries; `backups`: backups, restores and recoveries
//! - [`leases`]; [`watches`]; `consistency`: compares and repairs replicas
//! - `cluster`: other nodes, and which replicas are where; `upkeep`: work in the background
//! - `replica`: the raft loop, and how committed entries are applied
//! - `modules`: uploads, checks and compiles modules
//!
//! All may use the shared parts:
//! - `rpc`: the requests between nodes; `divergence`: reports on replicas that differ
//! - `development`: operations for `statehouse module dev`
//! - `background`: low-priority threads; `request_tracker`: requests in flight; `metrics`; `disk`: full disks

mod background;
mod backups;
mod cluster;
pub mod config;
mod consistency;
mod development;
mod disk;
mod divergence;
mod health;
mod inner;
pub mod leases;
mod metrics;
mod modules;
mod readiness;
mod replica;
mod report;
mod request_tracker;
mod requests;
mod rpc;
#[cfg(test)]
mod simulation;
mod startup;
mod threads;
pub mod types;
mod upkeep;
pub mod watches;

// The former names of modules, for programs that use them.
#[doc(hidden)]
pub use self::types as request;

#[doc(hidden)]
pub use self::leases::recent_renewals as renewed;

pub use self::backups::recover::{Recovery, SurvivingMachine};
pub use self::inner::Node;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use self::cluster::addresses;
use self::cluster::peer_handler::NodePeerHandler;
use self::config::{Join, NodeConfig};
use self::startup::StartedNode;
use self::types::NodeStatus;
use crate::catalog::{CATALOG_MODULE, Catalog, Change, MachineRecord, NodeRecord};
use crate::error::{Error, Fault};
use crate::id::{GroupId, NodeId};
use crate::machine::batch::Operation;
use crate::net::Net;
use crate::node::replica::machine::{Machine, NotOpen};
use crate::time::Clock;

/// Pause before a starting node tries again to register in the catalog.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Default time that a stopping node waits for requests and running guests.
const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(5);

/// Startup, status and shutdown.
impl Node {
    /// Opens the node of a data directory, and waits until its machines are open.
    ///
    /// # Errors
    /// `FailedPrecondition` if the directory is held by another process, or needs `bootstrap` or `join`;
    /// `Damaged` names the corrupt data.
    pub async fn open(config: NodeConfig) -> Result<Node, Error> {
        let node = Node::begin(config).await?;
        match node.opened().await {
            Ok(()) => Ok(node),
            Err(error) => {
                node.shutdown().await;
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
        Node::begin_unless(config, std::future::pending()).await
    }

    /// Like [`begin`](Node::begin), but stops waiting for the cluster to admit the node when `cancelled`
    /// completes.
    pub(crate) async fn begin_unless(
        mut config: NodeConfig,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Node, Error> {
        let joined = tokio::select! {
            joined = cluster::join::enter(&config) => joined?,
            () = cancelled => return Err(Error::Unavailable("the start was cancelled".into())),
        };
        // Kept only during the start, because it may keep another node of this process alive.
        let join = config.join.take();
        let net = joined.net.clone();
        let opened = background::blocking("opening the node", move || startup::open(config, joined)).await;
        let opened = opened.map_err(Error::from);
        let StartedNode { inner, peer_handler, foreseen, background_tasks: errands } = match opened.flatten()
        {
            Ok(opened) => opened,
            Err(why) => {
                if let Some(net) = net {
                    net.shutdown().await;
                }
                return Err(why);
            }
        };
        let node = Node::from(Arc::new(inner));
        node.register_peers(&peer_handler, &foreseen);
        let running = node.spawn_to_end(upkeep::background_tasks::run(node.inner.clone(), errands));
        node.inner.tasks.lock().push(running);
        let taking_up = node.clone();
        *node.inner.startup_task.lock() =
            Some(tokio::spawn(async move { taking_up.start_serving(join).await }));
        Ok(node)
    }

    /// Waits until the machines are open. Only the first call waits; later ones return the present state.
    ///
    /// # Errors
    /// The reason, if they cannot be opened.
    pub async fn opened(&self) -> Result<(), Error> {
        let taking_up = self.inner.startup_task.lock().take();
        let Some(taking_up) = taking_up else { return self.ready() };
        taking_up.await.map_err(|e| Fault::new(format!("taking up the machines panicked: {e}")))?
    }

    /// Waits until this node has fetched and compiled the modules of its machines.
    pub async fn modules_compiled(&self) {
        let is_open = |machine: &Arc<Machine>| !matches!(machine.open, Err(NotOpen::Waiting));
        self.inner.registry.wait(|registry| registry.all().iter().all(is_open).then_some(())).await;
    }

    /// Starts to receive messages of other nodes, and registers their addresses.
    fn register_peers(&self, peer_handler: &NodePeerHandler, foreseen: &Catalog) {
        peer_handler.open(&self.inner);
        if let (Some(net), Some(identity)) = (&self.inner.context.net, self.inner.directory.identity()) {
            for contact in &identity.contacts {
                net.locate(NodeId(contact.node), Some(contact.peer_address.clone()));
            }
        }
        addresses::locate_all(&self.inner, &Catalog::default(), foreseen);
    }

    /// Updates the catalog, opens its machines, and finishes interrupted creations.
    async fn start_serving(&self, join: Option<Join>) -> Result<(), Error> {
        tokio::select! {
            caught_up = self.catch_up() => caught_up?,
            never = addresses::discover(self, join) => match never {},
        }
        if self.inner.catalog_replica.read_state().head.module.is_none() {
            self.propose(GroupId::CATALOG, Operation::create(CATALOG_MODULE, Bytes::new())).await?;
        }
        self.register().await?;
        let mut tasks = vec![self.spawn(self.clone().discard_interrupted_restores())];
        tasks.push(self.spawn_to_end(cluster::reconcile::run(self.inner.clone())));
        tasks.push(self.spawn(self.inner.transfers.clone().expire()));
        tasks.push(self.spawn(self.clone().end_leases()));
        tasks.push(self.spawn(self.clone().raise_version()));
        tasks.push(self.spawn(self.clone().finish_compactions()));
        if self.inner.context.net.is_some() {
            tasks.push(self.spawn(cluster::replication_controller::run(self.inner.clone())));
            tasks.push(self.spawn_to_end(self.clone().advance_counter()));
            tasks.push(self.spawn(self.clone().send_disk_alarms()));
        }
        self.inner.tasks.lock().append(&mut tasks);
        let mut ready = self.inner.ready.subscribe();
        let mut failure = self.inner.context.failure.subscribe();
        tokio::select! {
            _ = ready.wait_for(|ready| *ready) => {}
            _ = failure.wait_for(Option::is_some) => {}
        }
        self.check_alive()?;
        if self.inner.context.net.is_none() {
            // A single node finishes what it began. In a cluster, the leader of the machine's group does.
            let catalog = self.inner.catalog.load_full();
            for record in catalog.machines.values().filter(|record| !record.ready && !record.restoring) {
                self.end_creation(MachineRecord::clone(record)).await;
            }
        }
        Ok(())
    }

    /// Waits until the catalog here has every change that was committed before this call. Retries while there
    /// is no leader: the other nodes may start later.
    async fn catch_up(&self) -> Result<(), Error> {
        loop {
            match self.read_point(GroupId::CATALOG, false).await {
                Ok(point) => return self.inner.catalog_replica.wait_applied(point.index).await,
                Err(Error::Unavailable(why)) => {
                    tracing::info!(why, "waiting for the other nodes of the cluster");
                    // The catalog may have received more addresses meanwhile.
                    addresses::locate_all(&self.inner, &Catalog::default(), &self.inner.catalog.load());
                    self.check_alive()?;
                    if *self.inner.stopping.borrow() {
                        return Err(Error::Unavailable("the node is stopping".into()));
                    }
                }
                Err(why) => return Err(why),
            }
        }
    }

    /// Registers this start in the catalog, with the node's addresses, version and rollback counter.
    async fn register(&self) -> Result<(), Error> {
        self.update_own_record().await?;
        let inner = self.inner.clone();
        let note = move || inner.directory.mark_run_known();
        background::blocking("recording in the data directory that the start is registered", note).await??;
        Ok(())
    }

    async fn update_own_record(&self) -> Result<(), Error> {
        let net = self.inner.context.net.as_deref();
        let mut own =
            cluster::members::record(cluster::join::introduction(&self.inner.config, self.id(), net));
        if let Some(age) = net.map(Net::age) {
            (own.age, own.life) = (age.age, age.life);
        }
        let known = self.inner.catalog.load().nodes.get(&self.id()).cloned();
        let told = |node: &NodeRecord| {
            let clients = (node.client_address.clone(), node.etcd_address.clone());
            (node.peer_address.clone(), clients, node.version.clone(), node.age, node.life)
        };
        if known.is_some_and(|known| told(&known) == told(&own)) {
            return Ok(());
        }
        loop {
            match self.change_catalog(Change::AddNode(own.clone())).await {
                // Adding a node twice does no harm, so an unknown outcome is retried too.
                Err(why @ (Error::Unavailable(_) | Error::NotLeader { .. } | Error::Unknown(_)))
                    if !*self.inner.stopping.borrow() =>
                {
                    self.check_alive()?;
                    tracing::info!(%why, "cannot register this start in the catalog; retrying");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                told => return told.map(drop),
            }
        }
    }

    /// Waits until the node has stopped serving because this computer failed, and returns the fault.
    pub async fn failed(&self) -> Fault {
        let mut failure = self.inner.context.failure.subscribe();
        match failure.wait_for(Option::is_some).await.map(|fault| fault.clone()) {
            Ok(Some(fault)) => fault,
            _ => Fault::new("the node was dropped"),
        }
    }

    /// Shuts the node down: transfers its leaderships to other nodes, waits for requests in flight, makes a
    /// last checkpoint and closes everything. Later requests fail with an error that says that they were not
    /// done. The data directory is free once the last clone of the node is dropped and its calls have
    /// returned.
    ///
    /// Commands in the log are applied first, but after five seconds running guests are interrupted; the next
    /// start applies the rest. [`shutdown_within`](Node::shutdown_within) waits longer, or not at all.
    pub async fn shutdown(&self) {
        self.shutdown_within(SHUTDOWN_PATIENCE).await;
    }

    /// Shuts the node down, but waits up to `patience` for requests and running guests.
    pub async fn shutdown_within(&self, patience: Duration) {
        let clock = Clock::start();
        let left = || patience.saturating_sub(Duration::from_nanos(clock.elapsed_ns()));
        self.hand_over_within(left()).await;
        self.close_door();
        if self.inner.context.failure().is_none() {
            // For commands that are still running after the timeout, the outcome is unknown.
            let _ = tokio::time::timeout(left(), self.inner.request_tracker.wait_idle()).await;
        }
        let patience = left();
        self.inner.stopping.send_replace(true);
        self.end_watches();
        let stopped = self.stop_all();
        tokio::pin!(stopped);
        if tokio::time::timeout(patience, &mut stopped).await.is_err() {
            let waited_ms = patience.as_millis() as u64;
            tracing::warn!(
                waited_ms,
                "shutdown timed out: interrupting guest code; its batch is replayed at the next start"
            );
            self.inner.context.interrupted.store(true, Ordering::Release);
            self.inner.module_cache.interrupt();
            stopped.await;
        }
    }

    async fn stop_all(&self) {
        let taking_up = self.inner.startup_task.lock().take();
        if let Some(taking_up) = taking_up {
            taking_up.abort();
        }
        let tasks = std::mem::take(&mut *self.inner.tasks.lock());
        for task in tasks {
            if let Err(panic) = task.await {
                tracing::error!(%panic, "a task of the node panicked");
            }
        }
        self.inner.transfers.end_all();
        if let Some(net) = &self.inner.context.net {
            net.shutdown().await;
        }
        let threads = self.inner.threads.lock().take();
        if let Some(threads) = threads
            && let Err(panic) = background::blocking("stopping the threads", move || threads.stop()).await
        {
            tracing::error!(%panic, "cannot stop the node's threads");
        }
    }

    /// The node's version, uptime, machines and modules.
    pub fn status(&self) -> NodeStatus {
        let catalog = self.inner.catalog.load();
        NodeStatus {
            node: self.id(),
            name: self.inner.config.name.clone(),
            version: env!("CARGO_PKG_VERSION"),
            engine: self.inner.module_cache.fingerprint().to_owned(),
            uptime: Duration::from_nanos(self.inner.context.clock.elapsed_ns()),
            data_dir: self.inner.directory.root().to_owned(),
            machines: self.machines(),
            modules: catalog.modules.len(),
            cluster_version: catalog.version(),
            outdated_machines: modules::outdated_machines(&catalog),
        }
    }

    /// The node's metrics in the Prometheus text format.
    pub async fn metrics(&self) -> String {
        let report = self.report().await;
        let queued = self.inner.context.watch_budget.bytes();
        self.inner.context.metrics.watch_queue_bytes.set(queued as i64);
        let peers = self.inner.context.net.as_ref().map(|net| net.counters()).unwrap_or_default();
        self.update_health_metrics();
        self.inner.context.metrics.text(&report, &peers, self.machine_usage())
    }

    /// Counts a request of a client that failed with this gRPC code.
    pub(crate) fn count_client_error(&self, code: String) {
        self.inner.context.metrics.client_errors.get_or_create(&[("code", code)]).inc();
    }
}
