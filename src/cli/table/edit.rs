//! `statehouse table put`, `delete` and `reindex`. A change of some fields never undoes another write.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::json;

use super::columns::RowColumns;
use super::remote::{RemoteTable, accepted, unreadable};
use super::{TableName, list};
use crate::cli::input::payload;
use crate::cli::{Global, Usage, output};
use crate::error::Error;
use crate::messages::tables::write_refusal::Cause;
use crate::messages::tables::{KeyValue, WriteResponse};
use crate::tables::RowType;

/// How often a change of fields is tried while others write the same row.
const ATTEMPTS_MAX: usize = 20;

/// Add or replace a row, or change some of its fields
#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
#[command(after_help = r#"Examples:
  statehouse table put shop lots 7 price=12.50 title='Oak chair'
  statehouse table put shop lots 7 code=            # sets an optional field to none
  statehouse table put shop users ann '{"email":"ann@example.com"}'
  statehouse table put shop notes ann,3 'call back'"#)]
pub struct PutRow {
    #[command(flatten)]
    name: TableName,
    /// The key, without quotes; the parts of a tuple between commas
    key: String,
    /// FIELD=VALUE for each field to change, or the whole value; @FILE or - reads its JSON
    #[arg(value_name = "VALUE", required = true)]
    values: Vec<String>,
}

impl PutRow {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let remote = self.name.open(global).await?;
        let (key, ty) = (remote.key(&self.key)?, remote.table.value());
        let whole = match &self.values[..] {
            [word] if word == "-" || word.starts_with('@') => {
                Some(ty.canonical(&payload::text(OsStr::new(word))?))
            }
            [word] if word.trim_start().starts_with('{') || !matches!(ty, RowType::Record(_)) => {
                Some(ty.canonical_word(word))
            }
            _ => None,
        };
        let response = match whole.transpose().map_err(|why| Usage(format!("the value: {why}")))? {
            Some(value) => {
                remote.client.put_rows(remote.put_request(vec![KeyValue { key, value }], None)).await?
            }
            None => self.change_fields(&remote, key).await?,
        };
        let WriteResponse { added, changed, unchanged, .. } = accepted(response)?;
        let result = match (added, changed) {
            (0, 0) => "unchanged",
            (0, _) => "changed",
            _ => "added",
        };
        global.print(json!({ "added": added, "changed": changed, "unchanged": unchanged }), result)
    }

    async fn change_fields(&self, remote: &RemoteTable, key: String) -> anyhow::Result<WriteResponse> {
        let columns = RowColumns::of(&remote.table);
        let changes = self.changes(&columns).map_err(Usage)?;
        let is_whole = changes.len() == columns.all.len() - columns.key_parts;
        for _ in 0..ATTEMPTS_MAX {
            let row = remote.look_up(self.name.read_request(), std::slice::from_ref(&key)).await?.remove(0);
            ensure!(
                is_whole || row.error.is_empty(),
                "{}. Give every field, or its whole value as JSON. It is stored as: {:.2000}",
                unreadable(&row),
                output::printable_json(&row.stored)
            );
            let present = match row.key.is_empty() || !row.error.is_empty() {
                true => Vec::new(),
                false => {
                    // Fields that an upgrade has added meanwhile must not be dropped.
                    remote.table.value().canonical(&row.value).map_err(Error::FailedPrecondition)?;
                    columns.split(&row.key, &row.value).map_err(Error::FailedPrecondition)?
                }
            };
            let cell = |at: usize| {
                changes.get(&at).cloned().or_else(|| present.get(at).map(|json| (*json).to_owned()))
            };
            let value = columns.join_value((columns.key_parts..columns.all.len()).map(cell).collect());
            let value = value.map_err(|why| {
                Error::NotFound(format!("no row has the key {key}, and a new one needs more: {why}"))
            })?;
            let request = remote.put_request(vec![KeyValue { key: key.clone(), value }], Some(row.stored));
            let response = remote.client.put_rows(request).await?;
            if response.refusal.as_ref().is_none_or(|refusal| refusal.cause() != Cause::Conflict) {
                return Ok(response);
            }
        }
        bail!("nothing was changed: others wrote the row during each of {ATTEMPTS_MAX} attempts. Try again")
    }

    /// The JSON of the changed cells, by column.
    fn changes(&self, columns: &RowColumns) -> Result<BTreeMap<usize, String>, String> {
        let (mut changes, fields) = (BTreeMap::new(), columns.names(columns.key_parts));
        for word in &self.values {
            let Some((name, text)) = word.split_once('=') else {
                return Err(format!(
                    "expected FIELD=VALUE or one whole value, found {word:?} (fields: {fields})"
                ));
            };
            let at = columns
                .find(name, columns.key_parts)
                .ok_or_else(|| format!("unknown field {name:?} (fields: {fields})"))?;
            let column = &columns.all[at];
            let json = match column.ty.canonical_word(text) {
                _ if column.is_optional && text.is_empty() => "null".to_owned(),
                Err(_) if column.is_optional && text == "null" => text.to_owned(),
                json => json.map_err(|why| format!("{name}: {why}"))?,
            };
            if changes.insert(at, json).is_some() {
                return Err(format!("the field {name:?} is given twice"));
            }
        }
        Ok(changes)
    }
}

/// Delete rows
#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
#[command(after_help = "Exits with 1 if a key had no row; the other rows are deleted.\n\nExamples:\n  \
        statehouse table delete shop lots 7 9\n  statehouse table delete shop notes ann,3")]
pub struct DeleteRows {
    #[command(flatten)]
    name: TableName,
    /// The keys, without quotes; the parts of a tuple between commas
    #[arg(value_name = "KEY", required = true)]
    keys: Vec<String>,
}

impl DeleteRows {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let remote = self.name.open(global).await?;
        let mut keys = self.keys.iter().map(|word| remote.key(word)).collect::<Result<Vec<_>, _>>()?;
        keys.sort();
        keys.dedup();
        let named = keys.len() as u64;
        let rows = keys.into_iter().map(|key| KeyValue { key, value: String::new() }).collect();
        let deleted =
            accepted(remote.client.delete_rows(self.name.write_request(rows, None)).await?)?.deleted;
        global.print(json!({ "deleted": deleted }), format_args!("rows deleted: {deleted}"))?;
        if deleted < named {
            let text =
                format!("the table {} had no row for {} of the keys", self.name.table, named - deleted);
            return Err(Error::NotFound(text).into());
        }
        Ok(())
    }
}

/// Build a table's indexes again, after you have mended failed or duplicate rows
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  statehouse table reindex shop lots")]
pub struct Reindex {
    #[command(flatten)]
    name: TableName,
    /// Only start the work; `table list` shows its progress
    #[arg(long)]
    no_wait: bool,
}

impl Reindex {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let (client, TableName { machine, table }) = (global.client()?, &self.name);
        accepted(client.reindex_table(self.name.write_request(Vec::new(), None)).await?)?;
        if !self.no_wait {
            list::wait(&client, machine, |pass| !pass.is_migration && pass.table == *table).await?;
        }
        let state = if self.no_wait { "being built" } else { "ready" };
        global.print(json!({ "done": !self.no_wait }), format_args!("the indexes of {table} are {state}"))
    }
}
