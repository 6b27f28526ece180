//! Operations for the single node of `statehouse module dev`, which gets a new module at every save.
//!
//! Must never remove a module that a machine runs, or that a restart needs to replay the log.

use std::collections::BTreeSet;

use super::background;
use super::inner::{Inner, Node};
use super::replica::machine::QueryExecutor;
use super::types::{ModuleInfo, Push};
use super::upkeep::{checkpoint, resident_snapshots};
use crate::catalog::RemoveModule;
use crate::error::Error;
use crate::id::{ClusterVersion, Digest, GroupId};
use crate::machine::batch::Operation;

/// Development.
impl Node {
    /// Uploads a component together with its compiled `code`, so that the node does not compile it again. The
    /// code is native, and must come from this program's compiler.
    pub(crate) async fn push_compiled(&self, push: Push, code: Vec<u8>) -> Result<ModuleInfo, Error> {
        // A machine that is created in the first moments of a cluster would keep the first release's rules.
        self.check_version(ClusterVersion::NEWEST, "machines in development").await?;
        let (cache, digest) = (self.inner.module_cache.clone(), push.digest);
        background::blocking("storing compiled code", move || cache.put_compiled(digest, &code)).await??;
        self.push_module(push).await
    }

    /// Removes the modules with this label that no machine runs.
    ///
    /// # Errors
    /// `FailedPrecondition` on a node with peers, whose replicas may be behind; the error of a resident
    /// machine that cannot be saved.
    pub(crate) async fn remove_unused_modules(&self, label: &str) -> Result<(), Error> {
        if self.inner.context.net.is_some() {
            return Err(Error::FailedPrecondition("only a node without peers can remove modules".into()));
        }
        let used: BTreeSet<Digest> = self.machines().iter().map(|machine| machine.module).collect();
        let catalog = self.inner.catalog.load_full();
        let modules = catalog.modules.iter();
        let unused = modules.filter(|(digest, record)| record.label == label && !used.contains(digest));
        let unused: Vec<Digest> = unused.map(|(digest, _)| *digest).collect();
        if unused.is_empty() {
            return Ok(());
        }
        self.check_version(RemoveModule::VERSION, "removals of modules").await?;
        let inner = self.inner.clone();
        background::blocking("saving the machines", move || save_machines(&inner)).await??;
        for module in unused {
            self.propose(GroupId::CATALOG, Operation::command(RemoveModule::command(module))).await?;
            self.catch_up().await?;
            // The catalog keeps a module that a client has begun to use meanwhile.
            if !self.inner.catalog.load().modules.contains_key(&module) {
                let cache = self.inner.module_cache.clone();
                background::blocking("removing a module", move || cache.remove(module)).await??;
            }
        }
        Ok(())
    }
}

/// Makes the present state of every machine durable, so that nothing replays earlier entries. Blocks.
fn save_machines(inner: &Inner) -> Result<(), Error> {
    for machine in inner.registry.all().iter() {
        let open = machine.serving()?;
        // Waits until the batch that is being applied is written.
        drop(open.replica.applier());
        if let QueryExecutor::Resident(resident) = &open.queries {
            resident_snapshots::save(&inner.context, &inner.registry, open, resident)?;
            resident.reset_reader();
        }
    }
    Ok(checkpoint::checkpoint(&inner.context, &inner.registry)?)
}
