//! Formats output: tables and lines for people, JSON for programs.
//!
//! Text from guests and other clients is escaped so that it cannot move a terminal's cursor.

use std::io::{self, IsTerminal, Write};

use jiff::Timestamp;
use serde_json::{Value, json};

use super::AlreadyPrinted;
use crate::id::{Index, LogTime, Revision};
use crate::json::bytes_json;
use crate::machine::outcome::{HostCode, Outcome};
pub use crate::toolchain::terminal::output::{answer, host_code, notice, printable, printable_lines};

/// Writes one line to standard output.
pub fn line(text: impl std::fmt::Display) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}").map_err(unwritten)
}

/// Adds context to a write error. Its kind stays the same, because a closed pipe is not a failure.
fn unwritten(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot write to standard output: {error}"))
}

/// Writes a JSON value to standard output, on one line.
pub fn json(value: &Value) -> io::Result<()> {
    line(value)
}

/// Writes rows in columns below a heading.
pub fn table(heading: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(columns(heading, rows).as_bytes()).map_err(unwritten)
}

/// Writes a table with one row for each item.
pub fn table_of<T>(heading: &[&str], items: &[T], row: impl Fn(&T) -> Vec<String>) -> anyhow::Result<()> {
    Ok(table(heading, &items.iter().map(row).collect::<Vec<_>>())?)
}

fn columns(heading: &[&str], rows: &[Vec<String>]) -> String {
    let heading: Vec<String> = heading.iter().map(ToString::to_string).collect();
    let lines = || std::iter::once(&heading).chain(rows);
    let width = |column: usize| lines().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..heading.len()).map(width).collect();
    let mut text = String::new();
    for row in lines() {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        let cells: Vec<String> = cells.collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// Help text for commands that write with [`raw`].
pub const RAW_HELP: &str = "\
A file or a pipe gets exactly the bytes of the answer; on a terminal a line end follows.";

/// Writes bytes unchanged to a file or pipe, and as [`answer_line`] does to a terminal.
pub fn raw(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        drop(out);
        return answer_line(bytes);
    }
    out.write_all(bytes).and_then(|()| out.flush()).map_err(unwritten)
}

/// Writes an answer among other lines: ends text with a line end, and escapes control characters and binary
/// data on a terminal.
pub fn answer_line(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let text = std::str::from_utf8(bytes);
    let harmless = text.is_ok_and(|text| text.chars().all(|c| !c.is_control() || "\n\t".contains(c)));
    let written = if out.is_terminal() && !harmless {
        writeln!(out, "{}", printable(bytes))
    } else {
        let end = text.is_ok_and(|text| !text.ends_with('\n') && !text.is_empty());
        out.write_all(bytes).and_then(|()| out.write_all(if end { b"\n" } else { b"" }))
    };
    written.and_then(|()| out.flush()).map_err(unwritten)
}

/// Prints the outcome of a command or query.
///
/// # Errors
/// If the guest refused the request, or the host ended it.
pub fn outcome(outcome: &Outcome, at: (Index, Revision), as_json: bool, as_hex: bool) -> anyhow::Result<()> {
    explained_outcome(outcome, None, at, as_json, as_hex)
}

/// Prints the outcome of a command or query, with the reason if the host ended it and the reason is known.
///
/// # Errors
/// See [`outcome`].
pub fn explained_outcome(
    outcome: &Outcome,
    reason: Option<&str>,
    (index, revision): (Index, Revision),
    as_json: bool,
    as_hex: bool,
) -> anyhow::Result<()> {
    if as_json {
        let mut value = outcome_json(outcome, index, revision, as_hex);
        if let Some(reason) = reason {
            value["reason"] = json!(reason);
        }
        json(&value)?;
        return if matches!(outcome, Outcome::Ok(_)) { Ok(()) } else { Err(AlreadyPrinted.into()) };
    }
    let answer = match (outcome, reason) {
        (Outcome::Host(code), Some(reason)) => {
            let ended = if *code == HostCode::Trapped { "the guest trapped" } else { host_code(*code).1 };
            anyhow::bail!("{ended}, and nothing was changed: {}", printable_lines(reason))
        }
        _ => answer(outcome)?,
    };
    if as_hex { Ok(line(hex::encode(answer))?) } else { Ok(raw(answer)?) }
}

