//! Files with one JSON value on each line. Errors name the line.

use std::io::{BufRead, BufReader, Read};

use anyhow::Context;

use super::object::{self, Found};
use crate::cli::Usage;
use crate::toolchain::terminal::text;

/// Maximum size of a line: enough for the largest value with every byte escaped.
const LINE_BYTES_MAX: u64 = 32 << 20;

/// Reads lines from a file or a pipe.
pub struct JsonLines {
    input: BufReader<Box<dyn Read + Send>>,
    name: String,
    line: u64,
    ended_within_line: bool,
}

impl JsonLines {
    /// Errors call the input `name`.
    pub fn new(input: impl Read + Send + 'static, name: &str) -> JsonLines {
        JsonLines {
            input: BufReader::new(Box::new(input)),
            name: name.into(),
            line: 0,
            ended_within_line: false,
        }
    }

    /// The name of the input in errors.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the input ended before the line end of the last line that was read.
    pub fn ended_within_line(&self) -> bool {
        self.ended_within_line
    }

    /// Parses the next line that is not blank, and passes its number and its value to `convert`.
    pub fn next_with<T>(
        &mut self,
        convert: impl FnOnce(u64, Found) -> Result<T, Usage>,
    ) -> anyhow::Result<Option<T>> {
        loop {
            self.line += 1;
            let (name, line) = (&self.name, self.line);
            let mut bytes = Vec::new();
            let read = self.input.by_ref().take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut bytes);
            let length = read.with_context(|| format!("cannot read {name}"))? as u64;
            if length == 0 {
                return Ok(None);
            }
            self.ended_within_line = length <= LINE_BYTES_MAX && !bytes.ends_with(b"\n");
            if line == 1 {
                bytes = text::without_mark(bytes, name)?;
                text::check_line_ends(&bytes, name)?;
            }
            let row = match bytes.trim_ascii_end() {
                _ if length > LINE_BYTES_MAX => Err(Usage(format!(
                    "it is over the limit of {LINE_BYTES_MAX} bytes; write one JSON object on each line"
                ))),
                [] => continue,
                bytes => parse(bytes).and_then(|value| convert(line, Found::document(&value))),
            };
            return Ok(Some(row.map_err(|why| Usage(format!("line {line} of {name}: {why}")))?));
        }
    }
}

fn parse(bytes: &[u8]) -> Result<serde_json::Value, Usage> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        Usage(format!("the byte 0x{:02x} is not UTF-8; save the file as UTF-8", bytes[error.valid_up_to()]))
    })?;
    // The parser sees one line at a time, so its own line number is always 1.
    object::parse(text).map_err(|Usage(why)| match why.rsplit_once(" at line 1 ") {
        Some((why, column)) => Usage(format!("{why} at {column}; write one JSON object on each line")),
        None => Usage(why),
    })
}
