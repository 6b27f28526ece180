//! `statehouse backup --verify`: reads all objects, and starts each resident machine from its snapshots.

use serde_json::{Value, json};

use super::backup::progress;
use super::resident_trial::{self, Start};
use crate::backup::{OnProgress, Repository, RestoreOptions, RestorePlan};
use crate::cli::machine::replay::counted;
use crate::cli::{Global, output};
use crate::wasm::validate;

/// A distinct snapshot of a resident machine, with the result of its trial.
struct Tried {
    machine: String,
    /// The ids of the backups that have it.
    backups: Vec<String>,
    start: Start,
}

impl Tried {
    fn place(&self) -> String {
        match &self.backups[..] {
            [first, .., last] => format!("{} backups, from {first} to {last}", self.backups.len()),
            ids => format!("the backup {}", ids.concat()),
        }
    }
}

pub async fn verify(global: &Global, repository: &Repository) -> anyhow::Result<()> {
    let (inventory, location) = (repository.inventory().await?, repository.location());
    let is_empty = inventory.backups.is_empty() && inventory.unreadable.is_empty();
    anyhow::ensure!(!is_empty, "there is no backup in {location}");
    let errors: Vec<String> =
        repository.verify(&progress(global)).await?.iter().map(ToString::to_string).collect();
    anyhow::ensure!(errors.is_empty(), errors.join("\n"));
    let tried = repository.reading(Box::pin(try_snapshots(repository, &progress(global)))).await??;

    let mut failures = Vec::new();
    let mut not_started = Vec::new();
    for snapshot in &tried {
        match &snapshot.start {
            Start::Succeeded => {}
            Start::Failed(why) => failures.push(format!("in {}: {why}", snapshot.place())),
            Start::NotTried(why) => not_started.push((snapshot, why)),
        }
    }
    let started = tried.len() - failures.len() - not_started.len();
    let lines = Vec::from_iter(not_started.iter().map(|(snapshot, why)| {
        format!("the machine {:?} in {} was not started: {why}", snapshot.machine, snapshot.place())
    }));
    anyhow::ensure!(failures.is_empty(), [failures, lines].concat().join("\n"));
    let backups = repository.backups().await?;
    let incomplete = Vec::from_iter(backups.iter().filter(|it| !it.failures.is_empty()).map(|it| it.id()));
    if global.json {
        let not_started = not_started.iter().map(|(snapshot, why)| {
            json!({ "machine": snapshot.machine, "backups": snapshot.backups, "reason": why })
        });
        let not_started: Value = not_started.collect();
        let result = json!({
            "intact": true,
            "started_snapshots": started,
            "not_started": not_started,
            "incomplete": incomplete,
        });
        return Ok(output::json(&result)?);
    }
    match lines.is_empty() {
        true => output::line(format_args!("all backups are intact in {location}"))?,
        false => output::line(format_args!(
            "all checksums match in {location}, but it is unknown whether all backups can be restored"
        ))?,
    }
    if let Some(last) = incomplete.last() {
        let count = counted(incomplete.len() as u64, "backup");
        output::line(format_args!(
            "but {count}, most recently {last}, could not save every machine: see --list"
        ))?;
    }
    if started > 0 {
        output::line(format_args!("started resident machines from {}", counted(started as u64, "snapshot")))?;
    }
    Ok(lines.iter().try_for_each(|line| output::line(output::printable_lines(line)))?)
}

async fn try_snapshots(repository: &Repository, progress: OnProgress<'_>) -> anyhow::Result<Vec<Tried>> {
    let options = RestoreOptions::default();
    let (plan, backups) =
        RestorePlan::of_distinct_states(repository, &options, validate::is_resident).await?;
    let starts = resident_trial::start(&plan, &Vec::from_iter(0..backups.len()), progress).await;
    let names = plan.machines.iter().map(|machine| machine.saved.name.clone());
    let tried = names.zip(backups).zip(starts);
    Ok(tried.map(|((machine, backups), start)| Tried { machine, backups, start }).collect())
}
