//! Parses scripts of commands and their expected output. The program `statehouse` compiles this file too, so
//! it may use only the standard library.
//!
//! | line | meaning |
//! | --- | --- |
//! | `WORD REST` | a command, as `apply 5` or `advance 10s`; the caller defines the commands |
//! | `! WORD REST` | a command that must fail |
//! | `!3 WORD REST` | a command that the machine must refuse with code 3 |
//! | `= TEXT` | expected output of the command above: one such line for each line of output, or none at all |
//! | empty, `# ...` | ignored |

use std::fmt::Write;

/// A parsed line. The caller interprets the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Line<'a> {
    /// An empty line or a comment.
    Nothing,
    /// The next line of the last command's expected output.
    Says(&'a str),
    /// A command.
    Command {
        /// The expected result.
        ending: Ending,
        /// The command's name.
        word: &'a str,
        /// The rest of the line.
        rest: &'a str,
    },
}

/// The expected result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The command succeeds.
    Done,
    /// The command fails, for any reason.
    Fails,
    /// The machine refuses it with this code.
    Refused(u32),
}

impl Line<'_> {
    /// Parses a line.
    pub fn read(line: &str) -> Line<'_> {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            return Line::Nothing;
        }
        if let Some(text) = line.strip_prefix('=') {
            return Line::Says(text.strip_prefix(' ').unwrap_or(text));
        }
        let (ending, command) = Ending::read(line);
        let (word, rest) = command.split_once(char::is_whitespace).unwrap_or((command, ""));
        Line::Command { ending, word, rest: rest.trim_start() }
    }
}

impl Ending {
    fn read(line: &str) -> (Ending, &str) {
        let Some(failing) = line.strip_prefix('!').map(str::trim_start) else { return (Ending::Done, line) };
        let (first, rest) = failing.split_once(char::is_whitespace).unwrap_or((failing, ""));
        match first.parse() {
            Ok(code) => (Ending::Refused(code), rest.trim_start()),
            Err(_) => (Ending::Fails, failing),
        }
    }
}

/// Splits the rest of a line `user [NAME] [--role ROLE,...] [--claims JSON]`. A name may have spaces.
pub fn split_user(rest: &str) -> (Option<&str>, Vec<&str>, &str) {
    let (rest, claims) = rest.split_once("--claims ").unwrap_or((rest, "{}"));
    let mut parts = rest.split("--role ");
    let name = parts.next().map(str::trim).filter(|name| !name.is_empty());
    (
        name,
        parts.flat_map(|roles| roles.split(',')).map(str::trim).collect(),
        claims.trim().trim_matches('\''),
    )
}

/// Converts bytes to one line of text: escapes control characters and invalid UTF-8.
pub fn printable(bytes: &[u8]) -> String {
    let mut line = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => line.push_str("\\\\"),
                '\n' => line.push_str("\\n"),
                '\t' => line.push_str("\\t"),
                '\r' => line.push_str("\\r"),
                c if c.is_control() => write!(line, "\\u{{{:x}}}", u32::from(c)).unwrap_or_default(),
                c => line.push(c),
            }
        }
        for byte in chunk.invalid() {
            write!(line, "\\x{byte:02x}").unwrap_or_default();
        }
    }
    line
}
