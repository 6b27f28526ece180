//! `statehouse table export`: all rows of one state, with one page in memory.
//!
//! Promises: a file is replaced only by a whole export. A stream that breaks off says so in its last line.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use serde_json::json;
use tempfile::TempPath;

use super::columns::RowColumns;
use super::export_mark::{ExportMark, MARK_NAME};
use super::meter::ProgressMeter;
use super::remote::{id_of, row_json, unreadable};
use super::{INCOMPLETE, RowFormat, TableName, formulas};
use crate::cli::signals::{self, Signals};
use crate::cli::{Global, Usage, output};
use crate::client::Client;
use crate::error::Error;
use crate::messages::tables::{ReadRequest, Row, SnapshotId};
use crate::tables::TableDescription;

const PAGE_ROWS: u32 = 5_000;
/// Timeout for each step after the last row or a failure.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Write all rows of one consistent state, as JSON Lines or CSV
#[derive(Debug, Args)]
#[command(
    after_help = r#"A line of JSON is {"key":"7","value":{"title":"Chair"}}. CSV has a column for each field,
and an apostrophe before text that a spreadsheet would run. `table import` reads both.

Examples:
  statehouse table export shop lots --output lots.csv
  statehouse table export shop lots | jq -r .value.title"#
)]
pub struct ExportTable {
    #[command(flatten)]
    name: TableName,
    /// Write this file, which appears only when it is complete [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Format of the rows [default: by the file's extension, or jsonl]
    #[arg(long, ignore_case = true)]
    format: Option<RowFormat>,
    /// Begin CSV with the byte-order mark by which Excel recognizes UTF-8
    #[arg(long)]
    bom: bool,
    /// Name the rows that cannot be read and go on, instead of failing
    #[arg(long)]
    skip_unreadable: bool,
    /// Leave out `$export`, which tells an import the table's version and its used ids
    #[arg(long)]
    plain: bool,
}

impl ExportTable {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        // Following these links would replace a file to which the shell appends.
        let standard_output = ["-", "/dev/stdout", "/dev/fd/1"].map(Path::new);
        let path = self.output.as_deref().filter(|path| !standard_output.contains(path));
        let format = match self.format.or_else(|| path.and_then(RowFormat::of_file)) {
            None if path.and_then(Path::extension).is_some() => {
                return Err(Usage("name the file *.csv or *.jsonl, or add --format".into()).into());
            }
            format => format.unwrap_or(RowFormat::Jsonl),
        };
        let (client, mut snapshot) = (global.client()?, None);
        let sink = ExportSink::open(path)
            .with_context(|| format!("cannot write {}", path.unwrap_or(Path::new("-")).display()))?;
        let mut caught = Signals::catch()?;
        let exported = tokio::select! {
            exported = self.export(global, &client, format, &sink, &mut snapshot) => exported,
            signal = caught.next() => Err(anyhow!("interrupted by {}", signals::name(signal))),
        };
        if exported.is_err() && !sink.file.is_terminal() {
            // The reader may be gone, and the first error is the one to report.
            let _ = tokio::time::timeout(CLEANUP_TIMEOUT, sink.write(format!("{INCOMPLETE}\n").into())).await;
        }
        if let Some(snapshot) = snapshot {
            // Otherwise the node ends it after a while.
            let _ =
                client.with_timeout(CLEANUP_TIMEOUT).close_table_snapshot(&self.name.machine, snapshot).await;
        }
        let (rows, index) = exported.context("the export failed")?;
        sink.finish().context("cannot save the export")?;
        match global.json {
            true => output::notice(json!({ "exported": rows, "index": index })),
            false => output::notice(format_args!("rows exported at index {index}: {rows}")),
        }
        Ok(())
    }

    /// Returns the number of rows, and the index of their state.
    async fn export(
        &self,
        global: &Global,
        client: &Client,
        format: RowFormat,
        sink: &ExportSink,
        snapshot: &mut Option<SnapshotId>,
    ) -> anyhow::Result<(usize, u64)> {
        let opened = client.open_table_snapshot(&self.name.machine, false).await?;
        *snapshot = opened.snapshot;
        let table = self.name.find_in(&opened.description)?;
        let (columns, mut meter, mut exported) = (RowColumns::of(&table), ProgressMeter::start(), 0);
        let mut request = ReadRequest { snapshot: *snapshot, limit: PAGE_ROWS, ..self.name.read_request() };
        let mut mark = if self.plain { None } else { Some(read_mark(client, &table, &request).await?) };
        if self.bom && format == RowFormat::Csv {
            sink.write("\u{feff}".into()).await?;
        }
        loop {
            let page = client.read_rows(request.clone()).await?;
            let (rows, damaged): (Vec<Row>, Vec<Row>) =
                page.rows.into_iter().partition(|row| row.error.is_empty());
            for row in &damaged {
                let remedy = "Mend it with `statehouse table put` or `delete`, or add --skip-unreadable";
                ensure!(self.skip_unreadable, "{}. {remedy}", unreadable(row));
                output::notice(if global.json {
                    row_json(row)
                } else {
                    format!("warning: {}", unreadable(row))
                });
            }
            sink.write(encode(format, &columns, &rows, request.cursor.is_empty(), mark.as_mut())?).await?;
            exported += rows.len();
            if page.next.is_empty() {
                if let Some(id) = mark.and_then(|mark| mark.last_id).filter(|_| format == RowFormat::Jsonl) {
                    let text = format!(
                        "no row records that the ids up to {id} are used: import with --last-id {id}"
                    );
                    output::notice(if global.json {
                        json!({ "warning": text }).to_string()
                    } else {
                        format!("warning: {text}")
                    });
                }
                return Ok((exported, opened.index));
            }
            request.cursor = page.next;
            if !sink.file.is_terminal() {
                meter.show(format!("{exported} rows exported"));
            }
        }
    }
}

