//! `statehouse recover`: makes a new cluster from a surviving node.

use std::io::IsTerminal;
use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};

use crate::cli::input::confirmation::confirm;
use crate::cli::{Global, lifecycle, message_effects, output};
use crate::messages::MessageEffects;
use crate::node::{Recovery, SurvivingMachine};

/// Make a new cluster from one stopped node, when the majority of the nodes is lost for good
#[derive(Debug, Args)]
#[command(
    after_help = "Shows what the node has and what may be missing, and asks before it changes anything. If \
        several nodes survive, compare them with --dry-run and recover the one with the latest \
        changes.\n\nExamples:\n  statehouse recover --data-dir /var/lib/statehouse --dry-run\n  statehouse \
        recover --data-dir /var/lib/statehouse"
)]
pub struct Recover {
    /// Data directory of the surviving node
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Only show what the node has
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

impl Recover {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        lifecycle::prepare_for(&self.data_dir)?;
        let recovery = Recovery::examine(&self.data_dir)?;
        // Damage in one machine must not keep the others from being recovered.
        let effects = recovery
            .message_effects()
            .unwrap_or_else(|why| MessageEffects { pairs: Vec::new(), unchecked: vec![why.to_string()] });
        if global.json { output::json(&as_json(&recovery, &effects)) } else { print(&recovery) }?;
        super::backup::warn(&message_effects::lines(&effects));
        if self.dry_run {
            return Ok(());
        }
        let question = "Make this node a new cluster? This cannot be undone.";
        let is_confirmed = self.yes || (std::io::stdin().is_terminal() && confirm(question)?);
        anyhow::ensure!(is_confirmed, "nothing was changed: confirm on a terminal, or give --yes");
        let name = recovery.node.clone();
        recovery.recover()?;
        if !global.json {
            lifecycle::explain_how_to_start(&self.data_dir, &name);
        }
        Ok(())
    }
}

fn print(recovery: &Recovery) -> std::io::Result<()> {
    output::line(format_args!("The node {} has these machines:\n", recovery.node))?;
    let row = |machine: &SurvivingMachine| {
        let state = if machine.halted { "halted: restore it from a backup" } else { "whole" };
        vec![
            machine.name.clone(),
            machine.last.to_string(),
            output::time(machine.time),
            machine.unconfirmed.to_string(),
            state.into(),
        ]
    };
    let rows: Vec<_> = recovery.machines.iter().map(row).collect();
    output::table(&["MACHINE", "LAST INDEX", "LAST CHANGE", "UNCONFIRMED", "STATE"], &rows)?;
    output::line(
        "\nLater commands that the other nodes acknowledged will be lost. Unconfirmed entries will be \
         applied.",
    )?;
    output::line("Sessions will end, and watches will have to start again.")?;
    let paused = recovery.machines.iter().filter(|it| it.may_have_outbox).map(|machine| &machine.name);
    let notices = crate::cli::outbox::paused_notices(&Vec::from_iter(paused), ", if in use, will be paused");
    notices.into_iter().try_for_each(output::line)?;
    for (name, why) in &recovery.lost_machines {
        output::line(format_args!("The machine {name} will be deleted: {why}."))?;
    }
    recovery
        .removed_nodes
        .iter()
        .try_for_each(|name| output::line(format_args!("The node {name} will be removed.")))
}

fn as_json(recovery: &Recovery, effects: &MessageEffects) -> Value {
    let machines = recovery.machines.iter().map(|machine| {
        json!({
            "name": machine.name,
            "last_index": machine.last.0,
            "time": output::time(machine.time),
            "unconfirmed": machine.unconfirmed,
            "halted": machine.halted,
            "may_have_outbox": machine.may_have_outbox,
        })
    });
    let lost = recovery.lost_machines.iter().map(|(name, why)| json!({ "name": name, "reason": why }));
    json!({
        "node": recovery.node,
        "machines": machines.collect::<Value>(),
        "lost_machines": lost.collect::<Value>(),
        "removed_nodes": recovery.removed_nodes,
        "messages": message_effects::as_json(effects),
    })
}
