//! `statehouse machine logs`: prints the lines and the crashes of a machine.
//!
//! Promises: only the start of a record begins in the first column, so a machine's text cannot forge one.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};

use crate::cli::{Global, output};
use crate::client::Client;
use crate::error::Error;
use crate::id::LogTime;
use crate::messages::calls::{LogRecord, ReadLogResponse};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Show what a machine has printed, and its crashes
#[derive(Debug, Args)]
#[command(
    after_help = "Collects the latest lines from the memory of all replicas, and prints each once. A line \
        with the level `gap` says which are missing. Needs the rights `manage` and `query`.\n\nExamples:\n  \
        statehouse machine logs bank --follow --tail 20\n  \
        statehouse machine logs bank --json | jq 'select(.level == \"crash\")'"
)]
pub struct LogsCommand {
    /// Name of the machine
    name: String,
    /// Keep printing new lines, also through restarts and failovers
    #[arg(long, short)]
    follow: bool,
    /// Begin with only the last N records
    #[arg(long, value_name = "N")]
    tail: Option<usize>,
}

impl LogsCommand {
    pub async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        let mut log = client.machine_log(&self.name, &Bytes::new()).await?;
        if log.records.is_empty() && !global.json {
            output::notice(format_args!("{} has printed nothing so far, and has not crashed", self.name));
        }
        // The gaps between calls come first, and may concern the last records too.
        let gaps = log.records.iter().take_while(|record| record.time_ms == 0).count();
        let first = log.records.len().saturating_sub(self.tail.unwrap_or(usize::MAX));
        log.records.drain(gaps..first.max(gaps));
        loop {
            for record in &log.records {
                global.print(record_json(record), record_text(record))?;
            }
            if !self.follow {
                return Ok(());
            }
            log = self.read_next(client, &log.position).await?;
        }
    }

    /// Reads the records after a position, and waits for as long as the cluster cannot be reached.
    async fn read_next(&self, client: &Client, position: &Bytes) -> Result<ReadLogResponse, Error> {
        let mut has_warned = false;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            match client.machine_log(&self.name, position).await {
                Err(why @ (Error::Unavailable(_) | Error::DeadlineExceeded(_) | Error::Overloaded(_))) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        output::notice(format_args!("warning: {why}; trying again"));
                    }
                }
                result => return result,
            }
        }
    }
}

fn record_json(record: &LogRecord) -> Value {
    let text = |text: &str| json!((!text.is_empty()).then_some(text));
    let number = |number: u64| json!((number != 0).then_some(number));
    json!({
        "time_ms": number(record.time_ms),
        "level": record.level,
        "index": number(record.index),
        "kind": text(&record.kind),
        "function": text(&record.function),
        "user": text(&record.user),
        "node": text(&record.node),
        "text": record.text,
    })
}

fn record_text(record: &LogRecord) -> String {
    let LogRecord { level, time_ms, index, kind, function, user, .. } = record;
    // Go indents its stacks with tabs.
    let text = output::printable_lines(&record.text.replace("\n\t", "\n    ")).replace('\n', "\n    ");
    if *time_ms == 0 {
        return format!("{level}: {text}");
    }
    let time = output::time(LogTime(*time_ms)).replace('Z', &format!(".{:03}Z", time_ms % 1_000));
    let user = if user.is_empty() { String::new() } else { format!(" user={user:?}") };
    let call = format!("{kind} {function}");
    format!("{time} {level:5} {} index={index}{user}: {text}", call.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_cannot_move_the_cursor_or_forge_another() {
        let record = LogRecord {
            level: "info".into(),
            text: "a\u{1b}[2J\r\u{9b}\ngap: b".into(),
            time_ms: 1_005,
            index: 7,
            kind: "command".into(),
            function: "bid".into(),
            user: "shop:\"\n".into(),
            ..LogRecord::default()
        };
        let text = record_text(&record);
        let (first, second) = text.split_once('\n').unwrap();
        assert!(
            first.starts_with(r#"1970-01-01T00:00:01.005Z info  command bid index=7 user="shop:\"\n": a"#)
        );
        assert!(!first.contains(char::is_control), "{first:?}");
        assert_eq!(second, "    gap: b");
    }
}
