//! The handles that the features of a node are built from.

use std::sync::Arc;

use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::module_cache::ModuleCache;
use super::peers::Peers;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use crate::id::NodeId;
use crate::storage::directory::Directory;

/// The settings, the storage and the parts below the router. No feature holds it: each keeps the handles
/// that it needs, and no others.
pub(in crate::node) struct Base {
    pub id: NodeId,
    pub config: Arc<NodeConfig>,
    pub directory: Arc<Directory>,
    pub context: Arc<NodeContext>,
    pub registry: Arc<Registry>,
    pub module_cache: Arc<ModuleCache>,
    pub catalog: Arc<LocalCatalog>,
    pub lifecycle: Arc<Lifecycle>,
    pub peers: Arc<Peers>,
}
