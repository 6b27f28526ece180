//! `statehouse kv import`: writes keys from JSON lines, in the order of the lines, with one transaction in
//! memory.
//!
//! Promises: an error names its line and says how far the import got; a key that was meant to expire becomes
//! permanent only on request.

use std::fs::File;
use std::io::Seek;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Args;
use serde_json::json;

use crate::cli::input::export_lines::ExportLines;
use crate::cli::input::json_lines::JsonLines;
use crate::cli::input::object::Found;
use crate::cli::{Global, Usage, output};
use crate::client::Client;
use crate::error::Error;
use crate::kv::messages::{PutRequest, RequestOp, TxnRequest};
use crate::kv::{Call, OPERATIONS_MAX};
use crate::machine::outcome::Outcome;
use crate::time::Clock;

/// Maximum size of the keys and values of a transaction. A larger row is sent alone.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// How long to wait after a transaction was refused by a rate limit.
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub const HELP: &str = r#"Reads lines such as {"key":"colour","value":"green"}, as `kv export` prints them.
Overwrites existing keys and deletes none. The import is not atomic, but safe to repeat.
Skips keys that have expired, and keys that were attached to a lease. Fails if the export was cut short.

Examples:
  statehouse kv import all.jsonl
  statehouse kv export user/ | statehouse kv --machine users import -"#;

#[derive(Debug, Args)]
pub struct KvImport {
    /// The file, or - for standard input
    #[arg(value_name = "FILE|-")]
    file: PathBuf,
    /// Also write keys that were attached to a lease; they become permanent
    #[arg(long)]
    detach: bool,
}

impl KvImport {
    pub async fn run(self, global: &Global, machine: &str) -> anyhow::Result<()> {
        let mut rows = self.open()?;
        let client = global.client()?;
        let mut importer =
            Importer { client, machine, timeout: global.timeout, counts: ImportCounts::default() };
        let result = importer.import(&mut rows, self.detach).await;
        let ImportCounts { imported, expired, leased, last_line } = importer.counts;
        if let Err(error) = result {
            if imported == 0 {
                return Err(error);
            }
            // The exit code of a usage error would promise that nothing was sent.
            let error = if error.is::<Usage>() { anyhow!("{error:#}") } else { error };
            return Err(
                error.context(format!("imported up to line {last_line} (it is safe to repeat the import)"))
            );
        }
        rows.warn(global.json);
        if global.json {
            let counts =
                json!({ "imported": imported, "skipped_expired": expired, "skipped_leased": leased });
            return Ok(output::json(&counts)?);
        }
        if expired > 0 {
            output::notice(format_args!("keys skipped because they have expired: {expired}"));
        }
        if leased > 0 {
            output::notice(format_args!(
                "keys skipped because they had a lease: {leased}; --detach imports them"
            ));
        }
        Ok(output::line(imported)?)
    }

    /// Opens the input. Checks all lines of a regular file first, because it can be read twice.
    fn open(&self) -> anyhow::Result<ExportLines> {
        let export = |lines| ExportLines::new(lines, "kv");
        if self.file.as_os_str() == "-" {
            return Ok(export(JsonLines::new(std::io::stdin(), "standard input")));
        }
        let name = self.file.display().to_string();
        let mut file = File::open(&self.file).with_context(|| format!("cannot read {name}"))?;
        if file.metadata()?.is_file() {
            let mut rows = export(JsonLines::new(file.try_clone()?, &name));
            while rows.next_with(ImportRow::parse)?.is_some() {}
            file.rewind()?;
        }
        Ok(export(JsonLines::new(file, &name)))
    }
}

/// The content of one line.
struct ImportRow {
    line: u64,
    key: Vec<u8>,
    value: Vec<u8>,
    expires_at_ms: Option<u64>,
    has_lease: bool,
}

