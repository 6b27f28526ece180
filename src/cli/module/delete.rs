//! `statehouse module delete` and `prune`: delete modules that nothing needs.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};

use clap::Args;
use indicatif::BinaryBytes;
use serde_json::{Value, json};

use super::digest::DigestPrefix;
use crate::cli::input::confirmation::confirm;
use crate::cli::input::duration;
use crate::cli::{Global, output};
use crate::client::Client;
use crate::id::Digest;
use crate::proto::v1::{DeleteModulesResponse, ModuleDeletion};

/// Delete modules and their compiled code on all nodes, unless a machine, its history or a log needs them
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  statehouse module delete 2c26b46b68ff")]
pub struct DeleteModules {
    /// Their digests, or at least the first 12 digits of each
    #[arg(required = true, value_name = "DIGEST")]
    digests: Vec<DigestPrefix>,
}

/// Delete all modules that no machine, history or log needs
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
        statehouse module prune --dry-run\n  \
        statehouse module prune --older-than 24h --yes")]
pub struct Prune {
    /// Only show which modules would be deleted, and why the others stay
    #[arg(long)]
    dry_run: bool,
    /// Do not ask; needed without a terminal
    #[arg(long, short)]
    yes: bool,
    /// Keep modules that were first pushed less than this long ago
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::milliseconds)]
    older_than: u64,
}

impl DeleteModules {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let (client, mut digests) = (global.client()?, BTreeSet::new());
        for digest in &self.digests {
            digests.insert(digest.complete(&client).await?);
        }
        let response = client.delete_modules(&Vec::from_iter(digests), 0, false).await?;
        let (deleted, kept) = split(&response);
        if global.json {
            output::json(&report_json(&response, false))?;
        } else if !deleted.is_empty() {
            for module in &deleted {
                output::line(format_args!("deleted {}", module.digest))?;
            }
            summary(&response, false)?;
        }
        let refusal = |module: &&ModuleDeletion| {
            format!("the module {} was not deleted: {}", module.digest, reason(module))
        };
        anyhow::ensure!(kept.is_empty(), "{}", Vec::from_iter(kept.iter().map(refusal)).join("\n"));
        Ok(())
    }
}

impl Prune {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let asks = !self.yes && !self.dry_run;
        anyhow::ensure!(
            !asks || io::stdin().is_terminal() && io::stderr().is_terminal(),
            "no module was deleted: without a terminal, give `--yes`, or `--dry-run` to see which would be"
        );
        let client = global.client()?;
        let modules = client.modules().await?;
        let mut digests = Vec::from_iter(modules.iter().map(|module| module.digest));
        let labels = BTreeMap::from_iter(modules.into_iter().map(|it| (it.digest.to_string(), it.label)));
        if asks {
            digests = self.ask(&client, &digests, &labels).await?;
        }
        let response = client.delete_modules(&digests, self.older_than, self.dry_run).await?;
        if global.json {
            return Ok(output::json(&report_json(&response, self.dry_run))?);
        }
        if !response.modules.is_empty() {
            let done = if self.dry_run { "would be deleted" } else { "deleted" };
            let row = |module: &ModuleDeletion| {
                let result = match module.kept_because.is_empty() {
                    true => format!("{done}: {}", BinaryBytes(module.freed_bytes)),
                    false => format!("kept: {}", reason(module)),
                };
                vec![module.digest.chars().take(12).collect(), label(&labels, module), result]
            };
            output::table(&["DIGEST", "LABEL", "RESULT"], &Vec::from_iter(response.modules.iter().map(row)))?;
        }
        Ok(summary(&response, self.dry_run)?)
    }

    /// Shows the modules that would be deleted, and returns them if the user agrees.
    async fn ask(
        &self,
        client: &Client,
        digests: &[Digest],
        labels: &BTreeMap<String, String>,
    ) -> anyhow::Result<Vec<Digest>> {
        let response = client.delete_modules(digests, self.older_than, true).await?;
        let (unused, _) = split(&response);
        if unused.is_empty() {
            return Ok(Vec::new());
        }
        for module in &unused {
            output::notice(format_args!("{}  {}", module.digest, label(labels, module)));
        }
        let question = format!("Delete {}, and free {}?", count(unused.len()), BinaryBytes(freed(&response)));
        anyhow::ensure!(confirm(&question)?, "no module was deleted");
        Ok(unused.iter().map(|module| module.digest.parse()).collect::<Result<_, _>>()?)
    }
}

/// The modules that are deleted, and those that are kept.
fn split(response: &DeleteModulesResponse) -> (Vec<&ModuleDeletion>, Vec<&ModuleDeletion>) {
    response.modules.iter().partition(|module| module.kept_because.is_empty())
}

fn freed(response: &DeleteModulesResponse) -> u64 {
    response.modules.iter().map(|module| module.freed_bytes).sum()
}

fn reason(module: &ModuleDeletion) -> String {
    output::printable_lines(&module.kept_because)
}

fn label(labels: &BTreeMap<String, String>, module: &ModuleDeletion) -> String {
    labels.get(&module.digest).map(|label| output::printable(label.as_bytes())).unwrap_or_default()
}

fn count(modules: usize) -> String {
    format!("{modules} module{}", if modules == 1 { "" } else { "s" })
}

fn summary(response: &DeleteModulesResponse, is_dry_run: bool) -> io::Result<()> {
    let (modules, bytes) = (count(split(response).0.len()), BinaryBytes(freed(response)));
    match is_dry_run {
        true => output::line(format_args!("{modules} would be deleted, and {bytes} freed on all nodes"))?,
        false => output::line(format_args!("{modules} deleted, {bytes} freed on all nodes"))?,
    }
    for node in &response.absent_nodes {
        output::notice(format_args!(
            "the node {node:?} did not answer: it removes its files when it is back"
        ));
    }
    Ok(())
}

fn report_json(response: &DeleteModulesResponse, is_dry_run: bool) -> Value {
    let (deleted, kept) = split(response);
    let deleted = deleted.iter().map(|it| json!({ "digest": it.digest, "freed_bytes": it.freed_bytes }));
    let kept = kept.iter().map(|it| json!({ "digest": it.digest, "reason": it.kept_because }));
    json!({
        "dry_run": is_dry_run,
        "deleted": Vec::from_iter(deleted),
        "kept": Vec::from_iter(kept),
        "freed_bytes": freed(response),
        "absent_nodes": response.absent_nodes,
    })
}
