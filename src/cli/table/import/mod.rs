//! `statehouse table import`: checks a whole file, and then writes its rows.
//!
//! Promises: memory does not grow with the file. An ambiguous value is never guessed.
//!
//! # Layout
//! - `text`: decodes the file; `json_rows`, `csv_rows`: read its rows; `csv_records`: splits CSV
//! - `csv_header`: finds the columns of CSV
//! - `dialect`, `cells`: find the text of a cell; `provenance`: the version of an export
//! - `values`, `numbers`, `dates`, `literals`: read values as spreadsheets and databases write them
//! - `check`: the first pass; `repeats`: finds duplicates; `spool`: keeps the checked rows
//! - `send`: the second pass

mod cells;
mod check;
mod csv_header;
mod csv_records;
mod csv_rows;
mod dates;
mod dialect;
mod json_rows;
mod literals;
mod numbers;
mod provenance;
mod repeats;
mod send;
mod spool;
#[cfg(test)]
mod tests;
mod text;
mod values;

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use encoding_rs::Encoding;
use serde_json::json;

use self::cells::CellSyntax;
use self::csv_rows::CsvRows;
use self::json_rows::JsonRows;
use self::provenance::RowOrigin;
use self::text::DecodedText;
use self::values::Notation;
use super::columns::{RowColumns, is_same_name};
use super::remote::has_ids;
use super::{RowFormat, TableName};
use crate::cli::{Global, Usage};
use crate::messages::tables::{KeyValue, WriteResponse};

/// The most bytes of one row in a file.
const ROW_BYTES_MAX: usize = 16 << 20;
const NO_KEY_REMEDY: &str =
    "name the one that has the keys with --key NAME, or number the rows with --first-id N";

/// Add rows from a file of JSON or CSV
#[derive(Debug, Args)]
#[command(
    after_help = r#"Checks the whole file before it writes anything. Existing rows stay, unless you give
--update. After an interruption, run the same command again. It reads the exports of
PostgreSQL, sqlite3 and pandas. JSON is one object for each row, on lines or in an array:
{"key":7,"value":{"title":"Chair"}} or {"key":7,"title":"Chair"}.

Examples:
  statehouse table import shop lots lots.jsonl
  statehouse table import shop users people.csv --key email --ignore notes
  statehouse table import shop lots new.csv --first-id 1000 --date-order dmy --utc-offset +01:00"#
)]
pub struct ImportTable {
    #[command(flatten)]
    name: TableName,
    /// The file [default: standard input]
    file: Option<PathBuf>,
    #[command(flatten)]
    shape: FileShape,
    /// Replace the rows that differ from the file's; otherwise they stay, and the command exits with 1
    #[arg(long)]
    update: bool,
    /// Like --update, even if that resets fields that the file lacks
    #[arg(long)]
    replace: bool,
    /// Confirm that the values are meant for this version of the table
    #[arg(long, value_name = "N")]
    table_version: Option<u64>,
    /// Generate no id up to this one [default: that of the export, or the greatest key]
    #[arg(long, value_name = "N")]
    last_id: Option<u64>,
    /// Only check the file
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
struct FileShape {
    /// Format of the rows [default: by the file's extension, or its first character]
    #[arg(long, ignore_case = true)]
    format: Option<RowFormat>,
    /// Take the key from this column or field; several for a tuple [default: key]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    key: Vec<String>,
    /// Give the rows the keys N, N+1 and so on; never overwrites a different row
    #[arg(long, value_name = "N", conflicts_with = "key")]
    first_id: Option<u64>,
    /// Leave out this column or field; can be repeated
    #[arg(long, value_name = "NAME")]
    ignore: Vec<String>,
    /// The names of the columns, for a file without a header
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    columns: Vec<String>,
    /// Encoding of the file, such as windows-1252 [default: UTF-8 or UTF-16]
    #[arg(long, value_name = "NAME", value_parser = text::encoding)]
    encoding: Option<&'static Encoding>,
    #[command(flatten)]
    syntax: CellSyntax,
    #[command(flatten)]
    notation: Notation,
}

/// The first line of a row, and its canonical JSON or its fault. The key is empty with `--first-id`.
type ParsedRow = (u64, Result<KeyValue, String>);

/// The rows of a file, in either format.
trait RowSource {
    /// Fails if the rest of the file cannot be read.
    fn next_row(&mut self) -> Result<Option<ParsedRow>, String>;

