//! Checks the compiled code that this node runs. It is mapped from files, so the system may read it from the
//! disk again at any time, and nothing else would notice a flipped bit.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Modules;
use crate::error::{Error, Fault};
use crate::id::Digest;
use crate::node::background;

/// The words of the fault after which `serve` starts again.
pub(in crate::node) const DAMAGED_CODE: &str =
    "running code is damaged, and the next start compiles it again";

const PASS_PAUSE: Duration = Duration::from_secs(10);
/// The pause after a module is this many times as long as its check.
const PAUSE_FACTOR: u64 = 200;

impl Modules {
    /// Runs until it is dropped.
    pub async fn keep_checking_code(self: Arc<Self>) {
        loop {
            sleep(PASS_PAUSE).await;
            for module in self.module_cache.loaded() {
                let begun_ns = self.context.clock.elapsed_ns();
                if let Err(why) = self.check_code(module).await {
                    tracing::warn!(%module, %why, "the check of a compiled module has failed");
                }
                let took_ns = self.context.clock.elapsed_ns() - begun_ns;
                sleep(Duration::from_nanos(took_ns * PAUSE_FACTOR).min(PASS_PAUSE)).await;
            }
        }
    }

    /// Stops the node if a loaded module's code is damaged, because its instances compute wrong results.
    pub async fn check_code(&self, module: Digest) -> Result<(), Error> {
        let (module_cache, context) = (self.module_cache.clone(), self.context.clone());
        let check = move || {
            let Some(problem) = module_cache.damage_of_code(module)? else { return Ok(()) };
            let problem = format!("{DAMAGED_CODE}: {problem}");
            context.fail(Fault::new(problem.clone()));
            Err(Error::Damaged(problem))
        };
        background::blocking("checking a module", check).await?
    }
}
