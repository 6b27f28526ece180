//! Lists tables, with their counts and the progress that the guest's library has recorded.

use std::ops::ControlFlow;

use serde_json::Value;

use super::mended::is_mended;
use super::state::TableState;
use crate::error::{Error, Fault};
use crate::machine::outbox;
use crate::machine::versions::progress_row;
use crate::messages::tables::{IndexStatus, ListRequest, ListResponse, Progress, RowFailure, TableStatus};
use crate::tables::{PROGRESS_KEY, TableDescription};

/// The most rows and bytes that one request scans for counts. The tables share them equally.
const SCANNED_ROWS_MAX: usize = 500_000;
const SCANNED_BYTES_MAX: usize = 128 << 20;

/// Lists the tables. Blocks.
pub fn list(state: &TableState, request: &ListRequest) -> Result<ListResponse, Error> {
    let parse =
        |row: Option<Vec<u8>>| serde_json::from_slice::<Value>(&row.unwrap_or_default()).unwrap_or_default();
    let (passes, migrations) = (parse(state.get(PROGRESS_KEY)?), parse(progress_row(&*state.view)?));
    let obstacle = match outbox::summary(&*state.view)?.is_some_and(|summary| summary.is_paused) {
        true => format!("timers are paused: run `statehouse outbox resume {}`", request.machine),
        false => String::new(),
    };
    let mut tables = Vec::new();
    for table in &state.description.tables {
        let (rows, rows_exact) = count(state, table, request.scan)?;
        let mut indexes = Vec::new();
        for index in &table.indexes {
            let ready = state.get(&table.ready_key(index))?.is_some();
            indexes.push(IndexStatus { fields: index.fields.clone(), unique: index.is_unique, ready });
        }
        let mut migration =
            progress(&migrations, table, "converted", &obstacle).filter(|_| table.version() > 1);
        if let Some(migration) = &mut migration {
            for failure in std::mem::take(&mut migration.failures) {
                match is_mended(&*state.view, table, &failure.key)? {
                    true => migration.failed = migration.failed.saturating_sub(1),
                    false => migration.failures.push(failure),
                }
            }
        }
        tables.push(TableStatus {
            name: table.name.clone(),
            version: table.version(),
            rows,
            rows_exact,
            indexes,
            indexing: progress(&passes, table, "visited", &obstacle)
                .filter(|_| table.is_counted || !table.indexes.is_empty()),
            migration,
        });
    }
    Ok(ListResponse { tables })
}

/// The number of rows, and whether that is exact or a lower bound.
fn count(state: &TableState, table: &TableDescription, may_scan: bool) -> Result<(u64, bool), Fault> {
    let kept = state.get(&table.count_key())?.filter(|_| table.is_counted);
    if let Some(rows) = kept.and_then(|digits| str::from_utf8(&digits).ok()?.parse::<u64>().ok()) {
        return Ok((rows, true));
    }
    let (tables, mut rows, mut bytes, mut is_exact) = (state.description.tables.len(), 0, 0, true);
    state.scan_prefix(&table.row_prefix(), &mut |key, value| {
        is_exact = may_scan && rows < SCANNED_ROWS_MAX / tables && bytes < SCANNED_BYTES_MAX / tables;
        rows += 1;
        bytes += key.len() + value.len();
        if is_exact { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok((rows as u64, is_exact))
}

/// A table's part of either row of progress. `counter` names its number of rows.
fn progress(row: &Value, table: &TableDescription, counter: &str, obstacle: &str) -> Option<Progress> {
    let record = row["tables"].as_array()?.iter().find(|record| record["table"] == table.stored_name())?;
    // After a rollback of the code, the migration to a later version never ends.
    if record["version"].as_u64().is_some_and(|version| version > table.version()) {
        return None;
    }
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let number = |name: &str| text(&record[name]).parse::<u64>().unwrap_or_default();
    let failure = |row: &Value| RowFailure { key: text(&row["key"]), reason: text(&row["reason"]) };
    let done = record["done"].as_bool()?;
    Some(Progress {
        done,
        rows: number(counter),
        failed: number("failed"),
        duplicates: number("duplicates"),
        failures: record["failures"].as_array().into_iter().flatten().take(100).map(failure).collect(),
        obstacle: if done { String::new() } else { obstacle.to_owned() },
    })
}
