//! Uploads modules to the cluster, finds them, and deletes them.
//!
//! # Layout
//! - `unloading`: frees the memory of modules that no machine runs; `mapped_code`: checks the others' code
//! - `compilation`: compiles modules ahead of their use, and waits for other nodes to do so
//! - `deletion`: deletes modules; `needs`: finds those that this node's replicas need
//! - `interfaces`: the interfaces and table descriptions of typed machines
//! - `replication`: copies modules to a majority before the catalog names them, and fetches missing ones

mod compilation;
mod deletion;
mod interfaces;
mod mapped_code;
mod needs;
mod replication;
mod unloading;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

pub(in crate::node) use self::mapped_code::DAMAGED_CODE;
use super::background;
use super::base::Base;
use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::module_cache::{ModuleCache, builtin};
use super::peers::Peers;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use super::requester::Requester;
use super::router::Router;
use crate::catalog::{Change, ModuleRecord};
use crate::error::Error;
use crate::id::{Digest, LogTime, NodeId};
use crate::messages::{ModuleInfo, Push, World};
use crate::wasm::validate;

pub(in crate::node) use self::compilation::Quorum;
pub(crate) use self::deletion::{Deletion, DeletionReport};

/// Uploads modules, copies them between nodes, and has them compiled.
pub(in crate::node) struct Modules {
    id: NodeId,
    config: Arc<NodeConfig>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    module_cache: Arc<ModuleCache>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    /// The modules whose files are removed once the catalog lacks them; `None` before the first sweep.
    known: Mutex<Option<BTreeSet<Digest>>>,
}

impl Modules {
    pub fn new(base: &Base, router: &Arc<Router>) -> Modules {
        Modules {
            id: base.id,
            config: base.config.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            module_cache: base.module_cache.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            peers: base.peers.clone(),
            router: router.clone(),
            known: Mutex::default(),
        }
    }

    /// Uploads a module: checks it, stores it on a majority of the nodes, compiles it and adds it to the
    /// catalog.
    pub async fn push_module(
        self: &Arc<Self>,
        requester: &Requester,
        push: Push,
    ) -> Result<ModuleInfo, Error> {
        builtin::check_label(&push.label, push.digest)?;
        let bytes = push.bytes.clone();
        let check = move || validate::interface(&bytes).and_then(|_| validate::description(&bytes));
        let checked = background::blocking("checking an interface", check).await?;
        checked.map_err(|why| Error::Invalid(why.to_string()))?;
        self.add_module(requester, push).await
    }

    /// Uploads a module with any label and interface, which a backup of an earlier release may have.
    pub async fn add_module(
        self: &Arc<Self>,
        requester: &Requester,
        push: Push,
    ) -> Result<ModuleInfo, Error> {
        self.lifecycle.check_alive()?;
        self.router.check_disks()?;
        let (modules, label, urgency) = (self.clone(), push.label, self.urgency());
        let store = move || modules.module_cache.store(push.digest, push.bytes, urgency);
        let stored = background::blocking("storing a module", store).await??;
        if let Some(import) = stored.newest_import {
            let message = format!("modules that import `{}`", import.name);
            self.catalog.check_version(import.since, &message).await?;
        }
        self.replicate_module(stored.digest).await?;
        let nodes = self.peers.other_nodes().into_iter().chain([self.id]);
        self.wait_compiled(stored.digest, nodes.collect(), Quorum::Majority).await?;
        let record = ModuleRecord {
            digest: stored.digest.0.to_vec(),
            bytes: stored.bytes,
            resident: stored.world == World::Resident,
            label,
            pushed_ms: 0,
            is_kv: builtin::is_known_kv(stored.digest),
        };
        self.router.change_catalog(requester, Change::RegisterModule(record)).await?;
        self.router.catch_up().await?;
        // Until now, other nodes could take their copies for those of a deleted module.
        self.replicate_module(stored.digest).await?;
        self.module(stored.digest)
    }

    /// Removes the files of modules that have left the catalog, which must have caught up since the start.
    pub async fn remove_deleted_files(self: &Arc<Self>) -> Result<(), Error> {
        let modules = self.clone();
        background::blocking("removing modules", move || modules.sweep(&BTreeSet::new())).await?
    }

    /// The digest of a built-in module, which is uploaded at its first use.
    pub async fn builtin(self: &Arc<Self>, requester: &Requester, name: &str) -> Result<Digest, Error> {
        if name != "kv" {
            return Err(Error::NotFound(format!("no built-in module is called {name:?}; there is `kv`")));
        }
        let (digest, component) = builtin::offered_kv(&self.catalog.load());
        if self.catalog.load().modules.contains_key(&digest) {
            return Ok(digest);
        }
        let push = Push { digest, label: builtin::KV_LABEL.into(), bytes: Bytes::from_static(component) };
        Ok(self.push_module(requester, push).await?.digest)
    }

    /// All modules, by digest.
    pub fn modules(&self) -> Vec<ModuleInfo> {
        self.catalog.load().modules.iter().map(|(digest, record)| self.module_info(*digest, record)).collect()
    }

    /// One module.
    pub async fn find_module(&self, digest: Digest) -> Result<ModuleInfo, Error> {
        self.lifecycle.check_alive()?;
        match self.module(digest) {
            Err(Error::NotFound(_)) if self.context.net.is_some() => {
                self.router.confirm_catalog().await?;
                self.module(digest)
            }
            known => known,
        }
    }

    /// One module, as this node knows it.
    pub fn module(&self, digest: Digest) -> Result<ModuleInfo, Error> {
        let catalog = self.catalog.load();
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
            compiled: self.module_cache.is_compiled(digest),
        }
    }
}