impl ImportRow {
    fn parse(line: u64, document: Found) -> Result<ImportRow, Usage> {
        let fields = document.object(&["key", "value", "expires_at_ms", "lease"])?;
        let key = fields.need("key")?.bytes()?;
        if key.is_empty() {
            return fields.need("key")?.expected("at least one byte long");
        }
        let optional = |name| fields.get(name).filter(|found| !found.is_null());
        let time = |found: Found| match found.integer()? {
            time @ 1.. => Ok(time.unsigned_abs()),
            _ => found.expected("a positive number of milliseconds since 1970"),
        };
        Ok(ImportRow {
            line,
            key,
            value: fields.need("value")?.bytes()?,
            expires_at_ms: optional("expires_at_ms").map(time).transpose()?,
            has_lease: optional("lease").map(|found| found.text()).transpose()?.is_some(),
        })
    }

    fn put(&self, now_ms: u64) -> RequestOp {
        let ttl_ms = self.expires_at_ms.map(|end| end.saturating_sub(now_ms).max(1));
        PutRequest { ttl_ms, ..PutRequest::new(self.key.clone(), self.value.clone()) }.into()
    }
}

/// How far an import has got.
#[derive(Default)]
struct ImportCounts {
    imported: u64,
    expired: u64,
    leased: u64,
    /// The line of the last key that was written.
    last_line: u64,
}

/// Writes rows to a machine.
struct Importer<'m> {
    client: Client,
    machine: &'m str,
    timeout: Duration,
    counts: ImportCounts,
}

impl Importer<'_> {
    async fn import(&mut self, rows: &mut ExportLines, detach: bool) -> anyhow::Result<()> {
        let progress = super::progress("imported")?;
        let (mut batch, mut batch_bytes) = (Vec::<ImportRow>::new(), 0);
        while let Some(row) = rows.next_with(ImportRow::parse)? {
            if row.expires_at_ms.is_some_and(|end| end <= Clock::start().now().wall_ms) {
                self.counts.expired += 1;
                continue;
            }
            if row.has_lease && !detach {
                self.counts.leased += 1;
                continue;
            }
            let bytes = row.key.len() + row.value.len();
            let is_full = batch.len() == OPERATIONS_MAX || batch_bytes + bytes > BATCH_BYTES_MAX;
            // A transaction cannot write a key twice.
            if is_full || batch.iter().any(|earlier| earlier.key == row.key) {
                self.write(&batch).await?;
                progress.set_position(self.counts.imported);
                batch.clear();
                batch_bytes = 0;
            }
            batch.push(row);
            batch_bytes += bytes;
        }
        self.write(&batch).await
    }

    /// Writes rows in order. Halves a refused transaction until it passes or the line at fault is found.
    async fn write(&mut self, mut rows: &[ImportRow]) -> anyhow::Result<()> {
        let mut count = rows.len();
        while !rows.is_empty() {
            let (part, rest) = rows.split_at(count.min(rows.len()));
            let (first, last) = (part[0].line, part[part.len() - 1].line);
            let place = || match first == last {
                true => format!("cannot import line {first}"),
                false => format!("cannot import lines {first} to {last}"),
            };
            match self.send(part).await {
                Ok(Outcome::Refused(_)) | Err(Error::TooLarge(_) | Error::Denied(_)) if part.len() > 1 => {
                    count = part.len() / 2;
                }
                outcome => {
                    output::answer(&outcome.with_context(place)?).with_context(place)?;
                    self.counts.imported += part.len() as u64;
                    self.counts.last_line = last;
                    rows = rest;
                }
            }
        }
        Ok(())
    }

    /// Sends one transaction. Waits for rate limits, up to the timeout.
    async fn send(&self, rows: &[ImportRow]) -> Result<Outcome, Error> {
        let mut waited = Duration::ZERO;
        loop {
            let now_ms = Clock::start().now().wall_ms;
            let txn = TxnRequest::default().then(rows.iter().map(|row| row.put(now_ms)));
            match self.client.apply(self.machine, txn.to_envelope()).await {
                Err(Error::LimitReached(_) | Error::Overloaded(_)) if waited < self.timeout => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    waited += RETRY_DELAY;
                }
                result => return result.map(|applied| applied.outcome),
            }
        }
    }
}
