//! Keeps a node with a bad disk, clock or link from harming its machines.
//!
//! # Layout
//! - `probes`: asks the other nodes for their clocks and disks
//! - `slow_disk`: hands over the leaderships while this node's disk is slow
//! - `machine_time`: takes machines to the cluster's time
//! - `streams`: ends the watches and live queries of replicas that cannot follow their leaders

mod machine_time;
mod probes;
mod slow_disk;
mod streams;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::base::Base;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use super::router::Router;
use crate::id::NodeId;

/// The pause between two rounds of each task.
const ROUND: Duration = Duration::from_millis(500);

/// The groups that a task changes at the same time.
const AT_A_TIME: usize = 64;

/// Runs those tasks.
pub(in crate::node) struct Supervision {
    id: NodeId,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    /// The voting nodes by the end of the catalog's log, until the catalog has caught up.
    first_voters: Mutex<Option<Vec<NodeId>>>,
}

impl Supervision {
    pub fn new(base: &Base, router: &Arc<Router>) -> Supervision {
        Supervision {
            id: base.id,
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            first_voters: Mutex::default(),
        }
    }

    fn now_ms(&self) -> u64 {
        self.context.clock.now().monotonic_ms
    }
}
