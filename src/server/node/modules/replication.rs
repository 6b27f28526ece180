//! Replicates the bytes of modules: to a majority of the nodes before the catalog names a module, to every
//! node that has a machine of it before that machine applies anything, and then to all other nodes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::Modules;
use crate::catalog::MachineRecord;
use crate::error::Error;
use crate::id::{Digest, GroupId, NodeId};
use crate::net::{DownloadError, DownloadTarget, FileId, Net};
use crate::node::background;
use crate::node::rpc::{RpcMethod, RpcResult};
use crate::wasm::compile::Urgency;

/// Timeout for storing a module on a majority of the nodes.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause before a node that cannot be reached is asked again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Pause between two searches for modules that this node lacks.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);

/// Attempts in a row to resume an interrupted download without progress, before the next node is asked.
const RESUMES_MAX: u32 = 5;

impl Modules {
    /// Fetches and compiles, in the background, the modules that these machines need on this node, and has
    /// the machines opened afterwards. `readying` has the tasks that are running.
    pub fn ready_modules<'a>(
        self: &Arc<Self>,
        machines: impl Iterator<Item = &'a MachineRecord>,
        readying: &mut HashMap<Digest, tokio::task::JoinHandle<()>>,
    ) {
        readying.retain(|_, task| !task.is_finished());
        if self.context.net.is_none() {
            return;
        }
        let here = machines.filter(|machine| machine.replica_on(self.id).is_some());
        // Once for each module: the check reads all of its compiled code.
        for digest in BTreeSet::from_iter(here.filter_map(|machine| machine.module().ok())) {
            if readying.contains_key(&digest) || self.module_cache.is_settled(digest) {
                continue;
            }
            let modules = self.clone();
            let make_ready = async move {
                modules.fetch_for_certain(digest).await;
                // If it cannot be compiled, opening the machine reports that.
                let _ = modules.compile_ahead(digest, Urgency::Needed).await;
                modules.catalog.changes.send_modify(|count| *count += 1);
            };
            let task = self.lifecycle.spawn(make_ready);
            readying.insert(digest, task);
        }
    }

    /// Fetches the catalog's modules that this node lacks, from the nodes that it can reach. A module that no
    /// machine runs would otherwise leave with the nodes that stored it, though rollbacks and backups need
    /// it.
    pub async fn fetch_missing(self: &Arc<Self>) {
        let digests = Vec::from_iter(self.catalog.load().modules.keys().copied());
        for digest in digests {
            let mut nodes = self.peers.other_nodes();
            nodes.retain(|node| self.peers.is_reachable(*node));
            if nodes.is_empty() || self.module_cache.has(digest) {
                continue;
            }
            let fetched = self.fetch_module(digest, &nodes).await;
            // It may have been deleted meanwhile.
            let modules = self.clone();
            let sweep = move || modules.sweep(&BTreeSet::from([digest]));
            let swept = background::blocking("removing modules", sweep).await;
            if let Err(why) = fetched.and(swept.unwrap_or_else(|fault| Err(fault.into()))) {
                tracing::warn!(%digest, %why, "cannot copy a module from the other nodes; retrying later");
            }
        }
    }

    /// Repeats [`fetch_missing`](Self::fetch_missing) until it is dropped.
    pub async fn keep_fetching_missing(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SEARCH_INTERVAL).await;
            self.fetch_missing().await;
        }
    }

    /// Copies a module from this node to others, until a majority has it.
    ///
    /// # Errors
    /// `Unavailable` names how many have it and how many are needed.
    pub(super) async fn replicate_module(self: &Arc<Self>, digest: Digest) -> Result<(), Error> {
        let others = self.peers.other_nodes();
        let needed = others.len().div_ceil(2);
        let mut asking: FuturesUnordered<_> =
            others.into_iter().map(|node| self.clone().push_until_stored(node, digest)).collect();
        let mut have = 0;
        let spread = async {
            while have < needed && asking.next().await.is_some() {
                have += 1;
            }
        };
        let in_time = tokio::time::timeout(SPREAD_TIMEOUT, spread).await.is_ok();
        if !in_time {
            return Err(Error::Unavailable(format!(
                "only {} of the {} nodes that are needed have stored the module within {} s: push it again \
                 when more nodes are up",
                have + 1,
                needed + 1,
                SPREAD_TIMEOUT.as_secs()
            )));
        }
        // The other nodes get it too, but this call does not wait for them. A node that misses it fetches it
        // later.
        self.lifecycle.spawn(async move {
            let rest = async { while asking.next().await.is_some() {} };
            let _ = tokio::time::timeout(SPREAD_TIMEOUT, rest).await;
        });
        Ok(())
    }

    /// Asks a node to store a module, until it has.
    async fn push_until_stored(self: Arc<Self>, node: NodeId, digest: Digest) {
        loop {
            let question = RpcMethod::TakeModule(digest.0.to_vec());
            match self.router.ask(node, question, SPREAD_TIMEOUT).await {
                Ok(_) => return,
                Err(why) => tracing::debug!(%node, %digest, %why, "a node has not stored a module yet; \
                    retrying"),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Stores a module that was pushed to another node, and begins to compile it.
    pub async fn take_module(self: &Arc<Self>, from: NodeId, digest: Digest) -> Result<RpcResult, Error> {
        // Before any wait: once a majority has stored the module, the push asks this node to compile it.
        self.module_cache.try_again(digest);
        if self.module_cache.has(digest) {
            // The file may be that of a deleted module, and about to be removed.
            self.router.confirm_catalog().await?;
            self.remove_deleted_files().await?;
        }
        self.fetch_module(digest, &[from]).await?;
        let (modules, urgency) = (self.clone(), self.urgency());
        drop(self.lifecycle.spawn(async move { drop(modules.compile_ahead(digest, urgency).await) }));
        Ok(RpcResult::Done(()))
    }

    /// Fetches a module from the first of `nodes` that has it, unless it is stored here.
    pub async fn fetch_module(self: &Arc<Self>, digest: Digest, nodes: &[NodeId]) -> Result<(), Error> {
        if self.module_cache.has(digest) {
            return Ok(());
        }
        let net = self.context.net.as_ref().ok_or_else(|| {
            Error::NotFound(format!("the module {digest} is not on this node, and it has no peers to ask"))
        })?;
        let mut last = Error::NotFound(format!("no other node has the module {digest}"));
        for node in nodes {
            match fetch(net, *node, digest, self.config.limits.module_bytes_max).await {
                Ok(bytes) => {
                    let modules = self.clone();
                    let store = move || modules.module_cache.put(digest, &bytes);
                    return background::blocking("storing a module", store).await?;
                }
                Err(why) => {
                    tracing::debug!(%node, %digest, %why, "cannot fetch a module from this node");
                    last = why;
                }
            }
        }
        Err(last)
    }

    /// Fetches a module from any other node, however long that takes.
    async fn fetch_for_certain(self: &Arc<Self>, digest: Digest) {
        loop {
            let catalog = self.catalog.load_full();
            let others: Vec<NodeId> = catalog.nodes.keys().copied().filter(|id| *id != self.id).collect();
            match self.fetch_module(digest, &others).await {
                Ok(()) => return,
                // Only a push can bring it.
                Err(_) if others.is_empty() => {}
                Err(why) => tracing::warn!(%digest, %why, "cannot fetch a module; retrying"),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Fetches a module that a machine waits for, and resumes the machine.
    pub async fn fetch_for(self: Arc<Self>, group: GroupId, digest: Digest) {
        self.fetch_for_certain(digest).await;
        self.resume_machine(group);
    }

    /// Has a machine apply the entries that it could not apply before.
    pub fn resume_machine(&self, group: GroupId) {
        let machine = self.registry.by_group(group);
        if let Some(replica) = machine.as_ref().and_then(|machine| machine.replica()) {
            self.context.resume(replica);
        }
    }
}

async fn fetch(net: &Net, node: NodeId, digest: Digest, bytes_max: u64) -> Result<Bytes, Error> {
    let mut target = ModuleBytes { bytes: BytesMut::new(), bytes_max };
    match net.download(node, FileId::Module(digest), &mut target, RESUMES_MAX).await {
        Ok(()) => Ok(target.bytes.freeze()),
        Err(DownloadError::Transfer(why)) => Err(Error::Unavailable(why.to_string())),
        Err(DownloadError::Target(TooLarge)) => Err(Error::TooLarge(format!(
            "the module {digest} of node {node} is over the limit of {bytes_max} bytes: raise \
             `limits.module_bytes_max` on this node"
        ))),
    }
}

/// Receives a module in memory.
struct ModuleBytes {
    bytes: BytesMut,
    bytes_max: u64,
}

/// The module is over this node's limit.
struct TooLarge;

impl DownloadTarget for ModuleBytes {
    type Error = TooLarge;

    fn received_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn check_length(&self, total_bytes: u64) -> Result<(), TooLarge> {
        if total_bytes > self.bytes_max { Err(TooLarge) } else { Ok(()) }
    }

    async fn write(&mut self, piece: Bytes) -> Result<(), TooLarge> {
        self.bytes.extend_from_slice(&piece);
        Ok(())
    }
}
