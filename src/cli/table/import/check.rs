//! The first pass of an import: checks each row against its type, the limits, the other rows and the table.
//! It notes what the table had under each key when the import began.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::Read;

use anyhow::ensure;
use prost::Message;

use super::ImportTable;
use super::provenance::Provenance;
use super::repeats::RepeatFinder;
use super::spool::MessageSpool;
use crate::cli::table::columns::{RowColumns, member};
use crate::cli::table::export::CLEANUP_TIMEOUT;
use crate::cli::table::meter::ProgressMeter;
use crate::cli::table::remote::{RemoteTable, has_ids, id_of};
use crate::cli::{Usage, output};
use crate::error::Error;
use crate::interface::{json_members, json_string};
use crate::machine::table_edits::row_digest;
use crate::messages::tables::{KeyValue, ReadRequest, Row, SnapshotId};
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
const ENVELOPE_BYTES: usize = 160;

#[derive(Clone, Message)]
pub struct CheckedRow {
    #[prost(uint64, tag = "1")]
    pub line: u64,
    #[prost(message, required, tag = "2")]
    pub pair: KeyValue,
    /// The digest of the row that it may replace: empty for none; `None` if the user may not read it.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub stored_digest: Option<Vec<u8>>,
    /// The [`value_digest`] of that row.
    #[prost(bytes = "vec", tag = "4")]
    pub value_digest: Vec<u8>,
    /// How often its write was refused because the table had another row.
    #[prost(uint32, tag = "5")]
    pub conflicts: u32,
}

impl CheckedRow {
    pub fn is_new(&self) -> bool {
        self.stored_digest.as_ref().is_some_and(Vec::is_empty)
    }

    /// Its size in a request or a command.
    pub fn bytes(&self) -> usize {
        self.pair.key.len() + self.pair.value.len() + 16
    }
}

