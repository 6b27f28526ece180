//! Announces the indexes that a change of module builds, and shows the progress.

use std::time::Duration;

use super::rollback::listed;
use crate::cli::table::meter::ProgressMeter;
use crate::client::Client;
use crate::proto::v1::DescribeIndexBuildResponse;
use crate::toolchain::terminal::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub fn announcement(build: &DescribeIndexBuildResponse) -> Vec<String> {
    let before = listed("the upgrade builds these first, while the present module serves:", &build.before);
    let heading = "warning: after the upgrade, calls wait for these, and fail at their time limit:";
    [before, listed(heading, &build.afterwards)].concat()
}

/// Waits for a change of module. Shows `step` until the machine builds indexes, and then their progress.
pub async fn with_progress<T>(
    client: &Client,
    (name, module): (&str, &str),
    step: &str,
    change: impl Future<Output = T>,
) -> T {
    let show = async {
        let (mut first, mut meter) = (Some(Progress::start(step)), ProgressMeter::start());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // The change itself reports any failure.
            if let Some(rows) =
                client.describe_index_build(name, module, false).await.ok().and_then(|build| build.rows)
            {
                drop(first.take());
                meter.show(format!("building the indexes of {name}: {rows} rows so far"));
            }
        }
    };
    tokio::select! {
        ended = change => ended,
        never = show => never,
    }
}
