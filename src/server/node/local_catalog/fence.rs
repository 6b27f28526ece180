//! Decides whether this node obeys a fence.
//!
//! A fence in the catalog binds all nodes, and lasts. One that this node has only sighted in its location
//! binds it at once, also while the catalog lacks a majority or the version for fences.

use std::sync::Arc;

use super::LocalCatalog;
use crate::error::Error;
use crate::messages::backup::Fence;

impl LocalCatalog {
    /// Records the fence that the node's location has for this cluster, or that it has none.
    pub fn note_sighted_fence(&self, fence: Option<Fence>) {
        self.sighted_fence.store(fence.map(Arc::new));
    }

    /// That fence, unless an operator has lifted it.
    pub fn sighted_fence(&self) -> Option<Fence> {
        let sighted = self.sighted_fence.load().as_deref().copied();
        sighted.filter(|fence| self.current.load().succession.lifted != Some(*fence))
    }

    /// Fails if another cluster continues the history of this one.
    pub fn check_unfenced(&self) -> Result<(), Error> {
        let Some(fence) = self.current.load().succession.fence.or_else(|| self.sighted_fence()) else {
            return Ok(());
        };
        Err(Error::FailedPrecondition(format!(
            "this cluster is fenced, because the cluster {:016x} continues its history: use that one. Only \
             if that is a mistake, stop that cluster for good, and run `statehouse cluster unfence`",
            fence.successor
        )))
    }
}
