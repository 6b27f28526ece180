//! Prints what `module check` has found out about the snapshots of a resident machine.

use std::io;

use serde_json::{Value, json};
use statehouse_internal_runtime::trial::check::growth::{Growth, GrowthEnd, SnapshotFailure};

use super::super::output;

const SHORT_READS_HINT: &str = "this happens only if `read` returns fewer bytes than its limit, which the \
    contract allows: keep reading until you have enough, or get none";

/// Prints how far the state has grown, and the failure or the reason why it has grown no further.
pub fn show(growth: &Growth) -> io::Result<()> {
    let Growth { sizes, commands, examples, word_bytes, .. } = growth;
    if *commands > 0 {
        let words = match word_bytes {
            0 => String::new(),
            bytes => format!(", with words of up to {bytes} more bytes"),
        };
        output::line(format_args!("growth    {commands} commands like {}{words}", examples.join(", ")))?;
    }
    if let Some(bytes) = growth.tested_bytes() {
        let count = sizes.len();
        output::line(format_args!(
            "restored  {count} snapshots of up to {bytes} bytes, also with short reads"
        ))?;
    }
    if let Some(note) = &growth.note {
        output::line(format_args!("note      {note}; nodes accept that"))?;
    }
    if let Some(reason) = why_untested(growth) {
        output::line(format_args!("untested  {reason}"))?;
    }
    show_failure(growth)
}

pub fn show_failure(growth: &Growth) -> io::Result<()> {
    let Some(failure) = growth.failure() else { return Ok(()) };
    output::line(format_args!("FAILS     {}: {}", subject(growth, failure), failure.why))?;
    if failure.needs_short_reads {
        output::line(format_args!("          {SHORT_READS_HINT}"))?;
    }
    Ok(())
}

/// Prints the last line of a check that has found a bad snapshot.
pub fn show_verdict(growth: &Growth) -> io::Result<()> {
    match growth.failure() {
        Some(_) => {
            output::line("NOT restorable: correct `save` or `restore` before you upload the component")
        }
        None => Ok(()),
    }
}

pub fn json(growth: &Growth) -> Value {
    let failure = growth.failure().map(|failure| {
        json!({ "bytes": failure.bytes, "needs_short_reads": failure.needs_short_reads, "why": failure.why })
    });
    let end = match growth.end {
        GrowthEnd::Size => "size",
        GrowthEnd::Time => "time",
        GrowthEnd::Stalled => "stalled",
        GrowthEnd::Crash(_) => "crash",
        GrowthEnd::Failure(_) => "failure",
    };
    json!({
        "restorable": failure.is_none(),
        "tested_bytes": growth.tested_bytes(),
        "sizes": growth.sizes,
        "commands": growth.commands,
        "word_bytes": growth.word_bytes,
        "end": end,
        "untested": why_untested(growth),
        "note": growth.note,
        "failure": failure,
    })
}

/// Names the snapshot that has failed.
fn subject(growth: &Growth, failure: &SnapshotFailure) -> String {
    match (failure.bytes, growth.sizes.last()) {
        (Some(bytes), _) => format!("the snapshot of {bytes} bytes"),
        (None, Some(bytes)) => format!("the snapshot after that of {bytes} bytes"),
        (None, None) => "the first snapshot".to_owned(),
    }
}

/// Explains why a state whose snapshots have passed is smaller than `--grow-bytes`.
fn why_untested(growth: &Growth) -> Option<String> {
    let reason = match &growth.end {
        GrowthEnd::Size | GrowthEnd::Failure(_) => return None,
        GrowthEnd::Time => "the time was over; raise --grow-time".to_owned(),
        GrowthEnd::Crash(why) => format!("the next command crashed: {why}"),
        GrowthEnd::Stalled if growth.commands > 0 => "the commands enlarge the state no further".to_owned(),
        GrowthEnd::Stalled => {
            "no command enlarges the state; if one can, give an example of it with --commands".to_owned()
        }
    };
    Some(format!("snapshots above {} bytes: {reason}", growth.tested_bytes()?))
}