async fn read_mark(
    client: &Client,
    table: &TableDescription,
    request: &ReadRequest,
) -> Result<ExportMark, Error> {
    let page =
        client.read_rows(ReadRequest { reverse: true, limit: 1, details: true, ..request.clone() }).await?;
    let (greatest, is_exported) =
        page.rows.first().map_or((0, true), |row| (id_of(table, &row.key), row.error.is_empty()));
    let last_id = page.last_id.max(greatest);
    let last_id = (last_id > if is_exported { greatest } else { 0 }).then(|| last_id.to_string());
    Ok(ExportMark { table: table.stored_name().to_owned(), version: table.version(), last_id })
}

/// The lines of a page. In JSON, the first row takes the last id out of the mark.
pub(super) fn encode(
    format: RowFormat,
    columns: &RowColumns,
    rows: &[Row],
    is_first: bool,
    mut mark: Option<&mut ExportMark>,
) -> anyhow::Result<Vec<u8>> {
    if format == RowFormat::Jsonl {
        let mut lines = String::new();
        for row in rows {
            lines += &row_json(row);
            if let Some(mark) = mark.as_mut().filter(|mark| mark.is_needed()) {
                lines.insert_str(
                    lines.len() - 1,
                    &format!(r#","{MARK_NAME}":{}"#, serde_json::to_string(mark)?),
                );
                mark.last_id = None;
            }
            lines.push('\n');
        }
        return Ok(lines.into_bytes());
    }
    let mark = mark.filter(|mark| mark.is_needed()).map(|mark| mark.to_column());
    let mut writer = csv::WriterBuilder::new().quote_style(csv::QuoteStyle::Never).from_writer(Vec::new());
    if is_first {
        let names = columns.all.iter().map(|column| &column.name).chain(&mark);
        writer.write_record(names.map(|name| quoted(formulas::escape(name))))?;
    }
    for row in rows {
        let cells = columns.all.iter().zip(columns.split(&row.key, &row.value).map_err(Error::Invalid)?);
        let cells = cells.enumerate().map(|(at, (column, json))| match column.text(json) {
            None => String::new(),
            Some(text) if text.is_empty() && !column.is_optional && at >= columns.key_parts => String::new(),
            Some(text) if column.is_number() && text != "-Infinity" => text.into_owned(),
            Some(text) => quoted(formulas::escape(&text)),
        });
        writer.write_record(cells.chain(mark.as_ref().map(|_| String::new())))?;
    }
    Ok(writer.into_inner()?)
}

/// Adds the quotes that a cell needs. The library's own rule lacks the text `\N`, which is none in `COPY`.
fn quoted(cell: String) -> String {
    match cell.contains([',', '"', '\r', '\n']) || cell == r"\N" {
        true => format!("\"{}\"", cell.replace('"', "\"\"")),
        false => cell,
    }
}

/// Standard output, a device or a pipe, or a temporary file beside the requested one.
struct ExportSink {
    file: Arc<File>,
    rename: Option<(TempPath, PathBuf)>,
}

impl ExportSink {
    fn open(path: Option<&Path>) -> io::Result<ExportSink> {
        let (file, rename) = match path {
            None => (File::from(io::stdout().as_fd().try_clone_to_owned()?), None),
            Some(path) if fs::metadata(path).is_ok_and(|found| !found.is_file()) => {
                (File::create(path)?, None)
            }
            Some(path) => {
                let target = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
                let folder = target.parent().unwrap_or(&target);
                let (file, temporary) =
                    tempfile::Builder::new().suffix(".incomplete").tempfile_in(folder)?.into_parts();
                (file, Some((temporary, target)))
            }
        };
        Ok(ExportSink { file: Arc::new(file), rename })
    }

    /// Writes on another thread, so that a signal ends the command while its reader waits.
    async fn write(&self, mut bytes: Vec<u8>) -> anyhow::Result<()> {
        if self.file.is_terminal() {
            let text = String::from_utf8_lossy(&bytes).into_owned();
            bytes =
                String::from_iter(text.lines().map(|line| output::printable_json(line.as_bytes()) + "\n"))
                    .into_bytes();
        }
        let mut file = self.file.clone();
        tokio::task::spawn_blocking(move || file.write_all(&bytes)).await?.context("cannot write the rows")
    }

    fn finish(self) -> io::Result<()> {
        let Some((temporary, target)) = self.rename else { return Ok(()) };
        self.file.sync_all()?;
        temporary.persist(&target)?;
        File::open(target.parent().unwrap_or(&target))?.sync_all()
    }
}
