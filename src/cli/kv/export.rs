//! `statehouse kv export`: prints keys as JSON lines, all from one revision, with one page in memory.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;

use anyhow::Context;
use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;

use super::{describe, progress};
use crate::cli::input::export_lines::{HEADER_FIELD, trailer};
use crate::cli::{Global, lease_id, output};
use crate::client::{Kv, KvPages, span};
use crate::json::bytes_json;
use crate::kv::messages::{KeyValue, RangeRequest};

pub const HELP: &str = r#"Prints a line such as {"key":"colour","value":"green"} for each key, in key order.
Bytes that are not UTF-8 are written as {"hex":"00ff"}. `kv import` reads these lines.
A header comes first and a trailer last, so that the import detects an export that was cut short.

Examples:
  statehouse kv export > all.jsonl
  statehouse kv export user/ --rev 1200 > users.jsonl
  statehouse kv export --no-trailer | jq -r .key"#;

#[derive(Debug, Args)]
pub struct KvExport {
    /// Export only the keys that begin with this
    prefix: Option<OsString>,
    /// Export the store as it was at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    rev: Option<i64>,
    /// Print only the lines of the keys, without the header and the trailer by which an import detects a cut
    #[arg(long)]
    no_trailer: bool,
}

impl KvExport {
    pub async fn run(self, global: &Global, machine: &str) -> anyhow::Result<()> {
        let (key, range_end) = span(self.prefix.unwrap_or_default().into_vec(), true);
        let revision = self.rev.unwrap_or_default();
        let range = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
        // Before anything can fail: an empty output would import as an empty store.
        if !self.no_trailer {
            output::json(&json!({ HEADER_FIELD: "kv" }))?;
        }
        let mut pages = KvPages::new(&Kv::without_retries(&global.client()?, machine), range);
        let mut page = pages.read().await.map_err(describe)?;
        // On a terminal, progress would be drawn between the keys.
        let progress =
            if std::io::stdout().is_terminal() { ProgressBar::hidden() } else { progress("exported")? };
        let mut keys = 0;
        while let Some(pairs) = page {
            output::line(pairs.iter().map(line).collect::<Vec<_>>().join("\n"))?;
            keys += pairs.len() as u64;
            progress.set_position(keys);
            let next = pages.read().await.map_err(describe);
            page =
                next.with_context(|| format!("the export is incomplete after {keys} keys (run it again)"))?;
        }
        drop(progress);
        let trailer = trailer(keys, pages.revision().unsigned_abs());
        if !self.no_trailer {
            output::json(&trailer)?;
        }
        match global.json {
            true => output::notice(trailer),
            false => output::notice(format_args!("keys exported at revision {}: {keys}", pages.revision())),
        }
        Ok(())
    }
}

fn line(pair: &KeyValue) -> String {
    let mut line = json!({ "key": bytes_json(&pair.key), "value": bytes_json(&pair.value) });
    if pair.expires_at_ms != 0 {
        line["expires_at_ms"] = json!(pair.expires_at_ms);
    } else if pair.lease != 0 {
        // As text, because many JSON tools round numbers of 64 bits.
        line["lease"] = json!(lease_id::shown(pair.lease.cast_unsigned()));
    }
    line.to_string()
}
