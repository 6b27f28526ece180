//! Unloads the modules that no machine of this node runs. Their files stay, for rollbacks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Modules;

/// A module is unloaded when it is found unused twice, this far apart.
const INTERVAL: Duration = Duration::from_secs(10);

impl Modules {
    /// Runs until it is dropped.
    pub async fn keep_unloading(self: Arc<Self>) {
        let mut unused_before = BTreeSet::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let (mut unused, machines) = (self.module_cache.loaded(), self.registry.all());
            let running = machines.iter().filter(|it| it.replica().is_some()).map(|machine| machine.module);
            for module in self.module_cache.uses().iter().map(|used| used.module).chain(running) {
                unused.remove(&module);
            }
            unused.intersection(&unused_before).for_each(|module| self.module_cache.unload(*module));
            unused_before = unused;
        }
    }
}
