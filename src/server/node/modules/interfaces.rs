//! Finds the interfaces and table descriptions of typed machines, keeps them parsed, and compares interfaces
//! before an upgrade.

use std::sync::Arc;

use super::Modules;
use crate::error::Error;
use crate::id::Digest;
use crate::interface::{Interface, breaking_changes};
use crate::node::background;
use crate::tables::Description;
use crate::wasm::validate;

impl Modules {
    /// The interface of a machine; `None` if it has no types.
    pub async fn interface(self: &Arc<Self>, machine: &str) -> Result<Option<Arc<Interface>>, Error> {
        let module = self.router.find_ready(machine).await?.module;
        self.cached_interface(module).await
    }

    /// The interface of a machine, after every upgrade that was acknowledged before the call.
    pub async fn confirmed_interface(
        self: &Arc<Self>,
        machine: &str,
    ) -> Result<Option<Arc<Interface>>, Error> {
        self.cached_interface(self.confirmed_module(machine).await?).await
    }

    /// The description of a machine's tables, after every upgrade that was acknowledged before the call.
    pub async fn machine_description(
        self: &Arc<Self>,
        machine: &str,
    ) -> Result<Option<Arc<Description>>, Error> {
        self.description(self.confirmed_module(machine).await?).await
    }

    /// The description of a module's tables, if it has one.
    pub async fn description(self: &Arc<Self>, module: Digest) -> Result<Option<Arc<Description>>, Error> {
        // Both are read together, once for all concurrent requests.
        self.cached_interface(module).await?;
        if let Some(description) = self.module_cache.known_description(module) {
            return Ok(description);
        }
        let cache = self.module_cache.clone();
        background::blocking("reading a description", move || cache.description(module)).await?
    }

    /// The reason that clients get for a refusal, if it comes from an index or a count of the machine.
    pub async fn refusal_reason(self: &Arc<Self>, machine: &str, code: u32) -> Option<&'static str> {
        let module = self.router.find_ready(machine).await.ok()?.module;
        match self.description(module).await.ok()?.and_then(|known| known.refusal_reason(code)) {
            // The refusal may come from an upgrade that this node does not know of yet.
            None => self.machine_description(machine).await.ok()??.refusal_reason(code),
            reason => reason,
        }
    }

    pub async fn confirmed_module(&self, machine: &str) -> Result<Digest, Error> {
        let found = self.router.find_ready(machine).await?;
        if self.context.net.is_some() {
            self.router.confirm_catalog().await?;
        }
        let recorded = self.catalog.load().machines.get(machine).map(|record| record.module());
        Ok(recorded.transpose()?.unwrap_or(found.module))
    }

    /// The fingerprint of a command; `None` unless it is a valid call of a typed machine.
    pub async fn fingerprint(
        self: &Arc<Self>,
        machine: &str,
        command: &[u8],
    ) -> Result<Option<blake3::Hash>, Error> {
        // A node without a replica then need not fetch the module.
        if !command.trim_ascii_start().starts_with(b"{") {
            return Ok(None);
        }
        let Some(interface) = self.interface(machine).await? else { return Ok(None) };
        if let Some(fingerprint) = interface.fingerprint(command) {
            return Ok(Some(fingerprint));
        }
        // The client may know of an upgrade before this node does.
        let latest = Box::pin(self.confirmed_interface(machine)).await?;
        Ok(latest.and_then(|latest| latest.fingerprint(command)))
    }

    /// The interface of a module that no machine needs to run yet.
    pub async fn module_interface(self: &Arc<Self>, module: Digest) -> Result<Option<Arc<Interface>>, Error> {
        self.find_module(module).await?;
        self.cached_interface(module).await
    }

    /// Fails if an upgrade to `module` would break the clients of a typed machine, and names the changes.
    pub async fn check_compatible(self: &Arc<Self>, machine: &str, module: Digest) -> Result<(), Error> {
        let Some(present) = self.confirmed_interface(machine).await? else { return Ok(()) };
        let changes = breaking_changes(&present, self.module_interface(module).await?.as_deref());
        if changes.is_empty() {
            return Ok(());
        }
        Err(Error::FailedPrecondition(format!(
            "the machine {machine:?} was not upgraded, because the new module would break its clients:\n  \
             {}\nCheck that it is the right module. `--force` upgrades nevertheless",
            changes.join("\n  ")
        )))
    }

    async fn cached_interface(self: &Arc<Self>, module: Digest) -> Result<Option<Arc<Interface>>, Error> {
        let cells = &self.module_cache.interfaces;
        if let Some(interface) = cells.read().get(&module).and_then(|cell| cell.get()) {
            return Ok(interface.clone());
        }
        let cell = cells.write().entry(module).or_default().clone();
        // Boxed, like other rare steps, so that the futures of all requests stay small.
        Box::pin(cell.get_or_try_init(|| self.read_interface(module))).await.cloned()
    }

    async fn read_interface(self: &Arc<Self>, module: Digest) -> Result<Option<Arc<Interface>>, Error> {
        self.fetch_module(module, &self.peers.other_nodes()).await.map_err(|why| match why {
            Error::TooLarge(_) | Error::Fault(_) => why,
            _ => Error::Unavailable(format!("cannot fetch the module {module} for its interface: {why}")),
        })?;
        let cache = self.module_cache.clone();
        let read = move || {
            cache.bytes(module).map(|component| {
                cache.read_description(module, &component);
                validate::interface(&component)
            })
        };
        let parsed = background::blocking("reading an interface", read).await??;
        // Earlier releases did not check the section, and the modules that they accepted must keep running.
        let interface = parsed.unwrap_or_else(|why| {
            tracing::warn!(%module, %why, "serving a module without types, because its interface is invalid");
            None
        });
        Ok(interface.map(Arc::new))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::machine::outcome::Outcome;
    use crate::messages::Push;
    use crate::node::requester::Requester;
    use crate::{Node, NodeConfig};

    #[tokio::test]
    async fn an_invalid_interface_from_an_earlier_release_does_not_stop_its_machine() {
        let notes = include_bytes!("../../../../guests/notes/notes.component.wasm");
        let bytes = Bytes::from([&notes[..], b"\0\x16\x14statehouse:interface?"].concat());
        let push = || Push { digest: Digest::of(&bytes), label: "old".into(), bytes: bytes.clone() };
        let directory = tempfile::tempdir().unwrap();
        let config = || NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "one") };
        let node = Node::open(config()).await.unwrap();
        assert!(matches!(node.push_module(push()).await, Err(Error::Invalid(_))));
        // The restore of a backup adds modules in this way.
        let module = node.parts.modules.add_module(Requester::NONE, push()).await.unwrap();
        node.create_machine("notes", module.digest, "".into()).await.unwrap();
        node.shutdown().await;
        drop(node);

        let node = Node::open(config()).await.unwrap();
        assert_eq!(node.apply("notes", "a=b".into()).await.unwrap().outcome, Outcome::Ok("b".into()));
        assert_eq!(node.interface("notes").await.unwrap(), None);
        node.shutdown().await;
    }
}
