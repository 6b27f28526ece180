//! `statehouse machine rewind`: brings machines back from the future.

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use indicatif::HumanDuration;
use serde_json::{Value, json};

use crate::cli::input::confirmation::confirm;
use crate::cli::{Global, Usage, output};
use crate::client::Client;
use crate::id::LogTime;
use crate::proto::v1::RewindMachineResponse;

/// Set the time of machines that are in the future back to the cluster's
#[derive(Debug, Args)]
#[command(
    after_help = "Correct the clocks first. Shows the effects on timers, leases and idempotency keys, \
    and asks. A machine with the right time does not change.\n\nExamples:\n  \
    statehouse machine rewind --all --dry-run\n  \
    statehouse machine rewind bank --yes"
)]
pub struct RewindCommand {
    /// Names of the machines
    #[arg(value_name = "NAME", required_unless_present = "all")]
    names: Vec<String>,
    /// Every machine that is in the future
    #[arg(long, conflicts_with = "names")]
    all: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Show the effects, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl RewindCommand {
    pub async fn run(mut self, global: &Global, client: &Client) -> anyhow::Result<()> {
        if self.all {
            self.names = client.machines().await?.into_iter().map(|machine| machine.name).collect();
        }
        let mut ahead = Vec::new();
        for name in &self.names {
            let effects = client.rewind_machine(name, true).await?;
            ahead.extend((effects.ahead_ms > 0).then_some((name, effects)));
        }
        let preview = Vec::from_iter(ahead.iter().map(|(name, effects)| describe(name, effects))).join("\n");
        let machines = Vec::from_iter(ahead.iter().map(|(name, effects)| as_json(name, effects)));
        let result = json!({ "dry_run": self.dry_run, "machines": machines });
        if ahead.is_empty() {
            return global.print(result, "nothing to rewind: no machine is ahead of the cluster's clocks");
        }
        if self.dry_run {
            return global.print(result, preview);
        }
        let asks = !self.yes && io::stdin().is_terminal();
        if asks || !global.json {
            output::notice(preview);
        }
        if !self.yes {
            anyhow::ensure!(asks, Usage("nothing was rewound: add --yes to accept these effects".into()));
            anyhow::ensure!(confirm("Rewind?")?, "nothing was rewound");
        }
        for (name, _) in &ahead {
            client.rewind_machine(name, false).await?;
        }
        global
            .print(result, Vec::from_iter(ahead.iter().map(|(name, _)| format!("rewound {name}"))).join("\n"))
    }
}

fn describe(name: &str, effects: &RewindMachineResponse) -> String {
    let RewindMachineResponse { cluster_time_ms, ahead_ms, moved_timers, kept_timers, leases, .. } = *effects;
    let [from, to] = [cluster_time_ms + ahead_ms, cluster_time_ms].map(|ms| output::time(LogTime(ms)));
    let lines = [
        format!(
            "{name} goes back by {}, from {from} to {to}",
            HumanDuration(Duration::from_millis(ahead_ms))
        ),
        format!("timers that were set in the future, and keep their remaining time: {moved_timers}"),
        format!("earlier timers, which keep their dates: {kept_timers}"),
        format!("leases and sessions, which keep their remaining time: {leases}"),
        "idempotency keys keep their remaining time; expired keys and fired timers do not return".into(),
        "times in the machine's own rows, and in tokens that were issued meanwhile, stay as they are".into(),
    ];
    lines.join("\n  ")
}

fn as_json(name: &str, effects: &RewindMachineResponse) -> Value {
    json!({
        "name": name,
        "cluster_time_ms": effects.cluster_time_ms,
        "ahead_ms": effects.ahead_ms,
        "moved_timers": effects.moved_timers,
        "kept_timers": effects.kept_timers,
        "leases": effects.leases,
    })
}
