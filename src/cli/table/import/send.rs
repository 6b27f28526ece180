//! The second pass of an import: writes the checked rows in their order, one batch at a time.
//!
//! A batch delays the machine's other commands, so it grows only while it is quick. One that exceeds the
//! machine's fuel is halved.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;

use super::check::{CheckedFile, CheckedRow};
use crate::cli::output;
use crate::cli::signals::{self, Signals};
use crate::cli::table::meter::ProgressMeter;
use crate::cli::table::remote::RemoteTable;
use crate::error::Error;
use crate::messages::tables::WriteResponse;
use crate::messages::tables::write_refusal::Cause;
use crate::time::Clock;

const FIRST_BATCH_ROWS: usize = 100;
const BATCH_ROWS_MAX: usize = 2_000;
/// The most bytes of a batch with several rows.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// A batch that is answered within this time is followed by a larger one.
const QUICK_BATCH: Duration = Duration::from_millis(100);
/// After this many batches that fit, a larger one is tried again.
const BATCHES_BEFORE_GROWTH: u32 = 100;

struct BatchSender<'a> {
    remote: &'a RemoteTable,
    expected: Option<Bytes>,
    rows: u64,
    batch_bytes_max: usize,
    written: u64,
    counts: WriteResponse,
}

/// Writes all rows, and returns their counts. With `is_numbered`, it replaces none.
pub(super) async fn send(
    remote: &RemoteTable,
    file: CheckedFile,
    is_numbered: bool,
) -> anyhow::Result<WriteResponse> {
    let CheckedFile { rows, spool, last, batch_bytes_max } = file;
    // The last id comes first, so that the machine generates no id in the file's range meanwhile.
    let ordered = last.filter(|_| is_numbered).map(Ok).into_iter().chain(spool.read()?).take(rows as usize);
    let mut sender = BatchSender {
        remote,
        expected: is_numbered.then(Bytes::new),
        rows,
        batch_bytes_max: batch_bytes_max.min(BATCH_BYTES_MAX),
        written: 0,
        counts: WriteResponse::default(),
    };
    let mut caught = Signals::catch()?;
    let sent = tokio::select! {
        sent = sender.send_all(ordered) => sent,
        signal = caught.next() => Err(anyhow!("interrupted by {}", signals::name(signal))),
    };
    sent.with_context(|| {
        format!("the import stopped after {} of {rows} rows (it is safe to repeat)", sender.written)
    })?;
    Ok(sender.counts)
}

impl BatchSender<'_> {
    async fn send_all(
        &mut self,
        mut rows: impl Iterator<Item = io::Result<CheckedRow>>,
    ) -> anyhow::Result<()> {
        let (mut meter, mut waiting) = (ProgressMeter::start(), VecDeque::<CheckedRow>::new());
        let (mut batch_rows, mut batches_before_growth) = (FIRST_BATCH_ROWS, 0);
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while batch.len() < batch_rows
                && let Some(row) = waiting.pop_front().map(Ok).or_else(|| rows.next()).transpose()?
            {
                bytes += row.bytes();
                if bytes > self.batch_bytes_max && !batch.is_empty() {
                    waiting.push_front(row);
                    break;
                }
                batch.push(row);
            }
            if batch.is_empty() {
                return Ok(());
            }
            let clock = Clock::start();
            if !self.send_batch(&batch).await? {
                (batch_rows, batches_before_growth) = (batch.len() / 2, BATCHES_BEFORE_GROWTH);
                batch.into_iter().rev().for_each(|row| waiting.push_front(row));
            } else if batches_before_growth > 0 {
                batches_before_growth -= 1;
            } else if Duration::from_nanos(clock.elapsed_ns()) < QUICK_BATCH {
                batch_rows = BATCH_ROWS_MAX.min(2 * batch_rows);
            }
            meter.show(format!("{} of {} rows imported", self.written, self.rows));
        }
    }

    /// Returns false if the batch was not written, but its halves may be.
    async fn send_batch(&mut self, batch: &[CheckedRow]) -> anyhow::Result<bool> {
        let pairs = batch.iter().map(|row| row.pair.clone()).collect();
        let request = self.remote.name.write_request(pairs, self.expected.clone());
        let response = match self.remote.client.put_rows(request).await {
            Err(Error::TooLarge(_)) if batch.len() > 1 => return Ok(false),
            response => response?,
        };
        if let Some(refusal) = &response.refusal {
            if refusal.cause() == Cause::TooMuch && batch.len() > 1 {
                return Ok(false);
            }
            let row = refusal.row.and_then(|at| batch.get(at as usize)).unwrap_or(&batch[0]);
            bail!("line {}: {}", row.line, output::printable_lines(&refusal.message));
        }
        self.written += batch.len() as u64;
        self.counts.added += response.added;
        self.counts.changed += response.changed;
        self.counts.unchanged += response.unchanged;
        Ok(true)
    }
}
