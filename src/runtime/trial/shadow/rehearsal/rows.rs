//! Has the new module read stored rows, and compares rows as that module reads them.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use serde_json::Value;

use super::ModuleComparison;
use super::conversions::is_declared;
use super::queries::{self, QuerySample};
use super::report::{FindingExample, FindingKind, Findings, TriedCalls, quote};
use super::values::{self, Fields};
use crate::error::{Error, Fault};
use crate::interface::json_string;
use crate::interface::migrations::split_version;
use crate::machine::outcome::Outcome;
use crate::machine::table_editor;
use crate::machine::view::{Direction, Span, Table, View};
use crate::tables::{Description, TableDescription};
use crate::trial::shadow::{Shadow, ShadowQueries};

/// This many rows are read at each end of a table.
const SAMPLED_ROWS: usize = 100;
/// The most rows of each table that are read in search of the one that crashed its conversion.
const UNCONVERTED_ROWS_MAX: usize = 300;

/// Reads the first and the last rows of each table with `$get`, until `is_over`.
pub(super) fn read_samples(
    copies: &ModuleComparison,
    time_ms: u64,
    is_over: &dyn Fn() -> bool,
    report: &mut TriedCalls,
) -> Result<(), Error> {
    let Some(description) = copies.description.as_ref().filter(|own| own.is_editable) else { return Ok(()) };
    let mut upgraded = copies.upgraded.queries();
    for table in &description.tables {
        for key in sampled_keys(&*copies.upgraded.view(), table)? {
            if is_over() {
                report.untried += 1;
                continue;
            }
            report.tried += 1;
            read_row(&mut upgraded, table, &key, time_ms, &mut report.findings)?;
        }
    }
    Ok(())
}

/// Reads the first rows of each table that still have a former version.
pub(super) fn read_unconverted(
    shadow: &Shadow,
    description: &Description,
    findings: &mut Findings,
) -> Result<(), Error> {
    for table in description.tables.iter().filter(|table| description.is_editable && table.version() > 1) {
        let (start, end) = (table.row_prefix(), [table.stored_name().as_bytes(), &[1]].concat());
        let mut keys = Vec::new();
        shadow.view().try_scan(Table::Store, Span { start: &start, end: Some(&end) }, |key, row| {
            if split_version(row).0 != table.version() {
                keys.extend(table.key.decode_key(&key[start.len()..]));
            }
            Ok(if keys.len() < UNCONVERTED_ROWS_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            })
        })?;
        for key in keys {
            if read_row(&mut shadow.queries(), table, &key, shadow.applied().time.0, findings)? {
                break;
            }
        }
    }
    Ok(())
}

/// Reads a row with `$get`, and reports it if that fails. Returns whether the query crashed.
fn read_row(
    copy: &mut ShadowQueries,
    table: &TableDescription,
    key: &str,
    time_ms: u64,
    findings: &mut Findings,
) -> Result<bool, Error> {
    let request = format!(r#"{{"$get":{{"table":{},"keys":[{key}]}}}}"#, json_string(&table.name));
    let query = QuerySample { user: table_editor::USER.into(), request: request.into() };
    let (outcome, text) = queries::run(copy, &query, time_ms)?;
    let reason = match &outcome {
        Outcome::Ok(answer) => {
            let rows: Value = serde_json::from_slice(answer).unwrap_or_default();
            rows[0]["err"].as_str().map(|reason| quote(reason.as_bytes()))
        }
        _ => Some(text),
    };
    if reason.is_some() {
        let example = || FindingExample {
            key: Some(quote(key.as_bytes())),
            after: reason,
            ..FindingExample::default()
        };
        findings.add(FindingKind::Unreadable, &quote(table.name.as_bytes()), Fields::whole(), example);
    }
    Ok(matches!(outcome, Outcome::Host(_)))
}

fn sampled_keys(view: &dyn View, table: &TableDescription) -> Result<BTreeSet<String>, Fault> {
    let (start, end) = (table.row_prefix(), [table.stored_name().as_bytes(), &[1]].concat());
    let mut keys = BTreeSet::new();
    for direction in [Direction::Forward, Direction::Backward] {
        let mut rows = 0;
        view.scan(Table::Store, Span { start: &start, end: Some(&end) }, direction, &mut |key, _| {
            keys.extend(table.key.decode_key(&key[start.len()..]));
            rows += 1;
            if rows < SAMPLED_ROWS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok(keys)
}

/// The differences between two rows that may be absent. A renamed or removed field, or a wider type, is
/// harmless, and so are the changes that a new version declares.
pub(super) fn compare(
    description: Option<&Description>,
    key: &[u8],
    before: Option<&[u8]>,
    after: Option<&[u8]>,
) -> Option<Fields> {
    let mut fields = values::compare(before, after)?;
    let name = key.split(|byte| *byte == 0).next().and_then(|name| str::from_utf8(name).ok());
    let Some(table) = name.and_then(|name| description?.stored_table(name)) else { return Some(fields) };
    fields.lost.retain(|path| !table.has_removed(path));
    fields.is_declared = !fields.is_harmless()
        && before.zip(after).is_some_and(|(before, after)| is_declared(table, before, after));
    let read = |row: Option<&[u8]>| {
        let (version, json) = split_version(row?);
        let mut json = str::from_utf8(json).ok()?.to_owned();
        if !table.removed.is_empty() {
            let mut value = serde_json::from_str(&json).ok()?;
            drop_removed(table, "", &mut value);
            json = value.to_string();
        }
        table.value().canonical(&json).ok().filter(|_| version == table.version())
    };
    match (read(before), read(after)) {
        (Some(before), Some(after)) if !fields.is_harmless() => {
            values::compare(Some(before.as_bytes()), Some(after.as_bytes()))
        }
        _ => Some(fields),
    }
}

fn drop_removed(table: &TableDescription, path: &str, value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(|element| drop_removed(table, path, element)),
        Value::Object(members) => members.retain(|name, member| {
            drop_removed(table, &format!("{path}{name}."), member);
            !table.has_removed(&format!("{path}{name}"))
        }),
        _ => {}
    }
}
