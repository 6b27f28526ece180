//! Uploads modules to the cluster, and finds them.
//!
//! # Layout
//! - `cache`: checks, stores, compiles and loads modules; `components`: the modules of one machine
//! - `replication`: copies modules to a majority before the catalog names them, and fetches missing ones

pub(in crate::node) mod cache;
pub(in crate::node) mod components;
pub(in crate::node) mod replication;

use std::sync::LazyLock;

use bytes::Bytes;

use super::Node;
use crate::catalog::{Catalog, Change, MachineRecord, ModuleRecord};
use crate::error::Error;
use crate::id::{Digest, LogTime};
use crate::node::background;
use crate::node::types::{ModuleInfo, Push, World};

/// The component of `builtin:kv`.
const BUILTIN_KV: &[u8] = include_bytes!("../../../embedded/kv.component.wasm");

/// The label of its modules, of all releases.
const BUILTIN_KV_LABEL: &str = "builtin:kv";

/// Whether `module` is the `builtin:kv` of this release.
pub(in crate::node) fn is_builtin_kv(module: Digest) -> bool {
    static PRESENT: LazyLock<Digest> = LazyLock::new(|| Digest::of(BUILTIN_KV));
    module == *PRESENT
}

/// The names of machines of `builtin:kv` that run the component of another release.
pub(in crate::node) fn outdated_machines(catalog: &Catalog) -> Vec<String> {
    let is_outdated = |machine: &MachineRecord| {
        let module = machine.module().ok().filter(|&module| !is_builtin_kv(module));
        let record = module.and_then(|module| catalog.modules.get(&module));
        record.is_some_and(|record| record.label == BUILTIN_KV_LABEL)
    };
    let outdated = catalog.machines.values().filter(|machine| is_outdated(machine));
    outdated.map(|machine| machine.name.clone()).collect()
}

/// Modules.
impl Node {
    /// Uploads a module: checks it, stores it on a majority of the nodes, compiles it and adds it to the
    /// catalog. The digest in the answer is that of the component. It differs from the given one if a core
    /// module was sent.
    pub async fn push_module(&self, push: Push) -> Result<ModuleInfo, Error> {
        self.check_alive()?;
        self.check_disks()?;
        let (inner, label) = (self.inner.clone(), push.label);
        let take = move || inner.module_cache.take(push.digest, push.bytes);
        let taken = background::blocking("storing a module", take).await??;
        self.check_version(taken.needed_version, "modules that import `identity`").await?;
        self.replicate_module(taken.digest).await?;
        self.wait_compiled(taken.digest).await;
        let record = ModuleRecord {
            digest: taken.digest.0.to_vec(),
            bytes: taken.bytes,
            resident: taken.world == World::Resident,
            label,
            pushed_ms: 0,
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
        let digest = Digest::of(BUILTIN_KV);
        if self.inner.catalog.load().modules.contains_key(&digest) {
            return Ok(digest);
        }
        let push = Push { digest, label: BUILTIN_KV_LABEL.into(), bytes: Bytes::from_static(BUILTIN_KV) };
        Ok(self.push_module(push).await?.digest)
    }

    /// Whether a machine runs `builtin:kv`, of any release.
    pub fn is_kv(&self, machine: &str) -> bool {
        let catalog = self.inner.catalog.load();
        let module = catalog.machines.get(machine).and_then(|machine| machine.module().ok());
        let module = module.and_then(|module| catalog.modules.get(&module));
        module.is_some_and(|module| module.label == BUILTIN_KV_LABEL)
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
            label: record.label.clone(),
            pushed: LogTime(record.pushed_ms),
            compiled: self.inner.module_cache.is_compiled(digest),
        }
    }
}
