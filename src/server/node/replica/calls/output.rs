//! Turns the lines and the crash of one call into log records.

use crate::machine::call::limits::LOG_LINES_MAX;
use crate::machine::call::{LogLevel, LogLine};
use crate::messages::calls::LogRecord;

/// The level of a record that stands for missing ones.
pub const GAP: &str = "gap";
pub const CRASH: &str = "crash";

/// Precedes the engine's frames in the reason for a crash.
const BACKTRACE: &str = "error while executing at wasm backtrace:";
/// Begins the stack that Go prints itself.
const GO_STACK: &str = "goroutine ";
/// Parts of frames that say nothing about the machine: those without a name, and those of a Rust panic.
const EMPTY_FRAMES: [&str; 5] =
    ["<wasm function ", "::panicking::", "__rust", "rust_panic", "rust_begin_unwind"];
/// The last lines of reasons that only describe how a language ends after it has printed the cause.
const EXITS: [&str; 2] =
    ["\nwasm trap: wasm `unreachable` instruction executed", "\n(a refusal with code 0 counts as a crash)"];
/// The host splits printed lines at this length.
const SPLIT_BYTES: usize = 1 << 10;

#[derive(Default)]
pub struct CallOutput<'a> {
    pub lines: Vec<&'a LogLine>,
    /// The reason, if the call crashed.
    pub crash: Option<&'a str>,
}

impl CallOutput<'_> {
    /// The call's records, each with the other fields of `heading`.
    pub fn into_records(self, heading: &LogRecord) -> Vec<LogRecord> {
        let record = |level: &str, text: String| LogRecord { level: level.into(), text, ..heading.clone() };
        let (mut records, mut unmatched) = (Vec::new(), self.crash.unwrap_or_default());
        let mut is_in_go_stack = false;
        for (number, line) in (1..).zip(self.lines) {
            match after_line(unmatched, line) {
                // The reason has only the innermost frames of a deep stack.
                _ if is_in_go_stack && line.level == LogLevel::Warn => continue,
                Some(rest) => (unmatched, is_in_go_stack) = (rest, line.message.starts_with(GO_STACK)),
                None => records.push(record(level_name(line.level), line.message.clone())),
            }
            if number == LOG_LINES_MAX {
                let text = format!("a call may print {LOG_LINES_MAX} lines; any further ones are lost");
                records.push(record(GAP, text));
            }
        }
        records.extend(self.crash.map(|reason| record(CRASH, readable(reason))));
        records
    }
}

/// The rest of a crash's reason, if it begins with this line. The reason for a trap repeats error output.
fn after_line<'a>(reason: &'a str, line: &LogLine) -> Option<&'a str> {
    let rest = reason.trim_start().strip_prefix(line.message.trim())?;
    let is_whole = rest.trim_start_matches(' ').starts_with('\n') || line.message.len() == SPLIT_BYTES;
    (is_whole && matches!(line.level, LogLevel::Warn | LogLevel::Error)).then_some(rest)
}

/// The reason for a crash, without the parts that do not help the machine's author.
pub fn readable(reason: &str) -> String {
    let (cause, frames) = reason.split_once(BACKTRACE).unwrap_or((reason, ""));
    let cause = cause.trim_end_matches([' ', '\n', ':']);
    let cause = EXITS.iter().find_map(|exit| cause.strip_suffix(exit)).unwrap_or(cause);
    let has_go_stack = cause.lines().any(|line| line.starts_with(GO_STACK));
    let is_useful = |frame: &&str| !has_go_stack && !EMPTY_FRAMES.iter().any(|part| frame.contains(part));
    let functions = frames.lines().filter(is_useful).filter_map(|frame| frame.split_once('!'));
    functions.fold(cause.to_owned(), |text, (_, function)| text + "\n    in " + function)
}

fn level_name(level: LogLevel) -> &'static str {
    match level {
        LogLevel::Debug => "debug",
        LogLevel::Info => "info",
        LogLevel::Warn => "warn",
        LogLevel::Error => "error",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(warnings: &[&str], crash: Option<&str>) -> Vec<String> {
        let line = |text: &&str| LogLine { level: LogLevel::Warn, message: (*text).into() };
        let lines = Vec::from_iter(warnings.iter().map(line));
        let records = CallOutput { lines: lines.iter().collect(), crash }.into_records(&LogRecord::default());
        records.iter().map(|record| format!("{}: {}", record.level, record.text)).collect()
    }

    #[test]
    fn a_panic_appears_once_with_the_functions_of_its_author() {
        let panic = "panicked at src/lib.rs:3:5:\nno bid";
        let frames = "0: a.wasm!core::panicking::panic_fmt\n 1: a.wasm!a::bid\n 2: a!<wasm function 7>";
        let reason = format!("{panic}{}\n{BACKTRACE}\n{frames}", EXITS[0]);
        let crash = format!("crash: {panic}\n    in a::bid");
        assert_eq!(
            records(&["panic", "no bid", panic], Some(&reason)),
            ["warn: panic", "warn: no bid", &crash]
        );

        let lines = ["panic: no bid", "goroutine 1 [running]:", "\tmachine.go:3", "\tmachine.go:9"];
        let kept = lines[..3].join("\n");
        let reason = format!("{kept}{}\n{BACKTRACE}\n0: a!runtime.abort", EXITS[0]);
        assert_eq!(records(&lines, Some(&reason)), [format!("crash: {kept}")]);
    }

    #[test]
    fn a_call_that_reaches_the_limit_on_lines_says_so() {
        assert_eq!(records(&["a"; LOG_LINES_MAX - 1], None).last().unwrap(), "warn: a");
        assert!(records(&["a"; LOG_LINES_MAX], None)[LOG_LINES_MAX].starts_with("gap: a call may print 64"));
    }
}
