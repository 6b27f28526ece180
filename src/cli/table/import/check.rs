//! The first pass of an import: checks each row against its type, the limits, the other rows and the table.

use std::collections::BTreeSet;
use std::io::Read;

use anyhow::ensure;
use prost::Message;

use super::ImportTable;
use super::repeats::RepeatFinder;
use super::spool::MessageSpool;
use crate::cli::table::columns::{RowColumns, member};
use crate::cli::table::meter::ProgressMeter;
use crate::cli::table::remote::RemoteTable;
use crate::cli::{Usage, output};
use crate::error::Error;
use crate::interface::{json_members, json_string};
use crate::messages::tables::{KeyValue, ReadRequest, Row};
use crate::tables::IndexDescription;

/// The check ends after this many faults.
const FAULTS_MAX: usize = 10;
/// The rows, and about the bytes, that are compared with the table at a time.
const BLOCK_ROWS: usize = 2_000;
const BLOCK_BYTES: usize = 512 << 10;
/// The limits of a guest's store.
const KEY_BYTES_MAX: usize = 64 << 10;
const VALUE_BYTES_MAX: usize = 4 << 20;
/// The bytes of a command besides its table's name and its rows.
const ENVELOPE_BYTES: usize = 64;

#[derive(Clone, Message)]
pub struct CheckedRow {
    #[prost(uint64, tag = "1")]
    pub line: u64,
    #[prost(message, required, tag = "2")]
    pub pair: KeyValue,
}

impl CheckedRow {
    /// Its size in a request or a command.
    pub fn bytes(&self) -> usize {
        self.pair.key.len() + self.pair.value.len() + 16
    }
}

pub struct CheckedFile {
    pub rows: u64,
    pub spool: MessageSpool<CheckedRow>,
    pub last: Option<CheckedRow>,
    /// The most bytes of rows in a command.
    pub batch_bytes_max: usize,
}

/// The first faults of a file, by line.
#[derive(Default)]
pub struct Faults(BTreeSet<(u64, String)>);

impl Faults {
    pub fn add(&mut self, line: u64, fault: String) {
        self.0.insert((line, fault));
        if self.0.len() > FAULTS_MAX {
            self.0.pop_last();
        }
    }

    fn is_full(&self) -> bool {
        self.0.len() == FAULTS_MAX
    }

    fn into_result(self) -> Result<(), Usage> {
        let more = if self.is_full() { "\n  (the check ends here; more rows may have faults)" } else { "" };
        let lines = Vec::from_iter(self.0.into_iter().map(|(_, fault)| output::printable_lines(&fault)));
        if lines.is_empty() { Ok(()) } else { Err(Usage(lines.join("\n  ") + more)) }
    }
}

/// A row, with the store's keys that no other row may have.
struct PendingRow {
    row: CheckedRow,
    key: Vec<u8>,
    /// The columns that it lacks, and in which it must not change the table's row.
    kept: Vec<usize>,
    /// For each index in which its values must be unique: their JSON, and the beginning of the entry.
    unique: Vec<Option<(String, Vec<u8>)>>,
}

struct FileCheck<'a> {
    command: &'a ImportTable,
    remote: &'a RemoteTable,
    columns: &'a RowColumns<'a>,
    /// Whether the table has rows that the user may not read.
    is_hidden: bool,
    /// Whether the table has rows to compare with, and which of its indexes can be read.
    has_rows: bool,
    ready: Vec<Vec<String>>,
    repeats: RepeatFinder,
    faults: Faults,
    file: CheckedFile,
}

pub(super) async fn check(
    command: &ImportTable,
    remote: &RemoteTable,
    input: Box<dyn Read>,
) -> anyhow::Result<CheckedFile> {
    let columns = RowColumns::of(&remote.table);
    let mut source =
        command.shape.open(input, &columns).map_err(|why| Usage(output::printable_lines(&why)))?;
    let mut check = FileCheck::begin(command, remote, &columns).await?;
    let (mut meter, mut block, mut bytes) = (ProgressMeter::start(), Vec::new(), 0);
    while !check.faults.is_full() {
        let next = source.next_row().map_err(|why| check.faults.add(u64::MAX, why));
        let Ok(Some((line, parsed))) = next else { break };
        let kept = if command.replace { Vec::new() } else { source.missing_columns() };
        match parsed
            .and_then(|pair| check.prepare(line, pair, kept).map_err(|why| format!("line {line}: {why}")))
        {
            Ok(pending) => {
                bytes += pending.row.bytes();
                block.push(pending);
            }
            Err(fault) => check.faults.add(line, fault),
        }
        check.file.rows += 1;
        if block.len() == BLOCK_ROWS || bytes >= BLOCK_BYTES.min(check.file.batch_bytes_max / 2) {
            check.add_block(std::mem::take(&mut block)).await?;
            bytes = 0;
            meter.show(format!("{} rows checked", check.file.rows));
        }
    }
    check.add_block(block).await?;
    check.repeats.report(&mut check.faults)?;
    check.faults.into_result()?;
    Ok(check.file)
}