    /// The positions of the value's columns that the last row lacks.
    fn missing_columns(&self) -> Vec<usize>;

    /// What the last row, or the header, shows of an export.
    fn origin(&self) -> &RowOrigin;
}

impl ImportTable {
    pub async fn run(mut self, global: &Global) -> anyhow::Result<()> {
        let input: Box<dyn Read> = match self.file.as_deref() {
            None if io::stdin().is_terminal() => {
                return Err(Usage("name a file, or - for standard input".into()).into());
            }
            Some(path) if path != Path::new("-") => {
                self.shape.format = self.shape.format.or_else(|| RowFormat::of_file(path));
                Box::new(File::open(path).with_context(|| format!("cannot read {}", path.display()))?)
            }
            _ => Box::new(io::stdin()),
        };
        let remote = self.name.open(global).await?;
        let checked = check::check(&self, &remote, input).await.context("nothing was imported")?;
        if self.dry_run {
            return global.print(
                json!({ "checked": checked.rows }),
                format_args!("rows checked: {}; nothing was written", checked.rows),
            );
        }
        let WriteResponse { added, changed, unchanged, .. } = send::send(global, &remote, checked).await?;
        global.print(
            json!({ "added": added, "changed": changed, "unchanged": unchanged }),
            format_args!("rows imported: {added} added, {changed} changed, {unchanged} unchanged"),
        )
    }
}

impl FileShape {
    fn open<'a>(
        &'a self,
        input: Box<dyn Read>,
        columns: &'a RowColumns<'a>,
        may_be_empty: bool,
    ) -> Result<Box<dyn RowSource + 'a>, String> {
        let key = &columns.table.key;
        if self.first_id.is_some() && !has_ids(columns.table) {
            return Err(format!("--first-id needs a table with integer keys, not {key}: use --key NAME"));
        }
        if !self.key.is_empty() && self.key.len() != columns.key_parts {
            return Err(format!(
                "--key has {} names, and a key of the type {key} needs {}",
                self.key.len(),
                columns.key_parts
            ));
        }
        let text = DecodedText::open(input, self.encoding)?;
        if text.beginning().trim().is_empty() && !may_be_empty {
            return Err("the input is empty: check the command that has written it".into());
        }
        let is_json = text.beginning().trim_start().chars().next().is_none_or(|first| "{[".contains(first));
        // A shell's `> rows.csv` gives JSON that name too.
        let is_export = text.beginning().starts_with(r#"{"key":"#);
        if is_export
            || self.format.map_or(is_json && self.columns.is_empty(), |format| format == RowFormat::Jsonl)
        {
            return Ok(Box::new(JsonRows::new(text, columns, self)));
        }
        Ok(Box::new(CsvRows::open(text, columns, self)?))
    }

    /// Whether the file's keys are called `key`.
    fn has_own_keys(&self) -> bool {
        self.key.is_empty() && self.first_id.is_none()
    }

    fn ignores(&self, name: &str) -> bool {
        self.ignore.iter().any(|ignored| is_same_name(ignored, name))
    }

    /// The part of the key that `--key` takes from a column or field.
    fn key_part(&self, name: &str) -> Option<usize> {
        self.key.iter().position(|part| is_same_name(part, name))
    }
}

fn too_long(line: u64) -> String {
    format!(
        "line {line}: the row exceeds the limit of {ROW_BYTES_MAX} bytes: is a quote or bracket not closed? \
         With pandas, write a large table with `orient=\"records\"`"
    )
}

fn incomplete(line: u64) -> String {
    format!("line {line}: the export that wrote this file broke off: export the table again")
}
