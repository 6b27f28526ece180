//! `statehouse machine delete`: names the work that a machine leaves unfinished, and deletes it.

use std::io::{self, IsTerminal};

use clap::Args;
use serde_json::json;

use super::external_effects;
use crate::cli::input::confirmation::confirm;
use crate::cli::{Global, output};
use crate::client::Client;
use crate::error::Error;

/// Delete a machine with its state and history; its module is kept
#[derive(Debug, Args)]
#[command(after_help = "Names the timers, messages, webhooks and idempotency keys that are discarded. Asks \
        first on a terminal; a script needs --yes.\n\nExamples:\n  \
        statehouse machine delete notes --dry-run\n  \
        statehouse machine delete notes --yes")]
pub struct DeleteCommand {
    /// Name of the machine
    name: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Show the effects, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl DeleteCommand {
    pub async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        let name = &self.name;
        let preview = client.preview_deletion(name).await;
        if self.dry_run {
            let effects = preview?;
            let mut lines = vec![format!("{name} would be deleted with its state and history")];
            lines.extend(external_effects::lines(&effects));
            let result = json!({ "would_delete": name, "effects": external_effects::as_json(&effects) });
            return global.print(result, lines.join("\n"));
        }
        let mut result = json!({ "deleted": name });
        let lines = match preview {
            Ok(effects) => {
                let lines = external_effects::lines(&effects);
                if !lines.is_empty() {
                    result["effects"] = external_effects::as_json(&effects);
                }
                lines
            }
            Err(why @ Error::NotFound(_)) => return Err(why.into()),
            // The deletion is refused too, and the audit log must have that attempt.
            Err(Error::Denied(_)) => Vec::new(),
            // A machine that has halted or lost its majority can still be deleted.
            Err(why) => {
                result["effects_unknown"] = json!(why.to_string());
                vec![format!("warning: cannot count the timers, messages and webhooks of {name}: {why}")]
            }
        };
        let asks = !self.yes && io::stdin().is_terminal() && io::stderr().is_terminal();
        if asks || !global.json {
            lines.into_iter().for_each(output::notice);
        }
        if asks {
            let question = format!("Delete the machine {name:?} with all its state and history?");
            anyhow::ensure!(confirm(&question)?, "the machine {name:?} was not deleted");
        } else {
            anyhow::ensure!(
                self.yes,
                "the machine {name:?} was not deleted: confirm on a terminal, or give --yes"
            );
        }
        client.delete_machine(name).await?;
        global.print_if_json(result)
    }
}
