//! Starts the resident machines of a plan in a temporary node, to find those that cannot be restored.
//!
//! The trial is a real restore, so it has the same verdicts, limits and compiler. The node has no sockets,
//! its outboxes are paused, and it holds one machine at a time.

use super::restore::new_node;
use crate::backup::{OnProgress, RestorePlan};
use crate::cli::lifecycle::NODE_NAME;
use crate::cli::temporary_directory::TemporaryDirectory;
use crate::error::Error;

/// The result of the trial of one machine.
pub enum Start {
    Succeeded,
    /// Its guest has failed. The text names the machine and the remedy.
    Failed(String),
    /// The trial has not come so far, for this reason.
    NotTried(String),
}

/// Tries the machines at these positions of a plan, and returns a result for each.
pub async fn start(plan: &RestorePlan<'_>, positions: &[usize], progress: OnProgress<'_>) -> Vec<Start> {
    let mut starts = Vec::new();
    if !positions.is_empty()
        && let Err(why) = start_each(plan, positions, &mut starts, progress).await
    {
        let why = format!("cannot run a node in {} (TMPDIR): {why:#}", std::env::temp_dir().display());
        starts.resize_with(positions.len(), || Start::NotTried(why.clone()));
    }
    starts
}

async fn start_each(
    plan: &RestorePlan<'_>,
    positions: &[usize],
    starts: &mut Vec<Start>,
    progress: OnProgress<'_>,
) -> anyhow::Result<()> {
    let directory = TemporaryDirectory::create()?;
    let node = new_node(&directory.path.join("data"), NODE_NAME).await?;
    let work = async {
        for &position in positions {
            match plan.restore_machines(&node, vec![position], progress).await {
                Ok(_) => {
                    starts.push(Start::Succeeded);
                    node.delete_machine(&plan.machines[position].saved.name).await?;
                }
                Err(Error::Guest(why)) => starts.push(Start::Failed(why)),
                Err(why) => starts.push(Start::NotTried(why.to_string())),
            }
        }
        Ok(())
    };
    let result = node.all_or_nothing(Box::pin(work)).await;
    node.shutdown().await;
    Ok(result?)
}
