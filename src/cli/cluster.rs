//! `statehouse cluster`: changes the cluster as a whole.

use std::future::pending;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;

use super::backups::backup::warn;
use super::input::confirmation::confirm;
use super::{Global, closing, outbox, output};
use crate::backup::{BackupEndpoint, FenceChange, timestamp};
use crate::proto::v1::PromoteStandbyRequest;

/// How long a promotion may take without `--timeout`. A standby that was down has much to apply.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(3_600);
/// A promotion that takes longer says why.
const SILENT_TIME: Duration = Duration::from_secs(15);

/// Finalize an upgrade of Statehouse, promote a standby, lift a fence, or close an open cluster
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  statehouse cluster finalize\n  statehouse cluster promote")]
pub enum ClusterCommand {
    /// Give an open cluster an authority, in the data directory of one node
    #[command(
        after_help = "A new cluster that listens beyond loopback needs none of this. To close an open one \
            without a pause, keep --insecure until the last step:\n  \
            1. Run `statehouse auth enable`.\n  \
            2. Run this command for one node, and restart that node.\n  \
            3. Restart each other node with --join and the first node's file `admin-token` as its token.\n  \
            4. Give the clients tokens, from `statehouse token create` with that file.\n  \
            5. Restart each node without --insecure.\n\n\
            Examples:\n  statehouse cluster close --data-dir /var/lib/statehouse"
    )]
    Close {
        /// Data directory of the node, which may be running
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Raise the cluster's version now; afterwards no node can go back to its former release
    #[command(
        after_help = "After an upgrade, the version is held for three days, or for the time of `serve \
            --hold-version`. Until then each node can go back, and the features of the new version are \
            refused. All nodes must be connected and upgraded.\n\nExamples:\n  statehouse cluster finalize"
    )]
    Finalize {
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Fence the first cluster, and make its standby a cluster of its own, which takes commands
    #[command(
        after_help = "The standby writes a fence into the location, waits until the first cluster has \
            stopped, and takes the rest of the archive. It then follows no more, and other nodes can join \
            it. Its outboxes are paused.\n\nExamples:\n  statehouse cluster promote --endpoints 10.1.0.1:7070"
    )]
    Promote {
        /// Promote it at its last cut, if it cannot apply the rest of the archive or write the fence within 4
        /// s
        #[arg(long)]
        accept_data_loss: bool,
        /// Delete the standby's copy of this machine, which it cannot open
        #[arg(long, value_name = "MACHINE", requires = "accept_data_loss", num_args = 1..)]
        without: Vec<String>,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Let a fenced cluster take commands again; stop the cluster that has taken over from it before
    #[command(
        after_help = "A cluster is fenced when a promoted standby, or a restored or recovered cluster, \
            continues its history. This command takes the history back, without the commands that the other \
            cluster has taken.\n\nExamples:\n  statehouse cluster unfence --endpoints 10.0.0.1:7070"
    )]
    Unfence {
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
}

impl ClusterCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let asks = |yes: bool| !yes && std::io::stdin().is_terminal();
        match self {
            ClusterCommand::Close { data_dir } => {
                closing::begin(&data_dir)?;
                global.print_if_json(json!({ "done": true }))
            }
            ClusterCommand::Finalize { yes } => finalize(global, asks(yes)).await,
            ClusterCommand::Promote { accept_data_loss, without, yes } => {
                let request = PromoteStandbyRequest { accept_data_loss, without_machines: without };
                promote(global, request, asks(yes)).await
            }
            ClusterCommand::Unfence { yes } => unfence(global, yes).await,
        }
    }
}

async fn finalize(global: &Global, asks: bool) -> anyhow::Result<()> {
    let client = global.client()?;
    if asks && client.cluster_upgrade().await.map(|it| it.version < it.next_version)? {
        let question = "Finalize the upgrade? No node can go back to its former release afterwards.";
        anyhow::ensure!(confirm(question)?, "the cluster's version is still held");
    }
    let before = client.finalize_upgrade().await?;
    let (former, version) = (before.version, before.next_version);
    let text = match former < version {
        true => format!("finalized: the cluster's version has risen from {former} to {version}"),
        false => format!("the cluster has version {version}, the newest of its release"),
    };
    global.print(json!({ "cluster_version": version, "former_version": former }), text)
}

async fn promote(global: &Global, request: PromoteStandbyRequest, asks: bool) -> anyhow::Result<()> {
    let client = global.client()?;
    if asks && client.standby().await?.is_some() {
        let question =
            "Promote the standby? It cannot follow again, and the first cluster will take no more commands.";
        anyhow::ensure!(confirm(question)?, "the node is still a standby");
    }
    let client = if global.has_timeout { client } else { client.with_timeout(PROMOTION_TIMEOUT) };
    let waits_for_all = !request.accept_data_loss;
    let promoting = client.promote_standby(request);
    let notice = async {
        tokio::time::sleep(SILENT_TIME).await;
        output::notice(
            "the standby still applies the archive: `statehouse status` shows its lag. To go on without the \
             rest, run this command with --accept-data-loss",
        );
        pending().await
    };
    let promoted = tokio::select! {
        promoted = promoting => promoted?,
        never = notice, if waits_for_all => never,
    };
    let status = promoted.status.unwrap_or_default();
    let (cluster, until) = (format!("{:016x}", status.cluster), status.complete_ms.map(timestamp));
    let mut lines = vec![match &until {
        Some(until) => format!(
            "promoted: it has all commands that the cluster {cluster} acknowledged before {until}; later \
             ones may be missing"
        ),
        None => format!("promoted: it has a backup of the cluster {cluster}; later commands may be missing"),
    }];
    lines.extend(outbox::paused_notices(&Vec::from_iter(&promoted.paused_outboxes), " is paused"));
    warn(&promoted.warnings);
    let shown = json!({
        "followed_cluster": cluster,
        "complete_until": until,
        "paused_outboxes": promoted.paused_outboxes,
        "warnings": promoted.warnings,
    });
    global.print(shown, lines.join("\n"))
}

async fn unfence(global: &Global, is_confirmed: bool) -> anyhow::Result<()> {
    let client = global.client()?;
    let status = client.describe_fence(true).await?;
    let Some(fence) = status.fence.or(status.sighted) else {
        return global.print(json!({ "former_successor": null }), "the cluster is not fenced");
    };

    let successor = format!("{:016x}", fence.successor);
    let question = format!(
        "Is the cluster {successor} stopped for good? The commands that it has taken will be missing."
    );
    let is_confirmed = is_confirmed || (std::io::stdin().is_terminal() && confirm(&question)?);
    anyhow::ensure!(
        is_confirmed,
        "the cluster is still fenced: stop the cluster {successor} for good, and confirm on a terminal, or \
         give --yes"
    );

    let status = client.change_fence(FenceChange::Lift(fence)).await?;
    anyhow::ensure!(status.fence.is_none(), "the cluster has a later fence now: see `statehouse doctor`");
    let text =
        format!("the fence is lifted: this cluster continues the history instead of the cluster {successor}");
    global.print(json!({ "former_successor": successor }), text)
}
