//! `statehouse table list`: the tables of a machine, with the progress of their indexes and migrations.

use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::{Value, json};

use super::meter::ProgressMeter;
use crate::cli::{Global, output};
use crate::client::Client;
use crate::messages::tables::{IndexStatus, Progress, TableStatus};
use crate::time::Clock;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A wait fails after this time without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The most failed rows of a pass that are shown without `--json`.
const SHOWN_FAILURES_MAX: usize = 10;

/// List the tables, with their counts, indexes and migrations
#[derive(Debug, Args)]
#[command(
    after_help = "A count such as 250001+ is a lower bound: declare a large table as `counted` for an \
        exact one.\n\nExamples:\n  statehouse table list shop\n  statehouse table list shop --wait"
)]
pub struct ListTables {
    /// Name of the machine
    machine: String,
    /// Wait until all indexes are built and all rows converted; exit with 1 if that failed for a row, or
    /// after the --timeout that you give
    #[arg(long)]
    wait: bool,
}

impl ListTables {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let (client, machine) = (global.client()?, self.machine.as_str());
        if self.wait {
            let timeout = if global.has_timeout { global.timeout } else { Duration::MAX };
            let Ok(waited) = tokio::time::timeout(timeout, wait(&client, machine, |_| true)).await else {
                bail!(
                    "the tables of {machine:?} were not ready within {timeout:?}: `statehouse table list \
                     {machine}` shows their progress. Raise --timeout, or leave it out"
                );
            };
            waited?;
        }
        let tables = client.list_tables(machine, true).await?;
        if global.json {
            return Ok(output::json(&Value::from_iter(tables.iter().map(table_json)))?);
        }
        output::table_of(&["TABLE", "ROWS", "VERSION", "INDEXES"], &tables, |table| {
            vec![
                output::printable(table.name.as_bytes()),
                format!("{}{}", table.rows, if table.rows_exact { "" } else { "+" }),
                table.version.to_string(),
                Vec::from_iter(table.indexes.iter().map(index_text)).join("; "),
            ]
        })?;
        for pass in passes(&tables) {
            pass.activity().into_iter().chain(pass.failures(machine)).try_for_each(output::line)?;
        }
        Ok(())
    }
}

/// A pass over the rows of a table.
pub struct TablePass {
    pub table: String,
    pub is_migration: bool,
    progress: Progress,
}

fn passes(tables: &[TableStatus]) -> impl Iterator<Item = TablePass> {
    tables.iter().flat_map(|table| {
        [(true, &table.migration), (false, &table.indexing)].into_iter().filter_map(
            move |(is_migration, progress)| {
                Some(TablePass { table: table.name.clone(), is_migration, progress: progress.clone()? })
            },
        )
    })
}

impl TablePass {
    /// Describes a pass that has not ended.
    fn activity(&self) -> Option<String> {
        let Progress { done, rows, obstacle, .. } = &self.progress;
        let verb = if self.is_migration { "converting" } else { "indexing" };
        let separator = if obstacle.is_empty() { "" } else { "; " };
        let text = format!("{verb} the table {}: {rows} rows so far{separator}{obstacle}", self.table);
        (!done).then(|| output::printable_lines(&text))
    }

    /// Names failed and duplicate rows, with the remedy.
    fn failures(&self, machine: &str) -> Option<String> {
        let (table, Progress { failed, duplicates, failures, .. }) = (&self.table, &self.progress);
        let shown = failures.iter().take(SHOWN_FAILURES_MAX);
        let rows = String::from_iter(shown.map(|row| format!("\n  {}: {}", row.key, row.reason)));
        let (finding, next) = match self.is_migration {
            true => (
                format!("the conversion of the table {table} failed for {failed} rows"),
                "or upgrade to a module that converts them. If over 100 failed, only that clears this report"
                    .to_owned(),
            ),
            false => (
                format!(
                    "the indexing of the table {table} found {failed} failed and {duplicates} duplicate rows"
                ),
                format!("then run `statehouse table reindex {machine} {table}`"),
            ),
        };
        // An incomplete unique index refuses writes.
        let mend = if self.is_migration || self.progress.done { "Mend" } else { "Once it has ended, mend" };
        let text = format!("{finding}{rows}\n{mend} them with `statehouse table put` or `delete`, {next}");
        (*failed > 0 || *duplicates > 0).then(|| output::printable_lines(&text))
    }
}

/// Waits for the end of some passes. Fails if one stands still, or has found failed or duplicate rows.
pub async fn wait(
    client: &Client,
    machine: &str,
    is_awaited: impl Fn(&TablePass) -> bool,
) -> anyhow::Result<()> {
    let (mut meter, mut last, mut since_change) = (ProgressMeter::start(), Vec::new(), Clock::start());
    loop {
        let tables = client.list_tables(machine, false).await?;
        let awaited = Vec::from_iter(passes(&tables).filter(&is_awaited));
        let activity = Vec::from_iter(awaited.iter().filter_map(TablePass::activity)).join("; ");
        if activity.is_empty() {
            let failures = Vec::from_iter(awaited.iter().filter_map(|pass| pass.failures(machine)));
            ensure!(failures.is_empty(), "{}", failures.join("\n"));
            return Ok(());
        }
        ensure!(awaited.iter().all(|pass| pass.progress.obstacle.is_empty()), "{activity}");
        // The tables take turns, so the progress of any counts.
        let present = Vec::from_iter(passes(&tables).map(|pass| pass.progress));
        if present != last {
            (last, since_change) = (present, Clock::start());
        } else if Duration::from_nanos(since_change.elapsed_ns()) > STALL_TIMEOUT {
            bail!(
                "{activity}, and none for {STALL_TIMEOUT:?}: `statehouse outbox list {machine}` shows \
                 whether its timer has failed"
            );
        }
        meter.show(activity);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn index_text(index: &IndexStatus) -> String {
    let (unique, ready) =
        (if index.unique { " (unique)" } else { "" }, if index.ready { "" } else { " (not ready)" });
    format!("{}{unique}{ready}", output::printable(index.fields.join(",").as_bytes()))
}

fn table_json(table: &TableStatus) -> Value {
    let index =
        |index: &IndexStatus| json!({ "fields": index.fields, "unique": index.unique, "ready": index.ready });
    let progress = |progress: &Progress| {
        let failures = progress.failures.iter().map(|row| json!({ "key": row.key, "reason": row.reason }));
        json!({
            "done": progress.done,
            "rows": progress.rows,
            "failed": progress.failed,
            "duplicates": progress.duplicates,
            "failures": Value::from_iter(failures),
            "obstacle": Some(&progress.obstacle).filter(|text| !text.is_empty()),
        })
    };
    json!({
        "name": table.name,
        "version": table.version,
        "rows": table.rows,
        "rows_exact": table.rows_exact,
        "indexes": Value::from_iter(table.indexes.iter().map(index)),
        "indexing": table.indexing.as_ref().map(progress),
        "migration": table.migration.as_ref().map(progress),
    })
}
