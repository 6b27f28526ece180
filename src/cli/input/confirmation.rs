//! Asks before a step that cannot be undone.

use std::io::{self, BufRead, Write};

use anyhow::Context;

use crate::cli::output;

/// Asks a question on standard error, and reads the answer from standard input. Only `y` and `yes` agree.
/// The caller decides what to do without a terminal.
pub fn confirm(question: &str) -> anyhow::Result<bool> {
    write!(io::stderr(), "{question} [y/N] ").context("cannot write to standard error")?;
    let mut answer = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut answer).context("cannot read standard input")?;
    if !answer.ends_with(b"\n") {
        // Ctrl-D leaves the cursor on the line of the question.
        output::notice("");
    }
    Ok(matches!(answer.to_ascii_lowercase().trim_ascii(), b"y" | b"yes"))
}
