//! The state of a running node.
//!
//! The files of this folder add methods to [`Node`], each for its own topic.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use super::backups::transfers::Transfers;
use super::config::NodeConfig;
use super::leases::recent_renewals::RecentRenewals;
use super::leases::renewal_batch::RenewalBatcher;
use super::modules::cache::ModuleCache;
use super::replica::Replica;
use super::replica::context::NodeContext;
use super::replica::open::StartupState;
use super::replica::registry::Registry;
use super::request_tracker::{RequestGuard, RequestTracker};
use super::requests::usage::UserUsage;
use super::threads::Threads;
use super::upkeep::machine_gc::Removal;
use super::watches::limits::WatchLimits;
use crate::catalog::Catalog;
use crate::error::Error;
use crate::id::NodeId;
use crate::storage::directory::Directory;
use crate::thread_safe::thread_safe;
use crate::tls::TlsServer;

/// A running node. Clones share the same node.
#[derive(Clone)]
pub struct Node {
    pub(super) inner: Arc<Inner>,
    /// The user whose requests come through this handle. Machines can ask for the name.
    pub(super) user: Option<Arc<str>>,
}

thread_safe!(Node: inner, user);

impl From<Arc<Inner>> for Node {
    fn from(inner: Arc<Inner>) -> Node {
        Node { inner, user: None }
    }
}

impl Node {
    /// A handle for requests of this user.
    pub fn for_user(&self, user: Arc<str>) -> Node {
        Node { inner: self.inner.clone(), user: Some(user) }
    }

    /// The user of this handle; empty if there is none.
    pub(super) fn user_name(&self) -> &str {
        self.user.as_deref().unwrap_or_default()
    }
}

/// The state that all clones of a [`Node`] share.
pub(super) struct Inner {
    pub(super) config: NodeConfig,
    pub(super) directory: Directory,
    pub(super) context: Arc<NodeContext>,
    pub(super) module_cache: Arc<ModuleCache>,
    pub(super) registry: Arc<Registry>,
    pub(super) removal: Arc<Removal>,
    /// The node's copy of the catalog, as of its last applied batch.
    pub(super) catalog: Arc<ArcSwap<Catalog>>,
    pub(super) catalog_changes: Arc<watch::Sender<u64>>,
    /// The revision of the rules for users in the catalog.
    pub(super) rules_changes: Arc<watch::Sender<u64>>,
    pub(super) catalog_replica: Arc<Replica>,
    pub(super) startup_state: Mutex<StartupState>,
    pub(super) threads: Mutex<Option<Threads>>,
    /// The startup task, which opens the machines.
    pub(super) startup_task: Mutex<Option<JoinHandle<Result<(), Error>>>>,
    /// Whether the machines of the catalog were opened.
    pub(super) ready: watch::Sender<bool>,
    /// Whether the first machine of a new cluster is being created.
    pub(super) creating_first_machine: watch::Sender<bool>,
    /// The ports for clients that have TLS, for the health checks.
    pub(super) tls_ports: Mutex<Vec<Arc<TlsServer>>>,
    /// Background tasks, which end when `stopping` is set.
    pub(super) tasks: Mutex<Vec<JoinHandle<()>>>,
    pub(super) stopping: watch::Sender<bool>,
    /// Tracks requests in flight, so that shutdown can wait for them.
    pub(super) request_tracker: RequestTracker,
    pub(super) long_queries: Semaphore,
    pub(super) watch_limits: WatchLimits,
    pub(super) user_usage: UserUsage,
    pub(super) renewals: RenewalBatcher,
    pub(super) renewed: RecentRenewals,
    /// Whether leases are kept beyond their end, because their holders cannot reach this node.
    pub(super) is_expiry_paused: AtomicBool,
    pub(super) transfers: Transfers,
}

thread_safe!(Inner: config, directory, context, module_cache, registry, removal, catalog, catalog_changes,
    rules_changes, catalog_replica, startup_state, threads, startup_task, ready, creating_first_machine,
    tls_ports, tasks, stopping, request_tracker, long_queries, watch_limits, user_usage, renewals, renewed,
    is_expiry_paused, transfers);

impl Inner {
    /// This node's id.
    pub(super) fn id(&self) -> NodeId {
        self.directory.node().unwrap_or_default()
    }
}

impl Node {
    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.inner.id()
    }

    /// Wraps a background task, so that a health check fails if it panics.
    pub(crate) fn supervised<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        self.inner.context.metrics.health.dead_tasks.supervise(task)
    }

    /// Spawns a [supervised](Node::supervised) task that is dropped when the node stops, so that it keeps
    /// nothing of the node alive.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let mut stopping = self.inner.stopping.subscribe();
        let task = self.supervised(task);
        tokio::spawn(async move {
            tokio::select! {
                () = task => {}
                _ = stopping.wait_for(|stopping| *stopping) => {}
            }
        })
    }

    /// Spawns a [supervised](Node::supervised) task that ends by itself after the node has begun to stop.
    pub(super) fn spawn_to_end(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.supervised(task))
    }

    /// Fails unless the node serves requests.
    pub fn ready(&self) -> Result<(), Error> {
        self.check_alive()?;
        if *self.inner.ready.borrow() {
            Ok(())
        } else {
            let text = "the node is starting: it replays its log, or waits for the other nodes of its \
                cluster";
            Err(Error::Unavailable(text.into()))
        }
    }

    /// Counts a request as in flight. Fails if the node has failed or is stopping.
    pub(super) fn enter(&self) -> Result<RequestGuard<'_>, Error> {
        self.check_alive()?;
        self.inner.request_tracker.enter()
    }

    /// Fails if the node has stopped serving because this computer failed.
    pub(super) fn check_alive(&self) -> Result<(), Error> {
        match self.inner.context.failure() {
            None => Ok(()),
            Some(fault) => Err(Error::Fault(fault)),
        }
    }
}
