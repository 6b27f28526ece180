//! Reads the rows of CSV. The table's columns show which line is the header, and what separates its cells.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use csv::StringRecord;

use super::cells::CellReader;
use super::csv_records::{CsvRecords, parser};
use super::text::DecodedText;
use super::{FileShape, NO_KEY_REMEDY, ParsedRow, RowSource, incomplete};
use crate::cli::table::columns::RowColumns;
use crate::cli::table::{INCOMPLETE, formulas};
use crate::messages::tables::KeyValue;

/// The header is among this many first lines.
const HEADER_LINES_MAX: u64 = 50;

pub(super) struct CsvRows<'a> {
    records: CsvRecords,
    columns: &'a RowColumns<'a>,
    header: Vec<String>,
    /// For each column of the table, its position in the file.
    sources: Vec<Option<usize>>,
    /// Whether the header has spaces after its delimiters. Those around text are then no part of it.
    is_padded: bool,
    cells: CellReader<'a>,
}

impl<'a> CsvRows<'a> {
    pub fn open(
        text: DecodedText,
        columns: &'a RowColumns<'a>,
        shape: &'a FileShape,
    ) -> Result<CsvRows<'a>, String> {
        if text.beginning().starts_with(INCOMPLETE) {
            return Err(incomplete(1));
        }
        let no_header = || {
            format!(
                "none of the first {HEADER_LINES_MAX} lines is a header with the table's columns: {}",
                columns.names(0)
            )
        };
        let (header_line, delimiter, width) =
            find_header(text.beginning(), columns, shape).ok_or_else(no_header)?;
        let mut records = CsvRecords::new(text, delimiter);
        let names = loop {
            let (line, record) = records.next_record()?.ok_or_else(no_header)?;
            if line >= header_line {
                break record;
            }
            if record.iter().filter(|cell| !cell.trim().is_empty()).count() >= width.clamp(2, 3) {
                return Err(format!(
                    "line {line} looks like a row, but the header is in line {header_line}: move or remove it"
                ));
            }
        };
        let is_padded = names.len() > 1 && names.iter().skip(1).all(|name| name.starts_with(' '));
        let header = Vec::from_iter(names.iter().map(|name| formulas::unescape(name.trim())));
        let sources = sources(&header, columns, shape).map_err(|why| format!("line {header_line}: {why}"))?;
        Ok(CsvRows {
            records,
            columns,
            header,
            sources,
            is_padded,
            cells: CellReader::new(&shape.notation, delimiter),
        })
    }

    fn row(&mut self, line: u64, record: &StringRecord) -> Result<KeyValue, String> {
        let is_unnamed = |at: &usize| self.header.get(*at).is_none_or(String::is_empty);
        if let Some(at) = (0..record.len()).filter(is_unnamed).find(|at| !record[*at].trim().is_empty()) {
            return Err(format!(
                "line {line}, column {}: the header has no name for `{:.60}`: name the column, or put quotes \
                 around a cell that contains the delimiter",
                at + 1,
                &record[at]
            ));
        }
        let mut cells = Vec::new();
        for (at, (column, source)) in self.columns.all.iter().zip(&self.sources).enumerate() {
            let Some(source) = *source else {
                cells.push(None);
                continue;
            };
            let json = match record.get(source) {
                None => {
                    Err(format!("expected {}, but the line ends after column {}", column.ty, record.len()))
                }
                Some(cell) if at < self.columns.key_parts && cell.trim().is_empty() => {
                    Err(format!("expected a key of the type {}, found an empty cell", column.ty))
                }
                Some(cell) if self.is_padded && cell.starts_with(' ') && cell.trim().starts_with('"') => {
                    Err("remove the space before the quote".to_owned())
                }
                Some(cell) => self.cells.read(column, if self.is_padded { cell.trim() } else { cell }),
            };
            cells.push(json.map_err(|why| {
                format!("line {line}, column {} ({}): {why}", source + 1, self.header[source])
            })?);
        }
        let key = self.columns.join_key(&Vec::from_iter(cells.drain(..self.columns.key_parts).flatten()));
        Ok(KeyValue {
            key,
            value: self.columns.join_value(cells).map_err(|why| format!("line {line}: {why}"))?,
        })
    }
}

impl RowSource for CsvRows<'_> {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, String> {
        let Some((line, record)) = self.records.next_record()? else { return Ok(None) };
        if record.iter().eq([INCOMPLETE]) {
            return Err(incomplete(line));
        }
        Ok(Some((line, self.row(line, &record))))
    }

    fn missing_columns(&self) -> Vec<usize> {
        (self.columns.key_parts..self.sources.len()).filter(|at| self.sources[*at].is_none()).collect()
    }
}

/// The first line and delimiter that give the most columns of the table, and the number of those.
fn find_header(beginning: &str, columns: &RowColumns, shape: &FileShape) -> Option<(u64, u8, usize)> {
    let delimiters = match beginning.trim_start_matches('"').as_bytes() {
        [b's', b'e', b'p', b'=', delimiter, ..] if delimiter.is_ascii() => vec![*delimiter],
        _ => b",;\t|".to_vec(),
    };
    let mut candidates = Vec::new();
    for (line, text) in (1..=HEADER_LINES_MAX).zip(beginning.lines().flat_map(|line| line.split('\r'))) {
        for &delimiter in &delimiters {
            let Some(Ok(record)) = parser(delimiter).from_reader(text.as_bytes()).into_records().next()
            else {
                continue;
            };
            let known =
                record.iter().filter_map(|name| shape.key_part(name).or_else(|| columns.find(name, 0)));
            candidates.push((line, delimiter, BTreeSet::from_iter(known).len()));
        }
    }
    candidates.into_iter().filter(|candidate| candidate.2 > 0).min_by_key(|candidate| Reverse(candidate.2))
}

/// Finds each column of the table in the header.
fn sources(header: &[String], columns: &RowColumns, shape: &FileShape) -> Result<Vec<Option<usize>>, String> {
    let first = if shape.has_own_keys() { 0 } else { columns.key_parts };
    let (mut sources, mut unknown) = (vec![None::<usize>; columns.all.len()], None);
    for (at, name) in header.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
        let targets = [shape.key_part(name), columns.find(name, first).filter(|_| !shape.ignores(name))];
        if targets == [None, None] && !shape.ignores(name) {
            unknown = unknown.or(Some(name));
        }
        for target in targets.into_iter().flatten() {
            if let Some(other) = sources[target].replace(at) {
                let name = &columns.all[target].name;
                return Err(format!(
                    "the columns {} and {} both mean `{name}`: remove one",
                    other + 1,
                    at + 1
                ));
            }
        }
    }
    if let Some(part) = (0..columns.key_parts).find(|at| sources[*at].is_none() && shape.first_id.is_none()) {
        let name = shape.key.get(part).unwrap_or(&columns.all[part].name);
        return Err(format!("there is no column `{name}` among {:.500}: {NO_KEY_REMEDY}", header.join(", ")));
    }
    if let Some(name) = unknown {
        return Err(format!(
            "the column {name:?} is none of {}: rename it, or add --ignore {name:?}",
            columns.names(first)
        ));
    }
    for (column, source) in columns.all.iter().zip(&sources).skip(columns.key_parts) {
        if source.is_none() && !column.is_optional && !column.has_default {
            return Err(format!("add the column `{}` ({}), which has no default", column.name, column.ty));
        }
    }
    Ok(sources)
}
