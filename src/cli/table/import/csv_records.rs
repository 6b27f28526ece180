//! Splits CSV into records, with exact line numbers, a limit on size, and a check of quotes.
//!
//! The parser accepts any quotes, so a stray one would silently turn the following rows into one cell.

use std::io::{self, Read};

use csv::{Reader, ReaderBuilder, StringRecord};

use super::text::DecodedText;
use super::{ROW_BYTES_MAX, too_long};

pub struct CsvRecords(Reader<LineFeeder>);

/// Gives the parser at most a line at a time, so that it never reads beyond a record.
struct LineFeeder {
    text: DecodedText,
    /// The text of the current record, and its first line.
    raw: Vec<u8>,
    line: u64,
}

pub fn parser(delimiter: u8) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).flexible(true);
    builder
}

impl CsvRecords {
    pub fn new(text: DecodedText, delimiter: u8) -> CsvRecords {
        CsvRecords(parser(delimiter).from_reader(LineFeeder { text, raw: Vec::new(), line: 0 }))
    }

    /// The next record that is not blank, with its first line.
    pub fn next_record(&mut self) -> Result<Option<(u64, StringRecord)>, String> {
        let mut record = StringRecord::new();
        while record.iter().all(|cell| cell.trim().is_empty()) {
            self.0.get_mut().raw.clear();
            if !self.0.read_record(&mut record).map_err(|why| why.to_string())? {
                return Ok(None);
            }
        }
        let LineFeeder { raw, line, .. } = self.0.get_ref();
        match misquoted_cell(raw, &record) {
            None => Ok(Some((*line, record))),
            Some(at) => Err(format!(
                "line {line}, column {}: the quote that opens the cell is not closed at its end: put the \
                 whole cell in quotes, and double each quote inside it",
                at + 1
            )),
        }
    }
}

fn misquoted_cell(mut raw: &[u8], record: &StringRecord) -> Option<usize> {
    record.iter().position(|cell| {
        let quoted = raw.starts_with(b"\"").then(|| format!("\"{}\"", cell.replace('"', "\"\"")));
        let written = quoted.as_deref().unwrap_or(cell).as_bytes();
        let is_misquoted = quoted.is_some() && !raw.starts_with(written);
        raw = raw.get(written.len() + 1..).unwrap_or_default();
        is_misquoted
    })
}

impl Read for LineFeeder {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.raw.len() > ROW_BYTES_MAX {
            return Err(io::Error::other(too_long(self.line)));
        }
        for (at, place) in buffer.iter_mut().enumerate() {
            if self.raw.is_empty() {
                self.line = self.text.line;
            }
            let Some(byte) = self.text.next_byte().map_err(io::Error::other)? else { return Ok(at) };
            *place = byte;
            let ends_line = matches!(byte, b'\n' | b'\r');
            if !(ends_line && self.raw.is_empty()) {
                self.raw.push(byte);
            }
            if ends_line {
                return Ok(at + 1);
            }
        }
        Ok(buffer.len())
    }
}
