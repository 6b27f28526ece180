//! Compares, explains and repairs replicas that differ from each other. Every replica also compares its
//! hash as it applies entries: see `replica::consistency_check`.
//!
//! # Layout
//! - `verify`: compares the replicas of a machine on demand
//! - `vote`: collects the hashes of the voters; `tally`: counts them
//! - `review`: votes regularly, and halts, resumes or waits; `break_tie`: lets an operator decide
//! - `majority`: confirms a hash for a backup
//! - `explain`: finds where a halted replica diverged
//! - `reseed`: rebuilds it from the leader's state

mod break_tie;
mod explain;
mod majority;
mod reseed;
mod review;
mod tally;
mod verify;
mod vote;

use std::sync::Arc;

use super::base::Base;
use super::config::NodeConfig;
use super::local_catalog::LocalCatalog;
use super::modules::Modules;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use super::router::Router;
use crate::id::NodeId;
use crate::storage::directory::Directory;

/// Verifies, explains and reseeds the replicas of machines.
pub(in crate::node) struct ConsistencyChecker {
    id: NodeId,
    config: Arc<NodeConfig>,
    directory: Arc<Directory>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    router: Arc<Router>,
    modules: Arc<Modules>,
}

impl ConsistencyChecker {
    pub fn new(base: &Base, router: &Arc<Router>, modules: &Arc<Modules>) -> ConsistencyChecker {
        ConsistencyChecker {
            id: base.id,
            config: base.config.clone(),
            directory: base.directory.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            router: router.clone(),
            modules: modules.clone(),
        }
    }
}
