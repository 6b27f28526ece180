//! Operations for the single node of `statehouse module dev`, which gets a new module at every save.
//!
//! Must never remove a module that a machine runs, or that a restart needs to replay the log.

use std::collections::BTreeSet;

use super::Node;
use crate::catalog::RemoveModule;
use crate::error::Error;
use crate::id::{ClusterVersion, Digest, GroupId};
use crate::machine::batch::Operation;
use crate::messages::{ModuleInfo, Push};
use crate::node::background;
use crate::node::base::Base;
use crate::node::replica::machine::QueryExecutor;
use crate::node::upkeep::{checkpoint, resident_snapshots};
use crate::wasm::compile::LocalCompiler;

/// Development.
impl Node {
    /// Compiles later uploads with the user's cache, which has the code of their builds. The first call
    /// counts.
    #[doc(hidden)]
    pub fn use_local_compiler(&self, compiler: LocalCompiler) {
        self.parts.base.module_cache.local_compiler.get_or_init(|| compiler);
    }

    /// Uploads a component together with its compiled `code`, so that the node does not compile it again. The
    /// code is native, and must come from this program's compiler.
    #[doc(hidden)]
    pub async fn push_compiled(&self, push: Push, code: Vec<u8>) -> Result<ModuleInfo, Error> {
        // In a directory of an earlier release, the version rises a moment after the start.
        self.parts.base.catalog.check_version(ClusterVersion::NEWEST, "machines in development").await?;
        let (cache, digest) = (self.parts.base.module_cache.clone(), push.digest);
        let _used = cache.begin_use(digest, None);
        background::blocking("storing compiled code", move || cache.put_compiled(digest, &code)).await??;
        self.push_module(push).await
    }

    /// Removes the modules with this label that no machine runs.
    ///
    /// # Errors
    /// `FailedPrecondition` on a node with peers, whose replicas may be behind; the error of a resident
    /// machine that cannot be saved.
    #[doc(hidden)]
    pub async fn remove_unused_modules(&self, label: &str) -> Result<(), Error> {
        if self.parts.base.context.net.is_some() {
            return Err(Error::FailedPrecondition("only a node without peers can remove modules".into()));
        }
        let used: BTreeSet<Digest> = self.machines().iter().map(|machine| machine.module).collect();
        let catalog = self.parts.base.catalog.load_full();
        let modules = catalog.modules.iter();
        let unused = modules.filter(|(digest, record)| record.label == label && !used.contains(digest));
        let unused: Vec<Digest> = unused.map(|(digest, _)| *digest).collect();
        if unused.is_empty() {
            return Ok(());
        }
        let parts = self.parts.clone();
        background::blocking("saving the machines", move || save_machines(&parts.base)).await??;
        for module in unused {
            let removal = Operation::command(RemoveModule::command(module));
            self.parts.router.propose(&self.requester, GroupId::CATALOG, removal).await?;
        }
        self.parts.router.catch_up().await?;
        // The catalog keeps a module that a client has begun to use meanwhile.
        self.parts.modules.remove_deleted_files().await
    }
}

/// Makes the present state of every machine durable, so that nothing replays earlier entries. Blocks.
fn save_machines(base: &Base) -> Result<(), Error> {
    for machine in base.registry.all().iter() {
        let open = machine.serving()?;
        // Waits until the batch that is being applied is written.
        drop(open.replica.applier());
        if let QueryExecutor::Resident(resident) = &open.queries {
            resident_snapshots::save(&base.context, &base.registry, open, resident)?;
            resident.reset_reader();
        }
    }
    Ok(checkpoint::checkpoint(&base.context, &base.registry)?)
}
