//! Uploads modules to the cluster, and finds them.
//!
//! # Layout
//! - `builtin`: recognizes `builtin:kv`
//! - `cache`: checks, stores, compiles and loads modules; `components`: the modules of one machine
//! - `compilation`: compiles modules ahead of their use, and waits for other nodes to do so
//! - `interfaces`: the interfaces of typed machines
//! - `replication`: copies modules to a majority before the catalog names them, and fetches missing ones

mod builtin;
pub(in crate::node) mod cache;
mod compilation;
pub(in crate::node) mod components;
mod interfaces;
pub(in crate::node) mod replication;

use bytes::Bytes;

pub(in crate::node) use self::builtin::{is_builtin_kv, is_kv, kv_modules, outdated_machines};
pub(in crate::node) use self::compilation::Quorum;
use super::Node;
use crate::catalog::{Change, ModuleRecord};
use crate::error::Error;
use crate::id::{ClusterVersion, Digest, LogTime};
use crate::node::background;
use crate::node::types::{ModuleInfo, Push, World};
use crate::wasm::validate;

/// Modules.
impl Node {
    /// Uploads a module: checks it, stores it on a majority of the nodes, compiles it and adds it to the
    /// catalog. The digest in the answer is that of the component. It differs from the given one if a core
    /// module was sent. Labels that begin with `builtin:` are reserved.
    pub async fn push_module(&self, push: Push) -> Result<ModuleInfo, Error> {
        builtin::check_label(&push.label, push.digest)?;
        let bytes = push.bytes.clone();
        let interface =
            background::blocking("checking an interface", move || validate::interface(&bytes)).await?;
        interface.map_err(|why| Error::Invalid(why.to_string()))?;
        self.add_module(push).await
    }

    /// Uploads a module with any label and interface, which a backup of an earlier release may have.
    pub(in crate::node) async fn add_module(&self, push: Push) -> Result<ModuleInfo, Error> {
        self.check_alive()?;
        self.check_disks()?;
        let (inner, label) = (self.inner.clone(), push.label);
        let take = move || inner.module_cache.take(push.digest, push.bytes);
        let taken = background::blocking("storing a module", take).await??;
        self.check_version(taken.needed_version, "modules that import `identity`").await?;
        if taken.is_composed {
            self.check_version(ClusterVersion::COMPOSITION, "components with several memories").await?;
        }
        self.replicate_module(taken.digest).await?;
        let nodes = self.other_nodes().into_iter().chain([self.id()]);
        self.wait_compiled(taken.digest, nodes.collect(), Quorum::Majority).await?;
        // Nodes of earlier releases would drop the kind from the record.
        let has_kind = self.inner.catalog.load().version() >= ClusterVersion::OWNERS;
        let record = ModuleRecord {
            digest: taken.digest.0.to_vec(),
            bytes: taken.bytes,
            resident: taken.world == World::Resident,
            label,
            pushed_ms: 0,
            is_kv: has_kind && builtin::is_known_kv(taken.digest),
        };
        self.change_catalog(Change::RegisterModule(record)).await?;
        self.catch_up().await?;
        self.module(taken.digest)
    }

    /// The digest of a built-in module, which is uploaded at its first use. The only one is `kv`.
    pub async fn builtin(&self, name: &str) -> Result<Digest, Error> {
        if name != "kv" {
            return Err(Error::NotFound(format!("no built-in module is called {name:?}; there is `kv`")));
        }
        let digest = Digest::of(builtin::KV);
        if self.inner.catalog.load().modules.contains_key(&digest) {
            return Ok(digest);
        }
        let push = Push { digest, label: builtin::KV_LABEL.into(), bytes: Bytes::from_static(builtin::KV) };
        Ok(self.push_module(push).await?.digest)
    }

    /// Whether a machine runs `builtin:kv`, of any release.
    pub fn is_kv(&self, machine: &str) -> bool {
        let catalog = self.inner.catalog.load();
        let module = catalog.machines.get(machine).and_then(|machine| machine.module().ok());
        module.is_some_and(|module| is_kv(&catalog, module))
    }

    /// All modules, by digest.
    pub fn modules(&self) -> Vec<ModuleInfo> {
        self.inner
            .catalog
            .load()
            .modules
            .iter()
            .map(|(digest, record)| self.module_info(*digest, record))
            .collect()
    }

    /// One module. Updates the catalog first if the module is not known here: it may just have been pushed to
    /// another node.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` if the module is not known here and the catalog has no leader.
    pub async fn find_module(&self, digest: Digest) -> Result<ModuleInfo, Error> {
        self.check_alive()?;
        match self.module(digest) {
            Err(Error::NotFound(_)) if self.inner.context.net.is_some() => {
                self.confirm_catalog().await?;
                self.module(digest)
            }
            known => known,
        }
    }

    /// One module, as this node knows it.
    pub fn module(&self, digest: Digest) -> Result<ModuleInfo, Error> {
        let catalog = self.inner.catalog.load();
        let record = catalog.modules.get(&digest).ok_or_else(|| {
            Error::NotFound(format!("no module {digest}; `statehouse module list` shows those there are"))
        })?;
        Ok(self.module_info(digest, record))
    }

    fn module_info(&self, digest: Digest, record: &ModuleRecord) -> ModuleInfo {
        ModuleInfo {
            digest,
            bytes: record.bytes,
            world: if record.resident { World::Resident } else { World::Stored },
            label: builtin::label(digest, record),
            pushed: LogTime(record.pushed_ms),
            compiled: self.inner.module_cache.is_compiled(digest),
        }
    }
}
