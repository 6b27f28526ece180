//! Stores the archivers that hold this node's logs, so that a restart leaves no gap in their archives.

use std::sync::Arc;
use std::time::Duration;

use super::Backups;
use crate::error::Error;
use crate::node::background;
use crate::node::replica::log_holds::Archivers;

/// How often the node looks for holds that have ended, or are about to.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// The least pause between two looks, each of which visits all holds.
const PAUSE: Duration = Duration::from_millis(100);

impl Backups {
    /// Stores the archivers whenever they change, until the node stops.
    pub async fn keep_storing_holds(self: Arc<Self>) {
        let holds = &self.context.log_holds;
        // `None` while the content of the file is not known.
        let mut stored = (!holds.has_inherited()).then(Archivers::new);
        loop {
            let archivers = holds.archivers();
            if stored.as_ref() != Some(&archivers) {
                match self.store_archivers(&archivers).await {
                    Ok(()) => stored = Some(archivers),
                    Err(why) => tracing::warn!(%why, "a restart may leave a gap in the archived log"),
                }
            }

            tokio::time::sleep(PAUSE).await;
            // Both ways to end the wait lead to the next look.
            let _ = tokio::time::timeout(LOOK_INTERVAL, holds.new_archiver.notified()).await;
        }
    }

    async fn store_archivers(&self, archivers: &Archivers) -> Result<(), Error> {
        let directory = self.directory.clone();
        let line = serde_json::to_string(archivers).expect("its keys are numbers");
        let write = move || directory.write_log_holds(&line).map_err(Error::from);
        background::blocking("storing the holds on logs", write).await?
    }
}
