//! The methods of [`Node`] for its status, health and metrics.

use std::sync::Arc;
use std::time::Duration;

use super::Node;
use crate::error::Error;
use crate::id::{GroupId, NodeId};
use crate::messages::{HealthCheck, NodeOverview, NodeReport, NodeStatus, ReplicaLog};
use crate::node::ClusterClock;
use crate::node::module_cache::builtin;
use crate::node::modules::DAMAGED_CODE;
use crate::storage::damage::{NEXT_START, is_read_error};
use crate::storage::space::DiskSpace;
use crate::tls::TlsServer;

/// Status, health and metrics.
impl Node {
    /// The node's version, uptime, machines and modules.
    pub fn status(&self) -> NodeStatus {
        let catalog = self.parts.base.catalog.load();
        NodeStatus {
            node: self.id(),
            name: self.parts.base.config.name.clone(),
            version: env!("CARGO_PKG_VERSION"),
            engine: self.parts.base.module_cache.fingerprint().to_owned(),
            uptime: Duration::from_nanos(self.parts.base.context.clock.elapsed_ns()),
            data_dir: self.parts.base.directory.root().to_owned(),
            machines: self.machines(),
            modules: catalog.modules.len(),
            cluster_version: catalog.version(),
            outdated_machines: builtin::outdated_machines(&catalog),
        }
    }

    /// Runs all health checks.
    pub fn checks(&self) -> Vec<HealthCheck> {
        self.parts.health.checks()
    }

    /// The node's metrics in the Prometheus text format.
    pub async fn metrics(&self) -> String {
        self.parts.reports.metrics().await
    }

    /// Fails if this node reaches neither a majority of the cluster nor a leader. An election alone is no
    /// failure.
    #[doc(hidden)]
    pub fn check_majority(&self) -> Result<(), Error> {
        self.parts.health.check_majority()
    }

    /// The bytes that temporary files may take before the disk counts as nearly full. Blocks.
    pub(crate) fn spare_disk_bytes(&self) -> u64 {
        let base = &self.parts.base;
        DiskSpace::of(base.directory.root()).map_or(u64::MAX, |space| {
            space.free_bytes.saturating_sub(2 * base.config.disk_free_bytes_min.min(space.total_bytes / 4))
        })
    }

    /// Fails if the disk has stalled, or is much slower than those of the other nodes.
    pub(crate) fn check_disk(&self) -> Result<(), Error> {
        self.parts.health.check_disk()
    }

    /// Runs an administrative change, unless it would wait for a slow disk that other nodes do not have.
    pub(crate) async fn unless_disk_is_slow<T>(&self, change: impl Future<Output = T>) -> Result<T, Error> {
        self.parts.router.unless_disk_is_slow(change).await
    }

    /// Fails if this node has stopped serving, or if its slow disk may keep changes from its catalog.
    pub(crate) fn check_catalog_current(&self) -> Result<(), Error> {
        self.parts.router.check_catalog_current()
    }

    /// Whether a write to the log has taken `time`, while most other nodes have no such trouble.
    pub(crate) fn has_stalled_alone(&self, time: Duration) -> bool {
        let context = &self.parts.base.context;
        context.vitals.is_slow() && Duration::from_millis(context.log.disk_speed().pending_ms) >= time
    }

    /// The time of day that a majority of the nodes confirms.
    pub(crate) fn cluster_clock(&self) -> &Arc<ClusterClock> {
        &self.parts.base.context.cluster_clock
    }

    /// Whether another start can end the fault with this text: a damaged state or compiled code, or a read
    /// error.
    #[doc(hidden)]
    pub fn heals_at_start(fault: &str) -> bool {
        fault.contains(NEXT_START) || fault.contains(DAMAGED_CODE) || is_read_error(fault)
    }

    /// The nodes whose disk is full, as far as they can reach this one.
    #[doc(hidden)]
    pub fn full_disks(&self) -> Vec<NodeId> {
        self.parts.router.full_disks()
    }

    /// All nodes of the cluster, by name, each with its own report.
    #[doc(hidden)]
    pub async fn survey(&self) -> Vec<NodeOverview> {
        self.parts.reports.survey().await
    }

    /// The report of this node.
    #[doc(hidden)]
    pub async fn report(&self) -> NodeReport {
        self.parts.reports.report().await
    }

    /// The state of this node's replica in the log of its group.
    ///
    /// # Errors
    /// `Unavailable` if the replica is not open here.
    #[doc(hidden)]
    pub async fn replica_log(&self, group: GroupId) -> Result<ReplicaLog, Error> {
        self.parts.reports.replica_log(group).await
    }

    /// Adds a port for clients to those whose certificates are checked.
    pub(crate) fn monitor_tls(&self, port: Arc<TlsServer>) {
        self.parts.health.monitor_tls(port);
    }

    /// Counts a request of a client that failed with this gRPC code.
    pub(crate) fn count_client_error(&self, code: String) {
        self.parts.base.context.metrics.client_errors.get_or_create(&[("code", code)]).inc();
    }
}