impl<'a> FileCheck<'a> {
    async fn begin(
        command: &'a ImportTable,
        remote: &'a RemoteTable,
        columns: &'a RowColumns<'a>,
    ) -> anyhow::Result<FileCheck<'a>> {
        let (machine, table) = (&remote.name.machine, &remote.table.name);
        let tables = remote.client.list_tables(machine, false).await?;
        let status = tables.into_iter().find(|status| status.name == *table).unwrap_or_default();
        ensure!(
            status.indexing.is_none_or(|pass| pass.done)
                || status.indexes.iter().all(|index| index.ready || !index.unique),
            "a unique index of {table} is being built: wait with `statehouse table list {machine} --wait`"
        );
        // Without the right `query`, only the writes find conflicts with the table's rows.
        let is_hidden = status.rows > 0 && {
            let first = remote.client.read_rows(ReadRequest { limit: 1, ..remote.name.read_request() }).await;
            matches!(first, Err(Error::Denied(_)))
        };
        let batch_bytes_max = remote
            .command_bytes_max
            .min(VALUE_BYTES_MAX)
            .saturating_sub(ENVELOPE_BYTES + json_string(table).len());
        Ok(FileCheck {
            command,
            remote,
            columns,
            is_hidden,
            has_rows: status.rows > 0,
            ready: status
                .indexes
                .into_iter()
                .filter(|index| index.ready && !is_hidden)
                .map(|index| index.fields)
                .collect(),
            repeats: RepeatFinder::new()?,
            faults: Faults::default(),
            file: CheckedFile { rows: 0, spool: MessageSpool::new()?, last: None, batch_bytes_max },
        })
    }

    /// Numbers a row if necessary, and checks its sizes.
    fn prepare(&self, line: u64, mut pair: KeyValue, kept: Vec<usize>) -> Result<PendingRow, String> {
        let table = &self.remote.table;
        if let Some(first) = self.command.shape.first_id {
            let id = u128::from(first) + u128::from(self.file.rows);
            pair.key = table.key.canonical(&id.to_string()).map_err(|why| format!("its id: {why}"))?;
        }
        let row = CheckedRow { line, pair };
        if row.bytes() > self.file.batch_bytes_max {
            return Err(format!(
                "the row has {} bytes, the limit is {}: shorten it, or raise `limits.command_bytes_max` for \
                 rows of up to 4 MiB",
                row.bytes(),
                self.file.batch_bytes_max
            ));
        }
        let encoded = table.key.encode_key(&row.pair.key)?;
        let check_size = |prefix: &[u8], name: &str| match prefix.len() + encoded.len() {
            bytes if bytes > KEY_BYTES_MAX => Err(format!(
                "its {name} takes {bytes} bytes as a key, the limit is {KEY_BYTES_MAX}: shorten it"
            )),
            _ => Ok(()),
        };
        check_size(&table.row_prefix(), "key")?;
        let mut unique = Vec::new();
        for index in &table.indexes {
            let entry = [table.entry_prefix(index), index.encode_fields(&row.pair.value)?].concat();
            check_size(&entry, &index.fields.join(", "))?;
            unique.push(unique_values(index, &row.pair.value).map(|values| (values, entry)));
        }
        Ok(PendingRow { row, key: [table.row_prefix(), encoded].concat(), kept, unique })
    }

    async fn add_block(&mut self, block: Vec<PendingRow>) -> anyhow::Result<()> {
        let table = &self.remote.table;
        let is_partial = block.iter().any(|pending| !pending.kept.is_empty());
        if is_partial || (self.command.shape.first_id.is_some() && !self.is_hidden) {
            let keys = block.iter().map(|pending| pending.row.pair.key.clone()).enumerate().collect();
            for (at, loss) in self.compare(&[], keys, |at, live| self.loss(&block[at], live)).await? {
                self.faults.add(block[at].row.line, format!("line {}: {loss}", block[at].row.line));
            }
        }
        let mut holders = vec![Vec::new(); block.len()];
        for (number, index) in
            table.indexes.iter().enumerate().filter(|(_, index)| self.ready.contains(&index.fields))
        {
            let values = block
                .iter()
                .enumerate()
                .filter_map(|(at, pending)| Some((at, pending.unique[number].as_ref()?.0.clone())));
            let holder = |_: usize, live: &Row| live.error.is_empty().then(|| live.key.clone());
            for (at, key) in self.compare(&index.fields, values.collect(), holder).await? {
                holders[at].push((index, key));
            }
        }
        for (PendingRow { row, key, unique, .. }, holders) in block.into_iter().zip(holders) {
            self.repeats.add(row.line, &key, "key")?;
            for (index, values) in table.indexes.iter().zip(unique) {
                values.map_or(Ok(()), |(_, entry)| {
                    self.repeats.add(row.line, &entry, &index.fields.join(", "))
                })?;
            }
            // An earlier row of the file may replace the holder of a value, which is then free.
            for (index, holder) in holders.into_iter().filter(|(_, holder)| *holder != row.pair.key) {
                let fault = format!(
                    "the table's row {holder:.100} already has this {}: change that row first, or in \
                     an earlier line; to swap values, first give it a temporary one with `statehouse \
                     table put`",
                    index.fields.join(", ")
                );
                let holder =
                    [table.row_prefix(), table.key.encode_key(&holder).map_err(Error::Invalid)?].concat();
                self.repeats.require_earlier(row.line, &holder, fault)?;
            }
            self.file.spool.push(&row)?;
            self.file.last = Some(row);
        }
        Ok(())
    }

    /// Looks up a key for some positions in a block, and returns the findings about the rows that exist.
    async fn compare(
        &self,
        index: &[String],
        keys: Vec<(usize, String)>,
        finding: impl Fn(usize, &Row) -> Option<String>,
    ) -> anyhow::Result<Vec<(usize, String)>> {
        let (positions, keys): (Vec<usize>, Vec<String>) = keys.into_iter().unzip();
        let (mut findings, mut done) = (Vec::new(), 0);
        while self.has_rows && done < keys.len() {
            let page = self.remote.look_up(index, &keys[done..]).await?;
            for (&at, live) in positions[done..].iter().zip(&page).filter(|(_, live)| !live.key.is_empty()) {
                findings.extend(finding(at, live).map(|text| (at, text)));
            }
            done += page.len();
        }
        Ok(findings)
    }

    /// Describes data of a live row that the user has not asked to replace.
    fn loss(&self, pending: &PendingRow, live: &Row) -> Option<String> {
        let (key, new) = (&live.key, &pending.row.pair);
        if self.command.shape.first_id.is_some() {
            let parse = |json: &str| serde_json::from_str::<serde_json::Value>(json).ok();
            // Some libraries sort the entries of maps.
            return (live.value != new.value && parse(&live.value) != parse(&new.value)).then(|| {
                format!(
                    "the table has a different row with the key {key}: choose a --first-id above its last \
                     key, which `statehouse table rows --reverse` shows"
                )
            });
        }
        if !live.error.is_empty() {
            let name = &self.columns.all[*pending.kept.first()?].name;
            return Some(format!(
                "the unreadable row {key:.100} may lose its `{name}`: add it to the file, or give --replace"
            ));
        }
        let (before, after) =
            (self.columns.split(key, &live.value).ok()?, self.columns.split(key, &new.value).ok()?);
        let name = &self.columns.all[*pending.kept.iter().find(|at| before[**at] != after[**at])?].name;
        Some(format!("the row {key:.100} would lose its `{name}`: add it to the file, or give --replace"))
    }
}

/// The JSON list of a row's values in a unique index, unless one of them is none.
fn unique_values(index: &IndexDescription, row: &str) -> Option<String> {
    let members = index.is_unique.then(|| json_members(row))?.ok()?;
    let values = index.fields.iter().map(|field| member(&members, field).filter(|json| *json != "null"));
    Some(format!("[{}]", values.collect::<Option<Vec<_>>>()?.join(",")))
}
