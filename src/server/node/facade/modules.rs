//! The methods of [`Node`] for modules.

use std::sync::Arc;

use super::Node;
use crate::error::Error;
use crate::id::Digest;
use crate::interface::Interface;
use crate::messages::{ModuleInfo, Push};
use crate::node::modules::{Deletion, DeletionReport};
use crate::tables::Description;

/// Modules.
impl Node {
    /// Uploads a module: checks it, stores it on a majority of the nodes, compiles it and adds it to the
    /// catalog. The digest in the answer is that of the component. It differs from the given one if a core
    /// module was sent. Labels that begin with `builtin:` are reserved.
    ///
    /// # Examples
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example(node: statehouse::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use statehouse::{Digest, Push};
    ///
    /// let bytes = std::fs::read("notes.component.wasm")?;
    /// let push = Push { digest: Digest::of(&bytes), label: "notes".into(), bytes: bytes.into() };
    /// let module = node.push_module(push).await?;
    /// println!("uploaded {}", module.digest);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn push_module(&self, push: Push) -> Result<ModuleInfo, Error> {
        self.parts.modules.push_module(&self.requester, push).await
    }

    /// The digest of a built-in module, which is uploaded at its first use. The only one is `kv`.
    pub async fn builtin(&self, name: &str) -> Result<Digest, Error> {
        self.parts.modules.builtin(&self.requester, name).await
    }

    /// All modules, by digest.
    pub fn modules(&self) -> Vec<ModuleInfo> {
        self.parts.modules.modules()
    }

    /// One module. Updates the catalog first if the module is not known here: it may just have been pushed to
    /// another node.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` if the module is not known here and the catalog has no leader.
    pub async fn find_module(&self, digest: Digest) -> Result<ModuleInfo, Error> {
        self.parts.modules.find_module(digest).await
    }

    /// One module, as this node knows it.
    #[doc(hidden)]
    pub fn module(&self, digest: Digest) -> Result<ModuleInfo, Error> {
        self.parts.modules.module(digest)
    }

    /// Deletes those of the modules that no machine, history or log needs.
    pub(crate) async fn delete_modules(&self, deletion: Deletion) -> Result<DeletionReport, Error> {
        self.parts.modules.delete_modules(&self.requester, deletion).await
    }

    /// The interface of a machine; `None` if it has no types. Cheap after the first call for a module, also
    /// without a replica here. For a moment after an upgrade through another node, it may be the former one.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` if the machine is being created, or its module cannot be fetched.
    #[doc(hidden)]
    pub async fn interface(&self, machine: &str) -> Result<Option<Arc<Interface>>, Error> {
        self.parts.modules.interface(machine).await
    }

    /// Like [`interface`](Self::interface), but reflects every upgrade that was acknowledged before the call.
    /// Costs a linearizable read of the catalog.
    pub(crate) async fn confirmed_interface(&self, machine: &str) -> Result<Option<Arc<Interface>>, Error> {
        self.parts.modules.confirmed_interface(machine).await
    }

    /// The description of a machine's tables, if it has one. Costs a linearizable read of the catalog.
    pub(crate) async fn table_description(&self, machine: &str) -> Result<Option<Arc<Description>>, Error> {
        self.parts.modules.machine_description(machine).await
    }

    /// The reason that clients get for a refusal, if it comes from an index or a count of the machine.
    pub(crate) async fn refusal_reason(&self, machine: &str, code: u32) -> Option<&'static str> {
        self.parts.modules.refusal_reason(machine, code).await
    }

    /// Fails with `FailedPrecondition` if an upgrade to `module` would break the clients of a typed machine.
    pub(crate) async fn check_compatible(&self, machine: &str, module: Digest) -> Result<(), Error> {
        self.parts.modules.check_compatible(machine, module).await
    }

    /// The interface of a module that no machine needs to run yet.
    pub(crate) async fn module_interface(&self, module: Digest) -> Result<Option<Arc<Interface>>, Error> {
        self.parts.modules.module_interface(module).await
    }
}
