//! Finds machines by name, also those that were just created through another node.

use std::sync::Arc;
use std::time::Duration;

use super::Router;
use crate::error::Error;
use crate::node::replica::machine::Machine;
use crate::node::replica::registry::Registry;

/// How long a list of machines waits for the catalog. It must also work without a majority.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

impl Router {
    /// Finds a machine by name. An unknown one may just have been created through another node, so the
    /// catalog is brought up to date first.
    pub async fn find(&self, name: &str) -> Result<Arc<Machine>, Error> {
        self.lifecycle.check_alive()?;
        if let Some(machine) = self.registry.get(name).filter(|machine| machine.record.ready) {
            return Ok(machine);
        }
        // Boxed, like other rare steps, so that the futures of all requests stay small.
        Box::pin(self.find_in_catalog(name)).await
    }

    /// Finds a machine by name, after every creation and deletion that was acknowledged before the call.
    pub async fn find_in_catalog(&self, name: &str) -> Result<Arc<Machine>, Error> {
        self.lifecycle.ready()?;
        if self.context.net.is_some() {
            self.confirm_catalog().await?;
            let in_step = |registry: &Registry| {
                let catalog = self.catalog.load();
                let (record, known) = (catalog.machines.get(name), registry.get(name));
                let same = record.map(|r| (r.group, r.ready))
                    == known.map(|machine| (machine.record.group, machine.record.ready));
                same.then_some(())
            };
            self.registry.wait(in_step).await;
        }
        self.find_local(name)
    }

    /// Waits until the registry has the first `count` machines of the confirmed catalog, or for
    /// [`LIST_TIMEOUT`].
    pub async fn catch_up_on_machines(&self, count: usize) {
        let has_all = |registry: &Registry| {
            let catalog = self.catalog.load();
            let mut ready = catalog.machines.values().take(count).filter(|record| record.ready);
            ready.all(|record| registry.get(&record.name).is_some()).then_some(())
        };
        let caught_up = async {
            if self.confirm_catalog().await.is_ok() {
                self.registry.wait(has_all).await;
            }
        };
        let _ = tokio::time::timeout(LIST_TIMEOUT, caught_up).await;
    }

    /// Finds a machine by name, if clients may use it.
    pub async fn find_ready(&self, name: &str) -> Result<Arc<Machine>, Error> {
        self.check_rules_current()?;
        let found = self.find(name).await?;
        match found.check_ready() {
            Ok(()) => Ok(found),
            Err(why) => Err(Box::pin(self.explain_compiling(found.record.group(), why)).await),
        }
    }

    /// Finds a machine by name in this node's registry.
    pub fn find_local(&self, name: &str) -> Result<Arc<Machine>, Error> {
        self.registry.get(name).ok_or_else(|| {
            if let Err(starting) = self.lifecycle.check_started() {
                return starting;
            }
            let module = if name == "kv" { "builtin:kv" } else { "MODULE" };
            Error::NotFound(format!(
                "no machine is called {name:?}: `statehouse machine create {name} --module {module}` creates \
                 it, `statehouse machine list` shows those there are"
            ))
        })
    }
}
