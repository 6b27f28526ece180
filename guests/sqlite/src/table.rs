//! Formats rows as a table of text, for people.

use crate::failure::Failure;
use crate::statement::{ANSWER_BYTES_MAX, Rows, answer_too_large};
use crate::value::{self, Value};

/// Longer cells stick out of their column, so that one of them does not widen every line.
const COLUMN_CHARS_MAX: usize = 60;

/// Returns a line with the columns' names, a line of dashes, and a line for each row.
pub fn format(rows: &Rows) -> Result<String, Failure> {
    let mut lines = vec![rows.columns.iter().map(|name| printable(name)).collect::<Vec<_>>()];
    lines.extend(rows.rows.iter().map(|row| row.iter().map(cell).collect()));
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows.columns.len()).map(|at| width(at).min(COLUMN_CHARS_MAX)).collect();
    lines.insert(1, widths.iter().map(|width| "-".repeat(*width)).collect());
    let mut text = String::new();
    for line in lines {
        let padded: String =
            line.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}  ")).collect();
        text.extend([padded.trim_end_matches(' '), "\n"]);
        if text.len() > ANSWER_BYTES_MAX {
            return Err(answer_too_large());
        }
    }
    text.pop();
    if value::json_bytes(&text) > ANSWER_BYTES_MAX { Err(answer_too_large()) } else { Ok(text) }
}

fn cell(value: &Option<Value>) -> String {
    match value {
        None => "NULL".into(),
        Some(Value::Integer(number)) => number.to_string(),
        Some(Value::Real(number)) => format!("{number:?}"),
        Some(Value::Text(text)) => printable(text),
        Some(Value::InvalidText(bytes)) => bytes.escape_ascii().to_string(),
        Some(Value::Blob(bytes)) => {
            format!("x'{}'", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
        }
    }
}

/// Escapes control characters, which would break the table or command the terminal.
fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}