pub struct CheckedFile {
    pub rows: u64,
    pub spool: MessageSpool<CheckedRow>,
    /// The greatest id that the file uses.
    pub last_id: u64,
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
    row_prefix: Vec<u8>,
    /// For each index: the prefix of its entries, and its name in messages.
    indexes: Vec<(Vec<u8>, String)>,
    /// Whether the table has rows that the user may not read.
    is_hidden: bool,
    /// Whether the table has rows to compare with, and which of its indexes can be read.
    has_rows: bool,
    ready: Vec<Vec<String>>,
    /// The state when the import began, if it may replace rows.
    snapshot: Option<SnapshotId>,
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
    let mut check = FileCheck::begin(command, remote, &columns).await?;
    let read = check.read(input).await;
    if let Some(snapshot) = check.snapshot {
        // Otherwise the node ends it after a while.
        let client = remote.client.clone().with_timeout(CLEANUP_TIMEOUT);
        let _ = client.close_table_snapshot(&remote.name.machine, snapshot).await;
    }
    read?;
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
            .saturating_sub(ENVELOPE_BYTES + 2 * json_string(table).len());
        let (repeats, spool) = (RepeatFinder::new()?, MessageSpool::new()?);
        let may_replace =
            (command.update || command.replace) && !command.dry_run && command.shape.first_id.is_none();
        let snapshot = match may_replace && status.rows > 0 {
            true => remote.client.open_table_snapshot(machine, is_hidden).await?.snapshot,
            false => None,
        };
        let describe = |index: &IndexDescription| (remote.table.entry_prefix(index), index.fields.join(", "));
        Ok(FileCheck {
            command,
            remote,
            columns,
            row_prefix: remote.table.row_prefix(),
            indexes: remote.table.indexes.iter().map(describe).collect(),
            is_hidden,
            has_rows: status.rows > 0,
            ready: status
                .indexes
                .into_iter()
                .filter(|index| index.ready && !is_hidden && status.rows > 0)
                .map(|index| index.fields)
                .collect(),
            snapshot,
            repeats,
            faults: Faults::default(),
            file: CheckedFile { rows: 0, spool, last_id: 0, batch_bytes_max },
        })
    }

    async fn read(&mut self, input: Box<dyn Read>) -> anyhow::Result<()> {
        let (command, usage) = (self.command, |why: String| Usage(output::printable_lines(&why)));
        let mut provenance = Provenance::new(self.remote, command.table_version).map_err(usage)?;
        // The export of a table without rows is empty, and names its `--last-id`.
        let mut source = command.shape.open(input, self.columns, command.last_id.is_some()).map_err(usage)?;
        if let Some(mark) = &source.origin().mark {
            provenance.add_mark(mark).map_err(usage)?;
        }
        let (mut meter, mut block, mut bytes) = (ProgressMeter::start(), Vec::new(), 0);
        while !self.faults.is_full() {
            let next = source.next_row().map_err(|why| self.faults.add(u64::MAX, why));
            let Ok(Some((line, parsed))) = next else { break };
            provenance.add_row(source.origin()).map_err(|why| usage(format!("line {line}: {why}")))?;
            let kept = if command.replace || !command.update { Vec::new() } else { source.missing_columns() };
            match parsed
                .and_then(|pair| self.prepare(line, pair, kept).map_err(|why| format!("line {line}: {why}")))
            {
                Ok(pending) => {
                    bytes += pending.row.bytes();
                    block.push(pending);
                }
                Err(fault) => self.faults.add(line, fault),
            }
            self.file.rows += 1;
            if block.len() == BLOCK_ROWS || bytes >= BLOCK_BYTES.min(self.file.batch_bytes_max / 2) {
                self.add_block(std::mem::take(&mut block)).await?;
                bytes = 0;
                meter.show(format!("{} rows checked", self.file.rows));
            }
        }
        self.add_block(block).await?;
        if let Err(fault) = provenance.finish().and_then(|()| self.reserve_ids(provenance.last_id)) {
            self.faults.add(0, fault);
        }
        Ok(())
    }

    /// Notes the ids that are used although the file has no row for them.
    fn reserve_ids(&mut self, of_export: u64) -> Result<(), String> {
        let table = &self.remote.table;
        let keeps_ids = has_ids(table) && self.command.shape.has_own_keys();
        let id = self.command.last_id.unwrap_or(if keeps_ids { of_export } else { 0 });
        if id <= self.file.last_id {
            return Ok(());
        }
        let remedy = "add --last-id 0 to let ids be used again";
        if !has_ids(table) || table.key.canonical(&id.to_string()).is_err() {
            return Err(format!("the last used id, {id}, is no key of the type {}: {remedy}", table.key));
        }
        self.file.last_id = id;
        Ok(())
    }

    /// Numbers a row if necessary, and checks its sizes.
    fn prepare(&self, line: u64, mut pair: KeyValue, kept: Vec<usize>) -> Result<PendingRow, String> {
        let table = &self.remote.table;
        if let Some(first) = self.command.shape.first_id {
            let id = u128::from(first) + u128::from(self.file.rows);
            pair.key = table.key.canonical(&id.to_string()).map_err(|why| format!("its id: {why}"))?;
        }
        let row = CheckedRow { line, pair, stored_digest: Some(Vec::new()), ..CheckedRow::default() };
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
        check_size(&self.row_prefix, "key")?;
        let members = if self.indexes.is_empty() { Vec::new() } else { json_members(&row.pair.value)? };
        let mut unique = Vec::new();
        for (index, (prefix, name)) in table.indexes.iter().zip(&self.indexes) {
            let entry = [&prefix[..], &index.encode_members(&members)?].concat();
            check_size(&entry, name)?;
            unique.push(unique_values(index, &members).map(|values| (values, entry)));
        }
        Ok(PendingRow { row, key: [&self.row_prefix[..], &encoded].concat(), kept, unique })
    }

    /// Notes the rows that a block replaces, and the data that it must not.
    async fn compare_keys(&mut self, block: &mut [PendingRow]) -> anyhow::Result<()> {
        let is_partial = block.iter().any(|pending| !pending.kept.is_empty());
        let may_lose = is_partial || (self.command.shape.first_id.is_some() && !self.is_hidden);
        if !may_lose && self.snapshot.is_none() {
            return Ok(());
        }
        let keys_only = self.is_hidden && !may_lose;
        let request = ReadRequest { keys_only, ..self.read_request() };
        let keys = block.iter().map(|pending| pending.row.pair.key.clone()).enumerate().collect();
        let finding = |at: usize, live: &Row| {
            let loss = may_lose.then(|| self.loss(&block[at], live)).flatten();
            Some((loss, (!keys_only).then(|| row_digest(&live.stored)), value_digest(live)))
        };
        for (at, (loss, stored, value)) in self.compare(request, keys, finding).await? {
            let row = &mut block[at].row;
            if let Some(loss) = loss {
                self.faults.add(row.line, format!("line {}: {loss}", row.line));
            }
            if self.snapshot.is_some() {
                (row.stored_digest, row.value_digest) = (stored, value);
            }
        }
        Ok(())
    }

    fn read_request(&self) -> ReadRequest {
        ReadRequest { snapshot: self.snapshot, ..self.remote.name.read_request() }
    }

    async fn add_block(&mut self, mut block: Vec<PendingRow>) -> anyhow::Result<()> {
        let table = &self.remote.table;
        self.compare_keys(&mut block).await?;
        let mut holders = vec![Vec::new(); block.len()];
        for (number, index) in
            table.indexes.iter().enumerate().filter(|(_, index)| self.ready.contains(&index.fields))
        {
            let values = block
                .iter()
                .enumerate()
                .filter_map(|(at, pending)| Some((at, pending.unique[number].as_ref()?.0.clone())));
            let holder = |_: usize, live: &Row| live.error.is_empty().then(|| live.key.clone());
            let request = ReadRequest { index: index.fields.clone(), ..self.read_request() };
            for (at, key) in self.compare(request, values.collect(), holder).await? {
                holders[at].push((index, key));
            }
        }
        for (PendingRow { row, key, unique, .. }, holders) in block.into_iter().zip(holders) {
            self.repeats.add(row.line, &key, "key")?;
            for ((_, name), values) in self.indexes.iter().zip(unique) {
                values.map_or(Ok(()), |(_, entry)| self.repeats.add(row.line, &entry, name))?;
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
            self.file.last_id = self.file.last_id.max(id_of(table, &row.pair.key));
        }
        Ok(())
    }

    /// Looks up a key for some positions in a block, and returns the findings about the rows that exist.
    async fn compare<T>(
        &self,
        request: ReadRequest,
        keys: Vec<(usize, String)>,
        finding: impl Fn(usize, &Row) -> Option<T>,
    ) -> anyhow::Result<Vec<(usize, T)>> {
        let (positions, keys): (Vec<usize>, Vec<String>) = keys.into_iter().unzip();
        let (mut findings, mut done) = (Vec::new(), 0);
        while self.has_rows && done < keys.len() {
            let page = self.remote.look_up(request.clone(), &keys[done..]).await?;
            for (&at, live) in positions[done..].iter().zip(&page).filter(|(_, live)| !live.key.is_empty()) {
                findings.extend(finding(at, live).map(|found| (at, found)));
            }
            done += page.len();
        }
        Ok(findings)
    }

    /// Describes data of a live row that the user has not asked to replace.
    fn loss(&self, pending: &PendingRow, live: &Row) -> Option<String> {
        let (key, new) = (&live.key, &pending.row.pair);
        if self.command.shape.first_id.is_some() {
            return (!is_same_value(&live.value, &new.value)).then(|| {
                format!(
                    "the table has a different row with the key {key}: choose a --first-id above its last \
                     key, which `statehouse table rows --reverse` shows. If clients insert rows, leave a gap \
                     for all that they add until the file is checked, such as 100000"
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

/// Identifies the value of a row, whatever version it is stored in. It is empty for a missing row.
pub fn value_digest(row: &Row) -> Vec<u8> {
    row_digest(if row.error.is_empty() { row.value.as_bytes() } else { &row.stored })
}

/// Compares canonical values. Some libraries sort the entries of maps.
pub fn is_same_value(one: &str, other: &str) -> bool {
    let parse = |json: &str| serde_json::from_str::<serde_json::Value>(json).ok();
    one == other || parse(one).is_some_and(|one| Some(one) == parse(other))
}

/// The JSON list of a row's values in a unique index, unless one of them is none.
fn unique_values(index: &IndexDescription, members: &[(Cow<'_, str>, &str)]) -> Option<String> {
    let fields = index.is_unique.then_some(&index.fields)?;
    let values = fields.iter().map(|field| member(members, field).filter(|json| *json != "null"));
    Some(["[", &values.collect::<Option<Vec<_>>>()?.join(","), "]"].concat())
}
