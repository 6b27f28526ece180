//! The options of `serve` that make a node the standby of another cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::keys;
use crate::backup::Repository;
use crate::cli::Usage;
use crate::cli::signals::Signals;
use crate::node::Node;

/// How long the start of a new standby waits for its first backup. `/readyz` fails until then in any case.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(120);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Standby")]
pub struct NodeStandby {
    /// Be the standby of the cluster that archives its log here, until `statehouse cluster promote`
    #[arg(long, value_name = "DIR|s3://BUCKET/PREFIX", conflicts_with = "join")]
    follow: Option<String>,
    /// That location is encrypted with the key in this file
    #[arg(long, value_name = "FILE", requires = "follow", conflicts_with = "follow_key_command")]
    follow_key_file: Option<PathBuf>,
    /// That location is encrypted with the key that this command for `sh` prints
    #[arg(long, value_name = "COMMAND", requires = "follow")]
    follow_key_command: Option<String>,
}

impl NodeStandby {
    pub fn is_wanted(&self) -> bool {
        self.follow.is_some()
    }

    /// Lets a node follow, if that is wanted, and waits for its data. Fails if its own `backups` go where it
    /// follows or has followed.
    pub async fn start(&self, node: &Node, backups: Option<&Repository>) -> anyhow::Result<()> {
        let check = |followed: Option<&str>| match backups.map(Repository::location) {
            Some(own) if Some(own) == followed => Err(Usage(format!(
                "{own} belongs to the cluster that this node follows or has followed: give --backup another \
                 location"
            ))),
            _ => Ok(()),
        };
        check(node.followed_location().as_deref())?;
        let Some(location) = &self.follow else { return Ok(()) };
        let repository = match self.open(location) {
            // Its location may be gone, and it must start nevertheless.
            Err(why) if node.is_promoted() => {
                tracing::warn!(%why, "cannot write or renew the first cluster's fence: keep it stopped");
                return Ok(());
            }
            opened => opened?,
        };
        check(Some(repository.location()))?;
        node.follow(repository).await?;
        await_data(node).await
    }

    fn open(&self, location: &str) -> anyhow::Result<Repository> {
        let key = keys::key_of(self.follow_key_file.as_ref(), self.follow_key_command.as_ref());
        keys::with_node_key(Repository::open(location)?, key)
    }
}

async fn await_data(node: &Node) -> anyhow::Result<()> {
    let mut signals = Signals::catch()?;
    let restored = async {
        while node.check_restored().is_err() {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    };

    tokio::select! {
        () = restored => {}
        () = tokio::time::sleep(RESTORE_TIMEOUT) => {
            tracing::warn!("the standby has yet to restore its first backup: see `statehouse doctor`");
        }
        // The caller learns of these too, and stops the node.
        _ = signals.next() => {}
        _ = node.failed() => {}
    }
    Ok(())
}