/// Like [`printable`], but valid JSON stays valid and keeps its value.
pub fn printable_json(bytes: &[u8]) -> String {
    let is_json = |text: &&str| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
    let Some(json) = std::str::from_utf8(bytes).ok().filter(is_json) else { return printable(bytes) };
    let mut line = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            // JSON has these only between tokens, and other control characters only in strings.
            '\n' | '\r' | '\t' => line.push(' '),
            c if c.is_control() => line.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => line.push(c),
        }
    }
    line
}

fn outcome_json(outcome: &Outcome, index: Index, revision: Revision, as_hex: bool) -> Value {
    let mut value = json!({ "index": index.0, "revision": revision.0 });
    match outcome {
        Outcome::Ok(answer) if as_hex => value["ok"] = json!({ "hex": hex::encode(answer) }),
        Outcome::Ok(answer) => value["ok"] = bytes_json(answer),
        Outcome::Refused(refusal) => {
            value["refused"] = json!({ "code": refusal.code, "message": refusal.message });
        }
        Outcome::Host(code) => value["failed"] = json!(host_code(*code).0),
    }
    value
}

/// Formats a time to the second: `2026-11-21T04:40:00Z`.
pub fn time(at: LogTime) -> String {
    let seconds = at.0 / 1_000;
    let date = i64::try_from(seconds).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    // Years after 9999 have no such form.
    date.map_or_else(|| format!("{seconds} s after 1970"), |date| date.to_string())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::machine::outcome::Refusal;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = vec![vec!["a".into(), "1".into()], vec!["käse".into(), "22".into()]];
        assert_eq!(columns(&["NAME", "N"], &rows), "NAME  N\na     1\nkäse  22\n");
    }

    #[test]
    fn nothing_printable_moves_the_cursor() {
        assert_eq!(printable(b"a\x1b[2Jb\n\\\xff"), "a\\u{1b}[2Jb\\n\\\\\\xff");
        assert_eq!(printable("käse".as_bytes()), "käse");
    }

    #[test]
    fn printable_json_keeps_its_escapes() {
        assert_eq!(printable_json("[\"a \\\"b\\\"\",\n\"\u{9b}\"]".as_bytes()), r#"["a \"b\"", "\u009b"]"#);
        assert_eq!(printable_json(b"\"\x1b\""), printable(b"\"\x1b\""));
    }

    #[test]
    fn outcomes_as_json() {
        let at = |outcome: Outcome, hex| outcome_json(&outcome, Index(3), Revision(2), hex);
        let ok = Outcome::Ok(Bytes::from_static(b"x"));
        assert_eq!(at(ok.clone(), false), json!({"index": 3, "revision": 2, "ok": "x"}));
        assert_eq!(at(ok, true), json!({"index": 3, "revision": 2, "ok": {"hex": "78"}}));
        let odd = Outcome::Ok(Bytes::from_static(b"\xff"));
        assert_eq!(at(odd, false)["ok"], json!({"hex": "ff"}));
        let refused = Outcome::Refused(Refusal { code: 4, message: "no".into() });
        assert_eq!(at(refused, false)["refused"], json!({"code": 4, "message": "no"}));
        assert_eq!(at(Outcome::Host(HostCode::Trapped), false)["failed"], json!("trapped"));
    }

    #[test]
    fn times_are_dates() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_709_251_199, "2024-02-29T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
            (1_795_236_000, "2026-11-21T04:40:00Z"),
        ] {
            assert_eq!(time(LogTime(seconds * 1_000 + 999)), text);
        }
    }
}
