//! Reads the output of `kv export` and `machine export`, and detects an export that was cut short.
//!
//! An export begins with a header, which has the field `export`, and ends with a trailer, which has the field
//! `exported`. A header without a trailer is an error. Rows without a header are accepted with a warning:
//! `--no-trailer` writes neither line, and files that people write have none.

use serde_json::{Value, json};

use super::json_lines::JsonLines;
use super::object::Found;
use crate::cli::{Usage, output};

/// The field that marks a header. Its value is the command that wrote the export: `kv` or `machine`.
pub const HEADER_FIELD: &str = "export";
/// The field that marks a trailer. Its value is the number of rows.
const TRAILER_FIELD: &str = "exported";

/// Returns the last line of an export.
pub fn trailer(rows: u64, revision: u64) -> Value {
    json!({ TRAILER_FIELD: rows, "revision": revision })
}

/// A line of an export.
enum ExportLine<T> {
    Header,
    Row(T),
    Trailer { rows: u64 },
}

/// Reads the rows of one export, or of several that were joined.
pub struct ExportLines {
    lines: JsonLines,
    /// The expected value of [`HEADER_FIELD`].
    kind: &'static str,
    /// The number of rows since the header, until the trailer is read.
    open_rows: Option<u64>,
    has_trailer: bool,
    has_unchecked_rows: bool,
    /// The numbers of rows that were written and read, for the first export in which they differ.
    miscount: Option<(u64, u64)>,
}

impl ExportLines {
    /// Reads exports of the command `kind`.
    pub fn new(lines: JsonLines, kind: &'static str) -> ExportLines {
        ExportLines {
            lines,
            kind,
            open_rows: None,
            has_trailer: false,
            has_unchecked_rows: false,
            miscount: None,
        }
    }

    /// Passes the first line to `convert`, for exports whose header describes their rows.
    pub fn header_with<T>(
        &mut self,
        convert: impl FnOnce(Found) -> Result<T, Usage>,
    ) -> anyhow::Result<Option<T>> {
        self.lines.next_with(|_, line| {
            self.open_rows = is_header(&line, self.kind)?.then_some(0);
            convert(line)
        })
    }

    /// Passes the number and the value of the next row to `convert`.
    ///
    /// # Errors
    /// Also if the input ends, or the next export begins, before a trailer.
    pub fn next_with<T>(
        &mut self,
        mut convert: impl FnMut(u64, Found) -> Result<T, Usage>,
    ) -> anyhow::Result<Option<T>> {
        loop {
            let line = self.lines.next_with(|number, line| match line.field(TRAILER_FIELD) {
                Some(rows) => Ok(ExportLine::Trailer { rows: rows.integer()?.unsigned_abs() }),
                None if is_header(&line, self.kind)? => Ok(ExportLine::Header),
                None => convert(number, line).map(ExportLine::Row),
            });
            match (line, self.open_rows) {
                (Err(error), Some(rows)) if error.is::<Usage>() && self.lines.ended_within_line() => {
                    return Err(error.context(self.incomplete(rows)));
                }
                (Err(error), _) => return Err(error),
                (Ok(None | Some(ExportLine::Header)), Some(rows)) => {
                    return Err(self.incomplete(rows).into());
                }
                (Ok(None), None) => return Ok(None),
                (Ok(Some(ExportLine::Header)), None) => self.open_rows = Some(0),
                (Ok(Some(ExportLine::Row(row))), rows) => {
                    self.open_rows = rows.map(|rows| rows + 1);
                    self.has_unchecked_rows |= rows.is_none();
                    return Ok(Some(row));
                }
                (Ok(Some(ExportLine::Trailer { rows: written })), read) => {
                    let miscount = read.filter(|read| *read != written).map(|read| (written, read));
                    self.miscount = self.miscount.or(miscount);
                    (self.open_rows, self.has_trailer) = (None, true);
                }
            }
        }
    }

    fn incomplete(&self, rows: u64) -> Usage {
        let (name, kind) = (self.lines.name(), self.kind);
        Usage(format!(
            "the export in {name} is incomplete: it ends after {rows} rows, without its trailer; run \
             `statehouse {kind} export` again"
        ))
    }

    /// Prints a warning if the input, which was read to its end, may lack rows.
    pub fn warn(&self, as_json: bool) {
        let name = self.lines.name();
        let warning = match self.miscount {
            Some((written, read)) => {
                format!("{name} was edited: {written} rows were exported, and {read} were found")
            }
            None if self.has_unchecked_rows || !self.has_trailer => format!(
                "cannot check that {name} is complete: it has no header and trailer, like exports with \
                 --no-trailer and files written by hand"
            ),
            None => return,
        };
        match as_json {
            true => output::notice(json!({ "warning": warning })),
            false => output::notice(format_args!("warning: {warning}")),
        }
    }
}

/// Whether a line is a header.
///
/// # Errors
/// If it is the header of another command's export.
fn is_header(line: &Found, kind: &str) -> Result<bool, Usage> {
    match line.field(HEADER_FIELD).map(|field| field.text()).transpose()? {
        Some(other @ ("kv" | "machine")) if other != kind => {
            Err(Usage(format!("`{other} export` wrote this; read it with `statehouse {other} import`")))
        }
        Some(other) if other != kind => Err(Usage(format!("`{HEADER_FIELD}` must be {kind:?}"))),
        found => Ok(found.is_some()),
    }
}
