//! Finds the place of an error in SQL text. SQLite itself divides the text into statements when it runs them.

use std::ffi::CString;

use rusqlite::{Error, ffi};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The offset of the token that an error names, in a text of `bytes` whose end SQLite was preparing.
pub fn token_offset(error: &Error, bytes: usize) -> Option<usize> {
    let Error::SqlInputError { sql: rest, offset, .. } = error else { return None };
    Some(bytes.checked_sub(rest.len())? + usize::try_from(*offset).ok()?)
}

/// The offset of the statement with this position. Empty statements do not count.
pub fn statement_offset(sql: &str, position: u32) -> usize {
    let rest = (0..position).fold(skip_blanks(sql), |rest, _| skip_blanks(skip_statement(rest)));
    sql.len() - rest.len()
}

/// The line and the column of an offset, both from 1. Columns count characters.
pub fn line_and_column(sql: &str, offset: usize) -> (u32, u32) {
    let before = sql[..sql.floor_char_boundary(offset)].trim_start_matches(BYTE_ORDER_MARK);
    let column = before.chars().rev().take_while(|character| *character != '\n').count();
    (before.matches('\n').count() as u32 + 1, column as u32 + 1)
}

fn after<'a>(text: &'a str, end: &str) -> &'a str {
    text.split_once(end).map_or("", |(_, rest)| rest)
}

fn skip_comment(text: &str) -> Option<&str> {
    let line = text.strip_prefix("--").map(|rest| after(rest, "\n"));
    line.or_else(|| text.strip_prefix("/*").map(|rest| after(rest, "*/")))
}

/// Skips white space, comments and semicolons.
fn skip_blanks(mut text: &str) -> &str {
    let is_blank =
        |character: char| character.is_ascii_whitespace() || [';', BYTE_ORDER_MARK].contains(&character);
    loop {
        text = text.trim_start_matches(is_blank);
        let Some(rest) = skip_comment(text) else { return text };
        text = rest;
    }
}

fn skip_statement(text: &str) -> &str {
    let mut rest = text;
    while let Some(at) =
        rest.bytes().position(|byte| matches!(byte, b';' | b'\'' | b'"' | b'`' | b'[' | b'-' | b'/'))
    {
        let (mark, following) = rest[at..].split_at(1);
        rest = match mark {
            ";" if is_complete(&text[..text.len() - following.len()]) => return following,
            "'" | "\"" | "`" => after(following, mark),
            "[" => after(following, "]"),
            _ => skip_comment(&rest[at..]).unwrap_or(following),
        };
    }
    ""
}

/// Whether the last semicolon ends the statement, which one in the body of a trigger does not.
fn is_complete(statement: &str) -> bool {
    // SAFETY: the text ends with a NUL, and SQLite only reads it.
    CString::new(statement).is_ok_and(|text| unsafe { ffi::sqlite3_complete(text.as_ptr()) } != 0)
}
