//! The second pass of an import: writes the checked rows in their order, one batch at a time.
//!
//! Promises: a row is written only if the table has under its key what it had when the import began. Other
//! rows are named and left out. The import goes on after them, because a repetition could no longer tell
//! which rows are new.

use std::collections::VecDeque;
use std::io;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use serde_json::json;

use super::check::{CheckedFile, CheckedRow, is_same_value, value_digest};
use crate::cli::signals::{self, Signals};
use crate::cli::table::batch_size::BatchSize;
use crate::cli::table::meter::ProgressMeter;
use crate::cli::table::remote::{RemoteTable, accepted};
use crate::cli::{Global, output};
use crate::error::Error;
use crate::machine::table_edits::row_digest;
use crate::messages::tables::write_refusal::Cause;
use crate::messages::tables::{ExpectedRow, WriteRequest, WriteResponse};

/// The most bytes of a batch with several rows.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// A row is left out after this many conflicts, even if its value is the expected one after each.
const CONFLICTS_MAX: u32 = 5;
const CONFLICT: &str = "the table's row with this key differs from the file's, or was changed meanwhile";

struct BatchSender<'a> {
    global: &'a Global,
    remote: &'a RemoteTable,
    rows: u64,
    batch_bytes_max: usize,
    size: BatchSize,
    /// Rows of refused batches, which are sent before the rest.
    waiting: VecDeque<CheckedRow>,
    counts: WriteResponse,
    left_out: u64,
}

/// Writes all rows, and returns their counts.
pub(super) async fn send(
    global: &Global,
    remote: &RemoteTable,
    file: CheckedFile,
) -> anyhow::Result<WriteResponse> {
    let CheckedFile { rows, spool, last_id, batch_bytes_max } = file;
    let ordered = spool.read()?;
    let mut sender = BatchSender {
        global,
        remote,
        rows,
        batch_bytes_max: batch_bytes_max.min(BATCH_BYTES_MAX),
        size: BatchSize::new(),
        waiting: VecDeque::new(),
        counts: WriteResponse::default(),
        left_out: 0,
    };
    let mut caught = Signals::catch()?;
    let sent = tokio::select! {
        sent = sender.send_all(last_id, ordered) => sent,
        signal = caught.next() => Err(anyhow!("interrupted by {}", signals::name(signal))),
    };
    let (written, left_out) = (sender.written(), sender.left_out);
    sent.with_context(|| format!("the import stopped after {written} of {rows} rows (repeat it)"))?;
    ensure!(
        left_out == 0,
        "{written} of {rows} rows were imported, and the {left_out} named above were left out, to keep the \
         table's. Import them with other keys or values, or give --update to replace the rows that have \
         their keys"
    );
    Ok(sender.counts)
}

impl BatchSender<'_> {
    fn written(&self) -> u64 {
        self.counts.added + self.counts.changed + self.counts.unchanged
    }

    async fn send_all(
        &mut self,
        last_id: u64,
        mut rows: impl Iterator<Item = io::Result<CheckedRow>>,
    ) -> anyhow::Result<()> {
        let (remote, mut meter) = (self.remote, ProgressMeter::start());
        if last_id > 0 {
            // From now on, the machine generates no id in the file's range.
            accepted(remote.client.put_rows(WriteRequest { last_id, ..self.request(&[]) }).await?)?;
        }
        loop {
            let (mut batch, mut bytes) = (Vec::<CheckedRow>::new(), 0);
            while batch.len() < self.size.rows
                && let Some(row) = self.waiting.pop_front().map(Ok).or_else(|| rows.next()).transpose()?
            {
                bytes += row.bytes();
                if !batch.is_empty() && bytes > self.batch_bytes_max {
                    self.waiting.push_front(row);
                    break;
                }
                batch.push(row);
            }
            if batch.is_empty() {
                return Ok(());
            }
            for row in self.send_batch(batch).await?.into_iter().rev() {
                self.waiting.push_front(row);
            }
            meter.show(format!("{} of {} rows imported", self.written(), self.rows));
        }
    }

    fn request(&self, batch: &[CheckedRow]) -> WriteRequest {
        // The library reads each row anyway, so it checks a batch of new rows at no cost.
        let expected = batch.iter().all(CheckedRow::is_new).then(Bytes::new);
        let mut request =
            self.remote.put_request(batch.iter().map(|row| row.pair.clone()).collect(), expected);
        if request.expected.is_none() {
            let digests = (0..).zip(batch).filter_map(|(at, row)| Some((at, row.stored_digest.clone()?)));
            request.conditions =
                digests.map(|(row, digest)| ExpectedRow { row, digest: digest.into() }).collect();
        }
        request
    }

    /// Returns the rows that must be sent again.
    async fn send_batch(&mut self, mut batch: Vec<CheckedRow>) -> anyhow::Result<Vec<CheckedRow>> {
        let write = self.remote.client.put_rows(self.request(&batch));
        let Some(response) = self.size.measure(batch.len(), write).await? else { return Ok(batch) };
        let Some(refusal) = &response.refusal else {
            self.counts.added += response.added;
            self.counts.changed += response.changed;
            self.counts.unchanged += response.unchanged;
            return Ok(Vec::new());
        };
        let at = refusal.row.map(|at| at as usize).filter(|at| *at < batch.len());
        let (at, reason) = match (refusal.cause(), at) {
            (Cause::Conflict, Some(at)) => {
                batch[at].conflicts += 1;
                if batch[at].conflicts < CONFLICTS_MAX {
                    match self.compare_again(&batch).await {
                        Err(why) if matches!(why.downcast_ref(), Some(Error::Denied(_))) => {}
                        rest => return rest,
                    }
                }
                (at, CONFLICT)
            }
            (Cause::Duplicate, Some(at)) => (at, refusal.message.as_str()),
            _ => bail!("line {}: {}", batch[at.unwrap_or(0)].line, output::printable_lines(&refusal.message)),
        };
        self.leave_out(&batch.remove(at), reason);
        // Otherwise each of many such rows would cost a whole batch.
        self.size.rows = at.max(1);
        Ok(batch)
    }

    /// Reads the keys of a batch again, and returns the rows that may still be written. A migration changes
    /// the bytes of a row, but not its value.
    async fn compare_again(&mut self, batch: &[CheckedRow]) -> anyhow::Result<Vec<CheckedRow>> {
        let keys = Vec::from_iter(batch.iter().map(|row| row.pair.key.clone()));
        let (mut rest, mut done) = (Vec::new(), 0);
        while done < keys.len() {
            let page = self.remote.look_up(self.remote.name.read_request(), &keys[done..]).await?;
            for (row, live) in batch[done..].iter().zip(&page) {
                if value_digest(live) == row.value_digest {
                    rest.push(CheckedRow { stored_digest: Some(row_digest(&live.stored)), ..row.clone() });
                } else if is_same_value(&live.value, &row.pair.value) {
                    self.counts.unchanged += 1;
                } else {
                    self.leave_out(row, CONFLICT);
                }
            }
            done += page.len();
        }
        Ok(rest)
    }

    fn leave_out(&mut self, row: &CheckedRow, reason: &str) {
        self.left_out += 1;
        let (line, key) = (row.line, &row.pair.key);
        output::notice(match self.global.json {
            true => json!({ "left_out": { "line": line, "key": key, "reason": reason } }).to_string(),
            false => output::printable_lines(&format!("line {line}, key {key:.100} is left out: {reason}")),
        });
    }
}
