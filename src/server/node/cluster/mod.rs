//! The cluster: its nodes and their addresses, and the membership of the Raft groups.
//!
//! # Layout
//! - [`founding`]: prepares the directory of a new cluster
//! - [`join`]: makes a data directory part of a cluster; `members`: adds, changes and removes nodes
//! - `reconcile`: opens and closes this node's replicas to match the catalog
//! - `replication_controller`: changes groups to what the catalog wants
//! - `stale_directory`: detects nodes with an old copy of their data
//! - `version`: holds the cluster's version after an upgrade, and then raises it
//! - `drain`: transfers leaderships before the node stops

mod drain;
pub mod founding;
pub(in crate::node) mod join;
mod members;
pub(in crate::node) mod reconcile;
pub(in crate::node) mod replication_controller;
pub(in crate::node) mod stale_directory;
pub(in crate::node) mod version;

use std::sync::Arc;

use super::base::Base;
use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::peers::Peers;
use super::replica::context::NodeContext;
use super::router::Router;
use crate::id::NodeId;
use crate::storage::directory::Directory;

/// Changes the nodes of the cluster and its version, and keeps this node's record up to date.
pub(in crate::node) struct ClusterMembership {
    id: NodeId,
    config: Arc<NodeConfig>,
    directory: Arc<Directory>,
    context: Arc<NodeContext>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    peers: Arc<Peers>,
    router: Arc<Router>,
}

impl ClusterMembership {
    pub fn new(base: &Base, router: &Arc<Router>) -> ClusterMembership {
        ClusterMembership {
            id: base.id,
            config: base.config.clone(),
            directory: base.directory.clone(),
            context: base.context.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            peers: base.peers.clone(),
            router: router.clone(),
        }
    }
}
